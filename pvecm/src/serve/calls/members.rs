//! Calls of the other nodes of the cluster.

use serde_json::Value;
use zeroize::Zeroizing;

use super::super::answer::ApiError;
use super::super::auth::Caller;
use super::super::params::Params;
use crate::change::qdevice::Task;
use crate::change::rotate_keys;
use crate::host::{Host, files};

/// The configuration, for a node that has missed a change of it.
pub(super) fn conf(host: &Host, caller: &Caller, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    let running = files::read(&host.paths.local_conf())?;
    match files::read(&host.paths.cluster_conf())? {
        Some(text) if Some(&text) == running.as_ref() => {
            answer(host, caller, &String::from_utf8_lossy(&text))
        }
        Some(_) => Err(ApiError::new(503, "its corosync.conf is being changed")),
        None => Err(ApiError::new(424, "it is not in a cluster")),
    }
}

/// This node's part in a change of the QDevice.
pub(super) fn qdevice(host: &Host, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let task: Option<Task> = params.needed_parsed("task");
    let input = params.text("input", usize::MAX).unwrap_or_default();
    params.finish()?;
    let output = task.map(|task| task.run_here(&input)).transpose()?;
    answer(host, caller, &output.unwrap_or_default())
}

/// This node's part in a replacement of the cluster's keys.
pub(super) fn rotate_keys(
    host: &Host,
    caller: &Caller,
    mut params: Params,
) -> Result<Value, ApiError> {
    let task = params.needed_parsed("task");
    let input = Zeroizing::new(params.text("input", 1024).unwrap_or_default());
    params.finish()?;
    let text = task
        .map(|task| rotate_keys::answer(host, task, &input))
        .transpose()?;
    answer(host, caller, &text.unwrap_or_default())
}

fn answer(host: &Host, caller: &Caller, text: &str) -> Result<Value, ApiError> {
    match caller {
        Caller::Member(exchange) => Ok(exchange.answer(host, text)?),
        _ => Err(ApiError::new(403, "only for the nodes of this cluster")),
    }
}
