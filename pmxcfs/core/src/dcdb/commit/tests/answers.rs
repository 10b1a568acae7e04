//! When callers are answered, and what they are told.

use super::*;
use crate::{test_support::put, wire::note::Mark};

#[test]
fn only_needed_notes_are_sent() {
    for (nodes, notes) in [(1, [0, 0]), (2, [2, 3]), (3, [4, 4]), (5, [10, 6])] {
        let mut c = Cluster::new(nodes);
        c.mkdir(1, "a").expect(5, "0: n1 done");
        assert_eq!(c.messages, 1 + notes[0]);
        c.ask(1, Request::Sync).expect(5, "0: n1 done");
        assert_eq!(c.messages, notes[1]);
    }
}

#[test]
fn dropped_change_is_sent_again_or_given_up() {
    let mut c = Cluster::new(3);
    c.is_dropping = true;
    c.mkdir(1, "a").wait(0);
    c.is_dropping = false;
    c.expect(3, "2000: n1 done");
    c.is_dropping = true;
    c.mkdir(1, "b").expect(61, "60000: n1 EBUSY");
}

#[test]
fn overtaken_edit_fails_once_its_caller_can_see_why() {
    let mut c = Cluster::new(3);
    c.create(1, "f").wait(1);
    let seen = c.node(2).core.tree().clone();
    let mark = Mark::if_version(seen.find(b"f").unwrap().version);
    for id in [1, 3] {
        c.node(id).disk = None;
    }
    c.change(1, put("f", "first")).wait(0);
    let now = c.now;
    let core = &mut c.node(2).core;
    core.handle_change(now, 2, put("f", "second"), mark, seen.generation());
    c.expect(0, "");
    c.node(1).disk = Some(Ok(()));
    c.expect(0, "0: n2 EEXIST, n1 done");
}

#[test]
fn change_waits_for_busy_corosync_with_limit() {
    let mut c = Cluster::new(3);
    c.sending = Err(McastError::Backpressure);
    c.mkdir(1, "a").expect(1, "");
    c.sending = Ok(());
    c.expect(1, "100: n1 done");
    c.sending = Err(McastError::Backpressure);
    c.mkdir(1, "b").expect(51, "50020: n1 EBUSY");
}

#[test]
fn fsync_without_quorum_fails_if_others_may_not_have_synced() {
    for (path, pause, answer) in [
        ("a", 9, "0: n1 EBUSY"),
        ("a", 10, "0: n1 done"),
        // This may start no timer for a sync.
        ("ha/manager_status.tmp.1", 129, "0: n1 EBUSY"),
        ("ha/manager_status.tmp.1", 130, "0: n1 done"),
    ] {
        let mut c = Cluster::new(3);
        c.mkdir(1, "ha").wait(1);
        c.create(1, path).wait(pause);
        assert!(c.node(1).core.is_quorate());
        c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).wait(1);
        assert!(!c.node(1).core.is_quorate());
        c.ask(1, Request::Sync).expect(1, answer);
    }
}

#[test]
fn stop_answers_all_callers_and_stores_last_confirmation() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "a").wait(0);
    c.is_dropping = true;
    c.mkdir(1, "b").wait(1);
    c.node(1).core.stop();
    assert!(!c.node(1).core.is_stored() && c.node(1).core.unstored() == 1);
    c.mkdir(1, "c")
        .ask(1, Request::Sync)
        .expect(1, "0: n1 ro, n1 EBUSY, n1 EBUSY, n1 EBUSY");
    assert!(c.node(1).core.is_stored() && c.node(1).core.unstored() == 0);
    // Without a new confirmation, nothing is written.
    c.node(1).core.stop();
    c.restart(2, |_, _| {}).stop();
    assert!(c.node(1).core.is_stored() && c.node(2).core.is_stored());
}

#[test]
fn special_paths_have_their_effects() {
    let mut c = Cluster::new(2);
    c.mkdir(1, "priv").mkdir(1, "priv/lock").wait(1);
    c.mkdir(1, "priv/lock/pmxcfs-backup")
        .expect(121, "0: n1 copy, n2 copy, n1 done");
    let (now, lock) = (c.now, Bytes::from(crate::layout::BACKUP_REQUEST));
    c.node(2).core.request_unlock(now, &"priv".into()).unwrap();
    c.node(2).core.request_unlock(now, &lock).unwrap();
    assert_eq!(c.node(2).core.unsent(), 1);
    c.wait(1);
    assert!(c.node(1).core.tree().find(&lock).is_none());
}

#[test]
fn shown_change_names_its_caller_on_own_node_only() {
    let mut c = Cluster::new(2);
    c.mkdir(2, "a").wait(1);
    let ticket = |node: &mut Node| node.shown.take().unwrap().changes.unwrap()[0].1;
    assert_eq!([ticket(c.node(1)), ticket(c.node(2))], [None, Some(2)]);
}

#[test]
fn change_that_others_may_have_applied_fails_as_unknown() {
    for (is_first_round, answer) in [(true, "n1 EACCES"), (false, "n1 EBUSY")] {
        let mut c = Cluster::new(5);
        c.is_dropping = true;
        c.mkdir(1, "a").wait(0);
        if !is_first_round {
            c.form(&[1, 2, 3], &[1, 2, 3]).wait(0);
        }
        c.is_dropping = false;
        c.form(&[1, 2], &[1, 2]).form(&[3, 4, 5], &[3, 4, 5]);
        assert!(c.wait(1).contains(answer));
    }
}

#[test]
fn change_that_loss_of_quorum_overtakes_fails_as_unknown() {
    let mut c = Cluster::new(5);
    c.form(&[1, 2], &[1, 2, 3]).wait(6);
    let (now, node) = (c.now, c.mkdir(1, "a").node(1));
    let sent = node.step_unheard(now).pop().expect("the change is sent");
    node.core.handle_quorum(now, QuorumState::default());
    for id in [1, 2] {
        c.node(id).core.handle_message(now, member(1), &sent);
    }
    assert!(c.wait(0).contains("n1 EBUSY"));
    // Node 1 joins again after 5 s, and the two wait 4 s for the third.
    assert!(c.wait(11).contains("n2 Warning") && c.node(2).shows("a"));
}

#[test]
fn fsync_waits_for_majority_to_sync_what_is_shown() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "a").wait(1);
    // What was synced with the promise of a session does not count for its term.
    c.form(&[1, 2], &[1, 2]).form(&[3], &[3]).wait(1);
    c.node(2).syncs_left = 0;
    c.ask(1, Request::Sync).expect(1, "");
    assert!(!c.node(1).core.is_idle());
    c.node(2).syncs_left = 1;
    c.expect(1, "0: n1 done");
    c.node(2).disk = None;
    c.mkdir(1, "b").wait(1);
    c.ask(1, Request::Sync).expect(1, "0: n1 done");
}

/// The directory is still empty when n2 checks its rename.
#[test]
fn rename_that_fails_leaves_its_target() {
    let mut c = Cluster::new(2);
    c.mkdir(1, "source").mkdir(1, "target").wait(1);
    let rename = crate::test_support::rename("source", "target");
    let events = c.create(1, "source/file").change(2, rename).wait(1);
    assert!(events.contains("n2 ENOTEMPTY"), "{events}");
    assert!(c.nodes.iter().all(|node| node.shows("target")));
}
