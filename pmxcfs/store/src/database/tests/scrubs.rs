//! Clearing the files of a database while changes continue.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
    thread,
};

use pmxcfs_core::dcdb::Storage as _;

use super::{
    faults::on_tmpfs,
    slow_disk::{FAST, Node, limits},
    *,
};

const SECRET: &str = "hunter2";

fn commit(node: &mut Node, ops: &[Op]) {
    let changes = apply_all(&mut node.tree, STAMP, ops);
    node.storage.commit(&changes).unwrap();
}

/// A node that has had a secret, and the scrub that removes it.
fn leaked(dir: &Path) -> (Node, impl Fn() -> Result<(), ScrubError> + Send + use<>) {
    let mut node = Node::start(dir, limits(FAST));
    commit(&mut node, &new_file("leak", SECRET.repeat(5000)));
    commit(&mut node, &[delete("leak"), create("request")]);
    assert!(has_secret(dir));
    let request = Arc::clone(node.tree.find(b"request").unwrap());
    let scrubber = node.storage.scrubber();
    (node, move || scrubber.scrub(&request, true, |_| false))
}

/// Another process reads the files: closing them here would drop SQLite's locks.
fn has_secret(dir: &Path) -> bool {
    let mut grep = Command::new("grep");
    grep.args(["-rq", SECRET])
        .arg(dir)
        .status()
        .unwrap()
        .success()
}

fn has_copy(dir: &Path) -> bool {
    dir.join("config.db-clean").exists()
}

fn row(number: u64) -> LedgerRow {
    let value = Bytes::from_static(b"value");
    LedgerRow {
        kind: 200,
        number,
        value,
    }
}

#[test]
fn changes_pass_scrub_whose_sync_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, scrub) = leaked(dir.path());
    let foreign = "CREATE TABLE other (it); INSERT INTO other VALUES (7)";
    other_connection(&dir).execute_batch(foreign).unwrap();
    commit(
        &mut node,
        &[
            create("gone"),
            create("sparse"),
            truncate("sparse", 9),
            create("lost"),
        ],
    );
    node.storage
        .commit_with(&[], &[LedgerEdit::Put(row(1))])
        .unwrap();
    let syncs = Arc::clone(&node.syncs);
    thread::scope(|scope| {
        let scrubbing = syncs.hold(|| {
            let scrubbing = scope.spawn(scrub);
            syncs.wait_for(1);
            node.change(3, 1000);
            commit(
                &mut node,
                &[
                    delete("gone"),
                    put("sparse", "filled"),
                    rename("request", "moved"),
                ],
            );
            // So much that the copy follows once more before it takes over.
            commit(&mut node, &new_file("large", vec![1; 1 << 20]));
            let edits = [LedgerEdit::Delete(200, 1), LedgerEdit::Put(row(2))];
            node.storage.commit_with(&[], &edits).unwrap();
            let old = node.tree.clone();
            apply_all(
                &mut node.tree,
                STAMP,
                &[delete("lost"), create("transferred")],
            );
            node.storage.replace(&old, &node.tree).unwrap();
            scrubbing
        });
        scrubbing.join().unwrap().unwrap();
    });
    assert!(!has_secret(dir.path()) && !has_copy(dir.path()));
    // A deleted file that is still open would keep the secret, and its space.
    let open = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let mut open = open.filter_map(|it| fs::read_link(it.path()).ok());
    assert_eq!(open.find(|it| it.starts_with(&dir) && !it.exists()), None);
    assert_eq!(node.storage.ledger().unwrap(), [row(2)]);
    assert_eq!(number(&other_connection(&dir), "SELECT it FROM other"), 7);
    assert_eq!(
        number(
            &other_connection(&dir),
            "SELECT count(*) FROM pmxcfs_hollow"
        ),
        0
    );
    node.change(400, 1);
    assert!(node.behind(false) < 300);
    node.stop();
}

#[test]
fn scrub_among_commits_loses_none() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, scrub) = leaked(dir.path());
    node.syncs.delay(Duration::from_millis(1));
    thread::scope(|scope| {
        let scrubbing = scope.spawn(move || (0..10).try_for_each(|_| scrub()));
        for number in (0_u64..).take_while(|_| !scrubbing.is_finished()) {
            commit(&mut node, &new_file(&format!("n{number}"), "text"));
            if number % 3 == 2 {
                commit(&mut node, &[delete(&format!("n{}", number - 1))]);
            }
        }
        scrubbing.join().unwrap().unwrap();
    });
    node.stop();
}

/// The first sync is that of the copy, and the second that of its name, after which a start would put it in place.
#[test]
fn failed_scrub_loses_no_later_change() {
    for name in ["-clean", "."] {
        let dir = tempfile::tempdir().unwrap();
        let (mut node, scrub) = leaked(dir.path());
        node.syncs.fail(name, &scrub).unwrap_err();
        assert!(!has_copy(dir.path()));
        node.change(1, 1);
        assert!(!dir.path().join("config.db-next").exists());
        scrub().unwrap();
        assert!(!has_secret(dir.path()));
        node.stop();
    }
}

#[test]
fn start_removes_copy_of_killed_daemon() {
    let (dir, opened) = filled(&sample());
    fs::write(dir.path().join("config.db-clean"), SECRET).unwrap();
    reopen(opened.store);
    assert!(!has_copy(dir.path()));
}

#[test]
fn scrub_leaves_room_for_changes() {
    on_tmpfs("4m", |dir| {
        let (mut node, scrub) = leaked(dir);
        node.change(1, 500_000);
        scrub().unwrap();
        fs::write(dir.join("filler"), vec![1; 2_800_000]).unwrap();
        let refused = scrub().unwrap_err();
        assert!(
            matches!(&refused, ScrubError::Store(it) if it.is_no_space()),
            "{refused}"
        );
        assert!(!has_copy(dir));
        node.change(1, 1);
    });
}

#[test]
fn scrub_waits_for_other_program() {
    let dir = tempfile::tempdir().unwrap();
    let (node, scrub) = leaked(dir.path());
    let is_shared = || {
        node.storage
            .logged
            .lock()
            .store
            .syncer
            .log()
            .index
            .is_shared()
    };
    assert!(!is_shared());
    let script = "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); \
                  print(db.execute('PRAGMA schema_version').fetchall(), flush=True); input()";
    let mut python = Command::new("python3");
    python.args(["-c", script]).arg(dir.path().join(DB_FILE));
    let Ok(mut other) = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn() else {
        return skip::report("this needs python3");
    };
    BufReader::new(other.stdout.take().unwrap())
        .read_line(&mut String::new())
        .unwrap();
    assert!(is_shared());
    thread::scope(|scope| {
        let scrubbing = node.syncs.hold(|| {
            let scrubbing = scope.spawn(scrub);
            node.syncs.wait_for(1);
            scrubbing
        });
        assert!(has_secret(dir.path()));
        writeln!(other.stdin.take().unwrap()).unwrap();
        other.wait().unwrap();
        scrubbing.join().unwrap().unwrap();
    });
    assert!(!has_secret(dir.path()));
}
