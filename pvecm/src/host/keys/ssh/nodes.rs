//! The keys with which the nodes log in to each other.

use super::ROOT_KEYS;
use super::edits::{extended, without};
use super::keys::{Keys, fingerprints};
use crate::error::CommandResult;
use crate::host::corosync::conf_file;
use crate::host::{Host, files};

/// Adds the keys with which the nodes log in to each other, and removes an earlier one of this node.
pub(super) fn with_keys_of_nodes(
    host: &Host,
    list: &[u8],
    own: Option<&[u8]>,
) -> CommandResult<Vec<u8>> {
    let mut needed = own.unwrap_or_default().to_vec();
    for node in members(host).filter(|node| *node != host.name.as_str()) {
        needed = extended(&needed, &recorded(host, &node)?);
    }
    let mut gone = Keys::new();
    if own.is_some() {
        gone = &fingerprints(&recorded(host, host.name.as_str())?) - &fingerprints(&needed);
    }
    let list = without(list, |it| gone.contains(&it.key.fingerprint()));
    // If a node's key is restricted by options, that is intentional.
    let listed = fingerprints(&list);
    let missing = without(&needed, |it| listed.contains(&it.key.fingerprint()));
    Ok(extended(&list, &missing))
}

/// The keys of root on the configured nodes.
pub(super) fn keys_of_nodes(host: &Host) -> CommandResult<Keys> {
    let mut keys = Keys::new();
    for node in members(host) {
        keys.extend(fingerprints(&recorded(host, &node)?));
    }
    Ok(keys)
}

/// The keys that a node has added for its root.
pub(super) fn recorded(host: &Host, node: &str) -> CommandResult<Vec<u8>> {
    Ok(files::read(&host.paths.node(node, ROOT_KEYS))?.unwrap_or_default())
}

/// Names of the configured nodes; none if this node is not in a cluster.
pub(super) fn members(host: &Host) -> impl Iterator<Item = String> {
    let conf = conf_file::read(&host.paths.cluster_conf()).ok().flatten();
    let nodes = conf.map(|conf| conf.nodes()).unwrap_or_default();
    // The names come from a file edited by hand, and are used in paths.
    let names = nodes.into_iter().map(|node| node.name);
    names.filter(|name| name.parse::<crate::cluster::value::NodeName>().is_ok())
}
