//! Which commits are synced although nobody asks for that.

use pmxcfs_core::dcdb::Storage as _;

use super::{
    slow_disk::{FAST, LOG, Node, limits},
    syncs::Syncs,
    *,
};

impl Node {
    /// Commits these changes, and returns whether a sync is due for anything.
    fn starts_timer(&mut self, ops: &[Op]) -> bool {
        for op in ops {
            let change = apply(&mut self.tree, op);
            self.storage.commit(&[change]).unwrap();
        }
        let syncer = self.storage.logged.lock().store.syncer();
        syncer.unsynced.is_timed()
    }
}

#[test]
fn status_waits_for_the_sync_of_a_lock_that_is_still_held() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), limits(FAST));
    assert!(node.starts_timer(&["nodes", "nodes/n1", "priv", "priv/lock"].map(mkdir)));
    node.storage.syncer().sync().unwrap();
    node.syncs.take();

    assert!(!node.starts_timer(&new_file("nodes/n1/lrm_status", "{}")));
    assert!(!node.starts_timer(&[mkdir("priv/lock/brief"), delete("priv/lock/brief")]));
    assert_eq!(node.syncs.take(), [""; 0]);
    Arc::clone(&node.syncs).hold(|| {
        assert!(node.starts_timer(&[mkdir("priv/lock/held")]));
        node.syncs.wait_for(1);
    });
    assert_eq!(node.syncs.take(), [LOG]);
    assert!(!node.starts_timer(&[touch("priv/lock/held", u32::MAX), delete("priv/lock/held")]));
    node.stop();
}

#[test]
fn log_of_a_killed_daemon_is_synced() {
    let (dir, _killed) = filled(&sample());
    let dir = crash_copy(dir.path());
    let syncs = Syncs::watch(dir.path());
    let _storage = SqliteStorage::new(open(dir.path()).store, dir.path().join("backup"));
    syncs.hold(|| syncs.wait_for(2));
    assert_eq!(syncs.take(), [".", LOG]);
}
