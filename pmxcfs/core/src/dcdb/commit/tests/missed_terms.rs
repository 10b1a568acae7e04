//! A member can follow a majority's session without storing its term. That must not count against its tree.

use super::*;
use crate::test_support::{create, put};

/// The disk of n2 has not synced the promise for this session, in which the others have committed a change.
fn with_slow_promise(mut c: Cluster) -> Cluster {
    c.make(1, ["base", "other"].map(create));
    for id in Vec::from_iter(c.nodes.iter().map(|node| node.id)) {
        c.form(&[id], &[id]);
    }
    c.wait(1);
    c.node(2).syncs_left = 0;
    c.meet([]);
    c.make(1, [create("committed")]);
    assert!(c.image(2).1.lineage().term < c.image(1).1.lineage().term);
    c
}

#[test]
fn change_of_an_excluded_member_outlasts_the_restart_of_a_third() {
    let mut c = with_slow_promise(Cluster::new(3));
    let stored = c.image(3);
    c.pause(3).create(1, "waiting").wait(0);
    c.pause(1).put_back(3, &stored);
    c.form(&[1, 2], &[1, 2, 3]).wait(0);
    c.node(2).syncs_left = u32::MAX;
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(8);
    let events = c.make(2, [create("later")]).resume(1).wait(3);
    assert!(events.contains("n1 done"), "{events}");
    assert!(c.node(3).shows("waiting"));
}

#[test]
fn forced_changes_after_an_open_one_are_not_merged() {
    let mut c = Cluster::new(2);
    c.favor_first();
    let mut c = with_slow_promise(c);
    let stored = c.image(1);
    c.node(1).disk = None;
    c.create(1, "open").wait(0);
    c.put_back(1, &stored);
    c.favor_first().force(&[2]).node(2).syncs_left = u32::MAX;
    let forced = c.make(2, [create("forced")]).image(2).0;
    assert_eq!(c.meet(["open", "forced"]), ([true; 2], vec![]));
    assert_eq!(c.node(1).core.tree().root(), forced.root());
}

#[test]
fn witnessed_change_is_not_overruled_by_an_open_one() {
    let mut c = Cluster::new(2);
    c.make(1, ["base", "f"].map(create));
    let term = c.node(1).lineage().term;
    c.form(&[1], &[1]).form(&[2], &[2]).wait(1);
    c.meet([]);
    c.pause(1).change(2, put("f", "open")).wait(0);
    c.restart(2, |_, _| {});
    c.restart(1, |_, standing| standing.lineage_mut().term = term);
    let witnessed = QuorumState {
        is_quorate: true,
        is_forced: false,
        ring: vec![1],
    };
    let now = c.form(&[1], &[1]).now;
    c.node(1).core.handle_quorum(now, witnessed);
    c.overrule(1).wait(1);
    c.make(1, [put("f", "answered")]).meet([]);
    assert_eq!(c.node(2).core.tree().file(b"f"), Some("answered".into()));
}
