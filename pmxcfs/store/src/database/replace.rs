//! State transfer: replaces the rows of this node with those of the sync leader.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use pmxcfs_core::{
    dcdb::LedgerEdit,
    memdb::{Tree, TreeEntry},
};
use rusqlite::Connection;

use super::{
    Store, StoreError,
    check::refuse,
    error::Problem,
    ledger,
    rows::{self, Decoded, KIND_DIRECTORY},
    write::RowWriter,
};

impl Store {
    /// Replaces the stored rows with those of `new`, in one transaction.
    ///
    /// `old` is the stored tree; entries that both share are not written. All rows are read back
    /// before the commit: they must match `new`, and must load at the next start. If rows differ
    /// that should not have changed, all rows are rewritten.
    ///
    /// # Errors
    /// [`StoreError::Refused`] if `new` would not load, [`StoreError::Mismatch`] if the rows read
    /// back differ, [`StoreError::Sqlite`]. The database is then unchanged.
    pub fn replace(&mut self, old: &Tree, new: &Tree) -> Result<(), StoreError> {
        self.replace_with(old, new, &[])?;
        self.remember_log();
        Ok(())
    }

    /// Like [`Store::replace`], and changes the ledger in the same transaction. [`Store::remember_log`] must follow.
    pub(super) fn replace_with(
        &mut self,
        old: &Tree,
        new: &Tree,
        edits: &[LedgerEdit],
    ) -> Result<(), StoreError> {
        self.transaction("replace the content of", |writer, path| {
            ledger::write(writer.conn, edits)?;
            write_difference(writer, old, new)?;
            if let Some(detail) = first_difference(writer.conn, new)? {
                tracing::warn!(%detail, "stored rows are not what they should be, writing all");
                write_all(writer, new)?;
            }
            if let Some(detail) = first_difference(writer.conn, new)? {
                let path = path.to_path_buf();
                return Ok(Err(StoreError::Mismatch { path, detail }));
            }
            Ok(loads(new).map_err(|problems| refuse(path, problems)))
        })?;
        self.syncer.unsynced.schedule(|schedule, now| {
            schedule.stored_urgent(now, new.root().version);
            schedule.edited(now, new.root().version, edits);
        });
        self.contents.replace(new);
        self.contents.edit(edits);
        self.remember(new.root().version);
        Ok(())
    }
}

fn write_difference(writer: &mut RowWriter<'_>, old: &Tree, new: &Tree) -> rusqlite::Result<()> {
    for item in old.entries().diff(new.entries()) {
        match item {
            DiffItem::Add(_, entry)
            | DiffItem::Update {
                new: (_, entry), ..
            } => writer.put(entry)?,
            DiffItem::Remove(inode, _) => writer.delete(*inode)?,
        }
    }
    // In a transfer the root is an entry like any other, so it has the type of a directory.
    writer.put_root(new.root(), KIND_DIRECTORY)
}

fn write_all(writer: &mut RowWriter<'_>, new: &Tree) -> rusqlite::Result<()> {
    writer.delete_all()?;
    for entry in new.entries().values() {
        writer.put(entry)?;
    }
    writer.put_root(new.root(), KIND_DIRECTORY)
}

/// Compares the rows with the tree; returns the first difference.
fn first_difference(conn: &Connection, new: &Tree) -> rusqlite::Result<Option<String>> {
    let mut difference = None;
    let mut root = None;
    let mut count = 0;
    rows::scan(conn, |row| {
        let found = match row {
            Err(problem) => Some(problem.to_string()),
            Ok(Decoded::Root(stored)) => {
                root = Some(stored);
                None
            }
            Ok(Decoded::Entry(entry)) => {
                count += 1;
                entry_difference(&entry, new)
            }
        };
        if difference.is_none() {
            difference = found;
        }
    })?;
    if root != Some(new.root()) {
        let differs = || format!("version row {root:?}, not {:?}", new.root());
        return Ok(Some(difference.unwrap_or_else(differs)));
    }
    // Keys are unique, so equal counts mean that none is missing.
    let wanted = new.entries().len();
    let is_short = (count != wanted).then(|| format!("{count} entries, not {wanted}"));
    Ok(difference.or(is_short))
}

fn entry_difference(entry: &TreeEntry, new: &Tree) -> Option<String> {
    match new.get(entry.inode) {
        None => Some(format!("inode {} should not exist", entry.inode)),
        Some(wanted) if **wanted != *entry => Some(format!("inode {} differs", entry.inode)),
        Some(_) => None,
    }
}

/// Whether the rows would load again. A state agreed on by the members of a cluster is accepted
/// even if it needs a repair.
fn loads(new: &Tree) -> Result<(), Vec<Problem>> {
    let entries = new.entries().values().map(Arc::clone).collect();
    match Tree::load(new.root(), entries) {
        Ok(_) => Ok(()),
        Err(issues) => Err(issues.into_iter().map(Problem::Tree).collect()),
    }
}
