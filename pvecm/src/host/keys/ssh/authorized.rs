//! Merges the authorized keys of all nodes into one file, of which root's own file is a copy or a link.
//!
//! Invariant: a file from elsewhere, such as that of a joining node, adds no key that its node had from this
//! cluster, and none that the cluster has revoked.

use super::copy::{KeyFiles, SHARED, Tree, Update};
use super::edits::{extended, without};
use super::keys::{Entry, Keys, fingerprints, lines, named};
use super::ledger::Memory;
use super::nodes::{keys_of_nodes, with_keys_of_nodes};
use super::{BACKUP, ROOT_KEYS};
use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::changes::{Changes, Mode};
use crate::host::files::{self, PUBLIC, SECRET};
use crate::host::lock::NodeLock;

/// How often a merge starts, if admins edit the cluster's file at the same time. They take no lock.
const ATTEMPTS: usize = 3;

/// Merges the keys, and updates the copy or creates the link.
pub(super) fn merge(changes: &mut Changes<'_>) -> CommandResult {
    for _ in 0..ATTEMPTS {
        if try_merge(changes)? {
            return Ok(());
        }
    }
    Err(CommandError::failed(format!(
        "'{}' is being modified by another process; run the command again",
        changes.host().paths.pve(SHARED).display()
    )))
}

/// Returns false if the cluster's file was modified since it was read; nothing was changed then.
fn try_merge(changes: &mut Changes<'_>) -> CommandResult<bool> {
    let host = changes.host();
    let path = host.paths.pve(SHARED);
    let (local, backup) = (host.paths.ssh("authorized_keys"), host.paths.ssh(BACKUP));
    let found = KeyFiles::read(host)?;
    let is_following = found.is_copy() && !found.memory.is_joining;
    let mut foreign = files::read(&backup)?.unwrap_or_default();
    let present = match &found.shared {
        Some(present) => present.clone(),
        None if is_following => found.last_list(),
        None => Vec::new(),
    };
    let edited = match is_following && found.tree != Tree::Offline {
        true => found.update(&present).own,
        false => present.clone(),
    };
    if !is_following {
        foreign = extended(found.own.as_deref().unwrap_or_default(), &foreign);
    }
    let own = own_key(changes)?;
    let arrival = Arrival::new(&found, &edited, foreign);
    let list = with_keys_of_nodes(
        host,
        &extended(&edited, &arrival.admitted()),
        own.as_deref(),
    )?;

    if is_following {
        found.announce(changes, &list)?;
    }
    let swapped = changes.swap(&path, found.shared.as_deref(), &list, SECRET);
    if swapped != Ok(true) {
        found.memory.write(changes)?;
        return swapped;
    }
    if let Some(own) = own {
        // Written last: until the old key is removed from the shared file, it stays in this one.
        let path = host.paths.node(host.name.as_str(), ROOT_KEYS);
        changes.file(&path, &own, PUBLIC)?;
    }
    arrival.report(changes, &found, &list)?;
    if is_following && found.tree == Tree::Offline {
        found.store(changes, &found.update(&list))?;
    } else if is_following {
        let mut update = found.update(&present);
        (update.own, update.seen) = (list.clone(), list);
        found.store(changes, &update)?;
    } else if found.is_copy() {
        found.joined().store(changes, &Update::to(&list))?;
    } else {
        changes.directory(&host.paths.ssh(""), super::root::DIRECTORY)?;
        changes.link(&local, &path)?;
        if found.tree != Tree::Offline {
            let ledger = found.ledger.noting(&fingerprints(&list), Keys::new());
            ledger.publish(changes)?;
        }
    }
    changes.absent(&backup)?;
    remember(changes, |memory| memory.is_joining = false).map(|()| true)
}

/// Keys from outside of the cluster.
struct Arrival {
    text: Vec<u8>,
    /// Those that the cluster's file has already.
    listed: Keys,
    refused: Keys,
}

impl Arrival {
    fn new(found: &KeyFiles, list: &[u8], text: Vec<u8>) -> Self {
        let listed = fingerprints(list);
        let name = found.cluster.as_ref().filter(|_| found.memory.is_joining);
        let of_cluster = name.and_then(|name| found.memory.clusters.get(name));
        let mut refused = fingerprints(&text);
        // For a key that the cluster lists, its options hold: the node's line may lack a restriction.
        refused.retain(|key| {
            found.memory.is_joining && listed.contains(key)
                || of_cluster.is_some_and(|keys| keys.contains(key))
                || found.ledger.has(key) && !listed.contains(key)
        });
        Self {
            text,
            listed,
            refused,
        }
    }

    fn admitted(&self) -> Vec<u8> {
        without(&self.text, |it| {
            self.refused.contains(&it.key.fingerprint())
        })
    }

    /// Names the keys that the new `list` has against what either side had.
    fn report(&self, changes: &Changes<'_>, found: &KeyFiles, list: &[u8]) -> CommandResult {
        let (came, listed) = (fingerprints(&self.text), fingerprints(list));
        let mut of_nodes = keys_of_nodes(changes.host())?;
        if let Some(keys) = named(&self.text, &(&(&came - &listed) - &of_nodes)) {
            changes.notice(&format!(
                "warning: these SSH keys of this node are dropped, as the cluster has revoked them: {keys}; to authorize one \
                 again, add it to /etc/pve/priv/authorized_keys"
            ));
        }
        if !found.memory.is_joining {
            let restored = &(&(&listed - &self.listed) - &came)
                & &fingerprints(found.shared.as_deref().unwrap_or_default());
            if let Some(keys) = named(list, &restored) {
                changes.notice(&format!(
                    "warning: the nodes log in to each other with these keys, so they are back: {keys}; 'pvecm \
                     delnode --purge' revokes that of a node"
                ));
            }
            return Ok(());
        }
        if let Some(keys) = named(list, &(&(&listed - &self.listed) - &of_nodes)) {
            changes.notice(&format!(
                "this node brings these SSH keys, which log in as root on all nodes: {keys}"
            ));
        }
        of_nodes.extend(came);
        let mut again = &self.listed - &of_nodes;
        again.retain(|key| found.memory.ledger.has(key));
        if let Some(keys) = named(list, &again) {
            changes.notice(&format!(
                "warning: the cluster authorizes SSH keys that were revoked on this node: {keys}; {}",
                super::REVOKE
            ));
        }
        Ok(())
    }
}

/// Saves the currently authorized keys before a join, which replaces the files of this node. They
/// are merged afterwards.
///
/// # Errors
/// If a file cannot be read or written.
pub fn carry_over(host: &Host) -> CommandResult {
    let changes = &mut Changes::new(host, Mode::Apply, true);
    let _lock = lock_copy(host)?;
    let found = KeyFiles::read(host)?;
    if found.is_copy() {
        // It stays as it is from here on.
        found.follow(changes)?;
    } else {
        let backup = host.paths.ssh(BACKUP);
        let old = files::read(&backup)?.unwrap_or_default();
        let all = [found.own, found.shared].into_iter().flatten();
        let kept = all.fold(old.clone(), |kept, text| extended(&kept, &text));
        if kept != old {
            files::replace(&backup, &kept, SECRET)?;
        }
    }
    remember(changes, |memory| memory.is_joining = true)
}

/// Notes the keys of the cluster that this node leaves. They stay valid here, but it does not bring them back.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn remember_cluster(host: &Host, name: &str) -> CommandResult {
    let _lock = lock_copy(host)?;
    let Some(list) = files::read(&host.paths.pve(SHARED))? else {
        return Ok(());
    };
    remember(&mut Changes::new(host, Mode::Apply, true), |memory| {
        let keys = memory.clusters.entry(name.to_owned()).or_default();
        keys.extend(fingerprints(&list));
    })
}

/// Keeps out the service that maintains the copy.
fn lock_copy(host: &Host) -> CommandResult<Option<NodeLock>> {
    let lock = || NodeLock::take(&super::lock_path(&host.paths));
    KeyFiles::read(host)?.is_copy().then(lock).transpose()
}

fn remember(changes: &mut Changes<'_>, edit: impl FnOnce(&mut Memory)) -> CommandResult {
    let mut memory = Memory::read(&changes.host().paths)?;
    edit(&mut memory);
    memory.write(changes)
}

/// The public key of this node's root, as a line.
fn own_key(changes: &mut Changes<'_>) -> CommandResult<Option<Vec<u8>>> {
    let path = changes.host().paths.ssh("id_rsa.pub");
    let text = files::read(&path)?.unwrap_or_default();
    let line = lines(&text).find(|line| Entry::parse(line).is_some());
    let own = line.map(|line| [line.trim_ascii_end(), b"\n"].concat());
    if own.is_none() && !text.is_empty() {
        changes.warn(format!("'{}' holds no public key", path.display()));
    }
    Ok(own)
}
