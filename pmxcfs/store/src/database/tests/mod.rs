//! Tests of the store, and their shared helpers.

mod failed_syncs;
mod faults;
mod random;
mod scrubs;
mod slow_disk;
mod syncs;
mod timer;
mod verdicts;

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
};

use tempfile::TempDir;

use super::*;
use crate::test_support::*;

const NOW: u32 = 1_700_000_000;
const STAMP: Stamp = stamp(3, 1_700_000_100);

fn open(dir: &Path) -> Opened {
    Store::open(dir, NOW).unwrap_or_else(|error| panic!("{}", error.chain()))
}

fn apply(tree: &mut Tree, op: &Op) -> Change {
    apply_all(tree, STAMP, std::slice::from_ref(op)).remove(0)
}

/// Applies operations and commits each one.
fn run(opened: &mut Opened, ops: &[Op]) {
    for op in ops {
        let change = apply(&mut opened.tree, op);
        opened.store.commit(&[change]).unwrap();
    }
}

/// A new database with these changes.
fn filled(ops: &[Op]) -> (TempDir, Opened) {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = open(dir.path());
    run(&mut opened, ops);
    (dir, opened)
}

/// Closes a database and opens it again.
fn reopen(store: Store) -> Opened {
    let dir = store.path.parent().unwrap().to_owned();
    store.close().unwrap();
    open(&dir)
}

/// Opens the database as another program does.
fn other_connection(dir: &TempDir) -> Connection {
    Connection::open(dir.path().join(DB_FILE)).unwrap()
}

/// The result of a query for one number.
fn number(conn: &Connection, sql: &str) -> i64 {
    conn.query_row(sql, [], |row| row.get(0)).unwrap()
}

/// The first column of the result of a query.
fn texts(conn: &Connection, sql: &str) -> Vec<String> {
    let mut statement = conn.prepare(sql).unwrap();
    let rows = statement.query_map([], |row| row.get(0)).unwrap();
    rows.map(Result::unwrap).collect()
}

/// Operations that create a small tree.
fn sample() -> Vec<Op> {
    vec![
        mkdir("nodes"),
        mkdir("nodes/n1"),
        mkdir("nodes/n1/qemu-server"),
        create("nodes/n1/qemu-server/100.conf"),
        put("nodes/n1/qemu-server/100.conf", "memory: 512\n"),
        create("empty"),
        create("big"),
        put("big", vec![7; 30_000]),
    ]
}

/// Rows as text: all columns, but only the length of the data.
fn rows_as_text(path: &Path) -> String {
    let conn = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
    let sql = "SELECT inode||' '||parent||' '||version||' '||writer||' '||mtime||' '||type||' '\
               ||lower(hex(name))||' '||coalesce(length(data),0) FROM tree ORDER BY inode";
    texts(&conn, sql).join("\n") + "\n"
}

fn vector(name: &str) -> PathBuf {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/vectors/config-db");
    Path::new(folder).join(name)
}

/// Copies the database and its log, as a crash would leave them.
fn crash_copy(from: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for name in ["config.db", "config.db-wal"] {
        fs::copy(from.join(name), copy.path().join(name)).unwrap();
    }
    copy
}

#[test]
fn new_database_has_only_version_row() {
    let (dir, opened) = filled(&[]);
    assert!(opened.fresh);
    assert_eq!(opened.tree, Tree::new());
    let path = dir.path().join(DB_FILE);
    let row = format!("0 0 1 0 {NOW} 8 5f5f76657273696f6e5f5f 0\n");
    assert_eq!(rows_as_text(&path), row);
    for name in ["config.db", "config.db-wal", "config.db-shm"] {
        let meta = fs::metadata(dir.path().join(name)).unwrap();
        assert_eq!(meta.permissions().mode() & 0o777, 0o600, "{name}");
    }
    opened.store.close().unwrap();
    assert!(!dir.path().join("config.db-wal").exists());
    let again = open(dir.path());
    assert!(!again.fresh);
    assert_eq!(again.tree.root().mtime, NOW);
    let get = |name| number(&again.store.conn, &format!("PRAGMA {name}"));
    assert_eq!(get("page_size"), 1024);
    assert_eq!(get("user_version"), 0);
    assert_eq!(get("application_id"), 0);
    assert_eq!(get("synchronous"), 1);
}

#[test]
fn open_mode_of_database_is_restricted() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).store.close().unwrap();
    let path = dir.path().join(DB_FILE);
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    open(dir.path());
    let mode = fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn symlinked_database_is_used_in_place() {
    let dir = tempfile::tempdir().unwrap();
    let place = tempfile::tempdir().unwrap();
    let target = place.path().join("other-name.db");
    fs::write(&target, "").unwrap();
    std::os::unix::fs::symlink(&target, dir.path().join(DB_FILE)).unwrap();
    let mut opened = open(dir.path());
    run(&mut opened, &[create("f")]);
    opened.store.sync().unwrap();
    assert!(place.path().join("other-name.db-wal").exists());
    opened.store.close().unwrap();
    assert_eq!(open(dir.path()).tree, opened.tree);
}

#[test]
fn record_follows_each_restart_of_log() {
    let (dir, opened) = filled(&[create("a")]);
    let (path, syncer) = (opened.store.path.clone(), opened.store.syncer());
    let mut storage = SqliteStorage::new(opened.store, dir.path().join("backup"));
    let (mut tree, mut salts) = (opened.tree, BTreeSet::new());
    for mode in ["PASSIVE", "RESTART", "TRUNCATE"] {
        let sql = format!("PRAGMA wal_checkpoint({mode})");
        (other_connection(&dir).query_row(&sql, [], |_| Ok(()))).unwrap();
        let change = apply(&mut tree, &create(mode));
        pmxcfs_core::dcdb::Storage::commit(&mut storage, &[change]).unwrap();
        let salt = raw::pages::log_salt(&syncer.log().file).unwrap().unwrap();
        assert!(salts.insert(salt), "{mode}");
        assert_eq!(syncer.log().index.usage().unwrap().salt, salt, "{mode}");
        let record = fs::read_to_string(record::path_of(&path)).unwrap();
        assert!(record.contains(&format!("\nlog {salt:x}\n")), "{mode}");
    }
}

#[test]
fn changes_survive_restart() {
    let (dir, opened) = filled(&sample());
    opened.store.sync().unwrap();
    let crashed = crash_copy(dir.path());
    opened.store.close().unwrap();
    for folder in [crashed.path(), dir.path()] {
        let again = open(folder);
        assert_eq!(again.tree, opened.tree);
        assert_eq!(again.tree.checksum(), opened.tree.checksum());
        assert_eq!(again.issues, []);
        assert_eq!(again.notes, []);
    }
}

#[test]
fn batch_writes_each_row_once() {
    let (_dir, mut opened) = filled(&[]);
    let mut changes = apply_all(&mut opened.tree, STAMP, &sample());
    changes.push(apply(&mut opened.tree, &delete("empty")));
    let before = opened.store.conn.total_changes();
    opened.store.commit(&changes).unwrap();
    // Five entries and the version row; the deleted entry was never written.
    assert_eq!(opened.store.conn.total_changes() - before, 6);
    opened.store.commit(&[]).unwrap();
    assert_eq!(reopen(opened.store).tree, opened.tree);
}

#[test]
fn small_change_writes_two_pages_at_most() {
    let (_dir, mut opened) = filled(&[]);
    let files: Vec<_> = (0..100).map(|i| format!("file{i}")).collect();
    for file in &files {
        run(&mut opened, &[create(file), put(file, vec![b'x'; 300])]);
    }
    let log = sidecar(&opened.store.path, "-wal");
    let size = || fs::metadata(&log).unwrap().len();
    for file in files.iter().step_by(7) {
        let before = size();
        run(&mut opened, &[put(file, vec![b'y'; 300])]);
        assert!(size() - before <= 2 * (1024 + 24), "{}", size() - before);
    }
}

#[test]
fn rename_deletes_replaced_file() {
    let (_dir, opened) = filled(&[create("a"), create("b"), rename("a", "b")]);
    let again = reopen(opened.store);
    assert_eq!(again.tree, opened.tree);
    assert_eq!(again.tree.entries().len(), 1);
}

#[test]
fn database_of_upstream_loads_identically() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(DB_FILE);
    fs::copy(vector("original.db"), &path).unwrap();
    let opened = open(dir.path());
    assert!(!opened.fresh);
    assert_eq!(opened.issues, []);
    assert_eq!(opened.notes, []);
    let checksum = fs::read_to_string(vector("original.checksum.txt")).unwrap();
    assert_eq!(hex(&opened.tree.checksum()), checksum.trim());
    let rows = fs::read_to_string(vector("original.rows.txt")).unwrap();
    assert_eq!(rows_as_text(&path), rows);
    // It keeps its page size.
    assert_eq!(number(&opened.store.conn, "PRAGMA page_size"), 4096);
}

#[test]
fn schema_matches_upstream() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).store.close().unwrap();
    let declared = |path: &Path| -> Vec<String> {
        let conn = Connection::open(path).unwrap();
        let sql = "SELECT sql FROM sqlite_schema ORDER BY name";
        let squeezed = |sql: String| sql.split_whitespace().collect::<Vec<_>>().join(" ");
        let rows = texts(&conn, sql).into_iter();
        rows.map(|sql| squeezed(sql).replace("( ", "(")).collect()
    };
    assert_eq!(
        declared(&dir.path().join(DB_FILE)),
        declared(&vector("original.db"))
    );
}

#[test]
fn first_configuration_is_imported_at_version_three() {
    let (_dir, mut opened) = filled(&[create("cluster-id"), put("cluster-id", "id")]);
    let conf = bytes("totem {\n  version: 2\n}\n");
    opened
        .store
        .import_conf(&mut opened.tree, &conf, NOW)
        .unwrap();
    let entry = opened.tree.find(b"corosync.conf").unwrap();
    assert_eq!((entry.inode, entry.version, entry.writer), (Inode(2), 3, 0));
    assert_eq!(opened.tree.root().version, 3);
    assert_eq!(reopen(opened.store).tree, opened.tree);
}

#[test]
fn oversized_configuration_is_not_imported() {
    let (_dir, mut opened) = filled(&[]);
    let conf = Bytes::from(vec![b'#'; (1 << 20) + 1]);
    let error = opened.store.import_conf(&mut opened.tree, &conf, NOW);
    assert!(matches!(error, Err(StoreError::Import { .. })));
    assert_eq!(opened.tree, Tree::new());
    assert_eq!(reopen(opened.store).tree.entries().len(), 0);
}

#[test]
fn sparse_file_survives_restart() {
    let (dir, opened) = filled(&[create("f"), truncate("f", 5), create("g"), truncate("g", 6)]);
    assert_eq!(opened.tree.find(b"f").unwrap().content, Content::Sparse(5));
    let mut opened = reopen(opened.store);
    assert_eq!(opened.tree.find(b"f").unwrap().content, Content::Sparse(5));
    // Other implementations see an empty file.
    assert!(rows_as_text(&dir.path().join(DB_FILE)).contains(" 8 66 0\n"));

    run(&mut opened, &[put("f", "real"), delete("g")]);
    let left = number(&opened.store.conn, "SELECT count(*) FROM pmxcfs_hollow");
    assert_eq!(left, 0);
    assert_eq!(reopen(opened.store).tree, opened.tree);
}

#[test]
fn stale_sparse_size_is_ignored() {
    let (dir, opened) = filled(&[create("f"), truncate("f", 5)]);
    opened.store.close().unwrap();
    let conn = other_connection(&dir);
    conn.execute("UPDATE tree SET version = 4", []).unwrap();
    drop(conn);
    let opened = open(dir.path());
    assert_eq!(opened.tree.find(b"f").unwrap().size(), 0);
}

#[test]
fn transfer_copies_rows_of_leader() {
    let (dir, mut opened) = filled(&sample());
    let old = opened.tree.clone();

    let mut leader = old.clone();
    let ops = [
        delete("big"),
        put("empty", "x"),
        mkdir("more"),
        create("more/hollow"),
        truncate("more/hollow", 9),
    ];
    apply_all(&mut leader, STAMP, &ops);
    opened.store.replace(&old, &leader).unwrap();
    let path = dir.path().join(DB_FILE);
    assert!(rows_as_text(&path).starts_with("0 0 14 3 1700000100 4 "));
    let change = apply(&mut leader, &put("empty", "y"));
    opened.store.commit(&[change]).unwrap();
    let again = reopen(opened.store);
    assert_eq!(again.tree, leader);
    assert_eq!(again.tree.checksum(), leader.checksum());
}

#[test]
fn transfer_corrects_rows_changed_by_others() {
    let (dir, mut opened) = filled(&sample());
    let other = other_connection(&dir);
    other
        .execute("UPDATE tree SET mtime = 1 WHERE name = 'nodes'", [])
        .unwrap();
    let mut leader = opened.tree.clone();
    apply(&mut leader, &create("new"));
    opened.store.replace(&opened.tree, &leader).unwrap();
    opened.store.close().unwrap();
    drop(other);
    assert_eq!(open(dir.path()).tree, leader);
}

#[test]
fn transfer_accepts_trees_upstream_rejects() {
    let (_dir, mut opened) = filled(&sample());
    // Members can reach this state: a file in place of the guest directory.
    let mut leader = opened.tree.clone();
    apply(&mut leader, &mkdir("nodes/n2"));
    apply(&mut leader, &create("nodes/n2/lxc"));
    opened.store.replace(&opened.tree, &leader).unwrap();
    assert_eq!(reopen(opened.store).tree, leader);
}

#[test]
fn backups_are_complete_private_and_rotated() {
    let (dir, mut opened) = filled(&sample());
    let folder = dir.path().join("backup");
    fs::create_dir(&folder).unwrap();
    let foreign = folder.join("config-1.sql.gz");
    fs::write(&foreign, "").unwrap();
    let wanted = opened.store.backup(&folder, 8, None).unwrap();
    let copies: Vec<_> = [9, 10, 11]
        .map(|now| opened.store.backup(&folder, now, Some(2)).unwrap())
        .into();
    assert!(!copies[0].exists());
    assert!(copies[1].exists() && foreign.exists() && wanted.exists());
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 4);
    let mode = fs::metadata(&copies[2]).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(check(&copies[2]).unwrap().tree, opened.tree);
    // The clock was set back: this copy is the newest all the same.
    assert!(opened.store.backup(&folder, 5, Some(2)).unwrap().exists());
    run(&mut opened, &[create("still-works")]);
}

#[test]
fn safety_copies_are_rotated_and_others_stay() {
    let (dir, opened) = filled(&sample());
    let (folder, tree) = (dir.path().join("backup"), opened.tree.clone());
    let requested = opened.store.backup(&folder, 1, None).unwrap();
    for now in 2..14 {
        let copy = new_backup(&folder, now);
        fs::write(&copy, "").unwrap();
        rotate_safety_copies(&copy).unwrap();
        let replaced = folder.join(format!("replaced-{now}"));
        fs::create_dir(&replaced).unwrap();
        fs::write(replaced.join(if now == 2 { "notes" } else { DB_FILE }), "").unwrap();
    }
    opened.store.close().unwrap();
    // The clock was set back.
    let kept = install(&dir.path().join(DB_FILE), 0, |new| write_tree(new, &tree));
    assert!(requested.exists() && kept.unwrap().unwrap().exists());
    let exist = |names: [&str; 3]| names.map(|name| folder.join(name).exists());
    assert_eq!(
        exist(["config-3.db", "config-3.db.rotated", "config-4.db"]),
        [false, false, true]
    );
    assert_eq!(
        exist(["replaced-2/notes", "replaced-4", "replaced-5"]),
        [true, false, true]
    );
}

#[test]
fn backups_of_one_second_are_all_kept() {
    let (dir, mut opened) = filled(&[]);
    let folder = dir.path().join("backup");
    for keep in [None, Some(10)] {
        let mut states = Vec::new();
        for name in ["a", "b", "c"].map(|name| format!("{name}{}", keep.is_some())) {
            let copy = opened.store.backup(&folder, 8, keep).unwrap();
            states.push((copy, opened.tree.clone()));
            run(&mut opened, &[create(&name)]);
        }
        for (copy, tree) in states {
            assert_eq!(check(&copy).unwrap().tree.entries(), tree.entries());
        }
    }
    assert_eq!(backup::newest(&folder).unwrap().len(), 6);
}

#[test]
fn current_directory_can_be_synced() {
    files::sync_name(Path::new("name")).unwrap();
}

#[test]
fn database_is_readable_by_other_programs() {
    let (dir, mut opened) = filled(&sample());
    let before = rows_as_text(&dir.path().join(DB_FILE));
    run(&mut opened, &[create("one-more")]);
    assert_ne!(rows_as_text(&dir.path().join(DB_FILE)), before);
    assert_eq!(opened.store.reload().unwrap(), opened.tree);
}

/// Number of write calls of this thread.
fn write_calls() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    let calls = counters
        .lines()
        .find_map(|line| line.strip_prefix("syscw: "));
    calls.unwrap().parse().unwrap()
}

/// Fails if SQLite writes its log in a way that `wal_vfs` does not expect.
#[test]
fn commit_of_many_pages_is_one_write() {
    let (dir, mut opened) = filled(&[]);
    let other = other_connection(&dir);
    for (round, len) in [20_000, 1, 100_000].into_iter().enumerate() {
        let name = format!("f{round}");
        let changes = apply_all(&mut opened.tree, STAMP, &new_file(&name, vec![7; len]));
        let batch = Batch::new(&changes).unwrap();
        let before = write_calls();
        let write = |writer: &mut RowWriter<'_>, _: &Path| batch.write(writer).map(Ok);
        opened.store.transaction("write to", write).unwrap();
        // The first transaction also begins the log.
        let calls = write_calls() - before;
        assert_eq!(calls, if round == 0 { 2 } else { 1 });
        let query = "SELECT length(data) FROM tree WHERE name = ?1";
        let stored: i64 = other.query_row(query, [&name], |row| row.get(0)).unwrap();
        assert_eq!(usize::try_from(stored), Ok(len));
    }
}

#[test]
fn probe_writes_but_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(dir.path(), 77).unwrap().store;
    let log = sidecar(store.path(), "-wal");
    let (root, before) = (
        store.reload().unwrap().root(),
        log.metadata().unwrap().len(),
    );
    store.probe().unwrap();
    assert!(log.metadata().unwrap().len() > before);
    assert_eq!(store.reload().unwrap().root(), root);
}

/// The tests of the core merge these, but read them without the store.
#[test]
fn released_databases_open_with_their_ledger() {
    for name in ["cluster.db", "returning.db", "stayed.db", "departed.db"] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(DB_FILE);
        fs::copy(vector(name), &path).unwrap();
        assert!(!readable_ledger(&path).is_empty(), "{name}");
        let tree = Store::open(dir.path(), NOW).unwrap().tree;
        assert!(tree.file(b"motd").is_some(), "{name}");
    }
}
