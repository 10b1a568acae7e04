//! Locks and temporary files belong to a running program. They are merged only while it may still run, and by its own
//! node if that is there: no other node could refresh the lock.
//!
//! To take a lock from its holder, the merge renames a new directory over the cluster's, so that the lock is never
//! free.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    ReturningNode,
    paths::{is_temporary, listed},
    receipts::key_of,
};
use crate::{
    layout::LOCKS,
    memdb::{Digest, Tree, TreeEntry, join},
};

/// The locks of a tree, with their paths.
pub(super) fn locks(tree: &Tree) -> impl Iterator<Item = (Bytes, &TreeEntry)> {
    let names = tree
        .find(LOCKS.as_bytes())
        .and_then(|dir| tree.children(dir.inode));
    names.into_iter().flatten().filter_map(|(name, inode)| {
        let entry = tree.get(*inode).filter(|entry| entry.is_dir())?;
        Some((join(LOCKS.as_bytes(), name).into(), &**entry))
    })
}

/// How many entries the directory of locks has.
pub(crate) fn lock_count(tree: &Tree) -> usize {
    let names = tree
        .find(LOCKS.as_bytes())
        .and_then(|dir| tree.children(dir.inode));
    names.map_or(0, |names| names.len())
}

/// The digests of the locks and temporary files of a tree.
pub(crate) fn held(tree: &Tree) -> BTreeSet<Digest> {
    let temporary = listed(tree, |entry| is_temporary(&entry.name));
    let held = locks(tree).chain(temporary);
    held.map(|(_, entry)| entry.digest()).collect()
}

/// The keys of the locks that a node has taken or refreshed since its host booted.
pub(crate) fn own_locks(tree: &Tree, node: u32, abandoned: &BTreeSet<Digest>) -> BTreeSet<u32> {
    let own = locks(tree).filter(|(_, it)| it.writer == node && !abandoned.contains(&it.digest()));
    own.map(|(path, _)| key_of(&path)).collect()
}

/// The nodes whose locks the `new` tree lacks.
pub(crate) fn missing_holders<'a>(old: &'a Tree, new: &'a Tree) -> impl Iterator<Item = u32> + 'a {
    let missing = locks(old).filter(|(path, _)| new.find(path).is_none());
    missing.map(|(_, lock)| lock.writer)
}

impl ReturningNode {
    /// Whether a program on this node may hold a lock.
    pub(super) fn holds(&self, lock: &TreeEntry) -> bool {
        lock.writer == self.id && self.brings(lock)
    }

    /// Whether this node is to bring a lock or a temporary file.
    pub(super) fn brings(&self, entry: &TreeEntry) -> bool {
        let is_theirs = entry.writer != self.id && self.members.contains(&entry.writer);
        !is_theirs && !self.abandoned.contains(&entry.digest())
    }
}
