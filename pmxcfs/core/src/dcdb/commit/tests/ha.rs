//! HA's state comes from one side.

use super::{
    running::{AWAY, HOME, with_guest},
    *,
};
use crate::test_support::{delete, mkdir, new_file, put, rename, touch};

const STATUS: &str = "ha/manager_status";
const LOCK: &str = "priv/lock/ha_manager_lock";
const AGENT: &str = "priv/lock/ha_agent_n1_lock";
const SECOND_HOME: &str = "nodes/n1/lxc/101.conf";
const SECOND_AWAY: &str = "nodes/n2/lxc/101.conf";

/// HA manages two guests of n1. Each of two nodes becomes its master alone, and n2 recovers both guests.
fn recovered(leader: u32) -> Cluster {
    let mut c = with_guest(2);
    c.make(1, [mkdir("ha")])
        .make(1, new_file(SECOND_HOME, "second"))
        .make(
            1,
            new_file("ha/resources.cfg", "ct: 100\n\tstate started\n\nct: 101\n"),
        )
        .make(1, new_file(STATUS, "old"));
    c.form(&[1], &[1]).force(&[2]);
    c.make(2, [mkdir(LOCK), mkdir(AGENT), put(STATUS, "n2")])
        .make(2, [rename(HOME, AWAY), rename(SECOND_HOME, SECOND_AWAY)]);
    c.force(&[1])
        .make(1, [mkdir(LOCK), mkdir(AGENT), put(STATUS, "n1")]);
    c.get_ahead(leader);
    c
}

impl Cluster {
    /// All nodes meet. Returns whether n1 has each guest, the status, the holder of the manager's lock, and how many
    /// conflicts there are.
    fn meet_ha(&mut self) -> ([bool; 2], Option<Bytes>, Option<u32>, usize) {
        let (places, listed) = self.meet([HOME, SECOND_HOME]);
        let status = self.node(2).core.tree().file(STATUS.as_bytes());
        (places, status, self.holder(LOCK), listed.len())
    }

    fn holder(&mut self, lock: &str) -> Option<u32> {
        let lock = self.node(2).core.tree().find(lock.as_bytes());
        lock.map(|it| it.writer)
    }
}

#[test]
fn state_of_the_higher_version_stands_if_nothing_runs() {
    let mut c = recovered(1);
    assert_eq!(c.meet_ha(), ([true; 2], Some("n1".into()), Some(1), 2));
    // Only n1 is writable when they meet, and its manager is running.
    let mut c = recovered(2);
    c.make(2, [delete(LOCK)]).reboot(2);
    assert_eq!(c.meet_ha(), ([false; 2], Some("n2".into()), None, 0));
}

#[test]
fn state_of_the_side_that_runs_a_guest_stands_for_all_guests() {
    for leader in [1, 2] {
        let mut c = recovered(leader);
        assert_eq!(
            c.run_guest(1).meet_ha(),
            ([true; 2], Some("n1".into()), Some(1), 2)
        );
        assert_eq!(c.holder(AGENT), Some(1));
    }
}

#[test]
fn status_is_deleted_if_each_side_keeps_a_guest() {
    for leader in [1, 2] {
        let mut c = recovered(leader);
        c.run_guest(1).node(2).core.set_running_guests([101].into());
        assert_eq!(c.meet_ha(), ([true, false], None, Some(3 - leader), 1));
        for id in [1, 2] {
            let refresh = touch(LOCK, c.now.unix + 20);
            assert!(
                c.change(id, refresh).wait(1).contains("EACCES"),
                "neither manager may go on"
            );
        }
    }
}

/// The manager on n2 is running, and has one more round before the merge stops it.
#[test]
fn status_is_deleted_if_the_manager_writes_it_during_the_merge() {
    let mut c = recovered(2);
    c.run_guest(1).node(1).syncs_left = 1;
    c.form(&[1, 2], &[1, 2]).wait(1);
    c.make(2, [put(STATUS, "later")]).node(1).syncs_left = u32::MAX;
    assert_eq!(c.meet_ha(), ([true; 2], None, Some(1), 2));
}

#[test]
fn state_of_a_serving_majority_stands() {
    let mut c = with_guest(3);
    c.make(1, [mkdir("ha")])
        .make(1, new_file("ha/resources.cfg", "ct: 100\n"))
        .make(1, new_file(STATUS, "old"));
    c.form(&[2, 3], &[2, 3]).force(&[1]).get_ahead(1);
    c.make(1, [rename(HOME, AWAY), put(STATUS, "n1")]);
    c.make(2, [put(STATUS, "n2")]);
    assert_eq!(c.meet([HOME]), ([true], vec![AWAY.into()]));
    assert_eq!(c.text(STATUS), "n2");
}

/// HA does not run in local mode, so the status of n2 has the guest on n1 in any case.
#[test]
fn move_in_local_mode_is_listed_or_has_the_status_deleted() {
    for count in [2, 3] {
        let mut c = with_guest(count);
        c.make(1, [mkdir("ha")])
            .make(1, new_file("ha/resources.cfg", "ct: 100\n"))
            .make(1, new_file(STATUS, "old"));
        c.form(&[1], &[1]).force(&Vec::from_iter(2..=count));
        c.make(2, [put(STATUS, "later")])
            .change_locally(1, &[rename(HOME, AWAY)]);
        let (shown, listed) = c.meet([HOME, STATUS]);
        let is_serving = count == 3;
        assert_eq!((shown, listed.len()), ([is_serving; 2], is_serving.into()));
    }
}

#[test]
fn guest_that_ha_ignores_moves_like_any_other() {
    let mut c = with_guest(3);
    c.make(1, [mkdir("ha")])
        .make(
            1,
            new_file("ha/resources.cfg", "ct: 100\n\tstate ignored\n"),
        )
        .make(1, new_file(STATUS, "old"));
    c.form(&[2, 3], &[2, 3]).force(&[1]);
    c.make(1, [rename(HOME, AWAY)]).make(2, [put(STATUS, "n2")]);
    assert_eq!(c.meet([AWAY]), ([true], vec![]));
}

/// n1 and n2 have moved the guest, which runs, but n3 and n4 lead. n1 is to merge first, and fails.
#[test]
fn member_that_takes_over_a_merge_deletes_the_status() {
    let mut c = with_guest(4);
    c.make(1, [mkdir("ha")])
        .make(1, new_file("ha/resources.cfg", "ct: 100\n"))
        .make(1, new_file(STATUS, "old"));
    c.form(&[3, 4], &[3, 4]).force(&[1, 2]).force(&[3, 4]);
    c.make(1, [rename(HOME, AWAY), put(STATUS, "n1")])
        .run_guest(2);
    c.make(3, [mkdir(LOCK), put(STATUS, "n3")]).get_ahead(3);
    c.node(1).syncs_left = 0;
    c.form(&[1, 2, 3, 4], &[1, 2, 3, 4]).wait(1);
    c.form(&[1], &[1]).form(&[2, 3, 4], &[2, 3, 4]).wait(40);
    assert!(c.node(3).shows(AWAY) && !c.node(3).shows(STATUS));
    assert_eq!(c.holder(LOCK), Some(2));
}

/// The state of n2 is merged, and HA moves the guests back. Then n2 returns from an image, and runs one.
#[test]
fn old_image_brings_no_status_without_its_moves() {
    let mut c = recovered(1);
    let image = c.run_guest(2).image(2);
    assert_eq!(c.meet_ha().1, Some("n2".into()));
    c.make(
        1,
        [
            rename(AWAY, HOME),
            rename(SECOND_AWAY, SECOND_HOME),
            put(STATUS, "back"),
        ],
    );
    c.form(&[1], &[1]).put_back(2, &image);
    let (places, status, ..) = c.force(&[2]).run_guest(2).meet_ha();
    assert_eq!((places, status), ([true; 2], None));
}

/// Only n2 has changed HA's state, but n1 has started the guests from its old files.
#[test]
fn old_status_stands_if_all_guests_end_up_where_it_has_them() {
    for leader in [1, 2] {
        let mut c = with_guest(2);
        c.make(1, [mkdir("ha")])
            .make(1, new_file("ha/resources.cfg", "ct: 100\n"))
            .make(1, new_file(STATUS, "old"));
        c.form(&[1], &[1]).force(&[2]);
        c.make(2, [rename(HOME, AWAY), put(STATUS, "n2")]);
        c.force(&[1]).get_ahead(leader);
        assert_eq!(c.run_guest(1).meet([HOME]), ([true], vec![AWAY.into()]));
        assert_eq!(c.text(STATUS), "old");
    }
}
