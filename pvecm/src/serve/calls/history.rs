//! Lists, compares and restores earlier versions of the files in `/etc/pve`, except those of secrets.

use std::path::{Path, PathBuf};

use pmxcfs::tools::PathHistory;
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
/// Removals belong together unless more seconds lie between them.
const PAUSE_MAX: u64 = 10;

pub(super) fn list(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let path = params.text("path", PATH_MAX).unwrap_or_default();
    params.finish()?;
    let rules = pve::access_rules(&host.paths)?;
    let is_shown = |path: &str| !files::is_secret(&rules, Path::new(path));
    let changes = read(host, &path)?.changes(CHANGES_MAX, is_shown);
    Ok(changes.map_err(failed(404))?.into())
}

pub(super) fn diff(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    let version = params.text("version", VERSION_MAX);
    params.finish()?;
    let diff = read(host, &path)?.diff(version.as_deref());
    Ok(json!({"diff": diff.map_err(failed(404))?}))
}

/// What a restore of one version would change besides the file.
pub(super) fn preview_restore(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    let version = params.needed("version", VERSION_MAX);
    params.finish()?;
    files::check_path(&pve::access_rules(&host.paths)?, &path)?;
    // Anything else could be taken for an option.
    if !version.starts_with(|first: char| first.is_ascii_digit()) {
        return Err(ApiError::new(
            404,
            format!("there is no version {version:?}"),
        ));
    }
    Ok(json!({"text": run_restore(host, &path, &[&version, "--dry-run"])?}))
}

pub(super) fn restore(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    let version = params.needed("version", VERSION_MAX);
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let history = read(host, &path)?;
    let _lock = files::lock(host, &PathBuf::from(&path))?;
    let restored = history.restore(&version, &host.paths.pve(""));
    restored.map_err(failed(409))?;
    tracing::info!(
        "{} has restored {path:?} to version {version}",
        caller.name()
    );
    Ok(Value::Null)
}

/// What would bring a removed directory back.
pub(super) fn preview_undelete(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let path = params.needed("path", PATH_MAX);
    params.finish()?;
    let before = removal(host, &path)?;
    Ok(json!({"before": before, "text": go_back(host, &path, before, &["--dry-run"])?}))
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
    let before = removal(host, &path)?;
    if seen != Some(before) {
        let text = format!("nothing was changed: '{path}' has changed since the preview");
        return Err(ApiError::new(409, text));
    }
    let done = go_back(host, &path, before, &[])?;
    tracing::info!(
        "{} has restored {path:?} as it was before version {before}",
        caller.name()
    );
    Ok(json!({"text": done}))
}

/// The version with which the removal of a directory began. As nothing is in its place, bringing it
/// back replaces no file, and so no secret.
fn removal(host: &Host, path: &str) -> Result<u64, ApiError> {
    files::check_path(&pve::access_rules(&host.paths)?, path)?;
    // First, since the history of a directory that exists can be all of it.
    if host.paths.pve(path).symlink_metadata().is_ok() {
        let text = format!(
            "'{path}' exists: restore its files one by one, or use 'pmxcfs history restore'"
        );
        return Err(ApiError::new(409, text));
    }
    let changes = read(host, path)?.changes(usize::MAX, |_| true);
    let start = start_of_removal(&changes.map_err(failed(404))?);
    start.ok_or_else(|| ApiError::new(404, format!("the history has no removal of '{path}'")))
}

/// The first version of the removals with which a history ends; `changes` has the newest first.
fn start_of_removal(changes: &[Value]) -> Option<u64> {
    let mut later = changes.first()?["time"].as_u64()?;
    let last = changes.iter().map_while(|change| {
        let time = change["time"].as_u64()?;
        let pause = std::mem::replace(&mut later, time).abs_diff(time);
        let is_removal = change["note"].as_str()?.starts_with("removed");
        let version = change["before"].as_u64();
        version.filter(|_| is_removal && pause <= PAUSE_MAX)
    });
    last.min()
}

fn go_back(host: &Host, path: &str, before: u64, options: &[&str]) -> Result<String, ApiError> {
    let before = before.to_string();
    run_restore(host, path, &[&["--before", &before], options].concat())
}

fn run_restore(host: &Host, path: &str, arguments: &[&str]) -> Result<String, ApiError> {
    // An absolute path is never taken for an option.
    let path = format!("/etc/pve/{path}");
    let database = host.paths.database("config.db");
    let database = database.to_string_lossy();
    let words = ["history", "restore", &path, "--database", &database];
    super::pmxcfs(host, &[&words, arguments].concat(), 409)
}

fn read(host: &Host, path: &str) -> Result<PathHistory, ApiError> {
    files::check_path(&pve::access_rules(&host.paths)?, path)?;
    PathHistory::read(&host.paths.database("config.db"), path).map_err(failed(500))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_removals_stay_removed() {
        let start = |changes: &[(u64, u64, &str)]| {
            let change = |(version, time, note): &(u64, u64, &str)| json!({"before": version, "time": time, "note": note});
            start_of_removal(&changes.iter().map(change).collect::<Vec<_>>())
        };
        let (last, first) = ((9, 500, "removed, current"), (8, 499, "removed"));
        assert_eq!(start(&[last, first, (7, 100, "removed")]), Some(8));
        assert_eq!(
            start(&[last, first, (7, 499, ""), (6, 499, "removed")]),
            Some(8)
        );
        assert_eq!(start(&[(9, 500, "moved to 'x'")]), None);
    }
}
