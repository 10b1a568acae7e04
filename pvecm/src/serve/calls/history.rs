//! Lists, compares and restores earlier versions of the files in `/etc/pve`.
//!
//! Invariants: a secret is not shown, not even under an earlier name; a caller that says which list it has `seen`
//! neither compares nor replaces a later version.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use pmxcfs_admin::history::{FilePlan, HistoryError, Moment, PathHistory, Rewind, plan_rewind};
use serde_json::{Value, json};

use super::super::answer::ApiError;
use super::super::auth::Caller;
use super::super::params::Params;
use super::failed;
use super::files::{self, PATH_MAX};
use crate::host::{Host, pve};

/// Most changes in a list.
const CHANGES_MAX: usize = 200;
/// Maximum length of the number of a version.
const VERSION_MAX: usize = 32;

pub(super) fn list(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let path = params.text("path", PATH_MAX).unwrap_or_default();
    params.finish()?;
    let history = read(host, &path)?;
    let changes = history.changes(CHANGES_MAX).map_err(refused(404))?;
    let mut objects = Vec::from_iter(changes.iter().map(|change| json!(change)));
    for object in &mut objects {
        object["seen"] = history.version().into();
    }
    Ok(objects.into())
}

pub(super) fn diff(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    let version = params.text("version", VERSION_MAX);
    let seen = params.parsed("seen");
    params.finish()?;
    let diff = read(host, &path)?.seen_at(seen).diff(version.as_deref());
    Ok(json!({"diff": diff.map_err(refused(404))?}))
}

/// A request to restore one version.
struct Restore {
    path: String,
    version: String,
    seen: Option<u64>,
}

impl Restore {
    fn new(host: &Host, mut params: Params) -> Result<Self, ApiError> {
        let restore = Self {
            path: params.needed("path", PATH_MAX),
            version: params.needed("version", VERSION_MAX),
            seen: params.parsed("seen"),
        };
        params.finish()?;
        files::check_replaceable(host, &restore.path)?;
        Ok(restore)
    }

    fn plan<'a>(&self, host: &Host, mountpoint: &'a Path) -> Result<FilePlan<'a>, ApiError> {
        let history = read(host, &self.path)?.seen_at(self.seen);
        history
            .plan(&self.version, mountpoint)
            .map_err(refused(409))
    }
}

/// What a restore of one version would change besides the file.
pub(super) fn preview_restore(host: &Host, params: Params) -> Result<Value, ApiError> {
    let mountpoint = host.paths.pve("");
    let plan = Restore::new(host, params)?.plan(host, &mountpoint)?;
    Ok(json!({"text": plan.preview().map_err(failed(409))?}))
}

pub(super) fn restore(host: &Host, caller: &Caller, params: Params) -> Result<Value, ApiError> {
    let restore = Restore::new(host, params)?;
    let Restore { path, version, .. } = &restore;
    pve::need_quorum(&host.paths)?;
    // Before the history is read, so that it has the save of whoever held the lock.
    let _lock = files::lock(host, Path::new(path))?;
    let mountpoint = host.paths.pve("");
    let plan = restore.plan(host, &mountpoint)?;
    plan.apply().map_err(failed(409))?;
    tracing::info!(
        "{} has restored {path:?} to version {version}",
        caller.name()
    );
    Ok(Value::Null)
}

/// What would bring a removed directory back.
pub(super) fn preview_undelete(
    host: &Host,
    caller: &Caller,
    mut params: Params,
) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    params.finish()?;
    let before = removal(host, caller, &path)?;
    Ok(json!({"before": before, "text": go_back(host, &path, before, true)?}))
}

pub(super) fn undelete(
    host: &Host,
    caller: &Caller,
    mut params: Params,
) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    let seen: Option<u64> = params.needed_parsed("before");
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let before = removal(host, caller, &path)?;
    if seen != Some(before) {
        let text = format!("nothing was changed: '{path}' has changed since the preview");
        return Err(ApiError::new(409, text));
    }
    let done = go_back(host, &path, before, false)?;
    tracing::info!(
        "{} has restored {path:?} as it was before version {before}",
        caller.name()
    );
    Ok(json!({"text": done}))
}

/// The version with which the removal of a directory began. As nothing is in its place, bringing it
/// back replaces no file, and so no secret.
fn removal(host: &Host, caller: &Caller, path: &str) -> Result<u64, ApiError> {
    files::check_path(&pve::access_rules(&host.paths)?, path)?;
    // First, since the history of a directory that exists can be all of it.
    if host.paths.pve(path).symlink_metadata().is_ok() {
        let text = format!(
            "'{path}' exists: restore its files one by one, or use 'pmxcfs history restore'"
        );
        return Err(ApiError::new(409, text));
    }
    // The history has the user as the command of an API call.
    let start = read(host, path)?.start_of_removal(&caller.name());
    let missing = || ApiError::new(404, format!("the history has no removal of '{path}'"));
    start.map_err(refused(404))?.ok_or_else(missing)
}

/// Sets a path back to just before a version, and returns what `pmxcfs history restore` would print.
fn go_back(host: &Host, path: &str, before: u64, is_dry: bool) -> Result<String, ApiError> {
    // An absolute path does not depend on the current directory.
    let path = format!("/etc/pve/{path}");
    let (mountpoint, database) = (host.paths.pve(""), host.paths.database("config.db"));
    let request = Rewind {
        path: OsStr::new(&path),
        to: Moment::Before(before),
        mountpoint: &mountpoint,
        database: Some(&database),
        is_dry,
        deletes: false,
        with_conf: false,
        with_retired_keys: false,
    };
    let plan = plan_rewind(request).map_err(failed(409))?;
    let mut shown = Vec::new();
    let has_work = plan.show(&mut shown).map_err(failed(409))?;
    let mut text = String::from_utf8_lossy(&shown).into_owned();
    if has_work {
        text += &plan.apply().map_err(failed(409))?;
        text.push('\n');
    }
    plan.check_complete().map_err(failed(409))?;
    Ok(text)
}

/// Whether the file that had a path is a secret now.
pub(super) fn has_become_secret(host: &Host, path: &str) -> bool {
    !host.paths.pve(path).exists()
        && read(host, path).is_ok_and(|it| matches!(it.changes(1), Err(HistoryError::Secret(_))))
}

fn read(host: &Host, path: &str) -> Result<PathHistory, ApiError> {
    let rules = pve::access_rules(&host.paths)?;
    files::check_path(&rules, path)?;
    let history = PathHistory::read(&host.paths.database("config.db"), path);
    let is_secret = move |path: &[u8]| files::is_secret(&rules, Path::new(OsStr::from_bytes(path)));
    Ok(history.map_err(failed(500))?.hiding(is_secret))
}

/// `status` is that of an ordinary failure.
fn refused(status: u16) -> impl Fn(HistoryError) -> ApiError {
    move |error| match error {
        HistoryError::Secret(_) => failed(403)(error),
        HistoryError::Changed(_) => failed(409)(error),
        HistoryError::Failed(_) => failed(status)(error),
    }
}
