//! Locks and temporary files belong to a running program. They are merged only while it may still run, and by its own
//! node if that is there: no other node could refresh the lock.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    Context, Returner,
    change::{OfflineChange, Phase},
    decide::{Attempt, Verdict},
    paths::{is_temporary, listed},
    record::Version,
};
use crate::memdb::{Digest, Op, Tree, TreeEntry};

/// The locks of a tree, with their paths.
pub(super) fn locks(tree: &Tree) -> impl Iterator<Item = (Bytes, &TreeEntry)> {
    let names = tree
        .find(b"priv/lock")
        .and_then(|dir| tree.children(dir.inode));
    names.into_iter().flatten().filter_map(|(name, inode)| {
        let entry = tree.get(*inode).filter(|entry| entry.is_dir())?;
        Some(([b"priv/lock/", &name[..]].concat().into(), &**entry))
    })
}

/// The digests of the locks and temporary files of a tree.
pub(crate) fn held(tree: &Tree) -> BTreeSet<Digest> {
    let temporary = listed(tree, |entry| is_temporary(&entry.name));
    let held = locks(tree).chain(temporary);
    held.map(|(_, entry)| entry.digest()).collect()
}

impl Returner {
    /// Whether this node is to bring a lock or a temporary file.
    pub(super) fn brings(&self, entry: &TreeEntry) -> bool {
        let is_theirs = entry.writer != self.id && self.members.contains(&entry.writer);
        !is_theirs && !self.abandoned.contains(&entry.digest())
    }
}

/// Takes or releases a lock, unless another node has done something with it since the fork.
pub(super) fn decide(change: &OfflineChange, tree: &Tree, node: &Context) -> Verdict {
    let (path, found) = (change.path.clone(), tree.find(&change.path));
    let is_wanted = change.wanted != Version::Absent;
    let (op, is_last) = match found {
        None if is_wanted => (Op::Mkdir { path }, true),
        Some(lock) if lock.writer == node.id && is_wanted => {
            // The other members have not seen the refreshes, and may take the lock for expired.
            let mtime = node.now.max(lock.mtime);
            (Op::Mtime { path, mtime }, true)
        }
        Some(lock) if lock.writer == node.id => (Op::Delete { path }, true),
        // It has expired on this side, and was granted again.
        Some(lock) if is_wanted && change.is_untouched(lock.version) => {
            (Op::Delete { path }, false)
        }
        _ => return Verdict::Done,
    };
    let (seen, since) = (found.map_or(0, |lock| lock.version), tree.root().version);
    let change = OfflineChange {
        phase: Phase::Attempted { seen, since },
        ..change.clone()
    };
    Verdict::Submit(change.into(), Attempt { op, seen, is_last })
}
