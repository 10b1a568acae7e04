//! Makes commits durable, without the store.

use std::{
    io,
    sync::{Arc, Mutex},
    thread::JoinHandle,
};

use corosync_os::locks::Unpoisoned as _;

use super::{StoreError, log::Log, unsynced::Unsynced};

/// Waits until committed changes are on disk.
#[derive(Clone, Debug)]
pub(crate) struct Syncer {
    /// The log of the current files of the database.
    log: Arc<Mutex<Arc<Log>>>,
    pub(super) unsynced: Arc<Unsynced>,
    /// The thread that makes the last backup durable.
    backup: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl Syncer {
    pub(super) fn new(log: Log) -> Self {
        Self {
            unsynced: Arc::clone(&log.unsynced),
            log: Arc::new(Mutex::new(Arc::new(log))),
            backup: Arc::default(),
        }
    }

    pub(super) fn log(&self) -> Arc<Log> {
        Arc::clone(&self.log.lock().unpoisoned())
    }

    pub(super) fn set_log(&self, log: Log) {
        // Closing the last descriptor of a deleted file may wait for the disk.
        let old = std::mem::replace(&mut *self.log.lock().unpoisoned(), Arc::new(log));
        drop(old);
    }

    /// Makes everything that was committed before the call survive a power failure.
    ///
    /// Committed changes are in the log, or have been moved to the database, which SQLite syncs
    /// before it reuses the log.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the disk fails to store them. All later calls fail too, until the store has
    /// rewritten the database.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.unsynced.begin_sync();
        let log = self.log();
        let synced = log.sync();
        // `pmxcfs replace` requests a backup and syncs, before it overwrites anything.
        self.wait_for_backup();
        synced.map_err(StoreError::io("sync", &log.path))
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
    pub(crate) fn check_room(&self, len: u64) -> Result<(), StoreError> {
        let log = self.log();
        if log.index.has_room(&log.file, len) {
            return Ok(());
        }
        Err(StoreError::io("find space for a change in", &log.path)(
            io::ErrorKind::StorageFull.into(),
        ))
    }
}
