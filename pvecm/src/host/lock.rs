//! Locks for one change at a time: a file lock on this node, a directory in the cluster.
//!
//! Invariant: only one process holds a guard. The lock is released with its guard, or when the
//! process is killed; the cluster lock then expires 120 seconds after it was last renewed. A guard
//! that has lost its lock neither renews nor removes the lock of another process.

use std::fs::{self, File, FileTimes};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

use corosync_os::text::ShellCommand;
use nix::fcntl::Flock;

use super::files;
use super::lock_file::LockFile;
use super::wait::until;
use crate::error::{CommandError, CommandResult};
use crate::host::terminal::output::waiting;

/// Name of the cluster lock for certificates, SSH keys and directories.
pub const SHARED_FILES: &str = "updatecerts";
/// How long to wait for a lock.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for renewing the cluster lock.
const FRESH: Duration = Duration::from_secs(30);

/// This node's lock.
#[derive(Debug)]
pub struct NodeLock {
    file: Flock<File>,
}

impl NodeLock {
    /// Takes a lock of this node, such as `/var/lock/pvecm.lock`. Only a privileged process can keep it waiting.
    ///
    /// # Errors
    /// If another command holds it for more than ten seconds.
    pub fn take(path: &Path) -> CommandResult<Self> {
        Self::take_within(path, TIMEOUT)
    }

    /// Like [`take`](Self::take), but waits for `timeout` if that is longer.
    pub(crate) fn take_within(path: &Path, timeout: Duration) -> CommandResult<Self> {
        let (mut told, file) = (false, LockFile::new(path));
        let taken = until(timeout.max(TIMEOUT), || {
            let taken = file.try_lock().transpose();
            if taken.is_none() && !std::mem::replace(&mut told, true) {
                crate::host::terminal::output::notice("trying to acquire lock...");
            }
            taken
        });
        match taken {
            Some(Ok(file)) => Ok(Self { file }),
            Some(Err(error)) => Err(files::failed("open the lock", path, &error)),
            None => Err(taken_by(path)),
        }
    }

    /// Whether a command holds this lock.
    pub(crate) fn is_held(path: &Path) -> bool {
        LockFile::new(path).is_held()
    }

    /// Writes the command and PID into the lock file, for others that wait. If that fails, the lock
    /// is valid anyway.
    #[must_use]
    pub fn signed(self) -> Self {
        let verb = std::env::args().nth(1).unwrap_or_default();
        let command = ShellCommand::new("pvecm").arg(verb);
        let text = format!("{command} (process {})\n", std::process::id());
        let emptied = self.file.set_len(0);
        drop(emptied.and_then(|()| self.file.write_all_at(text.as_bytes(), 0)));
        self
    }
}

/// The error that names the holder of the node's lock.
fn taken_by(path: &Path) -> CommandError {
    let owner = LockFile::new(path).signature();
    let owner = match owner.trim() {
        "" => "another pvecm",
        owner => owner,
    };
    CommandError::refused(format!(
        "{owner} runs on this node and holds '{}': try again when it is done",
        path.display()
    ))
}

/// A lock that all nodes see. It is renewed as long as this exists.
#[derive(Debug)]
pub struct ClusterLock {
    held: Box<LockDir>,
    _keeper: Box<LockRenewer>,
}

/// The directory that was created to take the lock; by now it may belong to another holder.
#[derive(Clone, Debug)]
struct LockDir {
    directory: PathBuf,
    number: Option<u64>,
}

impl LockDir {
    fn new(directory: PathBuf) -> Self {
        Self {
            number: number_of(&directory),
            directory,
        }
    }

    fn is_held(&self) -> bool {
        self.number.is_some() && number_of(&self.directory) == self.number
    }

    /// Restarts its expiry time, unless the lock belongs to another holder.
    fn renew(&self) -> io::Result<()> {
        let now_is = UNIX_EPOCH + super::unix_time();
        let times = FileTimes::new().set_accessed(now_is).set_modified(now_is);
        let lock = File::open(&self.directory)?;
        if self.number != Some(lock.metadata()?.ino()) {
            return Err(io::Error::other("it has expired"));
        }
        lock.set_times(times)
    }
}

/// Renews a lock periodically until dropped.
#[derive(Debug)]
struct LockRenewer {
    /// The thread ends when this is closed.
    alive: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl LockRenewer {
    fn start(held: LockDir, interval: Duration) -> io::Result<Self> {
        let (alive, end) = mpsc::channel();
        let keep = move || {
            while end.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                // Without quorum this fails; the next attempt may succeed.
                drop(held.renew());
            }
        };
        let thread = thread::Builder::new().name("lock".to_owned()).spawn(keep)?;
        Ok(Self {
            alive: Some(alive),
            thread: Some(thread),
        })
    }
}

impl Drop for LockRenewer {
    fn drop(&mut self) {
        self.alive = None;
        // The thread does not panic and returns nothing.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl ClusterLock {
    /// Takes the lock `name` in `locks` (`/etc/pve/priv/lock`).
    ///
    /// # Errors
    /// If another process holds it for more than ten seconds, or the cluster is read-only.
    pub fn take(locks: &Path, name: &str) -> CommandResult<Self> {
        files::make_directory(locks)?;
        let directory = locks.join(name);
        let _waiting = waiting(&format!("the lock '{}'", directory.display()));
        let taken = until(TIMEOUT, || match fs::create_dir(&directory) {
            Ok(()) => Some(Ok(())),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                drop(super::ask_for_release(&directory));
                None
            }
            Err(error) => Some(Err(error)),
        });
        match taken {
            Some(Ok(())) => Self::kept(LockDir::new(directory), FRESH),
            Some(Err(error)) => Err(files::failed("take the lock", &directory, &error)),
            None => Err(CommandError::refused(format!(
                "another change of the cluster is in progress: '{}' is locked; the lock expires \
                 two minutes after its owner has stopped",
                directory.display()
            ))),
        }
    }

    /// Takes over the lock of a killed command of this node; returns nothing if the lock no longer
    /// exists.
    ///
    /// # Errors
    /// If the lock exists but cannot be renewed.
    pub fn inherit(locks: &Path, name: &str, number: u64) -> CommandResult<Option<Self>> {
        let held = LockDir::new(locks.join(name));
        let is_it = held.number == Some(number);
        is_it.then(|| Self::kept(held, FRESH)).transpose()
    }

    fn kept(held: LockDir, interval: Duration) -> CommandResult<Self> {
        match LockRenewer::start(held.clone(), interval) {
            Ok(keeper) => Ok(Self {
                held: Box::new(held),
                _keeper: Box::new(keeper),
            }),
            Err(error) => {
                drop(fs::remove_dir(&held.directory));
                Err(files::failed("keep the lock", &held.directory, &error))
            }
        }
    }

    /// Identifies this lock among earlier and later ones of the same name.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        self.held.number
    }

    /// Checks before a change that the lock is still held, and restarts its expiry time.
    ///
    /// # Errors
    /// If the lock was lost: another process may be making changes.
    pub fn renew(&self) -> CommandResult {
        self.held.renew().map_err(|error| {
            CommandError::failed(format!(
                "the lock '{}' was lost ({error}): the cluster may have been modified \
                 concurrently, run the command again",
                self.held.directory.display()
            ))
        })
    }
}

/// The inode number; the cluster file system never reuses one.
fn number_of(directory: &Path) -> Option<u64> {
    directory.symlink_metadata().ok().map(|found| found.ino())
}

impl Drop for ClusterLock {
    fn drop(&mut self) {
        // If that fails, the lock expires.
        if self.held.is_held() {
            drop(fs::remove_dir(&self.held.directory));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertResult as _;

    /// Makes the lock at `path` look old.
    fn age(path: &Path) {
        let old = FileTimes::new()
            .set_accessed(UNIX_EPOCH)
            .set_modified(UNIX_EPOCH);
        File::open(path).unwrap().set_times(old).unwrap();
    }

    fn is_old(path: &Path) -> bool {
        path.metadata().unwrap().mtime() == 0
    }

    #[test]
    fn lock_timeout_names_holder() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x");
        fs::write(&path, "'pvecm of-an-earlier-owner' (process 1)\n").unwrap();
        let lock = NodeLock::take(&path).unwrap().signed();
        let owner = format!("(process {}) runs on this node", std::process::id());
        let text = taken_by(&path).to_string();
        assert!(text.contains(&owner) && !text.contains("earlier"), "{text}");
        drop(lock);
    }

    #[test]
    fn held_lock_is_renewed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x");
        fs::create_dir(&path).unwrap();
        let often = Duration::from_millis(10);
        let lock = ClusterLock::kept(LockDir::new(path.clone()), often).unwrap();
        for _ in 0..3 {
            age(&path);
            until(TIMEOUT, || (!is_old(&path)).then_some(())).expect("it is renewed");
        }
        drop(lock);
        assert!(!path.exists());
        // A new lock of the same name is a different one.
        fs::create_dir(&path).unwrap();
        age(&path);
        let renewed = until(often * 10, || (!is_old(&path)).then_some(()));
        assert_eq!(renewed, None);
    }

    #[test]
    fn lost_lock_is_not_removed() {
        let directory = tempfile::tempdir().unwrap();
        let lock = ClusterLock::take(directory.path(), "x").unwrap();
        lock.renew().unwrap();
        let path = directory.path().join("x");
        // The lock has expired, and another process has taken it.
        fs::rename(&path, directory.path().join("freed")).unwrap();
        lock.renew().assert_fails("was lost");
        let other = ClusterLock::take(directory.path(), "x").unwrap();
        age(&path);
        lock.renew().assert_fails("has expired");
        assert!(is_old(&path));
        drop(lock);
        assert!(path.exists());
        let number = other.number().unwrap();
        let inherit = |number| ClusterLock::inherit(directory.path(), "x", number);
        assert!(inherit(number + 1).unwrap().is_none());
        assert!(path.exists());
        drop(other);
        assert!(!path.exists());
    }
}
