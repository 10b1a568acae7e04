//! Which databases load and which are rejected; rejected ones stay unchanged.

use std::collections::BTreeMap;

use pmxcfs_core::memdb::{LoadProblem, TreeHasher};

use super::*;

const UNCHECKED: &str = "CREATE TABLE tree (inode INTEGER PRIMARY KEY NOT NULL, parent, version, \
     writer, mtime, type, name, data)";

/// A database that these statements create.
fn created_by(sql: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    other_connection(&dir).execute_batch(sql).unwrap();
    dir
}

/// A database with a version row at 50 and the rows that `sql` adds.
fn database(table: &str, sql: &str) -> TempDir {
    let version_row = "INSERT INTO tree VALUES (0, 0, 50, 2, 60, 8, '__version__', NULL)";
    created_by(&format!("{table}; {version_row}; {sql}"))
}

fn changed_by(sql: &str) -> TempDir {
    database(schema::CREATE_TREE, sql)
}

/// A database with these rows: inode, parent, version, writer, mtime, type, name and data.
fn with_rows(rows: &[&str]) -> TempDir {
    changed_by(&format!("INSERT INTO tree VALUES ({})", rows.join("), (")))
}

/// All files of a directory except the scratch index of a log.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|item| item.unwrap().path());
    paths
        .filter(|path| path.is_file() && path.extension().is_none_or(|name| name != "db-shm"))
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

/// Opens a database that must be rejected; its files must not change.
fn refused(dir: &TempDir) -> Vec<Problem> {
    let dir = dir.path();
    let before = contents(dir);
    let error = Store::open(dir, NOW).map(|_| ()).unwrap_err();
    assert!(error.is_corrupt(), "{error}");
    let StoreError::Refused(refusal) = error else {
        panic!("{}", error.chain());
    };
    assert!(contents(dir) == before, "a refused database was changed");
    let text = refusal.to_string();
    assert!(text.contains("other nodes send"), "{text}");
    refusal.problems
}

#[test]
fn empty_file_is_new_database() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(DB_FILE), "").unwrap();
    assert!(open(dir.path()).fresh);
}

#[test]
fn interrupted_creation_is_new_database() {
    let dir = created_by("PRAGMA journal_mode = WAL");
    assert!(fs::metadata(dir.path().join(DB_FILE)).unwrap().len() > 0);
    assert!(open(dir.path()).fresh);
    assert!(!open(dir.path()).fresh);
}

#[test]
fn empty_file_with_wal_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(DB_FILE), "").unwrap();
    fs::write(dir.path().join("config.db-wal"), "frames").unwrap();
    assert_eq!(refused(&dir), [Problem::LogWithoutDatabase(6)]);
}

#[test]
fn version_is_derived_from_rows() {
    let rows = "INSERT INTO tree VALUES (11, 0, 12, 1, 1, 4, 'd', NULL)";
    for (sql, stored) in [
        ("DELETE FROM tree", None),
        ("UPDATE tree SET version = 0", Some(0)),
        ("UPDATE tree SET version = 10", Some(10)),
    ] {
        let dir = changed_by(&format!("{sql} WHERE inode = 0; {rows}"));
        let mut opened = open(dir.path());
        assert_eq!(opened.tree.root().version, 12, "{sql}");
        assert_eq!(opened.notes, [Note::Version { stored, used: 12 }]);
        run(&mut opened, &[create("new")]);
        assert_eq!(opened.tree.find(b"new").unwrap().inode, Inode(13));
        assert!(opened.tree.find(b"d").is_some());
        drop(opened);
        assert_eq!(open(dir.path()).notes, []);
    }
}

/// A tree with a version far above all others would replace them.
#[test]
fn damaged_version_of_entry_is_not_used() {
    let dir = with_rows(&["9, 0, 12 + (1 << 40), 1, 1, 4, 'd', NULL"]);
    let mut opened = open(dir.path());
    assert_eq!(opened.tree.root().version, 50);
    assert_eq!(opened.notes, [Note::Ahead(12 + (1 << 40))]);
    run(&mut opened, &[create("new")]);
    assert_eq!(opened.tree.find(b"new").unwrap().inode, Inode(51));
}

#[test]
fn emptied_database_is_rejected() {
    let blank = |dir: &Path, sql: &str| {
        for name in ["config.db", "config.db-wal", "config.db-shm"] {
            drop(fs::remove_file(dir.join(name)));
        }
        fs::write(dir.join(DB_FILE), "").unwrap();
        let conn = Connection::open(dir.join(DB_FILE)).unwrap();
        conn.execute_batch(sql).unwrap();
    };
    let (dir, opened) = filled(&sample());
    opened.store.close().unwrap();
    for sql in ["", "CREATE TABLE x (y)", schema::CREATE_TREE] {
        blank(dir.path(), sql);
        let problems = refused(&dir);
        assert!(
            matches!(problems[..], [Problem::Emptied(Evidence::Record(_))]),
            "{sql}: {problems:?}"
        );
    }
    // Moving the database away is allowed, as documented.
    fs::remove_file(dir.path().join(DB_FILE)).unwrap();
    let opened = open(dir.path());
    assert!(opened.fresh);
    assert!(matches!(opened.notes[..], [Note::Missing(_)]));
    assert_eq!(reopen(opened.store).notes, []);

    // A node of an older release has no record, but it has backups.
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("backup")).unwrap();
    fs::write(dir.path().join("backup/config-17.sql.gz"), "x").unwrap();
    blank(dir.path(), "");
    let problems = refused(&dir);
    assert!(matches!(
        problems[..],
        [Problem::Emptied(Evidence::Backup(_))]
    ));
    let dir = tempfile::tempdir().unwrap();
    blank(dir.path(), "");
    let options = Options {
        host_conf: Some(vector("original.db")),
        ..Options::default()
    };
    let error = Store::open_with(dir.path(), NOW, options).unwrap_err();
    assert!(error.is_corrupt(), "{error}");
}

#[test]
fn database_that_a_join_has_removed_is_not_missed() {
    let (dir, opened) = filled(&sample());
    opened.store.close().unwrap();
    let conf = dir.path().join("corosync.conf");
    let notes_without_database = || {
        fs::remove_file(dir.path().join(DB_FILE)).unwrap();
        let options = Options {
            host_conf: Some(conf.clone()),
            ..Options::default()
        };
        let opened = Store::open_with(dir.path(), NOW, options).unwrap();
        opened.store.close().unwrap();
        opened.notes
    };
    fs::write(&conf, "").unwrap();
    let dump = dir.path().join("backup/config-17.sql.gz");
    fs::create_dir_all(dir.path().join("backup")).unwrap();
    fs::write(&dump, "x").unwrap();
    assert_eq!(notes_without_database(), []);

    // Long after the join.
    for file in [&conf, &dump] {
        let file = fs::File::open(file).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    assert!(matches!(notes_without_database()[..], [Note::Missing(_)]));
}

#[test]
fn misnamed_version_row_is_rejected() {
    let dir = changed_by("UPDATE tree SET name = 'x'");
    assert!(matches!(refused(&dir)[..], [Problem::VersionRowName(_)]));
}

#[test]
fn rows_without_name_are_rejected() {
    let dir = with_rows(&["9, 0, 9, 1, 1, 4, '', NULL"]);
    assert!(matches!(refused(&dir)[..], [Problem::NoName(_)]));
    let sql = "INSERT INTO tree VALUES (9, 0, 9, 1, 1, 4, NULL, NULL)";
    let dir = database(UNCHECKED, sql);
    assert!(matches!(refused(&dir)[..], [Problem::NoName(_)]));
}

#[test]
fn type_is_read_from_lowest_byte() {
    let dir = with_rows(&["9, 0, 9, 1, 1, 5, 'x', NULL"]);
    assert!(matches!(refused(&dir)[..], [Problem::BadType(_, 5)]));
    let dir = with_rows(&["9, 0, 9, 1, 1, 260, 'x', NULL"]);
    assert!(open(dir.path()).tree.find(b"x").unwrap().is_dir());
    // The type that a transfer gives the version row, and one that is never written.
    let dir = changed_by("UPDATE tree SET type = 4");
    assert_eq!(open(dir.path()).tree.root().version, 50);
    let dir = changed_by("UPDATE tree SET type = 6");
    assert!(matches!(refused(&dir)[..], [Problem::BadType(_, 6)]));
}

#[test]
fn directory_with_data_is_rejected() {
    let dir = with_rows(&["9, 0, 9, 1, 1, 4, 'x', x'00'"]);
    assert!(matches!(
        refused(&dir)[..],
        [Problem::DirectoryWithData(_, 1)]
    ));
    let dir = with_rows(&["9, 0, 9, 1, 1, 4, 'x', x''"]);
    assert!(open(dir.path()).tree.find(b"x").unwrap().is_dir());
}

#[test]
fn missing_parent_is_rejected() {
    let dir = with_rows(&["9, 8, 9, 1, 1, 4, 'x', NULL"]);
    let [Problem::Tree(issue)] = &refused(&dir)[..] else {
        panic!("one problem expected");
    };
    assert_eq!(issue.problem, LoadProblem::MissingParent);
}

#[test]
fn file_as_parent_is_rejected() {
    for rows in [
        ["5, 0, 5, 1, 1, 8, 'f', NULL", "9, 5, 9, 1, 1, 8, 'x', NULL"],
        ["5, 9, 5, 1, 1, 8, 'x', NULL", "9, 0, 9, 1, 1, 8, 'f', NULL"],
    ] {
        assert!(matches!(refused(&with_rows(&rows))[..], [Problem::Tree(_)]));
    }
}

#[test]
fn unreachable_rows_are_rejected() {
    let cycle = [
        "5, 6, 5, 1, 1, 4, 'a', NULL",
        "6, 5, 6, 1, 1, 4, 'b', NULL",
        "7, 6, 7, 1, 1, 4, 'below', NULL",
    ];
    assert_eq!(refused(&with_rows(&cycle)).len(), 2);
    for row in [
        "8, 0, 8, 1, 1, 8, '..', NULL",
        "8, 0, 8, 1, 1, 8, 'x/y', NULL",
        "70, 0, 7, 1, 1, 8, 'ahead', NULL",
        "-1, 0, -2, 1, 1, 8, 'huge', NULL",
    ] {
        assert_eq!(refused(&with_rows(&[row])).len(), 1, "{row}");
    }
}

#[test]
fn duplicate_names_are_rejected_and_guests_reported() {
    let dir = with_rows(&["5, 0, 5, 1, 1, 8, 'f', NULL", "9, 0, 9, 1, 1, 4, 'f', NULL"]);
    let text = refused(&dir)[0].to_string();
    assert!(
        text.contains("inode 9 ") && text.contains("inode 5 "),
        "{text}"
    );
    let dir = with_rows(&[
        "1, 0, 1, 1, 1, 4, 'nodes', NULL",
        "2, 1, 1, 1, 1, 4, 'a', NULL",
        "3, 2, 1, 1, 1, 4, 'lxc', NULL",
        "4, 2, 1, 1, 1, 4, 'qemu-server', NULL",
        "5, 3, 1, 1, 1, 8, '7.conf', NULL",
        "6, 4, 1, 1, 1, 8, '7.conf', NULL",
    ]);
    let opened = open(dir.path());
    assert!(opened.issues[0].to_string().contains("guest 7"));
    assert_eq!(
        opened.tree.guests().iter().count(),
        1,
        "listed once, both files are there"
    );
    assert!(opened.tree.find(b"nodes/a/qemu-server/7.conf").is_some());
}

#[test]
fn file_as_guest_directory_is_reported() {
    let dir = with_rows(&[
        "1, 0, 1, 1, 1, 4, 'nodes', NULL",
        "2, 1, 1, 1, 1, 4, 'a', NULL",
        "3, 2, 1, 1, 1, 8, 'openvz', NULL",
    ]);
    let opened = open(dir.path());
    assert_eq!(opened.issues[0].problem, LoadProblem::GuestFolderIsFile);
    assert!(opened.tree.find(b"nodes/a/openvz").is_some());
}

#[test]
fn odd_but_valid_rows_load() {
    let dir = changed_by(
        "INSERT INTO tree VALUES (7, 0, 7, 1, 1, 8, 'large', zeroblob(2000000)); \
         INSERT INTO tree VALUES (8, 0, 7, 1, 1, 8, 'local', NULL); \
         INSERT INTO tree VALUES (10, 0, 10, -1, 4294967298, 8, 'cut', NULL); \
         INSERT INTO tree VALUES (11, 0, 11, 1, 1, 8, 'text', 'abc'); \
         INSERT INTO tree VALUES (12, 0, 12, 1, 1, 8, 'number', 17); \
         ALTER TABLE tree ADD COLUMN extra TEXT NOT NULL DEFAULT 'd'; \
         CREATE TABLE more (x); CREATE INDEX by_parent ON tree (parent)",
    );
    let mut opened = open(dir.path());
    let tree = &opened.tree;
    let data = |name: &[u8]| tree.child(Inode::ROOT, name).unwrap().data();
    assert_eq!(data(b"large").len(), 2_000_000);
    assert_eq!(data(b"text"), "abc");
    assert_eq!(data(b"number"), "17");
    let cut = tree.find(b"cut").unwrap();
    assert_eq!((cut.writer, cut.mtime), (u32::MAX, 2));
    let problems: Vec<_> = opened.issues.iter().map(|issue| &issue.problem).collect();
    assert_eq!(problems, [&LoadProblem::HiddenName]);
    run(&mut opened, &[create("new"), put("number", "18")]);
    drop(opened.store);
    assert_eq!(open(dir.path()).tree, opened.tree);
}

#[test]
fn text_in_number_columns_is_converted() {
    let row = "(5, '0', '7x', 'x', 1.9, x'38', 42, NULL)";
    let dir = database(UNCHECKED, &format!("INSERT INTO tree VALUES {row}"));
    let opened = open(dir.path());
    let entry = opened.tree.find(b"42").unwrap();
    assert_eq!((entry.version, entry.writer, entry.mtime), (7, 0, 1));
    // Rows that violate the constraints of the table.
    let dir = changed_by(
        "PRAGMA ignore_check_constraints = ON; \
         INSERT INTO tree VALUES (9, 0, 'x', 1, 1, 8, 'f', NULL)",
    );
    let opened = open(dir.path());
    assert_eq!(opened.tree.find(b"f").unwrap().version, 0);
}

#[test]
fn name_ends_at_first_nul() {
    let dir = with_rows(&["9, 0, 9, 1, 1, 8, CAST(x'610062' AS TEXT), NULL"]);
    assert!(open(dir.path()).tree.find(b"a").is_some());
}

#[test]
fn text_encoding_does_not_change_names() {
    let table = format!("PRAGMA encoding = 'UTF-16le'; {}", schema::CREATE_TREE);
    let row = "INSERT INTO tree VALUES (2, 0, 50, 2, 60, 8, 'name', x'ff')";
    let dir = database(&table, row);
    let opened = open(dir.path());
    assert_eq!(opened.tree.find(b"name").unwrap().data(), &b"\xff"[..]);
}

#[test]
fn other_files_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(DB_FILE);
    for content in ["x", "this is not a database, but long enough to be one"] {
        fs::write(&path, content).unwrap();
        assert!(matches!(refused(&dir)[..], [Problem::NotADatabase(_)]));
    }
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    let error = Store::open(dir.path(), NOW).unwrap_err();
    assert!(matches!(error, StoreError::Refused(_)), "{error}");
}

#[test]
fn newer_file_format_is_rejected() {
    let good = fs::read(vector("original.db")).unwrap();
    for at in [18, 19] {
        let dir = tempfile::tempdir().unwrap();
        let mut newer = good.clone();
        newer[at] = 3;
        fs::write(dir.path().join(DB_FILE), newer).unwrap();
        let problems = refused(&dir);
        assert!(matches!(problems[..], [Problem::NotADatabase(_)]));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

#[test]
fn unusable_tables_are_rejected() {
    let all = "parent, version, writer, mtime, type, name, data";
    let schemas = [
        "CREATE TABLE tree (inode INTEGER PRIMARY KEY, parent, name)".to_owned(),
        "CREATE VIEW tree AS SELECT 1 AS inode".to_owned(),
        format!("CREATE TABLE tree (inode, {all})"),
        format!("CREATE TABLE tree (inode INTEGER PRIMARY KEY, {all}, extra NOT NULL)"),
        format!("CREATE TABLE tree (inode, {all}, PRIMARY KEY (inode, parent))"),
        format!(
            "CREATE TABLE tree (inode INTEGER PRIMARY KEY, {all}); CREATE TABLE pmxcfs_hollow (x)"
        ),
    ];
    for schema in schemas {
        let problems = refused(&created_by(&schema));
        assert!(matches!(problems[..], [Problem::Schema(_)]), "{schema}");
    }
}

#[test]
fn check_lists_every_problem() {
    let dir = with_rows(&[
        "5, 0, 5, 1, 1, 9, 'f', NULL",
        "6, 77, 5, 1, 1, 8, 'g', NULL",
        "7, 0, 5, 1, 1, 4, 'h', x'00'",
    ]);
    assert_eq!(refused(&dir).len(), 3);
}

#[test]
fn rejected_database_keeps_its_wal() {
    let (dir, opened) = filled(&sample());
    let sql = "INSERT INTO tree VALUES (99, 98, 9, 1, 1, 4, 'x', NULL)";
    opened.store.conn.execute(sql, []).unwrap();
    let crashed = crash_copy(dir.path());
    refused(&crashed);
    // Again, with the index that the first check has left.
    refused(&crashed);
}

#[test]
fn unfinished_transaction_of_others_is_rolled_back() {
    let dir = changed_by("PRAGMA journal_mode = DELETE; PRAGMA cache_size = 1");
    let conn = other_connection(&dir);
    // With such a small cache, changed pages are written to the file before the commit.
    let sql = "PRAGMA cache_size = 1; BEGIN; UPDATE tree SET version = 9; \
               INSERT INTO tree VALUES (99, 98, 9, 1, 1, 4, 'x', zeroblob(100000))";
    conn.execute_batch(sql).unwrap();
    let crashed = tempfile::tempdir().unwrap();
    for name in ["config.db", "config.db-journal"] {
        fs::copy(dir.path().join(name), crashed.path().join(name)).unwrap();
    }
    let journal = crashed.path().join("config.db-journal");
    assert!(fs::metadata(&journal).unwrap().len() > 512);
    let before = contents(crashed.path());
    let report = check(&crashed.path().join(DB_FILE)).unwrap();
    assert_eq!(report.tree.root().version, 50);
    assert!(contents(crashed.path()) == before);

    // The same journal next to no database, and next to another one.
    let none = tempfile::tempdir().unwrap();
    let other = changed_by(&"UPDATE tree SET version = version + 1;".repeat(9));
    for dir in [&none, &other] {
        fs::copy(&journal, dir.path().join("config.db-journal")).unwrap();
    }
    assert_eq!(open(none.path()).tree.root().version, 1);
    assert_eq!(refused(&other), [Problem::ForeignJournal]);

    assert_eq!(open(crashed.path()).tree.root().version, 50);
}

/// Damage anywhere: no panic, and either a rejection that changes nothing, or a tree.
#[test]
fn check_never_panics_on_damaged_bytes() {
    let good = fs::read(vector("original.db")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(DB_FILE);
    let mut refusals = 0;
    // A small generator, so that the damage is the same in each run.
    let mut state = 12345_u32;
    let mut next = |limit: usize| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 8) as usize % limit
    };
    for round in 0..400 {
        let mut bad = good.clone();
        for _ in 0..=round % 4 {
            let at = next(if round % 3 == 0 { 200 } else { bad.len() });
            bad[at] ^= 1 << next(8);
        }
        if round % 7 == 0 {
            bad.truncate(next(good.len()));
        }
        fs::write(&path, &bad).unwrap();
        match check(&path) {
            Ok(report) => drop(report.tree.checksum()),
            Err(_) => refusals += 1,
        }
        assert!(fs::read(&path).unwrap() == bad, "round {round}");
        assert_eq!(
            fs::read_dir(dir.path()).unwrap().count(),
            1,
            "round {round}"
        );
        fs::remove_file(&path).unwrap();
    }
    assert!(refusals > 100, "{refusals}");
}

#[test]
fn root_row_counts_in_checksum_like_upstream() {
    let dir = with_rows(&["2, 0, 2, 1, 1, 8, 'f', x'0102'"]);
    let tree = open(dir.path()).tree;
    let mut hasher = TreeHasher::default();
    hasher.entry(&tree.root_entry());
    hasher.entry(tree.find(b"f").unwrap());
    assert_eq!(hasher.finish(), tree.checksum());
}
