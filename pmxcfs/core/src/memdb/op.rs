//! Operations on the tree and their results.

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;
use thiserror::Error;

use super::{
    entry::{Digest, Inode, TreeEntry},
    tree::Root,
};

/// One replicated operation.
///
/// Paths are stored as sent. Lookups ignore leading, repeated and trailing slashes, but side
/// effects such as the guest list compare paths literally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Creates a directory.
    Mkdir {
        /// The new directory.
        path: Bytes,
    },
    /// Creates an empty file.
    Create {
        /// The new file.
        path: Bytes,
    },
    /// Writes to a file, or sets its length.
    Write {
        /// The file.
        path: Bytes,
        /// Offset of the data; without data, the new length if `truncate` is set.
        offset: u32,
        /// What to write; may be empty.
        data: Bytes,
        /// Whether to truncate the file at the end of the data.
        truncate: bool,
    },
    /// Moves a file or an empty directory; may replace a file or an empty directory.
    Rename {
        /// Old path.
        from: Bytes,
        /// New path.
        to: Bytes,
    },
    /// Puts a new file in the place of a path; may replace a file.
    ///
    /// The tree is then the same as after creating, writing and renaming a temporary file: its version rises by three,
    /// and the first of those is the inode. So nothing that compares trees has to know of this operation.
    Save {
        /// The file.
        path: Bytes,
        /// Its whole content.
        data: Bytes,
    },
    /// Removes a file or an empty directory.
    Delete {
        /// The entry to remove.
        path: Bytes,
    },
    /// Sets the time of an entry; refreshes a lock.
    Mtime {
        /// The entry.
        path: Bytes,
        /// Seconds since 1970.
        mtime: u32,
    },
    /// Removes a lock directory if its checksum is unchanged.
    Unlock {
        /// The lock.
        path: Bytes,
        /// Checksum of its entry when the release was granted.
        checksum: Digest,
    },
}

impl Op {
    /// The path of the operation; for a rename, the source.
    #[must_use]
    pub fn path(&self) -> &Bytes {
        match self {
            Self::Mkdir { path }
            | Self::Create { path }
            | Self::Write { path, .. }
            | Self::Rename { from: path, .. }
            | Self::Save { path, .. }
            | Self::Delete { path }
            | Self::Mtime { path, .. }
            | Self::Unlock { path, .. } => path,
        }
    }
}

/// For messages: the operation and its path, without the data.
impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = String::from_utf8_lossy(self.path());
        match self {
            Self::Mkdir { .. } => write!(f, "mkdir '{path}'"),
            Self::Create { .. } => write!(f, "create '{path}'"),
            Self::Write {
                offset,
                data,
                truncate,
                ..
            } => {
                let end = if *truncate { ", its new end" } else { "" };
                write!(f, "write {} bytes at {offset} of '{path}'{end}", data.len())
            }
            Self::Rename { to, .. } => {
                write!(f, "rename '{path}' to '{}'", String::from_utf8_lossy(to))
            }
            Self::Save { data, .. } => write!(f, "save {} bytes as '{path}'", data.len()),
            Self::Delete { .. } => write!(f, "delete '{path}'"),
            Self::Mtime { mtime, .. } => write!(f, "set the time of '{path}' to {mtime}"),
            Self::Unlock { .. } => write!(f, "unlock '{path}'"),
        }
    }
}

/// Author and time of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Node ID of the submitter; 0 outside a cluster.
    pub writer: u32,
    /// Clock of the submitter, seconds since 1970.
    pub mtime: u32,
}

/// Why an operation was rejected; the same on every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpError {
    /// The entry or its parent does not exist.
    #[error("no such file or directory")]
    NotFound,
    /// A file where a directory is needed, or vice versa.
    #[error("not a directory, or not a file")]
    NotDirectory,
    /// The root, a name such as `.`, or a lock held by another node.
    #[error("not permitted on this entry")]
    Access,
    /// The name is taken.
    #[error("exists already")]
    Exists,
    /// The VMID is in use on another node or by another type of guest.
    #[error("guest id is in use elsewhere in the cluster")]
    GuestExists,
    /// The write would exceed the size limit.
    #[error("larger than a file may be")]
    TooLarge,
    /// The directory has entries.
    #[error("directory is not empty")]
    NotEmpty,
    /// Invalid argument: an empty path, or a rename into itself.
    #[error("invalid argument")]
    Invalid,
    /// A member does not know [`Op::Save`], so no member applies it.
    #[error("not supported by all nodes")]
    Unsupported,
}

impl OpError {
    /// The errno of Proxmox VE's pmxcfs, which peers and clients expect.
    #[must_use]
    pub(crate) fn errno(self) -> i32 {
        match self {
            Self::NotFound => libc::ENOENT,
            Self::NotDirectory => libc::ENOTDIR,
            Self::Access => libc::EACCES,
            Self::Exists | Self::GuestExists => libc::EEXIST,
            Self::TooLarge => libc::EFBIG,
            Self::NotEmpty => libc::ENOTEMPTY,
            Self::Invalid => libc::EINVAL,
            Self::Unsupported => libc::EOPNOTSUPP,
        }
    }
}

/// Database changes of an operation, all in one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Row to insert or replace.
    pub upsert: Option<Arc<TreeEntry>>,
    /// Row to delete.
    pub delete: Option<Inode>,
    /// State of the whole tree after the change.
    pub root: Root,
}

impl Change {
    /// The last state of each row that these changes touch; `None` if it is deleted.
    #[must_use]
    pub fn last_states(changes: &[Self]) -> BTreeMap<Inode, Option<&Arc<TreeEntry>>> {
        let mut rows = BTreeMap::new();
        for change in changes {
            rows.extend(change.delete.map(|inode| (inode, None)));
            rows.extend(change.upsert.as_ref().map(|new| (new.inode, Some(new))));
        }
        rows
    }
}

/// Effect on the timer of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockEffect {
    /// Taken or refreshed: its timer restarts.
    Started(Bytes, Digest),
    /// Removed.
    Ended(Bytes),
}

/// Result of [`super::Tree::apply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Bytes written by a write, otherwise 0.
    pub result: Result<u32, OpError>,
    /// What to store. Set on success; on failure only if the tree changed anyway, as in Proxmox
    /// VE's pmxcfs.
    pub change: Option<Change>,
    /// Effect on lock timers.
    pub lock: Option<LockEffect>,
    /// Whether the cluster configuration may have changed.
    pub touched_conf: bool,
}

impl Outcome {
    pub(crate) fn refused(error: OpError) -> Self {
        Self {
            result: Err(error),
            change: None,
            lock: None,
            touched_conf: false,
        }
    }
}
