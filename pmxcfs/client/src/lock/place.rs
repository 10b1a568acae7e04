//! Paths in a mount whose daemon can stop at any time.
//!
//! Invariant: every call starts from a descriptor of the mount, so nothing happens in the bare directory while the
//! daemon is away.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, open, openat},
    sys::{
        stat::{Mode, futimens, mkdirat},
        statfs::{FUSE_SUPER_MAGIC, fstatfs},
        time::TimeSpec,
    },
};

pub(super) const DIRECTORY: OFlag = OFlag::O_DIRECTORY.union(OFlag::O_CLOEXEC);

/// A path in a mount, which is opened anew for each use.
#[derive(Clone, Debug)]
pub struct Place {
    root: PathBuf,
    /// Whether `root` is checked to be in a mount.
    needs_mount: bool,
    /// From the root of the tree, or the directory that was named instead.
    pub path: PathBuf,
}

impl Place {
    /// The entry `name` in the directory `dir` of the tree.
    pub fn new(mountpoint: &Path, dir: &str, name: &OsStr) -> Self {
        Self {
            root: mountpoint.to_owned(),
            needs_mount: true,
            path: Path::new(dir).join(name),
        }
    }

    /// Opens the directory from which the path starts.
    ///
    /// # Errors
    /// `ENOTCONN` if the tree is not mounted there.
    pub fn root(&self) -> Result<File, Errno> {
        let root = open(&self.root, DIRECTORY, Mode::empty())?;
        if self.needs_mount && fstatfs(&root)?.filesystem_type() != FUSE_SUPER_MAGIC {
            return Err(Errno::ENOTCONN);
        }
        Ok(root.into())
    }

    /// The entry `name` of any directory. One below the mount point goes away with the daemon, so it needs no check.
    pub(super) fn in_directory(directory: &Path, name: &OsStr) -> Self {
        Self {
            root: directory.to_owned(),
            needs_mount: false,
            path: name.into(),
        }
    }

    /// The directory, its inode number and its time.
    pub(super) fn open(&self, root: &File) -> Result<(File, u64, u64), Errno> {
        let dir = File::from(openat(root, &self.path, DIRECTORY, Mode::empty())?);
        let found = dir.metadata().map_err(errno)?;
        Ok((dir, found.ino(), found.mtime().unsigned_abs()))
    }
}

/// Creates those of these directories that are missing.
///
/// # Errors
/// If the mount does not take one.
pub fn make_dirs(root: &File, dirs: &[&str]) -> Result<(), Errno> {
    dirs.iter()
        .try_for_each(|dir| match mkdirat(root, *dir, Mode::S_IRWXU) {
            Err(Errno::EEXIST) => Ok(()),
            made => made,
        })
}

pub(super) fn set_time(dir: &File, seconds: u64) -> Result<(), Errno> {
    let time = TimeSpec::from_duration(Duration::from_secs(seconds));
    futimens(dir, &time, &time)
}

/// The number of an error; `EIO` if it has none.
pub fn errno(error: io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO))
}
