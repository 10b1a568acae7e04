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
    // The first turn ends before the third node has seen the request.
    nodes.settle_on(&[0]);
    assert_eq!(nodes.exit_code("web"), None);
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

#[test]
fn files_that_split_the_cluster_fail_although_the_node_can_write() {
    let mut nodes = Nodes::serving();
    nodes.save("web/conf", "splitting");
    nodes.settle();
    nodes.assert_all_have("web", "old");
    assert_eq!(
        (nodes.exit_code("web"), nodes.count_readers("splitting")),
        (Some(1), 1)
    );
}

#[test]
fn rule_that_closes_ssh_is_rolled_out_only_by_force() {
    let mut nodes = Nodes::new();
    nodes.save("nftables/rules", "old");
    nodes.share("nftables", &["nftables"]);
    nodes.save("nftables/rules", "no-ssh");
    nodes.settle();
    nodes.retry("nftables");
    nodes.settle();
    nodes.assert_all_have("nftables", "old");
    assert_eq!(nodes.count_readers("no-ssh"), 1);
    assert!(nodes.problems("nftables")[0].contains("n2 could no longer connect"));
    nodes.force("nftables");
    nodes.settle();
    nodes.assert_all_have("nftables", "no-ssh");
    // A port that was closed before holds up no later change.
    nodes.save("nftables/rules", "no-ssh later");
    nodes.settle();
    nodes.assert_all_have("nftables", "no-ssh later");
}

#[test]
fn empty_share_is_rolled_out_only_by_force_each_time() {
    let mut nodes = Nodes::serving();
    nodes.save("web/.hidden", "dot");
    for _ in 0..2 {
        nodes.save("web/conf", "old");
        nodes.settle();
        nodes.save("web/conf", "");
        nodes.settle();
        nodes.retry("web");
        nodes.settle();
        nodes.assert_all_have("web", "dot old");
        assert!(nodes.problems("web")[0].contains("has become empty"));
        nodes.force("web");
        nodes.settle();
        nodes.assert_all_have("web", "dot");
    }
}

#[test]
fn rejection_names_the_shared_file_and_logs_no_output() {
    let mut nodes = Nodes::serving();
    nodes.save("web/conf", "typo secret");
    nodes.settle();
    assert!(nodes.problems("web")[0].contains("tree/web/conf has typo secret"));
    let log = nodes.world().log.join("\n");
    assert!(
        log.contains("has stopped on n1") && !log.contains("secret"),
        "{log}"
    );
}

#[test]
fn undo_leaves_the_changes_of_others() {
    let mut nodes = Nodes::serving();
    for (path, text) in [("web/bad", "typo"), ("web/later", "fine")] {
        nodes.save(path, text);
        nodes.settle();
    }
    let advice = &nodes.problems("web")[0];
    assert!(
        advice.contains("tree/web/bad --delete") && !advice.contains("later"),
        "{advice}"
    );
}

#[test]
fn undo_leaves_the_changes_that_a_node_has_missed() {
    let mut nodes = Nodes::serving();
    nodes.cut_power(0);
    nodes.save("web/conf", "missed");
    nodes.settle();
    let state = |id: usize| nodes.hosts[id].disk.state.join("web/proven");
    let last_good = fs::read_to_string(state(2)).unwrap();
    nodes.save("web/bad", "typo");
    nodes.boot(0);
    nodes.settle_on(&[0]);
    let advice = &nodes.problems("web")[0];
    assert!(
        advice.contains(&format!("--before {last_good}'")),
        "{advice}"
    );
}
