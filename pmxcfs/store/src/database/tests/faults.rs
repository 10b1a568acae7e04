//! Crashes, full disks, locks of other programs, read-only file systems.

use std::{os::unix::fs::MetadataExt as _, thread};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
};
use pmxcfs_core::memdb::Digest;

use super::*;

/// Bytes of a page in the log.
const FRAME: usize = 24 + NEW_PAGE_SIZE as usize;

/// A crashed database and the checksums of all its states, oldest first.
fn history() -> (TempDir, Vec<Digest>) {
    let (dir, mut opened) = filled(&[]);
    let mut history = vec![Tree::new().checksum()];
    for op in sample() {
        run(&mut opened, &[op]);
        history.push(opened.tree.checksum());
    }
    for i in 0..12_u8 {
        run(&mut opened, &[put("empty", vec![i; usize::from(i) * 90])]);
        history.push(opened.tree.checksum());
    }
    (crash_copy(dir.path()), history)
}

/// Opens the database with another log, and finds its state in the history.
fn state_with_log(crashed: &Path, log: &[u8], history: &[Digest]) -> Option<usize> {
    let copy = crash_copy(crashed);
    fs::write(copy.path().join("config.db-wal"), log).unwrap();
    let tree = match Store::open(copy.path(), NOW) {
        Ok(opened) => opened.tree,
        // No frame is usable, and there was no checkpoint yet: this must not be taken for a new
        // database.
        Err(error) => {
            assert!(error.to_string().contains("no table"), "{error}");
            return Some(0);
        }
    };
    if tree.root().version == 1 {
        // The version row of a new database has a time, the one of a new tree has none.
        return Some(0);
    }
    let checksum = tree.checksum();
    history.iter().position(|known| *known == checksum)
}

#[test]
fn truncated_wal_gives_prefix_of_history() {
    let (crashed, history) = history();
    let log = fs::read(crashed.path().join("config.db-wal")).unwrap();
    let mut cuts: Vec<usize> = (0..=log.len() / FRAME)
        .flat_map(|frame| [0, 1, 23, 24, 25, FRAME - 1].map(|more| 32 + frame * FRAME + more))
        .chain([0, 1, 31])
        .chain((0..60).map(|i| i * 7919 % log.len()))
        .filter(|cut| *cut <= log.len())
        .collect();
    cuts.sort_unstable();
    let mut reached = 0;
    for cut in cuts {
        let at = state_with_log(crashed.path(), &log[..cut], &history);
        let at = at.unwrap_or_else(|| panic!("cut at {cut}: no state of the history"));
        assert!(at >= reached, "cut at {cut}: went back");
        reached = at;
    }
    assert_eq!(reached, history.len() - 1);
}

#[test]
fn damaged_wal_gives_prefix_of_history() {
    let (crashed, history) = history();
    let log = fs::read(crashed.path().join("config.db-wal")).unwrap();
    for i in 0..60 {
        let at = i * 104_729 % log.len();
        let mut damaged = log.clone();
        damaged[at] ^= 1 << (i % 8);
        let state = state_with_log(crashed.path(), &damaged, &history);
        assert!(state.is_some(), "byte {at}: no state of the history");
    }
}

#[test]
fn garbage_after_wal_is_ignored() {
    let (dir, opened) = filled(&sample());
    let crashed = crash_copy(dir.path());
    let file = crashed.path().join("config.db-wal");
    let mut log = fs::read(&file).unwrap();
    log.extend(vec![0x5a; 5000]);
    fs::write(file, log).unwrap();
    let again = open(crashed.path());
    assert_eq!((again.tree, again.notes), (opened.tree, vec![]));
}

/// A single damaged bit makes SQLite ignore the rest of the log, and a clean exit removes it.
#[test]
fn changes_after_damaged_frame_are_kept() {
    let (crashed, _) = history();
    let log = fs::read(crashed.path().join("config.db-wal")).unwrap();
    for at in [9, 32 + 2 * FRAME + 700] {
        let copy = crash_copy(crashed.path());
        let mut damaged = log.clone();
        damaged[at] ^= 1;
        fs::write(copy.path().join("config.db-wal"), &damaged).unwrap();
        let opened = open(copy.path());
        assert_eq!(opened.notes, [Note::DamagedLog], "byte {at}");
        opened.store.close().unwrap();
        let kept = backup::newest(&copy.path().join("backup")).unwrap();
        let kept = kept[0].join("config.db-wal");
        assert!(fs::read(kept).unwrap() == damaged, "byte {at}");
        assert_eq!(open(copy.path()).notes, []);
    }
}

/// Fills the store until it fails, makes room with `free`, and continues.
fn fill_up(mut opened: Opened, free: impl FnOnce(&Store)) {
    run(&mut opened, &[create("grows")]);
    let mut failed = None;
    for i in 0..2000 {
        let mut working = opened.tree.clone();
        let file = new_file(&format!("f{i}"), vec![1; 20_000]);
        let changes = apply_all(&mut working, STAMP, &file);
        match opened.store.commit(&changes) {
            Ok(()) => opened.tree = working,
            Err(error) => {
                failed = Some(error);
                break;
            }
        }
    }
    let error = failed.expect("the limit is reached");
    assert!(error.is_no_space(), "{}", error.chain());
    assert!(!error.is_io() && !error.is_busy() && !error.is_corrupt());
    assert!(error.to_string().contains("free space"), "{error}");
    // Reading still works, and nothing is lost.
    assert_eq!(opened.store.reload().unwrap(), opened.tree);
    free(&opened.store);
    run(&mut opened, &[put("grows", vec![2; 30_000])]);
    assert_eq!(reopen(opened.store).tree, opened.tree);
}

fn limit_pages(store: &Store, pages: u32) {
    number(&store.conn, &format!("PRAGMA max_page_count = {pages}"));
}

#[test]
fn full_database_fails_and_recovers() {
    let (_dir, opened) = filled(&[]);
    limit_pages(&opened.store, 300);
    fill_up(opened, |store| limit_pages(store, 100_000));
}

#[test]
fn oversized_transfer_changes_nothing() {
    let (_dir, mut opened) = filled(&sample());
    limit_pages(&opened.store, 100);
    let mut leader = opened.tree.clone();
    apply(&mut leader, &put("big", vec![1; 300_000]));
    let error = opened.store.replace(&opened.tree, &leader).unwrap_err();
    assert!(error.is_no_space(), "{}", error.chain());
    assert_eq!(opened.store.reload().unwrap(), opened.tree);
}

/// Runs `body` with a file system of that size, in a separate mount namespace.
pub(super) fn on_tmpfs(size: &str, body: impl FnOnce(&Path) + Send) {
    let dir = tempfile::tempdir().unwrap();
    let run = || {
        if unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS).is_err() {
            return skip::report("mount namespaces need root");
        }
        let none = None::<&str>;
        let private = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
        mount(none, "/", none, private, none).unwrap();
        mount_tmpfs(dir.path(), size, MsFlags::empty());
        body(dir.path());
        umount2(dir.path(), MntFlags::MNT_DETACH).unwrap();
    };
    thread::scope(|scope| scope.spawn(run).join().unwrap());
}

fn mount_tmpfs(at: &Path, size: &str, flags: MsFlags) {
    let options = format!("size={size}");
    mount(Some("tmpfs"), at, Some("tmpfs"), flags, Some(&*options)).unwrap();
}

#[test]
fn full_disk_fails_and_recovers() {
    on_tmpfs("600k", |dir| {
        fill_up(open(dir), |_| mount_tmpfs(dir, "60m", MsFlags::MS_REMOUNT));
    });
}

#[test]
fn free_space_is_checked_before_change() {
    on_tmpfs("1m", |dir| {
        let mut opened = open(dir);
        run(&mut opened, &[create("f"), create("g")]);
        let syncer = opened.store.syncer();
        let (mut stored, mut refused) = (0, 0);
        for round in 0..2000_u32 {
            let len = [10, 30_000][round as usize % 2];
            let data = vec![u8::try_from(round % 251).unwrap(); len];
            let write = put(["f", "g"][round as usize % 2], data);
            if round == 20 {
                fs::write(dir.join("filler"), vec![1; 1 << 20]).unwrap_err();
            }
            let has_room = syncer.check_room(len as u64).is_ok();
            let mut working = opened.tree.clone();
            let changes = apply_all(&mut working, stamp(0, NOW), &[write]);
            let result = opened.store.commit(&changes);
            assert!(
                result.is_ok() || !has_room,
                "round {round}, {len} bytes: {result:?}"
            );
            stored += u32::from(result.is_ok());
            refused += u32::from(!has_room);
            if result.is_ok() {
                opened.tree = working;
            }
        }
        assert!(refused > 0 && stored > 20, "{refused} {stored}");
    });
}

#[test]
fn oversized_backup_leaves_nothing() {
    on_tmpfs("16k", |folder| {
        let (_dir, mut opened) = filled(&sample());
        let error = opened.store.backup(folder, 1, Some(3)).unwrap_err();
        assert!(error.is_no_space(), "{}", error.chain());
        assert_eq!(fs::read_dir(folder).unwrap().count(), 0);
        run(&mut opened, &[create("still-works")]);
    });
}

#[test]
fn read_only_disk_is_rejected_at_start() {
    skip::own_process!();
    on_tmpfs("1m", |dir| {
        let mut opened = open(dir);
        run(&mut opened, &[create("f")]);
        opened.store.close().unwrap();
        let read_only = MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        mount_tmpfs(dir, "1m", read_only);
        let error = Store::open(dir, NOW).unwrap_err();
        assert!(error.is_io(), "{}", error.chain());
        assert!(error.chain().contains("read-only"), "{}", error.chain());
    });
}

#[test]
fn missing_directory_is_named_in_error() {
    let error = Store::open(Path::new("/nonexistent/folder"), NOW).unwrap_err();
    assert!(error.is_io());
    assert!(error.chain().contains("/nonexistent/folder/config.db"));
}

#[test]
fn lock_of_other_program_causes_busy() {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = open_with_timeout(dir.path(), Duration::from_millis(20));
    let other = other_connection(&dir);
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let mut working = opened.tree.clone();
    let changes = [apply(&mut working, &create("f"))];
    let error = opened.store.commit(&changes).unwrap_err();
    assert!(error.is_busy() && !error.is_io(), "{}", error.chain());
    let error = opened.store.replace(&opened.tree, &working).unwrap_err();
    assert!(error.is_busy(), "{}", error.chain());
    other.execute_batch("ROLLBACK").unwrap();
    opened.store.commit(&changes).unwrap();
    opened.store.close().unwrap();
    drop(other);
    assert_eq!(open(dir.path()).tree, working);
}

/// Without SQLite's lock, another program that closes the database takes itself for the last one,
/// and removes the log that this process still writes to.
#[test]
fn failed_record_keeps_database_locked() {
    let dir = tempfile::tempdir().unwrap();
    let inode = |name| fs::metadata(dir.path().join(name)).unwrap().ino();
    let is_locked = || {
        let end = format!(":{}", inode(DB_FILE));
        let locks = fs::read_to_string("/proc/locks").unwrap();
        locks.split_whitespace().any(|word| word.ends_with(&end))
    };
    let restart_log = |opened: &mut Opened, size| {
        let sql = "PRAGMA wal_checkpoint(RESTART)";
        let conn = &opened.store.conn;
        conn.query_row(sql, [], |_| Ok(())).unwrap();
        run(opened, &[put("f", vec![1; size])]);
    };
    // The record is replaced through a file of this name.
    let obstacle = dir.path().join(".config.db-state.new");
    fs::create_dir(&obstacle).unwrap();
    let mut opened = open(dir.path());
    assert!(is_locked(), "after the start");
    run(&mut opened, &[create("f")]);
    restart_log(&mut opened, 1);
    assert!(is_locked(), "after a change");

    fs::remove_dir(&obstacle).unwrap();
    restart_log(&mut opened, 2);
    assert!(dir.path().join(".config.db-state").is_file());
    assert!(is_locked());
}

#[test]
fn reader_does_not_block_commits() {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = open_with_timeout(dir.path(), Duration::ZERO);
    let other = other_connection(&dir);
    let count = || number(&other, "SELECT count(*) FROM tree WHERE inode > 0");
    other.execute_batch("BEGIN").unwrap();
    assert_eq!(count(), 0);
    run(&mut opened, &sample());
    assert_eq!(count(), 0);
    other.execute_batch("COMMIT").unwrap();
    assert_eq!(count(), 6);
}

#[test]
fn change_between_check_and_open_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).store.close().unwrap();
    let path = dir.path().join(DB_FILE);
    let report = check(&path).unwrap();
    let conn = connect(&path, &Options::default()).unwrap();
    assert!(begin(&conn, &report, NOW).unwrap());
    conn.execute("UPDATE tree SET version = 5", []).unwrap();
    assert!(!begin(&conn, &report, NOW).unwrap());
}

fn open_with_timeout(dir: &Path, busy_timeout: Duration) -> Opened {
    let options = Options {
        busy_timeout,
        ..Options::default()
    };
    Store::open_with(dir, NOW, options).unwrap()
}
