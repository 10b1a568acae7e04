//! SHELL: the node's persistent state on disk.
//!
//! A node must never reuse a ring number while any other node remembers the ring. The files are
//! Corosync's: `ringid_NODE` in the state directory contains the ring number in eight bytes;
//! `ev_tracking` contains the highest expected votes in four bytes, if they are tracked. `names` is
//! specific to this daemon: the last known addresses of the node names, one per line.
//!
//! Invariant: a file contains either the old or the new value in full; after
//! `StateStore::store_ring` has returned, every later process on this host reads the new one. Only on
//! a full disk are the few bytes overwritten in place.
//!
//! A running daemon does not wait for the disk at all. It puts numbers into a second directory of the
//! same form, in memory, where they stay until another thread has stored them.
//!
//! As in Corosync, writes are not synced to the disk: forming a ring would have to wait for that,
//! and a disk busy with other writes can take most of a minute. A number lost in a power failure is
//! no longer needed: the nodes that continued without this one have a higher number, which it
//! learns when it joins them, and all messages of the old ring were lost with the token.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};

use corosync_os::file::{Durability, replace};

use crate::proto::node::Stored;
use crate::proto::srp::RING_SEQ_LIMIT;
use crate::wire::NodeId;

/// File with the addresses of node names.
const NAMES: &str = "names";

/// Why the state cannot be stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// The directory does not exist and cannot be created.
    #[error("state directory {}: {error}; make it, or name another in system.state_dir", .path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The file cannot be read.
    #[error("state file {}: {error}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The file cannot be written.
    #[error("state file {}: {error}; is the disk full or read-only?", .path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
}

/// The files of one node.
#[derive(Debug)]
pub(crate) struct StateStore {
    ring: PathBuf,
    votes: PathBuf,
    names: PathBuf,
    /// Holds numbers that are not in these files yet.
    pending: Option<Box<Self>>,
}

impl StateStore {
    /// Creates the directory if it is missing, and leaves its contents unchanged.
    ///
    /// # Errors
    /// If it does not exist and cannot be created.
    pub(crate) fn make_directory(directory: &Path) -> Result<(), StoreError> {
        let made = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        made.map_err(|error| StoreError::Directory {
            path: directory.to_owned(),
            error,
        })
    }

    /// Creates the directory if it is missing, and removes the remains of interrupted writes. No
    /// other process may use the directory at the same time.
    ///
    /// # Errors
    /// If the directory cannot be used.
    pub(crate) fn open(directory: &Path, node: NodeId) -> Result<Self, StoreError> {
        Self::make_directory(directory)?;
        let this = Self::at(directory, node);
        for path in [&this.ring, &this.votes, &this.names] {
            fs::remove_file(temporary(path)).ok();
        }
        Ok(this)
    }

    fn at(directory: &Path, node: NodeId) -> Self {
        Self {
            ring: directory.join(format!("ringid_{}", node.0)),
            votes: directory.join("ev_tracking"),
            names: directory.join(NAMES),
            pending: None,
        }
    }

    /// Names a directory in memory for numbers on their way to the disk. It exists only while it
    /// holds some.
    #[cfg(feature = "daemon")]
    pub(crate) fn with_pending(self, directory: &Path, node: NodeId) -> Self {
        let pending = Some(Box::new(Self::at(directory, node)));
        Self { pending, ..self }
    }

    /// Where numbers can wait for the disk.
    #[cfg(feature = "daemon")]
    pub(crate) fn pending(&self) -> Option<&Self> {
        self.pending.as_deref()
    }

    /// All numbers that were pending have been stored.
    pub(crate) fn clear_pending(&self) {
        let Some(pending) = &self.pending else {
            return;
        };
        for path in [&pending.ring, &pending.votes] {
            fs::remove_file(path).ok();
        }
        if let Some(directory) = pending.ring.parent() {
            fs::remove_dir(directory).ok();
        }
    }

    /// Loads the state of an earlier run. As in Corosync, a missing or truncated ring ID counts as
    /// 0. So does an impossible one, with which the node could never join a ring again.
    ///
    /// The ring ID is written back, so that a read-only disk is detected at startup and not while a
    /// ring is being formed.
    ///
    /// # Errors
    /// If an existing file cannot be read, or the ring ID cannot be written.
    pub(crate) fn load(&self) -> Result<Stored, StoreError> {
        let ring = |store: &Self| {
            let seq = read(&store.ring)?.map(u64::from_ne_bytes);
            Ok(seq.filter(|seq| *seq < RING_SEQ_LIMIT).unwrap_or(0))
        };
        let mut ring_seq = ring(self)?;
        if let Some(pending) = &self.pending {
            ring_seq = ring_seq.max(ring(pending)?);
            if let Some(votes) = read(&pending.votes)? {
                self.store_expected_votes(u32::from_ne_bytes(votes))?;
            }
        }
        self.store_ring(ring_seq)?;
        self.clear_pending();
        Ok(Stored {
            ring_seq,
            expected_votes: read(&self.votes)?.map(u32::from_ne_bytes),
        })
    }

    /// Stores a ring number.
    ///
    /// # Errors
    /// If it could not be written; the number must then not be used.
    pub(crate) fn store_ring(&self, sequence: u64) -> Result<(), StoreError> {
        Self::write(&self.ring, &sequence.to_ne_bytes())
    }

    /// Stores the highest expected votes.
    ///
    /// # Errors
    /// If they could not be written.
    pub(crate) fn store_expected_votes(&self, votes: u32) -> Result<(), StoreError> {
        Self::write(&self.votes, &votes.to_ne_bytes())
    }

    /// Stores the addresses of names.
    ///
    /// # Errors
    /// If they could not be written.
    pub(crate) fn store_names(
        &self,
        names: &BTreeMap<String, Vec<IpAddr>>,
    ) -> Result<(), StoreError> {
        let mut text = String::new();
        for (name, addresses) in names {
            text.push_str(name);
            for address in addresses {
                text.push_str(&format!(" {address}"));
            }
            text.push('\n');
        }
        Self::write(&self.names, text.as_bytes())
    }

    /// The last known addresses of names from the file in this directory; empty if there is none.
    #[must_use]
    pub(crate) fn last_names(directory: &Path) -> BTreeMap<String, Vec<IpAddr>> {
        let text = fs::read_to_string(directory.join(NAMES)).unwrap_or_default();
        let name = |line: &str| {
            let mut words = line.split_whitespace();
            let name = words.next()?.to_owned();
            let addresses: Vec<_> = words.filter_map(|word| word.parse().ok()).collect();
            (!addresses.is_empty()).then_some((name, addresses))
        };
        text.lines().filter_map(name).collect()
    }

    fn write(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        let fill = |file: &mut File| file.write_all(bytes);
        let write = || replace(path, &temporary(path), 0o600, Durability::Cached, fill);
        // A full disk has no room for a new file, but for other bytes in the old one.
        let overwrite = || {
            let file = OpenOptions::new().write(true).open(path)?;
            match file.metadata()?.len() == bytes.len() as u64 {
                true => file.write_all_at(bytes, 0),
                false => Err(io::ErrorKind::StorageFull.into()),
            }
        };
        let written = write().or_else(|error| match (error.kind(), path.parent()) {
            (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, _) => {
                overwrite().map_err(|_| error)
            }
            // Purging Debian's Corosync package removes the directory even while it is in use.
            (io::ErrorKind::NotFound, Some(directory)) => {
                Self::make_directory(directory).map_err(|_| error)?;
                write()
            }
            _ => Err(error),
        });
        written.map_err(|error| StoreError::Write {
            path: path.to_owned(),
            error,
        })
    }
}

/// The contents of a file, if it has the expected length.
fn read<const N: usize>(path: &Path) -> Result<Option<[u8; N]>, StoreError> {
    let mut bytes = [0; N];
    match File::open(path).and_then(|mut file| file.read_exact(&mut bytes)) {
        Ok(()) => Ok(Some(bytes)),
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof
            ) =>
        {
            Ok(None)
        }
        Err(error) => Err(StoreError::Read {
            path: path.to_owned(),
            error,
        }),
    }
}

fn temporary(path: &Path) -> PathBuf {
    path.with_extension("new")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn ring_number_survives_restart() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("state");
        let store = StateStore::open(&directory, NodeId(7)).unwrap();
        assert_eq!(store.load().unwrap().ring_seq, 0);
        store.store_ring(0x1_0000_0002).unwrap();
        let path = directory.join("ringid_7");
        assert_eq!(fs::read(&path).unwrap(), 0x1_0000_0002_u64.to_ne_bytes());
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let store = StateStore::open(&directory, NodeId(7)).unwrap();
        assert_eq!(store.load().unwrap().ring_seq, 0x1_0000_0002);
        store.store_expected_votes(5).unwrap();
        assert_eq!(store.load().unwrap().expected_votes, Some(5));
        let other = StateStore::open(&directory, NodeId(8)).unwrap();
        assert_eq!(other.load().unwrap().ring_seq, 0);
    }

    #[test]
    fn full_disk_takes_next_number() {
        let root = tempfile::tempdir().unwrap();
        let store = StateStore::open(root.path(), NodeId(1)).unwrap();
        store.store_ring(4).unwrap();
        for sequence in [8, 12] {
            std::os::unix::fs::symlink("/dev/full", root.path().join("ringid_1.new")).unwrap();
            store.store_ring(sequence).unwrap();
            assert_eq!(store.load().unwrap().ring_seq, sequence);
        }
    }

    #[test]
    fn interrupted_write_keeps_old_number() {
        let root = tempfile::tempdir().unwrap();
        let store = StateStore::open(root.path(), NodeId(1)).unwrap();
        store.store_ring(9).unwrap();
        fs::write(root.path().join("ringid_1.new"), [1, 2]).unwrap();
        let store = StateStore::open(root.path(), NodeId(1)).unwrap();
        assert_eq!(store.load().unwrap().ring_seq, 9);
        assert!(!root.path().join("ringid_1.new").exists());
    }

    #[test]
    fn names_skip_damaged_lines() {
        let root = tempfile::tempdir().unwrap();
        let store = StateStore::open(root.path(), NodeId(1)).unwrap();
        assert_eq!(StateStore::last_names(root.path()), BTreeMap::new());
        let addresses = ["10.0.0.1", "fd00::1"].map(|text| text.parse().unwrap());
        let names = BTreeMap::from([("n1".to_owned(), addresses.to_vec())]);
        store.store_names(&names).unwrap();
        assert_eq!(StateStore::last_names(root.path()), names);
        let text = fs::read_to_string(root.path().join("names")).unwrap();
        fs::write(root.path().join("names"), text + "n2 10.0.\n\nn3\n").unwrap();
        assert_eq!(StateStore::last_names(root.path()), names);
    }

    #[test]
    fn removed_directory_is_recreated() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("state");
        let store = StateStore::open(&directory, NodeId(1)).unwrap();
        store.store_ring(8).unwrap();
        fs::remove_dir_all(&directory).unwrap();
        store.store_ring(12).unwrap();
        assert_eq!(store.load().unwrap().ring_seq, 12);
    }

    #[test]
    fn truncated_number_counts_as_none() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("ringid_1"), [1, 2]).unwrap();
        let store = StateStore::open(root.path(), NodeId(1)).unwrap();
        assert_eq!(store.load().unwrap().ring_seq, 0);
        assert_eq!(fs::read(root.path().join("ringid_1")).unwrap(), [0; 8]);
    }

    #[test]
    fn damaged_number_counts_as_none() {
        let root = tempfile::tempdir().unwrap();
        let store = StateStore::open(root.path(), NodeId(1)).unwrap();
        for damaged in [u64::MAX, RING_SEQ_LIMIT] {
            store.store_ring(damaged).unwrap();
            assert_eq!(store.load().unwrap().ring_seq, 0);
        }
        store.store_ring(RING_SEQ_LIMIT - 1).unwrap();
        assert_eq!(store.load().unwrap().ring_seq, RING_SEQ_LIMIT - 1);
    }

    #[test]
    fn errors_name_path_and_fix() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("file");
        fs::write(&file, "").unwrap();
        let error = StateStore::open(&file.join("state"), NodeId(1)).unwrap_err();
        assert!(error.to_string().contains("system.state_dir"), "{error}");
        fs::create_dir(root.path().join("ringid_1")).unwrap();
        let store = StateStore::open(root.path(), NodeId(1)).unwrap();
        let error = store.store_ring(1).unwrap_err();
        assert!(error.to_string().contains("ringid_1"), "{error}");
    }
}
