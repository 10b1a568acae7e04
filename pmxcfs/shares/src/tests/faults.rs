//! Fails each call of a turn, and kills the watch at each. Only the outcomes count, so the steps are free to change.

use super::{
    fake::Fault,
    moments::{Moment, Seen},
    nodes::Nodes,
};
use crate::{
    files::Digest,
    source,
    turn::schedule::PAUSE,
    view::{Snapshot, State},
};

/// How the first turn on new files is disturbed.
#[derive(Clone, Copy, Debug)]
enum Mishap {
    Call(Fault),
    /// Like a kill, but nothing cleans up, and the units start anew.
    PowerCut,
}

const MISHAPS: [Mishap; 4] = [
    Mishap::Call(Fault::Refusal),
    Mishap::Call(Fault::LostAnswer),
    Mishap::Call(Fault::Kill),
    Mishap::PowerCut,
];

/// Lets the first node take its turn, with a mishap after so many calls. Returns false if the turn has fewer.
fn disturb(nodes: &mut Nodes, mishap: Mishap, calls: usize) -> bool {
    nodes.world().fault = match mishap {
        Mishap::Call(fault) => Some((calls, fault)),
        Mishap::PowerCut => Some((calls, Fault::Kill)),
    };
    let is_killed = nodes.step(0, "web").is_err();
    if nodes.world().fault.take().is_some() {
        return false;
    }
    match mishap {
        Mishap::PowerCut => nodes.cut_power(0),
        Mishap::Call(_) if is_killed => nodes.clean_up(0, "web"),
        Mishap::Call(_) => {}
    }
    true
}

/// Whether the first node tells the others that it has these files.
fn reports_new(nodes: &Nodes, new: &Digest) -> bool {
    let cluster = &*nodes.hosts[1].cluster;
    Snapshot::read(cluster, "web").unwrap().view_of(new).nodes[0].has_present_files
}

/// Calls `judge` after each mishap at each call of a turn on these nodes.
pub(super) fn after_each_mishap(mut nodes: Nodes, judge: impl Fn(&mut Nodes)) {
    // The watches see the files, and pause. For a deploy they would not.
    if !nodes.path("tree/web").is_file() {
        nodes.round(&[0, 1, 2]);
    }
    nodes.world().now += PAUSE;
    let new = source::digest(&*nodes.hosts[1].cluster, "web").unwrap();
    let (old, was_behind) = (nodes.has(0, "web"), !reports_new(&nodes, &new));
    let (start, mut seen) = (Moment::of(&nodes), Seen::default());
    for mishap in MISHAPS {
        for calls in 0.. {
            println!("{mishap:?} after {calls} calls");
            start.restore(&mut nodes);
            if !disturb(&mut nodes, mishap, calls) {
                assert!(calls > 20, "that was no turn");
                break;
            }
            if !seen.is_new(&nodes) {
                continue;
            }
            // The others get every chance to follow before that node is back.
            nodes.settle_on(&[1, 2]);
            if nodes.world().machines[0].is_off {
                nodes.boot(0);
            }
            let has_gone_back = was_behind && nodes.has(0, "web") == old;
            assert!(
                !(has_gone_back && reports_new(&nodes, &new)),
                "the report is ahead of the copy"
            );
            nodes.settle();
            judge(&mut nodes);
        }
    }
}

fn saved(text: &str) -> Nodes {
    let mut nodes = Nodes::serving();
    nodes.save("web/conf", text);
    nodes
}

/// No more than `readers` nodes ever run with these files, all end with the old ones, and a correction reaches all.
fn bad_files_go_no_further(word: &str, readers: usize) {
    after_each_mishap(saved(word), |nodes| {
        assert!(nodes.count_readers(word) <= readers);
        nodes.assert_all_have("web", "old");
        assert_eq!(nodes.exit_code("web"), Some(1));
        assert!(!nodes.states("web").contains(&State::Current));
        nodes.save("web/conf", "corrected");
        nodes.settle();
        nodes.assert_all_have("web", "corrected");
    });
}

#[test]
fn good_files_reach_all_nodes_or_stop_until_a_retry() {
    after_each_mishap(saved("new"), |nodes| {
        if nodes.exit_code("web") == Some(1) {
            nodes.assert_all_have("web", "old");
            nodes.retry("web");
            nodes.settle();
        }
        nodes.assert_all_have("web", "new");
        assert_eq!(nodes.states("web"), [State::Current; 3]);
    });
}

#[test]
fn rejected_files_reach_no_unit() {
    bad_files_go_no_further("typo", 0);
}

#[test]
fn files_that_crash_a_unit_reach_one_node() {
    bad_files_go_no_further("crash", 1);
}

#[test]
fn files_that_end_a_unit_reach_one_node() {
    bad_files_go_no_further("quit", 1);
}

#[test]
fn files_that_fail_the_probe_reach_one_node() {
    bad_files_go_no_further("wrong", 1);
}

#[test]
fn files_that_cut_a_node_off_reach_one_node() {
    bad_files_go_no_further("cutting", 1);
}
