//! Daemons that the watchdog has killed count as paused, also if it kills several at once.

use super::*;

const ALL: [u32; 3] = [1, 2, 3];

/// n1 has the lock only in its queue.
fn with_unread_lock() -> Cluster {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").mkdir(1, "other").wait(1);
    assert!(c.pause(1).mkdir(2, "lock").wait(5).contains("n2 done"));
    c
}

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

/// A caller on n1 asks for the lock, and gets its answer only when all daemons are back. Nothing has to be merged.
#[track_caller]
fn assert_waits_for_all(c: &mut Cluster, seconds: u64) {
    let events = c.mkdir(1, "lock").wait(seconds);
    assert!(
        !events.contains("done") && !events.contains("rw"),
        "{events}"
    );
    let events = c.form(&ALL, &ALL).wait(2);
    assert!(
        events.contains("n1 EEXIST") && !events.contains("n2 copy"),
        "{events}"
    );
}

#[test]
fn majority_begins_no_term_while_it_expects_a_daemon_back() {
    let mut c = with_unread_lock();
    c.pause(2).restart(1, |_, _| {});
    c.wipe(3);
    c.form(&ALL, &ALL).wait(5);
    c.restart(2, |_, _| {});
    assert_waits_for_all(c.form(&[1, 3], &ALL), 15);
}

#[test]
fn successor_of_a_killed_daemon_gives_the_others_the_time_of_a_restart() {
    for does_return in [true, false] {
        let mut c = with_unread_lock();
        c.wipe(3);
        for id in [1, 2] {
            c.restart(id, |_, _| {}).follow_killed();
        }
        c.form(&[1, 3], &ALL);
        if does_return {
            assert_waits_for_all(&mut c, 3);
        } else {
            assert!(c.wait(4).contains("n1 rw"));
        }
    }
}

#[test]
fn successor_of_a_killed_daemon_waits_for_nobody_next_to_a_member_with_write_bits() {
    let mut c = Cluster::new(3);
    c.form(&[1, 2], &ALL).form(&[3], &[3]).mkdir(1, "a").wait(1);
    c.restart(2, |_, _| {}).follow_killed();
    c.form(&[1], &ALL).wait(1);
    let events = c.form(&[1, 2], &ALL).mkdir(2, "b").wait(0);
    assert!(events.contains("n2 done"), "{events}");
}

#[test]
fn excluded_member_waits_for_daemons_that_are_killed_as_it_returns() {
    let mut c = with_excluded_member();
    assert!(c.pause(2).pause(3).resume(1).wait(2).contains("n1 leaves"));
    for id in [2, 3] {
        c.restart(id, |_, _| {});
    }
    c.form(&[1], &ALL).wait(1);
    let barrier = c.node(1).core.barrier();
    c.wait(1);
    assert!(!c.node(1).core.has_passed(barrier));
    assert_waits_for_all(&mut c, 15);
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

/// Outside the group, it would miss that the watchdog kills the other one.
#[test]
fn daemon_that_joins_a_paused_one_stays_in_the_group() {
    let (mut c, both) = (Cluster::new(2), [1, 2]);
    let (now, members) = (c.now, both.map(member).to_vec());
    c.pause(2).restart(1, |_, _| {}).handle_join(now, true);
    let node = c.form(&both, &both).node(1);
    node.members.clone_from(&members);
    node.receive(now, Missed::Members(members, vec![member(1)]));
    let events = c.wait(30);
    assert!(!events.contains("leaves"), "{events}");
}

#[test]
fn majority_of_one_node_waits_too() {
    for does_return in [true, false] {
        let (mut c, both) = (Cluster::new(2), [1, 2]);
        c.favor_first().mkdir(1, "base").mkdir(1, "other").wait(1);
        let before = c.node(1).lineage().promised;
        c.restart(1, |_, _| {}).follow_killed();
        c.restart(2, |_, _| {});
        c.favor_first().form(&[1], &both).wait(3);
        assert_eq!(c.node(1).lineage().promised, before);
        let members = if does_return { &both[..] } else { &[1] };
        assert!(c.form(members, &both).wait(1).contains("n1 rw"));
    }
}

#[test]
fn daemon_that_hangs_again_is_expected_back_again_by_a_paused_one() {
    let mut c = with_unread_lock();
    c.restart(1, |_, _| {});
    for _ in 0..2 {
        c.pause(2).pause(3).form(&ALL, &ALL).wait(0);
        c.pause(1).wait(20);
        for id in [2, 3] {
            c.restart(id, |_, _| {});
        }
        c.resume(1).form(&[1], &ALL).wait(1);
    }
    assert_waits_for_all(&mut c, 10);
}
