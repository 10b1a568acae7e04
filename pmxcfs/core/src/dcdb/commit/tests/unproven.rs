//! Changes that a node has stored without knowing whether the others have them.

use super::*;
use crate::{
    numbers::{SessionId, Term},
    test_support::{apply_all, built, create, delete, put, stamp},
    wire::lineage::Span,
};

/// Node 3 misses an acknowledged change, and stores others in its place. Then all daemons restart.
fn after_missing(missed: Op, stored: &[Op]) -> Cluster {
    let mut c = Cluster::new(3);
    c.make(1, ["file", "base"].map(create));
    let mut dropout = c.image(3);
    apply_all(&mut dropout.0, stamp(3, 1), stored);
    assert!(c.pause(3).change(1, missed).wait(4).contains("n1 done"));
    c.restart(1, |_, _| {});
    c.restart(2, |_, _| {});
    c.put_back(3, &dropout);
    c
}

#[test]
fn dropout_does_not_overwrite_a_change_that_it_has_missed() {
    let mut c = after_missing(put("file", "missed"), &["a", "b"].map(create));
    c.force(&[3]).make(3, [put("file", "forced")]);
    assert!(c.meet([]).1.contains(&"file".into()));
    assert_eq!(c.node(3).core.tree().file(b"file"), Some("missed".into()));
}

/// The dropout begins that term with node 2, which has gone back to an image.
#[test]
fn later_term_does_not_hide_that_the_leader_has_missed_a_change() {
    let mut c = after_missing(create("missed"), &[create("a")]);
    c.force(&[1]).make(1, [create("one")]);
    c.force(&[3]).make(3, [create("three")]);
    c.put_back_blank(2);
    c.form(&[2, 3], &[2, 3]).wait(2);
    let (shown, conflicts) = c.meet(["one", "three"]);
    assert!(
        shown == [true; 2] && conflicts.contains(&"missed".into()),
        "{shown:?} {conflicts:?}"
    );
}

/// The ring breaks during a change on each side. Only node 1 knows that it has answered its caller, and node 2
/// returns first.
#[test]
fn unproven_change_that_another_member_has_answered_is_listed() {
    let mut c = Cluster::new(5);
    c.make(1, ["base", "other"].map(create));
    let now = c.now;
    for (side, path) in [(&[1, 2][..], "answered"), (&[3, 4, 5], "majority")] {
        let sent = c.create(side[0], path).node(side[0]).step_unheard(now);
        for id in side {
            let node = c.node(*id);
            for message in &sent {
                node.receive(now, Input::Message(member(side[0]), message.clone()));
            }
        }
    }
    c.form(&[1, 2], &[1, 2, 3]).form(&[3, 4, 5], &[3, 4, 5]);
    assert!(c.wait(6).contains("n1 done"));
    c.make(2, [create("forced")]);
    c.form(&[1], &[1])
        .form(&[2, 3, 4, 5], &[2, 3, 4, 5])
        .wait(2);
    let (shown, conflicts) = c.meet(["majority", "forced"]);
    assert!(
        shown == [true; 2] && conflicts.contains(&"answered".into()),
        "{shown:?} {conflicts:?}"
    );
}

/// Node 1 is given quorum, but its probe does not return before it is restarted.
#[test]
fn stored_change_overrules_nothing_until_its_node_has_reported_quorum() {
    let mut c = Cluster::new(2);
    c.make(1, ["file", "base"].map(create));
    c.restart(1, |tree, _| {
        apply_all(tree, stamp(1, 1), &[put("file", "stored")]);
    });
    c.force(&[2]).make(2, [put("file", "forced")]);
    c.is_dropping = true;
    assert!(!c.force(&[1]).node(1).core.is_quorate());
    c.is_dropping = false;
    c.restart(1, |_, _| {});
    assert_eq!(c.meet([]).1, ["file"]);
    assert_eq!(c.node(1).core.tree().file(b"file"), Some("forced".into()));
}

#[test]
fn change_that_is_stored_before_the_first_term_is_not_taken_for_committed() {
    let mut tree = built(stamp(1, 1), &[create("base")]);
    let (start, mut standing) = (tree.version(), Ledger::load(tree.clone(), &[]).1);
    let promised = Span {
        session: SessionId(7),
        start,
        term: Term::new(1),
    };
    standing.lineage_mut().spans.push(promised);
    apply_all(&mut tree, stamp(2, 1), &[create("stored")]);
    assert_eq!(standing.known_committed(&tree), start);
}

/// Node 3 has the file under a lower version than node 1. It was never offline, so its lineage does not show that
/// it may be a dropout.
#[test]
fn file_that_a_dropout_has_deleted_in_a_later_term_stays_deleted() {
    for forced in [Some(create("forced")), None] {
        let mut c = after_missing(create("missed"), &[create("new")]);
        c.restart(1, |tree, _| {
            apply_all(tree, stamp(3, 1), &[create("new")]);
        });
        c.force(&[1]).make(1, forced.clone());
        c.put_back_blank(2);
        c.form(&[2, 3], &[2, 3]).make(3, [delete("new")]);
        let (shown, conflicts) = c.meet(["new"]);
        assert!(
            shown == [false] && conflicts.contains(&"new".into()),
            "{forced:?}"
        );
    }
}

/// Nodes 1 and 2 have stored the same change, and only node 2 has shown it.
#[test]
fn member_that_has_shown_a_stored_change_merges_it_first() {
    let mut c = Cluster::new(5);
    c.make(1, ["base", "other"].map(create));
    for id in [1, 2] {
        c.restart(id, |tree, _| {
            apply_all(tree, stamp(1, 1), &[create("stored")]);
        });
    }
    c.form(&[3, 4, 5], &[3, 4, 5])
        .force(&[2])
        .make(3, [create("later")]);
    assert_eq!(c.meet(["stored", "later"]), ([true, true], vec![]));
}
