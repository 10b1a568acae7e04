//! What the cluster has deleted does not come back with a repaired database.

use super::{lost_databases::repair_with_ledger, offline::repair, *};
use crate::test_support::{create, delete, put};

/// n4 and n5 create a file offline, and n4 is repaired. One of them brings the file, the cluster deletes it, and the other
/// one returns.
#[test]
fn change_that_a_repaired_node_shares_with_another_is_applied_once() {
    let outcomes = [(4, 5), (5, 4)].map(|(first, second)| {
        let mut c = Cluster::new(5);
        c.make(1, ["base", "other"].map(create));
        c.form(&[1, 2, 3], &[1, 2, 3]);
        c.force(&[4, 5]).make(4, [create("f")]);
        repair_with_ledger(c.make(1, [create("theirs")]), 4, None);
        let ring = [1, 2, 3, first];
        c.form(&[second], &[second]).form(&ring, &ring).wait(2);
        assert!(c.node(1).shows("f"), "n{first}");
        c.make(1, [delete("f")]);
        c.meet(["f"])
    });
    let listed = ([false], vec!["f".into()]);
    assert_eq!(outcomes, [listed.clone(), listed]);
}

/// n3 has lost its ledger, and has the higher version. Nothing shows that the others have had the newest file from before
/// they parted, but they cannot have had one with a version above theirs.
#[test]
fn higher_version_of_a_repaired_node_revives_no_file() {
    let mut c = Cluster::new(3);
    c.make(1, ["base", "f"].map(create)).form(&[1, 2], &[1, 2]);
    c.force(&[3]).make(3, [create("own")]);
    c.make(3, vec![put("own", "text"); 5])
        .make(3, [create("later")]);
    repair(&mut c, 3, &[]);
    c.make(1, [delete("f")]);
    for id in [1, 2] {
        c.restart(id, |_, _| {});
    }
    let (shown, listed) = c.meet(["f", "later"]);
    assert!(
        shown == [false, true] && listed.contains(&"f".into()),
        "{shown:?} {listed:?}"
    );
}

/// n1 and n2 have lost their ledgers, and get a new identity. But they have not started over: they had the newest file of n3.
#[test]
fn repaired_majority_does_not_get_back_what_it_has_deleted() {
    for is_repaired_too in [false, true] {
        let mut c = Cluster::new(3);
        c.make(1, ["base", "other", "f"].map(create));
        c.form(&[1, 2], &[1, 2])
            .force(&[3])
            .make(3, [create("own")]);
        c.make(1, ["x", "y"].map(create));
        for id in [1, 2] {
            repair(&mut c, id, &[]);
        }
        c.form(&[1, 2], &[1, 2]).make(1, [delete("f")]);
        if is_repaired_too {
            // That forgets which of its changes are offline changes.
            repair_with_ledger(&mut c, 3, None);
        }
        let (shown, mut listed) = c.meet(["f", "own"]);
        listed.sort();
        assert_eq!(shown, [false, !is_repaired_too]);
        assert_eq!(listed, ["f", "own"][..1 + usize::from(is_repaired_too)]);
    }
}

/// n3 merges a change of local mode while it is forced, and is repaired. It brings the file, the cluster deletes it, and n3
/// goes back to an image from before the first merge.
#[test]
fn repaired_node_passes_on_what_it_has_merged() {
    let mut c = Cluster::new(3);
    c.make(1, ["base", "other"].map(create));
    c.form(&[1, 2], &[1, 2])
        .form(&[3], &[3])
        .make(1, [create("theirs")]);
    c.change_locally(3, &[create("f")]);
    let image = c.image(3);
    assert!(c.force(&[3]).node(3).shows("f"));
    repair_with_ledger(&mut c, 3, None);
    assert_eq!(c.meet(["f"]), ([true], vec![]));
    c.make(1, [delete("f")]).put_back(3, &image);
    assert_eq!(c.meet(["f"]), ([false], vec!["f".into()]));
}

/// n2 is repaired, and merges a committed file into the older tree of n3. The two are forced, and delete it.
#[test]
fn deletion_of_a_file_that_a_repaired_node_has_brought_is_listed() {
    let mut c = Cluster::new(5);
    c.make(1, ["base", "other"].map(create));
    c.form(&[3], &[3])
        .form(&[1, 2, 4, 5], &[1, 2, 4, 5])
        .make(1, [create("f")]);
    repair_with_ledger(&mut c, 2, None);
    c.form(&[1, 4, 5], &[1, 4, 5])
        .force(&[2, 3])
        .make(3, [delete("f")]);
    assert_eq!(c.meet(["f"]), ([true], vec!["f".into()]));
}

/// n4 and n5 create a file offline. It waits on n5, while a majority takes the repaired tree of n4, and deletes it.
#[test]
fn waiting_change_that_the_cluster_had_before_a_repair_is_listed() {
    let mut c = Cluster::new(5);
    c.make(1, ["base", "other"].map(create));
    c.form(&[1, 2, 3], &[1, 2, 3]).force(&[4, 5]);
    c.make(4, ["f", "g"].map(create))
        .make(1, [create("theirs")]);
    c.form(&[2, 3], &[2, 3])
        .form(&[4], &[4])
        .form(&[1, 5], &[1, 5])
        .wait(1);
    for id in 2..=4 {
        repair_with_ledger(&mut c, id, None);
    }
    c.form(&[2, 3, 4], &[2, 3, 4]).wait(2);
    c.make(4, [delete("f")]);
    assert_eq!(c.meet(["f", "g"]), ([false, true], vec!["f".into()]));
}

/// n4 and n5 create a file offline. n4 is repaired, deletes it alone, and returns before n5.
#[test]
fn file_that_a_repaired_node_has_deleted_does_not_return_with_another() {
    let mut c = Cluster::new(5);
    c.make(1, ["base", "other"].map(create));
    c.form(&[1, 2, 3], &[1, 2, 3]).force(&[4, 5]);
    c.make(4, [create("f")]).make(1, [create("theirs")]);
    repair_with_ledger(&mut c, 4, None);
    c.form(&[5], &[5]).force(&[4]).make(4, [delete("f")]);
    c.form(&[1, 2, 3, 4], &[1, 2, 3, 4]).wait(2);
    assert_eq!(c.meet(["f"]), ([false], vec!["f".into()]));
}

/// That takes no repair. n3 merges a file of n2 and deletes it, while an image of n2 puts another file in its place.
#[test]
fn deletion_of_a_merged_file_says_nothing_about_a_later_one_at_its_path() {
    let mut c = Cluster::new(5);
    c.make(1, ["base", "other"].map(create))
        .form(&[1, 4, 5], &[1, 4, 5]);
    let image = c
        .form(&[2], &[2])
        .force(&[3])
        .force(&[2])
        .make(2, [create("f")])
        .image(2);
    c.make(3, ["a", "b"].map(create))
        .force(&[2, 3])
        .make(3, [delete("f")]);
    c.put_back(2, &image);
    c.force(&[3])
        .force(&[2])
        .make(2, [delete("f"), create("f")]);
    c.make(2, vec![put("f", "later"); 12]);
    assert_eq!(c.force(&[2, 3]).meet(["f", "a"]), ([true; 2], vec![]));
}

/// n3 deletes the newest file while it is alone, and is repaired. It may go on alone after that.
#[test]
fn file_that_a_node_has_deleted_before_its_repair_is_listed() {
    for (has_ledger, goes_on) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut c = Cluster::new(3);
        c.make(1, ["base", "other", "f"].map(create));
        c.form(&[1, 2], &[1, 2]).force(&[3]).make(3, [delete("f")]);
        c.make(1, ["x", "y", "z"].map(create));
        match has_ledger {
            true => repair_with_ledger(&mut c, 3, None),
            false => repair(&mut c, 3, &[]),
        }
        if goes_on {
            c.force(&[3]).make(3, [create("later")]);
        }
        let expected = ([true, goes_on], vec!["f".into()]);
        assert_eq!(c.meet(["f", "later"]), expected, "{has_ledger} {goes_on}");
    }
}

#[test]
fn node_that_was_merely_behind_gets_a_lost_file_back_without_a_conflict() {
    let mut c = Cluster::new(3);
    c.make(1, ["base", "f"].map(create)).form(&[3], &[3]);
    c.form(&[1, 2], &[1, 2]).make(1, [create("theirs")]);
    repair_with_ledger(&mut c, 3, Some("f"));
    assert_eq!(c.meet(["f", "theirs"]), ([true; 2], vec![]));
}
