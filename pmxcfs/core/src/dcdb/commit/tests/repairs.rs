//! What the cluster has deleted does not come back with a repaired database.

use super::{lost_databases::repair_with_ledger, *};
use crate::test_support::{create, delete};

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
