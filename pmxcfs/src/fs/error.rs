//! Errors of file system calls, and their mapping to errno.

use pmxcfs_core::dcdb::ProposeError;
use thiserror::Error;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FsError {
    /// The change was rejected, or could not be ordered or stored.
    #[error(transparent)]
    Change(#[from] ProposeError),
    /// There is no entry of that name.
    #[error("no such file or directory")]
    NotFound,
    /// The kernel used the inode of an entry that is gone; it will look up the path again.
    #[error("the entry is gone; its path may name another one by now")]
    Stale,
    /// Another node removed or replaced the file while it was being written here.
    #[error("the file was removed or replaced by another node while it was open for writing")]
    Removed,
    /// The name is already in use.
    #[error("exists already")]
    Exists,
    /// A file is needed.
    #[error("is a directory")]
    IsDirectory,
    /// A directory is needed.
    #[error("not a directory")]
    NotDirectory,
    /// The root, virtual entries and the cluster's ID cannot be changed.
    #[error("this entry belongs to the cluster file system itself and cannot be changed")]
    Immutable,
    /// The path determines owner and mode.
    #[error("owner and mode follow from the path and cannot be changed")]
    NotPermitted,
    /// The content of a virtual file cannot be written.
    #[error("the content of a virtual file cannot be written")]
    VirtualFile,
    /// The operation is not supported.
    #[error("not implemented")]
    Unimplemented,
    /// The arguments are invalid.
    #[error("invalid argument")]
    Invalid,
    /// The file would exceed the size limit.
    #[error(
        "larger than the limit of {} bytes for one file",
        pmxcfs_core::memdb::MAX_FILE_SIZE
    )]
    TooLarge,
    /// All files together, including unpublished writes, would exceed the limit.
    #[error(
        "all files together, open ones included, would exceed {} bytes",
        pmxcfs_core::memdb::MAX_TOTAL_BYTES
    )]
    NoSpace,
    /// The name is too long.
    #[error("name is longer than {} bytes", super::MAX_NAME)]
    NameTooLong,
    /// The handle is not open.
    #[error("no such open file")]
    BadHandle,
}

impl FsError {
    /// The errno for the caller.
    #[must_use]
    pub(crate) fn errno(&self) -> i32 {
        match self {
            Self::Change(error) => error.errno(),
            Self::NotFound | Self::Removed => libc::ENOENT,
            Self::Stale => libc::ESTALE,
            Self::Exists => libc::EEXIST,
            Self::IsDirectory => libc::EISDIR,
            Self::NotDirectory => libc::ENOTDIR,
            Self::Immutable => libc::EACCES,
            Self::NotPermitted => libc::EPERM,
            Self::VirtualFile => libc::EIO,
            Self::Unimplemented => libc::ENOSYS,
            Self::Invalid => libc::EINVAL,
            Self::TooLarge => libc::EFBIG,
            Self::NoSpace => libc::ENOSPC,
            Self::NameTooLong => libc::ENAMETOOLONG,
            Self::BadHandle => libc::EBADF,
        }
    }
}
