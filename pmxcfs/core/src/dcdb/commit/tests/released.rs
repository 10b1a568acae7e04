//! Nodes that start with the databases of earlier releases. `tests/vectors/config-db/README.md` says what those hold.

use std::{fs, path::Path};

use rusqlite::{Connection, Row};

use super::*;
use crate::memdb::{Content, Inode, Root, TreeEntry};

const KIND_DIRECTORY: u8 = 4;

#[test]
fn released_databases_merge_whole() {
    let mut c = Cluster::new(4);
    for id in 1..=4 {
        let name = if id == 4 {
            "returning.db"
        } else {
            "cluster.db"
        };
        let (tree, rows) = read(name);
        assert_eq!(ledger::unmerged(&rows).count() > 0, id == 4);
        *c.node(id) = Node::new(c.now, id, 4, tree, &rows);
    }
    let (shown, mut listed) = c.meet(["gone"]);
    listed.sort();
    assert!(shown == [false] && listed == ["both", "motd"], "{listed:?}");
    let tree = c.node(1).core.tree();
    for (path, text) in [
        ("motd", "cluster\n"),
        ("both", "cluster\n"),
        ("nodes/n4/lxc/100.conf", "waiting\n"),
        ("imported", "imported\n"),
    ] {
        assert_eq!(tree.file(path.as_bytes()), Some(text.into()), "{path}");
    }
}

#[test]
fn released_departure_is_read_and_merged() {
    let [stayed, departed] = ["stayed.db", "departed.db"].map(read);
    let standing = Ledger::load(departed.0.clone(), &departed.1).1;
    let departure = standing.departure().unwrap();
    assert_eq!(departure.deleted, [(300, false)].into());
    assert!(
        departure
            .replaced
            .keys()
            .eq([&crate::merge::key_of(b"notes")])
    );
    let mut c = Cluster::new(3);
    for (id, (tree, rows)) in (1..).zip([stayed.clone(), stayed, departed]) {
        *c.node(id) = Node::new(c.now, id, 3, tree, &rows);
    }
    assert_eq!(c.meet(["nodes/n3/qemu-server/300.conf"]), ([false], vec![]));
    let tree = c.node(1).core.tree();
    assert_eq!(tree.file(b"motd"), Some("later".into()));
    assert_eq!(tree.file(b"notes"), Some("offline".into()));
}

/// Reads one of the databases. The core itself knows no SQLite.
fn read(name: &str) -> (Tree, Vec<LedgerRow>) {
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
