//! SQL dumps: the backups made by `pvecm` and `sqlite3 .dump`.

use std::{
    borrow::Cow,
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

use rusqlite::{
    Connection,
    hooks::{AuthAction, AuthContext, Authorization},
};

use super::stream::{BYTE_ORDER_MARK, too_large};

/// Most bytes of a statement: a file far above the limit of the tree, in hexadecimal.
const STATEMENT_MAX: u64 = 32 << 20;
/// 512 MiB in pages of the default size.
const SETUP: &str = "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; \
    PRAGMA page_size = 4096; PRAGMA max_page_count = 131072";

/// Loads a dump into a new database file. Returns why it is not whole, if so.
pub(super) fn load(dump: impl Read, target: &Path) -> io::Result<Option<String>> {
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
            Err(_) => {
                let digits: String = string.iter().map(|byte| format!("{byte:02x}")).collect();
                format!("CAST(x'{digits}' AS TEXT)")
            }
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
    use super::*;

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
