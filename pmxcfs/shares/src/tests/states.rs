//! A node's state says what is true of it now.

use super::{
    deployer::{assert_has, sh},
    fake::{Fault, Program, Run},
    moments::Moment,
    nodes::Nodes,
};
use crate::{
    commands::{deploy::progress::Ending, installation},
    records::Records,
    view::State,
};

#[test]
fn reinstalled_node_is_not_shared_and_keeps_nobody_waiting() {
    let mut nodes = Nodes::deployed();
    nodes.cut_power(2);
    nodes.watches.remove(&(2, "web".to_owned()));
    sh(&nodes.path(""), "rm -r n3 copy-2-web");
    nodes.boot(2);
    assert_eq!(nodes.states("web")[2], State::Current);
    // The second node keeps its report by its settings, although its watch is stopped too.
    for id in [1, 2] {
        nodes.world().machines[id]
            .unwatched
            .insert("web".to_owned());
    }
    for host in &nodes.hosts {
        installation::withdraw_inherited(host).unwrap();
    }
    nodes.world().machines[1].unwatched.clear();
    assert_eq!(
        nodes.states("web"),
        [State::Current, State::Current, State::NotShared]
    );
    assert_eq!(nodes.deploy(&nodes.files("new")), Ending::Deployed);
}

#[test]
fn watch_without_a_copy_keeps_its_report() {
    let nodes = Nodes::serving();
    sh(&nodes.path("n1"), "rm -r settings");
    installation::withdraw_inherited(&nodes.hosts[0]).unwrap();
    assert_eq!(nodes.states("web"), [State::Current; 3]);
}

#[test]
fn blocked_and_unknown_states_are_problems() {
    let mut nodes = Nodes::deployed();
    assert_eq!(nodes.problems("web"), [""; 0]);
    nodes.save("web", "text");
    nodes.round(&[0]);
    let report = Records::new("web").report("n3").path;
    nodes.hosts[1]
        .cluster
        .write(&report, r#"{"state":"later"}"#.into())
        .unwrap();
    let problems = nodes.problems("web");
    assert_has(&problems[0], "is blocked on n1");
    assert_has(&problems[1], "on n3: it reports a state of a later release");
}

#[test]
fn unit_that_is_not_enabled_runs_again_after_it_has_quit_in_a_turn() {
    let mut nodes = Nodes::deployed();
    nodes.with_web(&[0, 1, 2], |web| web.is_disabled = true);
    assert!(matches!(
        nodes.deploy(&nodes.files("quit")),
        Ending::Failed(..)
    ));
    nodes.assert_all_run("old");
    // One that the admin has stopped looks the same to systemd.
    nodes.with_web(&[0], |web| web.run = Run::Stopped);
    assert_eq!(nodes.deploy(&nodes.files("new")), Ending::Deployed);
    assert_eq!(nodes.serves(0, "web"), None);
}

#[test]
fn unit_that_is_not_enabled_runs_again_after_the_watch_was_killed_in_that_turn() {
    let mut nodes = Nodes::deployed();
    nodes.with_web(&[0, 1, 2], |web| web.is_disabled = true);
    nodes.begin(&nodes.files("quit"));
    let (start, mut count) = (Moment::of(&nodes), 0);
    for calls in 0.. {
        start.restore(&mut nodes);
        nodes.world().fault = Some((calls, Fault::Kill));
        if nodes.step(0, "web").is_ok() {
            break;
        }
        if nodes.serves(0, "web").is_some() {
            continue;
        }
        count += 1;
        nodes.clean_up(0, "web");
        let killed = Moment::of(&nodes);
        nodes.settle();
        nodes.assert_all_run("old");
        // After a long time, nothing tells it from one that the admin has stopped.
        killed.restore(&mut nodes);
        nodes.world().machines[0].downtime = Some(3600);
        nodes.settle();
        assert_eq!(nodes.serves(0, "web"), None, "after {calls} calls");
    }
    assert!(count > 0);
}

#[test]
fn only_the_first_turn_restarts_a_unit_that_cannot_reload() {
    let mut nodes = Nodes::deployed();
    let with_old_key = |web: &mut Program| web.has_old_key = true;
    nodes.cut_power(0);
    sh(
        &nodes.path(""),
        "rm -r n1/state; printf packaged | tee copy-0-web/conf >copy-0-web/more",
    );
    nodes.boot(0);
    nodes.with_web(&[0], with_old_key);
    nodes.settle();
    nodes.assert_all_run("old");
    nodes.with_web(&[0], with_old_key);
    assert!(matches!(
        nodes.deploy(&nodes.files("new")),
        Ending::Failed(..)
    ));
}
