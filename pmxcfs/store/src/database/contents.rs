//! What the database holds, in memory, so that it can be written without reading it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex, Weak},
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use imbl::{OrdMap, ordmap::DiffItem};
use pmxcfs_core::{
    dcdb::{LedgerEdit, LedgerRow},
    memdb::{Change, Inode, Root, Tree, TreeEntry},
};
use rusqlite::Connection;

use super::{NEW_PAGE_SIZE, ledger, rows::KIND_FILE, schema, write::RowWriter};

/// The rows of all tables. The entries are shared with the tree.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) entries: OrdMap<Inode, Arc<TreeEntry>>,
    pub(super) root: Root,
    ledger: BTreeMap<(u8, u64), Bytes>,
    backlog: Weak<Mutex<Backlog>>,
}

/// What has changed since some moment. Writing it to a copy from any later moment brings that up to date.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The last state of each changed row; `None` if it was deleted.
    pub(super) rows: BTreeMap<Inode, Option<Arc<TreeEntry>>>,
    pub(super) root: Option<Root>,
    pub(super) edits: Vec<LedgerEdit>,
}

impl Backlog {
    /// The size of its files.
    pub(super) fn bytes(&self) -> u64 {
        self.rows
            .values()
            .flatten()
            .map(|it| u64::from(it.size()))
            .sum()
    }
}

impl Contents {
    pub(super) fn new(tree: &Tree, ledger: Vec<LedgerRow>) -> Self {
        let row = |row: LedgerRow| ((row.kind, row.number), row.value);
        Self {
            entries: tree.entries().clone(),
            root: tree.root(),
            ledger: ledger.into_iter().map(row).collect(),
            backlog: Weak::new(),
        }
    }

    /// Notes all further changes, for as long as the result exists.
    pub(super) fn start_backlog(&mut self) -> Arc<Mutex<Backlog>> {
        let backlog = Arc::default();
        self.backlog = Arc::downgrade(&backlog);
        backlog
    }

    fn note(&self, add: impl FnOnce(&mut Backlog)) {
        if let Some(backlog) = self.backlog.upgrade() {
            add(&mut backlog.lock().unpoisoned());
        }
    }

    pub(super) fn replace(&mut self, tree: &Tree) {
        self.note(|backlog| {
            let changed = self.entries.diff(tree.entries()).map(|item| match item {
                DiffItem::Add(inode, entry)
                | DiffItem::Update {
                    new: (inode, entry),
                    ..
                } => (*inode, Some(Arc::clone(entry))),
                DiffItem::Remove(inode, _) => (*inode, None),
            });
            backlog.rows.extend(changed);
            backlog.root = Some(tree.root());
        });
        (self.entries, self.root) = (tree.entries().clone(), tree.root());
    }

    pub(super) fn change(&mut self, change: &Change) {
        self.note(|backlog| {
            backlog
                .rows
                .extend(change.delete.map(|inode| (inode, None)));
            backlog
                .rows
                .extend(change.upsert.clone().map(|it| (it.inode, Some(it))));
            backlog.root = Some(change.root);
        });
        if let Some(inode) = change.delete {
            self.entries.remove(&inode);
        }
        if let Some(entry) = &change.upsert {
            self.entries.insert(entry.inode, Arc::clone(entry));
        }
        self.root = change.root;
    }

    pub(super) fn edit(&mut self, edits: &[LedgerEdit]) {
        self.note(|backlog| backlog.edits.extend_from_slice(edits));
        let ledger = &mut self.ledger;
        for edit in edits {
            match edit {
                LedgerEdit::Put(row) => {
                    ledger.insert((row.kind, row.number), row.value.clone());
                }
                LedgerEdit::Delete(kind, number) => drop(ledger.remove(&(*kind, *number))),
                LedgerEdit::Clear(kind) => ledger.retain(|(other, _), _| other != kind),
            }
        }
    }

    /// Fills an empty database, without any sync.
    pub(super) fn fill(&self, target: &Path) -> rusqlite::Result<Connection> {
        let conn = Connection::open(target)?;
        conn.pragma_update(None, "page_size", NEW_PAGE_SIZE)?;
        // After a failure the file is discarded as a whole.
        conn.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; BEGIN")?;
        conn.execute_batch(schema::CREATE_TREE)?;
        let sparse = BTreeSet::new();
        let mut writer = RowWriter {
            conn: &conn,
            sparse,
        };
        for entry in self.entries.values() {
            writer.put(entry)?;
        }
        writer.put_root(self.root, KIND_FILE)?;
        let put = |(&(kind, number), value): (_, &Bytes)| {
            LedgerEdit::Put(LedgerRow {
                kind,
                number,
                value: value.clone(),
            })
        };
        ledger::write(&conn, &Vec::from_iter(self.ledger.iter().map(put)))?;
        conn.execute_batch("COMMIT")?;
        Ok(conn)
    }
}
