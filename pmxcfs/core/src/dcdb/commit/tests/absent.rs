//! Which daemons are waited for when they are out of the group, and which are not.

use super::*;
use crate::wire::{control::Control, note::Note};

const ALL: [u32; 3] = [1, 2, 3];

/// n1 is paused, and was excluded when n3 restarted. The others have granted the lock since.
fn with_excluded_member() -> Cluster {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").mkdir(1, "other").wait(1);
    c.pause(1).restart(3, |_, _| {});
    c.form(&[1, 2], &ALL).wait(0);
    assert!(
        c.form(&ALL, &ALL)
            .mkdir(2, "lock")
            .wait(8)
            .contains("n2 done")
    );
    c
}

/// n1 is paused. The daemons of n2 and n3 have started, and wait for its state.
fn with_awaited_state() -> Cluster {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").wait(1);
    c.pause(1);
    for id in [2, 3] {
        c.restart(id, |_, _| {});
    }
    assert_eq!(c.form(&ALL, &ALL).wait(5), "");
    c
}

/// n1 has left the group to start the synchronization over, and is paused before it joins again.
fn with_member_away() -> Cluster {
    let mut c = with_awaited_state();
    let away = Note::Control(Control::Away).encode();
    let (now, away) = (c.now, Dfsm::make_note(Participant::PROTOCOL, away));
    for id in [2, 3] {
        c.node(id).core.handle_message(now, member(1), &away);
    }
    c.form(&[2, 3], &ALL);
    c
}

#[test]
fn paused_daemon_that_may_have_the_newest_tree_is_waited_for() {
    let mut c = with_awaited_state();
    let events = c.wait(100);
    assert!(!events.contains("session"), "{events}");
    let events = c.resume(1).wait(1);
    assert!(events.contains("n2 rw"), "{events}");
}

#[test]
fn daemon_that_has_died_is_not_waited_for() {
    let mut c = with_awaited_state();
    let events = c.form(&[2, 3], &ALL).mkdir(2, "a").wait(0);
    assert!(events.contains("n2 done"), "{events}");
}

#[test]
fn member_that_has_announced_its_return_is_expected_back_for_20_s() {
    let mut c = with_member_away();
    c.wait(1);
    // The new daemon has not heard the announcement, and learns of it from the claim of n2.
    c.restart(3, |_, _| {});
    let events = c.form(&[2, 3], &ALL).mkdir(3, "a").wait(18);
    assert!(
        !events.contains("rw") && !events.contains("done"),
        "{events}"
    );
    let events = c.wait(2);
    assert!(
        events.contains("n2 rw") && events.contains("n3 done"),
        "{events}"
    );
}

#[test]
fn member_is_not_expected_back_once_its_host_has_left_the_ring() {
    let mut c = with_member_away();
    assert!(!c.wait(1).contains("rw"));
    let events = c.form(&[2, 3], &[2, 3]).wait(0);
    assert!(
        events.contains("n2 rw") && events.contains("n3 rw"),
        "{events}"
    );
}

#[test]
fn excluded_member_that_is_left_alone_passes_no_barrier_while_the_others_restart() {
    let mut c = with_excluded_member();
    assert!(c.pause(2).pause(3).resume(1).wait(0).contains("n1 leaves"));
    for id in [2, 3] {
        c.restart(id, |_, _| {});
    }
    c.form(&[1], &ALL).wait(1);
    let barrier = c.node(1).core.barrier();
    assert!(!c.mkdir(1, "lock").wait(1).contains("done"));
    assert!(!c.node(1).core.has_passed(barrier));
    assert!(c.form(&ALL, &ALL).wait(2).contains("n1 EEXIST"));
    assert!(c.node(1).core.has_passed(barrier));
}

#[test]
fn call_outlasts_an_exclusion_after_which_all_others_are_killed() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").mkdir(1, "other").wait(1);
    let now = c.mkdir(1, "a").now;
    c.node(1).step_unheard(now);
    c.pause(1).restart(3, |_, _| {});
    c.form(&[1, 2], &ALL).wait(0);
    c.form(&ALL, &ALL).mkdir(2, "b").wait(8);
    assert!(c.resume(1).wait(0).contains("n1 leaves"));
    c.pause(1).wait(1);
    for id in [2, 3] {
        c.restart(id, |_, _| {});
    }
    let events = c.resume(1).form(&ALL, &ALL).wait(2);
    assert!(events.contains("n1 done"), "{events}");
}

#[test]
fn daemon_that_joins_a_paused_one_stays_in_the_group() {
    let (mut c, both) = (Cluster::new(2), [1, 2]);
    let (now, members) = (c.now, both.map(member).to_vec());
    c.pause(2).restart(1, |_, _| {}).handle_join(now, true);
    let node = c.form(&both, &both).node(1);
    node.members.clone_from(&members);
    node.receive(now, Input::Members(members, vec![member(1)]));
    let events = c.wait(30);
    assert!(!events.contains("leaves"), "{events}");
}
