//! Configuration changes in a running mixed ring, and link failures.

use std::time::Duration;

use tests::expect::{await_key, await_true, await_view};
use tests::lab::quorum::QuorumView;
use tests::or_skip;
use tests::ring::Ring;

use crate::support::{C, DEADLINE, L, can_run, lasting, ring, start};

/// Installs the next version of the configuration on all hosts and triggers a reload from one node.
pub(crate) fn reload(ring: &mut Ring, from: usize) {
    ring.settings.config_version += 1;
    for host in ring.lab.hosts() {
        ring.settings.install(host).unwrap();
    }
    ring.host(from).run("corosync-cfgtool -R");
    await_map(
        ring,
        "totem.config_version",
        ring.settings.config_version.into(),
    );
}

/// Waits until a key has a value on all running nodes.
fn await_map(ring: &Ring, key: &str, value: u128) {
    for id in ring.running() {
        await_key(DEADLINE, ring.host(id), key, value);
    }
}

pub(crate) fn ring_id(ring: &Ring, id: usize) -> String {
    QuorumView::of(ring.host(id)).unwrap().ring
}

/// Waits until each running node has this many working links to every other node.
fn await_links(ring: &Ring, links: usize) {
    let wanted = links * (ring.running().len() - 1);
    for id in ring.running() {
        await_true(DEADLINE, &format!("{wanted} links on n{id}"), || {
            let text = ring
                .host(id)
                .sh_ok("corosync-cfgtool -n")
                .unwrap_or_default();
            text.matches("enabled connected").count() == wanted
        });
    }
}

/// Waits until libknet has its normal timeout for all links. It gives ten times that to a link that is new or was
/// down, so an early failure would break any ring.
fn await_trust(ring: &Ring) {
    // It takes off a tenth in every fifth turn of the thread that sends a ping in every second one.
    const PINGS: u64 = 25;
    let answers = |id: usize| -> Vec<u64> {
        let map = ring
            .host(id)
            .sh_ok("corosync-cmapctl -m stats")
            .unwrap_or_default();
        let counts = map.lines().filter(|line| line.contains("rx_pong_packets"));
        counts
            .filter_map(|line| line.split(" = ").nth(1)?.parse().ok())
            .collect()
    };
    for id in ring.of_kind(C) {
        let before = answers(id);
        await_true(DEADLINE, &format!("answers to pings on n{id}"), || {
            let now = answers(id);
            // Each node also has counters for itself, which stay 0.
            let enough = before
                .iter()
                .zip(&now)
                .filter(|(a, b)| **b >= **a + PINGS)
                .count();
            enough >= 2 * (ring.running().len() - 1)
        });
    }
}

#[test]
fn reload_works_from_either_implementation() {
    or_skip!(can_run());
    let mut settings = lasting(4);
    settings.nodes = vec![1, 2];
    let mut ring = Ring::new(&[L, C, L, C], settings, crate::support::client()).unwrap();
    ring.start_daemons(&[1, 2]).unwrap();
    for (from, new) in [(1, 3), (2, 4)] {
        let before = ring_id(&ring, 1);
        ring.settings.nodes.push(new);
        ring.settings.token += Duration::from_millis(500);
        reload(&mut ring, from);
        assert_eq!(ring_id(&ring, 1), before, "a reload needs no new ring");
        let token = ring.settings.token.as_millis();
        await_map(&ring, "runtime.config.totem.token", token);
        ring.start_daemons(&[new]).unwrap();
        let view = QuorumView::of(ring.host(new)).unwrap();
        assert_eq!(view.expected, new);
    }
    ring.join(&[1, 2, 3, 4]).unwrap();
    ring.exchange(&[1, 2, 3, 4], &[10, 100_000]).unwrap();
    // Then a node is removed.
    ring.stop_daemon(4).unwrap();
    ring.await_ring(&[1, 2, 3]).unwrap();
    ring.settings.nodes.pop();
    reload(&mut ring, 1);
    for id in [1, 2, 3] {
        await_view(DEADLINE, ring.host(id), |view| view.expected == 3);
    }
    ring.finish().unwrap();
}

#[test]
fn links_are_added_and_removed() {
    or_skip!(can_run());
    let mut settings = lasting(3);
    settings.links = 1;
    let mut ring = start(&[L, C, C], settings);
    let before = ring_id(&ring, 1);
    for (from, links) in [(1, 2), (2, 1), (2, 2)] {
        ring.settings.links = links;
        reload(&mut ring, from);
        await_links(&ring, links);
        ring.exchange(&[1, 2, 3], &[10, 20_000]).unwrap();
    }
    assert_eq!(ring_id(&ring, 1), before);
    ring.finish().unwrap();
}

#[test]
fn ring_survives_loss_of_one_link() {
    or_skip!(can_run());
    let mut ring = ring(&[L, C, L]);
    await_links(&ring, 2);
    await_trust(&ring);
    let before = ring_id(&ring, 1);
    for (id, link) in [(1, 0), (2, 0), (2, 1), (1, 1)] {
        for other in [1, 2, 3].into_iter().filter(|other| *other != id) {
            ring.lab.lose(id, other, Some(link), 100).unwrap();
            ring.lab.lose(other, id, Some(link), 100).unwrap();
        }
        ring.exchange(&[1, 2, 3], &[10, 100_000]).unwrap();
        await_true(DEADLINE, "a link that is down", || {
            let text = ring.host(id).run("corosync-cfgtool -s");
            text.matches("disconnected").count() == 2
        });
        ring.exchange(&[1, 2, 3], &[10, 100_000]).unwrap();
        ring.lab.heal().unwrap();
        await_links(&ring, 2);
        await_trust(&ring);
        ring.exchange(&[1, 2, 3], &[10, 100_000]).unwrap();
    }
    assert_eq!(ring_id(&ring, 1), before);
    ring.finish().unwrap();
}
