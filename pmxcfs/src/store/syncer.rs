//! Makes commits durable, without the store.

use std::{
    fs::File,
    io,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use corosync_os::locks::Unpoisoned as _;

use super::{
    StoreError,
    files::{sidecar, sync_both},
    room::LogIndex,
    unsynced::Unsynced,
};
use crate::files::directory_of;

/// Waits until committed changes are on disk.
#[derive(Clone, Debug)]
pub struct Syncer {
    /// A separate descriptor of the write-ahead log. One of the database itself would not do:
    /// closing it drops the locks that SQLite holds there.
    pub(super) log: Arc<File>,
    pub(super) index: Arc<LogIndex>,
    pub(super) unsynced: Arc<Unsynced>,
    path: Arc<Path>,
    directory: Arc<Directory>,
    /// The thread that makes the last backup durable.
    backup: Arc<Mutex<Option<JoinHandle<()>>>>,
}

/// The directory of the log. It is synced once, so that the log keeps its name.
#[derive(Debug)]
struct Directory {
    file: File,
    is_synced: AtomicBool,
}

impl Directory {
    fn sync(&self) -> io::Result<()> {
        match self.file.sync_all() {
            // Some file systems cannot sync a directory.
            Err(error) if error.raw_os_error() != Some(libc::EINVAL) => return Err(error),
            _ => self.is_synced.store(true, Ordering::Release),
        }
        Ok(())
    }
}

impl Syncer {
    /// For a database that SQLite has opened.
    pub(super) fn open(database: &Path) -> Result<Self, StoreError> {
        let open = |path: &Path| File::open(path).map_err(StoreError::io("open", path));
        let log = sidecar(database, "-wal");
        let directory = Directory {
            file: open(directory_of(database))?,
            is_synced: AtomicBool::new(false),
        };
        Ok(Self {
            log: Arc::new(open(&log)?),
            index: Arc::new(LogIndex::open(database)),
            unsynced: Arc::default(),
            path: Arc::from(log),
            directory: Arc::new(directory),
            backup: Arc::default(),
        })
    }

    /// Makes everything that was committed before the call survive a power failure.
    ///
    /// Committed changes are in the log, or have been moved to the database, which SQLite syncs
    /// before it reuses the log.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the disk fails to store them. What was not yet durable may be lost in
    /// the next crash, even if a later call succeeds.
    pub fn sync(&self) -> Result<(), StoreError> {
        let synced = self.unsynced.sync(|| self.sync_log());
        // `pmxcfs replace` requests a backup and syncs, before it overwrites anything.
        self.wait_for_backup();
        synced.map_err(StoreError::io("sync", &self.path))
    }

    pub(super) fn sync_log(&self) -> io::Result<()> {
        if self.directory.is_synced.load(Ordering::Acquire) {
            return self.log.sync_data();
        }
        sync_both(|| self.log.sync_data(), || self.directory.sync())
    }

    pub(super) fn set_backup(&self, thread: JoinHandle<()>) {
        *self.backup.lock().unpoisoned() = Some(thread);
    }

    pub(super) fn wait_for_backup(&self) {
        // Stays locked, so that other callers wait too.
        let mut backup = self.backup.lock().unpoisoned();
        if backup.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that syncs a copy of the database panicked");
        }
    }

    /// Checks whether the next transaction could store a file of that length, as far as that is
    /// known.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the file system of the database has no space for it.
    pub fn check_room(&self, len: u64) -> Result<(), StoreError> {
        if self.index.has_room(&self.log, len) {
            return Ok(());
        }
        Err(StoreError::io("find space for a change in", &self.path)(
            io::ErrorKind::StorageFull.into(),
        ))
    }
}
