//! Kills `deploy` and the watches at each call, and mixes deploys with faults at random.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rand_core::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64;

use super::{
    fake::Fault,
    faults::after_each_mishap,
    moments::{Moment, Seen},
    nodes::Nodes,
};
use crate::{
    commands::deploy::progress::Ending, options::DeployOptions, records::last_deploy::LastDeploy,
    view::State,
};

const FAULTS: [Fault; 3] = [Fault::Refusal, Fault::LostAnswer, Fault::Kill];

/// Runs the command with a fault after so many calls. Returns false if it has made fewer.
fn disturb(nodes: &mut Nodes, options: &DeployOptions, calls: usize, fault: Fault) -> bool {
    nodes.world().fault = Some((calls, fault));
    let ended = catch_unwind(AssertUnwindSafe(|| nodes.command(options).ok()));
    if let Err(panic) = ended
        && !std::mem::take(&mut nodes.world().is_killed)
    {
        resume_unwind(panic);
    }
    nodes.note_change();
    nodes.world().fault.take().is_none()
}

/// Calls `judge` after each fault at each call of a deploy of this text, once the nodes have come to rest.
fn after_each_fault(mut nodes: Nodes, text: &str, judge: impl Fn(&Nodes)) {
    let [options, next] = [text, "next"].map(|text| DeployOptions {
        force: true,
        ..nodes.files(text)
    });
    let (start, mut seen) = (Moment::of(&nodes), Seen::default());
    for fault in FAULTS {
        for calls in 0.. {
            println!("{fault:?} after {calls} calls");
            start.restore(&mut nodes);
            if !disturb(&mut nodes, &options, calls, fault) {
                assert!(calls > 30, "that was no deploy");
                break;
            }
            if !seen.is_new(&nodes) {
                continue;
            }
            nodes.settle();
            judge(&nodes);
            assert_eq!(nodes.states("web"), [State::Current; 3]);
            assert_eq!(nodes.deploy(&next), Ending::Deployed);
            nodes.assert_all_run("next");
        }
    }
}

#[test]
fn interrupted_deploy_reaches_all_nodes_or_none() {
    after_each_fault(Nodes::deployed(), "new", |nodes| {
        nodes.assert_all_run(if nodes.count_readers("new") > 0 {
            "new"
        } else {
            "old"
        });
    });
}

#[test]
fn interrupted_deploy_is_set_back_without_the_command() {
    after_each_fault(Nodes::deployed(), "fails-on-n3", |nodes| {
        nodes.assert_all_run("old")
    });
}

#[test]
fn interrupted_deploy_leaves_an_open_one_its_way_back() {
    let mut nodes = Nodes::deployed();
    nodes.begin(&nodes.files("fails-on-n3"));
    nodes.round(&[0]);
    after_each_fault(nodes, "wrong", |nodes| nodes.assert_all_run("old"));
}

#[test]
fn interrupted_first_deploy_rolls_out_no_part_of_the_directory() {
    let mut nodes = Nodes::new();
    nodes.save("web/conf", "old");
    nodes.save("web/sub/more", "old");
    nodes.share("web", &["web"]);
    after_each_fault(nodes, "new", |nodes| {
        let is_deployed = nodes.path("tree/web").is_file();
        nodes.assert_all_run(if is_deployed { "new" } else { "old" });
        let read = nodes.world().machines[0].programs["web.service"]
            .history
            .clone();
        assert!(!read.contains(&"old".to_owned()), "{read:?}");
    });
}

fn begun(text: &str) -> Nodes {
    let mut nodes = Nodes::deployed();
    nodes.begin(&nodes.files(text));
    nodes
}

#[test]
fn disturbed_turn_leaves_all_nodes_with_one_deploy() {
    after_each_mishap(begun("new"), |nodes| {
        let has_failed = LastDeploy::read(&*nodes.hosts[1].cluster, "web")
            .unwrap()
            .is_some();
        nodes.assert_all_run(if has_failed { "old" } else { "new" });
        assert_eq!(nodes.states("web"), [State::Current; 3]);
    });
}

#[test]
fn disturbed_turn_with_bad_files_ends_with_the_last_good_deploy() {
    for text in ["crash", "wrong", "cutting"] {
        after_each_mishap(begun(text), |nodes| {
            assert!(nodes.count_readers(text) <= 1);
            nodes.assert_all_run("old");
            assert_eq!(nodes.states("web"), [State::Current; 3]);
        });
    }
}

/// Kills the watch of a node somewhere in its next step, perhaps with the whole node.
fn kill_watch(nodes: &mut Nodes, id: usize, calls: usize, cuts_power: bool) {
    nodes.world().fault = Some((calls, Fault::Kill));
    let is_killed = nodes.step(id, "web").is_err();
    nodes.world().fault = None;
    if cuts_power {
        nodes.cut_power(id);
    } else if is_killed {
        nodes.clean_up(id, "web");
    }
}

#[test]
fn random_deploys_and_faults_end_with_one_good_deploy() {
    for seed in 0..40 {
        println!("seed {seed}");
        let mut random = Pcg64::seed_from_u64(seed);
        let mut below = |limit: u32| (random.next_u32() % limit) as usize;
        let mut nodes = Nodes::deployed();
        for round in 0..25 {
            // The command runs on the second node, so that one stays on.
            let (id, calls) = (below(3), below(110));
            let is_off = nodes.world().machines[id].is_off;
            match below(6) {
                0 | 1 => {
                    let kind = ["good", "good", "typo", "crash", "wrong"][below(5)];
                    let options = nodes.files(&format!("{kind}{round}"));
                    disturb(&mut nodes, &options, calls, FAULTS[below(3)]);
                }
                2 if is_off => nodes.boot(id),
                2 | 3 if !is_off => kill_watch(&mut nodes, id, calls, id != 1 && below(2) == 0),
                _ => _ = nodes.round(&[id]),
            }
        }
        for id in 0..3 {
            if nodes.world().machines[id].is_off {
                nodes.boot(id);
            }
        }
        nodes.settle();
        let text = nodes.has(0, "web");
        let text = text.split(' ').next().unwrap();
        assert!(text == "old" || text.starts_with("good"), "{text}");
        nodes.assert_all_run(text);
        assert_eq!(
            (nodes.states("web"), nodes.count_readers("typo")),
            (vec![State::Current; 3], 0)
        );
    }
}
