//! Writes and reads SQL dumps, in the format of `sqlite3 config.db .dump`.

use std::{
    borrow::Cow,
    fs::{self, OpenOptions},
    io::{self, BufRead, BufReader, BufWriter, Read, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use corosync_os::text::hex;
use flate2::{Compression, write::GzEncoder};
use rusqlite::{
    Connection,
    hooks::{AuthAction, AuthContext, Authorization},
    types::ValueRef,
};

use super::{
    check::open_alone,
    error::too_large,
    files::{FILE_MODE, sidecar},
};

/// What some editors put at the start of a text in UTF-8.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Most bytes of a statement: a file far above the limit of the tree, in hexadecimal.
const STATEMENT_MAX: u64 = 32 << 20;
/// 512 MiB in pages of the default size.
const SETUP: &str = "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; \
    PRAGMA page_size = 4096; PRAGMA max_page_count = 131072";

/// Why a dump could not be written.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// The backup cannot be written.
    #[error("{0}")]
    Write(#[from] io::Error),
    /// The database cannot be read.
    #[error("cannot read the database: {0}")]
    Read(#[from] rusqlite::Error),
}

impl DumpError {
    /// Whether the disk is full; then no later step can succeed either.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Write(error)
            if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }
}

/// Writes a database as a compressed dump. No other process may have it open; its files are not
/// changed. `scratch` is a directory for a copy, needed if the database was not closed cleanly.
///
/// # Errors
/// If the database cannot be read, or the dump cannot be written; no partial dump is left.
pub fn write_dump(database: &Path, target: &Path, scratch: &Path) -> Result<(), DumpError> {
    let written = open(database, scratch).and_then(|conn| write_file(&conn, target));
    written.inspect_err(|_| drop(fs::remove_file(target)))
}

fn open(database: &Path, scratch: &Path) -> Result<Connection, DumpError> {
    let wal = sidecar(database, "-wal");
    if fs::metadata(&wal).map_or(true, |found| found.len() == 0) {
        return Ok(open_alone(database)?);
    }
    // The WAL is part of the content, and reading it in place would change the files.
    let copy = scratch.join("dump.db");
    fs::copy(database, &copy)?;
    fs::copy(&wal, sidecar(&copy, "-wal"))?;
    Ok(Connection::open(&copy)?)
}

fn write_file(conn: &Connection, target: &Path) -> Result<(), DumpError> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(FILE_MODE);
    let encoder = GzEncoder::new(options.open(target)?, Compression::default());
    let mut output = BufWriter::new(encoder);
    write_text(conn, &mut output)?;
    let encoder = output.into_inner().map_err(io::Error::from)?;
    Ok(encoder.finish()?.sync_all()?)
}

fn write_text(conn: &Connection, output: &mut impl Write) -> Result<(), DumpError> {
    output.write_all(b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n")?;
    let select = "SELECT name, sql FROM sqlite_schema \
                  WHERE type = 'table' AND sql NOT NULL AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' \
                  ORDER BY rowid";
    let mut tables = conn.prepare(select)?;
    let mut tables = tables.query([])?;
    while let Some(table) = tables.next()? {
        let (name, sql): (String, String) = (table.get(0)?, table.get(1)?);
        writeln!(output, "{sql};")?;
        write_rows(conn, &name, output)?;
    }
    let select = "SELECT sql FROM sqlite_schema \
                  WHERE type IN ('index', 'trigger', 'view') AND sql NOT NULL ORDER BY rowid";
    let mut others = conn.prepare(select)?;
    let mut others = others.query([])?;
    while let Some(other) = others.next()? {
        let sql: String = other.get(0)?;
        writeln!(output, "{sql};")?;
    }
    output.write_all(b"COMMIT;\n")?;
    Ok(())
}

fn write_rows(conn: &Connection, table: &str, output: &mut impl Write) -> Result<(), DumpError> {
    let quoted = format!("\"{}\"", table.replace('"', "\"\""));
    let is_plain = table
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let shown = if is_plain { table } else { &quoted };
    let mut select = conn.prepare(&format!("SELECT * FROM {quoted}"))?;
    let columns = select.column_count();
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        write!(output, "INSERT INTO {shown} VALUES(")?;
        for column in 0..columns {
            if column > 0 {
                output.write_all(b",")?;
            }
            write_value(row.get_ref(column)?, output)?;
        }
        output.write_all(b");\n")?;
    }
    Ok(())
}

fn write_value(value: ValueRef<'_>, output: &mut impl Write) -> io::Result<()> {
    match value {
        ValueRef::Null => output.write_all(b"NULL"),
        ValueRef::Integer(number) => write!(output, "{number}"),
        ValueRef::Real(number) => write!(output, "{number:?}"),
        ValueRef::Text(text) => {
            output.write_all(b"'")?;
            for piece in text.split_inclusive(|byte| *byte == b'\'') {
                output.write_all(piece)?;
                if piece.ends_with(b"'") {
                    output.write_all(b"'")?;
                }
            }
            output.write_all(b"'")
        }
        ValueRef::Blob(blob) => write!(output, "X'{}'", hex(blob)),
    }
}

/// Loads a dump into a new database file. Returns why it is not whole, if so.
pub(crate) fn load(dump: impl Read, target: &Path) -> io::Result<Option<String>> {
    let failed = |error| io::Error::other(format!("cannot load the dump: {error}"));
    let mut conn = Connection::open(target).map_err(failed)?;
    conn.execute_batch(SETUP).map_err(failed)?;
    // The dump may only fill this database.
    conn.authorizer(Some(allow)).map_err(failed)?;
    let mut dump = BufReader::new(dump);
    if dump.fill_buf()?.starts_with(BYTE_ORDER_MARK) {
        dump.consume(BYTE_ORDER_MARK.len());
    }
    let mut damage = None;
    let is_cut = loop {
        let statement = next_statement(&mut dump)?;
        let statement = as_text(statement.trim_ascii());
        if !statement.ends_with(b";") {
            break !statement.is_empty() || !conn.is_autocommit();
        }
        let statement = match str::from_utf8(&statement).map_err(io::Error::other)? {
            // The dump of a damaged database ends like this. What could be read is in it.
            "ROLLBACK;" => {
                damage = Some("it is the dump of a damaged database");
                "COMMIT"
            }
            statement => statement,
        };
        conn.execute_batch(statement).map_err(failed)?;
    };
    if !conn.is_autocommit() {
        conn.execute_batch("COMMIT").map_err(failed)?;
    }
    let damage = damage.or(is_cut.then_some("the dump is cut short"));
    Ok(damage.map(str::to_owned))
}

/// Writes strings that are not UTF-8, such as old file names, as their bytes in hexadecimal.
fn as_text(statement: &[u8]) -> Cow<'_, [u8]> {
    if str::from_utf8(statement).is_ok() {
        return statement.into();
    }
    // A quotation mark in a string is written twice, so each odd part is a string or a part of one.
    let mut text = Vec::new();
    let mut parts = statement.split(|byte| *byte == b'\'').peekable();
    while let Some(before) = parts.next() {
        text.extend(before);
        let Some(first) = parts.next() else { break };
        let mut string = first.to_vec();
        while parts.next_if(|part| part.is_empty()).is_some()
            && let Some(more) = parts.next()
        {
            string.push(b'\'');
            string.extend(more);
        }
        let literal = match str::from_utf8(&string) {
            Ok(string) => format!("'{}'", string.replace('\'', "''")),
            Err(_) => format!("CAST(x'{}' AS TEXT)", hex(&string)),
        };
        text.extend(literal.into_bytes());
    }
    text.into()
}

fn allow(context: AuthContext<'_>) -> Authorization {
    match context.action {
        AuthAction::CreateTable { .. }
        | AuthAction::CreateIndex { .. }
        | AuthAction::Insert { .. }
        | AuthAction::Update { .. }
        | AuthAction::Read { .. }
        | AuthAction::Select
        | AuthAction::Reindex { .. }
        | AuthAction::Transaction { .. }
        | AuthAction::Function { .. } => Authorization::Allow,
        // Each dump begins with `foreign_keys`; no pragma matters here.
        AuthAction::Pragma { .. } => Authorization::Ignore,
        _ => Authorization::Deny,
    }
}

/// The next statement with its semicolon, without comments; at the end of the dump, what is left.
/// SQLite copies all of its input for each statement it runs, which would make a large dump slow.
fn next_statement(dump: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut dump = dump.take(STATEMENT_MAX);
    let mut text = Vec::new();
    let mut byte = [0];
    while dump.read(&mut byte)? == 1 {
        text.extend(byte);
        match text[..] {
            [.., b';'] => return Ok(text),
            [.., quote @ (b'\'' | b'"')] => {
                let read = dump.read_until(quote, &mut text)?;
                if read > 0 && text.last() != Some(&quote) {
                    // A semicolon in a string ends nothing.
                    text.push(b'?');
                }
            }
            [.., b'-', b'-'] => {
                text.truncate(text.len() - 2);
                dump.skip_until(b'\n')?;
                text.push(b'\n');
            }
            [.., b'/', b'*'] => {
                text.truncate(text.len() - 2);
                let mut comment = Vec::new();
                while dump.read_until(b'/', &mut comment)? > 0 && !comment.ends_with(b"*/") {}
                text.push(b' ');
            }
            _ => {}
        }
    }
    match dump.limit() {
        0 => Err(too_large("a statement has", STATEMENT_MAX)),
        _ => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn unpacked(copy: &Path) -> String {
        let file = fs::File::open(copy).unwrap();
        io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap()
    }

    fn filled(path: &Path) -> Connection {
        let conn = Connection::open(path).unwrap();
        conn
            .execute_batch(
                "CREATE TABLE tree (inode INTEGER PRIMARY KEY NOT NULL, name TEXT NOT NULL, data BLOB);\n\
                 INSERT INTO tree VALUES (0, '__version__', NULL), (2, 'it''s', X'00ff0a'), (3, '', X'');\n\
                 CREATE INDEX names ON tree (name);",
            )
            .unwrap();
        conn
    }

    #[test]
    fn dump_matches_sqlite3_tool() {
        let dir = tempfile::tempdir().unwrap();
        let (database, copy) = (dir.path().join("config.db"), dir.path().join("copy.gz"));
        filled(&database).close().unwrap();
        let before = fs::read(&database).unwrap();
        write_dump(&database, &copy, dir.path()).unwrap();
        assert_eq!(fs::read(&database).unwrap(), before);
        let text = unpacked(&copy);
        assert!(
            text.contains("INSERT INTO tree VALUES(2,'it''s',X'00ff0a');\n"),
            "{text}"
        );
        if let Ok(tool) = Command::new("sqlite3").arg(&database).arg(".dump").output() {
            assert_eq!(String::from_utf8(tool.stdout).unwrap(), text);
        }
        let again = Connection::open_in_memory().unwrap();
        again.execute_batch(&text).unwrap();
        let count: u32 = again
            .query_row("SELECT count(*) FROM tree", [], |row| row.get(0))
            .unwrap();
        assert_eq!(count, 3);
        let names: Vec<_> = fs::read_dir(dir.path()).unwrap().collect();
        assert_eq!(names.len(), 2, "nothing else is left: {names:?}");
    }

    #[test]
    fn dump_includes_wal() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = tempfile::tempdir().unwrap();
        let database = dir.path().join("config.db");
        let copy = dir.path().join("copy.gz");
        let conn = filled(&database);
        conn.pragma_update(None, "journal_mode", "WAL").unwrap();
        conn.execute("INSERT INTO tree VALUES (9, 'late', NULL)", [])
            .unwrap();
        write_dump(&database, &copy, scratch.path()).unwrap();
        assert!(unpacked(&copy).contains("(9,'late',NULL)"));
    }

    #[test]
    fn dump_of_damaged_database_fails() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("config.db");
        let copy = dir.path().join("copy.gz");
        let text = "this is not a database, but long enough to be looked at";
        fs::write(&database, text.repeat(99)).unwrap();
        let error = write_dump(&database, &copy, dir.path()).unwrap_err();
        assert!(matches!(error, DumpError::Read(_)) && !error.is_full());
        assert!(!copy.exists());
    }

    #[test]
    fn dump_of_damaged_database_keeps_rows() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("new.db");
        let text =
            b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t (name, more, data);\n\
            INSERT INTO t VALUES('gr\xf6\xdfe; ''a''','it''s',X'00');\n\
            /****** CORRUPTION ERROR *******/\nROLLBACK; -- due to errors\n";
        let damage = load(&text[..], &target).unwrap();
        assert_eq!(damage.unwrap(), "it is the dump of a damaged database");
        let conn = Connection::open(&target).unwrap();
        let sql = "SELECT typeof(name), CAST(name AS BLOB), CAST(more AS BLOB), data FROM t";
        let (kind, values) = conn
            .query_row(sql, [], |row| {
                let value = |at| row.get::<_, Vec<u8>>(at);
                Ok((row.get::<_, String>(0)?, [value(1)?, value(2)?, value(3)?]))
            })
            .unwrap();
        assert_eq!(kind, "text");
        assert_eq!(values, [&b"gr\xf6\xdfe; 'a'"[..], b"it's", b"\0"]);
    }

    #[test]
    fn dump_that_is_cut_anywhere_is_not_whole() {
        let text = b"BEGIN; -- it's\nCREATE TABLE t (a);\nINSERT INTO t VALUES('a;''--');\nCOMMIT;";
        for len in 1..=text.len() {
            let damage = load(&text[..len], Path::new(":memory:")).unwrap();
            assert_eq!(damage.is_none(), len == text.len(), "{len}");
        }
    }
}
