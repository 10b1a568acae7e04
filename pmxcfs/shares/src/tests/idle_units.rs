//! Units that do not run: they were stopped, or wait for a timer or a socket.

use super::{
    fake::{Program, Run},
    nodes::Nodes,
};
use crate::view::State;

const ALL: [usize; 3] = [0, 1, 2];

fn stop(program: &mut Program) {
    program.run = Run::Stopped;
}

#[test]
fn stopped_unit_gets_only_files_that_have_worked_elsewhere() {
    let mut nodes = Nodes::serving();
    nodes.with_web(&[0], stop);
    nodes.save("web/conf", "wrong");
    nodes.settle();
    assert_eq!(nodes.has(0, "web"), "old");
    nodes.save("web/conf", "new");
    nodes.settle();
    assert_eq!(
        (nodes.has(0, "web"), nodes.serves(0, "web")),
        ("new".to_owned(), None)
    );
    assert_eq!(nodes.exit_code("web"), Some(0));
}

#[test]
fn node_that_has_failed_and_was_stopped_keeps_nobody_waiting() {
    let mut nodes = Nodes::serving();
    nodes.save("web/conf", "wrong");
    nodes.settle();
    nodes.with_web(&[0], stop);
    nodes.save("web/conf", "new");
    nodes.settle();
    assert_eq!(ALL.map(|id| nodes.has(id, "web")), ["new"; 3]);
}

#[test]
fn unit_on_demand_gets_checked_files_and_is_never_started() {
    let timer = "TriggeredBy=web.timer";
    for (more, run) in [
        (
            "Type=oneshot\nRemainAfterExit=no\nActiveState=activating\nJob=7",
            Run::Stopped,
        ),
        (timer, Run::Stopped),
        (timer, Run::Quit),
        (timer, Run::Failed),
    ] {
        let mut nodes = Nodes::serving();
        nodes.with_web(&ALL, |program| (program.more, program.run) = (more, run));
        for (saved, kept, code) in [("typo", "old", 1), ("new", "new", 0)] {
            nodes.save("web/conf", saved);
            nodes.settle();
            assert_eq!(
                ALL.map(|id| nodes.has(id, "web")),
                [kept; 3],
                "{more} {run:?}"
            );
            assert_eq!(nodes.exit_code("web"), Some(code));
        }
        assert_eq!(nodes.count_readers("new"), 0);
    }
}

#[test]
fn unit_that_a_socket_has_started_is_reloaded() {
    let mut nodes = Nodes::serving();
    nodes.with_web(&ALL, |program| program.more = "TriggeredBy=web.socket");
    nodes.save("web/conf", "new");
    nodes.settle();
    nodes.assert_all_have("web", "new");
}

#[test]
fn failed_unit_is_started_and_one_that_has_exited_is_not() {
    let mut nodes = Nodes::serving();
    nodes.with_web(&[0], |program| program.run = Run::Quit);
    nodes.with_web(&[1], |program| program.run = Run::Failed);
    nodes.save("web/conf", "new");
    nodes.settle();
    assert_eq!(
        nodes.states("web"),
        [State::Down, State::Current, State::Current]
    );
    assert_eq!(nodes.has(0, "web"), "new");
}

#[test]
fn wait_lasts_for_a_unit_that_was_just_started() {
    let mut nodes = Nodes::serving();
    nodes.with_web(&ALL, stop);
    nodes.settle();
    nodes.with_web(&ALL, Program::start);
    nodes.save("web/conf", "new");
    assert_eq!(nodes.exit_code("web"), None);
    nodes.settle();
    nodes.assert_all_have("web", "new");
}
