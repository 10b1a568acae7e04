//! Nodes that adopt another tree during or after a merge, or as dropouts.

use super::{
    once::{GUEST, away, give_up_cluster, is_silently_back},
    *,
};
use crate::{numbers::SessionId, test_support::create};

/// The node has created a file under forced quorum, and deleted it in local mode. It begins to merge the deletion into
/// its own tree, and then adopts the cluster's. Another member of the forced session merges at the same time.
#[test]
fn waiting_deletion_does_not_hide_the_creation_of_its_file() {
    let mut member = World { node: 2, ..away() };
    Editor(&mut member.own, 2).run(&create("empty"));
    let mut w = World::new(member.own.clone());
    w.session = Some(9);
    w.offline().rm("empty");
    w.add(Scope::All, true);
    w.run_steps(1);
    (w.own, w.session) = (member.own.clone(), member.session);
    (w.base, w.cluster) = (member.base.clone(), member.base.clone());
    w.add(Scope::All, true);
    member.add(Scope::All, true);
    while !member.queue.is_empty() {
        let (mut w, mut other) = (w.clone(), member.clone());
        w.cluster = other.cluster.clone();
        w.finish();
        other.cluster = w.cluster;
        other.finish();
        assert!(!is_silently_back(&other, "empty"));
        member.run_steps(1);
    }
}

#[test]
fn file_that_is_deleted_before_it_is_filled_is_listed_if_the_next_tree_has_it() {
    let (mut w, mut other) = (away(), World { node: 2, ..away() });
    other.merge(Scope::All, true);
    w.add(Scope::All, true);
    while w.text(GUEST).is_none() {
        w.run_steps(1);
    }
    w.online().rm(GUEST);
    give_up_cluster(&mut w, other.cluster);
    w.finish();
    assert_eq!(w.conflicts(), [format!("delete {GUEST}")]);
}

/// The ring breaks before the first member has merged the guest, which the second one has deleted.
#[test]
fn deletion_is_listed_if_another_merge_brings_the_file_beyond_a_split() {
    let mut first = away();
    for file in 0..300 {
        first.offline().put(format!("many/{file}"), "own");
    }
    let mut second = World {
        node: 2,
        ..first.clone()
    };
    second.offline().rm(GUEST).rm("many");
    second.add(Scope::All, true);
    first.add(Scope::All, true);
    while first.text("many/0").is_none() {
        first.run_steps(1);
    }
    assert_eq!(first.text(GUEST), None);
    (second.base, second.cluster) = (first.cluster.clone(), first.cluster.clone());
    first.finish();
    for has_finished in [false, true] {
        let mut w = second.clone();
        w.online().put("other", "side");
        if has_finished {
            w.finish();
        }
        give_up_cluster(&mut w, first.cluster.clone());
        w.finish();
        assert!(!is_silently_back(&w, GUEST), "{has_finished}");
    }
}

/// The leader has missed a change, and so had the file under a lower version when it deleted it.
#[test]
fn file_that_a_dropout_has_deleted_does_not_return_through_a_third_tree() {
    let mut w = World::new(away().base);
    let (mut dropout, proven) = (w.base.clone(), w.base.version());
    Editor(&mut dropout, 1).run(&create("file")).rm("file");
    w.session = Some(7);
    w.offline().mkdir("missed").run(&create("file"));
    w.merge(Scope::All, true);
    w.past = vec![Stretch {
        proven,
        ..Stretch::new(SessionId(7), proven.next())
    }];
    give_up_cluster(&mut w, dropout);
    w.finish();
    assert!(w.text("file").is_none() && w.conflicts().contains(&"write file".to_owned()));
}

#[test]
fn tree_that_ends_at_the_fork_deletes_nothing_that_it_has_missed() {
    let mut w = World::new(away().base);
    w.online().put("missed", "theirs");
    w.offline().put("own", "own");
    w.base = w.own.clone();
    w.merge(Scope::All, false);
    assert_eq!(w.text("missed").as_deref(), Some("theirs"));
    assert_eq!(w.conflicts(), ["delete missed"]);
}

/// The node leaves a tree before it has closed its receipt there, and comes back to it with the same changes.
#[test]
fn own_receipt_in_a_tree_that_was_given_up_counts_as_a_rival() {
    let mut w = away();
    w.add(Scope::All, true);
    while w.queue.has_changes() {
        w.run_steps(1);
    }
    let (left, base) = (w.cluster.clone(), w.base.clone());
    give_up_cluster(&mut w, base);
    w.cluster = left;
    w.online().rm(GUEST);
    w.finish();
    assert_eq!(w.text(GUEST), None);
}

/// Two copies of a node plan their first steps on the same tree. One has deleted the guest that the other brings.
#[test]
fn receipt_of_another_copy_of_the_node_counts_as_a_rival() {
    let (mut w, mut image) = (away(), World { copy: 1, ..away() });
    w.offline().rm(GUEST);
    w.add(Scope::All, true);
    w.restart_after(1);
    image.add(Scope::All, true);
    while image.text(GUEST).is_none() {
        image.run_steps(1);
    }
    w.cluster = image.cluster;
    w.finish();
    assert!(!is_silently_back(&w, GUEST));
}
