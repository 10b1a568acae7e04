//! The keys with which the nodes log in to each other.

use super::edits::{extended, without};
use super::keys::{Entry, Keys, fingerprints};
use super::{FORMER_KEYS, ROOT_KEYS};
use crate::error::CommandResult;
use crate::host::corosync::conf_file;
use crate::host::{Host, files};

/// The lines with which the members log in, this one with its `own`. Those in the cluster's `list` are taken from there,
/// with their restrictions.
pub(super) fn lines_of_members(host: &Host, own: &[u8], list: &[u8]) -> CommandResult<Vec<u8>> {
    let (mut lines, mut unrecorded) = (own.to_vec(), Vec::new());
    for node in members(host).filter(|node| *node != host.name.as_str()) {
        let record = recorded(host, &node)?;
        lines = extended(&lines, &record);
        // Proxmox VE's own pvecm keeps no record, so only the comment shows which key is that node's.
        if record.is_empty() && !host.is_plain_node(&node) {
            unrecorded.push(node);
        }
    }
    let known = fingerprints(&lines);
    let is_of_member = |it: Entry<'_>| {
        known.contains(&it.key.fingerprint())
            || unrecorded
                .iter()
                .any(|node| is_by_comment(it.comment, node))
    };
    let listed = list.split_inclusive(|byte| *byte == b'\n');
    let listed = listed.filter(|line| Entry::parse(line).is_some_and(is_of_member));
    let listed = Vec::from_iter(listed.flatten().copied());
    let keys = fingerprints(&listed);
    Ok(extended(
        &listed,
        &without(&lines, |it| keys.contains(&it.key.fingerprint())),
    ))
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

/// Whether a comment is `root@NODE`, with or without a domain.
pub(super) fn is_by_comment(comment: &[u8], node: &str) -> bool {
    let comment = String::from_utf8_lossy(comment);
    let Some((user, host)) = comment.trim().split_once('@') else {
        return false;
    };
    let label = host.split('.').next().unwrap_or_default();
    user == "root" && label.eq_ignore_ascii_case(node)
}
