//! Mounts and unmounts, and detects an unmount by another process.

use std::{
    ffi::OsString,
    fs::{self, File, OpenOptions},
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread::{self, JoinHandle},
    time::Duration,
};

use corosync_os::locks::Unpoisoned as _;
use corosync_os::memory;
use fuser::SessionACL;
use nix::{
    mount::{MntFlags, MsFlags, umount2},
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::eventfd::{EfdFlags, EventFd},
};
use thiserror::Error;

use super::{
    abort::AbortOnDeath,
    adapter::Adapter,
    blocking::Blocking,
    holders,
    notify::{AtOnce, Invalidator},
    table,
};
use crate::fs::Fs;

/// The character device of FUSE.
const DEVICE: &str = "/dev/fuse";

/// Minimum number of serving threads: one that is delayed, one that leads, one that watches it.
const THREADS_MIN: usize = 3;

/// How long a clean unmount waits for changes in progress.
const ANSWER_GRACE: Duration = Duration::from_millis(700);

/// How long an unmount waits for the workers once the connection is closed.
const WORKER_GRACE: Duration = Duration::from_millis(500);

/// Maximum number of stacked stale mounts to clear.
const STALE_MOUNTS_MAX: usize = 16;

/// Maximum number of file names listed in an error about a mountpoint.
const NAMES_TOLD: usize = 10;

/// Options for mounting.
#[derive(Clone, Debug)]
pub struct MountConfig {
    /// The mountpoint.
    pub mountpoint: PathBuf,
    /// Threads that serve requests, at least three. Only one of them is active unless it is
    /// delayed.
    pub threads: usize,
}

impl MountConfig {
    /// Defaults for a mountpoint.
    #[must_use]
    pub fn new(mountpoint: impl Into<PathBuf>) -> Self {
        Self {
            mountpoint: mountpoint.into(),
            threads: 4,
        }
    }
}

/// Why mounting failed.
#[derive(Debug, Error)]
pub enum MountError {
    /// The mountpoint is not empty; its files would be hidden.
    #[error(
        "{} is not empty ({}): move these files away, the mount would hide them",
        .path.display(),
        list(.names)
    )]
    NotEmpty {
        /// The mountpoint.
        path: PathBuf,
        /// Some of the file names.
        names: Vec<OsString>,
    },
    /// A system call failed.
    #[error("cannot {what} '{}': {error}", .path.display())]
    Io {
        /// What was attempted.
        what: &'static str,
        /// The path.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

impl MountError {
    fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |error| Self::Io { what, path, error }
    }
}

/// State of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Serving,
    /// An unmount was requested.
    Stopping,
    /// All workers have exited.
    Ended,
}

#[derive(Debug, Default)]
struct Life {
    phase: Mutex<Phase>,
    changed: Condvar,
}

impl Life {
    fn lock(&self) -> MutexGuard<'_, Phase> {
        self.phase.lock().unpoisoned()
    }
}

/// A mounted file system; unmounted when dropped.
#[derive(Debug)]
pub struct Session {
    mountpoint: PathBuf,
    /// Device number in the mount table, `major:minor`.
    device: String,
    fs: Arc<Fs>,
    life: Arc<Life>,
    blocking: Blocking,
    invalidator: Invalidator,
    workers: Option<JoinHandle<()>>,
    watcher: Option<JoinHandle<()>>,
    /// Publishes the temporary files that are not renamed in time.
    expiry: Option<JoinHandle<()>>,
    stop_watching: Arc<EventFd>,
    abort: Option<AbortOnDeath>,
}

/// Mounts a file system.
///
/// `on_unmount` is called once, from a thread of the session, if the mount ends without
/// [`Session::unmount`]: another process unmounted it, or the kernel closed the connection.
///
/// # Errors
/// See [`MountError`].
pub fn mount(
    config: &MountConfig,
    fs: Arc<Fs>,
    on_unmount: impl FnOnce() + Send + 'static,
) -> Result<Session, MountError> {
    let path = &config.mountpoint;
    refuse_nonempty(&path.canonicalize().map_err(MountError::io("find", path))?)?;
    mount_over(config, fs, on_unmount)
}

/// Like [`mount`], but hides any files in the directory.
pub(crate) fn mount_over(
    config: &MountConfig,
    fs: Arc<Fs>,
    on_unmount: impl FnOnce() + Send + 'static,
) -> Result<Session, MountError> {
    // Canonical, as in the mount table. Resolved before mounting: later, accessing the path would
    // send requests to this process.
    let path = config.mountpoint.canonicalize();
    let path = &path.map_err(MountError::io("find", &config.mountpoint))?;
    let device = OpenOptions::new().read(true).write(true).open(DEVICE);
    let device = device.map_err(MountError::io("open", Path::new(DEVICE)))?;
    mount_device(path, &device)?;
    let started = serve(config, path, fs, device.into(), on_unmount);
    if started.is_err()
        && let Err(error) = umount2(path, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH)
    {
        tracing::warn!(%error, path = %path.display(), "cannot undo the mount");
    }
    started.map_err(MountError::io("serve", path))
}

pub use mount as mount_without_epoch;

/// Removes stale mounts of a daemon that has died. Active mounts are left alone.
///
/// # Errors
/// If the kernel fails to unmount.
pub(crate) fn clear_stale_mount(path: &Path) -> io::Result<()> {
    for _ in 0..STALE_MOUNTS_MAX {
        match nix::sys::statfs::statfs(path) {
            Err(nix::Error::ENOTCONN | nix::Error::ECONNABORTED) => {}
            _ => return Ok(()),
        }
        if umount2(path, MntFlags::MNT_FORCE).is_err() {
            // A process has an open file or its working directory there.
            umount2(path, MntFlags::MNT_DETACH)?;
        }
    }
    Ok(())
}

/// Ends the mount at `path` if the process `pid` was killed while it notified the kernel. Its last
/// thread then keeps the connection and the database, if [`AbortOnDeath`] was missing or killed too.
pub(crate) fn abort_killed(pid: u32, path: &Path) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    if status.contains("\nState:\tZ")
        && let Err(error) = umount2(path, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH)
    {
        tracing::debug!(%error, "the mount of the killed process {pid} is not aborted");
    }
}

impl Session {
    /// Has the connection aborted if the calling thread exits before the session ends. This forks, so
    /// it is only for a process that opens no files on its own mount.
    pub(crate) fn abort_on_death(mut self) -> Self {
        let started = AbortOnDeath::start(&self.device).inspect_err(|error| {
            tracing::debug!(%error, "only the next start can abort the mount after a kill");
        });
        self.abort = started.ok();
        self
    }

    /// Whether the session has ended, for any reason.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        *self.life.lock() == Phase::Ended
    }

    /// Publishes the temporary files that only this node has, and waits briefly for that. For a daemon that is about to
    /// reject all changes.
    pub(crate) fn publish_temporaries(&self) {
        self.fs.end_temporaries(ANSWER_GRACE);
    }

    /// Unmounts even while the file system is in use, and stops all threads.
    ///
    /// Waits briefly for changes in progress. Unpublished writes to open files are lost, and the
    /// processes that use them get errors.
    pub fn unmount(mut self) {
        self.end();
    }

    fn end(&mut self) {
        let Some(workers) = self.workers.take() else {
            return;
        };
        {
            let mut phase = self.life.lock();
            if *phase == Phase::Serving {
                *phase = Phase::Stopping;
            }
        }
        self.fs.end_temporaries(Duration::ZERO);
        if !self.blocking.wait_idle(ANSWER_GRACE) {
            tracing::warn!("changes are still under way at the end");
        }
        // Close the connection first, so that no process waits for an answer that will not come,
        // then remove the mount even if it is in use.
        while is_mounted(&self.mountpoint, &self.device) {
            let flags = MntFlags::MNT_FORCE | MntFlags::MNT_DETACH;
            if let Err(error) = umount2(&self.mountpoint, flags) {
                let path = self.mountpoint.display();
                tracing::error!(%error, %path, "cannot unmount");
                break;
            }
        }
        if let Err(error) = self.stop_watching.write(1) {
            tracing::error!(%error, "cannot stop watching the mount table");
        }
        let phase = self.life.lock();
        let waited = self
            .life
            .changed
            .wait_timeout_while(phase, WORKER_GRACE, |phase| *phase != Phase::Ended);
        let ended = *waited.unpoisoned().0 == Phase::Ended;
        if !ended {
            // The mount exists in another mount namespace, or a call does not return. The workers
            // end with the process.
            tracing::warn!("workers of the mount are still busy");
            return;
        }
        self.invalidator.stop();
        for thread in [Some(workers), self.watcher.take(), self.expiry.take()]
            .into_iter()
            .flatten()
        {
            if thread.join().is_err() {
                tracing::error!("a thread of the mount panicked");
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.end();
    }
}

fn refuse_nonempty(path: &Path) -> Result<(), MountError> {
    let names = fs::read_dir(path).map_err(MountError::io("read", path))?;
    let names: Vec<_> = names
        .flatten()
        .take(NAMES_TOLD)
        .map(|entry| entry.file_name())
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    let path = path.to_path_buf();
    Err(MountError::NotEmpty { path, names })
}

fn mount_device(path: &Path, device: &File) -> Result<(), MountError> {
    let options = format!(
        "fd={},rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other",
        device.as_raw_fd()
    );
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    nix::mount::mount(
        Some(DEVICE),
        path,
        Some("fuse"),
        flags,
        Some(options.as_str()),
    )
    .map_err(|error| MountError::io("mount on", path)(error.into()))
}

fn serve(
    config: &MountConfig,
    mountpoint: &Path,
    fs: Arc<Fs>,
    device: OwnedFd,
    on_unmount: impl FnOnce() + Send + 'static,
) -> io::Result<Session> {
    memory::limit_free();
    let blocking = Blocking::default();
    let mount = topmost(mountpoint)?;
    let adapter = Adapter::new(
        Arc::clone(&fs),
        blocking.clone(),
        device.try_clone()?,
        &mount,
    );
    let mut options = fuser::Config::default();
    options.n_threads = Some(config.threads.max(THREADS_MIN));
    let connection = fuser::Session::from_fd(adapter, device, SessionACL::All, options)?;
    let notifier = connection.notifier();
    fs.attach(Some(Arc::new(AtOnce(notifier.clone()))));
    fs.renumber_files(holders::open_paths(mountpoint));
    let life = Arc::new(Life::default());
    let on_unmount = OnUnmount::new(on_unmount);
    let workers = run_workers(|| connection.run(), &life, &on_unmount)?;
    let invalidator = Invalidator::start(&fs, notifier)?;
    let stop_watching = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?);
    let mut session = Session {
        mountpoint: mountpoint.to_path_buf(),
        device: mount.device,
        fs: Arc::clone(&fs),
        life,
        blocking,
        invalidator,
        workers: Some(workers),
        watcher: None,
        expiry: None,
        stop_watching,
        abort: None,
    };
    let expiry = thread::Builder::new().name("pmxcfs-expiry".to_owned());
    session.expiry = Some(expiry.spawn(move || fs.expire_temporaries())?);
    session.watcher = Some(watch_mounts(&session, on_unmount)?);
    Ok(session)
}

type LossCall = Box<dyn FnOnce() + Send>;

/// Runs the callback once, for whichever thread notices the loss first.
#[derive(Clone)]
struct OnUnmount(Arc<Mutex<Option<LossCall>>>);

impl OnUnmount {
    fn new(call: impl FnOnce() + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Box::new(call)))))
    }

    fn lost(&self) {
        let call = self.0.lock().unpoisoned().take();
        if let Some(call) = call {
            call();
        }
    }
}

fn run_workers(
    serve: impl FnOnce() -> io::Result<()> + Send + 'static,
    life: &Arc<Life>,
    on_unmount: &OnUnmount,
) -> io::Result<JoinHandle<()>> {
    let (life, on_unmount) = (Arc::clone(life), on_unmount.clone());
    thread::Builder::new()
        .name("pmxcfs-mount".to_owned())
        .spawn(move || {
            if let Err(error) = serve() {
                tracing::error!(%error, "the connection to the kernel failed");
            }
            let before = std::mem::replace(&mut *life.lock(), Phase::Ended);
            life.changed.notify_all();
            if before == Phase::Serving {
                on_unmount.lost();
            }
        })
}

/// Detects a lazy unmount, after which the connection stays open as long as the mount is in use.
fn watch_mounts(session: &Session, on_unmount: OnUnmount) -> io::Result<JoinHandle<()>> {
    let table = File::open(table::OWN)?;
    let stop = Arc::clone(&session.stop_watching);
    let life = Arc::clone(&session.life);
    let (path, device) = (session.mountpoint.clone(), session.device.clone());
    thread::Builder::new()
        .name("pmxcfs-mounts".to_owned())
        .spawn(move || {
            loop {
                let mut fds = [
                    PollFd::new(table.as_fd(), PollFlags::POLLPRI),
                    PollFd::new(stop.as_fd(), PollFlags::POLLIN),
                ];
                match poll(&mut fds, PollTimeout::NONE) {
                    Ok(_) | Err(nix::Error::EINTR) => {}
                    Err(error) => {
                        tracing::error!(%error, "cannot watch the mount table");
                        return;
                    }
                }
                let stopped = fds[1].any().unwrap_or(true);
                if stopped || *life.lock() != Phase::Serving {
                    return;
                }
                if !is_mounted(&path, &device) && *life.lock() == Phase::Serving {
                    on_unmount.lost();
                    return;
                }
            }
        })
}

/// The topmost mount at a path, according to the mount table.
fn topmost(path: &Path) -> io::Result<table::Mount> {
    let mounts = table::read(Path::new(table::OWN))?;
    let found = mounts.into_iter().rev().find(|mount| mount.at == path);
    Ok(found.ok_or(io::ErrorKind::NotFound)?)
}

/// Whether that device is mounted at a path.
fn is_mounted(path: &Path, device: &str) -> bool {
    let mounts = table::read(Path::new(table::OWN)).unwrap_or_default();
    mounts.iter().any(|it| it.at == path && it.device == device)
}

fn list(names: &[OsString]) -> String {
    let names: Vec<_> = names.iter().map(|name| name.to_string_lossy()).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_refuses_directory_with_files() {
        let dir = tempfile::tempdir().unwrap();
        assert!(refuse_nonempty(dir.path()).is_ok());
        fs::write(dir.path().join("hidden.cfg"), "x").unwrap();
        let error = refuse_nonempty(dir.path()).unwrap_err().to_string();
        assert!(error.contains("hidden.cfg"), "{error}");
    }

    #[test]
    fn live_directory_is_no_stale_mount() {
        let dir = tempfile::tempdir().unwrap();
        clear_stale_mount(dir.path()).unwrap();
        assert!(dir.path().exists());
    }
}
