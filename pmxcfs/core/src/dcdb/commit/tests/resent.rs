//! Changes that are retransmitted because the members have changed.

use super::*;

/// A change that waits in the queue is sent again when a member joins, and so follows later ones.
fn with_overtaken_change() -> Cluster {
    let mut c = Cluster::new(3);
    let (now, node) = (c.now, c.mkdir(1, "a").mkdir(1, "b").node(1));
    let (sent, core) = (node.step_unheard(now), &mut node.core);
    let members = [1, 2, 3].map(member);
    core.handle_membership(now, &members[..2], &[]);
    core.handle_message(now, member(1), &sent[0]);
    core.handle_membership(now, &members, &members[2..]);
    core.handle_message(now, member(1), &sent[1]);
    c
}

#[test]
fn change_that_is_overtaken_after_join_is_applied_once() {
    let mut c = with_overtaken_change();
    assert!(c.form(&[1], &[1, 2]).wait(6).ends_with("n1 done, n1 done"));
}

#[test]
fn overtaken_change_is_applied_once_under_forced_quorum() {
    let mut c = with_overtaken_change();
    let (now, node) = (c.now, c.node(1));
    let quorum = QuorumState {
        is_quorate: true,
        is_forced: true,
        ring: vec![1],
    };
    node.core.handle_quorum(now, quorum);
    node.reaches = vec![1];
    let events = c.form(&[2, 3], &[2, 3]).wait(1);
    assert_eq!(events.matches("n1 done").count(), 2, "{events}");
}
