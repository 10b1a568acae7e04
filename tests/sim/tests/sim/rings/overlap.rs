//! One quorate partition at a time: for how long a node is quorate after the others went on without it,
//! in rings of corosync-lite and next to members that have Corosync's timers and rules.

use std::time::Duration;

use sim::ring::{Incident, Options, Outcome, World, options::Votes};

use super::{MS, SECOND, with_faults};

/// Both sides form their rings at the same moment, but a larger one takes a few rotations longer.
const FORMING: Duration = Duration::from_millis(20);

/// A ring with default timers; it is idle for odd seeds.
fn ring(seed: u64, nodes: u32) -> Options {
    Options {
        links: 1 + u8::from(seed % 4 >= 2),
        link_mode: "passive",
        crypto: None,
        token_ms: 3000,
        totem: String::new(),
        corosync: Vec::new(),
        processes: u32::from(seed.is_multiple_of(2)),
        operation_gap_ms: 150 * u64::from(nodes),
        message_max: 100,
        ..with_faults(seed, nodes, &[])
    }
}

fn trial(options: &Options, incident: &Incident, lasts: Duration) -> Outcome {
    let outcome = World::trial(options.clone(), incident, lasts);
    outcome.unwrap_or_else(|text| panic!("{incident:?} in {options:?}: {text}"))
}

/// Asserts that the others go on within these times, and only after the lost nodes gave up quorum.
fn assert_failover(options: &Options, incident: &Incident, least: Duration, most: Duration) {
    let outcome = trial(options, incident, most + SECOND);
    let is_timely = outcome.failover.is_some_and(|it| least <= it && it < most);
    assert!(
        is_timely && outcome.overlap.is_zero(),
        "{outcome:?} after {incident:?} in {options:?}"
    );
}

#[test]
fn minority_steps_down_before_majority_goes_on() {
    for (seed, nodes) in (0..).zip([3, 3, 3, 3, 4, 5, 5, 6, 8, 9]) {
        let id = 1 + u32::try_from(seed).expect("small") % nodes;
        let neighbours = (0..(nodes - 1) / 2).map(|at| 1 + (id + at) % nodes);
        let scattered = (2..nodes).step_by(2);
        for incident in [
            Incident::Cut(vec![id]),
            Incident::Cut(neighbours.collect()),
            Incident::Cut(scattered.collect()),
            Incident::Deaf(id),
            Incident::Mute(id),
            Incident::Rejects(id),
        ] {
            assert_failover(&ring(seed, nodes), &incident, 3 * SECOND, 4 * SECOND);
        }
    }
}

#[test]
fn node_that_loses_its_peers_one_by_one_steps_down_first() {
    for (seed, gap_ms) in (0..).zip([20, 200, 500, 700]) {
        for id in [2, 5] {
            let incident = Incident::Crumbles(id, gap_ms);
            assert_failover(&ring(seed, 5), &incident, 3 * SECOND, 6 * SECOND);
        }
    }
}

#[test]
fn staggered_losses_overlap_no_longer_than_with_corosync() {
    // Corosync overlaps too if a node loses its second peer after that has agreed to a new ring.
    let longest = |corosync: &[u32]| {
        let overlaps = (0..).zip((1000..8000).step_by(300)).map(|(seed, gap_ms)| {
            let options = Options {
                corosync: corosync.to_vec(),
                ..ring(2 * seed + 1, 3)
            };
            trial(&options, &Incident::Crumbles(3, gap_ms), 25 * SECOND).overlap
        });
        overlaps.max().expect("there are trials")
    };
    let (ours, theirs) = (longest(&[]), longest(&[1, 2, 3]));
    println!("longest overlap: {ours:?}, with the timers of Corosync {theirs:?}");
    assert!(ours < 1500 * MS && ours < theirs);
}

#[test]
fn node_that_looks_dead_behind_its_firewall_steps_down_first() {
    for (seed, nodes) in (0..).zip([3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 8, 8]) {
        let (options, id) = (
            ring(seed, nodes),
            1 + u32::try_from(seed).expect("small") % nodes,
        );
        assert_failover(
            &options,
            &Incident::Filtered(id, true),
            Duration::ZERO,
            SECOND,
        );
        // If it only drops packets, the node has the usual time.
        let outcome = trial(&options, &Incident::Filtered(id, false), 1500 * MS);
        assert_eq!(outcome.failover, None, "{options:?}");
    }
}

#[test]
fn half_that_loses_the_tie_steps_down_first() {
    for seed in 0..6 {
        let options = Options {
            votes: Votes::TieBreaker,
            ..ring(seed, 4)
        };
        assert_failover(&options, &Incident::Cut(vec![3, 4]), 3 * SECOND, 4 * SECOND);
    }
}

#[test]
fn killed_daemon_is_given_up_at_once() {
    for (seed, nodes) in (0..).zip([3, 3, 3, 3, 5, 5, 8, 8]) {
        let incident = Incident::Killed(1 + u32::try_from(seed).expect("small") % nodes);
        assert_failover(&ring(seed, nodes), &incident, Duration::ZERO, 600 * MS);
    }
}

#[test]
fn mixed_ring_overlaps_no_longer_than_corosync() {
    for (seed, nodes, token_ms) in [(0, 3, 8000), (1, 3, 30_000), (2, 5, 3000), (3, 16, 3000)] {
        let token = MS * (token_ms + 650 * (nodes - 2));
        // The lost node runs Corosync, or one of the others does.
        for corosync in [vec![2], vec![3]] {
            let options = Options {
                token_ms: token_ms.into(),
                corosync,
                ..ring(seed, nodes)
            };
            let outcome = trial(&options, &Incident::Cut(vec![2]), token * 5 / 2);
            let has_waited = outcome.failover.is_some_and(|it| it > token * 2);
            assert!(
                has_waited && outcome.overlap < FORMING,
                "{outcome:?} in {options:?}"
            );
        }
    }
}

#[test]
fn overlap_is_seen() {
    // Both sides are quorate by design.
    let options = Options {
        votes: Votes::TwoNode,
        ..ring(1, 2)
    };
    let outcome = trial(&options, &Incident::Cut(vec![2]), 10 * SECOND);
    assert!(outcome.overlap > 6 * SECOND, "{outcome:?}");
}

#[test]
fn longer_timeouts_are_respected() {
    let slow_pings =
        "interface {\nlinknumber: 0\nknet_ping_interval: 500\nknet_ping_timeout: 7000\n}\n";
    for (seed, (token_ms, totem, seconds)) in (0..).zip([
        (20_000, "", 20),
        (3000, "token_coefficient: 10000\n", 13),
        (3000, "consensus: 10000\n", 13),
        (3000, slow_pings, 7),
    ]) {
        let options = Options {
            token_ms,
            totem: totem.to_owned(),
            ..ring(seed, 3)
        };
        let timeout = seconds * SECOND;
        for incident in [
            Incident::Rejects(2),
            Incident::Filtered(2, true),
            Incident::Paused(2),
        ] {
            let outcome = trial(&options, &incident, timeout * 3 / 5);
            assert_eq!(outcome.failover, None, "{incident:?} in {options:?}");
        }
        let (least, most) = (timeout - SECOND, timeout + 2 * SECOND);
        let outcome = trial(&options, &Incident::Cut(vec![2]), most);
        let is_timely = outcome.failover.is_some_and(|it| it > least);
        assert!(
            is_timely && outcome.overlap < FORMING,
            "{outcome:?} in {options:?}"
        );
    }
}

#[test]
fn node_that_wakes_up_excluded_leaves_when_its_links_are_up() {
    for seed in 0..4 {
        let outcome = trial(&ring(seed, 8), &Incident::Paused(3), 4 * SECOND);
        assert!(
            outcome.failover.is_some() && outcome.overlap < 1500 * MS,
            "{outcome:?}"
        );
    }
}
