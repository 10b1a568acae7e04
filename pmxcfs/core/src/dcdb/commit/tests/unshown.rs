//! A winner's changes that no reader has seen must not overrule the acknowledged changes of another member.

use super::*;
use crate::{
    dcdb::lineage::election::Election,
    merge::MergeQueue,
    test_support::{create, new_file, put},
};

/// Node 1 has more forced changes than node 2, and one under way as they meet.
#[test]
fn forced_change_that_was_not_shown_overrules_no_acknowledged_one() {
    for is_rival in [true, false] {
        let mut c = Cluster::new(2);
        c.create(1, "file").create(1, "base").wait(1);
        let [[_, unshown], [_, answered]] = ["unshown", "answered"].map(|it| new_file("file", it));
        c.force(&[1]).force(&[2]).make(1, ["a", "b"].map(create));
        c.make(2, is_rival.then_some(answered)).node(1).disk = None;
        c.change(1, unshown).wait(0);
        let mut events = c.form(&[1, 2], &[1, 2]).wait(0);
        c.node(1).disk = Some(Ok(()));
        events += &c.wait(2);
        assert_eq!(c.meet(["a", "b"]), ([true, true], vec![]));
        let (text, answer) = match is_rival {
            true => ("answered", "n1 EBUSY"),
            false => ("unshown", "n1 done"),
        };
        assert_eq!(c.node(2).core.tree().file(b"file"), Some(text.into()));
        assert!(events.contains(answer), "{events}");
    }
}

#[test]
fn forced_change_that_a_killed_daemon_had_not_shown_overrules_no_acknowledged_one() {
    let mut c = Cluster::new(2);
    c.create(1, "file").create(1, "base").wait(1);
    let [[_, unshown], [_, answered]] = ["unshown", "answered"].map(|it| new_file("file", it));
    c.force(&[1]).force(&[2]).make(1, ["a", "b"].map(create));
    let shown = c.node(1).core.tree().clone();
    c.make(2, [answered]).node(1).disk = None;
    c.change(1, unshown).wait(0);
    c.restart_with(1, showing(&shown), |tree, _| tree.continue_counters(&shown));
    assert_eq!(c.meet(["a", "b"]), ([true, true], vec![]));
    assert_eq!(c.node(2).core.tree().file(b"file"), Some("answered".into()));
}

/// The stored tree is the leader's, whose callers know more than this node has shown.
#[test]
fn adopted_tree_is_not_withdrawn_after_a_kill() {
    let mut c = Cluster::new(2);
    c.create(1, "base").wait(1);
    c.force(&[1]).make(1, ["a", "b"].map(create));
    let shown = c.node(1).core.tree().clone();
    c.make(1, [create("c")]).node(1).syncs_left = 0;
    c.form(&[1, 2], &[1, 2]).wait(0);
    let adopted = c.image(1);
    c.restart_with(2, showing(&shown), |tree, standing| {
        (*tree, *standing) = adopted;
        standing.set_committed(shown.version());
        tree.continue_counters(&shown);
    });
    let (tree, mut standing) = c.image(2);
    assert!(standing.lineage().offline.is_some());
    let (election, queue) = (Election::new(Vec::new()), &mut MergeQueue::default());
    let withdrawn = standing.withdraw_unshown(&tree, (&election, 0), queue, 0);
    assert!(withdrawn.is_none());
}

/// n1 may have answered these changes before it lost power, so they must not be dropped either.
#[test]
fn stored_changes_that_the_leader_has_not_shown_are_merged_last() {
    for is_killed in [false, true] {
        let mut c = Cluster::new(2);
        c.make(1, ["base", "f", "g"].map(create));
        let before = c.image(1);
        let shown = c.make(1, ["a", "b"].map(create)).image(2).0;
        c.pause(1).change(2, put("f", "open")).wait(0);
        c.change(2, put("g", "open")).wait(0);
        c.form(&[2], &[2]).put_back(1, &before);
        if is_killed {
            c.restart_with(2, showing(&shown), |tree, _| tree.continue_counters(&shown));
        }
        c.force(&[1]).make(1, [put("f", "answered")]);
        assert_eq!(c.meet(["a", "b"]), ([true; 2], vec!["f".into()]));
        let files = [b"f", b"g"].map(|it| c.node(2).core.tree().file(it));
        assert_eq!(files, ["answered", "open"].map(|it| Some(it.into())));
    }
}
