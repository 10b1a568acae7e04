//! What node 1 makes of the proposals of outsiders. Nodes 2 and 3 are members of its ring, 4 to 6 are not.

use std::time::Instant;

use super::{alone, join, ms};
use crate::proto::srp::{Config, Phase, Srp};
use crate::wire::srp::NodeId;

/// A sixteenth of the consensus timeout, in milliseconds.
const DISPUTE: u64 = 225;
const NONE: [u32; 0] = [];

struct Gathering {
    srp: Srp,
    start: Instant,
}

impl Gathering {
    fn new() -> Self {
        let (mut srp, start) = alone(Config::default());
        srp.installed_members.extend([NodeId(2), NodeId(3)]);
        let mut node = Self { srp, start };
        node.hear(0, 6, &[]);
        assert_eq!(node.srp.phase(), Phase::Gather);
        node
    }

    /// Returns the nodes that have failed after a join message at this time.
    fn hear(&mut self, at_ms: u64, from: u32, failed: &[u32]) -> Vec<u32> {
        self.hear_in_ring(at_ms, from, failed, 100)
    }

    fn hear_in_ring(&mut self, at_ms: u64, from: u32, failed: &[u32], ring_seq: u64) -> Vec<u32> {
        let join = join(from, &[1, 2, 3, 4, 5, 6], failed, ring_seq);
        self.srp.handle_datagram(self.start + ms(at_ms), &join).ok();
        self.srp
            .membership
            .failed
            .iter()
            .map(|node| node.0)
            .collect()
    }

    fn keeps_out(&self, node: u32) -> bool {
        self.srp.is_unreachable(self.start, NodeId(node))
    }
}

#[test]
fn outsider_is_believed_about_outsiders() {
    assert_eq!(Gathering::new().hear(0, 4, &[5]), [5]);
}

#[test]
fn outsider_that_fails_a_member_is_failed_instead() {
    for accused in [&[1][..], &[2], &[2, 5]] {
        let mut node = Gathering::new();
        assert_eq!(node.hear(10, 4, accused), NONE);
        assert_eq!(node.hear(9 + DISPUTE, 4, accused), NONE);
        assert_eq!(node.hear(10 + DISPUTE, 4, accused), [4]);
    }
}

#[test]
fn outsider_that_does_not_believe_this_node_is_failed() {
    let mut node = Gathering::new();
    assert_eq!(node.hear(0, 2, &[3]), [3]);
    for outsider in [4, 5] {
        node.hear(0, outsider, &[]);
    }
    node.hear(1, 5, &[3]);
    assert_eq!(node.hear(DISPUTE, 4, &[]), [3, 4]);
    assert_eq!(node.hear(DISPUTE, 5, &[3]), [3, 4]);
}

#[test]
fn member_reports_the_outsider_that_it_cannot_reach() {
    let mut node = Gathering::new();
    node.hear(0, 4, &[]);
    for at_ms in [10, 1000, 3000] {
        assert_eq!(node.hear(at_ms, 4, &[2]), NONE);
    }
    assert_eq!(node.hear(3000, 2, &[4]), [4]);
    assert!(node.keeps_out(4));
}

#[test]
fn outsider_in_a_dispute_with_a_member_is_not_kept_out() {
    let mut node = Gathering::new();
    node.hear(0, 4, &[2]);
    assert_eq!(node.hear(1, 2, &[4]), [4]);
    assert!(!node.keeps_out(4));
}

#[test]
fn members_do_not_leave_it_to_each_other_to_let_a_node_in() {
    // The member takes its report back.
    let mut node = Gathering::new();
    node.hear(0, 4, &[]);
    node.hear(1, 2, &[4]);
    node.hear(2, 2, &[]);
    assert!(!node.keeps_out(4));
    // This node does, and the member repeats what it has learned from this one.
    let mut node = Gathering::new();
    node.hear(0, 4, &[]);
    node.hear(1, 2, &[4]);
    assert_eq!(node.hear_in_ring(2, 4, &[], 104), NONE);
    assert_eq!(node.hear(3, 3, &[4]), [4]);
    assert!(!node.keeps_out(4));
}
