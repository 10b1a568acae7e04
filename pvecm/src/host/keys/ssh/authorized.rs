//! Merges the authorized keys of all nodes into one file, of which root's own file is a copy or a link.

use std::collections::BTreeMap;

use super::copy::{KeyFiles, SHARED, Tree, Update};
use super::edits::extended;
use super::former::{FormerKeys, PREVIEW_TIMEOUT};
use super::keys::{Entry, Keys, entries, fingerprints, lines, named};
use super::ledger::{self, Ledger, Memory};
use super::list::{Decision, Offer, until_written};
use super::nodes::{keys_of_nodes, lines_of_members, recorded};
use super::{BACKUP, ROOT_KEYS, purge, removed, root};
use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::changes::{Changes, Mode};
use crate::host::files::{self, PUBLIC, SECRET};
use crate::host::lock::NodeLock;

/// The files of the tree that decide what a join does to root's keys.
pub(crate) const JOIN_FILES: [&str; 3] = [SHARED, ledger::SHARED, ledger::IDENTITY];
/// The field of an error of [`join_files`] that says why the history cannot be searched.
pub(crate) const HISTORY_FIELD: &str = "history";

/// Merges the keys, and updates the copy or creates the link.
pub(super) fn merge(changes: &mut Changes<'_>) -> CommandResult {
    until_written(changes, try_merge)
}

/// What this node has for the cluster's file.
fn offer(host: &Host, found: &KeyFiles) -> CommandResult<Offer> {
    let mut offer = Offer {
        edited: found.present(),
        foreign: files::read(&host.paths.ssh(BACKUP))?.unwrap_or_default(),
        ..Offer::default()
    };
    if !found.is_following() {
        offer.foreign = extended(found.own.as_deref().unwrap_or_default(), &offer.foreign);
    } else if found.tree != Tree::Offline {
        offer.edited = found.update(&offer.edited).own;
    }
    let own = own_key(host)?;
    offer.of_members =
        lines_of_members(host, own.as_deref().unwrap_or_default(), &found.present())?;
    if own.is_some() {
        let earlier = fingerprints(&recorded(host, host.name.as_str())?);
        offer.retired = &earlier - &fingerprints(&offer.of_members);
    }
    Ok(offer)
}

/// Returns nothing, and leaves the cluster's file alone, if that was modified since it was read.
fn try_merge(changes: &mut Changes<'_>, found: KeyFiles) -> CommandResult<Option<()>> {
    let host = changes.host();
    let decision = Decision::new(&found, &offer(host, &found)?);
    let list = decision.list();
    if found.is_following() {
        found.announce(changes, list)?;
    }
    let written = decision.write(changes, &found);
    if written != Ok(true) {
        found.memory.write(changes)?;
        return written.map(|_| None);
    }
    decision.notices().iter().for_each(|it| changes.notice(it));
    if let Some(own) = own_key(host)? {
        // Written last: until the old key is removed from the shared file, it stays in this one.
        let is_new = recorded(host, host.name.as_str())? != own;
        changes.file(
            &host.paths.node(host.name.as_str(), ROOT_KEYS),
            &own,
            PUBLIC,
        )?;
        if is_new && let Some(warning) = removed::warning(host, None)? {
            changes.notice(&warning);
        }
    }
    found.identify(changes)?;
    if found.is_following() && found.tree == Tree::Offline {
        found.store(changes, &found.update(list))?;
    } else if found.is_following() {
        let mut update = found.update(&found.present());
        (update.own, update.seen) = (list.to_vec(), list.to_vec());
        found.store(changes, &update)?;
    } else if found.is_copy() {
        found.joined().store(changes, &Update::to(list))?;
    } else {
        changes.directory(&host.paths.ssh(""), root::DIRECTORY)?;
        changes.link(&host.paths.ssh("authorized_keys"), &host.paths.pve(SHARED))?;
        found.note(changes, &fingerprints(list))?;
    }
    changes.absent(&host.paths.ssh(BACKUP))?;
    remember(changes, |memory| memory.is_joining = false).map(Some)
}

/// What a merge would do to root's keys, one line each.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn preview_merge(host: &Host) -> CommandResult<Vec<String>> {
    notices(host, &KeyFiles::read(host)?)
}

/// The same for these files.
pub(super) fn notices(host: &Host, found: &KeyFiles) -> CommandResult<Vec<String>> {
    let decision = Decision::new(found, &offer(host, found)?);
    Ok(decision.notices().to_vec())
}

/// What a join would do to root's keys, one line each. `files` are the member's [`JOIN_FILES`], if it sends them.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn preview_join(
    host: &Host,
    files: Option<BTreeMap<String, String>>,
) -> CommandResult<Vec<String>> {
    let mut found = KeyFiles::read(host)?;
    let of_members = own_key(host)?.unwrap_or_default();
    let mut foreign = match found.is_copy() {
        true => extended(&found.update(&found.present()).own, &backup(host)?),
        false => carried(host, &found)?,
    };
    if host.paths.has_cluster() {
        foreign = purge::without_other_nodes(host, foreign)?;
    }
    let Some(files) = files else {
        let all = extended(&foreign, &of_members);
        let line = |keys| {
            format!(
                "the member does not say which SSH keys the cluster has revoked; this node drops those, and brings the \
                 rest of these to all nodes: {keys}"
            )
        };
        return Ok(Vec::from_iter(named(&all, &fingerprints(&all)).map(line)));
    };
    found.remember_cluster();
    let [list, ledger, identity] =
        JOIN_FILES.map(|it| files.get(it).map(String::as_bytes).unwrap_or_default());
    (found.shared, found.ledger) = (Some(list.to_vec()), Ledger::parse(ledger));
    (found.cluster, found.identity) = (None, ledger::identity(identity));
    found.memory.is_joining = true;
    let offer = Offer {
        edited: list.to_vec(),
        foreign,
        of_members,
        retired: Keys::new(),
    };
    Ok(Decision::new(&found, &offer).notices().to_vec())
}

/// The [`JOIN_FILES`] as a node that joins now would find them.
///
/// # Errors
/// If a file or the history cannot be read.
pub(crate) fn join_files(host: &Host) -> CommandResult<BTreeMap<String, String>> {
    let former = FormerKeys::search(host, PREVIEW_TIMEOUT);
    if let Some(fault) = former.fault {
        let error = CommandError::failed(&fault);
        return Err(error.with_fields(vec![(HISTORY_FIELD.to_owned(), fault)]));
    }
    let found = KeyFiles::read(host)?;
    let list = String::from_utf8_lossy(&found.present()).into_owned();
    let ledger = found.ledger.noting(&former.keys, Keys::new());
    let texts = [list, ledger.text(), found.identity.unwrap_or_default()];
    Ok(JOIN_FILES
        .map(str::to_owned)
        .into_iter()
        .zip(texts)
        .collect())
}

/// The keys that log in as root on all nodes, without those that the members have recorded and those `of_members`.
/// Each with its name.
pub(crate) fn keys_of_others(
    host: &Host,
    of_members: &Keys,
) -> CommandResult<BTreeMap<String, String>> {
    let (known, list) = (
        of_members | &keys_of_nodes(host)?,
        KeyFiles::read(host)?.present(),
    );
    let all = entries(&list).map(|it| (it.key.fingerprint(), it.name()));
    Ok(all.filter(|(key, _)| !known.contains(key)).collect())
}

/// Enters the keys of the cluster's file in its ledger. Every host has a service that does this all the time.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn keep_ledger(host: &Host) -> CommandResult {
    let (found, changes) = (
        KeyFiles::read(host)?,
        &mut Changes::new(host, Mode::Apply, true),
    );
    let Some(list) = &found.shared else {
        return Ok(());
    };
    found.note(changes, &fingerprints(list))?;
    found.identify(changes)
}

/// Saves the currently authorized keys before a join, which replaces the files of this node. They
/// are merged afterwards.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn carry_over(host: &Host) -> CommandResult {
    let changes = &mut Changes::new(host, Mode::Apply, true);
    let _lock = lock_copy(host)?;
    let found = KeyFiles::read(host)?;
    if found.is_copy() {
        // It stays as it is from here on.
        found.follow(changes)?;
    } else {
        let kept = carried(host, &found)?;
        if kept != backup(host)? {
            files::replace(&host.paths.ssh(BACKUP), &kept, SECRET)?;
        }
    }
    remember(changes, |memory| memory.is_joining = true)
}

fn backup(host: &Host) -> CommandResult<Vec<u8>> {
    Ok(files::read(&host.paths.ssh(BACKUP))?.unwrap_or_default())
}

/// What a node without a copy takes along to another cluster.
fn carried(host: &Host, found: &KeyFiles) -> CommandResult<Vec<u8>> {
    let all = [&found.own, &found.shared].into_iter().flatten();
    Ok(all.fold(backup(host)?, |kept, text| extended(&kept, text)))
}

/// Notes the keys of the cluster that this node leaves, and takes that cluster's identity from the tree. The keys stay
/// valid here, but this node does not bring them back.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn leave_cluster(host: &Host) -> CommandResult {
    let changes = &mut Changes::new(host, Mode::Apply, true);
    let _lock = lock_copy(host)?;
    let mut found = KeyFiles::read(host)?;
    found.remember_cluster();
    found.memory.write(changes)?;
    changes.absent(&host.paths.pve(ledger::IDENTITY))
}

/// Authorizes this node's root again on a node that is alone. Its cluster has revoked that key, which is no news.
pub(crate) fn keep_own_key(host: &Host) -> CommandResult {
    until_written(
        &mut Changes::new(host, Mode::Apply, true),
        |changes, found| {
            let Some(edited) = found.shared.clone() else {
                return Ok(Some(()));
            };
            let offer = Offer {
                edited,
                of_members: own_key(host)?.unwrap_or_default(),
                ..Offer::default()
            };
            let is_written = Decision::new(&found, &offer).write(changes, &found)?;
            Ok(is_written.then_some(()))
        },
    )
}

/// Keeps out the service that maintains the copy.
fn lock_copy(host: &Host) -> CommandResult<Option<NodeLock>> {
    let lock = || super::lock_keys(&host.paths);
    KeyFiles::read(host)?.is_copy().then(lock).transpose()
}

fn remember(changes: &mut Changes<'_>, edit: impl FnOnce(&mut Memory)) -> CommandResult {
    let mut memory = Memory::read(&changes.host().paths)?;
    edit(&mut memory);
    memory.write(changes)
}

/// The public key of this node's root, as a line.
fn own_key(host: &Host) -> CommandResult<Option<Vec<u8>>> {
    let text = root::public(host)?;
    let line = lines(&text).find(|line| Entry::parse(line).is_some());
    Ok(line.map(|line| [line.trim_ascii_end(), b"\n"].concat()))
}
