//! Changes that are retransmitted because the members have changed.

use super::*;

/// The first change is retransmitted for a member that joins, and so follows the second. The node then continues alone.
#[test]
fn overtaken_change_is_applied_once_under_forced_quorum() {
    let mut c = Cluster::new(3);
    let (now, node) = (c.now, c.mkdir(1, "a").mkdir(1, "b").node(1));
    let (sent, core) = (node.step_unheard(now), &mut node.core);
    let members = [1, 2, 3].map(member);
    core.handle_membership(now, &members[..2], &[]);
    core.handle_message(now, member(1), &sent[0]);
    core.handle_membership(now, &members, &members[2..]);
    core.handle_message(now, member(1), &sent[1]);
    let quorum = QuorumState {
        is_quorate: true,
        is_forced: true,
        ring: vec![1],
    };
    core.handle_quorum(now, quorum);
    node.reaches = vec![1];
    let events = c.form(&[2, 3], &[2, 3]).wait(1);
    assert_eq!(events.matches("n1 done").count(), 2, "{events}");
}
