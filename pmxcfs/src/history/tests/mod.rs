//! The history thread on a real disk.

mod aged;
mod excerpts;
mod simulated;

use std::{collections::BTreeMap, fs};

use nix::{sys::stat::Mode, unistd::mkfifo};
use serde_json::Value;

use super::*;
use crate::{
    dcdb::Applied,
    test_support::{new_file, stamp},
    tools::PathHistory,
};

const LIMITS: Limits = Limits {
    size: 64 << 20,
    age: 1 << 40,
};

const SIZE: usize = 1 << 20;
/// So many files fit into the queue.
const QUEUED: usize = queue::BYTES_MAX / SIZE;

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

#[test]
fn released_history_is_whole_with_any_index() {
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/vectors/history");
    let dir = tempfile::tempdir().unwrap();
    let database = dir.path().join("config.db");
    let log = directory(&database);
    fs::create_dir(&log).unwrap();
    fs::copy(vectors.join("config.db"), &database).unwrap();
    for file in segments::list(&vectors).unwrap() {
        let [from, to] = [&vectors, &log].map(|dir| segments::path(dir, file.number));
        fs::copy(from, to).unwrap();
    }
    let lists = fs::read(vectors.join("lists.json")).unwrap();
    let lists: BTreeMap<String, Vec<Value>> = serde_json::from_slice(&lists).unwrap();
    let check = || {
        for (path, wanted) in &lists {
            let history = PathHistory::read(&database, path).unwrap();
            let mut found = history.changes(usize::MAX, |_| true).unwrap();
            found.reverse();
            assert_eq!(&found, wanted, "{path}");
        }
        let diff = PathHistory::read(&database, "motd").unwrap().diff(None);
        assert!(diff.unwrap().ends_with("-two\n+three\n"));
    };
    check();

    let limits = Limits {
        size: 64 << 10,
        ..LIMITS
    };
    let mut disk = disk::Disk::new(log.clone(), limits, crate::clock::unix_seconds_u32());
    let tree = Arc::new(crate::store::check(&database).unwrap().tree);
    disk.begin(disk.read_end(), &tree);
    while disk.needs_upkeep() {
        disk.keep_up().unwrap();
    }
    assert_ne!(disk.read(Changes::None).since, 0, "the index is used");
    check();

    let index = fs::read(log.join("index.db")).unwrap();
    fs::write(log.join("index.db"), &index[..index.len() / 2]).unwrap();
    check();
}
