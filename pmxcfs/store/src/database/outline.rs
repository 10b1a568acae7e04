//! Reads the names in a database, and the content of only those files that a command asks for.
//!
//! Invariant: only a database that a daemon serves is read in this way. It has passed the checks, which read every page.
//! Whatever is unusual gives `None`, and is left to [`check`](super::check()).

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use pmxcfs_client::files::directory_of;
use pmxcfs_core::memdb::{Inode, Tree, join};

use super::{
    DB_FILE,
    check::look,
    files::resolved,
    lock::is_served,
    rows::{self, Decoded, KIND_FILE},
};

/// One version of a tree, without the content of its files.
#[derive(Debug)]
pub struct Outline {
    database: PathBuf,
    directories: Tree,
    /// The path, inode and version of each file.
    files: Vec<(Vec<u8>, Inode, u64)>,
}

impl Outline {
    /// `None` unless a daemon serves the database.
    #[must_use]
    pub fn read(database: &Path) -> Option<Self> {
        if !database.ends_with(DB_FILE) || !is_served(directory_of(database)) {
            return None;
        }
        let database = resolved(database);
        let (mut root, mut directories, mut files) = (None, Vec::new(), Vec::new());
        for row in look(&database, rows::read_without_data).ok()? {
            if row.kind == KIND_FILE && row.inode != Inode::ROOT {
                files.push(row);
                continue;
            }
            match row.judge().ok()? {
                Decoded::Root(found) => root = Some(found),
                Decoded::Entry(directory) => directories.push(Arc::new(directory)),
            }
        }
        let (directories, _) = Tree::load(root?, directories).ok()?;
        let mut parents = BTreeMap::new();
        let files = files.into_iter().map(|file| {
            let parent = parents.entry(file.parent);
            let parent = parent.or_insert_with(|| directories.path_of(file.parent));
            Some((join(parent.as_ref()?, &file.name), file.inode, file.version))
        });
        Some(Self {
            files: files.collect::<Option<_>>()?,
            database,
            directories,
        })
    }

    /// The tree without any file.
    #[must_use]
    pub fn directories(&self) -> &Tree {
        &self.directories
    }

    /// The path and version of each file.
    pub fn files(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.files.iter().map(|file| (&file.0[..], file.2))
    }

    /// Whether there is a file at a path.
    #[must_use]
    pub fn has_file(&self, path: &[u8]) -> bool {
        self.files.iter().any(|file| file.0 == path)
    }

    /// Whether there is a file or a directory at a path.
    #[must_use]
    pub fn has(&self, path: &[u8]) -> bool {
        self.has_file(path) || self.directories.lookup(path).is_some()
    }

    /// The tree without the files whose paths are not wanted. `None` if a wanted one has changed since.
    pub fn with_files(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Option<Tree> {
        let wanted = self.files.iter().filter(|file| is_wanted(&file.0));
        let (inodes, versions): (Vec<_>, Vec<_>) = wanted.map(|file| (file.1, file.2)).unzip();
        let found = look(&self.database, |conn| rows::read_some(conn, &inodes)).ok()?;
        let mut entries = Vec::from_iter(self.directories.entries().values().cloned());
        for (row, version) in found.into_iter().zip(versions) {
            match row.judge().ok()? {
                Decoded::Entry(file) if file.version == version => entries.push(Arc::new(file)),
                _ => return None,
            }
        }
        Some(Tree::load(self.directories.root(), entries).ok()?.0)
    }
}
