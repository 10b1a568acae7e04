//! Entries as a leader sends them, and what a member loses by taking them over.

use std::sync::Arc;

use bytes::Bytes;
use imbl::ordmap::DiffItem;

use crate::{
    cluster_id::counts_without_id,
    memdb::{Content, Digest, Inode, Name, Tree, TreeEntry, is_lock_path},
    wire::index::{EntryKind, UpdateEntry},
};

/// Whether a tree has nothing but the configuration that a first start imports.
pub(super) fn is_blank(version: u64, entries: usize) -> bool {
    version <= 3 && entries <= 1
}

/// [`is_blank`] for a member's own tree. Its ID does not count, or nodes that have lost their databases would get a tree
/// of their own merely by meeting.
pub(super) fn is_blank_tree(tree: &Tree) -> bool {
    let (version, entries) = counts_without_id(tree);
    is_blank(version, entries)
}

/// Whether the new tree lacks a text of the old one, and has no later change of the cluster in its
/// place. A tree does not show who removed a file, so that counts as well. Locks do not.
pub(super) fn drops_unexplained(old: &Tree, new: &Tree) -> bool {
    let is_later = |entry: &Arc<TreeEntry>| entry.version > old.root().version && entry.writer != 0;
    let is_dropped = |entry: &TreeEntry| {
        let path = old.path_of(entry.inode).unwrap_or_default();
        // Only this node may have what was changed last in local mode.
        let is_local = entry.writer == 0 && old.root().writer == 0;
        let is_same = |other: &Arc<TreeEntry>| other.content == entry.content;
        let follows = |other| is_same(other) || (is_later(other) && !is_local);
        // Trees that have parted use the same inodes for different files, so only its text shows that a file was moved.
        let is_moved = entry.size() > 0 && new.get(entry.inode).is_some_and(is_same);
        !(is_lock_path(&path) || is_moved || new.find(&path).is_some_and(follows))
    };
    old.entries().diff(new.entries()).any(|item| match item {
        DiffItem::Add(..) => false,
        DiffItem::Remove(_, entry)
        | DiffItem::Update {
            old: (_, entry), ..
        } => is_dropped(entry),
    })
}

/// An entry as the leader sends it.
pub(super) fn update_of(entry: &TreeEntry) -> UpdateEntry {
    UpdateEntry {
        parent: entry.parent.0,
        inode: entry.inode.0,
        version: entry.version,
        writer: entry.writer,
        mtime: entry.mtime,
        kind: if entry.is_dir() {
            EntryKind::Directory
        } else {
            EntryKind::File
        },
        name: Bytes::copy_from_slice(&entry.name),
        data: entry.data(),
    }
}

/// The entry of an update, matching the leader's state.
///
/// A leader with a file that has a length but no data sends zeros, as there is no other way to send
/// it. Unless the leader is the lowest node, its state describes the file without data, and only
/// such a file gives the same tree.
pub(super) fn entry_from(update: UpdateEntry, described: Option<Digest>) -> TreeEntry {
    let size = u32::try_from(update.data.len()).unwrap_or(u32::MAX);
    let is_zero = size > 0 && update.data.iter().all(|byte| *byte == 0);
    let name = Name::from(&update.name[..]);
    let entry = |content| {
        TreeEntry::new(
            Inode(update.inode),
            Inode(update.parent),
            update.version,
            update.writer,
            update.mtime,
            Arc::clone(&name),
            content,
        )
    };
    let sent = entry(match update.kind {
        EntryKind::Directory => Content::Directory,
        EntryKind::File => Content::File(update.data),
    });
    if !is_zero || sent.is_dir() || described == Some(sent.digest()) {
        return sent;
    }
    let sparse = entry(Content::Sparse(size));
    if described == Some(sparse.digest()) {
        sparse
    } else {
        sent
    }
}

/// Whether replacing the old entry loses only its time and writer.
///
/// Each node of a new cluster has created its own entry for the same configuration, at its own
/// time.
pub(super) fn holds_the_same(old: &TreeEntry, new: &TreeEntry) -> bool {
    let place = |entry: &TreeEntry| (entry.inode, entry.parent, entry.version);
    place(old) == place(new) && old.name == new.name && old.content == new.content
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{built, create, mkdir, put, rename, stamp, touch};

    /// Trees that have parted give the same inode to the first entry that each creates.
    #[test]
    fn other_entry_with_the_same_inode_explains_no_loss() {
        let tree = |ops: &[_]| built(stamp(1, 1), ops);
        let written = [create("own"), put("own", "text")];
        let other = [create("other"), put("other", "a"), put("other", "b")];
        assert!(drops_unexplained(&tree(&written), &tree(&other)));
        for make in [create, mkdir] {
            let other = [make("other"), touch("other", 2)];
            assert!(drops_unexplained(&tree(&[make("own")]), &tree(&other)));
        }

        let moved = [&written[..], &[rename("own", "moved")]].concat();
        assert!(!drops_unexplained(&tree(&written), &tree(&moved)));
    }
}
