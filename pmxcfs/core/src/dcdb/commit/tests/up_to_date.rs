//! Which minorities accept changes, and which wait for those that they may have missed.

use super::*;
use crate::{
    dcdb::{after_repair, for_copy},
    test_support::{apply_all, mkdir, new_file, stamp},
};

impl Cluster {
    /// The daemons of `ids` meet without the other hosts, and a QDevice gives them its vote, or does not.
    pub(super) fn voted(&mut self, ids: &[u32], has_vote: bool) -> &mut Self {
        let quorum = QuorumState {
            is_quorate: has_vote,
            is_forced: false,
            ring: ids.to_vec(),
        };
        for node in self.nodes.iter_mut().filter(|it| ids.contains(&it.id)) {
            node.reaches = ids.to_vec();
            node.core.handle_quorum(self.now, quorum.clone());
        }
        self
    }

    /// The last rows that a node's jobs have written.
    fn rows(&mut self, id: u32) -> Vec<LedgerRow> {
        let mut rows = self.node(id).rows.clone();
        rows.reverse();
        rows
    }

    /// Starts a daemon with these rows next to its tree.
    fn start_with(&mut self, id: u32, rows: &[LedgerRow]) -> &mut Self {
        let (now, count) = (self.now, self.nodes.len().try_into().unwrap());
        let tree = self.node(id).core.tree().clone();
        *self.node(id) = Node::new(now, id, count, tree, rows);
        self.node(id).rows = rows.iter().rev().cloned().collect();
        self
    }

    fn relaunch(&mut self, id: u32) -> &mut Self {
        let rows = self.rows(id);
        self.start_with(id, &rows)
    }

    /// For whom a node waits once it has had time to decide. It is writable exactly if that is nobody.
    fn awaited(&mut self, id: u32) -> Vec<String> {
        self.wait(9);
        let core = &self.node(id).core;
        let waits_for = core.summary().waits_for;
        assert_eq!(core.writable().is_ok(), waits_for.is_empty());
        assert_eq!(core.is_quorate(), waits_for.is_empty());
        waits_for
    }
}

const NOBODY: [&str; 0] = [];

/// Two nodes with these files, of which n1 has continued alone.
fn with_survivor(files: &[Op]) -> Cluster {
    let mut c = Cluster::new(2);
    c.make(1, [mkdir("base")]).make(1, files.iter().cloned());
    c.voted(&[1], true).voted(&[2], false);
    assert_eq!(c.awaited(1), NOBODY);
    c
}

#[test]
fn node_that_was_away_waits_and_says_what_to_do() {
    let mut c = with_survivor(&[]);
    c.make(1, [mkdir("lock")]).voted(&[1], false);
    c.voted(&[2], true).mkdir(2, "lock");
    c.expect(1, "0: n1 ro, n2 Error, n2 EACCES");
    assert_eq!(c.awaited(2), ["n1"]);
    let text = c.node(2).core.summary().read_only.unwrap();
    for part in [
        "synchronized with n1;",
        "corosync-qdevice",
        "'pmxcfs stop-waiting'",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(c.relaunch(2).voted(&[2], true).awaited(2), ["n1"]);
    assert_eq!(c.form(&[1, 2], &[1, 2]).awaited(2), NOBODY);
    assert!(c.node(2).shows("lock"));
}

#[test]
fn survivor_begins_again_although_it_has_changed_nothing() {
    let mut c = with_survivor(&[]);
    c.voted(&[1], false).wait(1);
    assert_eq!(c.voted(&[1], true).awaited(1), NOBODY);
    assert_eq!(c.relaunch(1).voted(&[1], true).awaited(1), NOBODY);
    // Once they have met, neither knows which of them went on.
    c.form(&[1, 2], &[1, 2]).wait(1);
    c.relaunch(1).relaunch(2);
    assert_eq!(c.voted(&[1], true).awaited(1), ["n2"]);
}

#[test]
fn node_that_has_lost_its_cable_gets_no_record() {
    let mut c = Cluster::new(2);
    let now = c.make(1, [mkdir("base")]).voted(&[1], true).now;
    c.node(2).reaches = vec![2];
    c.node(2).core.handle_broken_ring(now);
    c.wait(10);
    c.voted(&[2], false).voted(&[1], false).wait(1);
    assert_eq!(c.voted(&[2], true).awaited(2), ["n1"]);
}

#[test]
fn host_that_has_stood_still_waits_unless_it_has_worked_last() {
    let mut c = Cluster::new(2);
    c.make(1, [mkdir("base")]).wait(1);
    c.node(2).core.handle_absence();
    assert_eq!(c.voted(&[1], false).voted(&[2], true).awaited(2), ["n1"]);

    let mut c = with_survivor(&[]);
    c.node(1).core.handle_absence();
    assert_eq!(c.awaited(1), NOBODY);
}

#[test]
fn vote_that_comes_late_is_no_break() {
    let mut c = Cluster::new(2);
    let now = c.make(1, [mkdir("base")]).voted(&[2], false).now;
    c.node(1).reaches = vec![1];
    c.node(1).core.handle_broken_ring(now);
    let events = c.wait(10) + &c.voted(&[1], true).wait(1);
    assert!(!events.contains("n1 ro"), "{events}");
    assert_eq!(c.relaunch(1).voted(&[1], true).awaited(1), NOBODY);
}

#[test]
fn returning_node_continues_only_once_the_record_has_ended_on_disk() {
    for (syncs, awaited) in [(u32::MAX, &[][..]), (0, &["n1"])] {
        let mut c = with_survivor(&[]);
        c.node(1).syncs_left = syncs;
        c.form(&[1, 2], &[1, 2]).wait(1);
        // The second election must not take the record in memory for the one on disk.
        let (now, core) = (c.now, &mut c.node(1).core);
        core.drive(now, |dfsm, _| dfsm.synchronize_again(now.steady));
        c.wait(1);
        assert_eq!(c.voted(&[1], false).voted(&[2], true).awaited(2), awaited);
    }
}

#[test]
fn record_is_of_no_use_if_the_others_are_a_majority() {
    let (mut c, all) = (Cluster::new(3), [1, 2, 3]);
    c.make(1, [mkdir("base")]).form(&[2, 3], &[2, 3]);
    assert_eq!(c.form(&[1], &all).awaited(1), NOBODY);
    assert_eq!(c.relaunch(1).form(&[1], &all).awaited(1), ["n2", "n3"]);
    let text = c.node(1).core.summary().read_only.unwrap();
    assert!(text.contains("start pve-cluster there"), "{text}");
}

#[test]
fn node_that_only_votes_is_no_copy() {
    let (mut c, ring) = (Cluster::new(3), [1, 3]);
    c.make(1, ["nodes", "nodes/n3"].map(mkdir));
    c.make(1, new_file("nodes/n3/marks", "sleeps\nonly-votes\n"));
    c.form(&[3], &[3]).form(&[1, 2], &[1, 2, 3]).wait(1);
    c.form(&[2], &[2]).form(&[1], &ring).wait(5);
    assert_eq!(c.relaunch(1).form(&[1], &ring).awaited(1), NOBODY);
    c.form(&[1], &[1]).relaunch(2);
    assert_eq!(c.form(&[2], &[2, 3]).awaited(2), ["n1"]);
}

#[test]
fn half_begins_only_with_all_nodes_of_its_record() {
    let mut c = Cluster::new(4);
    c.make(1, [mkdir("base")]);
    c.voted(&[1, 2], true).voted(&[3, 4], false).wait(1);
    c.relaunch(1)
        .relaunch(2)
        .voted(&[2], false)
        .voted(&[4], false);
    assert_eq!(c.voted(&[1, 3], true).awaited(1), ["n2", "n4"]);
    assert_eq!(c.voted(&[3], false).voted(&[1, 2], true).awaited(2), NOBODY);
}

/// Four nodes, of which n1 has continued without n3 and n4, and then without the daemon of n2. Then it has lost quorum.
fn with_witness() -> Cluster {
    let mut c = Cluster::new(4);
    c.make(1, [mkdir("base")]);
    c.voted(&[1, 2], true).voted(&[3, 4], false).wait(1);
    c.voted(&[2], false).form(&[1], &[1, 2, 3]).wait(5);
    c.voted(&[1], false).wait(1);
    c
}

#[test]
fn member_is_a_witness_only_with_an_intact_record_of_this_release() {
    let mut c = with_witness();
    assert_eq!(c.relaunch(2).voted(&[1, 2], true).awaited(2), NOBODY);
    let copied: fn(Vec<LedgerRow>) -> _ =
        |rows| [written(Vec::from_iter(for_copy(&rows))), rows].concat();
    // Release 0.1.7 ends the row after the one other node.
    let downgraded = |mut rows: Vec<LedgerRow>| {
        let records = rows.iter_mut().filter(|row| row.kind == 7);
        records.for_each(|row| row.value.truncate(12));
        rows
    };
    for edit in [copied, downgraded] {
        let mut c = with_witness();
        let rows = edit(c.rows(2));
        c.start_with(2, &rows).voted(&[1, 2], true);
        assert_eq!([1, 2].map(|id| c.awaited(id)), [["n3", "n4"]; 2]);
    }
}

#[test]
fn restart_is_no_break_only_with_the_same_tally() {
    let tally = |daemon, messages| crate::group::Tally {
        daemon,
        ring: 5,
        messages,
    };
    let others = &["n2", "n3"][..];
    for (later, awaited) in [
        (tally(1, 7), &[][..]),
        (tally(1, 9), others),
        (tally(2, 7), others),
    ] {
        let mut c = Cluster::new(3);
        c.make(1, [mkdir("base")])
            .voted(&[2, 3], false)
            .voted(&[1], true)
            .wait(1);
        c.node(1).core.handle_tally(tally(1, 7));
        c.wait(1);
        c.relaunch(1).node(1).core.handle_tally(later);
        assert_eq!(c.voted(&[1], true).awaited(1), awaited);
        assert_eq!(c.voted(&[1], false).voted(&[1], true).awaited(1), others);
    }
}

#[test]
fn one_command_overrules_for_all_members_and_outlasts_a_restart() {
    let mut c = Cluster::new(4);
    c.make(1, [mkdir("base")]);
    c.voted(&[1, 2], false).voted(&[3, 4], false).wait(1);
    assert_eq!(c.voted(&[1, 2], true).overrule(2).awaited(1), NOBODY);
    c.make(1, [mkdir("later")]).relaunch(1).relaunch(2);
    assert_eq!(c.voted(&[1, 2], true).awaited(1), NOBODY);
    let now = c.now;
    assert!(!c.node(1).core.stop_waiting(now));
}

#[test]
fn cluster_that_prefers_availability_never_waits() {
    let file = new_file(crate::layout::PREFER_AVAILABILITY, "");
    let mut c = with_survivor(&[&[mkdir("priv")], &file[..]].concat());
    assert_eq!(c.voted(&[1], false).voted(&[2], true).awaited(2), NOBODY);
}

#[test]
fn lost_database_waits() {
    let mut c = with_survivor(&[]);
    c.wipe(1);
    assert_eq!(c.voted(&[1], true).awaited(1), ["n2"]);
}

#[test]
fn copy_repair_and_change_by_another_daemon_void_the_record() {
    let mut c = with_survivor(&[]);
    let (rows, tree) = (c.rows(1), c.node(1).core.tree().clone());
    let copy = [written(Vec::from_iter(for_copy(&rows))), rows.clone()].concat();
    let repaired = written(after_repair(&tree, tree.root().version, &rows));
    for rows in [copy, repaired] {
        assert_eq!(c.start_with(1, &rows).voted(&[1], true).awaited(1), ["n2"]);
    }
    let mut changed = tree;
    apply_all(&mut changed, stamp(1, 2), &[mkdir("by-c")]);
    *c.node(1) = Node::new(c.now, 1, 2, changed.clone(), &rows);
    assert_eq!(c.voted(&[1], true).awaited(1), ["n2"]);
    // Unless that daemon was writable until the switch.
    *c.node(1) = Node::with_setup(c.now, 1, 2, changed, &rows, after_c_daemon());
    assert_eq!(c.voted(&[1], true).awaited(1), NOBODY);
}

/// Release 0.1.6 writes the same rows, except for the record.
#[test]
fn upgrade_costs_the_survivor_nothing_and_gives_the_other_node_nothing() {
    for changes in [&[][..], &[mkdir("alone")]] {
        let mut c = with_survivor(&[]);
        c.make(1, changes.iter().cloned());
        for (id, awaited) in [(1, &[][..]), (2, &["n1"])] {
            let mut rows = c.rows(id);
            rows.retain(|row| row.kind != 7);
            assert_eq!(
                c.start_with(id, &rows).voted(&[id], true).awaited(id),
                awaited
            );
        }
    }
}
