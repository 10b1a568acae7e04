//! Calls that add or remove nodes.
//!
//! Invariant: a join token admits one node. After that, it can only add the same node again or
//! remove it, and only while that node is offline.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Value, json};

use super::super::Server;
use super::super::answer::ApiError;
use super::super::auth::{self, Caller};
use super::super::params::Params;
use crate::change::addnode::{Addnode, History};
use crate::cluster::value::NodeName;
use crate::cluster::version::API_VERSION;
use crate::host::keys::token::{Claim, TokenRefused, Tokens};
use crate::host::remote::info::Admitted;
use crate::host::{Host, clusterconf, pve, wait};

/// How long a stopped node may still count as online.
const OFFLINE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn add(server: &Server, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let history = match params.boolean("without-history") {
        true => History::Optional,
        false => History::Required,
    };
    let joiner = read(params)?;
    let host = &server.host;
    pve::need_quorum(&host.paths)?;
    // Checked before the token is used.
    clusterconf::verified(host)?;
    let claim = claim(host, caller, &joiner)?;
    let admitted = server.actions.admit(&joiner, history);
    if let Some(claim) = claim {
        note(claim, &joiner.node, admitted.is_ok());
    }
    let Admitted {
        authkey,
        conf,
        warnings,
    } = admitted?;
    tracing::info!("{} has added node '{}'", caller.name(), joiner.node);
    Ok(json!({
        // Each byte becomes the character with that code point.
        "corosync_authkey": authkey.iter().map(|byte| char::from(*byte)).collect::<String>(),
        "corosync_conf": String::from_utf8_lossy(&conf),
        "warnings": warnings,
    }))
}

pub(crate) fn remove(
    server: &Server,
    caller: &Caller,
    mut params: Params,
) -> Result<Value, ApiError> {
    let node: Option<NodeName> = params.needed_parsed("node");
    params.finish()?;
    let node = node.ok_or_else(|| ApiError::parameter("node", "it is missing"))?;
    let paths = &server.host.paths;
    if let Caller::Joiner { id, secret } = caller {
        let joined = Tokens::new(paths).joined(id, secret).map_err(refused)?;
        if joined.as_ref() != Some(&node) || is_online(&server.host, &node)? {
            let text = "a join token can only remove the node that it has added, and only while \
                that is offline";
            return Err(ApiError::new(403, text));
        }
    }
    server.actions.remove(&node)?;
    tracing::info!("{} has removed node '{node}'", caller.name());
    Ok(Value::Null)
}

fn read(mut params: Params) -> Result<Addnode, ApiError> {
    let node: Option<NodeName> = params.needed_parsed("node");
    let links = params.links();
    let nodeid = params.integer("nodeid", 1..=u32::MAX);
    let votes = params.integer("votes", 0..=u32::MAX);
    let force = params.boolean("force");
    let new_node_ip: Option<IpAddr> = params.parsed("new_node_ip");
    let probation = params.boolean("probation");
    let apiversion = params.integer("apiversion", 0..=u32::MAX).unwrap_or(0);
    params.finish()?;
    let node = node.ok_or_else(|| ApiError::parameter("node", "it is missing"))?;
    // Version 0 is the oldest, so only newer versions could be rejected; those check themselves
    // whether they can join here.
    tracing::debug!("node '{node}' speaks version {apiversion}, this one {API_VERSION}");
    Ok(Addnode {
        node,
        links,
        nodeid,
        votes,
        force,
        new_node_ip,
        apiversion,
        probation,
        settle: None,
        dry_run: false,
    })
}

/// Claims the token of a joining node, so that no other node can use it.
fn claim(host: &Host, caller: &Caller, joiner: &Addnode) -> Result<Option<Claim>, ApiError> {
    match caller {
        Caller::Joiner { id, secret } => {
            let tokens = Tokens::new(&host.paths);
            if joiner.force {
                wait_until_offline(host, &joiner.node)?;
                // The node that the token has admitted asks again, and was not removed since.
                let is_in = clusterconf::read(host)?
                    .node(joiner.node.as_str())
                    .is_some();
                if is_in && tokens.joined(id, secret) == Ok(Some(joiner.node.clone())) {
                    return Ok(None);
                }
            }
            let claim = tokens.claim(id, secret);
            claim.map(Some).map_err(refused)
        }
        Caller::User(user) if user == auth::ROOT => Ok(None),
        Caller::User(_) | Caller::Member(_) | Caller::Nobody => {
            Err(ApiError::new(403, "only root may do this"))
        }
    }
}

/// Waits, as a node that has just stopped may still count as online.
fn wait_until_offline(host: &Host, node: &NodeName) -> Result<(), ApiError> {
    let gone = wait::until(OFFLINE_TIMEOUT, || match is_online(host, node) {
        Ok(true) => None,
        other => Some(other),
    });
    if gone.transpose()?.is_none() {
        let text = "a join token may not replace a node that is up";
        return Err(ApiError::new(403, text));
    }
    Ok(())
}

fn note(claim: Claim, node: &NodeName, is_admitted: bool) {
    let noted = if is_admitted {
        claim.assign(node)
    } else {
        claim.release()
    };
    if let Err(failure) = noted {
        tracing::warn!("a join token is used up: {failure}");
    }
}

fn refused(refused: TokenRefused) -> ApiError {
    match refused {
        TokenRefused::Failed(text) => ApiError::new(500, text),
        refused => ApiError::new(401, refused.to_string()),
    }
}

fn is_online(host: &Host, node: &NodeName) -> Result<bool, ApiError> {
    Ok(pve::members(&host.paths)?.is_online(node.as_str()))
}
