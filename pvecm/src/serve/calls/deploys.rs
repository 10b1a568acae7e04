//! Lists the deploys of a shared service, names what each has changed, and returns to one.
//!
//! Invariant: no call returns the content of a deployed file.

use std::path::Path;

use pmxcfs_client::restore_rules::is_pointer;
use serde_json::Value;

use super::super::answer::ApiError;
use super::super::auth::Caller;
use super::super::params::Params;
use super::failed;
use crate::host::command::program;
use crate::host::{Host, pve};

/// Maximum length of the name of a service.
const NAME_MAX: usize = 255;

pub(super) fn list(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let service = params.needed("service", NAME_MAX);
    let number = params.parsed("number");
    params.finish()?;
    pmxcfs_shares::deploys_as_json(&host.paths.pve(""), &service, number).map_err(failed(404))
}

/// Begins an undo, and does not wait for its rollout. One that needs consent is refused.
pub(super) fn undo(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let service = params.needed("service", NAME_MAX);
    let number: Option<u64> = params.needed_parsed("number");
    let is_dry = params.boolean("dry-run");
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let number = number.unwrap_or_default().to_string();
    let mut args = vec!["deploys", "undo", "--json", "--timeout", "0"];
    args.extend(is_dry.then_some("--dry-run"));
    args.extend(["--", &service, &number]);
    // Only that program can hold the share's lock.
    let printed = program("pmxcfs", args).report();
    let printed = printed.map_err(|failure| ApiError::new(409, failure.to_string()))?;
    let answer: Value =
        serde_json::from_str(&printed).map_err(|error| ApiError::new(500, error.to_string()))?;
    if matches!(answer["result"].as_str(), Some("refused" | "rejected")) {
        return Err(ApiError::new(
            409,
            answer["detail"].as_str().unwrap_or_default(),
        ));
    }
    if !is_dry {
        tracing::info!(
            "{} has returned {service:?} to deploy {number}",
            caller.name()
        );
    }
    Ok(answer)
}

/// Rejects a change of the file that names a deploy: it would block the service on all nodes, or skip the plan.
pub(super) fn check_no_pointer(host: &Host, inner: &Path) -> Result<(), ApiError> {
    let is_at_top = inner.components().count() == 1;
    let content = is_at_top.then(|| std::fs::read(host.paths.pve("").join(inner)).ok());
    let name = inner.as_os_str().as_encoded_bytes();
    if content.flatten().is_some_and(|it| is_pointer(name, &it)) {
        return Err(ApiError::new(
            400,
            format!(
                "cannot change '{}': it names a deploy; to undo that, see Services",
                inner.display()
            ),
        ));
    }
    Ok(())
}
