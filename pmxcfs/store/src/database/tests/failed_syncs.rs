//! What follows a sync that has failed.

use std::{os::unix::fs::MetadataExt as _, thread};

use pmxcfs_core::dcdb::Storage as _;

use super::{
    slow_disk::{FAST, LOG, Node, limits},
    syncs::Syncs,
    *,
};

/// The end of all names.
const ANY: &str = "";

/// Does the worst that the kernel may do to pages that it could not write.
fn lose_pages(path: &Path) {
    let file = fs::File::options().write(true).open(path).unwrap();
    let len = file.metadata().unwrap().len();
    file.set_len(0).and_then(|()| file.set_len(len)).unwrap();
}

fn inode(dir: &TempDir) -> u64 {
    dir.path().join(DB_FILE).metadata().unwrap().ino()
}

fn row(kind: u8, number: u64) -> LedgerRow {
    let value = bytes("row");
    LedgerRow {
        kind,
        number,
        value,
    }
}

#[test]
fn database_is_rewritten_from_memory() {
    let (dir, mut opened) = filled(&sample());
    let rows = [row(1, 1), row(1, 2), row(2, 1), row(3, u64::MAX)];
    let edits = rows.map(LedgerEdit::Put);
    opened.store.commit_with(&[], &edits).unwrap();
    let mut opened = reopen(opened.store);
    let old = std::mem::replace(&mut opened.tree, built(STAMP, &sample()[..7]));
    let edits = [LedgerEdit::Delete(1, 1), LedgerEdit::Put(row(4, 4))];
    (opened.store.replace_with(&old, &opened.tree, &edits)).unwrap();
    (opened.store.commit_with(&[], &[LedgerEdit::Clear(2)])).unwrap();
    run(&mut opened, &[delete("empty"), put("big", "small")]);

    let syncs = Syncs::watch(dir.path());
    syncs.fail(LOG, || opened.store.sync()).unwrap_err();
    lose_pages(&dir.path().join(LOG));
    assert!(opened.store.sync().unwrap_err().is_io());
    syncs.take();
    run(&mut opened, &[create("later")]);
    assert_eq!(syncs.take(), [".", ".", "config.db-next.partial"]);
    opened.store.sync().unwrap();

    let mut found = open(crash_copy(dir.path()).path());
    assert_eq!((&found.tree, found.notes), (&opened.tree, vec![]));
    let mut ledger = found.store.ledger().unwrap();
    ledger.sort_by_key(|row| row.kind);
    assert_eq!(ledger, [row(1, 2), row(3, u64::MAX), row(4, 4)]);
    found = reopen(opened.store);
    assert_eq!(found.tree, opened.tree);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 4);
}

#[test]
fn old_files_stay_untouched_while_disk_fails() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), limits(FAST));
    node.change(10, 1);
    let files = || [DB_FILE, LOG].map(|name| fs::read(dir.path().join(name)).unwrap());
    let (before, old) = (files(), inode(&dir));
    node.syncs.fail(ANY, || {
        node.storage.syncer().sync().unwrap_err();
        node.storage.probe().unwrap_err();
        node.storage.backup().unwrap_err();
    });
    // The log alone could be moved by now.
    node.syncs.fail(".partial", || drop(node.storage));
    assert!(files() == before);

    // The next daemon learns of the failure.
    let opened = open(dir.path());
    assert_eq!(opened.tree, node.tree);
    assert_ne!(inode(&dir), old);
    opened.store.sync().unwrap();
}

#[test]
fn failed_checkpoint_is_not_repeated_in_place() {
    for name in [LOG, DB_FILE] {
        let dir = tempfile::tempdir().unwrap();
        let mut node = Node::start(dir.path(), limits(FAST));
        Arc::clone(&node.syncs).fail(name, || {
            node.change(299, 1);
            drop(node.storage.logged.wait_until_idle(false));
        });
        lose_pages(&dir.path().join(name));
        // Checkpoints continue on the new files.
        node.change(300, 1);
        assert!(node.behind(false) < 300);
        node.storage.syncer().sync().unwrap();
        node.stop();
    }
}

#[test]
fn failed_sync_of_log_header_counts() {
    let (dir, mut opened) = filled(&sample());
    let restart = "PRAGMA wal_checkpoint(RESTART)";
    assert_eq!(number(&other_connection(&dir), restart), 0);
    let (syncs, old) = (Syncs::watch(dir.path()), inode(&dir));
    syncs.fail(LOG, || opened.store.probe()).unwrap_err();
    opened.store.sync().unwrap_err();
    opened.store.probe().unwrap();
    assert_ne!(inode(&dir), old);
}

#[test]
fn stop_rewrites_database() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), limits(FAST));
    node.change(10, 1);
    let syncer = node.storage.syncer();
    node.syncs.fail(LOG, || syncer.sync()).unwrap_err();
    lose_pages(&dir.path().join(LOG));
    drop(node.storage);
    assert_eq!(open(dir.path()).tree, node.tree);
}

#[test]
fn reader_of_old_database_leaves_new_log_alone() {
    let (dir, mut opened) = filled(&sample());
    let other = other_connection(&dir);
    number(&other, "SELECT count(*) FROM tree");
    let syncs = Syncs::watch(dir.path());
    syncs.fail(LOG, || opened.store.sync()).unwrap_err();
    run(&mut opened, &[create("later")]);
    drop(other);
    assert_eq!(open(crash_copy(dir.path()).path()).tree, opened.tree);
}

#[test]
fn concurrent_syncs_share_no_descriptor() {
    let (dir, opened) = filled(&sample());
    opened.store.sync().unwrap();
    let (syncs, syncer) = (Syncs::watch(dir.path()), opened.store.syncer());
    thread::scope(|scope| {
        syncs.hold(|| {
            for _ in 0..2 {
                scope.spawn(|| syncer.sync().unwrap());
            }
            syncs.wait_for(2);
        });
    });
    assert_eq!(syncs.descriptors(), 2);
}
