//! The lock file: at most one daemon per database.
//!
//! The lock is a `flock` on a dedicated file, as in all implementations. The file holds the process
//! ID of the holder, for people and messages. Its directory is locked too, since people delete lock
//! files. Anybody who may read the directory can lock it, so there only a privileged holder counts.

use std::{
    ffi::OsStr,
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Seek, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use corosync_os::file_locks::flock_holders;
use nix::unistd::geteuid;
use pmxcfs_client::clock;
use thiserror::Error;

/// Seconds by which the last start may seem to be in the future.
const CLOCK_STEP_MAX: u32 = 3600;
const POLL: Duration = Duration::from_millis(10);

/// Why the lock could not be taken.
#[derive(Debug, Error)]
pub enum LockError {
    /// Another daemon holds it.
    #[error(
        "'{}' is locked{}: another daemon uses this database; stop it first",
        .path.display(), by(*.holder)
    )]
    Held {
        /// The lock file.
        path: PathBuf,
        /// Process that holds it, if known.
        holder: Option<u32>,
    },
    /// The lock file could not be used.
    #[error("cannot lock '{}'", .path.display())]
    Io {
        /// The lock file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

fn by(holder: Option<u32>) -> String {
    holder.map_or_else(String::new, |pid| format!(" by process {pid}"))
}

/// The lock, held until this is dropped.
///
/// A child process inherits it: the lock is released when the last process has closed it, and
/// dropping this value in one process leaves it locked for the others.
#[derive(Debug)]
pub struct InstanceLock {
    file: File,
    directory: Option<File>,
    path: PathBuf,
    /// Start time of the last daemon.
    last_start: Option<u32>,
}

impl InstanceLock {
    /// Name of the lock file, in the directory of the database.
    pub const FILE: &str = ".pmxcfs.lockfile";

    /// Takes the lock; if another process holds it, waits up to `timeout` for its release.
    ///
    /// `waiting` is called once before a wait, with the holder, to inform the user.
    ///
    /// # Errors
    /// [`LockError::Held`] after `timeout` has passed.
    pub fn acquire(
        dir: &Path,
        timeout: Duration,
        waiting: impl FnOnce(Option<u32>),
    ) -> Result<Self, LockError> {
        let path = dir.join(Self::FILE);
        let io = |path: &Path, source| LockError::Io {
            path: path.to_path_buf(),
            source,
        };
        let mut waiting = Some(waiting);
        let mut lock = |file: File, holder: &dyn Fn() -> Option<u32>| {
            if try_lock(&file).map_err(|source| io(&path, source))? {
                return Ok(file);
            }
            if let Some(waiting) = waiting.take() {
                waiting(holder());
            }
            let is_locked = wait_for(&file, timeout).map_err(|source| io(&path, source))?;
            is_locked.then_some(file).ok_or_else(|| LockError::Held {
                holder: holder(),
                path: path.clone(),
            })
        };
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).mode(0o600);
        let file = options.truncate(false).open(&path);
        let file = lock(file.map_err(|source| io(&path, source))?, &|| holder(&path))?;
        let directory = File::open(dir).map_err(|source| io(&path, source))?;
        let is_free = try_lock(&directory).map_err(|source| io(&path, source))?;
        let directory = if is_free || is_private(dir) || privileged_holder(dir).is_some() {
            Some(lock(directory, &|| {
                privileged_holder(dir).or_else(|| holder_in_kernel(dir))
            })?)
        } else {
            // Its holder may have been a daemon that has just ended.
            try_lock(&directory).unwrap_or(false).then_some(directory)
        };
        let last_start = last_start(&file).map_err(|source| io(&path, source))?;
        let mut lock = Self {
            file,
            directory,
            path,
            last_start,
        };
        lock.record_pid()?;
        Ok(lock)
    }

    /// Writes the ID of this process to the file; to be repeated after a fork.
    ///
    /// # Errors
    /// [`LockError::Io`].
    pub(crate) fn record_pid(&mut self) -> Result<(), LockError> {
        let text = format!("{}\n", std::process::id());
        self.write(text.as_bytes()).map_err(|source| LockError::Io {
            path: self.path.clone(),
            source,
        })
    }

    /// The start time of this daemon: `now` (seconds since 1970), or the next second if the last one
    /// has used it. Clients recognize a restart by this time alone.
    ///
    /// It is kept as the modification time of the lock file.
    #[must_use]
    pub fn start_time(&self, now: u32) -> u32 {
        let used = self.last_start.filter(|last| {
            // Otherwise the clock was wrong then.
            (now..now.saturating_add(CLOCK_STEP_MAX)).contains(last)
        });
        let start = used.map_or(now, |last| last + 1);
        let time = UNIX_EPOCH + Duration::from_secs(start.into());
        if let Err(error) = self.file.set_modified(time) {
            tracing::warn!("cannot set the time of '{}': {error}", self.path.display());
        }
        start
    }

    fn write(&mut self, text: &[u8]) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.rewind()?;
        self.file.write_all(text)
    }
}

/// The lock of a command, which no child inherits: it is free as soon as this is dropped. Closing the files would not
/// do, since a program that another thread is starting has copies of them.
#[derive(Debug)]
pub struct CommandLock(InstanceLock);

impl CommandLock {
    /// Takes the lock without waiting.
    ///
    /// # Errors
    /// If another process holds it, or its file cannot be opened.
    pub fn acquire(dir: &Path) -> Result<Self, LockError> {
        InstanceLock::acquire(dir, Duration::ZERO, |_| {}).map(Self)
    }
}

impl Drop for CommandLock {
    fn drop(&mut self) {
        for file in self.0.directory.iter().chain([&self.0.file]) {
            // If that fails, closing it releases the lock.
            file.unlock().unwrap_or_default();
        }
    }
}

fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Whether only its owner and root can open a directory.
fn is_private(dir: &Path) -> bool {
    let readers = |meta: fs::Metadata| meta.mode() & if meta.gid() == 0 { 0o004 } else { 0o044 };
    fs::metadata(dir).map(readers).is_ok_and(|bits| bits == 0)
}

/// A process of root or of this user that has locked a directory. `/proc/locks` does not show that: it names the
/// process that took the lock, and a daemon has forked since.
fn privileged_holder(dir: &Path) -> Option<u32> {
    let has_lock = |pid: u32, descriptor: &OsStr| {
        let read = |file: PathBuf| fs::read_to_string(file).unwrap_or_default();
        let process = PathBuf::from(format!("/proc/{pid}"));
        let status = read(process.join("status"));
        let users = status.lines().find_map(|line| line.strip_prefix("Uid:"));
        let user = users.and_then(|users| users.split_whitespace().next()?.parse().ok());
        [Some(0), Some(geteuid().as_raw())].contains(&user)
            && read(process.join("fdinfo").join(descriptor)).contains(" FLOCK ")
    };
    find_user(dir, has_lock)
}

fn last_start(file: &File) -> io::Result<Option<u32>> {
    let meta = file.metadata()?;
    let seconds = u32::try_from(meta.mtime()).ok();
    Ok(seconds.filter(|_| meta.len() > 0))
}

/// Whether the lock became free in time.
fn wait_for(file: &File, timeout: Duration) -> io::Result<bool> {
    let start = clock::monotonic();
    while clock::monotonic() - start < timeout {
        // A wait in the kernel has no timeout, and would take the lock later.
        clock::pause(POLL);
        if try_lock(file)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether another process serves the database in that directory.
pub fn is_served(dir: &Path) -> bool {
    let holder = holder_in_kernel(&dir.join(InstanceLock::FILE)).or_else(|| holder_in_kernel(dir));
    holder.is_some_and(|pid| pid != std::process::id())
}

/// The process that holds the lock, according to the kernel or else the file.
///
/// The kernel names the process that took the lock, which may have passed it to a child and exited.
fn holder(path: &Path) -> Option<u32> {
    let is_alive = |pid: &u32| Path::new("/proc").join(pid.to_string()).exists();
    let recorded = || fs::read_to_string(path).ok()?.trim().parse().ok();
    holder_in_kernel(path)
        .filter(is_alive)
        .or_else(|| recorded().filter(is_alive))
}

fn holder_in_kernel(path: &Path) -> Option<u32> {
    let meta = fs::metadata(path).ok()?;
    flock_holders(&meta).ok()?.first().copied()
}

/// The first process that has a file open, with a descriptor that `is_wanted`.
fn find_user(path: &Path, is_wanted: impl Fn(u32, &OsStr) -> bool) -> Option<u32> {
    let path = fs::canonicalize(path).ok()?;
    let has_it = |pid: &u32| {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd"));
        // Only links are read: a file may be on a mount that waits for this process.
        descriptors.into_iter().flatten().flatten().any(|it| {
            fs::read_link(it.path()).is_ok_and(|link| link == path)
                && is_wanted(*pid, &it.file_name())
        })
    };
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = processes.filter_map(|it| it.file_name().to_str()?.parse::<u32>().ok());
    pids.find(has_it)
}

/// Another process that has a file open, as `process N (NAME)`.
pub(super) fn user(path: &Path) -> Option<String> {
    let pid = find_user(path, |pid, _| pid != std::process::id())?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    Some(format!("process {pid} ({})", name.trim_end()))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn program_with_open_file_is_named() {
        skip::own_process!();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.db");
        let file = File::create(&path).unwrap();
        assert_eq!(user(&path), None);
        let mut other = std::process::Command::new("sleep")
            .arg("60")
            .stdin(file)
            .spawn()
            .unwrap();
        let found = user(&path);
        other.kill().unwrap();
        other.wait().unwrap();
        assert_eq!(found, Some(format!("process {} (sleep)", other.id())));
        assert_eq!(user(&path), None);
    }

    #[test]
    fn second_instance_names_lock_holder() {
        skip::own_process!();
        let dir = tempfile::tempdir().unwrap();
        let lock = InstanceLock::acquire(dir.path(), Duration::ZERO, |_| {}).unwrap();
        let mut told = None;
        let error = InstanceLock::acquire(dir.path(), Duration::from_millis(1), |pid| told = pid);
        let pid = std::process::id();
        assert_eq!(told, Some(pid));
        let Err(error) = error else {
            panic!("locked twice");
        };
        assert!(error.to_string().contains(&format!("process {pid}")));
        let mode = fs::metadata(dir.path().join(InstanceLock::FILE)).unwrap();
        assert_eq!(mode.mode() & 0o777, 0o600);
        drop(lock);
        InstanceLock::acquire(dir.path(), Duration::ZERO, |_| {}).unwrap();
    }

    #[test]
    fn refused_attempt_cannot_take_the_lock_later() {
        let dir = tempfile::tempdir().unwrap();
        let lock = InstanceLock::acquire(dir.path(), Duration::ZERO, |_| {}).unwrap();
        InstanceLock::acquire(dir.path(), POLL, |_| {}).unwrap_err();
        let holder = lock.file.as_raw_fd().to_string();
        let is_other =
            |pid, descriptor: &OsStr| pid == std::process::id() && *descriptor != *holder;
        assert_eq!(find_user(&lock.path, is_other), None);
    }

    #[test]
    fn lock_of_command_is_released_despite_copies_of_its_files() {
        let dir = tempfile::tempdir().unwrap();
        let lock = CommandLock::acquire(dir.path()).unwrap();
        let files = [&lock.0.file, lock.0.directory.as_ref().unwrap()];
        let _copies = files.map(|file| file.try_clone().unwrap());
        drop(lock);
        let next = CommandLock::acquire(dir.path()).unwrap();
        assert!(next.0.directory.is_some());
    }

    #[test]
    fn lock_outlasts_its_file() {
        skip::own_process!();
        let dir = tempfile::tempdir().unwrap();
        let _lock = InstanceLock::acquire(dir.path(), Duration::ZERO, |_| {}).unwrap();
        fs::remove_file(dir.path().join(InstanceLock::FILE)).unwrap();
        let second = InstanceLock::acquire(dir.path(), Duration::ZERO, |_| {});
        let own = Some(std::process::id());
        assert!(matches!(second, Err(LockError::Held { holder, .. }) if holder == own));
    }

    #[test]
    fn lock_is_taken_when_released() {
        let dir = tempfile::tempdir().unwrap();
        let lock = InstanceLock::acquire(dir.path(), Duration::ZERO, |_| {}).unwrap();
        let mut lock = Some(lock);
        InstanceLock::acquire(dir.path(), Duration::from_secs(60), |_| drop(lock.take())).unwrap();
    }

    #[test]
    fn start_times_are_never_reused() {
        skip::own_process!();
        let dir = tempfile::tempdir().unwrap();
        let start = |now| {
            let lock = InstanceLock::acquire(dir.path(), Duration::ZERO, |_| {}).unwrap();
            lock.start_time(now)
        };
        let starts = [100, 100, 100, 101, 200, 5000, 300, 300].map(start);
        assert_eq!(starts, [100, 101, 102, 103, 200, 5000, 300, 301]);
    }

    #[test]
    fn stale_pid_is_not_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "4194305\n").unwrap();
        assert_eq!(holder(&path), None);
        fs::write(&path, "garbage").unwrap();
        assert_eq!(holder(&path), None);
        assert_eq!(holder(Path::new("/nonexistent")), None);
    }
}
