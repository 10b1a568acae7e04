//! A caller is answered after one round, and readers on the other nodes wait for the commit instead.

use super::*;

const ONE_WAY: Duration = Duration::from_millis(10);

impl Node {
    fn holds(&self) -> bool {
        self.core.held() > 0
    }
}

/// n1 has just answered for the directory `a`, and its commit is under way.
fn answered(count: u32) -> Cluster {
    let mut c = Cluster::with_direct(count, count);
    c.latency = ONE_WAY;
    assert_eq!(c.mkdir(1, "a").run(ONE_WAY), "10: n1 done");
    assert!(
        c.nodes[1..]
            .iter()
            .all(|node| node.holds() && !node.shows("a"))
    );
    c
}

/// The commit never arrives.
fn lost_commit(count: u32) -> Cluster {
    let mut c = answered(count);
    c.under_way.clear();
    c
}

#[test]
fn commit_ends_the_holds() {
    let mut c = answered(3);
    c.run(ONE_WAY);
    assert!(c.nodes.iter().all(|node| node.shows("a") && !node.holds()));
}

#[test]
fn writer_waits_for_a_member_that_does_not_hold() {
    let mut c = Cluster::with_direct(3, 3);
    (c.latency, c.node(3).can_hold) = (ONE_WAY, false);
    c.mkdir(1, "a").expect(1, "30: n1 done");
}

#[test]
fn large_group_holds_nothing() {
    answered(5);
    let mut c = Cluster::with_direct(6, 6);
    c.latency = ONE_WAY;
    c.mkdir(1, "a").expect(1, "30: n1 done");
}

#[test]
fn access_rules_and_corosync_conf_take_two_rounds() {
    let mut c = Cluster::with_direct(3, 3);
    c.mkdir(1, "priv").wait(1);
    c.latency = ONE_WAY;
    for path in [crate::access_rules::RULES, "corosync.conf"] {
        assert!(c.create(1, path).wait(1).ends_with("30: n1 done"));
    }
}

#[test]
fn writer_that_lacks_a_report_releases_the_readers_without_the_ring() {
    let mut c = Cluster::with_direct(3, 3);
    c.pause(3).mkdir(1, "a").wait(0);
    assert!(c.node(2).holds());
    c.is_dropping = true;
    c.run(Duration::from_millis(50));
    assert!(!c.node(2).holds() && !c.node(2).shows("a"));

    // It must not rely on the hold that it has released, or on one that n3 reports late.
    (c.node(2).has_slow_readers, c.node(3).can_hold) = (true, true);
    assert_eq!(c.resume(3).run(Duration::from_millis(100)), "");
    c.node(2).has_slow_readers = false;
    c.expect(0, "0: n1 done");
}

#[test]
fn release_leaves_the_hold_for_a_change_that_is_answered() {
    let mut c = answered(3);
    let answered = c.node(2).core.held();
    // n2 has the commit, but its kernel is slow.
    (c.node(2).has_slow_readers, c.latency) = (true, Duration::ZERO);
    c.run(ONE_WAY);
    c.pause(3).mkdir(1, "b").run(Duration::from_millis(100));
    assert_eq!(
        c.node(1).core.member.session().unwrap().released().0,
        answered + 1
    );
    assert_eq!(c.node(2).core.held(), answered);
}

#[test]
fn lost_commit_is_repeated() {
    let mut c = lost_commit(3);
    c.run(Duration::from_millis(70));
    assert!(c.nodes.iter().all(|node| node.shows("a")));
}

#[test]
fn blocked_commits_delay_readers_once() {
    let mut c = lost_commit(3);
    c.blocked = Some(3);
    c.run(Duration::from_millis(250));
    assert!(c.nodes.iter().all(|node| node.shows("a") && !node.holds()));
    c.mkdir(1, "b").expect(0, "0: n1 done");
    assert!(c.node(3).shows("b"));
}

#[test]
fn hold_outlasts_its_session() {
    let mut c = lost_commit(3);
    (c.node(2).syncs_left, c.node(3).syncs_left) = (0, 0);
    c.form(&[2, 3], &[1, 2, 3]).form(&[1], &[1]).wait(2);
    assert!(c.node(2).holds() && !c.node(2).shows("a"));
    (c.node(2).syncs_left, c.node(3).syncs_left) = (u32::MAX, u32::MAX);
    c.wait(0);
    assert!(c.node(2).shows("a") && !c.node(2).holds());
}

#[test]
fn member_that_is_cut_off_ends_its_hold_with_its_write_bits() {
    let mut c = lost_commit(3);
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(0);
    assert!(!c.node(3).holds() && c.node(3).core.writable().is_err());
}

/// No caller waits here, so only the hold can get the session degraded.
#[test]
fn readers_outlast_a_writer_that_hangs_after_its_answer() {
    let mut c = lost_commit(2);
    c.pause(1).wait(5);
    assert!(c.node(2).shows("a") && !c.node(2).holds());
}

#[test]
fn fsync_covers_what_is_held() {
    let mut c = lost_commit(3);
    c.ask(2, Request::Sync).wait(0);
    assert_eq!(
        c.node(2).core.callers.wanted(),
        c.node(1).core.member.version()
    );
}
