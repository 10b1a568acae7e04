//! Simulated histories of complete corosync-lite daemons: new seeds, regressions, fixed scenarios,
//! and proof that the checkers detect defects.

mod addresses;
mod holding;
mod lossy;
mod membership;
mod messages;
mod order;
mod outages;
mod overlap;
mod running;
mod steady;
mod unreadable;

use std::time::Duration;

use bytes::Bytes;
use sim::histories::{assert_reproducible, on_all_cores, replay};
use sim::ring::{
    self, Counts, Defect, Fault, Options, Tunnel, World,
    options::{Narrow, NetworkConditions, Side, Transport, Votes},
};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// Number of histories in a test run, limited to keep it short.
const HISTORIES: u64 = 40;

/// Bytes that identify their position.
fn payload(len: usize, seed: usize) -> Bytes {
    let byte = |at| u8::try_from((at * 7 + seed * 13) % 251).unwrap();
    (0..len).map(byte).collect()
}

/// Runs histories on all cores. The first failure ends the test.
fn run_all(histories: impl Fn(u64) -> Options + Sync, count: u64) -> Counts {
    on_all_cores(count, |at| World::new(histories(at)).run(), Counts::add)
}

/// Three nodes with two encrypted links, and only these faults.
fn with_faults(seed: u64, nodes: u32, faults: &[Fault]) -> Options {
    Options {
        nodes,
        transport: Transport::Knet,
        links: 2,
        crypto: Some(("aes256", "sha256")),
        token_ms: 500,
        corosync: Vec::new(),
        votes: Votes::Majority,
        conditions: NetworkConditions {
            delay_us: 200,
            ..NetworkConditions::default()
        },
        faulty_ms: 12_000,
        faults: faults.to_vec(),
        fault_gap_ms: 1000,
        processes: 2,
        operation_gap_ms: 50,
        message_max: 3000,
        replicas: false,
        ..Options::draw(seed)
    }
}

#[test]
fn histories_keep_rules() {
    let counts = run_all(|at| Options::draw(1_000_000 + at), HISTORIES);
    // The nodes must have done something.
    assert!(counts.delivered > HISTORIES * 500, "{counts:?}");
    assert!(counts.rings > HISTORIES * 5, "{counts:?}");
    assert!(counts.breaks > 0, "{counts:?}");
    assert!(counts.quorum > HISTORIES, "{counts:?}");
    assert!(counts.acknowledged > HISTORIES, "{counts:?}");
}

#[test]
fn old_failures_stay_fixed() {
    replay(include_str!("seeds.txt"), ring::run);
}

#[test]
fn seed_reproduces_events() {
    assert_reproducible(10, ring::run);
}

#[test]
fn ring_of_32_nodes_survives_losses() {
    let options = |seed| Options {
        totem: "token_coefficient: 0\n".to_owned(),
        processes: 1,
        token_ms: 1000,
        faulty_ms: 8000,
        operation_gap_ms: 500,
        ..with_faults(seed, 32, &[Fault::Crash, Fault::Partition])
    };
    run_all(options, 2);
}

#[test]
fn synchronization_survives_dying_node() {
    let options = |seed| Options {
        fault_gap_ms: 300,
        ..with_faults(seed, 4, &[Fault::Crash, Fault::Leave])
    };
    run_all(options, 20);
}

#[test]
fn default_timers_keep_rules() {
    // In these rings, lost members are noticed before the token timeout.
    let faults = [
        Fault::Partition,
        Fault::Crash,
        Fault::LinkCut,
        Fault::Pause,
        Fault::ShortPause,
        Fault::Rejection,
    ];
    let options = |seed| Options {
        links: 1 + u8::try_from(seed % 2).expect("small"),
        token_ms: 3000,
        totem: String::new(),
        faulty_ms: 30_000,
        fault_gap_ms: 3000,
        processes: 1,
        operation_gap_ms: 300,
        ..with_faults(seed, 4 + u32::try_from(seed % 6).expect("small"), &faults)
    };
    run_all(options, 16);
}

#[test]
fn ring_survives_loss_of_one_link() {
    let quiet = run_all(|seed| with_faults(seed, 3, &[]), 5);
    let cut = |seed| with_faults(seed, 3, &[Fault::LinkUnusable]);
    let counts = run_all(cut, 5);
    assert!(counts.delivered > quiet.delivered / 10, "{counts:?}");
}

#[test]
fn deaf_pairs_keep_rules() {
    // With one link, half of these faults cut off two nodes from each other that still reach the
    // others.
    let options = |seed| Options {
        links: 1,
        ..with_faults(
            seed,
            3 + u32::try_from(seed % 3).expect("small"),
            &[Fault::LinkCut],
        )
    };
    run_all(options, 10);
}

#[test]
fn replayed_datagrams_do_no_harm() {
    let faults = [Fault::Replay, Fault::Garbage, Fault::Crash];
    run_all(|seed| with_faults(seed, 3, &faults), 20);
}

/// No faults, but one node has a link with limited bandwidth and a queue of 300 ms.
fn narrow(seed: u64, side: Side, kbit: u64) -> Options {
    let narrow = Narrow {
        node: u32::try_from(seed % 3).expect("small") + 1,
        side,
        kbit,
        queue: 16_000 + kbit * 300 / 8,
    };
    Options {
        narrow: Some(narrow),
        token_ms: 1000,
        faulty_ms: 20_000,
        processes: 1,
        operation_gap_ms: 400,
        message_max: 200_000,
        ..with_faults(seed, 3, &[])
    }
}

#[test]
fn slow_network_delivers_everything() {
    for side in [Side::Interface, Side::Uplink, Side::Port] {
        for kbit in [500, 1000, 10_000] {
            let counts = run_all(|seed| narrow(seed, side, kbit), 6);
            // Several nodes share a port, and each learns its share only gradually.
            let keeps_ring = counts.breaks == 0 || side == Side::Port;
            assert!(keeps_ring, "{side:?}, {kbit} kbit/s: {counts:?}");
        }
    }
}

/// Three nodes that do nothing but what [`World::transfer`] makes them do.
fn distant(seed: u64) -> Options {
    Options {
        links: 1,
        crypto: None,
        token_ms: 3000,
        totem: String::new(),
        processes: 0,
        groups: 1,
        ..with_faults(seed, 3, &[])
    }
}

#[test]
fn random_loss_in_tunnel_is_not_congestion() {
    for (loss, most_ms) in [(1, 1000), (10, 1500), (50, 7000)] {
        for is_early in [true, false] {
            let tunnel = Tunnel {
                delay_ms: 20,
                loss,
                is_early,
            };
            let times = World::transfer(distant(loss), tunnel, 2).expect("a transfer");
            let is_fast = times.iter().all(|time| time.as_millis() < most_ms);
            assert!(is_fast, "{tunnel:?}: {times:?}");
        }
    }
}

#[test]
fn short_queue_in_tunnel_is_survived() {
    for side in [Side::Uplink, Side::Port] {
        let narrow = Narrow {
            node: if side == Side::Port { 2 } else { 1 },
            side,
            kbit: 20_000,
            queue: 30_000,
        };
        let options = Options {
            narrow: Some(narrow),
            ..distant(1)
        };
        let tunnel = Tunnel {
            delay_ms: 20,
            loss: 0,
            is_early: true,
        };
        let times = World::transfer(options, tunnel, 1).expect("a transfer");
        assert!(times[0].as_secs() < 20, "{side:?}: {times:?}");
    }
}

/// Returns the checker that first detects a defect.
fn noticed(defect: Defect) -> Option<&'static str> {
    let history = |seed: u64| {
        let mut options = with_faults(seed, 3, &[Fault::Partition, Fault::Crash, Fault::Pause]);
        options.groups = 1;
        options.defect = Some((defect, u32::try_from(seed % 3).expect("small") + 1));
        World::new(options).run()
    };
    (0..40).find_map(|seed| Some(history(seed).failure?.checker))
}

#[test]
fn checkers_detect_defects() {
    for defect in Defect::ALL {
        let checker = noticed(defect);
        let expected: &[&str] = match defect {
            Defect::LoseMessage => &[
                "messages come in order",
                "nodes that move together received the same events",
            ],
            Defect::DeliverTwice | Defect::SwapMessages => &["messages come in order"],
            Defect::SpoilMessage => &["messages are unmodified"],
            Defect::HideChange => &["changes add up", "only members receive events"],
            Defect::ForgetRing => &["ring sequences increase"],
            Defect::ClaimQuorum => &[
                "only one partition is quorate",
                "a partition agrees on quorum",
            ],
            Defect::StayAway => &["one ring"],
        };
        let is_expected = checker.is_some_and(|checker| expected.contains(&checker));
        assert!(is_expected, "{defect:?}: {checker:?}");
    }
}
