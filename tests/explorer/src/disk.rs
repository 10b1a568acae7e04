//! The database of a node, and what a power cut leaves of it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs::{
    dcdb::{
        BusyTimeout, Closed, LedgerEdit, LedgerRow, Storage, StorageError, Syncer, commit::Job,
    },
    memdb::{Change, Tree},
};

/// One state of a database.
#[derive(Clone, Debug)]
pub(crate) struct Rows {
    pub(crate) tree: Tree,
    pub(crate) ledger: BTreeMap<(u8, u64), Bytes>,
}

#[derive(Clone, Debug)]
pub(crate) struct Disk {
    pub(crate) stored: Rows,
    synced: Rows,
}

impl Disk {
    pub(crate) fn new(tree: Tree) -> Self {
        let ledger = BTreeMap::new();
        let stored = Rows { tree, ledger };
        Self {
            synced: stored.clone(),
            stored,
        }
    }

    /// The tree as a process loads it.
    pub(crate) fn load(&self) -> Tree {
        let tree = &self.stored.tree;
        let loaded = Tree::load(tree.root(), tree.entries().values().cloned().collect());
        loaded.expect("a stored tree can be loaded").0
    }

    pub(crate) fn run(&mut self, job: Job) {
        self.write(|mut ledger| {
            job.run(&mut ledger).expect("this disk does not fail");
            job.new
        });
    }

    /// Lets `writer` edit the ledger, and stores the tree that it returns.
    pub(crate) fn write(&mut self, writer: impl FnOnce(Ledger) -> Tree) {
        let rows = Arc::new(Mutex::new(std::mem::take(&mut self.stored.ledger)));
        self.stored.tree = writer(Ledger(Arc::clone(&rows)));
        self.stored.ledger = std::mem::take(&mut rows.lock().unpoisoned());
    }

    /// Stores a tree as the C daemon does. That leaves no ledger which would be of use.
    pub(crate) fn store_without_ledger(&mut self, tree: Tree) {
        let ledger = BTreeMap::new();
        self.stored = Rows { tree, ledger };
    }

    pub(crate) fn ledger(&self) -> Vec<LedgerRow> {
        listed(&self.stored.ledger)
    }

    pub(crate) fn sync(&mut self) {
        self.synced = self.stored.clone();
    }

    pub(crate) fn lose_power(&mut self) {
        self.stored = self.synced.clone();
    }
}

fn listed(ledger: &BTreeMap<(u8, u64), Bytes>) -> Vec<LedgerRow> {
    let row = |(&(kind, number), value): (_, &Bytes)| LedgerRow {
        kind,
        number,
        value: value.clone(),
    };
    ledger.iter().map(row).collect()
}

/// A storage that keeps only the ledger. The simulator checks that the changes of a transaction make its tree.
pub(crate) struct Ledger(Arc<Mutex<BTreeMap<(u8, u64), Bytes>>>);

impl Storage for Ledger {
    fn set_busy_timeout(&mut self, _: BusyTimeout) {}

    fn commit(&mut self, _: &[Change]) -> Result<(), StorageError> {
        Ok(())
    }

    fn replace(&mut self, _: &Tree, _: &Tree) -> Result<(), StorageError> {
        Ok(())
    }

    fn commit_with(&mut self, _: &[Change], edits: &[LedgerEdit]) -> Result<(), StorageError> {
        let mut rows = self.0.lock().unpoisoned();
        for edit in edits {
            match edit {
                LedgerEdit::Put(row) => {
                    drop(rows.insert((row.kind, row.number), row.value.clone()))
                }
                LedgerEdit::Delete(kind, number) => drop(rows.remove(&(*kind, *number))),
                LedgerEdit::Clear(kind) => rows.retain(|key, _| key.0 != *kind),
            }
        }
        Ok(())
    }

    fn replace_with(
        &mut self,
        _: &Tree,
        _: &Tree,
        edits: &[LedgerEdit],
    ) -> Result<(), StorageError> {
        self.commit_with(&[], edits)
    }

    fn ledger(&self) -> Result<Vec<LedgerRow>, StorageError> {
        Ok(listed(&self.0.lock().unpoisoned()))
    }

    fn syncer(&self) -> Arc<dyn Syncer> {
        Arc::new(Closed)
    }

    fn backup(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn probe(&mut self) -> Result<(), StorageError> {
        Ok(())
    }
}
