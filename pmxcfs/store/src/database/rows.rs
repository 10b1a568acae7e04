//! Decodes rows of the table into entries of the tree.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use pmxcfs_core::memdb::{Content, Inode, MAX_FILE_SIZE, Name, Root, RowRef, TreeEntry, printable};
use rusqlite::{Connection, Row, types::ValueRef};

use super::{error::Problem, schema};

/// Name of the row that holds the state of the whole tree.
pub const VERSION_ROW_NAME: &[u8] = b"__version__";
/// Type of a directory.
pub const KIND_DIRECTORY: u8 = 4;
/// Type of a file.
pub const KIND_FILE: u8 = 8;

/// Content of the table.
#[derive(Debug, Default)]
pub(super) struct Rows {
    /// The version row, if there is one.
    pub(super) root: Option<Root>,
    /// All other valid rows, by key.
    pub(super) entries: Vec<TreeEntry>,
    /// Problems of the invalid ones.
    pub(super) problems: Vec<Problem>,
}

/// Sizes of sparse files by inode and version of their entry.
pub(super) type SparseSizes = BTreeMap<(Inode, u64), u32>;

/// Reads all rows, by ascending key.
pub(super) fn read(conn: &Connection) -> rusqlite::Result<Rows> {
    let mut rows = Rows::default();
    scan(conn, |row| match row {
        Ok(Decoded::Root(root)) => rows.root = Some(root),
        Ok(Decoded::Entry(entry)) => rows.entries.push(entry),
        Err(problem) => rows.problems.push(problem),
    })?;
    Ok(rows)
}

/// Calls `each` for all rows, by ascending key, one in memory at a time.
pub(super) fn scan(
    conn: &Connection,
    mut each: impl FnMut(Result<Decoded, Problem>),
) -> rusqlite::Result<()> {
    scan_stored(conn, |row| each(row.judge()))
}

/// Like [`scan`], but includes invalid rows.
pub(super) fn scan_stored(
    conn: &Connection,
    mut each: impl FnMut(StoredRow),
) -> rusqlite::Result<()> {
    let sparse = read_sparse(conn)?;
    let mut statement = conn.prepare(&select(DATA, "ORDER BY inode"))?;
    let mut cursor = statement.query([])?;
    while let Some(row) = cursor.next()? {
        each(decode(row, &sparse)?);
    }
    Ok(())
}

/// Reads all rows as if they had no data. SQLite then skips the pages that hold nothing else.
pub(super) fn read_without_data(conn: &Connection) -> rusqlite::Result<Vec<StoredRow>> {
    let mut statement = conn.prepare(&select("NULL", "ORDER BY inode"))?;
    let rows = statement.query_map([], |row| decode(row, &SparseSizes::new()))?;
    rows.collect()
}

/// Reads these rows; [`rusqlite::Error::QueryReturnedNoRows`] if one is missing.
pub(super) fn read_some(conn: &Connection, inodes: &[Inode]) -> rusqlite::Result<Vec<StoredRow>> {
    let sparse = read_sparse(conn)?;
    let mut statement = conn.prepare(&select(DATA, "WHERE inode = ?1"))?;
    let read = |it: &Inode| statement.query_row([it.0.cast_signed()], |row| decode(row, &sparse));
    inodes.iter().map(read).collect()
}

/// Reads the version row; [`rusqlite::Error::QueryReturnedNoRows`] if there is none.
pub(super) fn read_root(conn: &Connection) -> rusqlite::Result<Root> {
    conn.query_row(SELECT_ROOT, [], |row| {
        Ok(Root {
            version: unsigned(row, 0)?,
            writer: low_half(unsigned(row, 1)?),
            mtime: low_half(unsigned(row, 2)?),
        })
    })
}

/// Sizes of files without allocated bytes, which the table `tree` cannot express.
///
/// Each size is tied to one version of its entry: if another program has changed or replaced the
/// file since, the size is stale and ignored.
fn read_sparse(conn: &Connection) -> rusqlite::Result<SparseSizes> {
    let mut sizes = SparseSizes::new();
    if !schema::has_sparse_table(conn)? {
        return Ok(sizes);
    }
    let mut statement = conn.prepare(SELECT_SPARSE)?;
    let mut cursor = statement.query([])?;
    while let Some(row) = cursor.next()? {
        let size = u32::try_from(integer(row, 2)?).unwrap_or(0);
        if size > 0 && size <= MAX_FILE_SIZE {
            let key = (Inode(unsigned(row, 0)?), unsigned(row, 1)?);
            sizes.insert(key, size);
        }
    }
    Ok(sizes)
}

/// A decoded row.
#[derive(Debug)]
pub(super) enum Decoded {
    /// State of the whole tree.
    Root(Root),
    /// Any other entry.
    Entry(TreeEntry),
}

/// A row as stored, valid or not.
#[derive(Clone, Debug)]
pub struct StoredRow {
    /// Inode number, the key.
    pub inode: Inode,
    /// Inode of the parent directory.
    pub parent: Inode,
    /// Tree version of the last change.
    pub version: u64,
    /// Node that made the last change.
    pub writer: u32,
    /// Time of the last change.
    pub mtime: u32,
    /// 4 for a directory, 8 for a file.
    pub kind: u8,
    /// Name; empty if missing.
    pub name: Name,
    /// Content.
    pub data: Bytes,
    /// Size of a file whose bytes were never allocated.
    pub sparse: Option<u32>,
}

/// Decodes one row.
///
/// Values are converted as in Proxmox VE's pmxcfs, whatever type they are stored with: see
/// [`select`]. Entries must come out the same on every member.
fn decode(row: &Row<'_>, sparse: &SparseSizes) -> rusqlite::Result<StoredRow> {
    let inode = Inode(unsigned(row, 0)?);
    let version = unsigned(row, 2)?;
    let [kind, ..] = integer(row, 5)?.to_le_bytes();
    let name = bytes(row, 6)?;
    // The name ends at the first zero byte, as in C.
    let name = name.split(|&byte| byte == 0).next().unwrap_or_default();
    Ok(StoredRow {
        inode,
        parent: Inode(unsigned(row, 1)?),
        version,
        writer: low_half(unsigned(row, 3)?),
        mtime: low_half(unsigned(row, 4)?),
        kind,
        name: Name::from(name),
        data: Bytes::copy_from_slice(bytes(row, 7)?),
        sparse: sparse.get(&(inode, version)).copied(),
    })
}

impl StoredRow {
    /// Identifies the row in messages.
    #[must_use]
    pub(crate) fn reference(&self) -> RowRef {
        RowRef {
            inode: self.inode,
            parent: self.parent,
            name: printable(&self.name),
        }
    }

    /// Builds the entry, with this content.
    #[must_use]
    pub fn entry(&self, content: Content) -> TreeEntry {
        let name = Arc::clone(&self.name);
        TreeEntry::new(
            self.inode,
            self.parent,
            self.version,
            self.writer,
            self.mtime,
            name,
            content,
        )
    }

    /// Validates the row.
    pub(super) fn judge(self) -> Result<Decoded, Problem> {
        if self.name.is_empty() {
            return Err(Problem::NoName(self.reference()));
        }
        let content = match self.kind {
            KIND_DIRECTORY if !self.data.is_empty() => {
                let len = self.data.len();
                return Err(Problem::DirectoryWithData(self.reference(), len));
            }
            KIND_DIRECTORY => Content::Directory,
            KIND_FILE => match self.sparse {
                Some(size) if self.data.is_empty() => Content::Sparse(size),
                _ => Content::File(self.data.clone()),
            },
            kind => return Err(Problem::BadType(self.reference(), i64::from(kind))),
        };
        if self.inode != Inode::ROOT {
            return Ok(Decoded::Entry(self.entry(content)));
        }
        if *self.name != *VERSION_ROW_NAME {
            return Err(Problem::VersionRowName(self.reference()));
        }
        Ok(Decoded::Root(Root {
            version: self.version,
            writer: self.writer,
            mtime: self.mtime,
        }))
    }
}

fn integer(row: &Row<'_>, column: usize) -> rusqlite::Result<i64> {
    Ok(match row.get_ref(column)? {
        ValueRef::Integer(value) => value,
        _ => 0,
    })
}

/// Numbers above the range of SQLite's integers are stored as negative ones.
fn unsigned(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    integer(row, column).map(i64::cast_unsigned)
}

fn bytes<'a>(row: &'a Row<'_>, column: usize) -> rusqlite::Result<&'a [u8]> {
    Ok(match row.get_ref(column)? {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes,
        ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => &[],
    })
}

fn low_half(value: u64) -> u32 {
    let [a, b, c, d, ..] = value.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

/// The casts convert as SQLite's column functions do: text that is not a number becomes 0, numbers
/// become text and then bytes. Values of the declared type are unchanged.
fn select(data: &str, clause: &str) -> String {
    format!(
        "SELECT inode, CAST(parent AS INTEGER), CAST(version AS INTEGER), \
         CAST(writer AS INTEGER), CAST(mtime AS INTEGER), CAST(type AS INTEGER), \
         CAST(name AS TEXT), {data} FROM main.tree {clause}"
    )
}

const DATA: &str = "CAST(data AS BLOB)";

const SELECT_ROOT: &str = "SELECT CAST(version AS INTEGER), CAST(writer AS INTEGER), \
     CAST(mtime AS INTEGER) FROM main.tree WHERE inode = 0";

const SELECT_SPARSE: &str = "SELECT inode, version, size FROM main.pmxcfs_hollow";
