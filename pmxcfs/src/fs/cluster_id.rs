//! Keeps programs, also root's, from changing the cluster's ID. The changes of other nodes are applied without a check.

use pmxcfs_core::{
    layout::CLUSTER_ID,
    memdb::{Inode, TreeEntry},
};

use super::{Fs, FsError};

/// Rejects a change that would create or replace the ID.
pub(super) fn check_target(path: &[u8]) -> Result<(), FsError> {
    match path == CLUSTER_ID.as_bytes() {
        true => Err(FsError::Immutable),
        false => Ok(()),
    }
}

/// Rejects a change of the ID's content or time.
pub(super) fn check_entry(entry: &TreeEntry) -> Result<(), FsError> {
    match entry.parent {
        Inode::ROOT => check_target(&entry.name),
        _ => Ok(()),
    }
}

impl Fs {
    /// For a daemon that was started with `--local`: the ID can be removed, so that a node that has left its cluster gets
    /// its own.
    #[must_use]
    pub(crate) fn in_local_mode(self) -> Self {
        Self {
            is_in_local_mode: true,
            ..self
        }
    }

    /// Rejects a change that would delete the ID or move it away.
    pub(super) fn check_removal(&self, path: &[u8]) -> Result<(), FsError> {
        match self.is_in_local_mode {
            true => Ok(()),
            false => check_target(path),
        }
    }
}
