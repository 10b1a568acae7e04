//! Rings that break and form again, while Corosync reports no change of membership.

use super::*;

/// n3 has missed the lock that n1 has granted, and all notes about it.
fn with_missed_lock() -> Cluster {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").mkdir(1, "other").wait(1);
    assert!(c.pause(3).mkdir(1, "lock").wait(5).contains("n1 done"));
    c.node(3).paused = None;
    c
}

impl Cluster {
    pub(super) fn skip_ring(&mut self, ids: &[u32]) -> &mut Self {
        let now = self.now;
        for id in ids {
            self.node(*id).core.handle_skipped_ring(now);
        }
        self
    }

    /// Takes the messages that a node sends next. They wait in Corosync until [`Self::deliver`].
    fn hold(&mut self, id: u32) -> Vec<(MemberId, Bytes)> {
        let (now, node) = (self.now, self.node(id));
        node.serve(now, &mut Vec::new());
        let sent = node.step_unheard(now).into_iter();
        sent.map(|message| (member(id), message)).collect()
    }

    fn deliver(&mut self, ids: &[u32], messages: &[(MemberId, Bytes)]) -> &mut Self {
        let now = self.now;
        for (id, (from, message)) in ids
            .iter()
            .flat_map(|id| messages.iter().map(move |it| (id, it)))
        {
            self.node(*id).core.handle_message(now, *from, message);
        }
        self
    }
}

#[test]
fn member_that_has_missed_a_lock_does_not_grant_it_again() {
    // Not every member has to notice the ring.
    for noticing in [&[1, 2, 3][..], &[1], &[3]] {
        let mut c = with_missed_lock();
        let events = c.skip_ring(noticing).mkdir(3, "lock").wait(1);
        assert!(!events.contains("n3 done"), "{events}");
        assert!(c.mkdir(3, "lock").wait(1).contains("n3 EEXIST"));
        assert_eq!(c.nodes[2].core.tree().root(), c.nodes[0].core.tree().root());
    }
}

/// n3 gives its own change the version of n1's, which it has missed. The notes about both arrive in the new ring.
#[test]
fn notes_from_before_the_break_confirm_nothing() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").mkdir(1, "other").wait(1);
    let first = c.mkdir(1, "a").hold(1);
    let second = c.mkdir(3, "b").hold(3);
    c.deliver(&[1, 2], &first).deliver(&[3], &second);
    let notes = [1, 2, 3, 1, 2, 3].map(|id| c.hold(id)).concat();
    let polled = c.node(3).core.member.standing().proven();
    c.skip_ring(&[1, 2, 3]).deliver(&[1, 2, 3], &notes);
    assert!(!notes.is_empty());
    assert_eq!(c.node(3).core.member.standing().proven(), polled);
    let events = c.wait(1);
    assert_eq!(events.matches("done").count(), 1, "{events}");
    assert_eq!(events.contains("n3 done"), c.node(1).shows("b"), "{events}");
}

#[test]
fn change_that_is_under_way_succeeds_if_nothing_was_missed() {
    for noticing in [&[1, 2, 3][..], &[1], &[2]] {
        let mut c = Cluster::new(3);
        let change = c.mkdir(2, "a").hold(2);
        c.skip_ring(noticing).deliver(&[1, 2, 3], &change);
        let events = c.wait(1);
        assert!(
            events.contains("n2 done") && !events.contains(" ro"),
            "{events}"
        );
        assert_eq!(events.matches("session").count(), 3, "{events}");
    }
}

#[test]
fn hello_that_corosync_drops_is_repeated() {
    let mut c = with_missed_lock();
    c.is_dropping = true;
    c.skip_ring(&[1, 2, 3]).wait(0);
    c.is_dropping = false;
    c.wait(2);
    assert!(c.node(3).shows("lock"));
}

/// n3 has lost quorum for a moment, and its lease with that. The probe that asks for a new one is under way when it says
/// in its hello that it has none.
#[test]
fn lease_is_asked_for_again_after_a_hello() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    let probe = c.form(&[3], &[3]).form(&all, &all).hold(3);
    assert!(!probe.is_empty() && !c.node(3).core.liveness.lease.is_held());
    c.skip_ring(&[3]).deliver(&all, &probe).wait(1);
    assert!(c.node(3).core.is_quorate());
    assert_eq!(c.node(3).core.reads(), Reads::Direct);
    // Its readers rely on the lease, so a change must not return before they see it.
    c.node(3).has_slow_readers = true;
    c.mkdir(1, "a").expect(0, "");
    c.node(3).has_slow_readers = false;
    c.expect(0, "0: n1 done");
}

#[test]
fn trees_are_verified_next_to_a_member_that_says_no_hello() {
    for has_missed in [false, true] {
        let mut c = if has_missed {
            with_missed_lock()
        } else {
            Cluster::new(3)
        };
        c.wait(10);
        for node in &mut c.nodes {
            node.core.liveness.roster.forget_hello_of(1);
        }
        let events = c.skip_ring(&[2, 3]).wait(1);
        assert_eq!(events.contains("n3 leaves"), has_missed, "{events}");
        assert_eq!(events.is_empty(), !has_missed, "{events}");
    }
}
