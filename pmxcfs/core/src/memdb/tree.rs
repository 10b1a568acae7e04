//! The tree itself: lookups, and the primitives used by [`super::Tree::apply`].

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;

use super::{
    entry::{Content, Inode, Name, TreeEntry},
    guests::Guests,
    observed::ObservedCounters,
    path::components,
};
use crate::numbers::TreeVersion;

/// State of the whole tree: version and last change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Root {
    /// Rises with each change; 1 in a new tree.
    pub version: u64,
    /// Node that submitted the last change; 0 outside a cluster.
    pub writer: u32,
    /// Time of the last change, seconds since 1970.
    pub mtime: u32,
}

/// The replicated tree. A clone is a cheap snapshot.
#[derive(Clone, Debug)]
pub struct Tree {
    pub(super) root: Root,
    /// All entries except the root.
    pub(super) entries: OrdMap<Inode, Arc<TreeEntry>>,
    /// Children by directory; every directory, including the root, has a map.
    pub(super) children: OrdMap<Inode, OrdMap<Name, Inode>>,
    pub(super) total_bytes: u64,
    pub(super) guests: Guests,
    pub(super) observed: ObservedCounters,
    /// How many trees were replaced by the next one.
    generation: u64,
}

impl Default for Tree {
    fn default() -> Self {
        Self::new()
    }
}

impl Tree {
    /// An empty tree at version 1, as in a new database.
    #[must_use]
    pub fn new() -> Self {
        Self {
            root: Root {
                version: 1,
                writer: 0,
                mtime: 0,
            },
            entries: OrdMap::new(),
            children: OrdMap::unit(Inode::ROOT, OrdMap::new()),
            total_bytes: 0,
            guests: Guests::default(),
            observed: ObservedCounters::default(),
            generation: 0,
        }
    }

    /// State of the whole tree.
    #[must_use]
    pub fn root(&self) -> Root {
        self.root
    }

    /// Differs from that of a tree which replaced this one, or was replaced by it.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Sets the time of the last change.
    pub fn touch(&mut self, mtime: u32) {
        self.root.mtime = mtime;
    }

    pub(crate) fn version(&self) -> TreeVersion {
        TreeVersion(self.root.version)
    }

    /// Skips versions, up to this one.
    pub(crate) fn raise_version(&mut self, version: u64) {
        self.root.version = self.root.version.max(version);
    }

    /// Repeats a change that was made to an equal tree. The guest list and the counters of observed
    /// files do not follow.
    pub fn redo(&mut self, change: &super::Change) {
        if let Some(inode) = change.delete {
            self.remove(inode);
        }
        if let Some(entry) = &change.upsert {
            self.put(Arc::clone(entry));
        }
        self.root = change.root;
    }

    /// The guest list.
    #[must_use]
    pub fn guests(&self) -> &Guests {
        &self.guests
    }

    /// Counters of observed files.
    #[must_use]
    pub fn observed(&self) -> &ObservedCounters {
        &self.observed
    }

    /// Number of entries, including the root.
    #[must_use]
    pub fn entry_count(&self) -> u64 {
        self.entries.len() as u64 + 1
    }

    /// Total size of all files in bytes.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// All entries except the root, by ascending inode.
    #[must_use]
    pub fn entries(&self) -> &OrdMap<Inode, Arc<TreeEntry>> {
        &self.entries
    }

    /// The root as an entry, in the form that digests cover.
    #[must_use]
    pub fn root_entry(&self) -> TreeEntry {
        TreeEntry::new(
            Inode::ROOT,
            Inode::ROOT,
            self.root.version,
            self.root.writer,
            self.root.mtime,
            Name::from(&b""[..]),
            Content::Directory,
        )
    }

    /// Looks up an entry by inode; the root is not an entry.
    #[must_use]
    pub fn get(&self, inode: Inode) -> Option<&Arc<TreeEntry>> {
        self.entries.get(&inode)
    }

    /// Whether that inode is a directory of this tree, including the root.
    #[must_use]
    pub fn is_dir(&self, inode: Inode) -> bool {
        self.children.contains_key(&inode)
    }

    /// The entry of that name in a directory.
    #[must_use]
    pub fn child(&self, dir: Inode, name: &[u8]) -> Option<&Arc<TreeEntry>> {
        let inode = self.children.get(&dir)?.get(name)?;
        self.entries.get(inode)
    }

    /// Names and inodes in a directory, by ascending name; `None` if it is not a directory.
    #[must_use]
    pub fn children(&self, dir: Inode) -> Option<&OrdMap<Name, Inode>> {
        self.children.get(&dir)
    }

    /// Finds the entry of a path. The root exists but has no entry: `Some(None)`.
    #[must_use]
    pub fn lookup(&self, path: &[u8]) -> Option<Option<&Arc<TreeEntry>>> {
        let mut found = None;
        if path == b"." {
            return Some(None);
        }
        for name in components(path) {
            let dir = found.map_or(Inode::ROOT, |entry: &Arc<TreeEntry>| entry.inode);
            found = Some(self.child(dir, name)?);
        }
        Some(found)
    }

    /// Finds the file or directory of a path, except the root.
    #[must_use]
    pub fn find(&self, path: &[u8]) -> Option<&Arc<TreeEntry>> {
        self.lookup(path).flatten()
    }

    /// Content of the file at a path.
    #[must_use]
    pub fn file(&self, path: &[u8]) -> Option<Bytes> {
        let entry = self.find(path)?;
        (!entry.is_dir()).then(|| entry.data())
    }

    /// Path of an entry without a leading slash; empty for the root, `None` if the entry is
    /// unreachable.
    #[must_use]
    pub fn path_of(&self, inode: Inode) -> Option<Vec<u8>> {
        if inode == Inode::ROOT {
            return Some(Vec::new());
        }
        path_in(&self.entries, self.entries.get(&inode)?)
    }

    /// Continues all counters from those of the tree that this one replaces.
    ///
    /// Every observed file and the guest list count as changed.
    pub fn continue_counters(&mut self, replaced: &Self) {
        self.generation = replaced.generation + 1;
        self.observed = replaced.observed;
        self.observed.record_all();
        self.guests = self.list_guests(&replaced.guests).0;
    }

    pub(super) fn put(&mut self, entry: impl Into<Arc<TreeEntry>>) -> Arc<TreeEntry> {
        let entry = entry.into();
        self.total_bytes += u64::from(entry.size());
        if let Some(old) = self.entries.insert(entry.inode, Arc::clone(&entry)) {
            self.total_bytes -= u64::from(old.size());
            if (old.parent, &old.name) != (entry.parent, &entry.name) {
                self.unlink_name(&old);
            }
        }
        if entry.is_dir() && !self.children.contains_key(&entry.inode) {
            self.children.insert(entry.inode, OrdMap::new());
        }
        // Changing a map copies it, since earlier trees share it.
        let named = self
            .children(entry.parent)
            .and_then(|it| it.get(&*entry.name));
        if named != Some(&entry.inode)
            && let Some(siblings) = self.children.get_mut(&entry.parent)
        {
            siblings.insert(Arc::clone(&entry.name), entry.inode);
        }
        entry
    }

    pub(super) fn remove(&mut self, inode: Inode) {
        let Some(old) = self.entries.remove(&inode) else {
            return;
        };
        self.total_bytes -= u64::from(old.size());
        self.unlink_name(&old);
        self.children.remove(&inode);
    }

    fn unlink_name(&mut self, entry: &TreeEntry) {
        if let Some(siblings) = self.children.get_mut(&entry.parent)
            && siblings.get(&*entry.name) == Some(&entry.inode)
        {
            siblings.remove(&*entry.name);
        }
    }
}

impl PartialEq for Tree {
    /// Compares the replicated state; counters of this process are ignored.
    fn eq(&self, other: &Self) -> bool {
        self.root == other.root && self.entries == other.entries
    }
}

/// Path of an entry whose directories are among these `entries`; `None` if it is unreachable.
pub(crate) fn path_in(
    entries: &OrdMap<Inode, Arc<TreeEntry>>,
    entry: &TreeEntry,
) -> Option<Vec<u8>> {
    let mut names: Vec<&[u8]> = vec![&entry.name];
    let mut at = entry.parent;
    while at != Inode::ROOT {
        // A cycle of directories only occurs in damaged databases.
        let directory = entries.get(&at).filter(|_| names.len() <= entries.len())?;
        names.push(&directory.name);
        at = directory.parent;
    }
    names.reverse();
    Some(names.join(&b'/'))
}
