//! Recoveries after which a node must bring back only what is new.

use std::collections::BTreeMap;

use super::{offline::conflicts, *};
use crate::{
    dcdb::lineage::ledger,
    numbers::{SessionId, Term},
    test_support::{apply_all, create, delete, new_file, put, stamp},
};

const RECEIPTS: &[u8] = b"priv/.merged";

impl Cluster {
    /// The daemons of `ids` meet, and are given quorum by hand.
    pub(super) fn force(&mut self, ids: &[u32]) -> &mut Self {
        self.form(ids, ids).wait(0);
        for node in self.nodes.iter_mut().filter(|it| ids.contains(&it.id)) {
            let quorum = QuorumState {
                is_quorate: true,
                is_forced: true,
                ring: ids.to_vec(),
            };
            node.core.handle_quorum(self.now, quorum);
        }
        self.wait(1);
        self
    }

    pub(super) fn make(&mut self, id: u32, ops: impl IntoIterator<Item = Op>) -> &mut Self {
        for op in ops {
            assert!(self.change(id, op).wait(1).contains("done"));
        }
        self
    }

    pub(super) fn change_locally(&mut self, id: u32, ops: &[Op]) {
        let session = self.now.steady;
        self.restart(id, |tree, standing| {
            standing.change_locally(SessionId(session), tree);
            apply_all(tree, stamp(0, 1), ops);
        });
    }

    /// What the database of a node holds.
    pub(super) fn image(&mut self, id: u32) -> (Tree, Standing) {
        let app = &self.node(id).core.member.participant;
        (app.tree().clone(), app.standing().clone())
    }

    pub(super) fn put_back(&mut self, id: u32, image: &(Tree, Standing)) {
        self.restart(id, |tree, standing| (*tree, *standing) = image.clone());
    }

    /// Restarts a node without its database.
    pub(super) fn wipe(&mut self, id: u32) {
        self.put_back(id, &(Tree::new(), Ledger::load(Tree::new(), &[]).1));
    }

    /// The same, but the others cannot tell: the node has an image from the day on which the cluster was made.
    pub(super) fn put_back_blank(&mut self, id: u32) {
        let mut standing = Standing::default();
        standing.lineage_mut().cluster = self.node(id).lineage().cluster;
        self.put_back(id, &(Tree::new(), standing));
    }

    /// All nodes meet. Returns which of these paths they have, and their conflicts.
    pub(super) fn meet<const N: usize>(&mut self, paths: [&str; N]) -> ([bool; N], Vec<Bytes>) {
        let all: Vec<u32> = self.nodes.iter().map(|node| node.id).collect();
        self.form(&all, &all).wait(2);
        let tree = self.node(1).core.tree();
        (
            paths.map(|path| tree.find(path.as_bytes()).is_some()),
            conflicts(tree),
        )
    }
}

#[test]
fn local_mode_leaves_forced_changes_as_they_are() {
    let mut c = Cluster::new(2);
    let guest = "nodes/n2/lxc/100.conf";
    c.mkdir(1, "nodes")
        .mkdir(1, "nodes/n2")
        .mkdir(1, "nodes/n2/lxc")
        .mkdir(1, "ha");
    c.create(1, guest).create(1, "ha/manager_status").wait(1);
    c.form(&[2], &[2])
        .force(&[1])
        .make(1, [delete(guest), delete("ha/manager_status")]);
    c.change_locally(1, &[create("local")]);
    c.force(&[1]);
    assert!(c.node(1).shows("local") && !c.node(1).shows(guest));
    assert_eq!(
        c.meet([guest, "ha/manager_status", "local"]),
        ([false, false, true], vec![])
    );
}

#[test]
fn local_changes_follow_forced_ones_into_a_later_majority() {
    let mut c = Cluster::new(3);
    c.create(1, "base").wait(1);
    c.form(&[2, 3], &[2, 3])
        .force(&[1])
        .make(1, [create("a"), create("b")]);
    c.make(2, [create("c")]).change_locally(1, &[delete("a")]);
    assert_eq!(c.meet(["a", "b", "c"]), ([false, true, true], vec![]));
}

#[test]
fn waiting_change_is_dropped_when_its_own_tree_comes_to_lead() {
    let mut c = Cluster::new(5);
    c.create(1, "base").wait(1);
    c.form(&[4], &[4]).form(&[5], &[5]);
    c.force(&[1]).force(&[2, 3]).make(2, [create("a")]);
    c.make(1, [create("b"), create("c")]);
    c.form(&[1, 3], &[1, 3]).force(&[2]);
    assert_eq!(c.node(3).core.summary().unmerged, 1);
    c.make(2, [delete("a"), create("d"), create("e")]);
    assert_eq!(c.meet(["a", "b", "d"]), ([false, true, true], vec![]));
}

/// Node 2 is removed from the node list in local mode.
#[test]
fn node_that_becomes_a_majority_alone_has_no_local_changes_left() {
    let mut c = Cluster::new(2);
    c.create(1, "base").wait(1);
    c.form(&[2], &[2]).force(&[1]).make(1, [create("forced")]);
    c.change_locally(1, &[create("local")]);
    let now = c.now;
    c.node(1).core.handle_nodes(now, node_list(1));
    c.force(&[1]).make(1, [create("later")]);
    assert!(c.node(1).shows("local") && !c.image(1).1.has_local_changes());
}

#[test]
fn change_that_nobody_acknowledged_overrules_no_forced_one() {
    let mut c = Cluster::new(2);
    c.create(1, "100").create(1, "101").wait(1);
    let before = c.image(2);
    c.node(2).disk = None;
    let [_, write] = new_file("100", "unacknowledged");
    assert!(!c.change(1, write).wait(0).contains("done"));
    c.restart(1, |_, _| {});
    c.put_back(2, &before);
    let (from, to) = ("100".into(), "moved".into());
    c.form(&[1], &[1])
        .force(&[2])
        .make(2, [Op::Rename { from, to }, delete("101")]);
    assert_eq!(
        c.meet(["100", "101", "moved"]),
        ([false, false, true], vec!["100".into()])
    );
    assert_eq!(c.node(1).core.tree().file(b"moved"), Some(Bytes::new()));
}

#[test]
fn local_mode_does_not_make_a_stored_change_committed() {
    let mut c = Cluster::new(2);
    c.create(1, "100").create(1, "101").wait(1);
    let before = c.image(2);
    c.node(2).disk = None;
    let [_, write] = new_file("100", "unacknowledged");
    assert!(!c.change(1, write).wait(0).contains("done"));
    c.put_back(2, &before);
    c.change_locally(1, &[create("local")]);
    c.form(&[1], &[1]).form(&[2], &[2]).wait(1);
    let [_, write] = new_file("100", "forced");
    c.force(&[2]).make(2, [write]);
    assert_eq!(c.meet(["local"]), ([true], vec!["100".into()]));
    assert_eq!(c.node(1).core.tree().file(b"100"), Some("forced".into()));
}

#[test]
fn image_from_before_the_merge_brings_nothing_back() {
    for is_local in [true, false] {
        let mut c = Cluster::new(3);
        c.create(1, "base").wait(1);
        c.form(&[2, 3], &[2, 3])
            .form(&[1], &[1])
            .make(2, [create("other")]);
        if is_local {
            c.change_locally(1, &new_file("token", "secret"));
        } else {
            c.force(&[1]).make(1, new_file("token", "secret"));
        }
        let image = c.image(1);
        assert_eq!(c.meet(["token"]), ([true], vec![]));
        c.make(2, [delete("token")]);
        for _ in 0..2 {
            c.form(&[2, 3], &[2, 3]).put_back(1, &image);
            c.wait(1);
            assert_eq!(c.meet(["token"]), ([false], vec![]));
        }
    }
}

#[test]
fn local_change_that_undoes_a_merged_one_is_a_conflict() {
    let mut c = Cluster::new(3);
    c.create(1, "base").wait(1);
    c.form(&[2, 3], &[2, 3]).form(&[1], &[1]).wait(1);
    c.change_locally(1, &new_file("token", "secret"));
    let image = c.image(1);
    assert_eq!(c.meet(["token"]), ([true], vec![]));
    c.form(&[2, 3], &[2, 3]).put_back(1, &image);
    c.change_locally(1, &[delete("token")]);
    assert_eq!(c.meet(["token"]), ([true], vec!["token".into()]));
}

/// Node 4 merges for both, but node 5 has changes on top of theirs.
#[test]
fn local_deletion_of_a_shared_offline_change_is_not_overtaken_by_it() {
    let mut c = Cluster::new(5);
    c.create(1, "base").wait(1);
    c.form(&[1, 2, 3], &[1, 2, 3])
        .force(&[4, 5])
        .make(4, [create("new")])
        .make(1, [create("other")]);
    c.change_locally(5, &[delete("new")]);
    let (shown, conflicts) = c.meet(["new"]);
    assert!(shown == [false] || conflicts == ["new"], "{conflicts:?}");
}

#[test]
fn second_member_of_a_forced_partition_brings_nothing_back() {
    let mut c = Cluster::new(5);
    c.create(1, "base").wait(1);
    c.form(&[1, 2, 3], &[1, 2, 3])
        .force(&[4, 5])
        .make(4, [create("new")])
        .make(1, [create("other")]);
    c.form(&[5], &[5])
        .form(&[1, 2, 3, 4], &[1, 2, 3, 4])
        .wait(2);
    c.make(1, [delete("new")]);
    assert_eq!(c.meet(["new"]), ([false], vec![]));
}

#[test]
fn two_nodes_in_turns_merge_without_conflicts() {
    let mut c = Cluster::new(2);
    c.create(1, "base").wait(1);
    c.form(&[1], &[1]).form(&[2], &[2]).wait(1);
    for turn in 0..200 {
        let (id, path) = (1 + turn % 2, format!("file{turn}").into());
        c.force(&[id])
            .make(id, [Op::Create { path }])
            .restart(id, |_, _| {});
    }
    assert_eq!(
        c.meet(["file0", "file1", "file198", "file199"]),
        ([true; 4], vec![])
    );
}

/// The forced changes became the cluster's without a merge, so only the spans remember them.
#[test]
fn image_from_beyond_the_spans_brings_conflicts() {
    for (sessions, listed) in [(100, 0), (520, 1)] {
        let mut c = Cluster::new(2);
        c.create(1, "base").wait(1);
        c.form(&[2], &[2]).force(&[1]).make(1, [create("new")]);
        let image = c.image(1);
        c.meet([]);
        c.make(2, [delete("new")]);
        for session in 0..sessions {
            c.form(&[1], &[1]).form(&[2], &[2]).wait(0);
            let op = if session % 2 == 0 {
                create("x")
            } else {
                delete("x")
            };
            c.form(&[1, 2], &[1, 2]).change(2, op).wait(0);
        }
        c.form(&[2], &[2]).put_back(1, &image);
        c.wait(1);
        let (shown, conflicts) = c.meet(["new"]);
        assert_eq!((shown, conflicts.len()), ([false], listed));
    }
}

/// Node 1, whose clock is ahead, was switched off while C daemons went on with its tree.
#[test]
fn clock_of_a_stale_node_does_not_elect_it() {
    let mut c = Cluster::new(3);
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]).wait(1);
    c.make(1, [create("base"), create("other")]);
    c.now.unix = 3600;
    c.make(1, [create("token")]);
    let (stale, _) = c.image(1);
    c.restart(1, |_, standing| standing.lineage_mut().nodes = vec![1, 2]);
    c.restart(3, |tree, standing| {
        *tree = stale.clone();
        apply_all(tree, stamp(3, 9), &[delete("token"), create("guest")]);
        *standing = Ledger::load(tree.clone(), &[]).1;
    });
    c.form(&[2], &[2]).form(&[1, 3], &[1, 3]).wait(2);
    assert!(c.node(1).shows("guest") && !c.node(1).shows("token"));
}

/// The cluster has never had a majority, so no tree is verified.
#[test]
fn forced_change_from_before_the_first_majority_does_not_come_back() {
    let mut c = Cluster::new(5);
    c.create(1, "base").create(1, "other").wait(1);
    for id in 1..=5 {
        c.restart(id, |tree, standing| {
            *standing = Ledger::load(tree.clone(), &[]).1
        });
    }
    c.force(&[3, 4]).make(3, [create("new")]);
    c.form(&[4], &[4]).form(&[1, 2, 3], &[1, 2, 3]).wait(1);
    c.make(1, [delete("new")]);
    assert_eq!(c.meet(["new"]), ([false], vec![]));
}

/// Nodes 1 and 2 have stored a change that was not committed. Node 2 acknowledges it under forced quorum.
#[test]
fn local_deletion_of_an_uncommitted_change_is_not_overtaken_by_it() {
    let mut c = Cluster::new(5);
    c.create(1, "base").create(1, "other").wait(1);
    let before = [3, 4, 5].map(|id| (id, c.image(id)));
    c.pause(3).pause(4).pause(5).create(1, "new").wait(0);
    c.change_locally(1, &[delete("new")]);
    for (id, image) in &before {
        c.put_back(*id, image);
    }
    c.force(&[2]).make(2, [create("forced")]);
    c.form(&[3, 4, 5], &[3, 4, 5]).wait(1);
    c.make(3, [create("later")]);
    c.form(&[1, 3, 4, 5], &[1, 3, 4, 5]).wait(1);
    assert_eq!(c.meet(["new", "forced"]), ([false, true], vec![]));
}

/// Node 3 comes with a tree from before the upgrade, which is longer than the others'.
#[test]
fn forced_change_without_a_common_session_overwrites_no_change_of_the_cluster() {
    let mut c = Cluster::new(3);
    c.make(1, [create("file"), create("base")]);
    for id in 1..=3 {
        c.restart(id, |tree, standing| {
            if id == 3 {
                apply_all(tree, stamp(3, 9), &["a", "b", "c"].map(create));
            }
            *standing = Ledger::load(tree.clone(), &[]).1;
        });
    }
    let [[_, forced], [_, committed]] = ["forced", "committed"].map(|it| new_file("file", it));
    c.force(&[3]).make(3, [forced]);
    c.form(&[1, 2], &[1, 2]).make(1, [committed]);
    assert!(c.meet([]).1.contains(&"file".into()));
    assert_eq!(
        c.node(3).core.tree().file(b"file"),
        Some("committed".into())
    );
}

/// After the split, one node of a forced pair changes a file of their session, and the other deletes it.
#[test]
fn shared_offline_file_that_one_side_changes_and_the_other_deletes_is_listed() {
    let [created, written] = new_file("file", "text");
    let mut replaced = Vec::from(new_file("file.new", "text"));
    replaced.push(Op::Rename {
        from: "file.new".into(),
        to: "file".into(),
    });
    let deleted = vec![delete("file")];
    for (leader, member, is_shown) in [
        (vec![written], deleted.clone(), true),
        (deleted, replaced, false),
    ] {
        let mut c = Cluster::new(5);
        c.create(1, "base").create(1, "other").wait(1);
        c.form(&[3, 4, 5], &[3, 4, 5]).force(&[1, 2]);
        c.make(1, [created.clone()]).form(&[2], &[2]);
        c.force(&[1]).make(1, leader);
        c.make(1, ["a", "b", "c"].map(create));
        c.force(&[2]).make(2, member);
        let result = c.force(&[1, 2]).meet(["file"]);
        assert_eq!(result, ([is_shown], vec!["file".into()]));
    }
}

/// Node 1 has only stored a merged change when it loses power, and then finds that change in its tree.
#[test]
fn merge_commits_the_change_that_it_finds_before_it_forgets_it() {
    let mut c = Cluster::new(3);
    c.create(1, "base").wait(1);
    c.change_locally(1, &[create("new")]);
    c.form(&[1, 2, 3], &[1, 2, 3]);
    let is_merged = |tree: &Tree| tree.find(b"new").is_some_and(|it| it.writer == 1);
    while !is_merged(c.node(1).core.tree()) {
        assert!(c.step(&mut Vec::new()));
    }
    let (now, node) = (c.now, c.node(1));
    let (tree, standing) = (
        node.core.tree().clone(),
        node.core.member.participant.standing(),
    );
    let mut rows = written(Ledger::load(tree.clone(), &[]).0.next(&tree, standing).1);
    let waiting = BTreeMap::from_iter(ledger::unmerged(&node.rows));
    let waiting = waiting.into_iter().map(|(row, it)| (row, Some(it)));
    rows.extend(written(waiting.map(ledger::unmerged_edit).collect()));
    *node = Node::new(now, 1, 3, tree.clone(), &rows);
    c.form(&[2, 3], &[2, 3]).form(&[1], &[1]).wait(0);
    let quorum = QuorumState {
        is_quorate: true,
        is_forced: true,
        ring: vec![1],
    };
    c.node(1).core.handle_quorum(now, quorum);
    assert_eq!(c.node(1).core.summary().unmerged, 1);
    while c.node(1).core.summary().unmerged > 0 {
        assert!(c.step(&mut Vec::new()));
    }
    assert!(c.image(1).1.committed() >= tree.version());
}

#[test]
fn forced_quorum_commits_a_stored_change_only_when_it_shows_it() {
    for (syncs, text) in [(0, "forced"), (u32::MAX, "stored")] {
        let mut c = Cluster::new(2);
        c.create(1, "file").create(1, "base").wait(1);
        let [[_, stored], [_, forced]] = ["stored", "forced"].map(|it| new_file("file", it));
        let before = c.image(2);
        c.node(2).disk = None;
        c.change(1, stored).wait(0);
        c.restart(1, |_, _| {});
        c.put_back(2, &before);
        c.node(1).syncs_left = syncs;
        c.force(&[1]).force(&[2]).make(2, [forced]);
        c.form(&[1, 2], &[1, 2]).wait(0);
        c.node(1).syncs_left = u32::MAX;
        assert_eq!(c.meet([]).1, ["file"]);
        assert_eq!(c.node(2).core.tree().file(b"file"), Some(text.into()));
    }
}

/// Nodes 4 and 5 give up the same tree, into which node 5 has begun to merge. Node 4 then loses its disk.
#[test]
fn member_in_the_middle_of_a_merge_relies_on_no_other() {
    let mut c = Cluster::new(5);
    c.create(1, "base").create(1, "old").wait(1);
    let before = c.image(4);
    c.form(&[1, 2, 3], &[1, 2, 3]).form(&[4], &[4]).wait(1);
    c.make(1, [create("other")]);
    c.change_locally(5, &[delete("old"), create("new")]);
    c.form(&[4, 5], &[4, 5]).wait(1);
    for id in [4, 5] {
        let quorum = QuorumState {
            is_quorate: true,
            is_forced: true,
            ring: vec![4, 5],
        };
        let now = c.now;
        c.node(id).core.handle_quorum(now, quorum);
    }
    while c.node(5).core.tree().find(b"new").is_none() {
        assert!(c.step(&mut Vec::new()));
    }
    c.pause(5).wait(0);
    c.node(4).disk = None;
    c.form(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5]).resume(5).wait(0);
    c.form(&[1, 2, 3, 5], &[1, 2, 3, 5]).put_back(4, &before);
    c.wait(1);
    assert_eq!(c.meet(["old", "other"]).0, [false, true]);
}

#[test]
fn forced_change_before_the_first_term_is_not_taken_for_committed() {
    let mut tree = Tree::new();
    apply_all(&mut tree, stamp(1, 1), &[create("base")]);
    let (base, mut standing) = (tree.version(), Ledger::load(tree.clone(), &[]).1);
    standing.change_offline(SessionId(7), &tree, true);
    apply_all(&mut tree, stamp(1, 1), &[create("new")]);
    assert_eq!(standing.known_committed(&tree), base);
    standing.mark_committed(base.next());
    assert_eq!(standing.known_committed(&tree), base.next());
}

/// The nodes from 5 on have made forced changes together. One of them is a conflict.
fn forced_partition(count: u32) -> (Cluster, Vec<u32>) {
    let mut c = Cluster::new(count);
    c.create(1, "base").wait(1);
    let all = Vec::from_iter(1..=count);
    let (majority, minority) = all.split_at(4);
    c.form(majority, majority).force(minority);
    c.make(5, new_file("new", "forced"))
        .make(5, new_file("both", "forced"))
        .make(1, new_file("both", "cluster"));
    (c, all)
}

impl Cluster {
    /// Runs until a merge has opened its receipt.
    fn begin_merge(&mut self) -> &mut Self {
        let receipts = |c: &mut Self| c.node(1).core.tree().file(RECEIPTS).unwrap_or_default();
        while receipts(self).is_empty() {
            assert!(self.step(&mut Vec::new()));
        }
        self
    }

    fn has_merged(&mut self, id: u32) -> bool {
        self.node(id)
            .core
            .member
            .participant
            .merge_queue()
            .is_empty()
    }
}

#[test]
fn members_that_return_together_merge_once() {
    let (mut c, all) = forced_partition(7);
    // The others keep waiting while node 5 is away.
    c.form(&all, &all).begin_merge();
    c.form(&[1, 2, 3, 4, 6, 7], &all).form(&[5], &[5]).wait(20);
    assert_eq!(c.meet(["new"]), ([true], vec!["both".into()]));
    assert!(all.into_iter().all(|id| c.has_merged(id)));
    let tree = c.node(1).core.tree();
    assert_eq!(tree.file(b"new"), Some("forced".into()));
    let receipts = tree.file(RECEIPTS).unwrap();
    assert_eq!(receipts.split_inclusive(|it| *it == b'\n').count(), 1);
}

#[test]
fn next_member_lists_what_a_failed_one_may_have_merged() {
    let (mut c, all) = forced_partition(7);
    c.form(&all, &all).begin_merge();
    c.form(&[1, 2, 3, 4, 6, 7], &all).form(&[5], &[5]).wait(30);
    assert!(!c.has_merged(6));
    c.wait(5);
    assert!(c.has_merged(6) && c.has_merged(7));
    let tree = c.node(1).core.tree();
    let mut listed = conflicts(tree);
    listed.sort();
    assert_eq!(listed, ["both", "new"]);
    let receipts = tree.file(RECEIPTS).unwrap();
    assert_eq!(receipts.split_inclusive(|it| *it == b'\n').count(), 2);
}

/// Nodes 1 and 2 go back to old images, and begin a term that node 3 has passed long ago. Node 1 restarts before
/// it has recorded their commit, and node 2 goes back again.
fn term_that_the_leader_lacks(leaders_work: Option<Op>) -> Cluster {
    let mut c = Cluster::new(3);
    c.create(1, "base").create(1, "other").wait(1);
    let images = [1, 2].map(|id| c.image(id));
    for _ in 0..3 {
        c.form(&[1], &[1]).form(&[2], &[2]).form(&[3], &[3]).wait(0);
        c.restart(2, |_, standing| {
            let promised = &mut standing.lineage_mut().promised;
            *promised = Term::new(Term::number(*promised) + 9);
        });
        c.meet([]);
    }
    c.make(3, leaders_work);
    c.form(&[3], &[3]).put_back(1, &images[0]);
    c.put_back(2, &images[1]);
    c.wait(1);
    c.form(&[1, 2], &[1, 2]).wait(1);
    let begun = c.image(1).1;
    c.make(1, [create("acknowledged")]);
    c.restart(1, |_, standing| *standing = begun);
    c.put_back(2, &images[1]);
    c
}

#[test]
fn change_of_a_term_that_the_leader_lacks_is_listed() {
    let mut c = term_that_the_leader_lacks(Some(create("work")));
    assert_eq!(c.meet([]).1, ["acknowledged"]);
}

#[test]
fn change_of_a_term_that_an_idle_leader_lacks_is_applied() {
    let mut c = term_that_the_leader_lacks(None);
    assert_eq!(c.meet(["acknowledged"]), ([true], vec![]));
}

/// Node 3 has followed the first majority as a C daemon, and gone on without node 1.
#[test]
fn forced_changes_do_not_hide_that_a_longer_tree_has_followed_the_majority() {
    let mut c = Cluster::new(3);
    c.make(1, [create("status")])
        .form(&[2], &[2])
        .form(&[3], &[3]);
    c.restart(1, |_, standing| standing.lineage_mut().nodes = vec![1, 2]);
    c.restart(3, |tree, standing| {
        apply_all(tree, stamp(3, 9), &["a", "b", "c"].map(create));
        *standing = Ledger::load(tree.clone(), &[]).1;
    });
    let [_, write] = new_file("status", "forced");
    c.force(&[1])
        .make(1, [write])
        .form(&[1, 3], &[1, 3])
        .wait(2);
    assert!(["a", "b", "c"].iter().all(|path| c.node(1).shows(path)));
}

#[test]
fn unseen_change_of_a_majority_of_one_node_overrules_no_forced_one() {
    let mut c = Cluster::new(2);
    c.favor_first().make(1, ["base", "f"].map(create));
    c.form(&[1], &[1, 2])
        .force(&[2])
        .make(1, [create("seen")])
        .make(2, [put("f", "answered")]);
    c.node(1).disk = None;
    c.change(1, put("f", "unseen")).wait(1);
    c.form(&[1, 2], &[1, 2]).wait(0);
    c.node(1).disk = Some(Ok(()));
    assert_eq!(c.meet(["seen"]), ([true], vec![]));
    assert_eq!(c.node(1).core.tree().file(b"f"), Some("answered".into()));
}
