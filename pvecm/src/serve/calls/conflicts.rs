//! Lists, compares and resolves conflicts, as `pmxcfs conflicts` does.
//!
//! Invariants: the conflict of a secret is only listed; a conflict is resolved only if it still looks as
//! it was shown.

use std::path::Path;

use pmxcfs_admin::conflicts::{Comparison, Conflicts, Resolution, Side};
use pmxcfs_client::access::Rules;
use serde_json::{Value, json};

use super::super::answer::ApiError;
use super::super::auth::Caller;
use super::super::params::Params;
use super::{failed, files, history};
use crate::host::{Host, pve};

/// Maximum length of an ID, and of a digest.
const ID_MAX: usize = 64;

pub(super) fn list(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    let listed = conflicts(host).list().map_err(failed(500))?;
    let rules = pve::access_rules(&host.paths)?;
    Ok(listed.into_iter().map(|it| marked(&rules, it)).collect())
}

pub(super) fn show(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let id = params.needed("id", ID_MAX);
    params.finish()?;
    let comparison = compare(host, &id)?;
    let digest = digest(&comparison);
    let mut conflict = marked(&pve::access_rules(&host.paths)?, comparison.conflict);
    conflict["text"] = comparison.text.into();
    conflict["merge"] = comparison.merge.into();
    conflict["digest"] = digest.into();
    Ok(conflict)
}

pub(super) fn resolve(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let id = params.needed("id", ID_MAX);
    let resolution = match params.needed("side", 16).as_str() {
        "cluster" => Resolution::Take(Side::Cluster),
        "offline" => Resolution::Take(Side::Offline),
        other => {
            if other != "merged" {
                params.wrong("side", "must be 'cluster', 'offline' or 'merged'");
            }
            Resolution::Merge
        }
    };
    let seen = params.needed("digest", ID_MAX);
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let conflict = compare(host, &id)?.conflict;
    let path = conflict["path"].as_str().map(Path::new);
    if let Some(path) = path.filter(|_| !matches!(resolution, Resolution::Take(Side::Cluster))) {
        files::check_editable(path)?;
    }
    let _lock = path.map(|path| files::lock(host, path)).transpose()?;
    if digest(&compare(host, &id)?) != seen {
        let text =
            "nothing was changed: the file has changed since you compared it; compare it again";
        return Err(ApiError::new(409, text));
    }
    let done = conflicts(host).resolve(&id, resolution);
    let done = done.map_err(failed(409))?;
    tracing::info!(
        "{} has resolved a conflict: {}",
        caller.name(),
        done.trim_end()
    );
    Ok(json!({"text": done}))
}

fn conflicts(host: &Host) -> Conflicts {
    Conflicts::new(&host.paths.pve(""), &host.paths.database("config.db"))
}

/// Changes with anything that is shown.
fn digest(Comparison { text, merge, .. }: &Comparison) -> String {
    let shown = [text, merge.as_deref().unwrap_or_default()];
    files::digest(shown.concat().as_bytes())
}

fn is_secret(rules: &Rules, path: &str) -> bool {
    files::is_secret(rules, Path::new(path))
}

fn marked(rules: &Rules, mut conflict: Value) -> Value {
    let path = conflict["path"].as_str();
    conflict["secret"] = path.is_some_and(|path| is_secret(rules, path)).into();
    conflict
}

/// Compares the sides of a conflict, unless that would show a secret.
fn compare(host: &Host, id: &str) -> Result<Comparison, ApiError> {
    let found = conflicts(host).compare(id).map_err(failed(500))?;
    let missing = || ApiError::new(404, "there is no such conflict; it may have been resolved");
    let comparison = found.ok_or_else(missing)?;
    let rules = pve::access_rules(&host.paths)?;
    let is_hidden = |path| is_secret(&rules, path) || history::has_become_secret(host, path);
    if comparison.paths.iter().map(String::as_str).any(is_hidden) {
        let text =
            format!("this conflict has a secret file: run 'pmxcfs conflicts show {id}' on a node");
        return Err(ApiError::new(403, text));
    }
    Ok(comparison)
}
