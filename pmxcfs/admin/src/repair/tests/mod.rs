//! Repairs of damaged databases, with one sample for each kind of damage by disks, backups and
//! manual changes: the daemon rejects the database or derives what is missing, and a repair loses
//! no file and no guest.

mod pages;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use pmxcfs_core::memdb::{Stamp, Tree};
use pmxcfs_store::database::{self, DB_FILE, Store, StoreError};
use rusqlite::Connection;
use tempfile::TempDir;

use super::{super::inspect, run};
use crate::{
    database::Database,
    test_support::{apply_all, delete, mkdir, new_file, stamp},
};

const NOW: u32 = 1_700_000_000;
const STAMP: Stamp = stamp(1, NOW);

fn file(tree: &mut Tree, path: &str, data: &str) {
    apply_all(tree, STAMP, &new_file(path, data));
}

/// Two nodes with guests, keys and settings, as in a cluster. All files differ.
fn sample() -> Tree {
    let mut tree = Tree::new();
    file(&mut tree, "corosync.conf", "totem { }");
    let dirs = ["priv", "priv/lock", "ha", "nodes"];
    apply_all(&mut tree, STAMP, &dirs.map(mkdir));
    file(&mut tree, "storage.cfg", "dir: local");
    file(&mut tree, "priv/authorized_keys", "ssh-rsa AAA");
    file(&mut tree, "priv/shadow.cfg", "root:x");
    file(&mut tree, "ha/resources.cfg", "vm: 100");
    for (node, first) in [("n1", 100), ("n2", 200)] {
        for dir in ["", "/lxc", "/openvz", "/priv", "/qemu-server"] {
            apply_all(&mut tree, STAMP, &[mkdir(&format!("nodes/{node}{dir}"))]);
        }
        file(&mut tree, &format!("nodes/{node}/priv/key"), node);
        for id in first..first + 17 {
            let path = format!("nodes/{node}/qemu-server/{id}.conf");
            let text = format!("name: vm{id}\ndescription: {}\n", "x".repeat(id));
            file(&mut tree, &path, &text);
        }
        for id in first + 50..first + 53 {
            let text = format!("hostname: ct{id}\nrootfs: local:{id}\n");
            file(&mut tree, &format!("nodes/{node}/lxc/{id}.conf"), &text);
        }
    }
    tree
}

/// Contents of all files.
fn contents(tree: &Tree) -> BTreeSet<Bytes> {
    let files = tree.entries().values().filter(|entry| !entry.is_dir());
    files.map(|entry| entry.data()).collect()
}

fn guests(tree: &Tree) -> Vec<(u32, String)> {
    let place =
        |guest: &pmxcfs_core::memdb::Guest| format!("{}/{}", guest.node, guest.kind.folder());
    tree.guests()
        .iter()
        .map(|(id, guest)| (id, place(guest)))
        .collect()
}

/// A directory with the sample as its database, and the path of that.
fn intact() -> (TempDir, PathBuf, Tree) {
    let (dir, tree) = (tempfile::tempdir().unwrap(), sample());
    let path = dir.path().join(DB_FILE);
    database::write_tree(&path, &tree).unwrap();
    (dir, path, tree)
}

/// The same, changed by `sql`, where `$PATH` is replaced by an inode.
fn damaged(sql: &str) -> (TempDir, PathBuf, Tree) {
    let (dir, path, tree) = intact();
    let mut parts = sql.split('$');
    let mut sql = parts.next().unwrap().to_owned();
    for part in parts {
        let (name, rest) = part.split_at(part.find([' ', ',']).unwrap_or(part.len()));
        sql += &format!("{}{rest}", tree.find(name.as_bytes()).unwrap().inode);
    }
    let conn = Connection::open(&path).unwrap();
    conn.execute_batch(&sql).unwrap();
    (dir, path, tree)
}

fn try_repair(dir: &Path) -> Result<String, (anyhow::Error, String)> {
    let database = Database {
        path: dir.join(DB_FILE),
        is_own: false,
        node: "n1".to_owned(),
        ..Database::new(None)
    };
    let mut out = Vec::new();
    let done = run(&database, &mut out);
    let text = String::from_utf8(out).unwrap();
    done.map(|()| text.clone()).map_err(|error| (error, text))
}

/// Returns the output of a repair that must succeed.
fn repair(dir: &Path, what: &str) -> String {
    try_repair(dir).unwrap_or_else(|(error, out)| panic!("{what}: {error:#}\n{out}"))
}

/// Opens the database, which must load without problems.
fn started(dir: &Path, what: &str) -> Tree {
    let opened = Store::open(dir, NOW).unwrap_or_else(|error| panic!("{what}: {}", error.chain()));
    assert_eq!((opened.issues, opened.notes), (vec![], vec![]), "{what}");
    opened.tree
}

/// Repairs a database; returns its tree afterwards.
fn after_repair(dir: &Path, what: &str) -> Tree {
    repair(dir, what);
    started(dir, what)
}

/// The same for a database that must be rejected before.
fn repaired(dir: &Path, what: &str) -> Tree {
    let error = database::check(&dir.join(DB_FILE)).expect_err(what);
    assert!(matches!(error, StoreError::Refused(_)), "{what}: {error}");
    after_repair(dir, what)
}

/// Changes the bytes of a file.
fn edit(path: &Path, change: impl FnOnce(&mut [u8])) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Asserts that all files and guests of `before` are left.
#[track_caller]
fn assert_nothing_lost(before: &Tree, after: &Tree, what: &str) {
    assert!(contents(after).is_superset(&contents(before)), "{what}");
    assert_eq!(guests(after), guests(before), "{what}");
}

/// Copies a database to its backup directory, as `config-7.db`.
fn back_up(path: &Path) {
    let folder = database::backup_folder(path).unwrap();
    database::copy(path, &folder.join("config-7.db")).unwrap();
}

#[test]
fn repair_loses_no_file_and_no_guest() {
    let samples = [
        "DELETE FROM tree WHERE inode = 0",
        "UPDATE tree SET version = 3 WHERE inode = 0",
        "UPDATE tree SET name = 'x', data = 'text' WHERE inode = 0",
        // A duplicate directory: empty, or with some of its guests.
        "INSERT INTO tree SELECT 1, parent, version, writer, mtime, type, name, data FROM tree \
         WHERE inode = $nodes/n1/qemu-server",
        "INSERT INTO tree SELECT 1, parent, version, writer, mtime, type, name, data FROM tree \
         WHERE inode = $nodes/n1/qemu-server ; UPDATE tree SET parent = 1 WHERE name IN \
         ('100.conf', '105.conf')",
        "INSERT INTO tree SELECT 1, parent, version, writer, mtime, type, name, data FROM tree \
         WHERE inode = $nodes/n2 ; UPDATE tree SET parent = 1 WHERE inode = $nodes/n2/lxc",
        // A missing directory.
        "DELETE FROM tree WHERE inode = $nodes/n1/qemu-server",
        "DELETE FROM tree WHERE inode = $nodes/n2/lxc",
        "DELETE FROM tree WHERE inode IN ( $nodes/n1/lxc, $nodes/n1/qemu-server )",
        "DELETE FROM tree WHERE inode = $nodes/n1",
        "DELETE FROM tree WHERE inode = $nodes",
        "DELETE FROM tree WHERE inode IN ( $nodes, $nodes/n1 )",
        "DELETE FROM tree WHERE inode = $priv",
        "DELETE FROM tree WHERE inode = $ha",
        // A directory that is its own ancestor.
        "UPDATE tree SET parent = $nodes/n1 WHERE inode = $nodes",
        "UPDATE tree SET parent = $nodes/n2/qemu-server WHERE inode = $nodes",
        "UPDATE tree SET parent = $nodes/n1/qemu-server WHERE inode = $nodes/n1/qemu-server",
        "UPDATE tree SET parent = $nodes/n2/lxc WHERE inode = $nodes/n2",
        // Rows with missing or impossible values.
        "UPDATE tree SET type = 8, data = 'text' WHERE inode = $nodes/n1/qemu-server",
        "UPDATE tree SET type = 8, data = 'text', name = '' WHERE inode = $nodes/n1/lxc",
        "UPDATE tree SET type = 5 WHERE name = 'storage.cfg'",
        "UPDATE tree SET type = 5 WHERE inode = $nodes/n1",
        "UPDATE tree SET data = 'text' WHERE inode = $nodes/n2/lxc",
        "UPDATE tree SET type = 4 WHERE name = 'storage.cfg'",
        "UPDATE tree SET name = '' WHERE name = 'storage.cfg'",
        "UPDATE tree SET name = '..' WHERE name = 'storage.cfg'",
        "UPDATE tree SET name = 'a/b' WHERE name = 'storage.cfg'",
        "UPDATE tree SET name = 'local' WHERE name = 'storage.cfg'",
        "UPDATE tree SET name = 'storage.cfg' WHERE name = 'shadow.cfg' ; \
         UPDATE tree SET parent = 0 WHERE name = 'storage.cfg'",
        "UPDATE tree SET inode = 99999 WHERE name = 'storage.cfg'",
        "UPDATE tree SET inode = -5 WHERE name = 'storage.cfg'",
        // Results of earlier repair instructions.
        "UPDATE tree SET parent = 0 WHERE inode = $nodes/n1/qemu-server",
        "INSERT INTO tree SELECT 1, $nodes/n2/lxc, 1, 1, 1, 8, name, 'older' FROM tree WHERE name = \
         '103.conf'",
        "UPDATE tree SET type = 8, data = 'text' WHERE inode = $nodes/n1/openvz",
    ];
    for sql in samples {
        let (dir, path, tree) = damaged(sql);
        let before = fs::read(&path).unwrap();
        let said = repair(dir.path(), sql);
        let after = started(dir.path(), sql);
        assert_nothing_lost(&tree, &after, &format!("{sql}\n{said}"));
        assert!(after.root().version <= tree.root().version, "{sql}\n{said}");
        if sql.contains("'text'") {
            assert!(contents(&after).contains(&b"text"[..]), "{sql}\n{said}");
        }
        let copies = database::backup_folder(&path).unwrap();
        let copy = fs::read_dir(copies).unwrap().next().unwrap().unwrap();
        let kept = fs::read(copy.path().join(DB_FILE)).unwrap();
        assert_eq!(kept, before, "{sql}");
        assert!(repair(dir.path(), sql).contains("needs no repair"), "{sql}");
    }
}

#[test]
fn repair_raises_version_without_free_inodes() {
    let (dir, _, tree) = damaged("UPDATE tree SET version = 1");
    let after = repaired(dir.path(), "low version");
    assert_nothing_lost(&tree, &after, "low version");
}

#[test]
fn repair_uses_names_of_older_copies() {
    let (dir, path, tree) = damaged(
        "UPDATE tree SET name = 'odd' WHERE inode = $ha ; DELETE FROM tree WHERE inode = $priv/lock",
    );
    back_up(&path);
    let conn = Connection::open(&path).unwrap();
    conn.execute("DELETE FROM tree WHERE name = 'odd'", [])
        .unwrap();
    drop(conn);
    let after = after_repair(dir.path(), "copy");
    assert!(after.find(b"odd/resources.cfg").is_some());
    assert_eq!(contents(&after), contents(&tree));
}

#[test]
fn repair_without_directories_keeps_guests() {
    let (dir, _, tree) = damaged("DELETE FROM tree WHERE type = 4");
    let said = repair(dir.path(), "directories");
    let after = started(dir.path(), "directories");
    assert!(contents(&after).is_superset(&contents(&tree)), "{said}");
    let ids = |tree: &Tree| tree.guests().iter().map(|(id, _)| id).collect::<Vec<_>>();
    assert_eq!(ids(&after), ids(&tree), "{said}");
}

/// Offsets of the pages of one type, which the first byte determines.
fn pages_of_kind(bytes: &[u8], kind: u8) -> Vec<usize> {
    let pages = bytes.chunks(1024).enumerate().skip(1);
    pages
        .filter(|(_, page)| page[0] == kind)
        .map(|(at, _)| at * 1024)
        .collect()
}

#[test]
fn repair_reads_around_damaged_pages() {
    let (dir, path, tree) = intact();
    let good = fs::read(&path).unwrap();
    let inner = pages_of_kind(&good, 5)[0];
    let leaf = pages_of_kind(&good, 13)[2];
    // If only links to the rows are damaged, nothing is lost.
    for (at, len, what) in [
        (0, 1024, "first page"),
        (16, 4, "size of pages"),
        (inner, 1024, "inner page"),
        (leaf, 8, "head of a leaf"),
    ] {
        let mut bad = good.clone();
        bad[at..at + len].fill(0);
        fs::write(&path, bad).unwrap();
        assert_nothing_lost(&tree, &repaired(dir.path(), what), what);
    }
    // A destroyed leaf loses its own rows, and no others.
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(DB_FILE);
    let mut bad = good.clone();
    bad[leaf..leaf + 1024].fill(0);
    fs::write(&path, &bad).unwrap();
    let after = after_repair(dir.path(), "leaf");
    let lost = contents(&tree).difference(&contents(&after)).count();
    assert!((1..15).contains(&lost), "{lost}");

    // Unless a backup contains them.
    let folder = database::backup_folder(&path).unwrap();
    fs::write(folder.join("config-9999999999.db"), &good).unwrap();
    fs::write(&path, bad).unwrap();
    let after = after_repair(dir.path(), "leaf and backup");
    assert!(contents(&after).is_superset(&contents(&tree)));
}

#[test]
fn repair_brings_no_deleted_file_back() {
    let (dir, path, _) = damaged("DELETE FROM tree WHERE name LIKE '10%.conf'");
    // A wrong count of free bytes in a leaf makes SQLite report damage.
    edit(&path, |bytes| bytes[pages_of_kind(bytes, 13)[2] + 7] = 200);
    database::check(&path).unwrap_err();
    let after = after_repair(dir.path(), "deleted");
    assert!(after.find(b"nodes/n1/qemu-server/104.conf").is_none());
    assert!(after.find(b"nodes/n1/qemu-server/112.conf").is_some());
}

#[test]
fn repair_of_empty_database_takes_newest_backup() {
    let (dir, path, tree) = intact();
    let folder = database::backup_folder(&path).unwrap();
    back_up(&path);
    fs::write(folder.join("config-8.db"), "no database").unwrap();
    fs::write(&path, "").unwrap();
    let said = repair(dir.path(), "backup");
    assert!(said.contains("config-7.db"), "{said}");
    assert_eq!(started(dir.path(), "backup"), tree);

    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(DB_FILE), "no database").unwrap();
    let (error, _) = try_repair(dir.path()).unwrap_err();
    assert!(error.to_string().contains("pmxcfs restore"), "{error}");
    assert_eq!(fs::read(dir.path().join(DB_FILE)).unwrap(), b"no database");
}

#[test]
fn repair_of_missing_database_names_backup() {
    let (dir, path, _) = intact();
    back_up(&path);
    fs::remove_file(&path).unwrap();
    let said = repair(dir.path(), "missing");
    assert!(said.contains("config-7.db"), "{said}");
}

/// Files of a database after the daemon was killed, with a log that is not empty.
fn killed(tree: &Tree) -> (TempDir, Tree) {
    let (running, left) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    database::write_tree(&running.path().join(DB_FILE), tree).unwrap();
    let mut last = None;
    // All but the last exit cleanly; the last is killed.
    for name in ["early", "later", "late"] {
        drop(last.take());
        let mut opened = Store::open(running.path(), NOW).unwrap();
        let ops = new_file(name, name.repeat(1000));
        for change in apply_all(&mut opened.tree, STAMP, &ops) {
            opened.store.commit(&[change]).unwrap();
        }
        last = Some(opened);
    }
    let opened = last.unwrap();
    for item in fs::read_dir(running.path()).unwrap() {
        let from: PathBuf = item.unwrap().path();
        fs::copy(&from, left.path().join(from.file_name().unwrap())).unwrap();
    }
    (left, opened.tree)
}

#[test]
fn repair_never_mixes_wal_with_backup() {
    let tree = sample();
    let (dir, last) = killed(&tree);
    assert_eq!(started(dir.path(), "crash"), last);

    let mut older = tree.clone();
    apply_all(&mut older, STAMP, &[delete("storage.cfg")]);
    for way in ["rewritten", "vacuumed", "older state", "no record"] {
        let (dir, _) = killed(&tree);
        let path = dir.path().join(DB_FILE);
        let backup = dir.path().join("backup.db");
        match way {
            "rewritten" => database::write_tree(&backup, &older).unwrap(),
            "no record" => {
                // As after a crash of an older release.
                fs::remove_file(dir.path().join(".config.db-state")).unwrap();
                database::write_tree(&backup, &older).unwrap();
            }
            "vacuumed" => database::copy(&path, &backup).unwrap(),
            _ => {
                // As left by a clean exit of the daemon.
                let other = tempfile::tempdir().unwrap();
                database::write_tree(&other.path().join(DB_FILE), &older).unwrap();
                let opened = Store::open(other.path(), NOW).unwrap();
                opened.store.close().unwrap();
                fs::copy(other.path().join(DB_FILE), &backup).unwrap();
            }
        }
        let wanted = database::check(&backup).unwrap().tree;
        // Like `cp`, this writes to the existing file.
        fs::write(&path, fs::read(&backup).unwrap()).unwrap();
        let error = Store::open(dir.path(), NOW).map(|_| ()).unwrap_err();
        assert!(
            error.to_string().contains("replaced after a crash"),
            "{way}: {error}"
        );
        // Reading and copying ignore the log like the repair.
        let database = Database::new(Some(&path));
        let shown = inspect::tree(&database).unwrap();
        assert_eq!(contents(&shown), contents(&wanted), "{way}");
        let copy = dir.path().join("copy.db");
        database::copy(&path, &copy).unwrap();
        assert_eq!(database::check(&copy).unwrap().tree, wanted, "{way}");
        let said = repair(dir.path(), way);
        assert_eq!(started(dir.path(), way), wanted, "{way}\n{said}");
        let kept = fs::read_dir(database::backup_folder(&path).unwrap()).unwrap();
        let kept = kept.map(|item| item.unwrap().path().join("config.db-wal"));
        assert!(kept.into_iter().any(|log| log.exists()), "{way}");
    }
}

#[test]
fn repair_reads_log_without_its_database() {
    let running = tempfile::tempdir().unwrap();
    let tree = sample();
    let mut opened = Store::open(running.path(), NOW).unwrap();
    opened.store.replace(&opened.tree, &tree).unwrap();
    for is_there in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let log = "config.db-wal";
        fs::copy(running.path().join(log), dir.path().join(log)).unwrap();
        if is_there {
            fs::write(dir.path().join(DB_FILE), "").unwrap();
        }
        let error = Store::open(dir.path(), NOW).map(|_| ()).unwrap_err();
        assert!(matches!(error, StoreError::Refused(_)), "{error}");
        let said = repair(dir.path(), "log");
        assert_eq!(
            started(dir.path(), "log").entries(),
            tree.entries(),
            "{said}"
        );
    }
}

#[test]
fn repair_finishes_interrupted_one_first() {
    let (dir, _, tree) = damaged(
        "DELETE FROM tree WHERE name = '100.conf' ; UPDATE tree SET type = 5 WHERE name = 'ha'",
    );
    // The log of the old database is gone, and the new one is ready.
    database::write_tree(&dir.path().join("config.db-next"), &tree).unwrap();
    repair(dir.path(), "interrupted");
    assert_eq!(started(dir.path(), "interrupted"), tree);
}

/// If the cost were quadratic in the damage, this test would take minutes.
#[test]
fn repair_cost_grows_with_damage() {
    let numbers =
        "WITH RECURSIVE n(i) AS (SELECT 1000 UNION ALL SELECT i + 1 FROM n WHERE i < 10999)";
    let (dir, _, tree) = damaged(&format!(
        "INSERT INTO tree {numbers} SELECT i, iif(i = 1000, 10999, i - 1), i, 0, 1, 4, 'ring', NULL FROM n; \
         INSERT INTO tree {numbers} SELECT i + 20000, 0, i + 20000, 0, 1, 8, '..', i FROM n; \
         INSERT INTO tree {numbers} SELECT i + 40000, 0, i + 40000, 0, 1, 8, 'same', i FROM n; \
         INSERT INTO tree {numbers} SELECT i + 60000, i + 80000, i + 60000, 0, 1, 8, 'lost', i FROM n; \
         UPDATE tree SET version = 200000 WHERE inode = 0"
    ));
    let after = after_repair(dir.path(), "much");
    // Directories were created for entries that had lost theirs.
    assert!(after.entries().len() >= 50_000 + tree.entries().len());
}
