//! An example for each further rule of a turn.

use super::nodes::Nodes;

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
