//! A save is one change if all members know that operation, and fails on all of them otherwise.

use super::*;
use crate::{
    test_support::save,
    wire::{lineage::Claim, note::Aside},
};

const ALL: [u32; 3] = [1, 2, 3];

/// The message with the level of release 0.1.7, if it is a claim.
pub(super) fn with_older_level(message: &Bytes) -> Option<Bytes> {
    let message = Message::decode(Participant::PROTOCOL, message.clone()).ok()?;
    let Aside::Claim(epoch, claim) = Aside::of(&message)? else {
        return None;
    };
    let mut claim = Claim::decode(claim).unwrap();
    claim.knowledge.has_older_level = true;
    let message = Aside::Claim(epoch, claim.encode()).into_message();
    Some(message.encode(Participant::PROTOCOL))
}

/// n1 and n2 have saved a file, and n3 is about to join with the older level.
fn before_older_member() -> Cluster {
    let mut c = Cluster::new(3);
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]).wait(5);
    c.change(1, save("f", "old")).expect(0, "0: n1 done");
    c.node(3).has_older_level = true;
    c
}

#[track_caller]
fn assert_all_have(c: &Cluster, text: &[u8], takes_saves: bool) {
    for node in &c.nodes {
        assert!(node.core.tree().file(b"f").unwrap() == text);
        assert_eq!(node.core.takes_saves(), takes_saves);
    }
}

#[test]
fn large_save_goes_in_pieces() {
    let (mut c, data) = (Cluster::new(3), vec![1; 500_000]);
    c.change(1, save("f", &data)).expect(0, "0: n1 done");
    assert_all_have(&c, &data, true);
    assert!(c.longest < data.len() * 2 / 3, "{}", c.longest);
}

#[test]
fn saves_are_refused_while_an_older_member_is_there() {
    let mut c = before_older_member();
    c.form(&ALL, &ALL).wait(5);
    c.change(1, save("f", "new")).expect(0, "0: n1 EOPNOTSUPP");
    assert_all_have(&c, b"old", false);
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]).wait(5);
    c.change(1, save("f", "new")).expect(0, "0: n1 done");
}

#[test]
fn save_that_is_delivered_after_the_join_fails_everywhere() {
    let mut c = before_older_member();
    let now = c.now;
    let sent = c.change(1, save("f", "new")).node(1).step_unheard(now);
    let events = c.form(&ALL, &ALL).wait(5);
    assert!(events.contains("n1 EOPNOTSUPP"), "{events}");
    // Next to a legacy daemon, the message would have waited in the queue until now.
    for node in &mut c.nodes {
        node.core.handle_message(c.now, member(1), &sent[0]);
    }
    c.expect(1, "");
    assert_all_have(&c, b"old", false);
}
