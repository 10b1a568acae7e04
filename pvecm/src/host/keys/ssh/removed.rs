//! What the cluster knows about the root keys of removed nodes.

use std::collections::{BTreeMap, BTreeSet};

use pmxcfs_core::layout::{EXPOSED, UNPURGED};

use super::edits::without;
use super::keys::{Key, Keys, entries, fingerprints, lines};
use super::nodes::{ever_recorded, members, recorded};
use crate::cluster::value::listed;
use crate::error::CommandResult;
use crate::host::changes::Changes;
use crate::host::files::{self, SECRET};
use crate::host::{Host, pve};

/// Advice on such a key.
pub(crate) const RENEW: &str = "to replace that key, run 'pvecm rotate-keys' on a member";

/// Notes that a node that is being purged shares these keys.
pub(super) fn note(changes: &mut Changes<'_>, node: &str, keys: &[Key]) -> CommandResult {
    add(changes, EXPOSED, node, keys)
}

/// Notes the keys of a node that is being removed, in place of those of an earlier node of that name.
pub(super) fn set_unpurged(changes: &mut Changes<'_>, node: &str, keys: &[Key]) -> CommandResult {
    let path = changes.host().paths.pve(UNPURGED);
    let text = files::read(&path)?.unwrap_or_default();
    let others = without(&text, |it| it.comment == node.as_bytes());
    if others.is_empty() {
        changes.absent(&path)?;
    } else if others != text {
        changes.file(&path, &others, SECRET)?;
    }
    match keys {
        [] => Ok(()),
        keys => add(changes, UNPURGED, node, keys),
    }
}

/// The keys that were noted for a node, even if it is a member.
pub(super) fn noted(host: &Host, node: &str) -> CommandResult<BTreeSet<Key>> {
    let text = files::read(&host.paths.pve(UNPURGED))?.unwrap_or_default();
    let own = entries(&text).filter(|it| it.comment == node.as_bytes());
    Ok(own.map(|it| it.key).collect())
}

/// The keys that were noted for each node that has not joined again.
pub(crate) fn unpurged(host: &Host) -> CommandResult<BTreeMap<String, BTreeSet<Key>>> {
    let mut all: BTreeMap<String, BTreeSet<Key>> = BTreeMap::new();
    for entry in entries(&files::read(&host.paths.pve(UNPURGED))?.unwrap_or_default()) {
        let node = String::from_utf8_lossy(entry.comment).into_owned();
        all.entry(node).or_default().insert(entry.key);
    }
    for node in members(host).chain([host.name.to_string()]) {
        all.remove(&node);
    }
    Ok(all)
}

/// Adds keys to a file of the tree. The name of their node is their comment.
fn add(changes: &mut Changes<'_>, file: &str, node: &str, keys: &[Key]) -> CommandResult {
    let path = changes.host().paths.pve(file);
    let mut text = files::read(&path)?.unwrap_or_default();
    for line in keys.iter().map(|key| format!("{} {node}", key.text())) {
        if !lines(&text).any(|it| it == line.as_bytes()) {
            text.extend(line.bytes().chain(*b"\n"));
        }
    }
    changes.file(&path, &text, SECRET)
}

/// The root keys of each removed node, as far as the cluster knows them, and of one that is `leaving`.
fn by_node(host: &Host, leaving: Option<&str>) -> CommandResult<BTreeMap<String, Keys>> {
    let mut all: BTreeMap<String, Keys> = BTreeMap::new();
    for entry in entries(&files::read(&host.paths.pve(EXPOSED))?.unwrap_or_default()) {
        let node = String::from_utf8_lossy(entry.comment).into_owned();
        all.entry(node).or_default().insert(entry.key.fingerprint());
    }
    for (node, keys) in unpurged(host)? {
        all.entry(node)
            .or_default()
            .extend(keys.iter().map(Key::fingerprint));
    }
    let members: Vec<String> = members(host).collect();
    for node in pve::node_directories(&host.paths) {
        if leaving == Some(&node) || node != host.name.as_str() && !members.contains(&node) {
            let keys = fingerprints(&ever_recorded(host, &node)?);
            all.entry(node).or_default().extend(keys);
        }
    }
    Ok(all)
}

pub(super) fn root_keys(host: &Host) -> CommandResult<Keys> {
    Ok(by_node(host, None)?.into_values().flatten().collect())
}

/// Says which removed nodes can log in with the key of a member, including one that is `leaving`.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn exposure(host: &Host, leaving: Option<&str>) -> CommandResult<Option<String>> {
    let removed = by_node(host, leaving)?;
    let (mut holders, mut sharers) = (BTreeSet::new(), BTreeSet::new());
    for member in members(host).filter(|it| leaving != Some(it)) {
        let keys = fingerprints(&recorded(host, &member)?);
        for (holder, _) in removed.iter().filter(|(_, its)| !its.is_disjoint(&keys)) {
            holders.insert(holder);
            sharers.insert(member.clone());
        }
    }
    Ok((!holders.is_empty()).then(|| {
        let (holders, sharers) = (listed(holders), listed(sharers));
        format!(
            "a removed node ({holders}) can still log in as root on all nodes, since it has the \
             same SSH key as {sharers}"
        )
    }))
}

/// The [`exposure`] with its remedy, as a line.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn warning(host: &Host, leaving: Option<&str>) -> CommandResult<Option<String>> {
    Ok(exposure(host, leaving)?.map(|what| format!("warning: {what}; {RENEW}")))
}
