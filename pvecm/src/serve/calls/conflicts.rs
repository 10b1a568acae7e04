//! Lists, compares and resolves conflicts, with `pmxcfs conflicts`.
//!
//! Invariants: the conflict of a secret is only listed; a conflict is resolved only if it still looks as
//! it was shown.

use std::path::Path;

use serde_json::{Value, json};

use super::super::answer::ApiError;
use super::super::auth::Caller;
use super::super::params::Params;
use super::{files, pmxcfs};
use crate::host::{Host, pve};

/// Maximum length of an ID, and of a digest.
const ID_MAX: usize = 64;

pub(super) fn list(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    Ok(all(host)?.into())
}

pub(super) fn show(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let id = params.needed("id", ID_MAX);
    params.finish()?;
    described(host, &id)
}

pub(super) fn resolve(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let id = params.needed("id", ID_MAX);
    let side = params.needed("side", 16);
    let seen = params.needed("digest", ID_MAX);
    if !["cluster", "offline"].contains(&side.as_str()) {
        params.wrong("side", "must be 'cluster' or 'offline'");
    }
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let conflict = described(host, &id)?;
    let path = conflict["path"].as_str().map(Path::new);
    let _lock = path.map(|path| files::lock(host, path)).transpose()?;
    if described(host, &id)?["digest"] != seen {
        let text =
            "nothing was changed: the file has changed since you compared it; compare it again";
        return Err(ApiError::new(409, text));
    }
    let done = pmxcfs(host, &["conflicts", "take", &side, &id, "--yes"], 409)?;
    tracing::info!(
        "{} has resolved a conflict: {}",
        caller.name(),
        done.trim_end()
    );
    Ok(json!({"text": done}))
}

fn all(host: &Host) -> Result<Vec<Value>, ApiError> {
    let text = pmxcfs(host, &["conflicts", "--json"], 500)?;
    let listed = serde_json::from_str(&text);
    let mut listed: Vec<Value> = listed.map_err(|error| ApiError::new(500, error.to_string()))?;
    for conflict in &mut listed {
        let path = conflict["path"].as_str().map(Path::new);
        conflict["secret"] = path.is_some_and(files::is_secret).into();
    }
    Ok(listed)
}

/// A conflict of the list, with its difference.
fn described(host: &Host, id: &str) -> Result<Value, ApiError> {
    let all = all(host)?;
    let found = all.iter().find(|conflict| conflict["id"] == id).cloned();
    let missing = || ApiError::new(404, "there is no such conflict; it may have been resolved");
    let mut conflict = found.ok_or_else(missing)?;
    let text = pmxcfs(host, &["conflicts", "show", id], 500)?;
    // Conflicts that are resolved together are shown together.
    let is_shown = |it: &&Value| it["id"].as_str().is_some_and(|id| text.contains(id));
    if conflict["secret"] == true || all.iter().filter(is_shown).any(|it| it["secret"] == true) {
        let text =
            format!("this conflict has a secret file: run 'pmxcfs conflicts show {id}' on a node");
        return Err(ApiError::new(403, text));
    }
    conflict["digest"] = files::digest(text.as_bytes()).into();
    conflict["text"] = text.into();
    Ok(conflict)
}
