//! Checkpoints and backups, who waits for their syncs, and how many syncs there are.

use std::thread;

use pmxcfs_core::dcdb::Storage as _;

use super::{faults::on_tmpfs, syncs::Syncs, *};
use crate::database::{check::look_alone, checkpoint::Limits};

const NEVER: Duration = Duration::from_secs(3600);
/// Pauses with which every checkpoint counts as fast, and as slow.
pub(super) const FAST: Duration = NEVER;
const SLOW: Duration = Duration::ZERO;
pub(super) const LOG: &str = "config.db-wal";

pub(super) struct Node {
    pub(super) storage: SqliteStorage,
    pub(super) tree: Tree,
    pub(super) syncs: Arc<Syncs>,
    dir: PathBuf,
}

pub(super) fn limits(pause: Duration) -> Limits {
    Limits {
        age: NEVER,
        pause,
        ..Limits::default()
    }
}

impl Node {
    pub(super) fn start(dir: &Path, limits: Limits) -> Self {
        let syncs = Syncs::watch(dir);
        let mut opened = open(dir);
        run(&mut opened, &[create("f")]);
        let opened = reopen(opened.store);
        Self {
            storage: SqliteStorage::with_limits(opened.store, dir.join("backup"), limits),
            tree: opened.tree,
            syncs,
            dir: dir.to_owned(),
        }
    }

    /// Commits that many changes of that length, one at a time.
    pub(super) fn change(&mut self, count: usize, len: usize) {
        for _ in 0..count {
            let content = vec![self.tree.root().version.to_le_bytes()[0]; len];
            let change = apply(&mut self.tree, &put("f", content));
            self.storage.commit(&[change]).unwrap();
        }
    }

    /// The same while no sync ends.
    #[track_caller]
    fn change_without_sync(&mut self, count: usize) {
        Arc::clone(&self.syncs).hold(|| self.change(count, 1));
    }

    /// How many changes `config.db` alone lacks once no checkpoint runs.
    pub(super) fn behind(&self, is_timed: bool) -> u64 {
        let logged = self.storage.logged.wait_until_idle(is_timed);
        let root = look_alone(logged.store.path(), rows::read_root).unwrap();
        self.tree.root().version - root.version
    }

    fn log_len(&self) -> u64 {
        self.dir.join(LOG).metadata().unwrap().len()
    }

    /// Checks what a kill would leave, and then what a stop leaves.
    pub(super) fn stop(self) {
        drop(self.storage.logged.wait_until_idle(false));
        let killed = crash_copy(&self.dir);
        let record = record::path_of(Path::new(DB_FILE));
        fs::copy(self.dir.join(&record), killed.path().join(&record)).unwrap();
        drop(self.storage);
        assert!(!self.dir.join(LOG).exists());
        for dir in [killed.path(), &self.dir] {
            let opened = open(dir);
            assert_eq!((&opened.tree, opened.notes), (&self.tree, vec![]));
        }
    }
}

#[test]
fn commits_pass_checkpoint_that_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), Limits::default());
    Arc::clone(&node.syncs).hold(|| {
        node.change(300, 1);
        node.syncs.wait_for(1);
        node.change(400, 1);
        node.change(10, 500_000);
        node.storage.ledger().unwrap();
    });
    node.stop();
}

#[test]
fn commit_after_checkpoint_needs_no_sync() {
    for pause in [FAST, SLOW] {
        let dir = tempfile::tempdir().unwrap();
        let mut node = Node::start(dir.path(), limits(pause));
        node.change(299, 1);
        assert_eq!(node.behind(false), 0);
        node.change_without_sync(1);
        node.stop();
    }
}

#[test]
fn slow_disk_restarts_only_large_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), limits(SLOW));
    let used = |node: &Node| {
        let logged = node.storage.logged.wait_until_idle(false);
        logged.store.syncer.log().index.usage().unwrap().bytes
    };
    node.change(299, 1);
    assert!(used(&node) > 299 * 1024);
    // The fifth makes a checkpoint due.
    node.change(5, 1_000_000);
    assert!(used(&node) < 2 * 1024);
    node.change_without_sync(1);
    node.stop();
}

#[test]
fn log_is_bounded_under_constant_writes() {
    let dir = tempfile::tempdir().unwrap();
    let log_max = 500_000;
    let mut node = Node::start(
        dir.path(),
        Limits {
            log_max,
            ..limits(SLOW)
        },
    );
    node.syncs.delay(Duration::from_millis(10));
    for _ in 0..200 {
        node.change(1, 20_000);
        assert!(node.log_len() < log_max + 2 * 30_000);
    }
    node.stop();
}

#[test]
fn log_is_reused_on_small_slow_disk() {
    on_tmpfs("1m", |dir| {
        let mut node = Node::start(dir, limits(SLOW));
        node.syncs.delay(Duration::from_millis(10));
        node.change(2000, 1);
        node.stop();
    });
}

#[test]
fn file_alone_lacks_fewer_changes_than_with_the_c_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), limits(FAST));
    for count in [299, 299, 1, 1000, 170] {
        node.change(count, 1);
        assert!(node.behind(false) < 300);
        assert!(node.log_len() < 400_000);
    }
}

#[test]
fn quiet_log_is_moved_by_time() {
    let dir = tempfile::tempdir().unwrap();
    let age = Duration::from_millis(10);
    let mut node = Node::start(
        dir.path(),
        Limits {
            age,
            ..limits(SLOW)
        },
    );
    for _ in 0..2 {
        node.change(1, 1);
        assert_eq!(node.behind(true), 0);
    }
}

#[test]
fn other_programs_can_read_and_empty_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), limits(SLOW));
    let other = other_connection(&dir);
    node.change(1, 1);
    other.execute_batch("BEGIN").unwrap();
    let version = || number(&other, "SELECT version FROM tree WHERE inode = 0");
    let before = version();
    node.change(1000, 1);
    assert_eq!(version(), before);
    other.execute_batch("COMMIT").unwrap();
    assert_eq!(version(), before + 1000);
    drop(node.storage.logged.wait_until_idle(false));
    assert_eq!(number(&other, "PRAGMA wal_checkpoint(TRUNCATE)"), 0);
    assert_eq!(node.log_len(), 0);
    drop(other);
    node.change(1, 1);
    node.stop();
}

#[test]
fn requested_backup_delays_only_syncs() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), limits(FAST));
    let (folder, before) = (dir.path().join("backup"), node.tree.clone());
    backup::make_folder(&folder).unwrap();
    fs::write(
        folder.join("config-1-auto.db.partial"),
        "of a killed daemon",
    )
    .unwrap();
    Arc::clone(&node.syncs).hold(|| {
        node.storage.start_backup().unwrap();
        node.change(10, 1);
        assert!(backup::newest(&folder).unwrap().is_empty());
        node.syncs.delay(Duration::from_millis(20));
    });
    node.storage.syncer().sync().unwrap();
    let copies = backup::newest(&folder).unwrap();
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    assert_eq!(check(&copies[0]).unwrap().tree, before);
}

#[test]
fn backup_takes_two_syncs_in_a_row() {
    let (dir, opened) = filled(&sample());
    let (syncs, folder) = (Syncs::watch(dir.path()), dir.path().join("backup"));
    thread::scope(|scope| {
        syncs.hold(|| {
            scope.spawn(move || {
                opened.store.backup(&folder, 7, Some(1)).unwrap();
                opened
            });
            syncs.wait_for(2);
        });
    });
    let mut names = syncs.take();
    names.retain(|name| name.starts_with("backup"));
    assert_eq!(names, ["backup", "backup/config-7-auto.db.partial"]);
}

#[test]
fn transfer_waits_for_no_sync() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), Limits::default());
    let old = std::mem::replace(&mut node.tree, built(STAMP, &[create("f"), create("g")]));
    Arc::clone(&node.syncs).hold(|| {
        node.storage.replace(&old, &node.tree).unwrap();
        node.change(1, 1);
    });
    node.stop();
}

#[test]
fn start_syncs_only_new_database() {
    let dir = tempfile::tempdir().unwrap();
    let syncs = Syncs::watch(dir.path());
    let mut opened = open(dir.path());
    run(&mut opened, &sample());
    assert_eq!(syncs.take(), [".", "config.db.partial"]);
    opened.store.close().unwrap();
    syncs.take();
    let mut opened = open(dir.path());
    run(&mut opened, &[create("f")]);
    assert_eq!(syncs.take(), [""; 0]);
}

#[test]
fn first_sync_includes_name_of_log() {
    let (dir, opened) = filled(&sample());
    let (syncs, syncer) = (Syncs::watch(dir.path()), opened.store.syncer());
    thread::scope(|scope| {
        syncs.hold(|| {
            scope.spawn(|| syncer.sync().unwrap());
            syncs.wait_for(2);
        });
    });
    assert_eq!(syncs.take(), [".", LOG]);
    syncer.sync().unwrap();
    assert_eq!(syncs.take(), [LOG]);
}

#[test]
fn header_of_used_log_is_synced() {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = open(dir.path());
    let other = other_connection(&dir);
    other.execute_batch("CREATE TABLE other (it)").unwrap();
    let syncs = Syncs::watch(dir.path());
    // Before the first transaction, and before a later one.
    for name in ["f", "g"] {
        assert_eq!(number(&other, "PRAGMA wal_checkpoint(TRUNCATE)"), 0);
        syncs.take();
        run(&mut opened, &[create(name)]);
        assert!(syncs.take().iter().any(|name| name == LOG));
    }
}

#[test]
fn stop_syncs_log_and_database_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), limits(SLOW));
    node.change(310, 1);
    // In this order: a checkpoint that commits have passed asks for another sync when it ends.
    drop(node.storage.logged.wait_until_idle(false));
    node.storage.syncer().sync().unwrap();
    node.syncs.take();
    drop(node.storage);
    assert_eq!(node.syncs.take(), [DB_FILE, LOG]);
}
