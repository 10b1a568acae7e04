//! Direct notes cost one message in the ring, and the ring takes over when they fail.

use std::net::{Ipv4Addr, SocketAddr};

use super::*;
use crate::numbers::TreeVersion;

impl Cluster {
    /// Nodes 1 to `count`, of which the first `direct` take direct notes.
    pub(super) fn with_direct(count: u32, direct: u32) -> Self {
        let mut c = Self::new(count);
        for id in 1..=direct {
            let address = SocketAddr::from((Ipv4Addr::from(id), 5404));
            let endpoints = vec![Endpoint::new(0, address)];
            c.node(id)
                .core
                .handle_endpoints([id.to_le_bytes()[0]; 32], endpoints);
        }
        c.wait(1);
        c
    }

    fn detour(&self) -> Option<String> {
        self.nodes[0].core.detour(self.now)
    }

    /// Messages in the ring, and datagrams, since the last wait.
    fn sent(&self) -> (usize, usize) {
        (self.messages, self.datagrams)
    }
}

#[test]
fn cost_grows_with_the_number_of_members() {
    for count in [2, 3, 16] {
        let (mut c, others) = (Cluster::with_direct(count, count), count as usize - 1);
        c.mkdir(1, "a").expect(2, "0: n1 done");
        assert_eq!(c.sent(), (1, 3 * others));
        assert!(c.nodes.iter().all(|node| node.shows("a")));
        c.ask(1, Request::Sync).expect(2, "0: n1 done");
        assert_eq!(c.sent(), (0, 2 * others));
        c.mkdir(2, "a").expect(2, "0: n2 EEXIST");
        assert_eq!(c.sent(), (1, others));
    }
}

#[test]
fn hanging_disk_of_a_member_delays_one_change_by_milliseconds() {
    let mut c = Cluster::with_direct(3, 3);
    c.node(3).disk = None;
    c.mkdir(1, "a").expect(1, "1: n1 done");
    c.mkdir(1, "b").expect(1, "0: n1 done");
    assert!(c.node(3).shows("b") && c.messages == 1);
}

#[test]
fn notes_from_far_away_are_waited_for() {
    let mut c = Cluster::with_direct(3, 3);
    c.latency = Duration::from_millis(65);
    // The pings of a new session measure that.
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
    c.mkdir(1, "a").expect(1, "195: n1 done");
    assert_eq!((c.sent(), c.node(1).core.fallbacks()), ((1, 6), 0));
}

#[test]
fn ring_takes_over_until_datagrams_pass_again() {
    for blocked in [1, 3] {
        let mut c = Cluster::with_direct(3, 3);
        c.blocked = Some(blocked);
        c.mkdir(1, "a").expect(2, "50: n1 done");
        c.mkdir(1, "b").expect(2, "0: n1 done");
        assert!(c.node(3).shows("b") && c.node(1).core.fallbacks() == 1);
        assert_eq!(c.detour(), None);
        c.wait(10);
        let reason = c.detour().unwrap();
        assert!(
            reason.starts_with("no response") && reason.contains("n3;"),
            "{reason}"
        );
        c.blocked = None;
        c.wait(10);
        c.mkdir(1, "c").expect(1, "0: n1 done");
        assert_eq!((c.sent(), c.detour()), ((1, 6), None));
    }
}

#[test]
fn writer_searches_for_a_path_if_another_member_polls_first() {
    let mut c = Cluster::with_direct(3, 3);
    c.blocked = Some(1);
    c.mkdir(1, "a").wait(10);
    // A busy moment makes n1 alone measure a long round trip, so it waits longer than the others do.
    (c.blocked, c.latency) = (None, Duration::from_millis(100));
    c.wait(20);
    (c.blocked, c.latency) = (Some(1), Duration::ZERO);
    c.mkdir(1, "b").expect(1, "200: n1 done");
    c.mkdir(1, "c").expect(1, "0: n1 done");
    c.blocked = None;
    c.wait(10);
    c.mkdir(1, "d").expect(1, "0: n1 done");
    assert_eq!(c.sent(), (1, 6));
}

#[test]
fn early_poll_of_another_member_starts_no_search() {
    let mut c = Cluster::with_direct(3, 3);
    c.latency = Duration::from_millis(65);
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
    c.mkdir(1, "a").run(Duration::from_millis(140));
    let (now, core) = (c.now.at, &mut c.node(1).core);
    core.reports.recheck_paths(now, report_facts!(core));
    c.expect(1, "55: n1 done");
    assert_eq!(c.sent(), (0, 0));
}

#[test]
fn later_change_in_the_ring_confirms_one_whose_datagrams_are_lost() {
    let mut c = Cluster::with_direct(3, 3);
    c.blocked = Some(1);
    c.mkdir(1, "a").step(&mut Vec::new());
    // As after a fallback of its own.
    c.node(2).core.handle_endpoints([2; 32], Vec::new());
    c.mkdir(2, "b").expect(1, "0: n1 done, n2 done");
}

#[test]
fn sync_is_repeated_in_the_ring() {
    let mut c = Cluster::with_direct(3, 3);
    c.mkdir(1, "a").wait(1);
    c.blocked = Some(1);
    c.ask(1, Request::Sync).expect(1, "50: n1 done");
}

#[test]
fn change_of_a_writer_that_hangs_is_committed_by_the_others() {
    let mut c = Cluster::with_direct(3, 3);
    c.mkdir(1, "a").step(&mut Vec::new());
    c.pause(1).wait(0);
    assert!(!c.node(2).shows("a"));
    c.wait(1);
    assert!(c.node(2).shows("a") && c.node(3).shows("a"));
}

#[test]
fn hanging_member_is_left_behind() {
    let mut c = Cluster::with_direct(3, 3);
    c.pause(3).mkdir(1, "a");
    c.expect(4, "850: n1 Warning; 3900: n1 done");
    c.mkdir(2, "b").expect(0, "0: n2 done");
}

#[test]
fn ring_is_used_next_to_a_member_without_direct_notes() {
    let mut c = Cluster::with_direct(3, 2);
    c.mkdir(1, "a").expect(1, "0: n1 done");
    assert_eq!(c.sent(), (5, 0));
}

#[test]
fn poll_of_another_member_causes_no_second_one() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "a").step(&mut Vec::new());
    c.is_dropping = true;
    c.wait(0);
    assert!(c.messages > 0);
    let core = &mut c.node(1).core;
    core.reports
        .handle_poll(member(2), TreeVersion::ZERO, &core.member);
    c.wait(0);
    assert_eq!(c.messages, 0);
}
