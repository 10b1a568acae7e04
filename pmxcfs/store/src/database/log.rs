//! The write-ahead log as a file: its syncs, and whether one of it or of its database has failed.
//!
//! When Linux fails to write a page, it reports that once to each open descriptor, and marks the page as
//! written. Later syncs succeed without it, and reads return it only until it leaves the cache.
//!
//! Invariant: after a failed sync, no sync of these files succeeds again, not even for the next daemon.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use corosync_os::locks::Unpoisoned as _;
use libsqlite3_sys::{SQLITE_IOERR_DIR_FSYNC, SQLITE_IOERR_FSYNC};
use pmxcfs_client::files::directory_of;

use super::{
    StoreError,
    files::{create, hidden, sidecar, sync_both},
    room::LogIndex,
    unsynced::Unsynced,
};

/// How many syncs can run at once.
const DESCRIPTORS: usize = 8;

/// The log of a database that SQLite has opened.
#[derive(Debug)]
pub(super) struct Log {
    /// A separate descriptor. One of the database itself would not do: closing it drops the locks
    /// that SQLite holds there.
    pub(super) file: File,
    pub(super) index: LogIndex,
    pub(super) path: PathBuf,
    pub(super) unsynced: Arc<Unsynced>,
    database: PathBuf,
    /// Each serves one sync at a time: of two that share one, only the first would learn of an error.
    descriptors: Vec<Mutex<File>>,
    turn: AtomicUsize,
    /// It is synced once, so that the log keeps its name.
    directory: File,
    is_name_synced: AtomicBool,
    /// The errno of the first sync that failed.
    failure: OnceLock<i32>,
}

impl Log {
    pub(super) fn open(database: &Path, unsynced: Arc<Unsynced>) -> Result<Self, StoreError> {
        let open = |path: &Path| File::open(path).map_err(StoreError::io("open", path));
        let path = sidecar(database, "-wal");
        let descriptors = (0..DESCRIPTORS).map(|_| open(&path).map(Mutex::new));
        let log = Self {
            file: open(&path)?,
            index: LogIndex::open(database),
            descriptors: descriptors.collect::<Result<_, _>>()?,
            turn: AtomicUsize::new(0),
            directory: open(directory_of(database))?,
            is_name_synced: AtomicBool::new(false),
            failure: OnceLock::new(),
            database: database.to_owned(),
            path,
            unsynced,
        };
        if mark_of(database).exists() {
            log.fail(libc::EIO, "it failed before this start");
        }
        Ok(log)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        // It stays locked until a failure is on record.
        let descriptor = self.descriptor();
        if let Some(errno) = self.failure.get() {
            return Err(io::Error::from_raw_os_error(*errno));
        }
        let synced = match self.is_name_synced.load(Ordering::Acquire) {
            true => descriptor.sync_data(),
            false => sync_both(|| descriptor.sync_data(), || self.sync_name()),
        };
        synced.inspect_err(|error| self.fail(error.raw_os_error().unwrap_or(libc::EIO), error))
    }

    /// To be called with each error of a connection that may sync.
    pub(super) fn observe(&self, error: &rusqlite::Error) {
        if is_failed_sync(error) {
            self.fail(libc::EIO, error);
        }
    }

    /// Keeps these files from being written again.
    pub(super) fn fail(&self, errno: i32, cause: impl std::fmt::Display) {
        if self.failure.set(errno).is_ok() {
            tracing::error!("cannot sync the database, so it will be rewritten: {cause}");
            mark(&self.database);
            self.unsynced.committed();
        }
    }

    fn descriptor(&self) -> MutexGuard<'_, File> {
        let free = self.descriptors.iter().find_map(|it| it.try_lock().ok());
        free.unwrap_or_else(|| {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed);
            self.descriptors[turn % DESCRIPTORS].lock().unpoisoned()
        })
    }

    fn sync_name(&self) -> io::Result<()> {
        match self.directory.sync_all() {
            // Some file systems cannot sync a directory.
            Err(error) if error.raw_os_error() != Some(libc::EINVAL) => return Err(error),
            _ => self.is_name_synced.store(true, Ordering::Release),
        }
        Ok(())
    }
}

/// Other errors, such as a full disk, leave no page behind that only seems to be written.
pub(super) fn is_failed_sync(error: &rusqlite::Error) -> bool {
    let code = error.sqlite_error().map(|error| error.extended_code.get());
    matches!(code, Some(SQLITE_IOERR_FSYNC | SQLITE_IOERR_DIR_FSYNC))
}

/// The empty file that reports a failed sync to the next daemon. It needs no sync itself: it only has to last as
/// long as the kernel's cache.
pub(super) fn mark_of(database: &Path) -> PathBuf {
    hidden(database, "-unsynced")
}

pub(super) fn mark(database: &Path) {
    let path = mark_of(database);
    if let Err(error) = create(&path) {
        tracing::warn!("cannot write '{}': {error}", path.display());
    }
}
