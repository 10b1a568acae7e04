//! Locks that allow one daemon per host and one per state directory.
//!
//! The host lock is on the PID file, as in Corosync, so each prevents the other from starting. The
//! lock on the state directory holds wherever the PID files are: two daemons would use the same
//! ring numbers.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};

/// Lock file in the state directory, never removed.
const STATE_LOCK: &str = "corosync-lite.lock";

/// Why the lock was not acquired.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    /// Another process holds it.
    #[error(
        "Another Corosync instance is already running (process {holder}, lock file {}); stop it first",
        .path.display()
    )]
    Running {
        /// Its process id.
        holder: i32,
        /// The file.
        path: PathBuf,
    },
    /// The file cannot be used.
    #[error("cannot use lock file '{}': {error}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
}

/// The lock, held until it is dropped.
#[derive(Debug)]
pub(crate) struct InstanceLock {
    /// File to remove on exit.
    path: Option<PathBuf>,
    /// Closing it releases the lock.
    _file: File,
    before: Option<i32>,
}

impl InstanceLock {
    /// Acquires the host lock and writes the process ID to its file, which is removed on exit.
    /// Locks are not inherited, so call this after any fork.
    ///
    /// # Errors
    /// See [`LockError`].
    pub(crate) fn acquire(path: &Path) -> Result<Self, LockError> {
        let mut lock = Self::take(path)?;
        lock.path = Some(path.to_owned());
        Ok(lock)
    }

    /// Acquires the lock of a state directory in the same way, but keeps its file.
    ///
    /// # Errors
    /// See [`LockError`].
    pub(crate) fn of_state(directory: &Path) -> Result<Self, LockError> {
        Self::take(&directory.join(STATE_LOCK))
    }

    fn take(path: &Path) -> Result<Self, LockError> {
        let failed = |error: io::Error| LockError::File {
            path: path.to_owned(),
            error,
        };
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o640)
            .open(path)
            .map_err(failed)?;
        match fcntl(&file, FcntlArg::F_SETLK(&whole())) {
            Ok(_) => {}
            Err(Errno::EAGAIN | Errno::EACCES) => {
                let mut found = whole();
                let asked = fcntl(&file, FcntlArg::F_GETLK(&mut found));
                return Err(LockError::Running {
                    holder: asked.map_or(0, |_| found.l_pid),
                    path: path.to_owned(),
                });
            }
            Err(error) => return Err(failed(error.into())),
        }
        let mut left = String::new();
        // Any other contents are ignored.
        (&mut file).take(32).read_to_string(&mut left).ok();
        let text = format!("{}\n", std::process::id());
        file.set_len(0)
            .and_then(|()| file.rewind())
            .and_then(|()| file.write_all(text.as_bytes()))
            .map_err(failed)?;
        Ok(Self {
            path: None,
            _file: file,
            before: left.trim().parse().ok(),
        })
    }

    /// The previous holder of the lock, if it did not exit cleanly.
    pub(crate) fn predecessor(&self) -> Option<i32> {
        self.before
    }
}

impl Drop for InstanceLock {
    fn drop(&mut self) {
        // A leftover file is harmless: the lock is released with the process.
        if let Some(path) = &self.path {
            fs::remove_file(path).ok();
        }
    }
}

/// A write lock on the whole file.
#[expect(
    clippy::cast_possible_truncation,
    reason = "constants that fit their fields"
)]
fn whole() -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_file_names_running_process() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("pid");
        fs::write(&path, "123456789\n").unwrap();
        let lock = InstanceLock::acquire(&path).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text, format!("{}\n", std::process::id()));
        assert_eq!(lock.predecessor(), Some(123_456_789));
        drop(lock);
        assert!(!path.exists());
    }

    #[test]
    fn state_directory_has_its_own_lock() {
        let root = tempfile::tempdir().unwrap();
        let lock = InstanceLock::of_state(root.path()).unwrap();
        drop(lock);
        let again = InstanceLock::of_state(root.path()).unwrap();
        assert!(again.predecessor().is_some());
        assert!(root.path().join(STATE_LOCK).exists());
    }

    #[test]
    fn unwritable_lock_path_is_named() {
        let error = InstanceLock::acquire(Path::new("/nonexistent/pid")).unwrap_err();
        assert!(error.to_string().contains("/nonexistent/pid"));
    }
}
