//! Slow is not gone: whoever is slow or paused stays in the order, and nothing is granted twice.

use super::*;
use crate::{numbers::Term, test_support::put};

fn is_offline(c: &mut Cluster, id: u32) -> bool {
    c.node(id).core.summary().is_offline
}

fn term(c: &mut Cluster, id: u32) -> u64 {
    Term::number(c.node(id).lineage().term)
}

#[track_caller]
fn assert_none_of(events: &str, words: &[&str]) {
    assert!(!words.iter().any(|word| events.contains(word)), "{events}");
}

/// Makes a daemon start again with an empty database.
fn blank(c: &mut Cluster, id: u32) {
    let (now, count) = (c.now, c.nodes.len().try_into().unwrap());
    *c.node(id) = Node::new(now, id, count, Tree::new(), &[]);
}

#[test]
fn members_that_pause_in_turn_grant_a_lock_once() {
    for count in [2, 3] {
        let mut c = Cluster::new(count);
        c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
        let first = c.pause(2).mkdir(1, "lock").wait(6);
        assert!(first.contains("n1 done"), "{first}");
        let second = c.pause(1).resume(2).mkdir(2, "lock").wait(8);
        assert!(second.contains("n2 EEXIST"), "{second}");
        let last = c.resume(1).wait(5);
        assert_none_of(
            &[first, second, last].concat(),
            &["leaves", " ro", "copy", "session"],
        );
        assert!(!is_offline(&mut c, 1) && !is_offline(&mut c, 2));
    }
}

#[test]
fn daemon_that_hangs_and_is_killed_delays_once() {
    let mut c = Cluster::new(2);
    c.pause(2).mkdir(1, "a").wait(20);
    c.node(1).reaches = vec![1];
    let events = c.mkdir(1, "b").wait(1);
    assert!(events.contains("n1 done"), "{events}");
}

#[test]
fn restored_session_has_the_next_term_and_no_offline_changes() {
    let mut c = Cluster::new(2);
    let before = term(&mut c, 1);
    c.pause(2).mkdir(1, "a").wait(5);
    let lineage = |c: &mut Cluster, id| c.node(id).lineage().clone();
    let kind = lineage(&mut c, 1).offline.map(|offline| offline.kind);
    assert_eq!(kind, Some(OfflineKind::Forced));
    c.resume(2).wait(3);
    assert_eq!(
        (term(&mut c, 1), lineage(&mut c, 1).offline),
        (before + 1, None)
    );
    assert_eq!(term(&mut c, 2), before + 1);
    // It is waited for again.
    assert_none_of(&c.pause(2).mkdir(1, "b").wait(3), &["done"]);
}

#[test]
fn old_notes_of_a_paused_member_do_not_restore_the_session() {
    let mut c = Cluster::new(2);
    c.pause(1).mkdir(2, "a").wait(6);
    // Node 1 resumes on a slow disk, and its callers wait for that before they change anything.
    c.node(1).syncs_left = 0;
    c.pause(2).resume(1).run(Duration::from_millis(1500));
    c.node(1).syncs_left = u32::MAX;
    c.mkdir(1, "b").wait(2);
    assert!(c.node(1).core.member.is_degraded());
}

#[test]
fn changes_of_a_degraded_session_are_merged_if_the_others_never_read_them() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "common").wait(1);
    assert!(
        c.pause(2)
            .pause(3)
            .mkdir(1, "a")
            .wait(5)
            .contains("n1 done")
    );
    for id in [2, 3] {
        c.restart(id, |_, _| {});
    }
    c.form(&[1], &[1])
        .form(&[2, 3], &[2, 3])
        .mkdir(2, "b")
        .wait(2);
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(5);
    assert!(
        c.nodes
            .iter()
            .all(|node| node.shows("a") && node.shows("b"))
    );
}

#[test]
fn member_that_is_excluded_after_a_degraded_session_brings_no_conflict() {
    let (mut c, all) = (Cluster::new(5), [1, 2, 3, 4, 5]);
    c.create(1, "f").wait(1);
    c.pause(3)
        .pause(4)
        .pause(5)
        .change(1, put("f", "old"))
        .wait(5);
    c.change(1, put("f", "degraded")).wait(1);
    // Node 3 stays silent, and has not reported these changes when node 5 restarts.
    c.resume(4).restart(5, |_, _| {});
    c.form(&all[..4], &all).wait(1);
    c.form(&all, &all).change(1, put("f", "new")).wait(5);
    assert_none_of(&c.resume(3).wait(5), &["copy"]);
    assert_eq!(c.node(3).core.tree().file(b"f"), Some("new".into()));
    assert!(!c.node(1).shows("priv"));
}

#[test]
fn member_that_leaves_before_the_slow_ones_have_reported_brings_no_conflict() {
    // The first write waits until the session is degraded, and the second one is made in that.
    for writes in [2, 1] {
        let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
        c.create(1, "f").wait(1);
        c.pause(1).pause(2);
        for text in ["first", "second"].into_iter().take(writes) {
            assert!(c.change(3, put("f", text)).wait(5).contains("n3 done"));
        }
        c.restart(3, |_, _| {});
        c.form(&[1, 2], &all).wait(1);
        c.resume(1).resume(2).wait(5);
        c.change(1, put("f", "new")).wait(1);
        c.form(&all, &all).wait(5);
        assert_eq!(c.node(3).core.tree().file(b"f"), Some("new".into()));
        assert!(!c.node(1).shows("priv"), "{writes}");
    }
}

#[test]
fn deletion_that_the_slow_members_have_had_is_no_conflict_when_they_create_the_file_again() {
    for is_open in [true, false] {
        let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
        c.create(1, "common").create(1, "f").wait(1);
        let mut ops = [Op::Delete { path: "f".into() }, put("common", "text")];
        ops.rotate_left(usize::from(!is_open));
        c.pause(1).pause(2);
        for op in ops {
            assert!(c.change(3, op).wait(5).contains("n3 done"));
        }
        c.restart(3, |_, _| {});
        c.form(&[1, 2], &all).wait(1);
        c.resume(1).resume(2).wait(5);
        c.create(1, "f").change(1, put("f", "new")).wait(1);
        c.form(&all, &all).wait(5);
        assert_eq!(c.node(3).core.tree().file(b"f"), Some("new".into()));
        assert!(!c.node(1).shows("priv"), "{is_open}");
    }
}

#[test]
fn member_that_returns_from_an_exclusion_as_the_majority_breaks_up_brings_no_conflict() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    c.create(1, "f").wait(1);
    c.pause(1).pause(2).change(3, put("f", "old")).wait(5);
    c.change(3, put("f", "degraded")).wait(1);
    c.restart(3, |_, _| {});
    c.form(&[1, 2], &all).wait(1);
    c.resume(2).wait(0);
    c.form(&all, &all).wait(8);
    assert!(c.change(3, put("f", "new")).wait(1).contains("n3 done"));
    // Node 1 reads of its exclusion, and node 2 is gone before it has joined again.
    c.resume(1).wait(0);
    c.form(&[2], &[2]).form(&[1, 3], &[1, 3]).wait(5);
    assert_eq!(c.node(1).core.tree().file(b"f"), Some("new".into()));
    assert!(!c.node(3).shows("priv"));
}

#[test]
fn slow_member_leads_if_it_has_all_that_a_restarted_one_has_answered() {
    let mut c = Cluster::new(2);
    c.mkdir(1, "common").create(1, "common/f").wait(1);
    c.pause(1).mkdir(2, "a").wait(6);
    // Node 2 sends one more change, and is killed before it reads that.
    c.mkdir(2, "b");
    let now = c.now;
    let sent = c.node(2).step_unheard(now).into_iter();
    let sent = sent.map(|message| Input::Message(member(2), message));
    c.node(1).paused.get_or_insert_default().extend(sent);
    c.restart(2, |_, _| {});
    c.form(&[1], &[1, 2]).wait(0);
    c.form(&[1, 2], &[1, 2]).wait(1);
    c.node(1).disk = None;
    let events = c.resume(1).wait(1);
    c.node(1).disk = Some(Ok(()));
    assert_none_of(&(events + &c.wait(5)), &["n1 copy"]);
    assert!(c.nodes.iter().all(|it| it.shows("a") && it.shows("b")));
}

#[test]
fn member_that_restarts_before_it_has_stored_its_term_brings_no_conflict() {
    let mut c = Cluster::new(2);
    c.mkdir(1, "common").create(1, "f").wait(1);
    // Node 2 is left alone with an open change, and answers it.
    c.pause(1).change(2, put("f", "open")).wait(1);
    blank(&mut c, 1);
    assert!(c.form(&[2], &[1, 2]).wait(5).contains("n2 done"));
    c.node(2).syncs_left = 0;
    c.form(&[1, 2], &[1, 2]).wait(1);
    c.restart(1, |_, _| {});
    c.node(2).syncs_left = u32::MAX;
    c.form(&[2], &[1, 2]).change(2, put("f", "new")).wait(5);
    c.form(&[1, 2], &[1, 2]).wait(5);
    assert_eq!(c.node(1).core.tree().file(b"f"), Some("new".into()));
    assert!(!c.node(1).shows("priv"));
}

#[test]
fn own_pause_does_not_count_as_waiting_for_a_state() {
    let mut c = Cluster::new(2);
    c.form(&[1], &[1, 2]).wait(0);
    c.pause(2).form(&[1, 2], &[1, 2]).wait(0);
    c.node(1).core.liveness.roster.forget_hellos();
    c.pause(1).wait(20);
    assert_none_of(&c.resume(1).wait(10), &["leaves"]);
    assert!(c.wait(10).contains("n1 leaves"));
}

#[test]
fn call_outlasts_a_synchronization_that_times_out() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "common").create(1, "common/f").wait(1);
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
    c.node(1).core.liveness.roster.forget_hellos();
    // Node 3 may be a C daemon that has missed the start.
    c.pause(2).mkdir(1, "a").wait(0);
    c.pause(3).form(&[1, 2, 3], &[1, 2, 3]);
    let events = c.wait(16);
    assert!(events.contains("n1 leaves"), "{events}");
    let events = events + &c.resume(2).resume(3).wait(10);
    assert!(events.contains("n1 done"), "{events}");
}

#[test]
fn new_process_that_hangs_before_its_hello_makes_nobody_leave() {
    let mut c = Cluster::new(2);
    let (now, new) = (c.now, MemberId { node: 2, pid: 2 });
    c.pause(2);
    let core = &mut c.node(1).core;
    core.handle_membership(now, &[member(1), new], &[new]);
    assert_none_of(&c.wait(55), &["leaves"]);
    // An overloaded Corosync may have dropped its first message.
    assert!(c.wait(30).contains("n1 leaves"));
}

#[test]
fn change_that_outlasts_a_timeout_fails_as_unknown() {
    let mut c = Cluster::new(3);
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
    c.node(1).core.liveness.roster.forget_hellos();
    c.is_dropping = true;
    c.mkdir(1, "a").wait(0);
    c.is_dropping = false;
    let events = c.pause(2).pause(3).form(&[1, 2, 3], &[1, 2, 3]).wait(16);
    assert!(events.contains("n1 leaves"), "{events}");
    let events = events + &c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).wait(10);
    assert!(events.contains("n1 EBUSY"), "{events}");
}

#[test]
fn call_does_not_time_out_while_its_daemon_is_paused() {
    let mut c = Cluster::new(5);
    send_and_pause(&mut c, |c| c.mkdir(3, "a"));
    c.wait(70);
    // It has a backlog, and does not get to its own change at once.
    let backlog = c.node(3).paused.take();
    assert_none_of(&c.wait(0), &["EBUSY"]);
    c.node(3).paused = backlog;
    assert!(c.resume(3).wait(5).contains("n3 done"));
}

#[test]
fn call_waits_for_a_slow_synchronization_while_its_last_member_is_heard() {
    let mut c = Cluster::new(3);
    c.pause(3).mkdir(2, "a").wait(5);
    c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).mkdir(2, "b");
    let mut events = c.wait(40);
    // Node 3 gets through the start of its backlog, and answers a roll call.
    let mut backlog = c.node(3).paused.take().unwrap();
    let is_change = |it: &Input| matches!(it, Input::Members(..));
    let rest = backlog.split_off(backlog.iter().position(is_change).unwrap());
    let now = c.now;
    for event in backlog {
        c.node(3).receive(now, event);
    }
    let sent = c.node(3).step_unheard(now);
    c.node(3).paused = Some(rest);
    for (message, id) in sent.iter().flat_map(|it| [(it, 2), (it, 3)]) {
        let event = Input::Message(member(3), message.clone());
        c.node(id).receive(now, event);
    }
    events += &c.wait(40);
    events += &c.resume(3).wait(10);
    assert!(events.contains("n2 done"), "{events}");
}

#[test]
fn change_that_outlasts_two_synchronizations_gets_its_own_error() {
    let (mut c, all) = (Cluster::new(5), [1, 2, 3, 4, 5]);
    c.mkdir(1, "dir").wait(1);
    c.pause(3).create(1, "dir/f").wait(1);
    c.form(&all[..4], &all).form(&[5], &[5]).wait(0);
    c.form(&all, &all).wait(0);
    let (from, to) = ("dir".into(), "other".into());
    send_and_pause(&mut c, |c| c.change(3, Op::Rename { from, to }));
    let events = c.resume(3).wait(5);
    assert!(events.contains("n3 ENOTEMPTY"), "{events}");
}

/// Node 3 of five sends a change and asks for `fsync`, and is paused before it reads anything.
fn mkdir_and_pause(c: &mut Cluster, path: &'static str) {
    send_and_pause(c, |c| c.mkdir(3, path).ask(3, Request::Sync));
}

fn send_and_pause(c: &mut Cluster, ask: impl FnOnce(&mut Cluster) -> &mut Cluster) {
    let queue = c.node(3).paused.take();
    let now = c.now;
    let sent = ask(c).node(3).step_unheard(now);
    c.node(3).paused = Some(queue.unwrap_or_default());
    for (message, id) in sent
        .iter()
        .flat_map(|message| [1, 2, 3, 4, 5].map(|id| (message, id)))
    {
        if c.node(id).members.contains(&member(3)) {
            let event = Input::Message(member(3), message.clone());
            c.node(id).receive(now, event);
        }
    }
}

#[test]
fn change_that_one_member_has_applied_is_not_sent_again_after_an_exclusion() {
    let (mut c, all) = (Cluster::new(5), [1, 2, 3, 4, 5]);
    c.mkdir(1, "before").wait(1);
    // Node 1 is not told that node 5 has left and rejoined.
    let (now, members) = (c.now, Vec::from(all.map(member)));
    for id in 2..=5 {
        if id == 3 {
            c.pause(3);
        }
        let event = Input::Members(members.clone(), vec![member(5)]);
        c.node(id).receive(now, event);
    }
    mkdir_and_pause(&mut c, "lock");
    c.wait(5);
    assert!(c.node(2).shows("lock"));
    let events = c.resume(3).wait(5);
    assert!(
        events.contains("n3 EBUSY") && !events.contains("EEXIST"),
        "{events}"
    );
}

#[test]
fn calls_that_are_under_way_outlast_an_exclusion() {
    // Whether the change is ordered before the synchronization, and whether the others change the tree.
    for (is_early, is_replaced) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut c, all) = (Cluster::new(5), [1, 2, 3, 4, 5]);
        c.mkdir(1, "before").wait(1);
        if !is_early {
            c.pause(3).form(&all[..4], &all).form(&[5], &[5]).wait(0);
        }
        mkdir_and_pause(&mut c, "lock");
        c.form(&all[..4], &all).form(&[5], &[5]).wait(5);
        assert_eq!(c.node(1).core.members().count(), 3);
        assert_eq!(c.node(1).shows("lock"), is_early);
        if is_replaced {
            c.mkdir(1, "after").wait(1);
        }
        let events = c.resume(3).wait(5);
        assert!(events.contains("n3 leaves"), "{events}");
        assert_eq!(events.matches("n3 done").count(), 2, "{events}");
        assert!(c.node(1).shows("lock") && c.node(3).shows("lock"));
    }
}

/// Node 3 of five is excluded before it has read its own change, and the others make another one.
fn exclude_with_change_under_way() -> Cluster {
    let (mut c, all) = (Cluster::new(5), [1, 2, 3, 4, 5]);
    c.mkdir(1, "before").wait(1);
    send_and_pause(&mut c, |c| c.mkdir(3, "lock"));
    c.form(&all[..4], &all).form(&[5], &[5]).wait(1);
    c.form(&all, &all).wait(5);
    assert!(c.mkdir(1, "after").wait(1).contains("n1 done"));
    c
}

#[test]
fn call_outlasts_an_exclusion_if_any_member_with_the_leaders_tree_has_stayed() {
    let (mut c, all) = (exclude_with_change_under_way(), [1, 2, 3, 4, 5]);
    // Node 1 leads, although it has restarted, since no majority has stayed in the group.
    for id in [1, 4, 5] {
        c.restart(id, |_, _| {});
    }
    c.form(&[2, 3], &all).wait(0);
    c.form(&all, &all).wait(0);
    c.pause(2).resume(3).wait(1);
    let events = c.resume(2).wait(5);
    assert!(events.contains("n3 done"), "{events}");
}

#[test]
fn call_outlasts_an_exclusion_that_a_degraded_session_follows() {
    let mut c = exclude_with_change_under_way();
    for id in [1, 2, 4] {
        c.node(id).disk = None;
    }
    let events = c.resume(3).wait(30);
    assert!(c.node(3).core.member.is_degraded(), "{events}");
    assert!(events.contains("n3 done"), "{events}");
}

#[test]
fn slow_syncs_delay_only_fsync() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "a").wait(1);
    (c.node(2).syncs_left, c.node(3).syncs_left) = (0, 0);
    c.ask(1, Request::Sync).expect(8, "");
    assert_eq!(c.node(1).core.summary().left_behind, [2, 3]);
    c.mkdir(1, "b")
        .mkdir(2, "c")
        .expect(0, "0: n1 done, n2 done");
    c.node(2).syncs_left = u32::MAX;
    c.expect(0, "0: n1 done");
}

#[test]
fn fsync_waits_for_a_member_that_answers_even_in_a_degraded_session() {
    let mut c = Cluster::new(2);
    c.node(2).disk = None;
    assert!(c.mkdir(1, "a").wait(5).contains("n1 done") && is_offline(&mut c, 1));
    assert_none_of(&c.ask(1, Request::Sync).wait(40), &["done"]);
    // Not for ever, and not for one that is silent.
    assert!(c.wait(10).contains("n1 done"));
    assert!(c.pause(2).ask(1, Request::Sync).wait(5).contains("n1 done"));
}

#[test]
fn new_session_waits_for_a_slow_promise() {
    let mut c = Cluster::new(3);
    c.node(2).syncs_left = 0;
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(0);
    assert_none_of(&c.mkdir(1, "a").mkdir(2, "b").wait(9), &["n1", "n2"]);
    c.node(2).syncs_left = u32::MAX;
    c.expect(0, "0: n2 done, n1 done");
}

#[test]
fn promise_that_always_takes_too_long_gets_twice_the_time() {
    let mut c = Cluster::new(3);
    c.node(2).syncs_left = 0;
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(0);
    let before = term(&mut c, 1);
    let mut events = c.mkdir(1, "a").wait(20);
    assert!(
        events.contains("n1 done") && is_offline(&mut c, 1),
        "{events}"
    );
    // Each sync takes 20 s.
    for _ in 0..4 {
        c.node(2).syncs_left = 1;
        events += &c.wait(20);
    }
    assert!(
        term(&mut c, 1) > before && !is_offline(&mut c, 1),
        "{events}"
    );
    assert_none_of(&events, &["leaves", "n2 ro"]);
}

#[test]
fn blank_member_waits_for_a_leader_that_seems_silent() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    c.mkdir(1, "lock").wait(1);
    c.form(&[1, 2], &all).form(&[3], &all).wait(1);
    blank(&mut c, 3);
    c.refuses_updates = true;
    c.form(&all, &all).wait(1);
    let events = c.pause(1).pause(2).mkdir(3, "lock").wait(30);
    assert_none_of(&events, &["done", "session", "rw", "leaves"]);
    c.refuses_updates = false;
    let events = c.resume(1).resume(2).wait(2);
    assert!(events.contains("n3 EEXIST"), "{events}");
}

#[test]
fn fsync_on_a_joining_member_waits_for_the_tree() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    c.form(&[1, 2], &all).form(&[3], &all).mkdir(1, "a").wait(1);
    c.restart(3, |_, _| {});
    let events = c.form(&all, &all).ask(3, Request::Sync).wait(1);
    assert!(events.contains("n3 done"), "{events}");
}

#[test]
fn members_that_have_just_started_exclude_nobody() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    c.form(&[1], &all).mkdir(1, "lock").wait(5);
    for id in [2, 3] {
        c.restart(id, |tree, standing| {
            (*tree, *standing) = (Tree::new(), Standing::default())
        });
    }
    let events = c
        .form(&all, &all)
        .step(&mut Vec::new())
        .then(|| c.pause(1).mkdir(2, "lock").wait(50));
    assert_none_of(&events.unwrap(), &["done", "rw"]);
    assert!(c.resume(1).wait(8).contains("n2 EEXIST"));
}

#[test]
fn synchronization_waits_for_a_needed_member_and_nobody_leaves() {
    let mut c = Cluster::new(3);
    c.pause(2).form(&[1, 2], &[1, 2]).form(&[3], &[3]);
    assert_none_of(
        &c.mkdir(1, "a").wait(50),
        &["n1 done", "n1 leaves", "n1 ro"],
    );
    assert_eq!(c.node(1).core.summary().left_behind, [2]);
    assert!(c.resume(2).wait(0).contains("n1 done"));
}

#[test]
fn daemon_that_leaves_a_stuck_synchronization_is_waited_for() {
    let mut c = Cluster::new(2);
    c.form(&[1], &[1, 2]).mkdir(1, "lock").wait(5);
    blank(&mut c, 2);
    c.node(1).core.liveness.roster.forget_hellos();
    // Node 2 hangs before its hello, so it may be a C daemon that has missed the synchronization.
    c.form(&[2], &[1, 2]).wait(0);
    let events = c.pause(2).form(&[1, 2], &[1, 2]).wait(15);
    assert!(events.contains("n1 leaves"), "{events}");
    let events = c.resume(2).mkdir(2, "lock").wait(10);
    assert!(events.contains("n2 EEXIST"), "{events}");
}

#[test]
fn member_that_is_silent_at_every_step_gets_in() {
    let (mut c, all) = (Cluster::new(5), [1, 2, 3, 4, 5]);
    c.pause(3).form(&all[..4], &all[..4]).form(&[5], &[5]);
    let mut events = c.wait(10) + &c.mkdir(1, "a").wait(0);
    // It runs for one step every 10 s.
    for _ in 0..20 {
        c.resume(3).step(&mut Vec::new());
        events += &c.pause(3).wait(10);
    }
    assert_eq!(c.node(1).core.members().count(), 4, "{events}");
    assert!(c.node(3).core.tree().find(b"a").is_some() && c.node(3).core.writable().is_ok());
}

#[test]
fn session_is_not_degraded_next_to_a_member_that_has_said_no_hello() {
    let mut c = Cluster::new(2);
    c.node(1).core.liveness.roster.forget_hello_of(2);
    assert_none_of(&c.pause(2).mkdir(1, "a").wait(30), &["done", "session"]);
    assert!(c.resume(2).wait(0).contains("n1 done"));
}

#[test]
fn slow_leader_leaves_the_updates_to_a_member_that_keeps_up() {
    for (pause, sender) in [(0, 1), (5, 3)] {
        let mut c = Cluster::new(3);
        c.mkdir(3, "a").wait(1);
        c.pause(1).mkdir(3, "b").wait(pause);
        c.resume(1).wait(1);
        blank(&mut c, 2);
        c.form(&[1, 3], &[1, 2, 3]).wait(1);
        c.refuses_updates = true;
        c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
        let sends = |id: &u32| c.node(*id).core.unsent() > 0;
        assert_eq!(Vec::from_iter((1..=3).filter(sends)), [sender]);
        c.refuses_updates = false;
        c.wait(1);
        assert!(c.node(2).shows("b"));
    }
}

#[test]
fn call_waits_for_as_long_as_the_updates_arrive() {
    let mut c = Cluster::new(2);
    c.form(&[1], &[1, 2]).form(&[2], &[2]).mkdir(1, "a").wait(5);
    c.refuses_updates = true;
    c.form(&[1, 2], &[1, 2]).mkdir(1, "b");
    for _ in 0..5 {
        assert_none_of(&c.wait(30), &["EBUSY"]);
        // The messaging daemon has taken one of them.
        let (now, core) = (c.now.at, &mut c.node(1).core);
        core.callers.note_progress(now);
        core.group.end_busy_updates();
    }
    c.refuses_updates = false;
    assert!(c.wait(1).contains("n1 done"));
}

#[test]
fn slow_member_leads_if_the_restarted_one_has_reported_what_a_silent_one_has_not() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    c.mkdir(1, "common").create(1, "common/f").wait(1);
    c.pause(1).pause(3).mkdir(2, "a").wait(6);
    c.change(2, put("common/f", "old")).wait(1);
    c.node(1).syncs_left = 0;
    c.resume(1).wait(0);
    c.pause(2).change(1, put("common/f", "new")).wait(0);
    c.restart(2, |_, _| {});
    c.form(&[1, 3], &all).wait(0);
    c.node(1).syncs_left = u32::MAX;
    let events = c.form(&[1, 2], &[1, 2]).wait(5);
    assert!(
        events.contains("n1 done") && !events.contains("n1 copy"),
        "{events}"
    );
    assert!(!c.node(1).shows("priv"));
}
