//! Tests with two or three transports on a simulated network that loses, duplicates, delays and
//! partitions on request.

mod handover;
mod histories;
mod hostile;
mod keys;
pub(super) mod net;
mod vectors;

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use super::send::FORCED_PING_EVERY;
use super::suite::Suite;
use super::*;
use net::{Net, keyed, message, numbered};

pub(super) const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MODES: [LinkMode; 3] = [LinkMode::Passive, LinkMode::Active, LinkMode::RoundRobin];

/// A reference point in time.
pub(super) fn base() -> Instant {
    static BASE: OnceLock<Instant> = OnceLock::new();
    *BASE.get_or_init(crate::clock::now)
}

pub(super) fn sealed(seal: &mut Seal, packet: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    seal.seal(&mut out, |out| out.extend_from_slice(packet))
        .unwrap();
    out
}

/// The event of node 1 when link 0 to node 2 goes down.
fn first_link_down(reason: LinkDownReason) -> Event {
    let (host, link) = (NodeId(2), 0);
    Event::LinkDown { host, link, reason }
}

fn is_down(event: &Event) -> bool {
    matches!(event, Event::HostDown(_))
}

#[test]
fn links_deliver_messages_of_all_sizes() {
    let mut net = Net::after(5 * SECOND, 2, 2);
    for node in 1..=2 {
        let other = NodeId(3 - node);
        assert!(net.knet(node).is_reachable(other));
        assert_eq!(net.knet(node).data_room(), 1397);
        for link in net.knet(node).links() {
            assert!(link.usable && link.mtu == 1500);
            assert_eq!((link.data_room, link.ups, link.downs), (1397, 1, 0));
            assert!(link.traffic.total().sent > 5 && link.traffic.total().received_bytes > 400);
        }
        for len in [13, 1000, 1397, 1398, 20_000, MAX_MESSAGE_LEN] {
            let payload = message(0, len);
            net.send(node, Target::All, &payload).unwrap();
            net.run(10 * MS);
            assert_eq!(net.delivered(other.0), [(NodeId(node), payload.clone())]);
            assert_eq!(net.delivered(node), [(NodeId(node), payload)]);
        }
    }
    let too_large = net.send(1, Target::All, &message(0, MAX_MESSAGE_LEN + 1));
    assert!(matches!(too_large, Err(SendError::TooLarge { .. })));
}

#[test]
fn link_comes_up_within_one_second() {
    let mut net = Net::after(SECOND, 2, 1);
    assert!(net.knet(1).is_reachable(NodeId(2)));
    assert!(net.knet(2).is_reachable(NodeId(1)));
}

#[test]
fn unicast_reaches_only_its_target() {
    let mut net = Net::new(3, 1, || Suite::Clear);
    net.run(5 * SECOND);
    let payload = message(2, 100);
    net.send(1, Target::Node(NodeId(2)), &payload).unwrap();
    net.run(10 * MS);
    assert_eq!(net.delivered(2), [(NodeId(1), payload)]);
    assert!(net.delivered(1).is_empty());
    assert!(net.delivered(3).is_empty());
    let own = message(1, 100);
    net.send(1, Target::Node(NodeId(1)), &own).unwrap();
    assert_eq!(net.delivered(1), [(NodeId(1), own)]);
    // The receiver checks the target in the message, whoever it was sent to.
    net.send(1, Target::All, &message(2, 50)).unwrap();
    net.run(10 * MS);
    assert_eq!(net.delivered(2).len(), 1);
    assert!(net.delivered(3).is_empty());
    assert_eq!(net.knet(3).stats().drops.of(Discard::NotForUs), 1);
    let unknown = net.send(1, Target::Node(NodeId(9)), &message(9, 50));
    assert_eq!(unknown, Err(SendError::UnknownHost(NodeId(9))));
}

#[test]
fn sequence_numbers_wait_for_reachable_node() {
    let mut net = Net::new(2, 1, keyed);
    for _ in 0..10 {
        net.broadcast(1, 100);
    }
    assert_eq!(net.knet(1).stats().unreachable, 10);
    assert_eq!(net.knet(1).outbox.seq, 0);
    net.run(5 * SECOND);
    net.broadcast(1, 100);
    assert_eq!(net.knet(1).outbox.seq, 1);
}

#[test]
fn loss_and_reordering_never_duplicate_or_corrupt() {
    let mut net = Net::after(5 * SECOND, 3, 2);
    net.loss = 0.03;
    net.copies = 0.2;
    net.jitter = 20 * MS;
    for mode in MODES {
        for node in 1..=3 {
            net.knet(node).set_link_mode(mode);
        }
        let mut sent = Vec::new();
        for number in 0..300_u32 {
            let payload = numbered(number, 20 + number as usize * 37 % 9000);
            net.send(1, Target::All, &payload).unwrap();
            sent.push((NodeId(1), payload));
            net.run(5 * MS);
        }
        net.run(SECOND);
        for node in 2..=3 {
            let mut got = net.delivered(node);
            assert!(got.len() > 200, "{mode:?} {}", got.len());
            got.sort();
            let all = got.len();
            got.dedup();
            assert_eq!(got.len(), all, "{mode:?}");
            assert!(got.iter().all(|message| sent.contains(message)));
        }
    }
    assert!(net.knet(2).stats().drops.of(Discard::Duplicate) > 0);
}

#[test]
fn dead_link_is_abandoned_within_ping_timeout() {
    for mode in MODES {
        let mut net = Net::new(2, 2, keyed);
        for node in 1..=2 {
            net.knet(node).set_link_mode(mode);
        }
        net.run(20 * SECOND);
        net.forget_events();
        net.cut(1, 2, 0);
        net.run(1600 * MS);
        let down = first_link_down(LinkDownReason::NoPong);
        assert!(net.events(1).contains(&down), "{mode:?}");
        assert!(!net.events(1).iter().any(is_down));
        for _ in 0..20 {
            net.broadcast(1, 5000);
            net.run(MS);
        }
        assert_eq!(net.delivered(2).len(), 20, "{mode:?}");
        net.heal();
        net.run(10 * SECOND);
        assert!(net.knet(1).links().all(|link| link.usable));
    }
}

#[test]
fn rejected_send_abandons_link_immediately() {
    let mut net = Net::settled(2, 2);
    net.refuse(1, 0);
    net.broadcast(1, 100);
    net.run(MS);
    let down = first_link_down(LinkDownReason::SendFailed);
    assert!(net.events(1).contains(&down));
    assert!(net.carries(100, MS));
    assert!(!net.events(1).iter().any(is_down));
    net.heal();
    net.run(10 * SECOND);
    assert!(net.knet(1).links().all(|link| link.usable));
    assert_eq!(net.knet(1).links().next().unwrap().downs, 1);
}

#[test]
fn host_refusing_on_all_links_is_gone() {
    let mut net = Net::settled(3, 2);
    net.kill(2);
    net.closed.insert(2);
    net.send(1, Target::Node(NodeId(2)), &message(2, 100))
        .unwrap();
    net.run(300 * MS);
    assert!(net.events(1).contains(&Event::HostDown(NodeId(2))));
    assert!(net.knet(1).is_gone(NodeId(2)));
    // Without a word from the host, it may still answer.
    net.cut_all(1, 3);
    net.run(2 * SECOND);
    assert!(net.events(1).contains(&Event::HostDown(NodeId(3))));
    assert!(!net.knet(1).is_gone(NodeId(3)));
}

#[test]
fn forged_refusal_keeps_link_up() {
    let mut net = Net::settled(2, 2);
    net.closed.insert(2);
    net.send(1, Target::Node(NodeId(2)), &message(2, 100))
        .unwrap();
    net.closed.clear();
    net.run(2 * SECOND);
    assert_eq!(net.events(1), []);
    assert!(!net.knet(1).is_gone(NodeId(2)));
}

#[test]
fn host_without_links_goes_down_and_returns() {
    let mut net = Net::settled(2, 2);
    net.cut_all(1, 2);
    net.run(2 * SECOND);
    assert!(net.events(1).contains(&Event::HostDown(NodeId(2))));
    net.heal();
    net.run(5 * SECOND);
    assert!(net.events(1).contains(&Event::HostUp(NodeId(2))));
    assert!(net.carries(100, MS));
}

#[test]
fn process_pause_keeps_links_up() {
    let mut net = Net::settled(2, 2);
    let paused = net.pause(1);
    net.run(700 * MS);
    net.resume(1, paused);
    net.run(5 * SECOND);
    assert_eq!(net.events(1), []);
    assert_eq!(net.events(2), []);
    let paused = net.pause(1);
    net.run(10 * SECOND);
    net.resume(1, paused);
    net.run(MS);
    assert_eq!(net.events(1), []);
}

#[test]
fn mode_and_priority_select_links() {
    let mut net = Net::after(5 * SECOND, 2, 3);
    let links = |net: &mut Net| {
        for _ in 0..6 {
            net.broadcast(1, 100);
        }
        net.run(MS);
        net.take_data_links(1)
    };
    assert_eq!(links(&mut net), [0; 6]);
    let mut config = net::link_config();
    config.priority = 9;
    let now = net.now;
    net.knet(1).set_link(now, 2, config).unwrap();
    assert_eq!(links(&mut net), [2; 6]);
    net.knet(1).set_link_mode(LinkMode::RoundRobin);
    assert_eq!(links(&mut net), [0, 1, 2, 0, 1, 2]);
    net.knet(1).set_link_mode(LinkMode::Active);
    assert_eq!(links(&mut net), [0, 1, 2].repeat(6));
    assert_eq!(net.delivered(2).len(), 24);
}

#[test]
fn path_mtu_is_discovered_and_followed() {
    let mut net = Net::new(2, 1, keyed);
    net.path_mtu = 1400;
    net.run(20 * SECOND);
    let mtu = net.knet(1).links().next().unwrap().mtu;
    assert!((1392..=1400).contains(&mtu), "{mtu}");
    assert!(net.carries(60_000, 10 * MS));
    net.path_mtu = 1000;
    net.run(40 * SECOND);
    assert!(net.carries(60_000, 10 * MS));
    net.forget_events();
    net.path_mtu = 300;
    net.run(40 * SECOND);
    assert!(net.events(1).contains(&Event::HostDown(NodeId(2))));
    net.path_mtu = 9000;
    net.run(10 * SECOND);
    assert_eq!(net.knet(1).links().next().unwrap().mtu, 1500);
}

#[test]
fn restarted_node_is_accepted_immediately() {
    let mut net = Net::after(5 * SECOND, 2, 1);
    for _ in 0..100 {
        net.broadcast(2, 100);
        net.broadcast(1, 100);
    }
    net.run(100 * MS);
    net.forget_events();
    net.restart(2, keyed());
    net.run(3 * SECOND);
    for number in 0..100 {
        net.broadcast(2, 100 + number);
        net.broadcast(1, 100 + number);
    }
    net.run(100 * MS);
    assert_eq!(net.delivered(1).len(), 200);
    assert_eq!(net.delivered(2).len(), 200);
}

#[test]
fn links_come_up_on_both_sides_together() {
    let mut net = Net::new(2, 1, keyed);
    net.kill(2);
    net.run(300 * MS);
    net.restart(2, keyed());
    let mut up = [None; 2];
    while up.contains(&None) {
        net.run(MS);
        let now = net.now;
        for (node, at) in (1..).zip(&mut up) {
            let is_reachable = net.knet(node).is_reachable(NodeId(3 - node));
            *at = at.or(is_reachable.then_some(now));
        }
    }
    let [one, other] = up.map(|at| at.unwrap());
    let apart = one.max(other).duration_since(one.min(other));
    assert!(apart < 10 * MS, "{apart:?}");
}

#[test]
fn repeatedly_restarted_node_gets_links_quickly() {
    let mut net = Net::new(2, 1, keyed);
    let mut times = Vec::new();
    for _ in 0..4 {
        let start = net.now;
        while !(net.knet(1).is_reachable(NodeId(2)) && net.knet(2).is_reachable(NodeId(1))) {
            net.run(10 * MS);
        }
        times.push(net.now.duration_since(start));
        net.broadcast(2, 100);
        net.run(100 * MS);
        net.kill(2);
        while net.knet(1).is_reachable(NodeId(2)) {
            net.run(10 * MS);
        }
        net.restart(2, keyed());
    }
    assert!(times[3] <= times[0] + 200 * MS, "{times:?}");
}

#[test]
fn fragments_are_not_joined_across_restart() {
    let mut net = Net::after(5 * SECOND, 2, 1);
    let [old, new] = [1, 2].map(|number| {
        let mut bytes = message(0, 2000).to_vec();
        bytes[13..].fill(number);
        Bytes::from(bytes)
    });
    // Only the first half of the old message arrives, and only the second half of the new one.
    net.send(2, Target::All, &old).unwrap();
    assert_eq!(net.lose_all_but(0), 1);
    net.run(MS);
    net.restart(2, keyed());
    while !net.knet(2).is_reachable(NodeId(1)) {
        net.run(MS);
    }
    net.send(2, Target::All, &new).unwrap();
    assert_eq!(net.lose_all_but(1), 1);
    net.run(100 * MS);
    assert_eq!(net.delivered(1), []);
}

#[test]
fn idle_node_rarely_wakes_up() {
    let mut net = Net::after(10 * SECOND, 3, 2);
    net.timeouts = 0;
    net.run(60 * SECOND);
    // 80 pings per minute, and two runs of path MTU discovery.
    assert!(net.timeouts <= 3 * (80 + 4), "{}", net.timeouts);
}

#[test]
fn sequence_numbers_wrap_around() {
    let mut net = Net::new(2, 1, || Suite::Clear);
    net.run(5 * SECOND);
    let mut zero = 0;
    for number in 0..66_000_u32 {
        let (now, payload) = (net.now, numbered(number, 20));
        net.knet(1).send(now, Target::All, &payload).unwrap();
        zero += u32::from(net.knet(1).outbox.seq == 0);
        let mut pings = 0;
        while let Some(transmit) = net.knet(1).poll_transmit() {
            pings += usize::from(transmit.purpose == Purpose::Ping);
            let from = net::address(1, 0).ip();
            net.knet(2)
                .handle_datagram(now, transmit.path.remote, from, &transmit.datagram)
                .unwrap();
        }
        let forced = net.knet(1).outbox.seq.is_multiple_of(FORCED_PING_EVERY);
        assert_eq!(pings, usize::from(forced));
    }
    assert_eq!(zero, 0);
    assert_eq!(net.delivered(2).len(), 66_000);
}

#[test]
fn hosts_and_links_change_while_running() {
    let mut net = Net::after(5 * SECOND, 2, 1);
    net.forget_events();
    let now = net.now;
    let two: Addresses = (0..2).map(|link| (link, net::address(2, link))).collect();
    let one: Addresses = (0..2).map(|link| (link, net::address(1, link))).collect();
    let set = |net: &mut Net, node: u32, own: &Addresses, other: u32, its: &Addresses| {
        let (now, hosts) = (net.now, [(NodeId(other), its.clone())].into());
        net.knet(node).set_addresses(now, own, &hosts)
    };
    let refused = set(&mut net, 1, &one, 2, &two);
    assert!(matches!(refused, Err(ConfigError::UnknownLink { .. })));
    for (node, own, its) in [(1, &one, &two), (2, &two, &one)] {
        net.knet(node).set_link(now, 1, net::link_config()).unwrap();
        set(&mut net, node, own, 3 - node, its).unwrap();
    }
    net.run(5 * SECOND);
    assert_eq!(net.knet(1).links().filter(|link| link.usable).count(), 2);
    assert!(!net.events(1).iter().any(is_down));
    let now = net.now;
    net.knet(1)
        .set_addresses(now, &one, &BTreeMap::new())
        .unwrap();
    net.run(MS);
    assert_eq!(net.events(1).last(), Some(&Event::HostDown(NodeId(2))));
    let removed = |event: &&Event| {
        let reason = LinkDownReason::Removed;
        matches!(event, Event::LinkDown { reason: it, .. } if *it == reason)
    };
    assert_eq!(net.events(1).iter().filter(removed).count(), 2);
    assert!(!net.knet(1).is_reachable(NodeId(2)));
    let bad = set(&mut net, 1, &one, 70_000, &two);
    assert_eq!(bad, Err(ConfigError::NodeId(NodeId(70_000))));
    let mut config = net::link_config();
    let bad = net.knet(1).set_link(now, 8, config);
    assert_eq!(bad, Err(ConfigError::LinkNumber(8)));
    config.ping_interval = Duration::ZERO;
    let bad = net.knet(1).set_link(now, 1, config);
    assert_eq!(bad, Err(ConfigError::PingTimers(1)));
    let own = set(&mut net, 1, &one, 1, &two);
    assert_eq!(own, Err(ConfigError::Local(NodeId(1))));
}
