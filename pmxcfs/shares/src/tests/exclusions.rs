//! An excluded path belongs to each host.

use std::time::Duration;

use super::{
    deployer::{assert_has, describe, sh},
    nodes::Nodes,
};
use crate::{
    commands::deploy::progress::Ending,
    options::{DeployOptions, Reason},
    view::State,
};

/// The copy of each node has its own file in `host/local`, which a group may write.
fn with_local_files() -> (Nodes, DeployOptions) {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    sh(
        &options.directory,
        "mkdir host; printf has-none >host/local",
    );
    nodes.roll_out(&options);
    sh(&options.directory, "echo 'local exclude' >.pmxcfs-deploy");
    for id in 0..3 {
        sh(
            &nodes.copy(id, "web"),
            &format!("printf 'has-value n{id}' >host/local; chmod 664 host/local"),
        );
    }
    assert_has(&nodes.roll_out(&options), "exclude host/local\n");
    (nodes, options)
}

#[track_caller]
fn assert_local_files(nodes: &Nodes) {
    for id in 0..3 {
        let found = sh(
            &nodes.copy(id, "web"),
            "stat -c %a host/local; cat host/local",
        );
        assert_eq!(found, format!("664\nhas-value n{id}"));
    }
}

#[test]
fn check_sees_excluded_files_and_no_turn_changes_them() {
    let (mut nodes, options) = with_local_files();
    sh(&options.directory, "printf needs-value >conf; rm -r host");
    assert_has(
        &nodes.roll_out(&options),
        "keep    host/ (it has excluded files on n3)\n",
    );
    sh(&options.directory, "printf fails-on-n3 >more");
    assert!(matches!(nodes.deploy(&options), Ending::Failed(..)));
    nodes.cut_power(0);
    nodes.boot(0);
    nodes.world().now += Duration::from_secs(60);
    nodes.settle();
    assert_local_files(&nodes);
    assert_eq!(nodes.states("web"), [State::Current; 3]);
    assert_eq!(
        nodes.serves(1, "web").unwrap(),
        "needs-value has-value n1 new"
    );
    sh(
        &nodes.hosts[0].disk.state,
        "test ! -e web/good/host -a ! -e web/edited",
    );
}

#[test]
fn removed_exclusion_makes_edits_and_a_failed_turn_brings_them_back() {
    let (mut nodes, mut options) = with_local_files();
    sh(
        &options.directory,
        "rm -r .pmxcfs-deploy host; printf wrong >conf",
    );
    assert_eq!(nodes.reasons(&options), [Reason::Edits]);
    assert!(matches!(nodes.deploy(&options), Ending::Failed(..)));
    assert_local_files(&nodes);
    sh(&options.directory, "printf right >conf");
    options.allow = vec![Reason::Edits];
    nodes.roll_out(&options);
    assert_eq!(
        describe(&nodes.copy(1, "web")),
        describe(&options.directory)
    );
    assert_eq!(
        sh(&nodes.hosts[1].disk.state, "cat web/edited/*/host/local"),
        "has-value n1"
    );
}

#[test]
fn directory_with_excluded_files_is_never_replaced() {
    let (mut nodes, mut options) = with_local_files();
    sh(&options.directory, "rm -r host; ln -s conf host");
    options.force = true;
    assert_has(
        &nodes.refusal(&options),
        "'host/local' is excluded, but the new files would replace",
    );
    // A node that is off cannot say so, and fails its turn.
    for id in [0, 1] {
        sh(&nodes.copy(id, "web"), "rm host/local");
    }
    nodes.cut_power(2);
    assert_eq!(nodes.deploy(&options), Ending::Deployed);
    nodes.boot(2);
    nodes.settle();
    assert_has(&nodes.view("web")[2].detail, "host/local' is excluded");
    assert_eq!(sh(&nodes.copy(2, "web"), "cat host/local"), "has-value n2");
}

#[test]
fn cache_of_python_is_no_edit() {
    let mut nodes = Nodes::deployed();
    let options = nodes.files("new");
    sh(
        &nodes.copy(0, "web"),
        "mkdir __pycache__; touch __pycache__/own.pyc",
    );
    sh(
        &options.directory,
        "mkdir __pycache__ .hg; touch __pycache__/other.pyc .hg/store",
    );
    nodes.roll_out(&options);
    nodes.world().now += Duration::from_secs(60);
    nodes.settle();
    assert_eq!(nodes.states("web"), [State::Current; 3]);
    sh(
        &nodes.copy(0, "web"),
        "test -e __pycache__/own.pyc -a ! -e __pycache__/other.pyc -a ! -e .hg",
    );
}

#[test]
fn first_turn_on_a_restored_host_keeps_its_own_files() {
    let (mut nodes, _) = with_local_files();
    nodes.cut_power(0);
    sh(&nodes.path("n1"), "rm -r state");
    nodes.boot(0);
    nodes.settle();
    assert_local_files(&nodes);
    assert_eq!(nodes.states("web"), [State::Current; 3]);
}
