//! The history thread on a real disk.

mod simulated;

use std::fs;

use nix::{sys::stat::Mode, unistd::mkfifo};

use super::*;
use crate::{
    dcdb::Applied,
    test_support::{new_file, stamp},
};

const LIMITS: Limits = Limits {
    size: 64 << 20,
    age: 1 << 40,
};

const SIZE: usize = 1 << 20;
/// So many files fit into the queue.
const QUEUED: usize = queue::BYTES_MAX / SIZE;

/// Writes files, each of which a daemon publishes with its creation.
fn write(observer: &dyn Observer, count: usize) {
    let mut old = Arc::new(Tree::new());

    for number in 0..count {
        let mut tree = (*old).clone();
        let applied = new_file(&format!("f{number}"), "x".repeat(SIZE)).map(|op| Applied {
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
fn writers_do_not_wait_for_hanging_log() {
    let dir = tempfile::tempdir().unwrap();
    let database = dir.path().join("config.db");
    // Whoever reads this file hangs until it has been opened for writing.
    let hanging = directory(&database).join("1.log");
    fs::create_dir(directory(&database)).unwrap();
    mkfifo(&hanging, Mode::S_IRWXU).unwrap();
    let history = History::start(&database, LIMITS).unwrap();
    write(&*history.observer(), QUEUED + 1);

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
