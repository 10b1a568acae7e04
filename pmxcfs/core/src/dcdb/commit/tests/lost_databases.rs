//! Nodes that have the last copy of a change, because the others have lost their databases or gone back to old ones.

use super::*;
use crate::{
    dcdb::after_repair,
    numbers::{SessionId, Term},
    test_support::{apply_all, create, delete, new_file, put, stamp},
};

fn with_files(count: u32) -> Cluster {
    let mut c = Cluster::new(count);
    c.make(1, ["base", "other"].map(create));
    c
}

/// These nodes lose their databases, and become a majority with another identity.
fn start_over(c: &mut Cluster, ids: &[u32]) {
    for id in ids {
        c.wipe(*id);
    }
    c.form(ids, ids).make(ids[0], ["x", "y"].map(create));
}

/// Restarts a node after a repair that has saved its ledger, and all entries but the `lost` one.
pub(super) fn repair_with_ledger(c: &mut Cluster, id: u32, lost: Option<&str>) {
    c.restart(id, |tree, standing| {
        let rows = written(Ledger::load(tree.clone(), &[]).0.next(tree, standing).1);
        let mut saved = Vec::from_iter(tree.entries().values().cloned());
        saved.retain(|entry| lost.is_none_or(|name| *entry.name != *name.as_bytes()));
        *tree = Tree::load(tree.root(), saved).unwrap().0;
        let rows = written(after_repair(tree, tree.root().version, &rows));
        *standing = Ledger::load(tree.clone(), &rows).1;
    });
}

/// Node 3 is repaired after a forced change, and the other two start over.
fn started_over_without_repaired_node() -> Cluster {
    let mut c = with_files(3);
    c.form(&[1, 2], &[1, 2])
        .force(&[3])
        .make(3, [create("forced")]);
    repair_with_ledger(&mut c, 3, None);
    start_over(&mut c, &[1, 2]);
    c
}

#[test]
fn repaired_node_brings_its_files_to_a_cluster_that_has_started_over() {
    let mut c = started_over_without_repaired_node();
    for id in [1, 2] {
        c.restart(id, |_, _| {});
    }
    assert_eq!(c.meet(["base", "forced", "x"]), ([true; 3], vec![]));
}

#[test]
fn change_of_two_different_trees_reaches_a_cluster_that_has_started_over_once() {
    let mut c = with_files(5);
    c.form(&[1, 2, 3], &[1, 2, 3])
        .force(&[4, 5])
        .make(4, [create("shared")]);
    c.form(&[4], &[4]).force(&[5]).make(5, [create("later")]);
    start_over(&mut c, &[1, 2, 3]);
    c.form(&[1, 2, 3, 4], &[1, 2, 3, 4]).wait(2);
    c.make(1, [delete("shared")]);
    assert_eq!(c.meet(["shared", "later"]), ([false, true], vec![]));
}

/// Nodes 2 and 3 begin a later term with a longer tree from before the upgrade, which has no session of node 1.
#[test]
fn committed_change_is_listed_if_a_later_lineage_has_another_in_its_place() {
    let mut c = with_files(3);
    let (mut longer, _) = c.image(3);
    apply_all(&mut longer, stamp(3, 1), &["x", "y", "z"].map(create));
    c.make(1, [create("committed")]).form(&[1], &[1]);
    for id in [2, 3] {
        c.restart(id, |tree, standing| {
            *tree = longer.clone();
            standing.lineage_mut().spans.clear();
        });
    }
    c.form(&[2, 3], &[2, 3]).wait(1);
    assert_eq!(c.meet(["z"]), ([true], vec!["committed".into()]));
}

/// Node 2 has the change of node 1 before it accepts any itself. Node 1 then goes back to an image.
#[test]
fn member_of_a_minority_keeps_a_change_that_only_its_writer_has_accepted() {
    let mut c = with_files(5);
    let before = c.image(1);
    c.form(&[3, 4, 5], &[3, 4, 5])
        .form(&[1, 2], &[1, 2, 3])
        .wait(1);
    assert!(c.pause(2).create(1, "new").wait(10).contains("n1 done"));
    assert_eq!(c.resume(2).image(2).1.accepted(), None);
    c.restart(2, |_, _| {});
    c.put_back(1, &before);
    assert_eq!(c.meet(["new"]), ([true], vec![]));
}

/// Node 2 gets the forced change with the tree of node 1, and so has no base. No tree has had a term.
#[test]
fn member_without_a_base_merges_the_forced_changes_of_an_unverified_tree() {
    let mut c = with_files(5);
    let (tree, _) = c.image(1);
    let upgraded = (tree.clone(), Ledger::load(tree, &[]).1);
    for id in 1..=5 {
        c.put_back(id, &upgraded);
    }
    c.force(&[1]).make(1, [create("forced")]).force(&[1, 2]);
    c.form(&[3, 4, 5], &[3, 4, 5])
        .make(3, ["x", "y"].map(create));
    c.put_back(1, &upgraded);
    assert_eq!(c.meet(["forced"]), ([true], vec![]));
}

/// A legacy member may have answered the change, and lost its disk since.
#[test]
fn tentative_change_is_kept_in_a_copy_only_next_to_legacy_members() {
    for is_mixed in [true, false] {
        let mut c = with_files(3);
        c.restart(1, |tree, standing| {
            standing.lineage_mut().is_mixed = is_mixed;
            standing.change_offline(SessionId(7), tree, false);
            apply_all(tree, stamp(2, 1), &[create("tentative")]);
        });
        let events = c.form(&[1, 2, 3], &[1, 2, 3]).wait(2);
        assert_eq!(events.contains("n1 copy"), is_mixed, "{events}");
        assert_eq!(c.meet(["tentative"]), ([false], vec![]));
    }
}

/// Nodes 1 and 2 commit a change on what their repairs have left, and then lose to the later term of node 3.
#[test]
fn repaired_majority_does_not_delete_what_it_has_lost() {
    let mut c = with_files(3);
    for id in [1, 2] {
        repair_with_ledger(&mut c, id, Some("base"));
    }
    c.form(&[3], &[3])
        .form(&[1, 2], &[1, 2])
        .make(1, [create("new")]);
    c.restart(3, |_, standing| {
        let lineage = standing.lineage_mut();
        (lineage.term, lineage.promised) = (Term::new(9), Term::new(9));
    });
    c.form(&[2], &[2]).form(&[1, 3], &[1, 3]).wait(2);
    assert_eq!(c.meet(["base", "new"]), ([true, true], vec!["base".into()]));
}

#[test]
fn repaired_node_meets_running_cluster_that_has_started_over() {
    let mut c = started_over_without_repaired_node();
    let events = c.form(&[1, 2, 3], &[1, 2, 3]).wait(2);
    let (shown, listed) = c.meet(["forced", "base"]);
    assert!(
        shown[0] || listed.contains(&"forced".into()),
        "{shown:?} {listed:?} {events}"
    );
}

#[test]
fn node_that_has_written_to_its_empty_database_is_let_in() {
    let mut c = with_files(2);
    c.wipe(1);
    c.form(&[2], &[2]).force(&[1]);
    c.make(1, ["x", "y", "z", "alone"].map(create));
    let listed = vec!["base".into(), "other".into()];
    assert_eq!(c.meet(["base", "alone"]), ([false, true], listed));
}

/// The rest would make offline changes, and the calls that wait on the hung node would fail.
#[test]
fn node_without_its_database_does_not_make_a_hung_one_spare() {
    let mut c = with_files(3);
    c.form(&[1, 2], &[1, 2, 3]).form(&[3], &[3]).wait(1);
    c.wipe(3);
    c.pause(1).form(&[1, 2, 3], &[1, 2, 3]).wait(10);
    assert_eq!(c.node(2).core.members().count(), 3);
    c.resume(1).wait(2);
    assert!(c.node(3).shows("base") && !c.node(3).core.summary().is_offline);
}

/// Both sides have `clash`. The side with more changes keeps it, however long the new one has worked.
#[test]
fn majority_that_has_started_over_loses_to_a_higher_version() {
    for (old_saves, saves, winner) in [(10, 1, "old"), (10, 20, "new"), (1100, 1000, "old")] {
        let mut c = with_files(3);
        c.make(1, [create("clash")])
            .make(1, vec![put("clash", "old"); old_saves]);
        c.form(&[3], &[3]);
        start_over(&mut c, &[1, 2]);
        c.make(1, [create("clash")])
            .make(1, vec![put("clash", "new"); saves]);
        let expected = match winner {
            "old" => ([true; 2], vec!["clash".into()]),
            _ => (
                [false, true],
                vec!["base".into(), "clash".into(), "other".into()],
            ),
        };
        assert_eq!(c.meet(["base", "x"]), expected);
        assert_eq!(c.node(2).core.tree().file(b"clash").unwrap(), winner);
    }
}

/// n3 only votes. If it is off when n2 gets the files, nothing shows that it has no later ones, until it has booted.
#[test]
fn node_that_only_votes_is_not_absent() {
    for ring in [&[1, 2, 3][..], &[1, 2]] {
        let mut c = Cluster::new(3);
        (1..=3).for_each(|id| c.wipe(id));
        c.form(&[1, 2], &[1, 2, 3]).wait(1);
        c.make(1, ["base", "other"].map(create)).wipe(2);
        c.form(&[1], ring).wait(1);
        c.form(&[1, 2], ring).wait(2);
        assert_eq!(c.node(2).core.summary().is_offline, ring.len() == 2);
        c.form(&[1, 2], &[1, 2, 3]).wait(2);
        assert!(c.node(2).shows("base") && !c.node(2).core.summary().is_offline);
    }
}

/// n1 and n2 start over, and write three of the old files again. How many of those are equal says nothing about the others.
#[test]
fn files_that_only_the_old_tree_has_are_listed() {
    for (text, has_ledger) in [("old", true), ("new", true), ("new", false)] {
        let mut c = with_files(3);
        let paths = ["first", "second", "third"];
        for path in paths {
            c.make(1, new_file(path, "old"));
        }
        c.make(1, [create("corosync.conf")]).form(&[3], &[3]);
        if has_ledger {
            // A copy can have offline changes too.
            c.force(&[3]).make(3, [create("forced")]).form(&[3], &[3]);
        } else {
            c.restart(3, |tree, standing| {
                *standing = Ledger::load(tree.clone(), &[]).1;
            });
        }
        start_over(&mut c, &[1, 2]);
        c.make(2, [create("corosync.conf")]);
        for path in paths {
            c.make(2, new_file(path, text));
        }
        c.make(1, vec![put("x", "text"); 5]);
        let (shown, listed) = c.meet(["base", "forced"]);
        assert_eq!(shown, [false; 2], "{text} {has_ledger}");
        assert!(listed.contains(&"base".into()), "{listed:?}");
        assert_eq!(listed.contains(&"forced".into()), has_ledger);
    }
}
