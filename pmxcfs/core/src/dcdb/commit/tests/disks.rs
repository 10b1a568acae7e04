//! Disks that hang or fail.

use super::*;
use crate::{
    dcdb::{BusyTimeout, Closed, Storage, Syncer},
    memdb::{Change, Root},
};

/// A storage that keeps the root of the last change, and refuses anything else.
struct LastRoot(Option<Root>);

impl Storage for LastRoot {
    fn set_busy_timeout(&mut self, _: BusyTimeout) {}

    fn commit(&mut self, changes: &[Change]) -> Result<(), StorageError> {
        self.0 = changes.last().map(|change| change.root);
        Ok(())
    }

    fn replace(&mut self, old: &Tree, new: &Tree) -> Result<(), StorageError> {
        Closed.replace(old, new)
    }

    fn syncer(&self) -> Arc<dyn Syncer> {
        Closed.syncer()
    }

    fn backup(&mut self) -> Result<(), StorageError> {
        Closed.backup()
    }

    fn probe(&mut self) -> Result<(), StorageError> {
        Closed.probe()
    }
}

#[test]
fn job_stores_version_of_changes_that_cancel_out() {
    let mut c = Cluster::new(1);
    c.node(1).disk = None;
    c.mkdir(1, "a")
        .change(1, Op::Delete { path: "a".into() })
        .wait(0);
    let (node, mut storage) = (c.node(1), LastRoot(None));
    let [Output::Store(job)] = &node.held[..] else {
        panic!("{:?}", node.held);
    };
    job.run(&mut storage).unwrap();
    assert_eq!(storage.0, Some(node.core.tree().root()));
}

#[test]
fn majority_goes_on_without_hanging_disk() {
    let mut c = Cluster::new(3);
    c.node(1).disk = None;
    c.mkdir(1, "a").expect(1, "");
    c.ask(1, Request::Sync)
        .expect(9, "2000: n1 Warning, n1 done; 3000: n1 done");
    assert!(!c.node(1).core.is_stored());
    assert_eq!(c.node(1).core.summary().left_behind, [1]);
    c.mkdir(1, "meanwhile")
        .expect(120, "20: n1 done; 113000: n1 ro, n1 Error");
    c.node(1).disk = Some(Ok(()));
    c.expect(1, "0: n1 rw, n1 Notice");
    // By then, the seal records the commit, so only the sync hangs.
    c.mkdir(1, "b").wait(3);
    c.node(1).disk = None;
    c.ask(1, Request::Sync)
        .expect(11, "3000: n1 done; 10000: n1 Warning");
}

#[test]
fn pause_of_the_daemon_is_not_blamed_on_its_disk() {
    let mut c = Cluster::new(3);
    c.node(3).disk = None;
    c.mkdir(1, "a").wait(0);
    c.pause(3).wait(200);
    c.resume(3).expect(1, "");
    c.expect(2, "1000: n3 Warning");
}

#[test]
fn member_leaves_if_others_wait_for_its_disk() {
    let mut c = Cluster::new(2);
    c.node(2).disk = FULL;
    c.mkdir(1, "a")
        .expect(4, "0: n2 ro, n2 Error; 800: n1 Warning, n2 Warning; 3000: n2 leaves, n1 session; 4000: n1 Warning, n1 done");
    assert!(c.node(2).core.is_stored());
    c.node(2).disk = Some(Ok(()));
    c.expect(5, "2000: n2 Notice; 4000: n1 session, n2 session, n2 rw");
    // It stays away as long as its disk fails.
    c.node(2).disk = FULL;
    let events = c.mkdir(1, "b").wait(20);
    assert!(
        events.ends_with("3000: n2 leaves, n1 session, n1 Warning, n1 done"),
        "{events}"
    );
}

/// Node 3's disk is full, and the daemon of node 2 has just been paused.
fn full_disk_and_hanging_daemon() -> Cluster {
    let mut c = Cluster::new(3);
    c.node(3).disk = FULL;
    c.mkdir(1, "a").wait(1);
    c.pause(2);
    c
}

#[test]
fn lost_report_of_a_failed_disk_is_repeated() {
    let mut c = Cluster::new(3);
    c.node(3).disk = FULL;
    c.node(3).core.disk.try_again();
    c.is_dropping = true;
    c.wait(1);
    assert_eq!(c.messages, 1);
    c.is_dropping = false;
    c.wait(10);
    assert_eq!(c.messages, 1);
}

#[test]
fn member_with_failed_disk_stays_while_another_daemon_hangs() {
    let mut c = full_disk_and_hanging_daemon();
    let events = c.mkdir(1, "b").wait(4);
    assert!(events.ends_with("n1 done"), "{events}");
    // Neither changes nor `fsync` wait for that disk again.
    for _ in 0..30 {
        c.mkdir(1, "c").change(1, Op::Delete { path: "c".into() });
        c.ask(1, Request::Sync);
        c.expect(1, "0: n1 done, n1 done, n1 done");
    }
    c.ask(3, Request::Sync).expect(1, "0: n3 ENOSPC");
    let events = c.resume(2).wait(10);
    assert!(!events.contains("n3 leaves"), "{events}");
    c.node(3).disk = Some(Ok(()));
    c.wait(10);
    assert!((1..=3).all(|id| c.node(id).shows("b")));
}

#[test]
fn member_whose_own_change_fills_its_disk_stays_while_another_daemon_hangs() {
    let mut c = Cluster::new(3);
    c.node(3).disk = FULL;
    c.pause(2).mkdir(3, "a").wait(10);
    let events = c.mkdir(1, "b").wait(5);
    assert!(events.contains("n1 done"), "{events}");
}

#[test]
fn member_with_failed_disk_leaves_if_that_blocks_nobody() {
    let mut c = Cluster::new(2);
    c.node(2).disk = FULL;
    let events = c.pause(1).mkdir(2, "a").wait(4);
    assert!(events.contains("3000: n2 leaves"), "{events}");
}

#[test]
fn members_with_failed_disks_leave_a_session_that_cannot_be_restored() {
    let mut c = Cluster::new(5);
    (3..=5).for_each(|id| c.node(id).disk = FULL);
    let events = c.pause(2).mkdir(1, "a").wait(5);
    assert!(events.ends_with("n1 done"), "{events}");
    let events = c.resume(2).wait(5);
    assert_eq!(events.matches("leaves").count(), 3, "{events}");
}

#[test]
fn failed_disk_blocks_nobody_once_the_hanging_daemon_is_gone() {
    let mut c = full_disk_and_hanging_daemon();
    c.mkdir(1, "b").wait(5);
    c.form(&[1, 3], &[1, 2, 3]);
    let events = c.mkdir(1, "c").wait(4);
    assert!(events.contains("n1 done"), "{events}");
}

#[test]
fn fsync_waits_for_a_disk_only_while_it_works() {
    let mut c = full_disk_and_hanging_daemon();
    let events = c.ask(1, Request::Sync).wait(5);
    assert!(events.ends_with("n1 done"), "{events}");
    (c.node(3).disk, c.node(3).syncs_left) = (Some(Ok(())), 0);
    c.wait(3);
    c.mkdir(1, "b").wait(1);
    assert!(!c.ask(1, Request::Sync).wait(5).contains("n1 done"));
    c.node(3).syncs_left = u32::MAX;
    assert!(c.wait(0).contains("n1 done"));
}

#[test]
fn members_with_failed_disks_leave_if_all_daemons_answer() {
    let mut c = Cluster::new(3);
    (c.node(2).disk, c.node(3).disk) = (FULL, FULL);
    let events = c.mkdir(1, "a").wait(4);
    assert!(events.contains("n2 leaves, n3 leaves"), "{events}");
    assert!(events.ends_with("n1 done"), "{events}");
}

#[test]
fn only_member_rolls_back_what_it_cannot_store() {
    let mut c = Cluster::new(1);
    c.node(1).disk = FULL;
    c.mkdir(1, "a").expect(1, "0: n1 ENOSPC");
    assert!(c.node(1).core.is_idle());
    c.node(1).disk = Some(Ok(()));
    c.mkdir(1, "a").expect(1, "0: n1 done");
    c.node(1).disk = FULL;
    c.ask(1, Request::Sync)
        .expect(1, "0: n1 ro, n1 ENOSPC, n1 Error");
    assert_eq!(c.node(1).core.unstored(), 1);
    c.node(1).disk = Some(Ok(()));
    c.expect(2, "1000: n1 rw, n1 Notice");
}

#[test]
fn member_with_failed_disk_stays_while_others_commit() {
    let mut c = Cluster::new(3);
    (c.node(2).disk, c.node(3).disk) = (None, FULL);
    c.mkdir(1, "a").wait(1);
    // Node 2 is always one change behind.
    for path in ["b", "c", "d", "e"] {
        c.mkdir(1, path).wait(0);
        c.node(2).disk = Some(Ok(()));
        c.step(&mut Vec::new());
        c.node(2).disk = None;
        c.expect(1, "0: n1 done");
    }
}

#[test]
fn fsync_on_failed_disk_fails_only_if_no_majority_can_help() {
    let mut c = Cluster::new(3);
    (c.node(1).disk, c.node(2).syncs_left) = (FULL, 0);
    c.mkdir(2, "a").wait(1);
    c.ask(1, Request::Sync).expect(1, "");
    c.node(2).syncs_left = u32::MAX;
    c.expect(1, "0: n1 done");
    c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).wait(1);
    c.ask(1, Request::Sync).expect(1, "0: n1 ENOSPC");
}

#[test]
fn requested_copy_gets_more_time_but_no_second_attempt() {
    for (disk, events) in [(None, "10000: n3 Warning"), (FULL, "")] {
        let mut c = Cluster::new(3);
        c.mkdir(1, "priv").mkdir(1, "priv/lock").wait(1);
        c.node(3).disk = disk;
        c.mkdir(1, "priv/lock/pmxcfs-backup").wait(0);
        c.expect(11, events);
    }
}

#[test]
fn only_member_retries_its_failed_disk_after_it_has_rolled_a_change_back() {
    let mut c = Cluster::new(1);
    let (now, node) = (c.now, c.mkdir(1, "a").node(1));
    let sent = node.step_unheard(now).into_iter();
    let sent = sent.map(|message| Input::Message(member(1), message));
    node.disk = FULL;
    node.core.disk.edit(Vec::new());
    c.expect(0, "0: n1 ro, n1 Error");
    sent.into_iter().for_each(|it| c.node(1).receive(now, it));
    assert!(c.wait(3).contains("n1 ENOSPC"));
    c.node(1).disk = Some(Ok(()));
    assert!(c.wait(3).contains("n1 rw"));
}
