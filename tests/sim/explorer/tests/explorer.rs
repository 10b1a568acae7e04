//! Sequences that have failed, and a shallow search.

use clap::ValueEnum as _;
use explorer::{Cluster, Search, Shape, random_script};

/// Each of these once rolled a working node back.
const EVENINGS: [(Shape, &str); 11] = [
    (
        Shape::Three,
        "stop 1, stop 2, stop 3, start 1, work 1, start 2",
    ),
    (
        Shape::Three,
        "shutdown 1, shutdown 2, shutdown 3, boot 1, force 1, work 1, boot 2",
    ),
    (
        Shape::Three,
        "shutdown 1, status 2, status 3, shutdown 2, shutdown 3, boot 1, force 1, work 1, boot 2",
    ),
    (
        Shape::Three,
        "stop 1, stop 2, stop 3, start 1, work 1, start 2 after 5, work 1",
    ),
    (
        Shape::QDevice,
        "stop 2, work 1, shutdown 1, shutdown 2, boot 2, status 2, boot 1",
    ),
    (
        Shape::Three,
        "shutdown 2, shutdown 3, force 1, work 1, shutdown 1, boot 2, boot 3, boot 1",
    ),
    (
        Shape::TwoNode,
        "shutdown 2, work 1, stall 1, boot 2, work 2, watchdog 1",
    ),
    (
        Shape::Three,
        "stall 2, stall 3, work 1, stall 1, watchdog 2, watchdog 3, work 2, watchdog 1",
    ),
    (
        Shape::Three,
        "stop 1, stop 2, stop 3, local 1, start 1, start 2",
    ),
    (
        Shape::Four,
        "stop 3, stop 4, work 1, stop 2, work 1, stop 1, start 2, start 3, start 4, status 3, start 1",
    ),
    (
        Shape::TwoNode,
        "work 1, stall 1, status 2, cut 1, watchdog 1, status 1, heal",
    ),
];

#[test]
fn ordinary_evenings_go_forward() {
    for (shape, events) in EVENINGS {
        let mut cluster = Cluster::new(shape).unwrap();
        assert_eq!(
            cluster.play_all(&events.parse().unwrap()),
            Ok(()),
            "{events}"
        );
    }
}

/// Returns how many sequences it has played.
fn search(shape: Shape, after: &str, events: usize, interrupts: bool) -> u64 {
    let search = Search {
        shape,
        after: after.parse().expect("valid events"),
        events,
        interrupts,
        threads: 2,
    };
    let outcome = search.run().expect("the first events keep the guarantees");
    let first = outcome.findings.first();
    let first = first.map(|it| format!("{shape} --play '{}': {}", it.events, it.violation));
    assert_eq!(first, None);
    outcome.sequences
}

#[test]
fn short_sequences_keep_the_guarantees() {
    for shape in Shape::value_variants() {
        assert!(search(*shape, "", 4, false) > 1000);
    }
}

#[test]
fn interrupted_return_of_a_node_that_has_worked_keeps_the_guarantees() {
    let after = "stop 1, stop 2, stop 3, start 1, work 1";
    assert!(search(Shape::Three, after, 2, true) > 1000);
}

#[test]
fn scripts_have_calls_and_end_with_all_nodes_writable() {
    let scripts =
        Vec::from_iter((1..=10).map(|seed| random_script(Shape::Three, 7, seed).unwrap()));
    assert!(
        scripts
            .iter()
            .any(|it| it.contains("ha/manager_status = ok"))
    );
    for script in scripts {
        let sights = script.lines().rev().filter(|line| line.starts_with("see "));
        let writable = sights.take(3).filter(|it| it.contains(" writable "));
        assert_eq!(writable.count(), 3, "{script}");
    }
}
