//! Updates the host's own `corosync.conf` from the one in the tree.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use corosync_client::config::{self, ConfigError};
use corosync_client::host::any_node;
use pmxcfs_client::files;
use pmxcfs_core::confwatch::config_version;

/// Result of updating the host's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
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
pub(crate) struct SyncError {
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
pub(crate) fn sync_host_file(tree_content: &[u8], host_path: &Path) -> Result<Outcome, SyncError> {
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
        fn sync(&self, tree: &str) -> (Outcome, String) {
            let outcome = sync_host_file(tree.as_bytes(), &self.file()).unwrap();
            for entry in fs::read_dir(&self.0).unwrap() {
                assert_eq!(entry.unwrap().file_name(), "corosync.conf");
            }
            (outcome, fs::read_to_string(self.file()).unwrap())
        }

        /// Updates the file, and checks the outcome and the text that the host has then.
        #[track_caller]
        fn expect(&self, tree: &str, outcome: Outcome, host: &str) {
            assert_eq!(self.sync(tree), (outcome, host.to_owned()));
        }
    }

    const V3: &str = "totem {\n config_version: 3\n}\n";
    const V3B: &str = "totem {\n config_version: 3\n token: 1\n}\n";
    const V4: &str = "totem {\n config_version: 4\n}\n";

    fn written(version: u64, before: u64) -> Outcome {
        Outcome::Written { version, before }
    }

    #[test]
    fn unusable_tree_version_changes_nothing() {
        let folder = Folder::new(Some(V3));
        folder.expect("", Outcome::Empty, V3);
        folder.expect("totem {\n}\n", Outcome::NoVersion, V3);
        folder.expect("config_version: 0", Outcome::NoVersion, V3);
    }

    #[test]
    fn equal_file_is_not_written() {
        let folder = Folder::new(Some(V3));
        let modified = || fs::metadata(folder.file()).unwrap().modified().unwrap();
        let before = modified();
        folder.expect(V3, Outcome::Unchanged, V3);
        assert_eq!(modified(), before);
    }

    #[test]
    fn older_tree_version_is_not_written() {
        let folder = Folder::new(Some(V4));
        folder.expect(V3, Outcome::HostNewer { tree: 3, host: 4 }, V4);
    }

    #[test]
    fn newer_version_is_written_and_reloaded() {
        let folder = Folder::new(Some(V3));
        folder.expect(V3B, written(3, 3), V3B);
        folder.expect(V4, written(4, 3), V4);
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
        assert_eq!(host, good);
        folder.expect(&text(10, ""), written(10, 3), &text(10, ""));
        // If Corosync would not start with the old file either, nothing is lost.
        Folder::new(Some(V3)).expect(&bad, written(9, 3), &bad);
    }

    #[test]
    fn first_file_needs_no_reload() {
        for host in [None, Some(""), Some("totem {\n}\n")] {
            Folder::new(host).expect(V3, written(3, 0), V3);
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
        assert!(error.contains("creating a temporary file"), "{error}");
        // With a directory in place of the file, creating the temporary file works, but renaming it
        // fails.
        fs::create_dir(folder.file()).unwrap();
        assert!(sync_host_file(V3.as_bytes(), &folder.file()).is_err());
        assert_eq!(fs::read_dir(&folder.0).unwrap().count(), 1);
    }
}
