//! Guests and locks stay with the node on which they are in use.

use super::*;
use crate::{
    dcdb::commit::abandoned,
    test_support::{create, delete, mkdir, new_file, put, rename},
};

pub(super) const HOME: &str = "nodes/n1/lxc/100.conf";
pub(super) const AWAY: &str = "nodes/n2/lxc/100.conf";
const RULES: &str = "firewall/100.fw";
const LOCK: &str = "priv/lock/agent";

pub(super) fn with_guest(count: u32) -> Cluster {
    let mut c = Cluster::new(count);
    let dirs = "priv priv/lock firewall nodes nodes/n1 nodes/n1/lxc nodes/n2 nodes/n2/lxc";
    c.make(1, dirs.split(' ').map(mkdir))
        .make(1, new_file(HOME, "guest"))
        .make(1, new_file(RULES, "rules"));
    c
}

impl Cluster {
    pub(super) fn run_guest(&mut self, id: u32) -> &mut Self {
        self.node(id).core.set_running_guests([100].into());
        self
    }

    pub(super) fn text(&mut self, path: &str) -> Bytes {
        self.node(2).core.tree().file(path.as_bytes()).unwrap()
    }

    /// Restarts a daemon as the first one after a boot of its host.
    pub(super) fn reboot(&mut self, id: u32) {
        let abandoned = abandoned::record(self.node(id).core.tree());
        self.restart_with(
            id,
            Setup {
                abandoned,
                ..setup()
            },
            |_, _| {},
        );
    }

    /// Makes so many changes that this node's tree leads.
    pub(super) fn get_ahead(&mut self, id: u32) -> &mut Self {
        self.make(id, [create("ahead")])
            .make(id, (0..9).map(|count| put("ahead", [count])))
    }
}

/// Two nodes are forced apart, and n2 makes these changes while the guest runs on n1.
fn apart(changes: &[Op], leader: u32) -> Cluster {
    let mut c = with_guest(2);
    c.form(&[1], &[1]).force(&[2]).make(2, changes.to_vec());
    c.force(&[1]).run_guest(1).get_ahead(leader);
    c
}

#[test]
fn move_of_a_running_guest_is_a_conflict_whichever_tree_leads() {
    for leader in [1, 2] {
        let mut c = apart(&[rename(HOME, AWAY), put(AWAY, "edited")], leader);
        assert_eq!(c.meet([HOME, AWAY]), ([true, false], vec![AWAY.into()]));
        assert_eq!(c.text(HOME), "guest");
    }
}

#[test]
fn deletion_of_a_running_guest_is_a_conflict_whichever_tree_leads() {
    for leader in [1, 2] {
        let mut c = apart(&[rename(HOME, AWAY), delete(AWAY), delete(RULES)], leader);
        let (shown, listed) = c.meet([HOME, RULES]);
        assert_eq!(shown, [true, true], "{leader}");
        assert!(listed.contains(&HOME.into()), "{leader}: {listed:?}");
    }
}

#[test]
fn guest_keeps_the_edits_of_its_node() {
    let mut c = apart(&[rename(HOME, AWAY)], 2);
    c.make(1, [put(HOME, "edited")]);
    assert_eq!(c.meet([HOME]), ([true], vec![AWAY.into()]));
    assert_eq!(c.text(HOME), "edited");
}

#[test]
fn guest_keeps_the_edits_of_local_mode() {
    let mut c = apart(&[rename(HOME, AWAY)], 2);
    c.change_locally(1, &[put(HOME, "edited")]);
    assert_eq!(c.run_guest(1).meet([HOME]), ([true], vec![AWAY.into()]));
    assert_eq!(c.text(HOME), "edited");
}

/// Each side creates a guest 100, and n2 gives its own a firewall.
#[test]
fn running_guest_does_not_take_the_place_of_another_with_its_vmid() {
    let mut c = with_guest(2);
    c.make(1, [delete(HOME), delete(RULES)]);
    c.form(&[1], &[1]).force(&[2]).get_ahead(2);
    c.make(2, new_file(AWAY, "theirs"))
        .make(2, new_file(RULES, "theirs"));
    c.force(&[1]).make(1, new_file(HOME, "own")).run_guest(1);
    assert_eq!(c.meet([HOME, AWAY]), ([false, true], vec![HOME.into()]));
}

/// n2 destroys the guest, and gives its VMID to a new one.
#[test]
fn running_guest_is_listed_if_another_has_got_its_vmid() {
    let mac = |last| format!("net0: virtio=BC:24:11:0A:1B:{last}\n");
    let mut c = with_guest(2);
    c.make(1, [put(HOME, mac("2C"))]);
    c.form(&[1], &[1]).force(&[2]).make(2, [delete(HOME)]);
    c.make(2, new_file(AWAY, mac("FF")))
        .force(&[1])
        .run_guest(1);
    assert_eq!(c.meet([HOME, AWAY]), ([false, true], vec![HOME.into()]));
}

#[test]
fn guest_without_identifiers_is_the_same_after_it_was_saved_again() {
    let [created, written] = new_file(AWAY, "saved");
    let mut c = apart(&[delete(HOME), created, written], 2);
    assert_eq!(c.meet([HOME]), ([true], vec![AWAY.into()]));
}

#[test]
fn node_is_known_to_have_been_writable_after_a_restart_of_its_daemon() {
    let mut c = apart(&[rename(HOME, AWAY)], 2);
    c.restart(1, |_, _| {});
    assert_eq!(c.run_guest(1).meet([HOME]), ([true], vec![AWAY.into()]));
}

#[test]
fn guest_that_runs_on_both_sides_stays_as_the_leader_has_it() {
    for leader in [1, 2] {
        let mut c = apart(&[rename(HOME, AWAY)], leader);
        assert_eq!(c.run_guest(2).meet([HOME]).0, [leader == 1]);
    }
}

#[test]
fn node_that_was_only_isolated_vetoes_nothing() {
    let mut c = with_guest(2);
    c.run_guest(1).form(&[1], &[1]).force(&[2]);
    c.make(2, [rename(HOME, AWAY)]);
    assert_eq!(c.meet([AWAY]), ([true], vec![]));
}

#[test]
fn only_a_majority_that_is_serving_overrules_a_running_guest() {
    for is_serving in [true, false] {
        let mut c = with_guest(3);
        c.form(&[2, 3], &[2, 3]).force(&[1]).run_guest(1);
        c.make(2, [rename(HOME, AWAY)]);
        if !is_serving {
            [2, 3].into_iter().for_each(|id| c.reboot(id));
        }
        assert_eq!(c.meet([AWAY]).0, [is_serving]);
    }
}

#[test]
fn one_node_of_two_is_no_serving_majority_whatever_its_votes() {
    let mut c = with_guest(2);
    c.favor_first().make(1, [rename(HOME, AWAY)]);
    c.form(&[1], &[1, 2]).force(&[2]).run_guest(2);
    c.make(1, [rename(AWAY, HOME)]);
    assert_eq!(c.meet([AWAY]), ([true], vec![HOME.into()]));
}

#[test]
fn lock_from_before_a_boot_loses_to_a_running_holder() {
    for (has_booted, holder) in [(true, 1), (false, 2)] {
        let mut c = with_guest(3);
        c.form(&[2, 3], &[2, 3]).force(&[1]);
        c.make(2, [mkdir(LOCK)]).make(1, [mkdir(LOCK)]);
        if has_booted {
            c.reboot(2);
        }
        c.meet([]);
        let lock = c.node(3).core.tree().find(LOCK.as_bytes()).unwrap();
        assert_eq!(lock.writer, holder);
    }
}

#[test]
fn lock_of_local_mode_is_dropped_once_the_cluster_has_granted_and_released_it() {
    let work = [create("work")];
    for (meanwhile, is_kept) in [(&work[..], true), (&[mkdir(LOCK), delete(LOCK)], false)] {
        let mut c = with_guest(3);
        c.form(&[2, 3], &[2, 3]).form(&[1], &[1]).wait(1);
        c.change_locally(1, &[mkdir(LOCK)]);
        c.make(2, meanwhile.to_vec());
        assert_eq!(c.meet([LOCK]), ([is_kept], vec![]));
    }
}
