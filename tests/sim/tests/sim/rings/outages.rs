//! A ring comes together again after outages that hit a merge, in every mix of daemons.
//!
//! A mix has one letter for each node: `C` has the rules of Corosync, and `L` ours.

use std::time::Duration;

use corosync_lite::wire::srp::Message;
use sim::ring::{Cluster, Options, Scenario, World, options::Transport};

use super::{MS, SECOND, with_faults};

/// Default timers; every fourth ring has messages.
fn options(mix: &str, seed: u64) -> Options {
    let with = |kind| {
        let nodes = (1..).zip(mix.chars());
        nodes
            .filter_map(|(id, letter)| (letter == kind).then_some(id))
            .collect()
    };
    Options {
        links: 1,
        link_mode: "passive",
        crypto: None,
        token_ms: 3000,
        totem: String::new(),
        corosync: with('C'),
        processes: u32::from(seed.is_multiple_of(4)),
        operation_gap_ms: 2000,
        message_max: 100,
        ..with_faults(seed, u32::try_from(mix.len()).unwrap(), &[])
    }
}

/// The time until the ring is whole, or `None` if it is stuck.
fn recovery(mix: &str, seed: u64) -> Option<Duration> {
    let outcome = World::new(options(mix, seed)).outages();
    outcome.unwrap_or_else(|text| panic!("{mix}, seed {seed}: {text}"))
}

/// All mixes of this size with both `other` and `L`.
fn mixes(other: char, nodes: u32) -> Vec<String> {
    let letter = |bits: u32, at: u32| if bits >> at & 1 == 1 { other } else { 'L' };
    let mix = |bits| (0..nodes).map(|at| letter(bits, at)).collect();
    (1..(1 << nodes) - 1).map(mix).collect()
}

/// Runs this many rounds on the mixes in turn. Returns the times in ascending order, with mix and seed;
/// `Duration::MAX` stands for a ring that is stuck.
fn rounds(mixes: &[String], count: u64) -> Vec<(Duration, &str, u64)> {
    let rounds = mixes.iter().cycle().zip(0..count);
    // Each mix gets idle and busy rings.
    let seeded = rounds.map(|(mix, round)| (mix.as_str(), round + round / mixes.len() as u64));
    let time = |(mix, seed)| (recovery(mix, seed).unwrap_or(Duration::MAX), mix, seed);
    let mut times: Vec<_> = seeded.map(time).collect();
    times.sort_unstable();
    let [median, high] = [50, 99].map(|percent| times[(times.len() - 1) * percent / 100].0);
    let slowest = &times[times.len().saturating_sub(3)..];
    println!(
        "{}...: median {median:.1?}, 99 % {high:.1?}, slowest {slowest:.1?}",
        mixes[0]
    );
    times
}

fn consensus(nodes: u32) -> Duration {
    MS * (3000 + 650 * (nodes - 2)) * 6 / 5
}

/// Asserts that no ring is stuck, or slower than the slowest of Corosync alone by more than `consensus`.
fn compare_with_corosync(count: u64) {
    for nodes in 3..=5 {
        let alone = ["C".repeat(nodes as usize)];
        let alone = rounds(&alone, count).into_iter().map(|(time, ..)| time);
        let limit = alone.filter(|time| *time < Duration::MAX).max().unwrap() + consensus(nodes);
        let mut own = mixes('N', nodes);
        own.push("L".repeat(nodes as usize));
        for mixes in [mixes('C', nodes), own] {
            let slowest = rounds(&mixes, count).pop().unwrap();
            assert!(slowest.0 <= limit, "{slowest:?}, the limit is {limit:?}");
        }
    }
}

#[test]
fn every_mix_recovers() {
    compare_with_corosync(32);
}

#[test]
#[ignore = "takes minutes"]
fn every_mix_recovers_in_thousands_of_rounds() {
    compare_with_corosync(500);
}

#[test]
fn node_between_two_of_corosync_must_take_a_side() {
    // With these seeds, a node in the middle that neither believes nor fails an outsider keeps all three apart for good.
    for seed in [3, 9] {
        let time = recovery("CLC", seed);
        assert!(
            time.is_some_and(|time| time < 2 * consensus(3)),
            "seed {seed}: {time:?}"
        );
    }
}

#[test]
fn node_that_keeps_the_others_apart_backs_off() {
    let mut net = Scenario::mixed(&Cluster::plain(Transport::Udpu, 3), &[1, 3]);
    // Node 2 agrees to every ring, and none with it is ever formed.
    net.filter(|to, _, datagram| {
        to != 2
            || matches!(
                Message::decode(datagram),
                Ok(Message::MembJoin(_) | Message::MergeDetect(_))
            )
    });
    let mut pauses = Vec::new();
    for count in 1..=3 {
        let took = net.wait("back-off", |net| {
            net.observed(2).logged("backing off") == count
        });
        assert!(took > 20 * SECOND && took < 40 * SECOND, "{took:?}");
        let began = net.now();
        let took = net.wait("two rings", |net| net.is_ring(&[1, 3]) && net.is_ring(&[2]));
        assert!(took < consensus(3) + SECOND, "{took:?}");
        let ring = net.node(1).ring();
        net.wait("return", |net| {
            net.observed(2).logged("looking for the other") == count
        });
        assert!(net.node(1).ring() == ring && net.node(1).is_quorate());
        pauses.push((net.now() - began).div_duration_f64(consensus(3)).floor());
    }
    assert_eq!(pauses, [2.0, 4.0, 8.0]);
    net.remove_filter();
    let took = net.wait_for_ring(&[1, 2, 3]);
    assert!(took < 2 * SECOND, "{took:?}");
}
