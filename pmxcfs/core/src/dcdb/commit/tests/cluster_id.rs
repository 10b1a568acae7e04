//! Which member makes the cluster's ID, and that it stays.

use super::*;
use crate::{
    cluster_id::ClusterId,
    layout::CLUSTER_ID,
    test_support::{create, delete, new_file, put},
};

/// The ID that a node would make.
fn spare(node: u32) -> ClusterId {
    ClusterId::new([node.try_into().unwrap(); _])
}

impl Cluster {
    /// Lets the daemons of these nodes make an ID. The others play older ones.
    fn with_spare_ids(&mut self, ids: &[u32]) -> &mut Self {
        for id in ids {
            self.node(*id).core.id_writer = Some(IdWriter::new(spare(*id)));
        }
        self
    }

    fn ids(&self) -> Vec<Option<ClusterId>> {
        let trees = self.nodes.iter().map(|node| node.core.tree());
        trees.map(ClusterId::of).collect()
    }
}

#[test]
fn only_the_lowest_member_makes_the_id() {
    let mut c = Cluster::new(3);
    c.with_spare_ids(&[2, 3]).wait(30);
    assert_eq!(c.ids(), [None; 3]);
    let before = c.node(1).core.tree().root().version;
    c.with_spare_ids(&[1]).wait(30);
    assert_eq!(c.ids(), [Some(spare(1)); 3]);
    assert_eq!(c.node(1).core.tree().root().version, before + 2);
}

#[test]
fn id_waits_for_the_daemons_of_the_ring() {
    let mut c = Cluster::new(3);
    c.form(&[1], &[1, 2, 3]).form(&[2, 3], &[1, 2, 3]).wait(1);
    c.with_spare_ids(&[2, 3]).wait(30);
    assert!(c.node(2).core.writable().is_ok());
    assert_eq!(c.ids(), [None; 3]);
    c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).wait(1);
    assert_eq!(c.ids(), [None, Some(spare(2)), Some(spare(2))]);
    c.with_spare_ids(&[1]).meet([]);
    assert_eq!(c.ids(), [Some(spare(2)); 3]);
}

#[test]
fn id_needs_a_majority_of_the_nodes() {
    let mut c = Cluster::new(2);
    c.form(&[2], &[2]).force(&[1]).with_spare_ids(&[1, 2]);
    c.make(1, [create("forced")]).wait(30);
    assert_eq!(c.ids(), [None; 2]);
    assert_eq!(c.meet(["forced"]), ([true], vec![]));
    assert_eq!(c.ids(), [Some(spare(1)); 2]);
}

#[test]
fn id_returns_if_an_older_member_removes_it() {
    let mut c = Cluster::new(3);
    c.make(3, new_file(CLUSTER_ID, spare(3).to_string()));
    c.with_spare_ids(&[1]).wait(1);
    for op in [delete(CLUSTER_ID), put(CLUSTER_ID, "junk\n")] {
        c.make(3, [op]);
        assert_eq!(c.ids(), [Some(spare(3)); 3]);
    }
}

#[test]
fn local_mode_does_not_change_the_id() {
    let other = [
        delete(CLUSTER_ID),
        create(CLUSTER_ID),
        put(CLUSTER_ID, spare(9).to_string()),
    ];
    for (node, ops) in [(1, &other[..1]), (1, &other), (3, &other[..1]), (3, &other)] {
        let mut c = Cluster::new(3);
        c.make(2, new_file(CLUSTER_ID, spare(2).to_string()));
        c.change_locally(node, &[ops, &[create("local")]].concat());
        c.with_spare_ids(&[1, 3]);
        assert_eq!(c.meet(["local"]), ([true], vec![]));
        assert_eq!(c.ids(), [Some(spare(2)); 3]);
    }
}

#[test]
fn id_of_lost_databases_gives_way() {
    let mut c = Cluster::new(3);
    c.with_spare_ids(&[1]).wait(1);
    c.make(1, [create("file")]).form(&[3], &[3]);
    c.wipe(1);
    c.wipe(2);
    c.node(1).core.id_writer = Some(IdWriter::new(spare(9)));
    c.form(&[1, 2], &[1, 2]).wait(30);
    assert_eq!(c.ids()[0], Some(spare(9)));
    assert_eq!(c.meet(["file"]), ([true], vec![]));
    assert_eq!(c.ids(), [Some(spare(1)); 3]);
}
