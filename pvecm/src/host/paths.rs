//! Paths of the files that the command reads and changes.

use std::path::{Path, PathBuf};

use pmxcfs_core::layout;

/// Paths of a node, relative to a root directory: `/`, or that of a test.
#[derive(Clone, Debug)]
pub struct Paths {
    root: PathBuf,
}

impl Default for Paths {
    fn default() -> Self {
        Self::below("/")
    }
}

impl Paths {
    /// All paths below `root`.
    pub fn below(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// Any other path of the node, given as an absolute path.
    pub fn at(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// A path in `/etc/pve`.
    pub fn pve(&self, path: impl AsRef<Path>) -> PathBuf {
        below(self.at("etc/pve"), path.as_ref())
    }

    /// The directory of the cluster's locks.
    pub(crate) fn locks(&self) -> PathBuf {
        self.pve(layout::LOCKS)
    }

    /// The shared cluster configuration.
    #[must_use]
    pub fn cluster_conf(&self) -> PathBuf {
        self.pve(layout::CONF)
    }

    /// The copy of it that Corosync reads.
    pub(crate) fn local_conf(&self) -> PathBuf {
        self.corosync("corosync.conf")
    }

    /// Whether either of the two exists; otherwise the node is standalone.
    pub(crate) fn has_cluster(&self) -> bool {
        self.cluster_conf().exists() || self.local_conf().exists()
    }

    /// A path in Corosync's directory.
    pub(crate) fn corosync(&self, path: impl AsRef<Path>) -> PathBuf {
        below(self.at("etc/corosync"), path.as_ref())
    }

    /// A path in the cluster file system's directory on disk.
    pub fn database(&self, path: impl AsRef<Path>) -> PathBuf {
        below(self.at("var/lib/pve-cluster"), path.as_ref())
    }

    /// A path in a node's directory of the cluster file system.
    pub fn node(&self, name: &str, path: impl AsRef<Path>) -> PathBuf {
        below(self.pve("nodes").join(name), path.as_ref())
    }

    /// A path in root's SSH directory.
    pub(crate) fn ssh(&self, path: impl AsRef<Path>) -> PathBuf {
        below(self.at("root/.ssh"), path.as_ref())
    }
}

/// A path in a directory, or the directory itself without a trailing slash.
fn below(directory: PathBuf, path: &Path) -> PathBuf {
    if path.as_os_str().is_empty() {
        return directory;
    }
    directory.join(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_have_no_trailing_slash() {
        let paths = Paths::default();
        for (path, text) in [
            (paths.pve(""), "/etc/pve"),
            (paths.locks(), "/etc/pve/priv/lock"),
            (paths.node("n1", ""), "/etc/pve/nodes/n1"),
            (paths.corosync(""), "/etc/corosync"),
            (paths.database(""), "/var/lib/pve-cluster"),
            (paths.ssh(""), "/root/.ssh"),
        ] {
            assert_eq!(path.display().to_string(), text);
        }
    }
}
