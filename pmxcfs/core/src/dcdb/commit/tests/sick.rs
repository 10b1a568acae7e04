//! Members that are slow or silent hold up nobody for long, and serve no old file as current.

use super::*;
use crate::{
    dfsm::{Action, Replicated},
    wire::{control::Control, dfsm::Message, fuse_msg::FuseMessage},
};

fn left_behind(c: &mut Cluster, id: u32) -> Vec<u32> {
    c.node(id).core.summary().left_behind
}

#[test]
fn slow_member_delays_once_and_reads_after_barrier() {
    let mut c = Cluster::new(3);
    c.node(3).has_slow_readers = true;
    c.mkdir(1, "a")
        .expect(4, "800: n1 Warning, n3 Warning; 3850: n1 done");
    c.mkdir(2, "b").expect(0, "0: n2 done");
    assert_eq!([1, 2, 3].map(|id| left_behind(&mut c, id)), [[3]; 3]);
    let core = &mut c.node(3).core;
    assert!(core.reads() == Reads::AfterBarrier && !core.may_cache());
    let barrier = core.barrier();
    c.wait(1);
    assert!(!c.node(3).core.has_passed(barrier));
    c.node(3).has_slow_readers = false;
    c.wait(0);
    assert!(c.node(3).core.has_passed(barrier) && c.node(3).shows("b"));
    assert_eq!(c.node(3).core.reads(), Reads::AfterBarrier);
}

#[test]
fn lease_returns_after_probation_that_grows_with_each_relapse() {
    let mut c = Cluster::new(3);
    for (path, events) in [("a", "10000: n3 Notice"), ("b", "20000: n3 Notice")] {
        c.pause(3)
            .mkdir(1, path)
            .expect(4, "800: n1 Warning; 3850: n1 done");
        c.resume(3).expect(5, "0: n3 Warning");
        // It starts over after each lapse.
        c.pause(3).wait(1);
        c.resume(3).expect(30, events);
        assert!(c.node(3).core.may_cache() && left_behind(&mut c, 1).is_empty());
    }
}

#[test]
fn lateness_adds_up_over_changes() {
    let mut c = Cluster::new(3);
    let mut delayed = 0;
    for _ in 0..20 {
        c.pause(3)
            .mkdir(1, "a")
            .change(1, Op::Delete { path: "a".into() });
        delayed += usize::from(!c.run(Duration::from_millis(500)).starts_with("0: n1 done"));
        c.resume(3).wait(0);
    }
    assert_eq!((delayed, left_behind(&mut c, 1)), (8, vec![3]));
}

#[test]
fn stalled_ring_and_own_pause_are_blamed_on_nobody() {
    let mut c = Cluster::new(3);
    c.node(3).has_slow_readers = true;
    c.mkdir(1, "a").wait(0);
    c.is_dropping = true;
    c.expect(10, "");
    (c.is_dropping, c.node(3).has_slow_readers) = (false, false);
    c.pause(1).expect(10, "");
    c.resume(1).expect(10, "0: n1 done");
}

#[test]
fn silent_one_of_two_delays_once_and_catches_up() {
    let mut c = Cluster::new(2);
    c.pause(2)
        .mkdir(1, "a")
        .expect(5, "800: n1 Warning; 3900: n1 Warning, n1 done");
    c.mkdir(1, "b").expect(0, "0: n1 done");
    assert_eq!(left_behind(&mut c, 1), [2]);
    c.mkdir(2, "late")
        .resume(2)
        .expect(0, "0: n2 Warning, n2 done");
    c.wait(11);
    assert!(c.node(2).shows("b") && c.node(1).shows("late") && c.node(2).core.may_cache());
    assert!(left_behind(&mut c, 1).is_empty());
}

#[test]
fn needed_member_is_waited_for_while_it_answers() {
    let mut c = Cluster::new(2);
    for path in ["a", "b", "c", "d"] {
        assert!(!c.pause(2).mkdir(1, path).wait(3).contains("n1 done"));
        let events = c.resume(2).wait(0);
        assert!(
            events.contains("n1 done") && !events.contains("session"),
            "{events}"
        );
    }
}

#[test]
fn peer_that_restarts_in_a_loop_does_not_restart_the_wait() {
    let mut c = Cluster::new(2);
    assert!(!c.form(&[1], &[1, 2]).mkdir(1, "a").wait(3).contains("done"));
    c.restart(2, |_, _| {});
    c.node(2).reaches = vec![1, 2];
    let quorum = c.node(1).core.member.quorum.clone();
    let now = c.now;
    c.node(2).core.handle_quorum(now, quorum);
    c.node(1).reaches = vec![1, 2];
    assert!(c.wait(0).contains("n1 done"));
    (c.node(1).reaches, c.node(2).reaches) = (vec![1], Vec::new());
    let events = c.mkdir(1, "b").wait(2);
    assert!(events.ends_with("1000: n1 Warning, n1 done"), "{events}");
}

#[test]
fn change_that_was_under_way_outlasts_a_moment_alone() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    c.mkdir(1, "a").wait(4);
    let (now, node) = (c.now, c.mkdir(1, "b").node(1));
    let sent = node.step_unheard(now).into_iter();
    let sent = sent.map(|message| Input::Message(member(1), message));
    // The ring puts the change after the death of the second node, and then the third one dies.
    (node.reaches, node.members) = (vec![1, 3], vec![member(1), member(3)]);
    node.receive(now, Input::Members(node.members.clone(), Vec::new()));
    sent.into_iter().for_each(|it| node.receive(now, it));
    for id in [2, 3] {
        c.pause(id).node(id).reaches.clear();
    }
    c.node(1).reaches = vec![1];
    let events = c.run(Duration::from_millis(300));
    assert_eq!(c.node(1).core.members().count(), 1, "{events}");
    c.restart(2, |_, _| {});
    let events = c.form(&[1, 2], &all).wait(1);
    assert!(events.contains("n1 done"), "{events}");
    assert!(c.node(2).shows("b"));
}

#[test]
fn change_that_was_under_way_outlasts_a_member_that_dies_before_its_hello() {
    let mut c = Cluster::new(2);
    let (now, mut sent) = (c.now, Vec::new());
    let node = c.mkdir(1, "a").node(1);
    node.core.advance(now, &mut |message| {
        sent.push(Input::Message(member(1), message.clone()));
        Ok(())
    });
    let next = MemberId { node: 2, pid: 2 };
    node.receive(now, Input::Members(vec![member(1), next], vec![next]));
    sent.into_iter().for_each(|it| node.receive(now, it));
    c.node(2).reaches.clear();
    c.form(&[1], &[1, 2]).run(Duration::from_millis(300));
    c.restart(2, |_, _| {});
    let events = c.form(&[1, 2], &[1, 2]).wait(1);
    assert!(events.contains("n1 done"), "{events}");
    assert!(c.node(2).shows("a"));
}

#[test]
fn slow_changes_do_not_shorten_the_wait_for_a_peer() {
    let mut c = Cluster::new(2);
    for _ in 0..20 {
        c.node(1).disk = None;
        c.mkdir(1, "a").change(1, Op::Delete { path: "a".into() });
        c.run(Duration::from_millis(300));
        c.node(1).disk = Some(Ok(()));
        c.wait(0);
    }
    (c.node(1).reaches, c.node(2).reaches) = (vec![1], Vec::new());
    let events = c.mkdir(1, "b").wait(5);
    assert!(events.ends_with("4000: n1 Warning, n1 done"), "{events}");
}

#[test]
fn member_that_is_known_to_be_silent_does_not_hold_up_the_next_synchronization() {
    let mut c = Cluster::new(5);
    c.pause(3).mkdir(1, "a").wait(4);
    c.form(&[1, 2, 3, 4], &[1, 2, 3, 4]).form(&[5], &[5]);
    let events = c.mkdir(1, "b").run(Duration::from_millis(200));
    assert!(events.contains("n1 done"), "{events}");
}

#[test]
fn members_that_hang_at_once_delay_a_synchronization_once() {
    let all = [1, 2, 3, 4, 5, 6, 7];
    for hung in [&[1][..], &[1, 2], &[1, 6], &[1, 2, 3], &[5, 6]] {
        let mut c = Cluster::new(7);
        c.form(&all[..6], &all).form(&[7], &[7]).wait(1);
        for id in hung {
            c.pause(*id);
        }
        let events = c.form(&all, &all).mkdir(4, "a").wait(5);
        assert!(events.contains("n4 done"), "{hung:?}: {events}");
        assert_eq!(left_behind(&mut c, 4), hung);
    }
}

#[test]
fn waits_for_members_that_hang_one_after_another_overlap() {
    let all = [1, 2, 3, 4, 5];
    for is_synchronizing in [true, false] {
        let mut c = Cluster::new(5);
        if is_synchronizing {
            c.form(&all[..4], &all).form(&[5], &[5]).wait(1);
            c.pause(3).form(&all, &all);
        }
        c.pause(3).mkdir(4, "a").wait(1);
        // The second call was queued behind the first.
        let events = c.pause(2).wait(3) + &c.mkdir(4, "b").wait(1);
        assert_eq!(events.matches("n4 done").count(), 2, "{events}");
        assert_eq!(left_behind(&mut c, 4), [2, 3]);
    }
}

#[test]
fn slow_member_is_not_excluded_in_favor_of_another_slow_one() {
    let mut c = Cluster::new(3);
    (c.node(2).has_slow_readers, c.node(3).has_slow_readers) = (true, true);
    c.mkdir(1, "a").wait(4);
    (c.node(2).has_slow_readers, c.node(3).has_slow_readers) = (false, false);
    c.form(&[1, 2], &[1, 2, 3]).form(&[3], &[1, 2, 3]).wait(1);
    c.pause(2).form(&[1, 2, 3], &[1, 2, 3]).wait(2);
    assert!(!c.resume(2).wait(1).contains("leaves"));
}

/// n1 is paused with a probe under way. When it reads that probe, the answer of n2 is next in its queue.
#[test]
fn member_that_was_paused_excludes_nobody_before_it_has_caught_up() {
    let all = [1, 2, 3];
    for millis in (0..10_000).step_by(50) {
        let mut c = Cluster::new(3);
        c.form(&[1, 2], &all).form(&[3], &all).wait(1);
        c.pause(2).form(&all, &all);
        c.run(Duration::from_millis(3000 + millis));
        if c.node(1).core.members().count() < 3 {
            return assert!(millis > 0);
        }
        c.pause(1).run(Duration::from_millis(100));
        let now = c.now;
        for message in c.node(1).step_unheard(now) {
            for id in all {
                let event = Input::Message(member(1), message.clone());
                c.node(id).receive(now, event);
            }
        }
        let events = [c.resume(2).wait(2), c.resume(1).wait(1)].concat();
        assert!(!events.contains("leaves"), "{millis}: {events}");
    }
    panic!("n2 was never excluded");
}

#[test]
fn member_that_sends_a_long_state_is_not_silent() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    c.form(&[1, 2], &all).form(&[3], &all).wait(1);
    c.pause(2).form(&all, &all).mkdir(1, "a");
    for parts in 1..=20 {
        for id in [1, 3] {
            c.node(id).core.handle_unfinished(member(2), parts << 20);
        }
        assert_eq!(c.run(Duration::from_millis(500)), "");
    }
    // It hangs in the middle of the message.
    c.node(1).core.handle_unfinished(member(2), 20 << 20);
    assert!(c.wait(4).contains("n1 done"));
}

/// A cluster whose last node has missed a change, and waits for updates that the ring is too slow for.
fn updating(count: u32) -> Cluster {
    let (mut c, all) = (Cluster::new(count), Vec::from_iter(1..=count));
    c.form(&all[..all.len() - 1], &all).form(&[count], &[count]);
    c.mkdir(1, "a").wait(5);
    c.refuses_updates = true;
    c.form(&all, &all).wait(1);
    assert_eq!(c.node(count).core.mode(), Mode::Update);
    c
}

#[test]
fn changes_do_not_wait_for_the_updates_of_another_member() {
    let mut c = updating(3);
    c.mkdir(1, "b").mkdir(2, "c").wait(1);
    assert!(c.node(2).shows("b") && c.node(1).shows("c"));
    c.refuses_updates = false;
    c.wait(1);
    assert!(["a", "b", "c"].iter().all(|path| c.node(3).shows(path)));
}

#[test]
fn nothing_overtakes_the_updates_of_a_legacy_member() {
    let mut c = Cluster::new(2);
    c.mkdir(1, "a").mkdir(1, "b").wait(1);
    let (now, members) = (c.now, [1, 2].map(member));
    let core = c.restart(1, |_, _| {});
    let mut legacy = Replicated::new(Replica::new(Tree::new(), 0), members[1]);
    core.handle_join(now, true);
    core.handle_membership(now, &members, &members);
    legacy.handle_membership(now.steady, &members, true);
    let mut is_refusing = false;
    for turn in 0..10 {
        let (mut sent, at) = (Vec::new(), now.at + Duration::from_millis(200) * turn);
        let now = Now { at, ..now };
        core.advance(now, &mut |message| {
            if Message::is_update(message) {
                is_refusing = true;
                return Err(McastError::Backpressure);
            }
            assert!(!is_refusing, "{message:?}");
            sent.push((members[0], message.clone()));
            Ok(())
        });
        while let Some(Action::Send { message, .. }) = legacy.poll_action() {
            sent.push((members[1], message));
        }
        for (from, message) in sent {
            core.handle_message(now, from, &message);
            legacy.handle_message(now.steady, from, &message);
        }
        if is_refusing {
            core.send_unawaited(
                now,
                &FuseMessage::UnlockRequest {
                    checksum: Default::default(),
                    path: "a".into(),
                },
            );
        }
    }
    assert!(is_refusing && legacy.mode() == Mode::Update);
}

#[test]
fn new_votes_wait_for_the_last_update() {
    let mut c = updating(3);
    for node in &mut c.nodes {
        node.core.handle_nodes(c.now, node_list(4));
    }
    assert!(!c.wait(1).contains("leaves"));
    c.refuses_updates = false;
    assert!(c.wait(2).contains("n1 session, n2 session, n3 session"));
}

#[test]
fn updates_of_an_interrupted_synchronization_are_dropped() {
    let mut c = updating(3);
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
    // The end of the new one.
    assert_eq!(c.node(1).core.unsent(), 1);
}

#[test]
fn member_that_waits_for_updates_is_not_blamed() {
    let mut c = updating(2);
    c.mkdir(1, "b").wait(2);
    assert!(!left_behind(&mut c, 1).contains(&2));
}

#[test]
fn reader_without_lease_starts_the_watch_on_a_writer_that_hangs() {
    let mut c = Cluster::new(2);
    c.node(1).has_slow_readers = true;
    c.mkdir(2, "a").wait(4);
    c.node(1).has_slow_readers = false;
    c.wait(1);
    c.mkdir(2, "b").step(&mut Vec::new());
    let barrier = c.pause(2).node(1).core.barrier();
    c.wait(5);
    assert!(c.node(1).core.has_passed(barrier));
}

#[test]
fn time_in_a_broken_ring_does_not_count_as_a_wait_for_daemons() {
    let mut c = Cluster::new(3);
    c.pause(2).pause(3).mkdir(1, "a").wait(2);
    // The group changes first, and the old quorum is repeated before it.
    let events = c.form(&[1], &[1, 2, 3]).wait(3);
    assert!(!events.contains("done"), "{events}");
    let events = c.form(&[1], &[1]).wait(5);
    assert!(!events.contains("done"), "{events}");
}

#[test]
fn nobody_is_excluded_while_many_members_answer_one_by_one() {
    let (mut c, all) = (Cluster::new(16), Vec::from_iter(1..=16));
    c.form(&all[..15], &all).form(&[16], &[16]).wait(1);
    for id in 2..=16 {
        c.pause(id);
    }
    c.form(&all, &all).mkdir(1, "a");
    for id in 2..=12 {
        let events = c.run(Duration::from_millis(350));
        assert!(!events.contains("Warning"), "{events}");
        c.resume(id);
    }
}

#[test]
fn excluded_member_stays_away_while_its_sync_hangs() {
    let mut c = Cluster::new(5);
    c.node(3).syncs_left = 0;
    c.mkdir(1, "a").wait(1);
    c.ask(3, Request::Sync).wait(4);
    c.pause(3)
        .form(&[1, 2, 3, 4], &[1, 2, 3, 4])
        .form(&[5], &[5]);
    assert!(c.mkdir(1, "b").wait(5).contains("n1 done"));
    assert!(c.resume(3).wait(5).contains("n3 leaves"));
    assert_eq!(c.node(1).core.members().count(), 3);
    c.node(3).syncs_left = u32::MAX;
    c.wait(2);
    assert!(c.node(3).shows("b"));
}

#[test]
fn synchronization_goes_on_without_silent_member_and_next_one_does_not_wait() {
    for hung in [1, 3] {
        let (mut c, all) = (Cluster::new(5), [1, 2, 3, 4, 5]);
        c.pause(hung).form(&[1, 2, 3, 4], &all).form(&[5], &[5]);
        let events = c.mkdir(2, "a").wait(5);
        let last = events.rsplit("; ").next().unwrap();
        assert!(
            last.starts_with('3') && last.contains("n2 done"),
            "{events}"
        );
        c.restart(5, |_, _| {});
        let events = c
            .form(&all, &all)
            .mkdir(2, "b")
            .run(Duration::from_millis(200));
        assert!(
            events.contains("n2 done") && events.contains("n5 rw"),
            "{events}"
        );
        c.resume(hung).wait(1);
        assert!(c.node(hung).shows("b") && c.node(hung).core.writable().is_ok());
    }
}

#[test]
fn change_of_membership_does_not_restart_wait() {
    let mut c = Cluster::new(5);
    c.pause(3).mkdir(1, "a").wait(3);
    let events = c
        .form(&[1, 2, 3, 4], &[1, 2, 3, 4])
        .form(&[5], &[5])
        .wait(2);
    assert!(events.contains("n1 done"), "{events}");
}

#[test]
fn member_whose_hello_is_lost_loses_its_lease_but_nobody_is_excluded_next_to_it() {
    let mut c = Cluster::new(3);
    c.node(3).loses_hellos = true;
    for node in &mut c.nodes {
        node.core.liveness.roster.forget_hellos();
    }
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
    let events = c.pause(3).mkdir(1, "a").wait(4);
    assert!(
        events.contains("n1 Warning") && events.contains("n1 done"),
        "{events}"
    );
    // Its probation ends.
    c.resume(3).wait(12);
    c.pause(2);
    let now = c.now;
    c.node(1)
        .core
        .drive(now, |dfsm, _| dfsm.synchronize_again(now.steady));
    assert!(!c.mkdir(1, "b").wait(10).contains("done"));
    assert_eq!(left_behind(&mut c, 1), [2]);
}

#[test]
fn member_that_missed_change_of_membership_learns_of_it_from_hello() {
    let mut c = Cluster::new(3);
    let (now, all) = (c.now, [1, 2, 3].map(member));
    c.node(2).core.handle_membership(now, &all, &all[..1]);
    assert!(c.mkdir(2, "a").wait(0).ends_with("n2 done"));
}

#[test]
fn exclusion_from_before_a_change_of_membership_is_ignored_by_its_target_too() {
    let (mut c, four) = (Cluster::new(5), [1, 2, 3, 4]);
    let among = liveness::checksum(c.node(1).core.members());
    c.form(&four, &four).form(&[5], &[5]).wait(1);
    let member = member(2);
    c.node(1)
        .core
        .group
        .send_control(Control::Exclude { member, among });
    c.mkdir(2, "a").expect(1, "0: n2 done");
}

#[test]
fn second_of_two_simultaneous_exclusions_is_ignored_by_its_target_too() {
    let mut c = Cluster::new(5);
    let among = liveness::checksum(c.node(1).core.members());
    for (by, member) in [(1, member(5)), (2, member(4))] {
        c.node(by)
            .core
            .group
            .send_control(Control::Exclude { member, among });
    }
    let events = c.wait(1);
    assert!(
        events.contains("n5 leaves") && !events.contains("n4 leaves"),
        "{events}"
    );
}

/// n5 has its exclusion in its queue, and will leave when it reads that. So n1 and n2 are no majority with it.
#[test]
fn member_that_is_bound_to_leave_does_not_make_another_one_spare() {
    let (mut c, four) = (Cluster::new(5), [1, 2, 3, 5]);
    let nodes = |c: &mut Cluster| Vec::from_iter(c.node(1).core.members().map(|it| it.node));
    let (now, first) = (c.now, &mut c.pause(4).pause(5).node(1).core);
    first.drive(now, |dfsm, _| dfsm.synchronize_again(now.steady));
    c.wait(5);
    assert_eq!(nodes(&mut c), [1, 2, 3]);
    assert!(c.pause(3).mkdir(1, "a").wait(5).contains("n1 done"));
    // The change of membership ends the exclusions. Both n3 and n5 are silent, and n3 comes first.
    c.form(&four, &four).form(&[4], &[4]).wait(5);
    assert_eq!(nodes(&mut c), [1, 2, 3]);
    c.resume(5).wait(5);
    assert_eq!(nodes(&mut c), [1, 2, 5]);
    c.mkdir(1, "b").expect(0, "0: n1 done");
    assert!(!c.node(1).core.summary().is_offline);
}
