//! A test node in a temporary directory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;

use tempfile::TempDir;

use super::{Host, Paths};
use crate::test_support::PROXMOX_FILES;

/// Content of a directory tree by path: mode (with the file type) and content.
pub(crate) type Tree = BTreeMap<String, (u32, Vec<u8>)>;

thread_local! {
    static NOTICES: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Keeps what a change tells the user.
pub(crate) fn notice(line: &str) {
    NOTICES.with_borrow_mut(|all| all.extend([line, "\n"]));
}

/// What changes have told the user on this thread since the last call.
pub(crate) fn take_notices() -> String {
    NOTICES.take()
}

/// A node whose files are removed when it is dropped.
pub(crate) struct TestNode {
    host: Host,
    _root: TempDir,
}

impl TestNode {
    /// A node with these directories.
    pub(crate) fn new(name: &str, directories: &[&str]) -> Self {
        // Each change is synced, and there are many: use memory instead of a disk.
        let root = TempDir::new_in("/dev/shm")
            .or_else(|_| TempDir::new())
            .unwrap();
        let (paths, name) = (Paths::below(root.path()), name.parse().unwrap());
        for path in directories {
            fs::create_dir_all(paths.at(path)).unwrap();
        }
        let host = Host { paths, name };
        Self { host, _root: root }
    }

    /// Node n1, with a file system that looks mounted and writable.
    pub(crate) fn mounted(directories: &[&str]) -> Self {
        let node = Self::new("n1", directories);
        node.mount();
        node
    }

    pub(crate) fn mount(&self) {
        fs::create_dir_all(self.paths.pve("")).unwrap();
        symlink(format!("nodes/{}", self.name), self.paths.pve("local")).unwrap();
    }

    /// Writes a file, and creates its directory.
    pub(crate) fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.paths.at(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Writes the settings of a cluster with the nodes `pve`, `n2` and `n3`, as Proxmox VE has saved them.
    pub(crate) fn write_proxmox_files(&self) {
        let from = format!("{PROXMOX_FILES}/tree");
        for (path, (_, content)) in tree(from.as_ref()) {
            if Path::new(&path).is_file() {
                self.write(&path.replacen(&from, "etc/pve", 1), content);
            }
        }
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.paths.at(path)).unwrap()
    }

    pub(crate) fn remove(&self, path: &str) {
        fs::remove_file(self.paths.at(path)).unwrap();
    }

    /// The permissions of a file.
    pub(crate) fn mode(&self, path: &str) -> u32 {
        self.paths.at(path).metadata().unwrap().mode() & 0o777
    }
}

impl Deref for TestNode {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl DerefMut for TestNode {
    fn deref_mut(&mut self) -> &mut Host {
        &mut self.host
    }
}

/// Reads a directory tree.
pub(crate) fn tree(directory: &Path) -> Tree {
    let mut all = Tree::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let found = path.symlink_metadata().unwrap();
        let content = if found.is_symlink() {
            let target = fs::read_link(&path).unwrap();
            target.into_os_string().into_encoded_bytes()
        } else if found.is_dir() {
            all.extend(tree(&path));
            Vec::new()
        } else {
            fs::read(&path).unwrap()
        };
        all.insert(path.display().to_string(), (found.mode(), content));
    }
    all
}
