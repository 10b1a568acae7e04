//! Reads the sound databases of `tests/vectors/config-db`; the core itself knows no SQLite.

use std::{fs, path::Path, sync::Arc};

use rusqlite::{Connection, Row};

use crate::{
    dcdb::LedgerRow,
    memdb::{Content, Inode, Root, Tree, TreeEntry},
};

const KIND_DIRECTORY: u8 = 4;

pub(super) fn read(name: &str) -> (Tree, Vec<LedgerRow>) {
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/vectors/config-db");
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("config.db");
    fs::copy(vectors.join(name), &copy).unwrap();
    let conn = Connection::open(copy).unwrap();
    let mut entries = select(&conn, "SELECT * FROM tree ORDER BY inode", entry);
    let first = entries.remove(0);
    let root = Root {
        version: first.version,
        writer: first.writer,
        mtime: first.mtime,
    };
    let ledger = select(&conn, "SELECT * FROM pmxcfs_ledger", |row| {
        Ok(LedgerRow {
            kind: row.get("kind")?,
            number: unsigned(row, "number")?,
            value: row.get::<_, Vec<u8>>("value")?.into(),
        })
    });
    (Tree::load(root, entries).unwrap().0, ledger)
}

fn select<T>(
    conn: &Connection,
    query: &str,
    decode: fn(&Row<'_>) -> rusqlite::Result<T>,
) -> Vec<T> {
    let mut statement = conn.prepare(query).unwrap();
    let rows = statement.query_map([], decode).unwrap();
    rows.map(Result::unwrap).collect()
}

fn entry(row: &Row<'_>) -> rusqlite::Result<Arc<TreeEntry>> {
    let data = row.get_ref("data")?.as_bytes().unwrap_or_default();
    let content = match row.get("type")? {
        KIND_DIRECTORY => Content::Directory,
        _ => Content::File(data.to_vec().into()),
    };
    Ok(Arc::new(TreeEntry::new(
        Inode(unsigned(row, "inode")?),
        Inode(unsigned(row, "parent")?),
        unsigned(row, "version")?,
        row.get("writer")?,
        row.get("mtime")?,
        crate::memdb::Name::from(row.get_ref("name")?.as_bytes()?),
        content,
    )))
}

fn unsigned(row: &Row<'_>, column: &str) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}
