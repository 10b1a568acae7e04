//! Finds what happened to files between two published trees.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use imbl::ordmap::DiffItem;

use super::forget;
use crate::{
    dcdb::{Applied, Author, Step},
    memdb::{Inode, Root, Tree, TreeEntry, inside, is_lock_path},
};

/// Most changes whose authors are kept when steps are joined.
const MADE_MAX: usize = 1 << 18;

/// A change that was published: its stamp, and its author if known.
#[derive(Clone, Copy, Debug)]
struct Made {
    root: Root,
    removed: Option<Inode>,
    author: Option<Author>,
}

impl From<&Applied> for Made {
    fn from(applied: &Applied) -> Self {
        Self {
            root: applied.change.root,
            removed: applied.change.delete,
            author: applied.author,
        }
    }
}

/// Two trees that were published in succession. Shares their content.
#[derive(Clone, Debug)]
pub(super) struct Published {
    old: Arc<Tree>,
    pub(super) new: Arc<Tree>,
    /// The changes between them, by ascending version; `None` if the new tree is that of another
    /// node.
    made: Option<Vec<Made>>,
}

/// What happened at one path; that of a directory ends in a slash.
#[derive(Clone, Debug)]
pub(super) struct FileChange {
    pub(super) path: Bytes,
    pub(super) before: Option<Arc<TreeEntry>>,
    pub(super) after: Option<Arc<TreeEntry>>,
    /// Where the file was moved from or to.
    pub(super) moved: Option<Bytes>,
    /// Stamp of the change.
    pub(super) root: Root,
    pub(super) author: Option<Author>,
}

impl Published {
    pub(super) fn new(old: &Arc<Tree>, new: &Arc<Tree>, step: Step<'_>) -> Self {
        let made = match step {
            Step::Changes(changes) => Some(changes.iter().map(Made::from).collect()),
            Step::Replaced => None,
        };
        let (old, new) = (Arc::clone(old), Arc::clone(new));
        Self { old, new, made }
    }

    /// Adds the next step. Versions that exist only between the two are lost.
    pub(super) fn join(&mut self, next: Self) {
        self.new = next.new;
        self.made = self.made.take().zip(next.made).map(|(mut made, more)| {
            made.extend(more.into_iter().take(MADE_MAX.saturating_sub(made.len())));
            made
        });
    }

    /// Whether the whole tree was replaced by that of another node.
    pub(super) fn is_transfer(&self) -> bool {
        self.made.is_none()
    }

    /// All files and directories that differ, removed ones last. What only existed between the two trees was never visible.
    pub(super) fn changes(&self) -> Vec<FileChange> {
        let mut paths = BTreeSet::new();
        let mut add = |tree: &Tree, entry: &TreeEntry| {
            let is_recorded = |path: &Vec<u8>| {
                !(entry.is_dir() && is_lock_path(path)) && inside(path, forget::DIR).is_none()
            };
            if let Some(mut path) = tree.path_of(entry.inode).filter(is_recorded) {
                path.extend(entry.is_dir().then_some(b'/'));
                paths.insert(path);
            }
        };
        for item in self.old.entries().diff(self.new.entries()) {
            match item {
                DiffItem::Add(_, entry) => add(&self.new, entry),
                DiffItem::Remove(_, entry) => add(&self.old, entry),
                DiffItem::Update { old, new } => {
                    add(&self.old, old.1);
                    add(&self.new, new.1);
                }
            }
        }
        let made = self.made.iter().flatten();
        let removals = made
            .filter_map(|made| Some((made.removed?, made.root)))
            .collect();
        let change = |path| self.change(path, &removals);
        let mut changes: Vec<_> = paths.into_iter().filter_map(change).collect();
        changes.sort_by_key(|change| change.after.is_none());
        changes
    }

    fn change(&self, path: Vec<u8>, removals: &BTreeMap<Inode, Root>) -> Option<FileChange> {
        let is_dir = path.ends_with(b"/");
        let file = |tree: &Tree| {
            tree.find(&path)
                .filter(|entry| entry.is_dir() == is_dir)
                .cloned()
        };
        let (before, after) = (file(&self.old), file(&self.new));
        let last = after.as_ref().or(before.as_ref())?.inode;
        // Where the file is in the other tree. Another node's tree may use the inode for another file.
        let other = if after.is_some() {
            &self.old
        } else {
            &self.new
        };
        let elsewhere = other.get(last).filter(|_| !self.is_transfer() && !is_dir);
        let moved = elsewhere
            .and_then(|entry| other.path_of(entry.inode))
            .filter(|other| *other != path);
        let stamp = |entry: &Arc<TreeEntry>| Root {
            version: entry.version,
            writer: entry.writer,
            mtime: entry.mtime,
        };
        let root = after
            .as_ref()
            .or(self.new.get(last).filter(|_| moved.is_some()));
        let root = root.map(stamp).or(removals.get(&last).copied());
        let root = root.unwrap_or(self.new.root());
        let made = self.made.as_deref().unwrap_or_default();
        let maker = made.binary_search_by_key(&root.version, |made| made.root.version);
        let maker = maker.ok().and_then(|at| made.get(at));
        Some(FileChange {
            path: path.into(),
            before,
            after,
            moved: moved.map(Bytes::from),
            // Programs can set the time of a file, but not that of the change.
            root: maker.map_or(root, |made| made.root),
            author: maker.and_then(|made| made.author),
        })
    }
}
