//! A tree under repair, whose entries need not be consistent yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use pmxcfs_core::memdb::{Content, Inode, LoadIssue, Name, Root, Tree, TreeEntry, join, printable};

/// Directory for entries whose place is unknown, relative to the root. Only root can read it.
pub(super) const QUARANTINE: [&[u8]; 2] = [b"priv", b"recovered"];

/// Entries by inode, and the repairs made.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) root: Root,
    pub(super) entries: BTreeMap<Inode, TreeEntry>,
    children: BTreeMap<Inode, BTreeSet<Inode>>,
    /// All lower inodes are taken, or were returned by [`Work::free_number`].
    next_number: u64,
    /// The directory [`QUARANTINE`], once it is needed.
    quarantine: Option<Inode>,
    steps: Vec<(Option<Inode>, String)>,
}

impl Work {
    pub(super) fn new(root: Root) -> Self {
        Self {
            root,
            entries: BTreeMap::new(),
            children: BTreeMap::new(),
            next_number: 1,
            quarantine: None,
            steps: Vec::new(),
        }
    }

    /// Adds an entry, or replaces the one with the same inode.
    pub(super) fn put(&mut self, entry: TreeEntry) {
        self.remove(entry.inode);
        self.children
            .entry(entry.parent)
            .or_default()
            .insert(entry.inode);
        self.entries.insert(entry.inode, entry);
    }

    /// Removes an entry; its children stay, without a parent.
    pub(super) fn remove(&mut self, inode: Inode) -> Option<TreeEntry> {
        let entry = self.entries.remove(&inode)?;
        if let Some(siblings) = self.children.get_mut(&entry.parent) {
            siblings.remove(&inode);
        }
        Some(entry)
    }

    /// Changes the inode, parent or name of an entry.
    pub(super) fn place(&mut self, old: Inode, inode: Inode, parent: Inode, name: Name) {
        let Some(entry) = self.remove(old) else {
            return;
        };
        self.put(TreeEntry::new(
            inode,
            parent,
            entry.version,
            entry.writer,
            entry.mtime,
            name,
            entry.content,
        ));
        if old != inode {
            self.move_children(old, inode);
        }
    }

    /// Moves an entry to another directory.
    pub(super) fn move_to(&mut self, inode: Inode, parent: Inode, name: &[u8]) {
        self.place(inode, inode, parent, Name::from(name));
    }

    /// Moves all children of a directory to another one.
    pub(super) fn move_children(&mut self, from: Inode, to: Inode) {
        for child in self.children(from) {
            let name = Arc::clone(&self.entries[&child].name);
            self.place(child, child, to, name);
        }
    }

    pub(super) fn children(&self, dir: Inode) -> Vec<Inode> {
        let children = self.children.get(&dir).into_iter().flatten();
        children.copied().collect()
    }

    pub(super) fn child_entries(&self, dir: Inode) -> impl Iterator<Item = &TreeEntry> {
        let children = self.children.get(&dir).into_iter().flatten();
        children.filter_map(|inode| self.entries.get(inode))
    }

    /// Finds a directory by name.
    pub(super) fn dir(&self, parent: Inode, name: &[u8]) -> Option<Inode> {
        let mut found = self.child_entries(parent);
        found
            .find(|entry| entry.is_dir() && *entry.name == *name)
            .map(|entry| entry.inode)
    }

    /// The directory of a path; missing directories are created.
    pub(super) fn make_dirs(&mut self, path: &[&[u8]]) -> Inode {
        path.iter().fold(Inode::ROOT, |parent, name| {
            self.dir(parent, name).unwrap_or_else(|| {
                let inode = self.free_number();
                self.add_dir(inode, parent, name);
                inode
            })
        })
    }

    pub(super) fn add_dir(&mut self, inode: Inode, parent: Inode, name: &[u8]) {
        self.root.version = self.root.version.max(inode.0);
        let content = Content::Directory;
        self.put(TreeEntry::new(
            inode,
            parent,
            inode.0,
            0,
            0,
            Name::from(name),
            content,
        ));
    }

    /// An inode that no entry has or refers to, if possible below the version of the tree: a higher
    /// version would make this tree win over those of healthy nodes. If there is none, the version
    /// is raised.
    pub(super) fn free_number(&mut self) -> Inode {
        loop {
            let inode = Inode(self.next_number);
            self.next_number += 1;
            if !self.entries.contains_key(&inode) && !self.children.contains_key(&inode) {
                self.root.version = self.root.version.max(inode.0);
                return inode;
            }
        }
    }

    /// Moves an entry to the quarantine directory, for an administrator to check.
    pub(super) fn quarantine(&mut self, inode: Inode, why: &str) {
        let Some(entry) = self.entries.get(&inode) else {
            return;
        };
        let name: Vec<u8> = entry
            .name
            .iter()
            .map(|&byte| if byte == b'/' { b'_' } else { byte })
            .collect();
        let from = self.path(inode);
        let dir = self.quarantine_dir();
        // If an earlier repair has left an entry of that name, the loader reports a duplicate.
        let wanted = [format!("{inode}-").as_bytes(), &name].concat();
        self.move_to(inode, dir, &wanted);
        self.record(inode, format!("moved here from '{from}': {why}"));
    }

    /// The directory for entries whose place is unknown.
    pub(super) fn quarantine_dir(&mut self) -> Inode {
        let known = self.quarantine.filter(|dir| self.entries.contains_key(dir));
        let dir = known.unwrap_or_else(|| self.make_dirs(&QUARANTINE));
        self.quarantine = Some(dir);
        dir
    }

    /// Records what was done to an entry; it is reported with the entry's final path.
    pub(super) fn record(&mut self, inode: Inode, what: String) {
        self.steps.push((Some(inode), what));
    }

    /// Records a repair that does not concern a remaining entry.
    pub(super) fn record_for_all(&mut self, what: String) {
        self.steps.push((None, what));
    }

    /// Printable path of an entry, as far as it is known.
    pub(super) fn path(&self, inode: Inode) -> String {
        let mut path = Vec::new();
        let mut at = inode;
        for _ in 0..=self.entries.len().min(DEEPEST_SHOWN) {
            let Some(entry) = self.entries.get(&at) else {
                break;
            };
            path = if path.is_empty() {
                entry.name.to_vec()
            } else {
                join(&entry.name, &path)
            };
            at = entry.parent;
        }
        let start = if at == Inode::ROOT { "" } else { ".../" };
        format!("{start}{}", printable(&path))
    }

    /// Whether a directory is its own ancestor.
    pub(super) fn is_in_cycle(&self, inode: Inode) -> bool {
        let mut at = inode;
        for _ in 0..=self.entries.len() {
            match self.entries.get(&at) {
                None => return false,
                Some(entry) if entry.parent == inode => return true,
                Some(entry) => at = entry.parent,
            }
        }
        false
    }

    /// Loads the tree and returns the remaining problems; no tree if one of them is fatal.
    pub(super) fn load(&self) -> (Option<Tree>, Vec<LoadIssue>) {
        let copy =
            |entry: &TreeEntry| Arc::new(entry.restamped(entry.version, entry.writer, entry.mtime));
        match Tree::load(self.root, self.entries.values().map(copy).collect()) {
            Ok((tree, issues)) => (Some(tree), issues),
            Err(issues) => (None, issues),
        }
    }

    /// The repairs made, as lines of text.
    pub(super) fn steps(&self) -> Vec<String> {
        let line = |(inode, what): &(Option<Inode>, String)| match inode {
            Some(inode) if self.entries.contains_key(inode) => {
                format!("'{}': {what}", self.path(*inode))
            }
            _ => what.clone(),
        };
        self.steps.iter().map(line).collect()
    }
}

/// Content of a file; empty for a directory.
pub(super) fn data(entry: &TreeEntry) -> Bytes {
    match &entry.content {
        Content::File(data) => data.clone(),
        Content::Directory | Content::Sparse(_) => Bytes::new(),
    }
}

/// Longer paths are truncated at the start.
const DEEPEST_SHOWN: usize = 64;
