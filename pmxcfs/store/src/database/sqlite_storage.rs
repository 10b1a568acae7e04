//! Makes [`Store`] the storage of the replicated database.

use std::{path::PathBuf, sync::Arc, thread, time::Duration};

use pmxcfs_client::clock;
use pmxcfs_core::{
    dcdb::{self, BusyTimeout, LedgerEdit, LedgerRow, Storage, StorageError},
    memdb::{Change, Tree},
};

use super::{
    Scrubber, Store, StoreError, Syncer,
    backup::PartialBackup,
    checkpoint::{Checkpoints, Limits},
    unsynced::{SYNC_AFTER, SyncThread},
};

/// How many backup copies are kept.
const BACKUPS_KEPT: usize = 10;

/// A [`Store`] whose commits are synced within five seconds, except what HA repeats, and the directory for its backups.
#[derive(Debug)]
pub struct SqliteStorage {
    pub(super) logged: Checkpoints,
    /// Declared later, so that its last sync runs while the store is closed.
    syncing: Option<SyncThread>,
    syncer: Syncer,
    backups: PathBuf,
}

impl SqliteStorage {
    /// Wraps an open database; backups go to the directory `backups`.
    #[must_use]
    pub fn new(store: Store, backups: PathBuf) -> Self {
        Self::with_limits(store, backups, Limits::default())
    }

    pub(super) fn with_limits(store: Store, backups: PathBuf, limits: Limits) -> Self {
        let syncer = store.syncer();
        let unsynced = Arc::clone(&syncer.unsynced);
        if syncer.log().index.usage().is_some_and(|it| it.unmoved > 0) {
            // The last daemon may have been killed before its timer ran out.
            unsynced.committed();
        }
        let logged = Checkpoints::new(store, limits);
        let (own, recover) = (syncer.clone(), logged.recovery());
        let sync = move || own.log().sync().is_ok() || recover();
        let syncing = SyncThread::start(unsynced, SYNC_AFTER, sync);
        let syncing = syncing.inspect_err(|error| {
            tracing::error!("cannot start the thread that syncs the database: {error}");
        });
        Self {
            syncing: syncing.ok(),
            syncer,
            logged,
            backups,
        }
    }

    /// A handle with which another thread can clear the files of this database.
    pub fn scrubber(&self) -> Scrubber {
        Scrubber(self.logged.downgrade())
    }

    fn begin_backup(&self) -> Result<PartialBackup, StoreError> {
        // Copies must not pile up in front of a slow disk.
        self.syncer.wait_for_backup();
        let store = &mut self.logged.lock().store;
        store.recover()?;
        store.prepare("copy")?;
        store.begin_backup(&self.backups, clock::unix_seconds(), Some(BACKUPS_KEPT))
    }
}

fn finish_backup(backup: PartialBackup) -> Result<(), StoreError> {
    let copy = backup.finish()?;
    tracing::info!("kept a copy of the database as '{}'", copy.display());
    Ok(())
}

impl Drop for SqliteStorage {
    fn drop(&mut self) {
        if let Some(syncing) = &self.syncing {
            syncing.end();
        }
        self.syncer.wait_for_backup();
    }
}

impl From<StoreError> for StorageError {
    fn from(error: StoreError) -> Self {
        let text = error.chain();
        if error.is_no_space() {
            Self::NoSpace(text)
        } else if error.is_busy() {
            Self::Busy(text)
        } else {
            Self::Failed(text)
        }
    }
}

impl dcdb::Syncer for Syncer {
    fn sync(&self) -> Result<(), StorageError> {
        Ok(Self::sync(self)?)
    }

    fn check_room(&self, len: u64) -> Result<(), StorageError> {
        Ok(Self::check_room(self, len)?)
    }
}

impl Storage for SqliteStorage {
    fn set_busy_timeout(&mut self, kind: BusyTimeout) {
        let timeout = match kind {
            BusyTimeout::None => Duration::ZERO,
            BusyTimeout::Usual => super::Options::default().busy_timeout,
        };
        self.logged.lock().store.set_busy_timeout(timeout);
    }

    fn commit(&mut self, changes: &[Change]) -> Result<(), StorageError> {
        self.commit_with(changes, &[])
    }

    fn replace(&mut self, old: &Tree, new: &Tree) -> Result<(), StorageError> {
        self.replace_with(old, new, &[])
    }

    fn commit_with(
        &mut self,
        changes: &[Change],
        edits: &[LedgerEdit],
    ) -> Result<(), StorageError> {
        let commit = |store: &mut Store| store.commit_with(changes, edits);
        Ok(self.logged.write(changes.len(), commit)?)
    }

    fn replace_with(
        &mut self,
        old: &Tree,
        new: &Tree,
        edits: &[LedgerEdit],
    ) -> Result<(), StorageError> {
        let replace = |store: &mut Store| store.replace_with(old, new, edits);
        Ok(self.logged.write(usize::MAX, replace)?)
    }

    fn ledger(&self) -> Result<Vec<LedgerRow>, StorageError> {
        Ok(self.logged.lock().store.ledger()?)
    }

    fn syncer(&self) -> Arc<dyn dcdb::Syncer> {
        Arc::new(self.syncer.clone())
    }

    fn backup(&mut self) -> Result<(), StorageError> {
        Ok(finish_backup(self.begin_backup()?)?)
    }

    fn start_backup(&mut self) -> Result<(), StorageError> {
        let backup = self.begin_backup()?;
        let finish = move || {
            if let Err(error) = finish_backup(backup) {
                tracing::error!("cannot keep a copy of the database: {}", error.chain());
            }
        };
        let thread = thread::Builder::new().name("pmxcfs-backup".to_owned());
        let started = thread.spawn(finish);
        let thread = started.map_err(StoreError::io("keep a copy in", &self.backups))?;
        self.syncer.set_backup(thread);
        Ok(())
    }

    fn probe(&mut self) -> Result<(), StorageError> {
        Ok(self.logged.write(0, Store::probe)?)
    }
}
