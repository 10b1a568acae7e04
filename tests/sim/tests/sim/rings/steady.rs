//! Tests with default timers that lost members are given up quickly, and that others never are.

use std::time::Duration;

use corosync_lite::proto::node::Log;
use corosync_lite::proto::srp::Phase;
use sim::ring::{Cluster, Scenario};
use sim::rng::Rng;

use super::{MS, SECOND};

fn ids(count: u32) -> Vec<u32> {
    (1..=count).collect()
}

/// A ring that has been idle for a while.
fn idle(count: u32) -> Scenario {
    let mut net = Scenario::formed(&Cluster::knet(count));
    net.run(30 * SECOND);
    net
}

#[test]
fn isolation_changes_quorum_in_four_seconds() {
    for count in [3, 4, 6, 9, 16, 24] {
        let mut net = idle(count);
        let lost = 1 + count / 2;
        let others: Vec<u32> = ids(count).into_iter().filter(|id| *id != lost).collect();
        net.cut(&[lost], &others);
        let start = net.now();
        net.wait("loss of quorum", |net| !net.node(lost).is_quorate());
        net.wait_for_ring(&others);
        let took = net.now() - start;
        assert!(took < 4 * SECOND, "{count} nodes: {took:?}");
        // The return does not wait for the long timers either.
        net.run(5 * SECOND);
        net.heal();
        let took = net.wait_for_ring(&ids(count));
        assert!(took < 2 * SECOND, "{count} nodes: return after {took:?}");
    }
}

#[test]
fn nodes_lost_together_are_given_up_together() {
    let count = 20;
    for (refuses, limit) in [(true, SECOND), (false, 6 * SECOND)] {
        let mut net = idle(count);
        net.refuses = refuses;
        for lost in 8..14 {
            net.kill(lost);
        }
        let left: Vec<u32> = ids(count)
            .into_iter()
            .filter(|id| !(8..14).contains(id))
            .collect();
        let took = net.wait_for_ring(&left);
        assert!(took < limit, "refuses {refuses}: {took:?}");
    }
}

#[test]
fn node_frozen_while_ring_forms_is_given_up() {
    let count = 8;
    for frozen in [2, 5] {
        let mut net = idle(count);
        net.refuses = true;
        net.kill(count);
        net.wait("commit", |net| net.node(frozen).phase() == Phase::Commit);
        // As when its disk hangs.
        net.pause(frozen);
        let left: Vec<u32> = ids(count - 1)
            .into_iter()
            .filter(|id| *id != frozen)
            .collect();
        let took = net.wait_for_ring(&left);
        assert!(took < 5 * SECOND, "{frozen}: {took:?}");
    }
}

/// Plays a minute of short disturbances; returns how often a membership lost nodes.
fn disturbed(seed: u64, cluster: &Cluster, losses: bool) -> usize {
    let mut rng = Rng::new(seed);
    let mut net = Scenario::formed(cluster);
    net.run(10 * SECOND);
    for _ in 0..15 {
        let id = *rng.pick(&cluster.nodes);
        let time = Duration::from_millis(rng.below(2000));
        match rng.below(4) {
            0 | 1 => {
                net.pause(id);
                net.run(time);
                net.resume(id);
            }
            2 => {
                net.set_rejecting(id, true);
                net.run(time.min(100 * MS));
                net.set_rejecting(id, false);
            }
            _ => {
                // All daemons get the processor late.
                net.set_delay(time / 10);
                if losses {
                    net.lose_every(rng.between(2, 7));
                }
                net.run(3 * SECOND);
                net.set_delay(MS / 20);
                net.remove_filter();
            }
        }
        net.run(2 * SECOND);
    }
    let has_lost = |log: &&Log| matches!(log, Log::Membership { left, .. } if !left.is_empty());
    let logs = cluster.nodes.iter().flat_map(|id| &net.observed(*id).logs);
    logs.filter(has_lost).count()
}

#[test]
fn short_disturbances_lose_no_member() {
    for seed in 0..20 {
        let count = [3, 4, 6, 9][usize::try_from(seed % 4).unwrap()];
        let cluster = Cluster::knet(count);
        assert_eq!(disturbed(seed, &cluster, false), 0, "seed {seed}");
    }
}

#[test]
fn losses_exclude_members_no_more_often() {
    let mut lost = [0, 0];
    for seed in 100..120 {
        let count = [4, 6, 9, 12][usize::try_from(seed % 4).unwrap()];
        let watched = Cluster::knet(count);
        // The same token timeout, but of a kind that members may be silent for.
        let mut plain = watched.clone();
        plain.token_ms = 3000 + 650 * u64::from(count - 2);
        plain.totem.push_str("token_coefficient: 0\n");
        lost[0] += disturbed(seed, &watched, true);
        lost[1] += disturbed(seed, &plain, true);
    }
    assert!(lost[0] <= lost[1], "{lost:?}");
}
