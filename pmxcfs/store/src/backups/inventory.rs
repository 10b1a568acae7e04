//! What a tree has: enough to describe it, and to compare it with another one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use corosync_os::text::counted;
use pmxcfs_core::{
    memdb::{GuestPath, Tree, components},
    merge::paths::{is_lock, is_status},
};

use super::members::{Body, Members};

#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// Size and checksum by path. Locks and status files change all the time, and are left out.
    files: BTreeMap<Vec<u8>, (usize, u32)>,
    pub(super) guests: BTreeSet<u32>,
    nodes: BTreeSet<Vec<u8>>,
}

impl Inventory {
    pub(super) fn of_tree(tree: &Tree) -> Self {
        let mut inventory = Self::default();
        for entry in tree.entries().values() {
            let data = (!entry.is_dir()).then(|| entry.data());
            let path = tree.path_of(entry.inode).unwrap_or_default();
            inventory.add(&path, data.as_deref());
        }
        inventory
    }

    pub(super) fn of_files(files: &Members) -> Self {
        let mut inventory = Self::default();
        for (path, member) in files {
            match &member.body {
                Body::File(data) => inventory.add(path, Some(data)),
                Body::Directory => inventory.add(path, None),
                _ => {}
            }
        }
        inventory
    }

    fn add(&mut self, path: &[u8], data: Option<&[u8]>) {
        let mut names = components(path);
        if let (Some(b"nodes"), Some(node)) = (names.next(), names.next())
            && (data.is_none() || names.next().is_some())
        {
            self.nodes.insert(node.to_vec());
        }
        if let Some(data) = data.filter(|_| !is_lock(path) && !is_status(path)) {
            self.guests.extend(GuestPath::parse(path).map(|it| it.id));
            let content = (data.len(), crc32fast::hash(data));
            self.files.insert(path.to_vec(), content);
        }
    }

    /// How many files of `other` this one lacks, or has with other content.
    pub(super) fn differences(&self, other: &Self) -> usize {
        let files = other.files.iter();
        let differing = files.filter(|(path, content)| self.files.get(*path) != Some(content));
        differing.count()
    }

    pub(super) fn has_paths_of(&self, other: &Self) -> bool {
        other.files.keys().all(|path| self.files.contains_key(path))
    }
}

impl fmt::Display for Inventory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.guests.is_empty() {
            return f.write_str(&counted(self.files.len(), "file"));
        }
        let guests = counted(self.guests.len(), "guest");
        write!(f, "{guests} of {}", counted(self.nodes.len(), "node"))
    }
}
