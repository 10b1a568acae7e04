//! Members that are older than this level of the protocol.
//!
//! They run the present code, and the others get their claims without a level. The suite `nodes` has the real release.

use super::*;
use crate::wire::{lineage::Claim, note::Aside};

const ALL: [u32; 3] = [1, 2, 3];

/// The message as release 0.1.6 would send it, if it is a claim.
pub(super) fn without_level(message: &Bytes) -> Option<Bytes> {
    let message = Message::decode(Participant::PROTOCOL, message.clone()).ok()?;
    let Aside::Claim(epoch, claim) = Aside::of(&message)? else {
        return None;
    };
    let mut claim = Claim::decode(claim).unwrap();
    // Without a record, the level and its flags are the last two bytes.
    (claim.knowledge.companions, claim.knowledge.majority) = (None, None);
    let mut bytes = claim.encode().to_vec();
    bytes.truncate(bytes.len() - 2);
    let message = Aside::Claim(epoch, bytes.into()).into_message();
    Some(message.encode(Participant::PROTOCOL))
}

impl Cluster {
    /// The daemons of these nodes count as too old from their next claim on, or no longer do.
    fn set_too_old(&mut self, ids: &[u32], is_too_old: bool) -> &mut Self {
        for id in ids {
            let node = self.node(*id);
            (node.is_too_old, node.accepts_too_old) = (is_too_old, is_too_old);
        }
        self
    }

    /// The daemon of this node stops, and the `others` notice. A new one is about to start there.
    fn replace_daemon(&mut self, id: u32, others: &[u32], ring: &[u32]) -> &mut Self {
        self.restart(id, |_, _| {});
        self.node(id).paused = Some(Vec::new());
        self.form(others, ring).wait(0);
        self.node(id).paused = None;
        self
    }

    fn summary(&mut self, id: u32) -> Summary {
        self.node(id).core.summary()
    }
}

/// A cluster whose nodes have the same files.
fn with_files(count: u32) -> Cluster {
    let mut c = Cluster::new(count);
    c.mkdir(1, "base").mkdir(1, "other").wait(1);
    c
}

#[track_caller]
fn assert_undisturbed(events: &str, ids: &[u32]) {
    for id in ids {
        let is_disturbed = ["ro", "leaves"].map(|it| events.contains(&format!("n{id} {it}")));
        assert_eq!(is_disturbed, [false; 2], "n{id} in {events}");
    }
}

#[test]
fn old_member_is_turned_away_until_it_is_upgraded() {
    // It may be the lowest member, and its tree may be the others' or not.
    for (old, others, has_missed) in [(1, [2, 3], false), (3, [1, 2], false), (1, [2, 3], true)] {
        let mut c = with_files(3);
        c.replace_daemon(old, &others, &ALL);
        if has_missed {
            c.pause(old).mkdir(2, "missed").wait(1);
            c.node(old).paused = None;
        }
        c.set_too_old(&[old], true).form(&ALL, &ALL);
        let events = c.mkdir(2, "a").wait(200);
        assert_undisturbed(&events, &others);
        assert!(events.contains("n2 done"), "{events}");
        assert!(!events.contains(&format!("n{old} rw")), "{events}");
        assert_eq!(events.matches("n2 Error").count(), 1, "{events}");
        assert_eq!(c.summary(2).too_old, [format!("n{old}")]);

        c.set_too_old(&[old], false).wait(33);
        assert!(c.node(old).shows("a") && c.summary(old).is_writable);
        assert_eq!(c.summary(2).too_old, [""; 0]);
    }
}

/// n1 works with the old member, as release 0.1.7 does. With equal trees, the two finish the synchronization at once.
#[test]
fn session_that_the_others_begin_meanwhile_does_not_drive_this_member_out() {
    let mut c = with_files(3);
    c.replace_daemon(3, &[1, 2], &ALL).set_too_old(&[3], true);
    c.node(1).accepts_too_old = true;
    let events = c.form(&ALL, &ALL).mkdir(1, "a").mkdir(2, "b").wait(100);
    assert_undisturbed(&events, &[1, 2]);
    assert!(
        events.contains("n1 done") && events.contains("n2 done"),
        "{events}"
    );
    assert_eq!(c.nodes[0].core.tree().root(), c.nodes[1].core.tree().root());
}

#[test]
fn member_gives_way_to_an_old_majority_and_promises_nothing() {
    let mut c = with_files(3);
    c.replace_daemon(1, &[2, 3], &ALL)
        .set_too_old(&[2, 3], true);
    let promised = c.node(1).lineage().promised;
    let events = c.form(&ALL, &ALL).mkdir(2, "a").wait(100);
    assert_undisturbed(&events, &[2, 3]);
    assert!(
        events.contains("n2 done") && !events.contains("n1 rw"),
        "{events}"
    );
    assert_eq!(events.matches("n1 Error").count(), 1, "{events}");
    assert_eq!(c.node(1).lineage().promised, promised);
    let summary = c.summary(1);
    assert_eq!(summary.refused, None);
    let reason = summary.read_only.unwrap();
    assert!(
        reason.starts_with("pmxcfs on n2, n3 is older than 0.1.7"),
        "{reason}"
    );

    // With the second upgrade, the majority changes sides.
    c.set_too_old(&[2], false).wait(11);
    assert!(c.node(1).shows("a") && c.summary(1).is_writable);
    assert_eq!(c.summary(1).too_old, ["n3"]);
}

#[test]
fn of_two_nodes_the_one_that_works_stays() {
    let both = [1, 2];
    for (returning, working) in [(1, 2), (2, 1)] {
        let mut c = with_files(2);
        c.replace_daemon(returning, &[working], &both);
        c.set_too_old(&[2], true).form(&both, &both);
        let events = c.mkdir(working, "a").wait(100);
        assert_undisturbed(&events, &[working]);
        assert!(events.contains(&format!("n{working} done")), "{events}");
        assert!(!events.contains(&format!("n{returning} rw")), "{events}");
    }
}

#[test]
fn old_one_of_two_nodes_is_turned_away_after_a_cold_start() {
    let (mut c, both) = (with_files(2), [1, 2]);
    for id in both {
        c.restart(id, |_, _| {});
    }
    let events = c.set_too_old(&[2], true).form(&both, &both).wait(100);
    assert!(
        !events.contains("n1 leaves") && !events.contains("n2 rw"),
        "{events}"
    );
}

/// On which nodes a change succeeds. The daemons start 3 s apart, so that no member meets both others at once unless it stays in the group.
fn after_cold_start(order: [u32; 3], old: &[u32]) -> [bool; 3] {
    let mut c = with_files(3);
    for id in ALL {
        c.restart(id, |_, _| {});
        c.pause(id);
    }
    c.set_too_old(old, true).form(&ALL, &ALL);
    for id in order {
        c.resume(id).wait(3);
    }
    c.wait(60);
    let events = c.mkdir(1, "a").mkdir(2, "b").mkdir(3, "c").wait(5);
    ALL.map(|id| events.contains(&format!("n{id} done")))
}

#[test]
fn majority_works_after_a_cold_start_in_any_order() {
    for order in [
        [1, 2, 3],
        [1, 3, 2],
        [2, 1, 3],
        [2, 3, 1],
        [3, 1, 2],
        [3, 2, 1],
    ] {
        assert_eq!(
            after_cold_start(order, &[3]),
            [true, true, false],
            "{order:?}"
        );
        assert_eq!(
            after_cold_start(order, &[2, 3]),
            [false, true, true],
            "{order:?}"
        );
    }
}

#[test]
fn several_old_members_are_turned_away_at_once() {
    let (mut c, all) = (with_files(5), [1, 2, 3, 4, 5]);
    let events = c
        .set_too_old(&[1, 5], true)
        .skip_ring(&all)
        .mkdir(2, "a")
        .wait(100);
    assert_undisturbed(&events, &[2, 3, 4]);
    assert!(
        events.starts_with("0: ") && events.contains("n2 done"),
        "{events}"
    );
    assert_eq!(c.summary(2).too_old, ["n1", "n5"]);
    // A host that is off is not named.
    c.form(&[1, 2, 3, 4], &[1, 2, 3, 4]).form(&[5], &[5]);
    assert_eq!(c.summary(2).too_old, ["n1"]);
}
