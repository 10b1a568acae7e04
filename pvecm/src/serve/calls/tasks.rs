//! Calls for the tasks of this node.

use std::sync::Arc;

use http_body_util::{Either, Full};
use serde_json::Value;

use super::super::Server;
use super::super::answer::{Answer, ApiError, json};
use super::super::params::Params;
use super::super::pieces::Pieces;
use super::index as names;
use crate::cluster::value::NodeName;
use crate::host::Host;
use crate::host::task::{self, Upid};

pub(crate) fn index(mut params: Params) -> Result<Value, ApiError> {
    drop(params.rest());
    Ok(names(&["log", "status"]))
}

pub(crate) fn status(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let upid = named(host, &mut params);
    params.finish()?;
    let status = task::status(&host.paths, &upid?);
    status.map_err(|failure| ApiError::parameter("upid", failure.to_string()))
}

/// Lines of a task's log; a long page is read while it is sent.
pub(crate) fn log(server: &Server, mut params: Params) -> Result<Answer, ApiError> {
    let upid = named(&server.host, &mut params);
    let first = params.integer("start", 0..=u32::MAX).unwrap_or(0);
    let count = params.integer("limit", 0..=u32::MAX).unwrap_or(50);
    params.finish()?;
    // 0 means no limit.
    let count = match usize::try_from(count) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(count) => count,
    };
    let first = usize::try_from(first).unwrap_or(usize::MAX);
    let page = task::log(&server.host.paths, &upid?, first, count);
    let mut page = page.map_err(|failure| ApiError::parameter("upid", failure.to_string()))?;
    let failed =
        |error: std::io::Error| ApiError::new(500, format!("cannot read the log: {error}"));
    let mut begin = page.piece().map_err(failed)?;
    if page.is_read() {
        let whole = begin.unwrap_or_default();
        return Ok(json(Either::Left(Full::new(whole.into()))));
    }
    let next = move || match begin.take() {
        Some(begin) => Ok(Some(begin)),
        None => page.piece(),
    };
    let pieces = Pieces::new(Arc::clone(&server.call_turns), Box::new(next));
    Ok(json(Either::Right(pieces)))
}

/// The task in the path. Tasks of other nodes are not available here.
fn named(host: &Host, params: &mut Params) -> Result<Upid, ApiError> {
    let node = params.text("node", 64).unwrap_or_default();
    let upid = params.text("upid", 512).unwrap_or_default();
    let upid: Upid = upid
        .parse()
        .map_err(|error: task::NotAUpid| ApiError::parameter("upid", error.to_string()))?;
    let is_here = |name: &str| name == host.name.as_str() || name == "localhost";
    if !is_here(&node) || upid.node != host.name {
        let node: Result<NodeName, _> = node.parse();
        let node = node.map_or_else(|_| upid.node.to_string(), |node| node.to_string());
        let text = format!("tasks of node '{node}' are shown by that node alone: ask it");
        return Err(ApiError::new(501, text));
    }
    Ok(upid)
}
