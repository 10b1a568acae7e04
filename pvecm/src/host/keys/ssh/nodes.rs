//! The keys with which the nodes log in to each other.

use super::edits::extended;
use super::keys::{Keys, fingerprints};
use super::{FORMER_KEYS, ROOT_KEYS};
use crate::error::CommandResult;
use crate::host::corosync::conf_file;
use crate::host::{Host, files};

/// The lines with which the other members log in.
pub(super) fn lines_of_members(host: &Host) -> CommandResult<Vec<u8>> {
    let mut lines = Vec::new();
    for node in members(host).filter(|node| *node != host.name.as_str()) {
        lines = extended(&lines, &recorded(host, &node)?);
    }
    Ok(lines)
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

/// Those keys, and the ones that it had before it became plain.
pub(super) fn ever_recorded(host: &Host, node: &str) -> CommandResult<Vec<u8>> {
    let former = files::read(&host.paths.node(node, FORMER_KEYS))?.unwrap_or_default();
    Ok(extended(&recorded(host, node)?, &former))
}

/// Names of the configured nodes; none if this node is not in a cluster.
pub(super) fn members(host: &Host) -> impl Iterator<Item = String> {
    let conf = conf_file::read(&host.paths.cluster_conf()).ok().flatten();
    let nodes = conf.map(|conf| conf.nodes()).unwrap_or_default();
    // The names come from a file edited by hand, and are used in paths.
    let names = nodes.into_iter().map(|node| node.name);
    names.filter(|name| name.parse::<crate::cluster::value::NodeName>().is_ok())
}
