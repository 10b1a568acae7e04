//! Sequences that have failed, a shallow search, and large clusters under load.

use clap::ValueEnum as _;
use explorer::{Burst, Cluster, Load, Search, Sequence, Shape, random_script};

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
        "shutdown 2, work 1, stall 1, boot 2, work 2, resume 1",
    ),
    (
        Shape::Three,
        "stall 2, stall 3, work 1, stall 1, resume 2, resume 3, work 2, resume 1",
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

/// Local mode grants the lock that n2 holds. Afterwards, its removal on n1 frees it for n3, as with the C daemon.
#[test]
fn removal_releases_a_lock_that_two_sides_have_granted() {
    let events = "stop 1, work 2, local 1, start 1, work 1, work 3";
    let mut cluster = Cluster::new(Shape::Three).unwrap();
    assert_eq!(cluster.play_all(&events.parse().unwrap()), Ok(()));
}

/// One of the two holders releases the lock while the other is out of reach. The other one keeps it.
#[test]
fn release_does_not_have_to_end_the_grant_of_the_other_side() {
    for events in [
        "stop 1, work 2, local 1, start 1, stop 1, local 1, start 1",
        "kill 1, stop 2, local 2, local 1, start 2, work 2, start 1",
    ] {
        let mut cluster = Cluster::new(Shape::Three).unwrap();
        assert_eq!(cluster.play_all(&events.parse().unwrap()), Ok(()));
    }
}

/// Returns how many sequences it has played.
fn search(shape: Shape, is_extended: bool, after: &str, events: usize, interrupts: bool) -> u64 {
    let search = Search {
        shape,
        is_extended,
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
        assert!(search(*shape, false, "", 4, false) > 1000);
    }
}

#[test]
fn interrupted_return_of_a_node_that_has_worked_keeps_the_guarantees() {
    let after = "stop 1, stop 2, stop 3, start 1, work 1";
    assert!(search(Shape::Three, false, after, 2, true) > 1000);
}

#[test]
fn short_extended_sequences_keep_the_guarantees() {
    for shape in [Shape::TwoNode, Shape::QDevice, Shape::Three] {
        assert!(search(shape, true, "", 3, false) > 300);
    }
}

#[test]
fn scripts_have_calls_and_end_with_all_nodes_writable() {
    let (cluster, none) = (Cluster::new(Shape::Three).unwrap(), Sequence::default());
    let script = |seed| random_script(cluster.clone(), &none, 7, seed).unwrap();
    let scripts = Vec::from_iter((1..=10).map(script));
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

#[test]
fn scripts_spell_out_the_extended_events() {
    let cluster = Cluster::new(Shape::Three).unwrap().extended();
    let first = "release-0.1.3 3, run 1, status 1, restore 2, stop 3, wipe 3, work 2, alone 1";
    let script = random_script(cluster, &first.parse().unwrap(), 0, 1).unwrap();
    let is_event = |line: &&str| !["#", "c", "see"].iter().any(|it| line.starts_with(it));
    assert_eq!(
        Vec::from_iter(script.lines().filter(is_event)).join(", "),
        "image 1, image 2, image 3, stop 3, release 3, start 3, run 1 100, run 1 101, \
         power-loss 2, restore 2, boot 2, stop 3, wipe 3, start 3, halt 1 100, halt 1 101, \
         &shutdown 1, &shutdown 2, &shutdown 3, boot 1, force 1, boot 2, boot 3"
    );
}

fn returns_to_normal_after_each_burst(nodes: usize) {
    let mut load = Load::new(nodes, 1);
    for burst in [None]
        .into_iter()
        .chain(Burst::value_variants().iter().copied().map(Some))
    {
        for tally in [load.run(burst, 15), load.run(None, 15)] {
            let blamed = tally.of("revoke") * usize::from(burst != Some(Burst::Hang));
            assert_eq!(
                [tally.failed, tally.of("switch"), blamed],
                [0; 3],
                "{burst:?}: {tally}"
            );
        }
        let after = load.run(None, 5);
        assert!(after.longest.as_secs() < 1, "{burst:?}: {after}");
        assert!(after.messages.keys().eq(&["change"]), "{burst:?}: {after}");
    }
}

#[test]
fn busy_cluster_returns_to_normal() {
    returns_to_normal_after_each_burst(16);
}

#[test]
#[ignore = "takes minutes"]
fn busy_clusters_of_50_and_100_nodes_return_to_normal() {
    returns_to_normal_after_each_burst(50);
    returns_to_normal_after_each_burst(100);
}
