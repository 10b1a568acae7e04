//! Makes [`Store`] the storage of the replicated database.

use std::{path::PathBuf, sync::Arc, time::Duration};

use super::{
    Store, StoreError, Syncer,
    checkpoint::{AGE_MAX, Checkpoints},
    unsynced::{SYNC_AFTER, SyncThread},
};
use crate::{
    clock,
    dcdb::{self, BusyTimeout, LedgerEdit, LedgerRow, Storage, StorageError},
    memdb::{Change, Tree},
};

/// How many backup copies are kept.
const BACKUPS_KEPT: usize = 10;

/// A [`Store`] whose commits are synced within five seconds, and the directory for its backups.
#[derive(Debug)]
pub struct SqliteStorage {
    /// Declared first, so that it syncs before the store is closed.
    _syncing: Option<SyncThread>,
    logged: Checkpoints,
    syncer: Syncer,
    backups: PathBuf,
}

impl SqliteStorage {
    /// Wraps an open database; backups go to the directory `backups`.
    #[must_use]
    pub fn new(store: Store, backups: PathBuf) -> Self {
        let Syncer { log, unsynced, .. } = store.syncer();
        let syncing = SyncThread::start(unsynced, SYNC_AFTER, move || log.sync_data());
        let syncing = syncing.inspect_err(|error| {
            tracing::error!("cannot start the thread that syncs the database: {error}");
        });
        Self {
            _syncing: syncing.ok(),
            syncer: store.syncer(),
            logged: Checkpoints::new(store, AGE_MAX),
            backups,
        }
    }

    /// Runs a transaction with that many changes.
    fn write(
        &self,
        count: usize,
        write: impl FnOnce(&mut Store) -> Result<(), StoreError>,
    ) -> Result<(), StorageError> {
        let mut logged = self.logged.lock();
        write(&mut logged.store)?;
        logged.changed(count);
        Ok(())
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
        self.write(changes.len(), |store| store.commit_with(changes, edits))
    }

    fn replace_with(
        &mut self,
        old: &Tree,
        new: &Tree,
        edits: &[LedgerEdit],
    ) -> Result<(), StorageError> {
        self.write(usize::MAX, |store| store.replace_with(old, new, edits))
    }

    fn ledger(&self) -> Result<Vec<LedgerRow>, StorageError> {
        Ok(self.logged.lock().store.ledger()?)
    }

    fn syncer(&self) -> Arc<dyn dcdb::Syncer> {
        Arc::new(self.syncer.clone())
    }

    fn backup(&mut self) -> Result<(), StorageError> {
        let logged = self.logged.lock();
        logged.store.prepare("copy")?;
        let copy = logged
            .store
            .backup(&self.backups, clock::unix_seconds(), Some(BACKUPS_KEPT))?;
        tracing::info!("kept a copy of the database as '{}'", copy.display());
        Ok(())
    }

    fn probe(&mut self) -> Result<(), StorageError> {
        Ok(self.logged.lock().store.probe()?)
    }
}
