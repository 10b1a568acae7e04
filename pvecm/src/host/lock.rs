//! Locks for one change at a time: a file lock on this node, a directory in the cluster.
//!
//! Invariant: only one process holds a guard. The lock is released with its guard, or when the
//! process is killed; the cluster lock then expires 120 seconds after it was last renewed. A guard
//! that has lost its lock neither renews nor removes the lock of another process.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corosync_os::text::ShellCommand;
use nix::fcntl::Flock;
use pmxcfs_client::lock::{ClusterLock, Failure};

use super::files;
use super::lock_file::LockFile;
use super::wait::until;
use crate::error::{CommandError, CommandResult};
use crate::host::terminal::output::waiting;

/// Name of the cluster lock for certificates, SSH keys and directories.
pub(crate) const SHARED_FILES: &str = "updatecerts";
/// Name of the lock under which Proxmox VE signs certificates, counts their serial numbers and changes the CA. It is taken
/// after [`SHARED_FILES`].
pub(crate) const AUTHORITY: &str = "domain-pve-root-ca";
/// How long to wait for a lock.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for renewing the cluster lock.
const FRESH: Duration = Duration::from_secs(30);

/// This node's lock.
#[derive(Debug)]
pub(crate) struct NodeLock {
    file: Flock<File>,
}

impl NodeLock {
    /// Takes a lock of this node, such as `/var/lock/pvecm.lock`. Only a privileged process can keep it waiting.
    ///
    /// # Errors
    /// If another command holds it for more than ten seconds.
    pub(crate) fn take(path: &Path) -> CommandResult<Self> {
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
    pub(crate) fn signed(self) -> Self {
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
    CommandError::locked(format!(
        "{owner} runs on this node and holds '{}': try again when it is done",
        path.display()
    ))
}

/// Holds a lock that all nodes see: it is renewed as long as this exists, and released then.
#[derive(Debug)]
pub(crate) struct LockGuard {
    lock: Box<ClusterLock>,
    /// For messages.
    directory: PathBuf,
    renewer: Option<Box<LockRenewer>>,
}

/// Renews a lock periodically until dropped.
#[derive(Debug)]
struct LockRenewer {
    /// The thread ends when this is closed.
    alive: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl LockRenewer {
    fn start(mut lock: ClusterLock, interval: Duration) -> io::Result<Self> {
        let (alive, end) = mpsc::channel();
        let keep = move || {
            while end.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                // Without quorum this fails; the next attempt may succeed.
                lock.refresh().ok();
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

impl LockGuard {
    /// Takes the lock under which Proxmox VE edits a file, given by its path in the tree.
    ///
    /// # Errors
    /// As for [`take`](Self::take).
    pub(crate) fn for_file(locks: &Path, file: &str) -> CommandResult<Self> {
        match file.starts_with("ha/") {
            true => Self::take(locks, "domain-ha"),
            false => Self::take(locks, &format!("file-{}", file.replace(['.', '/'], "_"))),
        }
    }

    /// Takes the lock `name` in `locks` (`/etc/pve/priv/lock`).
    ///
    /// # Errors
    /// If another process holds it for more than ten seconds, or the cluster is read-only.
    pub(crate) fn take(locks: &Path, name: &str) -> CommandResult<Self> {
        files::make_directory(locks)?;
        let directory = locks.join(name);
        let _waiting = waiting(&format!("the lock '{}'", directory.display()));
        match until(TIMEOUT, || {
            ClusterLock::try_take(locks, name.as_ref()).transpose()
        }) {
            Some(Ok(lock)) => Self::keep(lock, directory, FRESH),
            Some(Err(error)) => Err(files::failed("take the lock", &directory, &error.into())),
            None => Err(CommandError::locked(format!(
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
    pub(crate) fn inherit(locks: &Path, name: &str, number: u64) -> CommandResult<Option<Self>> {
        let lock = ClusterLock::adopt(locks, name.as_ref(), number);
        lock.map(|lock| Self::keep(lock, locks.join(name), FRESH))
            .transpose()
    }

    fn keep(lock: ClusterLock, directory: PathBuf, interval: Duration) -> CommandResult<Self> {
        // The guard comes first, so that it releases the lock if the thread does not start.
        let mut guard = Self {
            lock: Box::new(lock.clone()),
            directory,
            renewer: None,
        };
        let renewer = LockRenewer::start(lock, interval)
            .map_err(|error| files::failed("keep the lock", &guard.directory, &error))?;
        guard.renewer = Some(Box::new(renewer));
        Ok(guard)
    }

    /// Identifies this lock among earlier and later ones of the same name.
    #[must_use]
    pub(crate) fn number(&self) -> u64 {
        self.lock.number()
    }

    /// Checks before a change that the lock is still held, and restarts its expiry time.
    ///
    /// # Errors
    /// If the lock was lost: another process may be making changes.
    pub(crate) fn renew(&self) -> CommandResult {
        self.lock.clone().refresh().map_err(|failure| {
            let why = match failure {
                Failure::Lost => "it has expired".to_owned(),
                Failure::Failed(error) => io::Error::from(error).to_string(),
            };
            CommandError::failed(format!(
                "the lock '{}' was lost ({why}): the cluster may have been modified \
                 concurrently, run the command again",
                self.directory.display()
            ))
        })
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        // If that fails, the lock expires.
        self.lock.clone().remove().ok();
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, FileTimes};
    use std::os::unix::fs::MetadataExt as _;
    use std::time::UNIX_EPOCH;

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
        let taken = ClusterLock::try_take(directory.path(), "x".as_ref()).unwrap();
        let often = Duration::from_millis(10);
        let lock = LockGuard::keep(taken.unwrap(), path.clone(), often).unwrap();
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

    /// The daemon refuses to set the time of a lock back, so such a renewal would let the lock expire.
    #[test]
    fn lock_is_kept_when_the_clock_is_set_back() {
        let directory = tempfile::tempdir().unwrap();
        let lock = LockGuard::take(directory.path(), "x").unwrap();
        let taken = File::open(directory.path().join("x")).unwrap();
        // The clock was an hour ahead when the lock was taken.
        let ahead = crate::host::unix_time().as_secs() + 3600;
        let ahead = UNIX_EPOCH + Duration::from_secs(ahead);
        let times = FileTimes::new().set_accessed(UNIX_EPOCH);
        taken.set_times(times.set_modified(ahead)).unwrap();
        lock.renew().unwrap();
        let renewed = taken.metadata().unwrap();
        assert_ne!(renewed.atime(), 0, "its times were set");
        assert_eq!(renewed.modified().unwrap(), ahead);
    }

    #[test]
    fn lost_lock_is_not_removed() {
        let directory = tempfile::tempdir().unwrap();
        let lock = LockGuard::take(directory.path(), "x").unwrap();
        lock.renew().unwrap();
        let path = directory.path().join("x");
        // The lock has expired, and another process has taken it.
        fs::rename(&path, directory.path().join("freed")).unwrap();
        lock.renew().assert_fails("was lost");
        let other = LockGuard::take(directory.path(), "x").unwrap();
        age(&path);
        lock.renew().assert_fails("has expired");
        assert!(is_old(&path));
        drop(lock);
        assert!(path.exists());
        let number = other.number();
        let inherit = |number| LockGuard::inherit(directory.path(), "x", number);
        assert!(inherit(number + 1).unwrap().is_none());
        assert!(path.exists());
        drop(other);
        assert!(!path.exists());
    }

    #[test]
    fn files_have_the_locks_of_proxmox_ve() {
        let locks = tempfile::tempdir().unwrap();
        for (file, name) in [
            ("multipath.cfg", "file-multipath_cfg"),
            ("mapping/pci.cfg", "file-mapping_pci_cfg"),
            (
                "virtual-guest/used-guest-ids",
                "file-virtual-guest_used-guest-ids",
            ),
            ("ha/rules.cfg", "domain-ha"),
        ] {
            let _lock = LockGuard::for_file(locks.path(), file).unwrap();
            assert!(locks.path().join(name).is_dir(), "{name}");
        }
    }
}
