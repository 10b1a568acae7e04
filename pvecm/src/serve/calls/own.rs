//! Calls that Proxmox VE does not have. `/pvecm/COMMAND` runs the command of that name: those that
//! read return what it prints with `--output-format json`, the others start a task.

use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::super::Server;
use super::super::answer::ApiError;
use super::super::auth::Caller;
use super::super::params::Params;
use super::config::{add_links, join_options, start};
use crate::cluster::value::NodeName;
use crate::doctor::interfaces;
use crate::host::Host;
use crate::host::keys::ssh;
use crate::host::keys::token::JoinToken;

/// What a command prints as JSON.
pub(crate) fn report(server: &Server, params: Params, args: &[&str]) -> Result<Value, ApiError> {
    params.finish()?;
    Ok(server.actions.report(args)?)
}

/// The shared services on all nodes, as `pmxcfs shares --json` prints them.
pub(super) fn shares(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    pmxcfs_shares::shared_services(&host.paths.pve("")).map_err(super::failed(500))
}

/// Creates a join token.
pub(crate) fn token(server: &Server, mut params: Params) -> Result<Value, ApiError> {
    let minutes = params.integer("minutes", 1..=u32::MAX);
    params.finish()?;
    let minutes = minutes.unwrap_or(60).to_string();
    Ok(server.actions.report(&["token", "--minutes", &minutes])?)
}

/// Lets this node join a cluster with a token.
pub(crate) fn add(server: &Server, caller: &Caller, mut params: Params) -> Result<Value, ApiError> {
    let token: Option<JoinToken> = params.needed_parsed("token");
    let links = params.links();
    let options = join_options(&mut params);
    params.finish()?;
    let mut args = ["add", "--token-file", "-"].map(str::to_owned).to_vec();
    args.extend(options);
    add_links(&mut args, &links);
    let mut input = token.map(|token| token.text()).unwrap_or_default();
    input.push('\n');
    start(server, caller, "clusterjoin", String::new(), args, input)
}

/// Removes a node. Unlike `DELETE /cluster/config/nodes/{node}`, it can also remove the node's keys
/// and files, and its log says what remains to be done.
pub(crate) fn delnode(
    server: &Server,
    caller: &Caller,
    mut params: Params,
) -> Result<Value, ApiError> {
    let node: Option<NodeName> = params.needed_parsed("node");
    let purge = params.boolean("purge");
    params.finish()?;
    let node = node.map(|node| node.to_string()).unwrap_or_default();
    let mut args = vec!["delnode".to_owned(), node.clone()];
    if purge {
        args.push("--purge".to_owned());
    }
    let input = Zeroizing::default();
    start(server, caller, "clusterdelnode", node, args, input)
}

/// Addresses of this node that a link can use.
pub(crate) fn addresses(params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    let found = interfaces().into_iter().filter(|it| it.is_connected);
    let shown = found.map(|it| {
        json!({
            "interface": it.name,
            "address": it.address.to_string(),
            "network": it.network.map(|network| network.to_string()),
        })
    });
    Ok(shown.collect())
}

/// What a node needs to work out which of root's SSH keys it would bring and lose with a join.
pub(crate) fn ssh_keys(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    Ok(json!(ssh::join_files(host)?))
}
