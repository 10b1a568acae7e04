//! What large groups send.

use super::*;

fn all(count: u32) -> Vec<u32> {
    (1..=count).collect()
}

#[test]
fn synchronization_sends_only_the_states_that_differ() {
    for (has_missed_a_change, states) in [(false, 0), (true, 2)] {
        let mut c = Cluster::new(8);
        c.mkdir(1, "a").wait(1);
        c.form(&[8], &[8]).form(&all(7), &all(7)).wait(1);
        assert_eq!(c.states, 0);
        if has_missed_a_change {
            c.mkdir(1, "b").wait(1);
        }
        assert!(c.form(&all(8), &all(8)).wait(1).contains("n8 rw"));
        assert_eq!(
            (c.states, c.node(8).shows("b")),
            (states, has_missed_a_change)
        );
    }
}

#[test]
fn paths_outlast_a_synchronization() {
    let mut c = Cluster::with_direct(8, 8);
    c.form(&[8], &[8]).form(&all(7), &all(7)).wait(1);
    assert_eq!(c.datagrams, 0);
    c.mkdir(1, "a").expect(1, "0: n1 done");
    assert_eq!(c.messages, 1);
}

/// n8 has missed a change, and is paused just before it takes the leader's tree.
fn with_late_newcomer() -> Cluster {
    let mut c = Cluster::with_direct(8, 8);
    c.form(&[8], &[8]).form(&all(7), &all(7)).wait(1);
    c.mkdir(1, "missed").wait(1);
    c.form(&all(8), &all(8));
    while c.node(8).core.mode() != Mode::Update {
        assert!(c.step(&mut Vec::new()));
    }
    c.pause(8).wait(0);
    c
}

#[test]
fn changes_wait_for_a_new_member_instead_of_filling_its_queue() {
    let mut c = with_late_newcomer();
    assert_eq!(c.mkdir(1, "a").run(Duration::from_millis(900)), "");
    assert_eq!(c.messages, 0);
    let events = c.resume(8).wait(0);
    assert!(events.contains("n1 done"), "{events}");
}

#[test]
fn new_member_that_hangs_delays_one_change_by_a_second() {
    let mut c = with_late_newcomer();
    c.mkdir(1, "a").expect(2, "1000: n1 done");
    c.mkdir(1, "b").expect(1, "0: n1 done");
}

#[test]
fn hanging_members_delay_a_large_group_for_less_than_5_s() {
    for (hanging, has_regrouped) in [(1, false), (8, false), (1, true), (8, true)] {
        let mut c = Cluster::with_direct(20, 20);
        for id in 2..2 + hanging {
            c.pause(id);
        }
        if has_regrouped {
            c.form(&[20], &[20]).form(&all(19), &all(19));
        }
        let events = c.mkdir(1, "a").run(Duration::from_millis(4999));
        assert!(
            events.contains("n1 done"),
            "{hanging}, {has_regrouped}: {}",
            c.wait(9)
        );
    }
}

#[test]
fn members_that_wait_for_the_same_one_share_the_roll_call() {
    let mut c = Cluster::with_direct(20, 20);
    c.pause(20);
    for id in 1..20 {
        c.mkdir(id, "a");
    }
    c.wait(2);
    c.wait(2);
    // Four probes a second, and an answer of each member every 750 ms.
    assert!((8..=8 + 18 * 3).contains(&c.messages), "{}", c.messages);
    assert_eq!(c.wait(1).matches("EEXIST").count(), 18);
}

#[test]
fn nobody_is_blamed_while_most_members_are_late() {
    let mut c = Cluster::with_direct(20, 20);
    for id in 2..=20 {
        c.pause(id);
    }
    c.mkdir(1, "a");
    let mut events = String::new();
    for id in 2..=20 {
        events += &c.run(Duration::from_millis(if id < 20 { 200 } else { 2000 }));
        c.resume(id);
    }
    assert_eq!(events + &c.wait(1), "0: n1 done");
    assert_eq!(c.node(1).core.fallbacks(), 0);
}

#[test]
fn lost_datagram_is_repeated_without_a_poll() {
    let mut c = Cluster::with_direct(8, 8);
    c.blocked = Some(5);
    c.mkdir(1, "a").expect(0, "");
    c.blocked = None;
    c.expect(1, "100: n1 done");
    assert_eq!(c.node(1).core.fallbacks(), 0);
}

#[test]
fn blocked_datagrams_delay_a_large_group_once_and_cost_no_lease() {
    for (count, blocked) in [(8, 1), (8, 5), (20, 1), (20, 5)] {
        let mut c = Cluster::with_direct(count, count);
        c.blocked = Some(blocked);
        let events = c.mkdir(1, "a").wait(1);
        assert!(
            events.ends_with(": n1 done") && !events.contains("Warning"),
            "{events}"
        );
        c.mkdir(1, "b").expect(5, "0: n1 done");
    }
}

/// These members have lost their leases, and answer again.
fn with_probation(ids: &[u32]) -> Cluster {
    let mut c = Cluster::with_direct(20, 20);
    ids.iter().for_each(|id| _ = c.pause(*id));
    c.mkdir(1, "first").wait(5);
    ids.iter().for_each(|id| _ = c.resume(*id));
    c.wait(1);
    c
}

#[test]
fn member_without_a_lease_takes_direct_notes_only_while_it_is_prompt() {
    let mut c = with_probation(&[5]);
    c.mkdir(1, "a").expect(1, "0: n1 done");
    assert_eq!(c.messages, 1);
    c.pause(5).mkdir(1, "b").expect(1, "20: n1 done");
    c.mkdir(1, "c").expect(1, "0: n1 done");
}

#[test]
fn barriers_of_readers_do_not_put_off_the_watch() {
    let mut c = with_probation(&[2, 3, 4, 5]);
    c.pause(6).mkdir(1, "a");
    let mut events = String::new();
    for _ in 0..49 {
        (2..=5).for_each(|id| _ = c.node(id).core.barrier());
        events += &c.run(Duration::from_millis(100));
    }
    assert!(events.contains("n1 done"), "{events}");
}
