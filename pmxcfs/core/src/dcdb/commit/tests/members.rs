//! Members that come and go, or do not belong.

use super::*;
use crate::numbers::Term;

#[test]
fn notes_do_not_wait_long_for_readers() {
    let mut c = Cluster::new(3);
    (c.node(2).has_slow_readers, c.node(3).has_slow_readers) = (true, true);
    c.mkdir(1, "a").wait(0);
    assert!(!c.node(1).shows("a"));
    c.wait(1);
    assert!(c.node(1).shows("a"));
}

#[test]
fn paused_member_is_catching_up_until_its_note_returns() {
    let mut c = Cluster::new(3);
    c.node(1).core.handle_pause();
    // The return of quorum may overtake the end of the session, so it counts as a pause.
    c.form(&[2], &[2]).form(&[1, 2, 3], &[1, 2, 3]);
    for (is_dropping, events) in [(true, "0: n2 ro"), (false, "2000: n2 rw")] {
        c.is_dropping = is_dropping;
        c.expect(2, events);
        assert_eq!(c.node(1).core.is_catching_up(), is_dropping);
    }
    // A new session does not end the wait; the loss of quorum does.
    c.node(1).core.handle_pause();
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]);
    while c.step(&mut Vec::new()) && !c.node(1).core.member.has_entered() {}
    assert!(c.node(1).core.is_catching_up());
    assert!(!c.form(&[1], &[1]).node(1).core.is_catching_up());
}

#[test]
fn term_needs_promises_of_majority() {
    let mut c = Cluster::new(3);
    c.node(2).syncs_left = 0;
    let term = |c: &mut Cluster| Term::number(c.node(1).lineage().term);
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]);
    c.mkdir(1, "a").wait(1);
    assert!(c.node(1).core.tree().find(b"a").is_none());
    assert_eq!(term(&mut c), 1);
    c.node(2).syncs_left = 1;
    c.expect(1, "0: n1 done");
    assert_eq!(term(&mut c), 2);
    c.node(2).has_slow_readers = true;
    c.mkdir(1, "b").wait(1);
    c.form(&[1], &[1])
        .expect(0, "0: n1 ro, n1 EBUSY, n1 session");
}

#[test]
fn new_votes_start_one_session() {
    for (nodes, events) in [
        (1, "0: n1 session"),
        (3, "0: n1 session, n2 session, n3 session"),
    ] {
        let mut c = Cluster::new(nodes);
        for node in &mut c.nodes {
            node.core.handle_nodes(c.now, node_list(nodes + 1));
        }
        c.expect(3, events);
    }
}

#[test]
fn corosync_conf_reaches_hosts_and_keeps_other_cluster_out() {
    let mut other = Cluster::new(1);
    other.mkdir(1, "x").mkdir(1, "y").wait(1);
    let mut c = Cluster::new(3);
    c.create(1, "corosync.conf").wait(2);
    let generation = c.node(1).core.tree().generation();
    for (text, seen, events) in [
        ("totem {", generation, "0: n1 Warning, n1 EINVAL"),
        (CONF, generation + 1, "0: n1 EBUSY"),
        (CONF, generation, "0: n2 conf, n3 conf, n1 reload, n1 done"),
    ] {
        c.ask(1, Request::Change(write_conf(text), seen))
            .expect(1, events);
    }
    assert_eq!(c.node(2).core.conf_at_start(true), Some(CONF.into()));
    // A version that is not committed goes only to a host that has none.
    (c.node(1).disk, c.node(3).disk) = (None, None);
    let newer = write_conf(&CONF.replace("n: 1", "n: 2"));
    c.ask(1, Request::Change(newer, generation)).wait(0);
    assert!(c.node(2).core.conf_at_start(false).is_some());
    assert_eq!(c.node(2).core.conf_at_start(true), None);
    c.expect(1, "");
    (c.node(1).disk, c.node(3).disk) = (Some(Ok(())), Some(Ok(())));
    assert!(c.wait(1).contains("n2 reload"));
    c.form(&[2, 3], &[2, 3]).mkdir(2, "a").wait(1);
    c.nodes[0] = other.nodes.remove(0);
    c.form(&[1, 2, 3], &[1, 2, 3]).expect(60, "0: n1 ro, n1 Error, n1 leaves, n2 session, n3 session; 60000: n1 leaves, n2 session, n3 session");
    assert!(c.node(1).core.summary().refused.is_some());
}

#[test]
fn only_lowest_member_recounts_and_once_for_each_list() {
    let mut c = Cluster::new(3);
    let now = c.now;
    c.node(3).core.handle_nodes(now, node_list(5));
    c.expect(2, "");
    // The session gets the newer list of node 3, so the votes still differ.
    c.node(1).core.handle_nodes(now, node_list(4));
    c.expect(3, "0: n1 session, n2 session, n3 session");
}

#[test]
fn member_that_joins_is_not_steady_and_gets_waiting_messages() {
    let members = [1, 2, 3].map(member);
    for (joined, steady, resent) in [(&[][..], &[1, 2, 3][..], 0), (&[member(3)], &[1, 2], 1)] {
        let mut c = Cluster::new(4);
        let (now, core) = (c.now, &mut c.node(2).core);
        let (_, change) = core.member.dfsm.make_normal(0, 0, Bytes::new());
        core.handle_membership(now, &members, &[]);
        core.handle_message(now, member(2), &change);
        core.handle_membership(now, &members, joined);
        assert_eq!(core.member.participant.continuous_members(), steady);
        // The second hello has replaced the first.
        assert_eq!(core.unsent(), 1 + resent);
    }
}

#[test]
fn member_leaves_if_it_cannot_start_synchronization() {
    let mut c = Cluster::new(3);
    c.sending = Err(McastError::Backpressure);
    c.form(&[1, 2], &[1, 2]).mkdir(1, "a");
    c.expect(51, "50020: n1 ro, n1 leaves, n2 ro, n2 leaves, n3 session");
    // Any other error is final.
    c.sending = Err(McastError::NotMember);
    assert!(c.wait(5).contains("n1 leaves"));
}

#[test]
fn members_return_one_by_one_after_tie_with_other_cluster() {
    let (mut c, mut other) = (Cluster::new(3), Cluster::new(1));
    other.mkdir(1, "x").mkdir(1, "y").wait(1);
    c.create(1, "corosync.conf").wait(1);
    c.change(1, write_conf(CONF)).mkdir(1, "a").wait(1);
    c.form(&[1], &[1]).form(&[2], &[2]).form(&[3], &[3]).wait(1);
    c.nodes[0] = other.nodes.remove(0);
    c.form(&[1, 2], &[1, 2]).expect(7, "0: n1 ro, n1 Error, n1 leaves, n2 Error, n2 leaves; 5700: n1 session; 6400: n1 leaves, n2 leaves");
    c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).wait(7);
    assert!(c.node(1).core.summary().refused.is_some() && c.node(2).core.writable().is_ok());
}

#[test]
fn restarted_member_shows_what_it_had_only_stored() {
    let mut c = Cluster::new(3);
    let shown = c.node(1).core.tree().clone();
    c.mkdir(1, "a").wait(1);
    c.restart_with(1, showing(&shown), |tree, _| tree.continue_counters(&shown));
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
    assert!(c.node(1).shows("a"));
}
