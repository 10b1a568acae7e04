//! Finds what happened to files, by one change or between two trees.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use imbl::ordmap::DiffItem;
use pmxcfs_core::{
    dcdb::Author,
    memdb::{Change, Tree, TreeEntry},
};

use super::edge::{Checksum, entry_hash, path_in};

/// A published change, with its author and the time at which this node saw it.
#[derive(Clone, Debug)]
pub(super) struct SeenChange {
    pub(super) change: Change,
    pub(super) author: Option<Author>,
    /// When, by the clock of this node.
    pub(super) seen: u32,
}

/// A step from one published tree to the next. The trees are shared, not copied.
#[derive(Clone, Debug)]
pub(super) struct Published {
    pub(super) old: Arc<Tree>,
    pub(super) new: Arc<Tree>,
    pub(super) between: Transition,
}

/// What is known about the changes between two published trees.
#[derive(Clone, Debug)]
pub(super) enum Transition {
    Changes(Vec<SeenChange>),
    /// More changes than the queue holds.
    TooMany,
    /// The new tree is that of another node.
    Transfer,
}

/// What happened at one path; that of a directory ends in a slash.
#[derive(Clone, Debug, Default)]
pub(super) struct FileChange {
    pub(super) path: Bytes,
    pub(super) before: Option<Arc<TreeEntry>>,
    pub(super) after: Option<Arc<TreeEntry>>,
    /// Where the file was moved from or to.
    pub(super) moved: Option<Bytes>,
}

/// Applies a change to a tree. Returns the paths that differ, removed ones last.
pub(super) fn redo(tree: &mut Tree, change: &Change) -> Vec<FileChange> {
    let written = change.upsert.as_ref();
    let old = change.delete.into_iter().chain(written.map(|it| it.inode));
    let old: Vec<_> = old.filter_map(|it| placed(tree, tree.get(it)?)).collect();
    tree.redo(change);
    let new = written.and_then(|entry| placed(tree, entry));
    let is_moved = |it: &&Placed| {
        let mut new = new.iter().filter(|new| !new.1.is_dir());
        new.any(|new| new.1.inode == it.1.inode && new.0 != it.0)
    };
    let from = old.iter().find(is_moved).map(|it| it.0.clone());
    let to = from.as_ref().and(new.as_ref()).map(|it| it.0.clone());
    let mut changes = by_path(old, new);
    for change in &mut changes {
        change.moved = match change.after {
            Some(_) => from.clone(),
            None => to.clone().filter(|_| from.as_ref() == Some(&change.path)),
        };
    }
    changes
}

/// The paths that differ between two trees, removed ones last.
pub(super) fn difference(old: &Tree, new: &Tree) -> Vec<FileChange> {
    let (mut before, mut after) = (Vec::new(), Vec::new());
    for item in old.entries().diff(new.entries()) {
        match item {
            DiffItem::Add(_, entry) => after.extend(placed(new, entry)),
            DiffItem::Remove(_, entry) => before.extend(placed(old, entry)),
            DiffItem::Update { old: one, new: two } => {
                before.extend(placed(old, one.1));
                after.extend(placed(new, two.1));
            }
        }
    }
    by_path(before, after)
}

/// The checksum of a tree after these changes.
pub(super) fn advance(checksum: Checksum, changes: &[FileChange]) -> Checksum {
    changes.iter().fold(checksum, |checksum, change| {
        let weigh = |it: &Option<_>| it.as_deref().map_or(0, |it| entry_hash(&change.path, it));
        checksum
            .wrapping_sub(weigh(&change.before))
            .wrapping_add(weigh(&change.after))
    })
}

/// Whether the new tree can descend from the old one through changes in a cluster.
pub(super) fn descends(old: &Tree, new: &Tree) -> bool {
    let version = old.root().version;
    let mut older = new.entries().values().filter(|it| it.version <= version);
    let is_kept = |entry: &Arc<TreeEntry>| old.get(entry.inode) == Some(entry);
    // A tree that was last changed outside the cluster is not the cluster's.
    old.root().writer != 0
        && version <= new.root().version
        && older.next().is_some_and(is_kept)
        && older.all(is_kept)
}

type Placed = (Bytes, Arc<TreeEntry>);

fn placed(tree: &Tree, entry: &Arc<TreeEntry>) -> Option<Placed> {
    Some((path_in(tree, entry)?, Arc::clone(entry)))
}

fn by_path(before: Vec<Placed>, after: impl IntoIterator<Item = Placed>) -> Vec<FileChange> {
    let mut changes = BTreeMap::<Bytes, FileChange>::new();
    for (path, entry) in before {
        changes.entry(path).or_default().before = Some(entry);
    }
    for (path, entry) in after {
        changes.entry(path).or_default().after = Some(entry);
    }
    let changes = changes.into_iter();
    let mut changes: Vec<_> = changes
        .map(|(path, it)| FileChange { path, ..it })
        .collect();
    changes.sort_by_key(|change| change.after.is_none());
    changes
}
