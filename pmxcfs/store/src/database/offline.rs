//! Reads and copies databases that this process does not have open.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use pmxcfs_core::memdb::{Inode, Root};

use super::{
    StoreError,
    backup::{self, FOLDER, write_copy},
    check::{log_state, look, look_alone, quick_check, whole_state},
    files::resolved,
    lock,
    raw::salvage::{Log, salvage},
    record::LogState,
    rows::{self, StoredRow},
    schema::{self, Schema},
};

/// All rows of a database, even of one that fails its checks.
#[derive(Debug, Default)]
pub struct StoredRows {
    /// By ascending inode.
    pub rows: Vec<StoredRow>,
    /// Whether pages are damaged, so that more rows may be lost.
    pub is_damaged: bool,
    /// Files whose end is lost, with the number of missing bytes.
    pub cut: BTreeMap<Inode, usize>,
    /// Newer rows in that part of a damaged log which SQLite ignores.
    pub ignored: Vec<StoredRow>,
}

impl StoredRows {
    /// The version row.
    #[must_use]
    pub fn version_row(&self) -> Option<&StoredRow> {
        self.rows.iter().find(|row| row.inode == Inode::ROOT)
    }

    /// State of the whole tree: that of the version row, unless it is behind the others.
    #[must_use]
    pub fn state(&self) -> Root {
        let stored = self.version_row().map(|row| Root {
            version: row.version,
            writer: row.writer,
            mtime: row.mtime,
        });
        let entries = self.rows.iter().filter(|row| row.inode != Inode::ROOT);
        whole_state(stored, entries.map(|row| (row.inode, row.version)))
    }
}

/// Reads all rows, including those in the write-ahead log, unless that belongs to another database.
/// The files are not changed.
///
/// # Errors
/// [`StoreError::Io`] if the file cannot be read at all.
pub fn stored_rows(path: &Path) -> Result<StoredRows, StoreError> {
    let is_served = path.parent().is_some_and(lock::is_served);
    let path = &resolved(path);
    let log_state = log_state(path, is_served)?;
    let mut stored = readable_rows(path, !log_state.is_some_and(LogState::is_foreign))?;
    if log_state == Some(LogState::Damaged) {
        let version = stored.state().version;
        let found = salvage(path, Log::Whole)
            .map_err(StoreError::io("read", path))?
            .map_err(StoreError::sqlite("salvage", path))?;
        rows::scan_stored(&found.conn, |row| {
            if row.version > version && row.inode != Inode::ROOT {
                stored.ignored.push(row);
            }
        })
        .map_err(StoreError::sqlite("salvage", path))?;
    }
    Ok(stored)
}

fn readable_rows(path: &Path, with_log: bool) -> Result<StoredRows, StoreError> {
    let read = |conn: &rusqlite::Connection| {
        if !quick_check(conn, &mut Vec::new())?.is_empty() || schema::check(conn)? != Schema::Usable
        {
            return Ok(None);
        }
        let mut rows = Vec::new();
        rows::scan_stored(conn, |row| rows.push(row))?;
        Ok(Some(rows))
    };
    let sound = if with_log {
        look(path, read)
    } else {
        look_alone(path, read)
    };
    match sound {
        Ok(Some(rows)) => {
            return Ok(StoredRows {
                rows,
                ..StoredRows::default()
            });
        }
        Ok(None) | Err(StoreError::Refused(_)) => {}
        Err(error) => return Err(error),
    }
    let log = if with_log { Log::Valid } else { Log::None };
    let found = salvage(path, log)
        .map_err(StoreError::io("read", path))?
        .map_err(StoreError::sqlite("salvage", path))?;
    let mut rows = Vec::new();
    rows::scan_stored(&found.conn, |row| rows.push(row))
        .map_err(StoreError::sqlite("salvage", path))?;
    let cut = found.cut.into_iter();
    Ok(StoredRows {
        rows,
        is_damaged: true,
        cut: cut
            .map(|(key, len)| (Inode(key.cast_unsigned()), len))
            .collect(),
        ignored: Vec::new(),
    })
}

/// Copies a database, even one in use, to a single file; durable on return.
///
/// # Errors
/// [`StoreError`], most likely `StoreError::is_no_space`. No partial copy is left behind.
pub fn copy(path: &Path, target: &Path) -> Result<(), StoreError> {
    let is_served = path.parent().is_some_and(lock::is_served);
    let path = &resolved(path);
    let is_log_foreign = log_state(path, is_served)?.is_some_and(LogState::is_foreign);
    backup::write_whole(target, |partial| {
        let write = |conn: &rusqlite::Connection| {
            // The copy is made by one statement, which sees one state.
            conn.execute_batch("COMMIT; PRAGMA query_only = OFF")?;
            Ok(write_copy(conn, partial))
        };
        if is_log_foreign {
            look_alone(path, write)?
        } else {
            look(path, write)?
        }
    })
}

/// Backups next to a database, newest first.
///
/// # Errors
/// [`StoreError::Io`].
pub fn backups(database: &Path) -> Result<Vec<PathBuf>, StoreError> {
    backup::newest(&resolved(database).with_file_name(FOLDER))
}

/// Directory for backups of a database; created if missing.
///
/// # Errors
/// [`StoreError::Io`].
pub fn backup_folder(database: &Path) -> Result<PathBuf, StoreError> {
    let folder = resolved(database).with_file_name(FOLDER);
    backup::make_folder(&folder)?;
    Ok(folder)
}
