//! Removes the keys of a former node: those authorized for root, and its host keys.
//!
//! The node's own record lists its keys. Nodes set up by another release have no record, so keys with
//! the comment `root@NODE` are removed too. Keys that another node uses as well are kept.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::edits::without;
use super::hosts::{self, names_of, pinned, shared};
use super::keys::{Entry, Key, entries, lines};
use super::nodes::recorded;
use super::{PINS, ROOT_KEYS, exposed};
use crate::cluster::value::NodeName;
use crate::error::CommandResult;
use crate::host::changes::{Changes, Mode};
use crate::host::files::{self, SECRET};
use crate::host::lock::{ClusterLock, NodeLock, SHARED_FILES};
use crate::host::{Host, pve};

/// Searches for keys of a former node without changing anything. Returns a line for each.
///
/// # Errors
/// If a file cannot be read.
pub fn leftovers(host: &Host, node: &NodeName) -> CommandResult<Vec<String>> {
    let mut changes = Changes::new(host, Mode::Check, true);
    step(&mut changes, node)
}

/// Removes the leftovers of a node. It must not be in the cluster configuration any more, or its
/// next `updatecerts` adds the keys again. Returns what was removed.
///
/// # Errors
/// If there is no quorum, or a file cannot be read or written.
pub fn purge(host: &Host, node: &NodeName) -> CommandResult<Vec<String>> {
    if leftovers(host, node)?.is_empty() {
        return Ok(Vec::new());
    }
    remove(host, node)
}

/// Removes the keys of this node from the cluster that it is about to leave.
///
/// # Errors
/// As for [`purge`].
pub(crate) fn purge_own(host: &Host) -> CommandResult<Vec<String>> {
    // The service that copies the keys would add this node's again with an edit that it has begun.
    let _own = NodeLock::take(&super::lock_path(&host.paths))?;
    remove(host, &host.name)
}

fn remove(host: &Host, node: &NodeName) -> CommandResult<Vec<String>> {
    pve::need_quorum(&host.paths)?;
    let _lock = ClusterLock::take(&host.paths.pve("priv/lock"), SHARED_FILES)?;
    step(&mut Changes::new(host, Mode::Apply, true), node)
}

fn step(changes: &mut Changes<'_>, node: &NodeName) -> CommandResult<Vec<String>> {
    let host = changes.host();
    let name = node.as_str();
    let mut remains = Vec::new();
    let (record, pins) = (
        host.paths.node(name, ROOT_KEYS),
        host.paths.node(name, PINS),
    );

    let own = keys_of(host, name)?;
    let (of_others, pins_of_others) = keys_of_others(host, name)?;
    let path = host.paths.pve("priv/authorized_keys");
    let present = files::read(&path)?.unwrap_or_default();
    let mut kept = Vec::new();
    for line in lines(&present) {
        let gone = Entry::parse(line).filter(|entry| {
            !of_others.contains(&entry.key)
                && (own.contains(&entry.key) || is_by_comment(entry.comment, name))
        });
        match gone {
            Some(entry) => remains.push(format!(
                "key {} of '{}' in '{}'",
                entry.key.fingerprint(),
                String::from_utf8_lossy(entry.comment),
                path.display()
            )),
            None => {
                kept.extend(line);
                kept.push(b'\n');
            }
        }
    }
    if !remains.is_empty() {
        changes.file(&path, &kept, SECRET)?;
    }

    let shared_keys = without(&recorded(host, name)?, |it| !of_others.contains(&it.key));
    if entries(&shared_keys).next().is_some() {
        exposed::note(changes, &shared_keys)?;
    }

    let path = shared(host);
    if let Some(present) = files::read(&path)? {
        let mut pinned = pinned(host, name)?;
        pinned.retain(|key| !pins_of_others.contains(key));
        let kept = hosts::without(&present, &names_of(name, address_of(host, name)), |_| true);
        let kept = hosts::without_keys(&kept, &pinned);
        let gone = lines(&present).count() - lines(&kept).count();
        if lines(&present).ne(lines(&kept)) {
            let path_shown = path.display();
            remains.push(format!("host keys in '{path_shown}' ({gone} lines)"));
            changes.file(&path, &kept, SECRET)?;
        }
    }

    // Removed last: they list what to remove, in case this is interrupted.
    for path in [&record, &pins] {
        if path.exists() {
            remains.push(format!("'{}'", path.display()));
            changes.absent(path)?;
        }
    }
    Ok(remains)
}

fn keys_of(host: &Host, node: &str) -> CommandResult<BTreeSet<Key>> {
    let text = recorded(host, node)?;
    Ok(entries(&text).map(|entry| entry.key).collect())
}

/// Root and host keys of all nodes but `node`.
fn keys_of_others(host: &Host, node: &str) -> CommandResult<(BTreeSet<Key>, BTreeSet<Key>)> {
    let (mut roots, mut servers) = (BTreeSet::new(), BTreeSet::new());
    for other in pve::node_directories(&host.paths) {
        if other != node {
            roots.extend(keys_of(host, &other)?);
            servers.extend(pinned(host, &other)?);
        }
    }
    if node != host.name.as_str() {
        let own = files::read(&host.paths.ssh("id_rsa.pub"))?.unwrap_or_default();
        roots.extend(entries(&own).map(|entry| entry.key));
    }
    Ok((roots, servers))
}

/// Whether a comment is `root@NODE`, with or without a domain.
fn is_by_comment(comment: &[u8], node: &str) -> bool {
    let comment = String::from_utf8_lossy(comment);
    let Some((user, host)) = comment.trim().split_once('@') else {
        return false;
    };
    let label = host.split('.').next().unwrap_or_default();
    user == "root" && label.eq_ignore_ascii_case(node)
}

/// Last known address of a node, unless another node uses it now.
fn address_of(host: &Host, node: &str) -> Option<IpAddr> {
    let members = pve::members(&host.paths).map(|members| members.nodelist);
    let members = members.unwrap_or_default();
    let known = members.get(node).and_then(|member| member.ip);
    let address = known.or_else(|| {
        let found = crate::host::network::resolve(node).ok()?;
        found.into_iter().find(|ip| !ip.is_loopback())
    })?;
    let mut others = members.iter().filter(|(name, _)| *name != node);
    (!others.any(|(_, member)| member.ip == Some(address))).then_some(address)
}
