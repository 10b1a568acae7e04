//! A database on a simulated disk: rows, transactions, and what survives a power failure.
//!
//! It is independent of the tree and knows only rows, so a change record that does not match what
//! happened to the tree shows up as a difference.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use pmxcfs::{
    dcdb::{BusyTimeout, Closed, LedgerEdit, LedgerRow, Storage, StorageError, Syncer},
    memdb::{Change, Root, Tree, TreeEntry},
};

use rng::Rng;

/// Maximum number of transactions that a power failure can undo.
const UNSYNCED_MAX: usize = 8;

/// The rows of one state of the database.
#[derive(Clone, Debug)]
struct Rows {
    root: Root,
    entries: BTreeMap<u64, Arc<TreeEntry>>,
    ledger: BTreeMap<(u8, u64), Bytes>,
}

#[derive(Debug)]
struct State {
    rows: Rows,
    /// Earlier states that a power failure may restore, oldest first.
    unsynced: VecDeque<Rows>,
    /// A copy made by an administrator.
    copy: Rows,
    /// The copies that the daemon has kept.
    backups: Vec<Rows>,
    is_full: bool,
}

/// A handle to a simulated disk; clones refer to the same one.
#[derive(Clone, Debug)]
pub struct Disk(Arc<Mutex<State>>);

impl Rows {
    fn of(tree: &Tree) -> Self {
        let entries = tree.entries().iter();
        Self {
            root: tree.root(),
            entries: entries.map(|(id, it)| (id.0, Arc::clone(it))).collect(),
            ledger: BTreeMap::new(),
        }
    }

    fn edit(&mut self, edits: &[LedgerEdit]) {
        for edit in edits {
            match edit {
                LedgerEdit::Put(row) => {
                    self.ledger
                        .insert((row.kind, row.number), row.value.clone());
                }
                LedgerEdit::Delete(kind, number) => drop(self.ledger.remove(&(*kind, *number))),
                LedgerEdit::Clear(kind) => self.ledger.retain(|key, _| key.0 != *kind),
            }
        }
    }

    fn mentions(&self, token: &[u8]) -> bool {
        let in_ledger = self.ledger.values().any(|value| contains(value, token));
        in_ledger || self.entries.values().any(|entry| mentions(entry, token))
    }
}

/// Whether the name or the text of an entry has a token. A receipt names files, but keeps none.
pub(super) fn mentions(entry: &TreeEntry, token: &[u8]) -> bool {
    *entry.name == *token || (*entry.name != *b".merged" && contains(&entry.data(), token))
}

fn contains(text: &[u8], token: &[u8]) -> bool {
    // The first byte saves most comparisons.
    let mut parts = text.windows(token.len());
    parts.any(|part| part[0] == token[0] && part == token)
}

impl Disk {
    /// Creates a database that contains a tree.
    #[must_use]
    pub(crate) fn new(tree: &Tree) -> Self {
        let rows = Rows::of(tree);
        Self(Arc::new(Mutex::new(State {
            copy: rows.clone(),
            rows,
            unsynced: VecDeque::new(),
            backups: Vec::new(),
            is_full: false,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn transaction(&self, body: impl FnOnce(&mut Rows)) -> Result<(), StorageError> {
        let mut state = self.state();
        if state.is_full {
            return Err(StorageError::NoSpace("the disk is full".into()));
        }
        let before = state.rows.clone();
        state.unsynced.push_back(before);
        if state.unsynced.len() > UNSYNCED_MAX {
            state.unsynced.pop_front();
        }
        body(&mut state.rows);
        Ok(())
    }

    /// Sets whether the disk is full, so that writes fail.
    pub(crate) fn set_full(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    /// Makes all transactions durable.
    pub(crate) fn sync(&self) {
        self.state().unsynced.clear();
    }

    /// Simulates a power failure, which undoes a random number of the latest unsynced transactions.
    pub(crate) fn lose_power(&self, rng: &mut Rng) {
        let mut state = self.state();
        let kept = rng.index(state.unsynced.len() + 1);
        if let Some(rows) = state.unsynced.get(kept) {
            state.rows = rows.clone();
        }
        state.unsynced.clear();
    }

    /// Replaces the database with one that has this tree and ledger.
    pub(crate) fn install(&self, tree: &Tree, ledger: &[LedgerEdit]) {
        let mut state = self.state();
        state.rows = Rows::of(tree);
        state.rows.edit(ledger);
        state.unsynced.clear();
    }

    /// Makes a copy for [`Disk::restore_copy`].
    pub(crate) fn make_copy(&self) {
        let mut state = self.state();
        state.copy = state.rows.clone();
    }

    /// Restores the earlier copy.
    pub(crate) fn restore_copy(&self) {
        let mut state = self.state();
        state.rows = state.copy.clone();
        state.unsynced.clear();
    }

    /// The version of the stored tree.
    #[must_use]
    pub(crate) fn version(&self) -> u64 {
        self.state().rows.root.version
    }

    /// Silently loses one row.
    pub(crate) fn drop_row(&self) {
        self.state().rows.entries.pop_last();
    }

    /// Whether the database has a token, in the tree or in the ledger.
    #[must_use]
    pub(crate) fn has(&self, token: &[u8]) -> bool {
        self.state().rows.mentions(token)
    }

    /// Whether it would still have the token after any power failure.
    #[must_use]
    pub(crate) fn has_synced(&self, token: &[u8]) -> bool {
        let state = self.state();
        state
            .unsynced
            .front()
            .unwrap_or(&state.rows)
            .mentions(token)
    }

    /// Whether a copy that the daemon has kept has a token.
    #[must_use]
    pub(crate) fn has_in_backup(&self, token: &[u8]) -> bool {
        self.state().backups.iter().any(|rows| rows.mentions(token))
    }

    /// Loads the tree as at startup.
    ///
    /// # Errors
    /// If the rows are inconsistent. The error lists the problems.
    pub(crate) fn load(&self) -> Result<Tree, String> {
        let rows = &self.state().rows;
        let loaded = Tree::load(rows.root, rows.entries.values().cloned().collect());
        loaded.map(|(tree, _)| tree).map_err(|issues| {
            let texts: Vec<String> = issues.iter().map(ToString::to_string).collect();
            texts.join("; ")
        })
    }

    /// Returns the first difference between the rows and a tree.
    #[must_use]
    pub(crate) fn difference(&self, tree: &Tree) -> Option<String> {
        let rows = &self.state().rows;
        if rows.root != tree.root() {
            return Some(format!(
                "{:?} stored, {:?} in memory",
                rows.root,
                tree.root()
            ));
        }
        let mut pairs = rows.entries.values().zip(tree.entries().values());
        if let Some((stored, memory)) = pairs.find(|(stored, memory)| stored != memory) {
            return Some(format!("{stored:?} stored, {memory:?} in memory"));
        }
        let (rows, entries) = (rows.entries.len(), tree.entries().len());
        (rows != entries).then(|| format!("{rows} rows stored, {entries} entries in memory"))
    }
}

impl Storage for Disk {
    fn set_busy_timeout(&mut self, _: BusyTimeout) {}

    fn commit(&mut self, changes: &[Change]) -> Result<(), StorageError> {
        self.commit_with(changes, &[])
    }

    fn commit_with(
        &mut self,
        changes: &[Change],
        edits: &[LedgerEdit],
    ) -> Result<(), StorageError> {
        self.transaction(|rows| {
            for change in changes {
                if let Some(inode) = change.delete {
                    rows.entries.remove(&inode.0);
                }
                if let Some(entry) = &change.upsert {
                    rows.entries.insert(entry.inode.0, Arc::clone(entry));
                }
                rows.root = change.root;
            }
            rows.edit(edits);
        })
    }

    fn replace(&mut self, old: &Tree, new: &Tree) -> Result<(), StorageError> {
        self.replace_with(old, new, &[])
    }

    fn replace_with(
        &mut self,
        _: &Tree,
        new: &Tree,
        edits: &[LedgerEdit],
    ) -> Result<(), StorageError> {
        self.transaction(|rows| {
            let ledger = std::mem::take(&mut rows.ledger);
            *rows = Rows {
                ledger,
                ..Rows::of(new)
            };
            rows.edit(edits);
        })
    }

    fn ledger(&self) -> Result<Vec<LedgerRow>, StorageError> {
        let row = |((kind, number), value): (&(u8, u64), &Bytes)| LedgerRow {
            kind: *kind,
            number: *number,
            value: value.clone(),
        };
        Ok(self.state().rows.ledger.iter().map(row).collect())
    }

    /// The simulated shell calls `Disk::sync`.
    fn syncer(&self) -> Arc<dyn Syncer> {
        Arc::new(Closed)
    }

    fn backup(&mut self) -> Result<(), StorageError> {
        self.probe()?;
        let mut state = self.state();
        let copy = state.rows.clone();
        state.backups.push(copy);
        Ok(())
    }

    fn probe(&mut self) -> Result<(), StorageError> {
        self.transaction(|_| {})
    }
}
