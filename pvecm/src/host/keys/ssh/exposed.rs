//! Root keys that members share with a removed node, as clones of one template do.
//!
//! Such a key cannot be revoked while a member logs in with it, so each of those members needs a new one.

use std::collections::{BTreeMap, BTreeSet};

use super::edits::extended;
use super::keys::{Key, Keys, entries, fingerprints, lines, named};
use super::nodes::{members, recorded};
use super::{authorized, lock_path, root};
use crate::cluster::value::listed;
use crate::error::CommandResult;
use crate::host::changes::{Changes, Mode};
use crate::host::files::{self, SECRET};
use crate::host::lock::{ClusterLock, NodeLock, SHARED_FILES};
use crate::host::{Host, pve};

/// The shared keys of the nodes that were purged, in the tree.
const SHARED: &str = "priv/authorized_keys.exposed";
/// Advice on such a key.
pub(crate) const RENEW: &str = "to replace that key, run 'pvecm rotate-keys' on a member";

/// Notes that a node that is being removed has these keys. Its name is their comment.
pub(super) fn note(changes: &mut Changes<'_>, node: &str, keys: &[Key]) -> CommandResult {
    let path = changes.host().paths.pve(SHARED);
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
    for entry in entries(&files::read(&host.paths.pve(SHARED))?.unwrap_or_default()) {
        let node = String::from_utf8_lossy(entry.comment).into_owned();
        all.entry(node).or_default().insert(entry.key.fingerprint());
    }
    let members: Vec<String> = members(host).collect();
    for node in pve::node_directories(&host.paths) {
        if leaving == Some(&node) || node != host.name.as_str() && !members.contains(&node) {
            let keys = fingerprints(&recorded(host, &node)?);
            all.entry(node).or_default().extend(keys);
        }
    }
    Ok(all)
}

fn keys(host: &Host) -> CommandResult<Keys> {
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
        format!("a removed node ({holders}) can still log in as root on all nodes, since it has the same SSH key as {sharers}")
    }))
}

/// The [`exposure`] with its remedy, as a line.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn warning(host: &Host, leaving: Option<&str>) -> CommandResult<Option<String>> {
    Ok(exposure(host, leaving)?.map(|what| format!("warning: {what}; {RENEW}")))
}

/// The members whose root key a removed node has too.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn exposed_members(host: &Host) -> CommandResult<Vec<String>> {
    let (exposed, mut found) = (keys(host)?, Vec::new());
    for node in members(host) {
        if !fingerprints(&recorded(host, &node)?).is_disjoint(&exposed) {
            found.push(node);
        }
    }
    found.sort();
    Ok(found)
}

/// Whether a removed node has this node's root key too, or the one that the cluster still lists for this node.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn root_key_is_exposed(host: &Host) -> CommandResult<bool> {
    let both = extended(&root::public(host)?, &recorded(host, host.name.as_str())?);
    Ok(!fingerprints(&both).is_disjoint(&keys(host)?))
}

/// Replaces this node's root key if it is exposed, and returns what the admin has to know. The old key is revoked
/// once no member uses it. After a kill at any point, the next call does the rest.
///
/// # Errors
/// If there is no quorum, a lock is not free in time, or a file cannot be read or written.
pub(crate) fn renew_root_key(host: &Host) -> CommandResult<Vec<String>> {
    pve::need_quorum(&host.paths)?;
    if !root_key_is_exposed(host)? {
        return Ok(Vec::new());
    }
    let _own = NodeLock::take(&lock_path(&host.paths))?;
    let changes = &mut Changes::new(host, Mode::Apply, true);
    root::key(changes, true)?;
    if !fingerprints(&root::public(host)?).is_disjoint(&keys(host)?) {
        root::replace(host)?;
    }
    let _lock = ClusterLock::take(&host.paths.pve("priv/lock"), SHARED_FILES)?;
    authorized::merge(changes)?;
    let public = root::public(host)?;
    let new = named(&public, &fingerprints(&public)).unwrap_or_default();
    Ok(vec![
        format!("root on {} has a new SSH key: {new}", host.name),
        format!(
            "on hosts outside the cluster, replace the old key with /root/.ssh/id_rsa.pub; until then, log in to \
             them with /root/.ssh/{}",
            root::REPLACED
        ),
    ])
}
