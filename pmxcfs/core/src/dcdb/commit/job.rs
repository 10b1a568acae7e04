//! A transaction, as the shell runs it.

use crate::{
    dcdb::{LedgerEdit, Storage, StorageError, lineage::ledger::changes_between},
    memdb::Tree,
};

/// One transaction.
#[derive(Clone, Debug)]
pub struct Job {
    /// The tree that the database has.
    pub old: Tree,
    /// The tree that it gets.
    pub new: Tree,
    pub(super) edits: Vec<LedgerEdit>,
    /// Whether a copy of the database is kept first.
    pub(super) keeps_copy: bool,
    /// Whether the writes of the disk are tested first, because it has failed.
    pub(super) probes: bool,
}

impl Job {
    /// Carries it out.
    ///
    /// # Errors
    /// Those of the storage, whose content is then unchanged.
    pub fn run(&self, storage: &mut dyn Storage) -> Result<(), StorageError> {
        if self.probes {
            storage.probe()?;
        }
        if self.old.generation() != self.new.generation() {
            if self.keeps_copy {
                storage.backup()?;
            }
            return storage.replace_with(&self.old, &self.new, &self.edits);
        }
        if self.keeps_copy {
            storage.start_backup()?;
        }
        storage.commit_with(&changes_between(&self.old, &self.new), &self.edits)
    }
}
