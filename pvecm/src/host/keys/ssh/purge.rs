//! Removes the keys of a former node: those authorized for root, and its host keys.
//!
//! The node's own record lists its keys. Nodes set up by another release have no record, so keys with
//! the comment `root@NODE` are removed too. Keys that a member uses as well are kept, and noted as exposed.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::copy::{KeyFiles, SHARED, Tree};
use super::edits::{extended, without};
use super::hosts::{self, names_of, pinned, shared};
use super::keys::{Entry, Key, Keys, entries, exceeding, fingerprints, lines, lost, named};
use super::list::{Decision, Offer, until_written};
use super::nodes::{ever_recorded, is_by_comment, members, recorded};
use super::{FORMER_KEYS, PINS, ROOT_KEYS, removed, root};
use crate::cluster::value::NodeName;
use crate::error::CommandResult;
use crate::host::changes::{Changes, Mode};
use crate::host::files::{self, PUBLIC, SECRET};
use crate::host::lock::{LockGuard, SHARED_FILES};
use crate::host::{Host, pve};

/// Searches for keys of a former node without changing anything. Returns a line for each.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn leftovers(host: &Host, node: &NodeName) -> CommandResult<Vec<String>> {
    let mut changes = Changes::new(host, Mode::Check, true);
    step(&mut changes, node)
}

/// Removes the leftovers of a node. It must not be in the cluster configuration any more, or its
/// next `updatecerts` adds the keys again. Returns what was removed.
///
/// # Errors
/// If there is no quorum, or a file cannot be read or written.
pub(crate) fn purge(host: &Host, node: &NodeName) -> CommandResult<Vec<String>> {
    if leftovers(host, node)?.is_empty() {
        return Ok(Vec::new());
    }
    remove(host, node)
}

/// Notes the keys of a member that is about to be removed, for a later purge.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn note_removal(host: &Host, node: &NodeName) -> CommandResult {
    let (name, list) = (node.as_str(), KeyFiles::read(host)?.present());
    let mut keys = keys_of(host, name)?;
    if ever_recorded(host, name)?.is_empty() {
        // A revocation has moved them there.
        keys.extend(removed::noted(host, name)?);
    }
    let alike = entries(&list).filter(|it| is_by_comment(it.comment, name));
    keys.extend(&BTreeSet::from_iter(alike.map(|it| it.key)) - &keys_of_members(host, name)?);
    let changes = &mut Changes::new(host, Mode::Apply, true);
    removed::set_unpurged(changes, name, &Vec::from_iter(keys))
}

/// Takes this node's own keys out of what the cluster knows about another `name` of it. A purge of that name would
/// otherwise find a removed node that shares them.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn disown(host: &Host, name: &NodeName) -> CommandResult {
    let (name, own) = (name.as_str(), own_keys(host)?);
    let changes = &mut Changes::new(host, Mode::Apply, true);
    let record = recorded(host, name)?;
    let rest = without(&record, |it| own.contains(&it.key));
    if rest != record {
        changes.file(&host.paths.node(name, ROOT_KEYS), &rest, PUBLIC)?;
    }
    let noted = &removed::noted(host, name)? - &own;
    removed::set_unpurged(changes, name, &Vec::from_iter(noted))
}

/// Removes the keys of this node from the cluster that it is about to leave.
///
/// # Errors
/// As for [`purge`].
pub(crate) fn purge_own(host: &Host) -> CommandResult<Vec<String>> {
    // The service that copies the keys would add this node's again with an edit that it has begun.
    let _own = super::lock_keys(&host.paths)?;
    remove(host, &host.name)
}

fn remove(host: &Host, node: &NodeName) -> CommandResult<Vec<String>> {
    pve::need_quorum(&host.paths)?;
    let _lock = LockGuard::take(&host.paths.locks(), SHARED_FILES)?;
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

    remains.extend(revoke_keys(changes, name)?);
    let shared_keys = Vec::from_iter(&keys_of(host, name)? & &keys_of_members(host, name)?);
    if !shared_keys.is_empty() {
        removed::note(changes, name, &shared_keys)?;
    }

    let path = shared(host);
    if let Some(present) = files::read(&path)? {
        let mut pinned = pinned(host, name)?;
        let of_others = pins_of_others(host, name)?;
        pinned.retain(|key| !of_others.contains(key));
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
    if removed::unpurged(host)?.contains_key(name) && remains.is_empty() && !record.exists() {
        remains.push(format!("the record of the SSH keys of '{name}'"));
    }
    removed::set_unpurged(changes, name, &[])?;
    for path in [&record, &host.paths.node(name, FORMER_KEYS), &pins] {
        if path.exists() {
            remains.push(format!("'{}'", path.display()));
            changes.absent(path)?;
        }
    }
    Ok(remains)
}

/// Revokes the keys of a node that no member shares. Returns a line for each.
pub(super) fn revoke_keys(changes: &mut Changes<'_>, node: &str) -> CommandResult<Vec<String>> {
    let staying = keys_of_members(changes.host(), node)?;
    until_written(changes, |changes, found| {
        revoke(changes, &found, node, &staying)
    })
}

fn keys_of(host: &Host, node: &str) -> CommandResult<BTreeSet<Key>> {
    let text = ever_recorded(host, node)?;
    let noted = removed::unpurged(host)?.remove(node).unwrap_or_default();
    Ok(entries(&text).map(|entry| entry.key).chain(noted).collect())
}

/// The cluster's file without the keys of a node, except for those that are `staying`.
fn without_node(
    host: &Host,
    list: &[u8],
    node: &str,
    staying: &BTreeSet<Key>,
) -> CommandResult<Vec<u8>> {
    let own = keys_of(host, node)?;
    Ok(without(list, |it| {
        !staying.contains(&it.key) && (own.contains(&it.key) || is_by_comment(it.comment, node))
    }))
}

/// Returns a line for each key, for the caller to print; nothing if the file was modified since it was `found`.
fn revoke(
    changes: &mut Changes<'_>,
    found: &KeyFiles,
    node: &str,
    staying: &BTreeSet<Key>,
) -> CommandResult<Option<Vec<String>>> {
    let (host, old) = (changes.host(), found.shared.as_deref().unwrap_or_default());
    let offer = Offer {
        edited: without_node(host, old, node, staying)?,
        ..Offer::default()
    };
    let decision = Decision::new(found, &offer);
    let line = |(entry, _): (Entry<'_>, bool)| {
        let (comment, path) = (
            String::from_utf8_lossy(entry.comment),
            host.paths.pve(SHARED),
        );
        format!(
            "key {} of '{comment}' in '{}'",
            entry.key.fingerprint(),
            path.display()
        )
    };
    let gone = Vec::from_iter(exceeding(old, decision.list()).into_iter().map(line));
    let is_done = decision.list() == old || decision.write(changes, found)?;
    Ok(is_done.then_some(gone))
}

/// What it does to root's keys if this node leaves its cluster, one line each.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn preview_leave(host: &Host) -> CommandResult<Vec<String>> {
    let (own, list) = (host.name.as_str(), KeyFiles::read(host)?.present());
    let mut lines = Vec::new();
    if members(host).any(|node| node != own) {
        let there = without_node(host, &list, own, &keys_of_members(host, own)?)?;
        let gone = lost(&list, &there);
        lines.extend(
            gone.map(|keys| {
                format!("these SSH keys lose access as root on the other nodes: {keys}")
            }),
        );
    }
    let here = without_other_nodes(host, list.clone())?;
    lines.extend(
        lost(&list, &here)
            .map(|keys| format!("these SSH keys lose access as root on this node: {keys}")),
    );
    lines.extend(removed::warning(host, Some(own))?);
    Ok(lines)
}

/// After a rollback: takes these keys out again, except for those of nodes, which `leave` has removed itself. Returns
/// their names.
///
/// # Errors
/// If a lock is not free in time, or a file cannot be read or written.
pub(crate) fn revoke_again(host: &Host, keys: &Keys) -> CommandResult<Option<String>> {
    let _own = super::lock_keys(&host.paths)?;
    let changes = &mut Changes::new(host, Mode::Apply, true);
    until_written(changes, |changes, found| {
        let Some(list) = &found.shared else {
            return Ok(Some(None));
        };
        let all = extended(list, found.own.as_deref().unwrap_or_default());
        let others = without_other_nodes(host, all)?;
        let keys = &(keys & &fingerprints(&others)) - &fingerprints(&root::public(host)?);
        let rest = |text: &[u8]| without(text, |it| keys.contains(&it.key.fingerprint()));
        if let Some(own) = &found.own {
            changes.file(&host.paths.ssh("authorized_keys"), &rest(own), SECRET)?;
        }
        let offer = Offer {
            edited: rest(list),
            ..Offer::default()
        };
        // The service passes the edit of root's copy on when the tree is writable.
        let is_later = found.is_copy() && found.tree != Tree::Current;
        let is_done = is_later || Decision::new(&found, &offer).write(changes, &found)?;
        Ok(is_done.then(|| named(&others, &keys)))
    })
}

/// What is left of a file of keys once this node has left its cluster.
pub(super) fn without_other_nodes(host: &Host, mut list: Vec<u8>) -> CommandResult<Vec<u8>> {
    let staying = own_keys(host)?;
    for node in pve::node_directories(&host.paths) {
        if node != host.name.as_str() {
            list = without_node(host, &list, &node, &staying)?;
        }
    }
    Ok(list)
}

fn own_keys(host: &Host) -> CommandResult<BTreeSet<Key>> {
    let both = extended(&recorded(host, host.name.as_str())?, &root::public(host)?);
    Ok(entries(&both).map(|entry| entry.key).collect())
}

/// Root's keys on this node and the other members, but not on `node`.
fn keys_of_members(host: &Host, node: &str) -> CommandResult<BTreeSet<Key>> {
    let mut keys = BTreeSet::new();
    for other in members(host).filter(|other| other != node) {
        keys.extend(entries(&recorded(host, &other)?).map(|entry| entry.key));
    }
    if node != host.name.as_str() {
        keys.extend(own_keys(host)?);
    }
    Ok(keys)
}

/// The host keys of all nodes but `node`.
fn pins_of_others(host: &Host, node: &str) -> CommandResult<BTreeSet<Key>> {
    let mut keys = BTreeSet::new();
    for other in pve::node_directories(&host.paths)
        .iter()
        .filter(|it| *it != node)
    {
        keys.extend(pinned(host, other)?);
    }
    Ok(keys)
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
