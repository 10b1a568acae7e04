//! Sessions without a majority, and the merge of their changes.

use super::*;
use crate::{
    dcdb::after_repair,
    layout::CONFLICTS,
    memdb::TreeEntry,
    merge::record::{DATA_SUFFIX, Record},
    numbers::{SessionId, Term},
    test_support::{apply_all, delete, mkdir, put, stamp, touch},
};

#[test]
fn too_few_daemons_accept_changes_after_grace_and_merge_them() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").wait(1);
    c.form(&[1], &[1, 2]).form(&[2, 3], &[2, 3]).wait(0);
    c.mkdir(1, "a")
        .mkdir(2, "b")
        .expect(6, "0: n2 done; 4000: n1 Warning, n1 done");
    assert!(c.node(1).core.summary().is_offline && !c.node(2).core.summary().is_offline);
    // The copy of the old tree is made at each attempt to replace it.
    c.node(1).disk = FULL;
    assert!(c.form(&[1, 2, 3], &[1, 2, 3]).wait(1).contains("n1 copy"));
    // One sync is for the promise. Nothing is submitted before the next one, and callers wait.
    (c.node(1).disk, c.node(1).syncs_left) = (Some(Ok(())), 1);
    c.expect(2, "1000: n1 copy, n1 Notice");
    c.mkdir(1, "a").expect(1, "");
    assert!(c.node(3).core.tree().find(b"a").is_none());
    c.node(1).syncs_left = u32::MAX;
    c.expect(1, "0: n1 rw, n1 Notice, n1 EEXIST");
}

#[test]
fn minority_shows_committed_tree_and_writes_at_once_if_forced() {
    let mut c = Cluster::new(5);
    c.form(&[1, 2, 3], &[1, 2, 3]).form(&[4, 5], &[4, 5]);
    c.mkdir(1, "a").wait(1);
    c.form(&[2, 3, 5], &[2, 3, 5]).form(&[1, 4], &[1, 4]);
    c.wait(1);
    assert!(c.node(4).core.view.is_empty() && c.node(4).core.tree().find(b"a").is_some());
    for node in c.nodes.iter_mut().filter(|it| it.reaches == [1, 4]) {
        let mut quorum = node.core.member.quorum.clone();
        (quorum.is_quorate, quorum.is_forced) = (true, true);
        node.core.handle_quorum(c.now, quorum);
    }
    c.mkdir(1, "b").expect(0, "0: n1 rw, n4 rw, n1 done");
    assert_eq!(
        c.node(1)
            .core
            .member
            .participant
            .standing()
            .accepted()
            .unwrap(),
        OfflineKind::Forced
    );
}

#[test]
fn ledger_records_that_a_single_offline_change_was_shown() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").wait(1);
    c.form(&[1], &[1, 2]).mkdir(1, "a").wait(6);
    let node = c.node(1);
    node.rows.reverse();
    let (ledger, standing) = Ledger::load(node.core.tree().clone(), &node.rows);
    assert!(node.shows("a"));
    assert_eq!(standing.committed(), ledger.tree.version());
}

#[test]
fn grace_starts_again_with_each_ring_and_each_return_of_quorum() {
    let mut c = Cluster::new(5);
    c.form(&[1, 2], &[1, 2, 3]).wait(3);
    c.form(&[1, 2], &[1, 2, 4])
        .mkdir(1, "a")
        .expect(6, "4000: n1 Warning, n2 Warning, n1 done");
    c.form(&[1, 2], &[1, 2, 3])
        .mkdir(1, "b")
        .expect(1, "0: n1 done");
    c.form(&[1, 2], &[1, 2]).form(&[3, 4, 5], &[4, 5]).wait(1);
    c.form(&[1, 2], &[1, 2, 3])
        .overrule(1)
        .mkdir(1, "c")
        .expect(6, "0: n1 Warning, n1 session, n2 session; 4000: n1 rw, n1 Warning, n2 rw, n2 Warning, n1 done");
}

#[test]
fn minority_stores_adopted_tree_of_same_lineage() {
    let mut c = Cluster::new(5);
    c.form(&[2], &[2]).wait(0);
    c.mkdir(1, "a").wait(1);
    c.form(&[1, 2], &[1, 2]).wait(1);
    let node = c.node(2);
    assert!(node.shows("a"));
    assert_eq!(node.core.disk.stored().version, node.core.tree().version());
}

#[test]
fn minority_takes_committed_conf_from_uncommitted_tree() {
    let mut c = Cluster::new(5);
    c.form(&[1, 2, 3], &[1, 2, 3]).form(&[4, 5], &[4, 5]);
    c.create(1, "corosync.conf").wait(1);
    c.change(1, write_conf(CONF)).wait(1);
    c.node(2).disk = None;
    c.mkdir(1, "a").wait(1);
    assert!(c.form(&[1, 4], &[1, 4]).wait(1).contains("n4 reload"));
    assert!(!c.node(4).shows("a"));
}

#[test]
fn conf_from_local_mode_stays_on_host_until_it_is_merged() {
    let mut c = Cluster::new(3);
    c.create(1, "corosync.conf").wait(1);
    c.restart(1, |tree, standing| {
        standing.change_locally(SessionId(1), tree);
        // The merge takes fewer changes, so the tree ends with a lower version.
        for text in ["totem {", CONF] {
            tree.apply(
                &write_conf(text),
                Stamp {
                    writer: 0,
                    mtime: 1,
                },
            );
        }
    });
    c.node(1).syncs_left = 0;
    c.form(&[2, 3], &[2, 3])
        .form(&[1], &[1, 2])
        .overrule(1)
        .expect(6, "0: n1 Warning; 4000: n1 Warning, n1 Warning, n1 copy");
    assert_eq!(c.node(1).core.conf_at_start(false), None);
    c.node(1).syncs_left = u32::MAX;
    c.expect(1, "0: n1 reload, n1 rw, n1 Notice");
    assert_eq!(c.node(1).core.conf_at_start(false), Some(CONF.into()));
}

/// Node 1 has returned with the directory `a`, and submits it after its next sync.
fn before_merge() -> Cluster {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").wait(1);
    c.form(&[1], &[1, 2]).form(&[2, 3], &[2, 3]).wait(0);
    c.mkdir(1, "a").mkdir(2, "b").wait(6);
    c.node(1).syncs_left = 1;
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
    c.node(1).syncs_left = u32::MAX;
    c
}

#[test]
fn merge_outlasts_dropped_change_and_failed_sync() {
    let mut c = before_merge();
    (c.node(2).syncs_left, c.node(3).syncs_left) = (0, 0);
    c.is_dropping = true;
    c.wait(0);
    c.is_dropping = false;
    c.mkdir(2, "c").expect(3, "0: n2 done");
    assert!(c.node(3).shows("a"));
    (c.node(2).syncs_left, c.node(3).syncs_left) = (u32::MAX, u32::MAX);
    c.form(&[1], &[1])
        .form(&[1, 2, 3], &[1, 2, 3])
        .expect(1, "0: n1 ro, n1 rw, n1 Notice");
}

#[test]
fn merge_does_not_send_what_it_planned_for_replaced_tree() {
    let mut c = before_merge();
    // A twin that is one step ahead shows when the receipt is written and the change is sent.
    let mut twin = before_merge();
    while twin.step(&mut Vec::new()) && twin.node(1).core.tree().find(b"a").is_none() {
        c.step(&mut Vec::new());
    }
    c.sending = Err(McastError::Backpressure);
    c.wait(0);
    c.sending = Ok(());
    c.form(&[1], &[1, 2]).form(&[2, 3], &[2, 3]).wait(0);
    let delete = |path: &'static str| Op::Delete { path: path.into() };
    c.mkdir(2, "a")
        .change(2, delete("a"))
        .create(2, "priv/conflicts")
        .wait(1);
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(2);
    assert!(!c.node(1).shows("a"));
    // The conflict waits until no file is in the way of its directory.
    assert_eq!(c.node(1).core.summary().unmerged, 1);
    c.change(2, delete("priv/conflicts"));
    c.mkdir(2, "priv/conflicts").wait(2);
    assert_eq!(c.node(1).core.summary().unmerged, 0);
}

/// The paths of the conflicts in a tree.
pub(super) fn conflicts(tree: &Tree) -> Vec<Bytes> {
    let records = tree.entries().values().filter_map(|it| {
        let id = String::from_utf8_lossy(&it.name);
        let data = tree.file(format!("{CONFLICTS}/{id}{DATA_SUFFIX}").as_bytes());
        Record::parse(&id, &it.data(), data).ok()
    });
    records.map(|it| it.path).collect()
}

/// Restarts a node whose database has lost its ledger and the entries with these names.
pub(super) fn repair(c: &mut Cluster, id: u32, lost: &[&str]) {
    c.restart(id, |tree, standing| {
        let is_read = |entry: &&Arc<TreeEntry>| lost.iter().all(|it| *entry.name != *it.as_bytes());
        let rows = tree.entries().values().filter(is_read).cloned().collect();
        *tree = Tree::load(tree.root(), rows).unwrap().0;
        let rows = written(after_repair(tree, tree.root().version, &[]));
        *standing = Ledger::load(tree.clone(), &rows).1;
    });
}

/// Without its lineage, a node cannot tell its offline changes from those that the cluster has undone.
#[test]
fn repaired_node_keeps_doubtful_changes_as_conflicts() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").wait(1);
    c.form(&[1], &[1, 2]).form(&[2, 3], &[2, 3]).wait(0);
    c.create(1, "a").mkdir(2, "b").mkdir(2, "c").wait(6);
    c.restart(1, |tree, _| {
        apply_all(tree, stamp(0, 1), &[mkdir("local")]).clear()
    });
    repair(&mut c, 1, &[]);
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
    assert!(c.node(3).shows("local") && !c.node(3).shows("a"));
    // Nor does it know that it never had `b`.
    assert_eq!(conflicts(c.node(3).core.tree()), ["b", "a"]);
}

/// A command ran on both sides in the same second, and after the same number of other changes.
#[test]
fn same_change_in_local_mode_does_not_hide_earlier_ones() {
    for is_repaired in [false, true] {
        let mut c = Cluster::new(3);
        c.create(1, "file").mkdir(1, "base").wait(1);
        let own = [mkdir("own"), mkdir("same"), put("file", "own")];
        let theirs = [put("file", "theirs"), mkdir("same"), mkdir("later")];
        for (id, ops) in [(1, &own), (2, &theirs), (3, &theirs)] {
            c.restart(id, |tree, standing| {
                apply_all(tree, stamp(0, 1), ops);
                *standing = Ledger::load(tree.clone(), &[]).1;
            });
        }
        if is_repaired {
            repair(&mut c, 1, &[]);
        }
        c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).wait(1);
        c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
        let tree = c.node(3).core.tree();
        assert_eq!(tree.file(b"file").unwrap(), "theirs", "{is_repaired}");
        assert_eq!(conflicts(tree), ["own", "file"], "{is_repaired}");
    }
}

/// The node was upgraded after a change in the local mode of the C daemon, and then had forced quorum.
#[test]
fn forced_change_does_not_hide_earlier_one_of_another_program() {
    let mut c = Cluster::new(3);
    c.mkdir(1, "base").wait(1);
    c.restart(1, |tree, standing| {
        apply_all(tree, stamp(0, 1), &[mkdir("local")]);
        *standing = Ledger::load(tree.clone(), &[]).1;
    });
    c.form(&[1], &[1, 2]).form(&[2, 3], &[2, 3]).overrule(1);
    c.mkdir(1, "forced").mkdir(2, "a").mkdir(2, "b").wait(6);
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
    assert!(c.node(3).shows("forced"));
    assert_eq!(conflicts(c.node(3).core.tree()), ["local"]);
}

#[test]
fn intact_node_keeps_what_repaired_cluster_lacks() {
    let mut c = Cluster::new(3);
    c.create(1, "a").create(1, "b").create(1, "base").wait(1);
    repair(&mut c, 1, &["a"]);
    repair(&mut c, 2, &["a"]);
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]).wait(1);
    assert!(c.form(&[1, 2, 3], &[1, 2, 3]).wait(1).contains("n3 copy"));
    assert_eq!(conflicts(c.node(1).core.tree()), ["a"]);
    // It has seen the outcome of this repair, so what is missing later was deleted.
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]).wait(1);
    c.change(1, delete("b")).wait(1);
    assert!(!c.form(&[1, 2, 3], &[1, 2, 3]).wait(1).contains("n3 copy"));
    // So it is after a repair of its own.
    c.create(1, "c").create(1, "d").wait(1);
    repair(&mut c, 3, &[]);
    c.form(&[1, 2], &[1, 2]).change(1, delete("c")).wait(1);
    c.form(&[1, 2, 3], &[1, 2, 3]).wait(1);
    assert_eq!(conflicts(c.node(1).core.tree()), ["a"]);
}

#[test]
fn intact_node_keeps_copy_of_file_that_was_made_again_after_repair() {
    let mut c = Cluster::new(3);
    c.create(1, "a").create(1, "base").wait(1);
    let intact = c.node(3).core.member.standing().lineage().clone();
    for id in [1, 2] {
        repair(&mut c, id, &["a"]);
        c.restart(id, |_, it| {
            it.lineage_mut().spans.clone_from(&intact.spans);
            it.lineage_mut().promised = intact.promised;
        });
    }
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]);
    c.mkdir(1, "a").wait(1);
    assert!(c.form(&[1, 2, 3], &[1, 2, 3]).wait(1).contains("n3 copy"));
}

/// Nodes 1 and 2 go on with what a repair has left, and then meet a later term that has everything.
#[test]
fn damage_is_no_deletion_after_majority_took_repaired_tree() {
    let mut c = Cluster::new(3);
    c.create(1, "a").create(1, "old").create(1, "base").wait(1);
    repair(&mut c, 1, &["a"]);
    repair(&mut c, 2, &["a"]);
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]).wait(1);
    c.form(&[1], &[1, 2])
        .create(1, "b")
        .change(1, delete("old"))
        .wait(6);
    let spans = c.node(1).lineage().spans.clone();
    c.restart(3, |_, standing| {
        let lineage = standing.lineage_mut();
        (lineage.term, lineage.promised) = (Term::new(9), Term::new(9));
        lineage.spans = spans[..1].to_vec();
    });
    c.form(&[1, 3], &[1, 3]).wait(1);
    assert_eq!(
        ["a", "b", "old"].map(|it| c.node(3).shows(it)),
        [true, true, false]
    );
    assert_eq!(conflicts(c.node(3).core.tree()), ["a"]);
}

#[test]
fn what_repaired_majority_has_committed_is_kept_if_it_loses() {
    let mut c = Cluster::new(3);
    c.create(1, "a").create(1, "base").wait(1);
    repair(&mut c, 1, &["a"]);
    repair(&mut c, 2, &["a"]);
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2]);
    c.create(1, "b").wait(1);
    // Under another identity, the change would be merged.
    let cluster = c.node(1).lineage().cluster;
    c.restart(3, |_, standing| {
        let lineage = standing.lineage_mut();
        (lineage.cluster, lineage.term, lineage.promised) = (cluster, Term::new(9), Term::new(9));
    });
    c.form(&[2], &[2]).form(&[1, 3], &[1, 3]).wait(1);
    assert!(c.node(3).shows("a"));
    assert_eq!(conflicts(c.node(3).core.tree()), ["b"]);
}

/// Node 3 has stored `a` when the daemons of the others stop, and its caller waits.
fn left_open() -> Cluster {
    let mut c = Cluster::new(5);
    c.mkdir(3, "base").wait(1);
    c.form(&[1], &[1])
        .form(&[2, 3, 4, 5], &[2, 3, 4, 5])
        .wait(1);
    let stored = c.node(2).core.tree().clone();
    for id in [2, 4, 5] {
        c.node(id).disk = None;
    }
    c.mkdir(3, "a").wait(0);
    for id in [2, 4, 5] {
        c.restart(id, |tree, _| *tree = stored.clone());
    }
    c
}

/// A power cut could undo the note that the change was answered, and the node would then drop it.
#[test]
fn change_left_open_is_answered_offline_only_after_sync() {
    let mut c = left_open();
    c.node(3).syncs_left = 0;
    assert!(!c.form(&[3], &[2, 3, 4]).wait(6).contains("n3 done"));
    c.node(3).syncs_left = u32::MAX;
    assert!(c.wait(1).contains("n3 done"));
}

#[test]
fn member_that_knows_most_merges_for_those_with_same_tree() {
    let mut c = left_open();
    assert!(c.form(&[3], &[2, 3, 4]).wait(6).contains("n3 done"));
    c.form(&[2, 4, 5], &[2, 4, 5]).mkdir(2, "b").wait(1);
    c.form(&[1, 3], &[1, 3]).wait(1);
    c.restart(1, |_, _| {});
    c.form(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5]).wait(1);
    assert!(c.node(5).shows("a") && c.node(5).shows("b"));
}

/// A database from before the upgrade, with more changes than the majority has made since.
#[test]
fn higher_version_without_term_erases_nothing() {
    // Whatever the clocks say.
    for mtime in [0, 9] {
        let mut c = Cluster::new(3);
        c.mkdir(1, "base").wait(1);
        c.form(&[1], &[1]).form(&[2, 3], &[2, 3]).wait(1);
        c.now.unix = 5;
        c.create(2, "a").wait(1);
        c.restart(1, |tree, standing| {
            apply_all(tree, stamp(1, mtime), &["x", "y", "z"].map(mkdir));
            apply_all(tree, stamp(1, mtime), &[touch("z", 0)]);
            *standing = Ledger::load(tree.clone(), &[]).1;
        });
        c.restart(3, |_, standing| standing.lineage_mut().nodes = vec![2, 3]);
        c.form(&[2], &[2]).form(&[1, 3], &[1, 3]).wait(1);
        let mut found = conflicts(c.node(1).core.tree());
        found.sort();
        assert!(
            c.node(1).shows("a") && found == ["x", "y", "z"],
            "{found:?}"
        );
    }
}

/// The node stores a configuration as it is cut off, and is given quorum after its caller has got an error.
#[test]
fn host_gets_an_open_configuration_only_when_its_commit_is_on_disk() {
    let mut c = Cluster::new(3);
    c.create(1, "corosync.conf").wait(1);
    c.pause(2).pause(3).change(1, write_conf(CONF)).wait(0);
    assert!(c.form(&[1], &[1]).wait(1).contains("n1 EBUSY"));
    let (now, node) = (c.now, c.node(1));
    let mut quorum = node.core.member.quorum.clone();
    (quorum.is_quorate, quorum.is_forced) = (true, true);
    node.core.handle_quorum(now, quorum);
    node.syncs_left = 1;
    c.expect(0, "0: n1 rw");
    c.ask(1, Request::Sync).expect(1, "");
    c.node(1).syncs_left = u32::MAX;
    c.expect(0, "0: n1 reload, n1 done");
}
