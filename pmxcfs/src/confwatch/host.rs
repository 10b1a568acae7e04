//! Updates the host's own `corosync.conf` from the one in the tree.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use corosync_client::config::{self, ConfigError};
use corosync_client::host::any_node;

use super::version::config_version;
use crate::files;

/// Name of the file in the root of the tree.
pub const TREE_NAME: &str = "corosync.conf";

/// Path from which Corosync reads it.
pub const HOST_FILE: &str = "/etc/corosync/corosync.conf";

/// Result of updating the host's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The tree's file is empty, for example because it is being written: nothing was done.
    Empty,
    /// The tree's file has no version above 0: nothing was done.
    NoVersion,
    /// The host's file has the same content.
    Unchanged,
    /// The host's file has a higher version and was kept.
    HostNewer {
        /// Version in the tree.
        tree: u64,
        /// Version on the host.
        host: u64,
    },
    /// Corosync would not start with the tree's file, but the host's file is valid.
    Unusable(ConfigError),
    /// The host's file was replaced.
    Written {
        /// The new version.
        version: u64,
        /// The previous version; 0 if there was no file or no version in it.
        before: u64,
    },
}

/// The host's file could not be written; it is unchanged.
#[derive(Debug, thiserror::Error)]
#[error(
    "unable to write {path}, Corosync keeps its old configuration: {source}; make the directory writable and run 'systemctl restart pve-cluster'"
)]
pub struct SyncError {
    /// The host's file.
    path: PathBuf,
    source: io::Error,
}

/// Updates the host's file at `host_path` to `tree_content`, unless the tree's version is lower. A
/// valid file is never replaced with one that Corosync would not start with, which a node without
/// these checks may have written. The new file is synced to disk before it is renamed, so a crash
/// leaves one of the two.
///
/// # Errors
/// If writing fails; the old file is then still in place.
pub fn sync_host_file(tree_content: &[u8], host_path: &Path) -> Result<Outcome, SyncError> {
    if tree_content.is_empty() {
        return Ok(Outcome::Empty);
    }
    let Some(version) = config_version(tree_content).filter(|version| *version > 0) else {
        return Ok(Outcome::NoVersion);
    };
    // A missing or unreadable file counts as one without a version.
    let host_content = fs::read(host_path).unwrap_or_default();
    if host_content == tree_content {
        return Ok(Outcome::Unchanged);
    }
    let before = config_version(&host_content).unwrap_or(0);
    if version < before {
        return Ok(Outcome::HostNewer {
            tree: version,
            host: before,
        });
    }
    let fault = |text: &[u8]| config::check(text, &any_node(text)).err();
    if let Some(error) = fault(tree_content)
        && fault(&host_content).is_none()
    {
        return Ok(Outcome::Unusable(error));
    }
    files::replace(host_path, tree_content, 0o644).map_err(|source| SyncError {
        path: host_path.to_owned(),
        source,
    })?;
    Ok(Outcome::Written { version, before })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    struct Folder(tempfile::TempDir);

    impl Folder {
        fn new(host: Option<&str>) -> Self {
            let folder = Self(tempfile::tempdir().unwrap());
            if let Some(text) = host {
                fs::write(folder.file(), text).unwrap();
            }
            folder
        }

        fn file(&self) -> PathBuf {
            self.0.path().join("corosync.conf")
        }

        /// Updates the file, and checks that the directory contains nothing else afterwards.
        fn sync(&self, tree: &str) -> (Outcome, Option<String>) {
            let outcome = sync_host_file(tree.as_bytes(), &self.file()).unwrap();
            let names: Vec<_> = fs::read_dir(&self.0)
                .unwrap()
                .map(|e| e.unwrap().file_name())
                .collect();
            assert!(
                names.iter().all(|name| name == "corosync.conf"),
                "{names:?}"
            );
            (outcome, fs::read_to_string(self.file()).ok())
        }
    }

    const V3: &str = "totem {\n config_version: 3\n}\n";
    const V3B: &str = "totem {\n config_version: 3\n token: 1\n}\n";
    const V4: &str = "totem {\n config_version: 4\n}\n";

    fn kept(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    #[test]
    fn unusable_tree_version_changes_nothing() {
        let folder = Folder::new(Some(V3));
        assert_eq!(folder.sync(""), (Outcome::Empty, kept(V3)));
        assert_eq!(folder.sync("totem {\n}\n"), (Outcome::NoVersion, kept(V3)));
        assert_eq!(
            folder.sync("config_version: 0"),
            (Outcome::NoVersion, kept(V3))
        );
    }

    #[test]
    fn equal_file_is_not_written() {
        let folder = Folder::new(Some(V3));
        let before = fs::metadata(folder.file()).unwrap().modified().unwrap();
        assert_eq!(folder.sync(V3), (Outcome::Unchanged, kept(V3)));
        assert_eq!(
            fs::metadata(folder.file()).unwrap().modified().unwrap(),
            before
        );
    }

    #[test]
    fn older_tree_version_is_not_written() {
        let folder = Folder::new(Some(V4));
        assert_eq!(
            folder.sync(V3),
            (Outcome::HostNewer { tree: 3, host: 4 }, kept(V4))
        );
    }

    #[test]
    fn newer_version_is_written_and_reloaded() {
        let folder = Folder::new(Some(V3));
        for (text, version) in [(V3B, 3), (V4, 4)] {
            let (outcome, host) = folder.sync(text);
            assert_eq!(
                (outcome, host),
                (Outcome::Written { version, before: 3 }, kept(text))
            );
        }
        let mode = fs::metadata(folder.file()).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o644);
    }

    #[test]
    fn unusable_file_never_replaces_usable_one() {
        let text = |version: u32, totem: &str| {
            format!(
                "totem {{\n version: 2\n config_version: {version}\n{totem}}}\nnodelist {{\n node {{\n  \
                 name: n1\n  nodeid: 1\n  ring0_addr: n1\n }}\n}}\n"
            )
        };
        let (good, bad) = (text(3, ""), text(9, " link_mode: passiv\n"));
        let folder = Folder::new(Some(&good));
        let (outcome, host) = folder.sync(&bad);
        assert!(matches!(outcome, Outcome::Unusable(_)), "{outcome:?}");
        assert_eq!(host, kept(&good));
        let (outcome, host) = folder.sync(&text(10, ""));
        assert!(matches!(outcome, Outcome::Written { .. }));
        assert_eq!(host, kept(&text(10, "")));
        // If Corosync would not start with the old file either, nothing is lost.
        let (outcome, host) = Folder::new(Some(V3)).sync(&bad);
        assert!(matches!(outcome, Outcome::Written { .. }));
        assert_eq!(host, kept(&bad));
    }

    #[test]
    fn first_file_needs_no_reload() {
        for host in [None, Some(""), Some("totem {\n}\n")] {
            let (outcome, text) = Folder::new(host).sync(V3);
            assert_eq!(
                (outcome, text),
                (
                    Outcome::Written {
                        version: 3,
                        before: 0
                    },
                    kept(V3)
                )
            );
        }
    }

    #[test]
    fn failed_write_names_file_and_cleans_up() {
        let folder = Folder::new(None);
        let path = folder.0.path().join("missing/corosync.conf");
        let error = sync_host_file(V3.as_bytes(), &path)
            .unwrap_err()
            .to_string();
        assert!(error.contains("missing/corosync.conf"), "{error}");
        // With a directory in place of the file, creating the temporary file works, but renaming it
        // fails.
        fs::create_dir(folder.file()).unwrap();
        assert!(sync_host_file(V3.as_bytes(), &folder.file()).is_err());
        assert_eq!(fs::read_dir(&folder.0).unwrap().count(), 1);
    }
}
