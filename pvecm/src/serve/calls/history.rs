//! Lists, compares and restores earlier versions of the files in `/etc/pve`, except those of secrets.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use pmxcfs::tools::PathHistory;
use serde_json::{Value, json};

use super::super::answer::ApiError;
use super::super::auth::Caller;
use super::super::params::Params;
use super::files::{self, PATH_MAX};
use crate::host::{Host, pve};

/// Most changes in a list.
const CHANGES_MAX: usize = 200;
/// Maximum length of the number of a version.
const VERSION_MAX: usize = 32;

pub(super) fn list(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let path = params.text("path", PATH_MAX).unwrap_or_default();
    params.finish()?;
    let is_shown = |path: &str| !files::is_secret(Path::new(path));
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

fn read(host: &Host, path: &str) -> Result<PathHistory, ApiError> {
    files::check_path(path)?;
    PathHistory::read(&host.paths.database("config.db"), path).map_err(failed(500))
}

fn failed<E: Display>(status: u16) -> impl Fn(E) -> ApiError {
    move |error| ApiError::new(status, format!("{error:#}"))
}
