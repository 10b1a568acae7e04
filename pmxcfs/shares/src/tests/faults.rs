//! Fails each call of a turn, and kills the watch at each. Only the outcomes count, so the steps are free to change.

use std::sync::Arc;

use super::{fake::Fault, nodes::Nodes};
use crate::{
    plan::PAUSE,
    source,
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
    // The watches see the files, and pause. For a deploy they would not.
    if !nodes.path("tree/web").is_file() {
        nodes.round(&[0, 1, 2]);
    }
    nodes.world().now += PAUSE;
    let cluster = Arc::clone(&nodes.hosts[1].cluster);
    let (old, new) = (
        nodes.has(0, "web"),
        source::digest(&*cluster, "web").unwrap(),
    );
    let reports_new = || {
        let view = Snapshot::read(&*cluster, "web").unwrap().view_of(&new);
        view.nodes[0].has_present_files
    };
    let was_behind = !reports_new();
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
    // The others get every chance to follow before that node is back.
    nodes.settle_on(&[1, 2]);
    if let Mishap::PowerCut = mishap {
        nodes.boot(0);
    }
    let has_gone_back = was_behind && nodes.has(0, "web") == old;
    assert!(
        !(has_gone_back && reports_new()),
        "the report is ahead of the copy"
    );
    nodes.settle();
    true
}

/// Calls `judge` after each mishap at each call of a turn, on the nodes that `prepare` returns.
pub(super) fn after_each_mishap(prepare: impl Fn() -> Nodes, judge: impl Fn(&mut Nodes)) {
    for mishap in MISHAPS {
        for calls in 0.. {
            println!("{mishap:?} after {calls} calls");
            let mut nodes = prepare();
            if !disturb(&mut nodes, mishap, calls) {
                assert!(calls > 20, "that was no turn");
                break;
            }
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
    after_each_mishap(
        || saved(word),
        |nodes| {
            assert!(nodes.count_readers(word) <= readers);
            nodes.assert_all_have("web", "old");
            assert_eq!(nodes.exit_code("web"), Some(1));
            assert!(!nodes.states("web").contains(&State::Current));
            nodes.save("web/conf", "corrected");
            nodes.settle();
            nodes.assert_all_have("web", "corrected");
        },
    );
}

#[test]
fn good_files_reach_all_nodes_or_stop_until_a_retry() {
    after_each_mishap(
        || saved("new"),
        |nodes| {
            if nodes.exit_code("web") == Some(1) {
                nodes.assert_all_have("web", "old");
                nodes.retry("web");
                nodes.settle();
            }
            nodes.assert_all_have("web", "new");
            assert_eq!(nodes.states("web"), [State::Current; 3]);
        },
    );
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
