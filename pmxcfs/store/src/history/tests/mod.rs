//! The history thread on a real disk.

mod aged;
mod excerpts;
mod simulated;

use std::{collections::BTreeMap, fs, time::UNIX_EPOCH};

use nix::{sys::stat::Mode, unistd::mkfifo};
use pmxcfs_admin::history::PathHistory;
use pmxcfs_core::dcdb::Applied;
use serde_json::Value;

use super::*;
use crate::test_support::{new_file, stamp};

const LIMITS: Limits = Limits {
    size: 64 << 20,
    age: 1 << 40,
};

const SIZE: usize = 1 << 20;
/// So many files fit into the queue.
const QUEUED: usize = queue::BYTES_MAX / SIZE;

/// How many bytes this thread has read from files.
fn bytes_read() -> u64 {
    let counts = fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Writes files, each of which a daemon publishes with its creation.
fn write_files(observer: &dyn Observer, count: usize, size: usize) {
    let mut old = Arc::new(Tree::new());

    for number in 0..count {
        let mut tree = (*old).clone();
        let applied = new_file(&format!("f{number}"), "x".repeat(size)).map(|op| Applied {
            change: tree.apply(&op, stamp(0, 1)).change.unwrap(),
            own: true,
            author: None,
        });
        let new = Arc::new(tree);
        observer.published(&old, &new, Step::Changes(&applied));
        old = new;
    }
}

#[test]
fn reader_sees_a_change_that_was_made_while_another_reader_waited() {
    let dir = tempfile::tempdir().unwrap();
    let database = dir.path().join("config.db");
    let history = History::start(&database, LIMITS).unwrap();
    // As a command of version 0.1.1 does.
    let other_reader = File::open(directory(&database)).unwrap();
    other_reader.lock_shared().unwrap();
    write_files(&*history.observer(), 1, 1);
    drop(other_reader);
    assert_eq!(versions(&database, b"f0").unwrap().len(), 1);
}

#[test]
fn writers_do_not_wait_for_hanging_log() {
    let dir = tempfile::tempdir().unwrap();
    let database = dir.path().join("config.db");
    // Whoever reads this file hangs until it has been opened for writing.
    let hanging = directory(&database).join("1.log");
    fs::create_dir(directory(&database)).unwrap();
    mkfifo(&hanging, Mode::S_IRWXU).unwrap();
    let history = History::start(&database, LIMITS).unwrap();
    write_files(&*history.observer(), QUEUED + 1, SIZE);

    let disk = File::options().write(true).open(&hanging).unwrap();
    fs::remove_file(&hanging).unwrap();
    drop(disk);
    let is_kept = |number: usize| {
        let path = format!("f{number}");
        !versions(&database, path.as_bytes()).unwrap().is_empty()
    };
    while !is_kept(QUEUED - 1) {
        thread::yield_now();
    }
    assert!(is_kept(0));
    assert!(is_kept(QUEUED), "from the last tree");
}

fn vectors(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../tests/vectors/{name}"))
}

/// Copies a released database and the segments of its log into `dir`, and returns the new database.
fn install(dir: &Path, released: &Path, log: &Path) -> PathBuf {
    let database = dir.join("config.db");
    fs::copy(released.join("config.db"), &database).unwrap();
    fs::create_dir(directory(&database)).unwrap();
    for number in segments::numbers(log).unwrap() {
        let copy = segments::path(&directory(&database), number);
        fs::copy(segments::path(log, number), copy).unwrap();
    }
    database
}

/// Checks that the history lists what the release has listed.
fn assert_lists(database: &Path, released: &Path) {
    let lists = fs::read(released.join("lists.json")).unwrap();
    let lists: BTreeMap<String, Vec<Value>> = serde_json::from_slice(&lists).unwrap();
    for (path, wanted) in lists {
        let history = PathHistory::read(database, &path).unwrap();
        let mut found = history.changes(usize::MAX).unwrap();
        found.reverse();
        assert_eq!(serde_json::json!(found), Value::from(wanted), "{path}");
    }
}

#[test]
fn released_index_is_used_and_gives_the_same_answers() {
    let (dir, released) = (tempfile::tempdir().unwrap(), vectors("0.1.4"));
    let database = install(dir.path(), &released, &released.join("history"));
    let log = directory(&database);
    assert_lists(&database, &released);

    fs::copy(released.join("history/index.db"), log.join("index.db")).unwrap();
    // Git does not keep the times of files, by which the index recognizes its segments.
    for (number, nanoseconds) in [(1_798_993_268, 65_529_540), (1_798_993_272, 169_529_538)] {
        let time = UNIX_EPOCH + Duration::new(1_798_993_272, nanoseconds);
        let segment = File::open(segments::path(&log, number)).unwrap();
        segment.set_modified(time).unwrap();
    }
    let excerpt = read(&database, &[], Changes::None).unwrap();
    assert_ne!(excerpt.since, 0, "the index is used");
    assert_lists(&database, &released);
    let diff = PathHistory::read(&database, "list1").unwrap().diff(None);
    assert!(diff.unwrap().ends_with("+1199\n+1200\n"));

    // A list of recent changes does no work for the other files, and shows the same.
    let tree = crate::database::check(&database).unwrap().tree;
    let last = read(&database, &[], Changes::Last(b"", 2, &tree)).unwrap();
    let recent = Timeline::of_recent(&last, &tree, TreeChecksum::of(&tree), None).lines;
    let all = Timeline::new(&last, &tree).lines;
    assert!(recent.len() < all.len());
    for (path, line) in all {
        let is_old = |it: &ListedVersion| it.is_current && it.entry.record.version < last.since;
        match recent.get(&path) {
            Some(found) => assert_eq!(found.listed, line.listed),
            None => assert!(line.listed.iter().all(is_old)),
        }
    }
}

#[test]
fn released_history_is_whole_with_any_index() {
    let (dir, released) = (tempfile::tempdir().unwrap(), vectors("history"));
    let database = install(dir.path(), &released, &released);
    let log = directory(&database);
    let check = || {
        assert_lists(&database, &released);
        let diff = PathHistory::read(&database, "motd").unwrap().diff(None);
        assert!(diff.unwrap().ends_with("-two\n+three\n"));
    };
    check();

    let limits = Limits {
        size: 64 << 10,
        ..LIMITS
    };
    let mut disk = disk::Disk::new(
        log.clone(),
        limits,
        pmxcfs_client::clock::unix_seconds_u32(),
    );
    let tree = Arc::new(crate::database::check(&database).unwrap().tree);
    disk.begin(disk.read_end(), &tree);
    while disk.needs_maintenance() {
        disk.maintain().unwrap();
    }
    assert_ne!(
        disk.read(Changes::None).unwrap().since,
        0,
        "the index is used"
    );
    check();

    let index = fs::read(log.join("index.db")).unwrap();
    fs::write(log.join("index.db"), &index[..index.len() / 2]).unwrap();
    check();
}

#[test]
fn line_has_no_room_beyond_its_records() {
    let mut tree = Tree::new();
    for op in new_file("f", "x") {
        tree.apply(&op, stamp(0, 1)).change.unwrap();
    }
    let lines = Timeline::new(&Log::default(), &tree).lines;
    assert_eq!(lines[&b"f"[..]].listed.capacity(), 1);
}
