//! Encodes entries of the tree as rows of the table.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use pmxcfs_core::memdb::{Change, Content, Inode, Root, TreeEntry};
use rusqlite::{
    Connection, params,
    types::{Null, ValueRef},
};

use super::{
    rows::{KIND_FILE, VERSION_ROW_NAME},
    schema::CREATE_SPARSE,
};

/// The combined effect of several changes on the rows; each row is written once.
pub(super) struct Batch<'a> {
    /// Last state of each changed row; `None` if deleted.
    rows: BTreeMap<Inode, Option<&'a Arc<TreeEntry>>>,
    /// Last state of the whole tree.
    root: Root,
}

impl<'a> Batch<'a> {
    /// Combines changes; `None` if there are none.
    pub(super) fn new(changes: &'a [Change]) -> Option<Self> {
        let root = changes.last()?.root;
        let rows = Change::last_states(changes);
        Some(Self { rows, root })
    }

    /// Writes all rows. To be called inside a transaction.
    pub(super) fn write(&self, writer: &mut RowWriter<'_>) -> rusqlite::Result<()> {
        for (inode, row) in &self.rows {
            match row {
                Some(entry) => writer.put(entry)?,
                None => writer.delete(*inode)?,
            }
        }
        writer.put_root(self.root, KIND_FILE)
    }
}

/// Writes single rows, and tracks which sparse sizes are stored.
pub(super) struct RowWriter<'a> {
    pub(super) conn: &'a Connection,
    /// Inodes with a row in the table of sparse files. Replaces the store's set on commit.
    pub(super) sparse: BTreeSet<Inode>,
}

impl RowWriter<'_> {
    /// Inserts or replaces the row of an entry.
    pub(super) fn put(&mut self, entry: &TreeEntry) -> rusqlite::Result<()> {
        let data = match &entry.content {
            Content::File(data) if !data.is_empty() => ValueRef::Blob(data),
            Content::Directory | Content::File(_) | Content::Sparse(_) => ValueRef::Null,
        };
        self.conn.prepare_cached(REPLACE)?.execute(params![
            entry.inode.0.cast_signed(),
            entry.parent.0.cast_signed(),
            entry.version.cast_signed(),
            entry.writer,
            entry.mtime,
            entry.kind(),
            // Names are bytes, not always UTF-8.
            ValueRef::Text(&entry.name),
            data,
        ])?;
        match entry.content {
            Content::Sparse(size) => self.put_sparse(entry, size),
            Content::Directory | Content::File(_) => self.delete_sparse(entry.inode),
        }
    }

    /// Writes the version row, with type `kind`.
    pub(super) fn put_root(&mut self, root: Root, kind: u8) -> rusqlite::Result<()> {
        self.conn.prepare_cached(REPLACE)?.execute(params![
            0,
            0,
            root.version.cast_signed(),
            root.writer,
            root.mtime,
            kind,
            ValueRef::Text(VERSION_ROW_NAME),
            Null,
        ])?;
        Ok(())
    }

    /// Writes the version row again, unchanged.
    pub(super) fn touch(&mut self) -> rusqlite::Result<()> {
        // SQLite writes no page for an update that changes nothing.
        let flip = "UPDATE tree SET mtime = ~mtime WHERE inode = 0";
        self.conn.execute(flip, [])?;
        self.conn.execute(flip, []).map(drop)
    }

    /// Deletes a row, if it exists.
    pub(super) fn delete(&mut self, inode: Inode) -> rusqlite::Result<()> {
        let key = inode.0.cast_signed();
        self.conn.prepare_cached(DELETE)?.execute([key])?;
        self.delete_sparse(inode)
    }

    /// Deletes all rows.
    pub(super) fn delete_all(&mut self) -> rusqlite::Result<()> {
        self.conn.execute("DELETE FROM main.tree", [])?;
        if !self.sparse.is_empty() {
            self.conn.execute("DELETE FROM main.pmxcfs_hollow", [])?;
            self.sparse.clear();
        }
        Ok(())
    }

    fn put_sparse(&mut self, entry: &TreeEntry, size: u32) -> rusqlite::Result<()> {
        self.conn.execute_batch(CREATE_SPARSE)?;
        let key = entry.inode.0.cast_signed();
        let row = params![key, entry.version.cast_signed(), size];
        self.conn.prepare_cached(REPLACE_SPARSE)?.execute(row)?;
        self.sparse.insert(entry.inode);
        Ok(())
    }

    fn delete_sparse(&mut self, inode: Inode) -> rusqlite::Result<()> {
        // The table may not exist, so it is only accessed when needed.
        if self.sparse.remove(&inode) {
            let key = inode.0.cast_signed();
            self.conn.prepare_cached(DELETE_SPARSE)?.execute([key])?;
        }
        Ok(())
    }
}

const REPLACE: &str = "REPLACE INTO main.tree \
    (inode, parent, version, writer, mtime, type, name, data) \
    VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)";
const DELETE: &str = "DELETE FROM main.tree WHERE inode = ?1";
const REPLACE_SPARSE: &str =
    "REPLACE INTO main.pmxcfs_hollow (inode, version, size) VALUES (?1, ?2, ?3)";
const DELETE_SPARSE: &str = "DELETE FROM main.pmxcfs_hollow WHERE inode = ?1";
