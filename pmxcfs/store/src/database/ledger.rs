//! The table of the ledger. Other implementations ignore it; what its rows mean is in
//! `dcdb::lineage::ledger`.

use std::path::Path;

use pmxcfs_core::dcdb::{LedgerEdit, LedgerRow, for_copy};
use rusqlite::{Connection, params};

use super::{StoreError, schema};

const CREATE: &str = "CREATE TABLE IF NOT EXISTS pmxcfs_ledger (\
    kind INTEGER NOT NULL, \
    number INTEGER NOT NULL, \
    value BLOB NOT NULL, \
    PRIMARY KEY (kind, number))";
/// Updates in place, so that a new seal touches one page.
const PUT: &str = "INSERT INTO main.pmxcfs_ledger (kind, number, value) VALUES (?1, ?2, ?3) \
    ON CONFLICT DO UPDATE SET value = excluded.value";
const DELETE: &str = "DELETE FROM main.pmxcfs_ledger WHERE kind = ?1 AND number = ?2";
const CLEAR: &str = "DELETE FROM main.pmxcfs_ledger WHERE kind = ?1";
const SELECT: &str = "SELECT kind, number, value FROM main.pmxcfs_ledger \
    WHERE kind BETWEEN 0 AND 255 AND typeof(number) = 'integer' AND typeof(value) = 'blob'";

/// To be called inside a transaction.
pub(super) fn write(conn: &Connection, edits: &[LedgerEdit]) -> rusqlite::Result<()> {
    if !edits.is_empty() {
        conn.prepare_cached(CREATE)?.execute([])?;
    }
    for edit in edits {
        match edit {
            LedgerEdit::Put(row) => {
                let values = params![row.kind, row.number.cast_signed(), &row.value[..]];
                conn.prepare_cached(PUT)?.execute(values)?
            }
            LedgerEdit::Delete(kind, number) => {
                let values = params![kind, number.cast_signed()];
                conn.prepare_cached(DELETE)?.execute(values)?
            }
            LedgerEdit::Clear(kind) => conn.prepare_cached(CLEAR)?.execute([kind])?,
        };
    }
    Ok(())
}

pub(super) fn read(conn: &Connection) -> rusqlite::Result<Vec<LedgerRow>> {
    if schema::kind_of(conn, "pmxcfs_ledger")?.is_none() {
        return Ok(Vec::new());
    }
    let mut statement = conn.prepare(SELECT)?;
    let rows = statement.query_map([], |row| {
        Ok(LedgerRow {
            kind: row.get(0)?,
            number: row.get::<_, i64>(1)?.cast_unsigned(),
            value: row.get::<_, Vec<u8>>(2)?.into(),
        })
    })?;
    rows.collect()
}

/// See [`for_copy`]. The caller syncs the new copy, and removes it on failure.
pub(super) fn mark_as_copy(path: &Path) -> rusqlite::Result<()> {
    let conn = Connection::open(path)?;
    // A ledger that cannot be read vouches for nothing.
    let Some(edit) = for_copy(&read(&conn).unwrap_or_default()) else {
        return Ok(());
    };
    conn.execute_batch("PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF")?;
    write(&conn, &[edit])
}

/// Adds a ledger to a new database that no other process has open; durable on return.
///
/// # Errors
/// If the database cannot be opened or written.
pub fn write_ledger(path: &Path, edits: &[LedgerEdit]) -> Result<(), StoreError> {
    let written = Connection::open(path).and_then(|mut conn| {
        let transaction = conn.transaction()?;
        write(&transaction, edits)?;
        transaction.commit()
    });
    written.map_err(StoreError::sqlite("write to", path))
}
