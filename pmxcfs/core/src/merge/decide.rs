//! Decides what to do with one change, given the cluster's current tree.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::batch::Past;
use super::change::{OfflineChange, Phase, State, write};
use super::companions::Disputed;
use super::ha::SUSPENSION_SECS;
use super::paths::{
    CONF, ancestors, find, guest_elsewhere, is_lock, is_status, node_dir, version_at,
};
use super::reason::Reason;
use super::receipts::key_of;
use super::record::{self, Version};
use super::{Context, InUse, companions};
use crate::confwatch;
use crate::layout::USED_IDS;
use crate::memdb::{GuestPath, MAX_TOTAL_BYTES, Op, Tree, TreeEntry, printable, split};
use crate::numbers::TreeVersion;
use crate::used_ids;

pub(super) const REPEATED: &str = "the cluster may have had this change already, and undone it";
pub(super) const UNCERTAIN: &str = "the cluster may have changed it while it was merged";

/// What becomes of a change.
#[derive(Debug)]
pub(super) enum Verdict {
    /// Nothing is left to do.
    Done,
    /// It is not applied, for this reason.
    Conflict(Reason),
    /// Save the change in this state, then submit the operation.
    Submit(Box<OfflineChange>, Attempt),
}

impl Verdict {
    /// Repeats nothing that another copy of the tree may have brought.
    pub(super) fn once(self, change: &OfflineChange, past: Past) -> Self {
        match (past, &self) {
            // An empty file that was created for the change must not stay empty.
            (_, Self::Submit(_, attempt)) if change.has_created(attempt.seen) => self,
            (Past::Merged, _) => Self::Done,
            (Past::Unknown, Self::Submit(_, attempt)) if !change.is_untouched(attempt.seen) => {
                Self::Conflict(REPEATED.into())
            }
            (Past::New | Past::Unknown, _) => self,
        }
    }

    /// Holds back a change that names a disputed VMID.
    pub(super) fn with_guests(
        self,
        change: &OfflineChange,
        tree: &Tree,
        disputed: &Disputed,
    ) -> Self {
        let (Phase::Pending, Self::Submit(..)) = (&change.phase, &self) else {
            return self;
        };
        let reason = companions::reason(change, tree, disputed);
        reason.map_or(self, |it| Self::Conflict(it.into()))
    }
}

/// An operation for a change.
#[derive(Debug)]
pub(super) struct Attempt {
    pub op: Op,
    /// Version of the entry that it is meant for; `ABSENT` if there must be none.
    pub seen: TreeVersion,
    /// Whether it completes the change.
    pub is_last: bool,
}

/// `promised` is the number of bytes that other changes are about to add to the tree.
pub(super) fn decide(
    change: &OfflineChange,
    tree: &Tree,
    node: &Context,
    promised: u64,
) -> Verdict {
    if is_lock(&change.path) {
        return decide_lock(change, tree, node);
    }
    let joined = with_used_ids(change, tree);
    match examine(joined.as_ref().unwrap_or(change), tree, node, promised) {
        Ok(None) => Verdict::Done,
        Ok(Some((change, attempt))) => Verdict::Submit(change.into(), attempt),
        Err(_) if change.is_unconditional => delete_status(change, tree),
        Err(_) if is_status(&change.path) => Verdict::Done,
        // The cluster has this conflict already, or has resolved it.
        Err(Reason::Changed | Reason::Deleted) if record::is_part(&change.path) => Verdict::Done,
        Err(reason) => Verdict::Conflict(reason),
    }
}

/// For the list of used VMIDs: the change that adds the node's numbers to the cluster's list. It is safe to repeat.
fn with_used_ids(change: &OfflineChange, tree: &Tree) -> Option<OfflineChange> {
    if change.path != USED_IDS || change.wanted == Version::Directory {
        return None;
    }
    let found = find(tree, &change.path);
    let present = Version::new(found);
    let joined = used_ids::joined(present.data(), change.wanted.data());
    Some(OfflineChange {
        expected: State::new(found),
        wanted: match joined {
            Some(text) if present != Version::Directory => Version::File(text),
            _ => present,
        },
        phase: Phase::Pending,
        ..change.clone()
    })
}

/// Why a waiting change must not take a guest from a member. `names`: those of the nodes, by ID. `is_outbid`: whether C
/// daemons would drop the change.
pub(super) fn veto(
    change: &OfflineChange,
    in_use: &InUse,
    names: &BTreeMap<u32, String>,
    is_outbid: bool,
) -> Option<Reason> {
    let deleted = (change.wanted == Version::Absent).then_some(&change.path);
    let taken = change.from.as_ref().or(deleted);
    let guest = GuestPath::parse(taken.filter(|_| change.phase == Phase::Pending)?)?;
    let is_its = |node: &u32| names.get(node).is_some_and(|it| **it == *guest.node);
    if in_use.others.get(&guest.id).is_some_and(is_its) {
        return Some(Reason::was_running(&guest.node));
    }
    // If its node does not say, a guest stays where C daemons would leave it.
    let may_run = in_use.silent.iter().any(is_its) && !in_use.used.guests.contains(&guest.id);
    let stays = may_run && is_outbid && !change.is_takeover;
    stays.then(|| Reason::may_be_running(&guest.node))
}

/// HA has written its status since the trees met, and may have moved guests. No status is right then but a new one.
fn delete_status(change: &OfflineChange, tree: &Tree) -> Verdict {
    let Some(found) = find(tree, &change.path) else {
        return Verdict::Done;
    };
    let deletion = OfflineChange {
        expected: State::new(Some(found)),
        wanted: Version::Absent,
        phase: Phase::Pending,
        ..change.clone()
    };
    let (path, seen) = (change.path.clone(), found.changed());
    let (op, is_last) = (Op::Delete { path }, true);
    Verdict::Submit(deletion.into(), Attempt { op, seen, is_last })
}

/// Takes or releases a lock, unless another node has done something with it since the fork.
fn decide_lock(change: &OfflineChange, tree: &Tree, node: &Context) -> Verdict {
    let (path, found) = (change.path.clone(), tree.find(&change.path));
    let is_wanted = change.wanted != Version::Absent;
    // It has expired on this side, and was granted again. Or it was found to have no holder.
    let is_replaced = |lock: &TreeEntry| {
        let is_meant =
            matches!(change.phase, Phase::Attempted { seen, .. } if seen == lock.changed());
        is_wanted && (change.is_unconditional || change.is_untouched(lock.changed()) || is_meant)
    };
    // Another node's lock is replaced by renaming a directory over it. Otherwise it would be free for a moment.
    let spare = Bytes::from(format!("priv/lock.tmp.{}", key_of(&path)));
    let has_spare = tree.find(&spare).is_some();
    let (op, is_last) = match found {
        Some(lock) if lock.writer != node.id && is_replaced(lock) => {
            if has_spare {
                let from = spare;
                (Op::Rename { from, to: path }, true)
            } else {
                (Op::Mkdir { path: spare }, false)
            }
        }
        _ if has_spare => (Op::Delete { path: spare }, false),
        None if is_wanted => (Op::Mkdir { path }, true),
        Some(lock) if lock.writer == node.id && is_wanted => {
            // The other members have not seen the refreshes, and may take the lock for expired.
            let ahead = SUSPENSION_SECS * u32::from(change.is_suspension);
            let mtime = node.now.saturating_add(ahead).max(lock.mtime);
            (Op::Mtime { path, mtime }, true)
        }
        Some(lock) if lock.writer == node.id => (Op::Delete { path }, true),
        _ => return Verdict::Done,
    };
    let mut change = change.clone();
    if *op.path() == change.path {
        let (seen, since) = (version_at(tree, &change.path), tree.version());
        change.phase = Phase::Attempted { seen, since };
    }
    let seen = version_at(tree, op.path());
    Verdict::Submit(change.into(), Attempt { op, seen, is_last })
}

fn examine(
    change: &OfflineChange,
    tree: &Tree,
    node: &Context,
    promised: u64,
) -> Result<Option<(OfflineChange, Attempt)>, Reason> {
    let mut change = change.clone();
    let elsewhere = guest_elsewhere(tree, &change.path);
    if let Some(place) = elsewhere.as_ref().filter(|_| elsewhere != change.from) {
        return Err(Reason::vmid_taken(place));
    }
    let found = find(tree, elsewhere.as_ref().unwrap_or(&change.path));
    if elsewhere.is_none() {
        if Version::new(found) == change.wanted {
            return Ok(None);
        }
        // The guest has arrived, and its content was not submitted yet.
        if change.from.take().is_some() {
            change.phase = Phase::Pending;
        }
    }
    if found.is_some_and(|entry| is_placeholder(&change, entry, node)) {
        change.expected = State::new(found);
    }
    let (seen, since) = (
        found.map_or(TreeVersion::ABSENT, |entry| entry.changed()),
        tree.version(),
    );
    if State::new(found) != change.expected {
        return Err(match (found, &change.phase) {
            (Some(_), _) => Reason::Changed,
            (None, Phase::Attempted { .. }) => UNCERTAIN.into(),
            (None, _) => Reason::Deleted,
        });
    }
    // An absent entry has no version that would show a creation and a deletion in between.
    if let Phase::Attempted {
        seen: was,
        since: then,
    } = change.phase
        && (was != seen || (seen == TreeVersion::ABSENT && then != since))
    {
        return Err(UNCERTAIN.into());
    }
    check(&change, found, tree, node, promised)?;
    change.phase = Phase::Attempted { seen, since };
    let path = change.path.clone();
    let (op, is_last) = match (&change.wanted, elsewhere) {
        (wanted, Some(from)) => (
            Op::Rename { from, to: path },
            Version::new(found) == *wanted,
        ),
        (Version::Absent, _) => (Op::Delete { path }, true),
        (Version::Directory, _) => (Op::Mkdir { path }, true),
        (Version::File(data), _) if found.is_some() => (write(path, data.clone()), true),
        (Version::File(data), _) => {
            if !data.is_empty() {
                change.phase = Phase::Creating { since };
            }
            (Op::Create { path }, data.is_empty())
        }
    };
    Ok(Some((change, Attempt { op, seen, is_last })))
}

/// Whether an entry is the empty file that was created for this change.
fn is_placeholder(change: &OfflineChange, entry: &TreeEntry, node: &Context) -> bool {
    let is_fresh = !entry.is_dir() && entry.size() == 0 && entry.created() == entry.changed();
    let is_ours = match change.phase {
        Phase::Creating { since } if entry.writer == node.id && entry.changed() > since => true,
        Phase::Pending | Phase::Creating { .. } => change.is_takeover,
        Phase::Attempted { .. } | Phase::Conflict(_) | Phase::Reverted => false,
    };
    // The file of a conflict has one content, whichever merge has created it.
    is_fresh
        && (is_ours || record::is_part(&change.path))
        && change.expected == State::Absent
        && matches!(change.wanted, Version::File(_))
}

/// Finds reasons against a change of a path that the cluster has left alone.
fn check(
    change: &OfflineChange,
    found: Option<&TreeEntry>,
    tree: &Tree,
    node: &Context,
    promised: u64,
) -> Result<(), String> {
    if change.wanted == Version::Absent {
        return check_deletion(change, found, tree, node);
    }
    let is_file = |dir: &&[u8]| tree.find(dir).is_some_and(|entry| !entry.is_dir());
    if let Some(file) = ancestors(&change.path).find(is_file) {
        return Err(format!("'{}' is a file in the cluster", printable(file)));
    }
    let (old, new) = (found.map_or(0, TreeEntry::size), change.wanted.data().len());
    let growth = (new as u64).saturating_sub(old.into());
    if growth > 0 && tree.total_bytes() + promised + growth > MAX_TOTAL_BYTES {
        return Err("the cluster file system is full".to_owned());
    }
    if change.path == CONF {
        let active = found.map(TreeEntry::data).unwrap_or_default();
        return check_conf(change.wanted.data(), &active, &node.name);
    }
    Ok(())
}

fn check_deletion(
    change: &OfflineChange,
    found: Option<&TreeEntry>,
    tree: &Tree,
    node: &Context,
) -> Result<(), String> {
    if change.path == CONF {
        return Err("the cluster needs its configuration".to_owned());
    }
    let path = &change.path;
    let is_vital =
        change.is_with_node || GuestPath::parse(path).is_some() || GuestPath::is_folder(path);
    if let Some(dir) =
        node_dir(path).filter(|_| is_vital && !change.is_takeover && !change.is_by_owner)
    {
        let owner = printable(split(dir).1);
        let is_owner = |name: &String| name.split('.').next() == Some(&owner);
        // Without a node list, every node may be a member.
        if owner != node.name && (node.members.is_empty() || node.members.iter().any(is_owner)) {
            return Err(format!("it belongs to {owner}, a member of the cluster"));
        }
    }
    if found.is_some_and(|entry| tree.has_children(entry.inode)) {
        return Err("the directory is not empty in the cluster".to_owned());
    }
    Ok(())
}

/// A repair may keep the version, and may change what a running cluster cannot. It may not end the encryption by mistake.
fn check_conf(new: &[u8], active: &[u8], name: &str) -> Result<(), String> {
    confwatch::check(new, None, name)
        .or_else(|error| confwatch::check(new, Some(active), name).or(Err(error)))
        .and_then(|()| Ok(corosync_client::config::check_encryption(new, active)?))
        .map_err(|error| error.to_string())?;
    match (
        confwatch::config_version(new),
        confwatch::config_version(active),
    ) {
        (Some(new), Some(active)) if new < active => Err(format!(
            "its config_version {new} is below the cluster's, {active}"
        )),
        _ => Ok(()),
    }
}
