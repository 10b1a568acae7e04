//! An example for each further rule of a turn.

use std::{fs, time::Duration};

use super::nodes::Nodes;
use crate::view::State;

#[test]
fn only_units_whose_reload_ignores_files_are_restarted() {
    let units = ["nginx", "unbound", "dnsmasq@lan", "haproxy"];
    let mut nodes = Nodes::new();
    nodes.save("all/conf", "old");
    nodes.share("all", &units);
    let starts = |nodes: &Nodes| {
        units.map(|unit| nodes.world().machines[0].programs[&format!("{unit}.service")].starts)
    };
    for (is_edited, expected) in [(false, [0, 1, 1, 0]), (true, [0, 1, 1, 1])] {
        let before = starts(&nodes);
        for program in nodes.world().machines[0].programs.values_mut() {
            program.is_edited = is_edited;
        }
        nodes.save("all/conf", &is_edited.to_string());
        nodes.settle();
        assert_eq!(
            [0, 1, 2, 3].map(|unit| starts(&nodes)[unit] - before[unit]),
            expected
        );
    }
}

#[test]
fn edited_copy_is_reported_within_a_minute_and_restored_on_request() {
    let mut nodes = Nodes::serving();
    fs::write(nodes.copy(0, "web").join("mine"), "edit").unwrap();
    fs::remove_file(nodes.copy(2, "web").join("conf")).unwrap();
    nodes.world().now += Duration::from_secs(55);
    nodes.round(&[0, 1, 2]);
    assert_eq!(
        nodes.states("web"),
        [State::Edited, State::Current, State::Edited]
    );
    assert_eq!(nodes.exit_code("web"), Some(1));
    assert!(nodes.problems("web")[0].contains("copy-0-web/mine"));
    nodes.retry("web");
    // All watches see the record, since it comes with an event.
    nodes.round(&[2]);
    nodes.settle();
    nodes.assert_all_have("web", "old");
    assert_eq!(nodes.problems("web"), [""; 0]);
}

#[test]
fn stopped_watch_is_a_problem() {
    let mut nodes = Nodes::serving();
    nodes.stop_watch(2, "web");
    assert!(nodes.problems("web")[0].contains("is not watched on n3"));
}
