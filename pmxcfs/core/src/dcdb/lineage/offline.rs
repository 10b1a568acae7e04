//! The storage of a member that is changed away from its cluster: in local mode, without its
//! `corosync.conf`, or by a command. It records the changes as offline changes.

use std::sync::Arc;

use super::{Standing, ledger::Ledger};
use crate::{
    dcdb::storage::{BusyTimeout, Storage, StorageError, Syncer},
    layout::CONF,
    memdb::{Change, Tree},
    numbers::SessionId,
};

struct OfflineStorage {
    storage: Box<dyn Storage>,
    ledger: Ledger,
    standing: Standing,
    /// Identifies the changes of this process in the lineage.
    session: SessionId,
}

/// The storage for changes to `tree` that the cluster does not order. A node that has never been in
/// a cluster keeps no lineage. `session`: a random number.
///
/// # Errors
/// If the ledger cannot be read.
pub fn offline_storage(
    tree: &Tree,
    storage: Box<dyn Storage>,
    session: u64,
) -> Result<Box<dyn Storage>, StorageError> {
    let rows = storage.ledger()?;
    let is_standalone = tree.find(CONF.as_bytes()).is_none();
    if is_standalone && !Ledger::is_kept(&rows) {
        return Ok(storage);
    }
    let (ledger, mut standing) = Ledger::load(tree.clone(), &rows);
    if is_standalone {
        standing.detach();
    }
    Ok(Box::new(OfflineStorage {
        storage,
        ledger,
        standing,
        session: SessionId(session),
    }))
}

impl Storage for OfflineStorage {
    fn set_busy_timeout(&mut self, timeout: BusyTimeout) {
        self.storage.set_busy_timeout(timeout);
    }

    fn commit(&mut self, changes: &[Change]) -> Result<(), StorageError> {
        if changes.is_empty() {
            return Ok(());
        }
        let mut tree = self.ledger.tree.clone();
        changes.iter().for_each(|change| tree.redo(change));
        let mut standing = self.standing.clone();
        standing.change_locally(self.session, &self.ledger.tree);
        standing.note_local_removals((&self.ledger.tree, &tree));
        let (ledger, edits) = self.ledger.next(&tree, &standing);
        self.storage.commit_with(changes, &edits)?;
        self.ledger = ledger;
        self.standing = standing;
        Ok(())
    }

    fn replace(&mut self, _: &Tree, _: &Tree) -> Result<(), StorageError> {
        let text = "only the cluster replaces the tree of a member";
        Err(StorageError::Failed(text.into()))
    }

    fn syncer(&self) -> Arc<dyn Syncer> {
        self.storage.syncer()
    }

    fn backup(&mut self) -> Result<(), StorageError> {
        self.storage.backup()
    }

    fn probe(&mut self) -> Result<(), StorageError> {
        self.storage.probe()
    }
}
