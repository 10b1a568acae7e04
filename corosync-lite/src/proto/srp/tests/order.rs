//! Scripted messages and rotations of the token.

use std::time::Duration;

use bytes::Bytes;

use super::sim::Sim;
use super::{Srp, alone, drain, ms, ring_of, token};
use crate::proto::srp::ordering::SortQueue;
use crate::proto::srp::token::Rotation;
use crate::proto::srp::{Backpressure, Config, Delivery, Destination, Event, Lane, Output, Phase};
use crate::wire::srp::{NodeId, SeqNo, is_mcast};

fn is_message_from_1_to_2(from: NodeId, to: NodeId, datagram: &[u8]) -> bool {
    (from, to) == (NodeId(1), NodeId(2)) && is_mcast(datagram)
}

#[test]
fn idle_ring_is_quiet_until_needed() {
    let mut sim = ring_of(3, Config::default());
    let before = sim.sent;
    sim.run(ms(10_000)).unwrap();
    // One rotation and one merge detection per hold interval of 561 ms.
    assert!(sim.sent - before <= 18 * 5, "{}", sim.sent - before);
    for sender in [1, 2, 3] {
        sim.run(ms(3000)).unwrap();
        let delivered = sim.nodes[&NodeId(1)].delivered;
        sim.submit(NodeId(sender), 10).unwrap();
        sim.run(ms(3)).unwrap();
        assert_eq!(sim.nodes[&NodeId(1)].delivered, delivered + 1);
    }
}

#[test]
fn lone_writer_causes_few_rotations() {
    let mut sim = ring_of(3, Config::default());
    // The token does not overtake messages.
    sim.conditions.delay_us_max = 1;
    for sender in [1, 2, 3] {
        sim.submit(NodeId(sender), 10).unwrap();
        sim.run(ms(2)).unwrap();
        let (sent, delivered) = (sim.sent, sim.nodes[&NodeId(1)].delivered);
        for _ in 0..100 {
            sim.submit(NodeId(sender), 10).unwrap();
            sim.run(ms(1)).unwrap();
        }
        assert_eq!(sim.nodes[&NodeId(1)].delivered, delivered + 100);
        // Each message to two nodes, and the token to each after it.
        assert_eq!(sim.sent - sent, 100 * 2 + 100 * 3);
    }
}

#[test]
fn ring_without_announcements_circulates_token() {
    let config = Config {
        seqno_unchanged_const: 31,
        ..Config::default()
    };
    let mut sim = ring_of(3, config);
    sim.submit(NodeId(2), 10).unwrap();
    let sent = sim.sent;
    sim.run(ms(100)).unwrap();
    assert!(sim.sent - sent > 3 * 31, "{}", sim.sent - sent);
}

#[test]
fn lost_token_request_costs_little() {
    let mut sim = ring_of(3, Config::default());
    sim.filter = Some(|_, _, datagram| datagram.get(3) == Some(&5));
    for sender in [2, 3, 1] {
        sim.run(ms(50)).unwrap();
        let delivered = sim.nodes[&NodeId(1)].delivered;
        sim.submit(NodeId(sender), 10).unwrap();
        sim.run(ms(40)).unwrap();
        assert_eq!(sim.nodes[&NodeId(1)].delivered, delivered + 1, "{sender}");
    }
}

#[test]
fn isolated_node_with_held_token_delivers_nothing() {
    for (sender, pause) in [(1, 100), (2, 5), (3, 100)] {
        let mut sim = ring_of(3, Config::default());
        sim.submit(NodeId(sender), 10).unwrap();
        sim.run(ms(pause)).unwrap();
        sim.side.insert(NodeId(sender), 1);
        let delivered = sim.nodes[&NodeId(sender)].delivered;
        sim.submit(NodeId(sender), 10).unwrap();
        sim.run(ms(1000)).unwrap();
        assert_eq!(sim.nodes[&NodeId(sender)].delivered, delivered);
    }
}

/// A client may take a message that comes back as a sign that the ring had the one before.
#[test]
fn isolated_node_delivers_one_message_at_most() {
    for (sender, pause) in (1..=3).flat_map(|sender| (0..5).map(move |pause| (sender, pause))) {
        let (mut sim, sender) = (ring_of(3, Config::default()), NodeId(sender));
        sim.submit(sender, 10).unwrap();
        sim.run(ms(pause)).unwrap();
        sim.side.insert(sender, 1);
        sim.run(ms(1)).unwrap();
        let delivered = sim.nodes[&sender].delivered;
        for _ in 0..4 {
            sim.submit(sender, 10).unwrap();
            sim.run(Duration::from_micros(100)).unwrap();
        }
        let alone = sim.nodes[&sender].delivered - delivered;
        assert!(alone <= 1, "{sender:?} after {pause} ms: {alone}");
    }
}

#[test]
fn paused_node_with_old_token_delivers_nothing() {
    let mut sim = ring_of(3, Config::default());
    sim.stop(NodeId(2));
    sim.submit(NodeId(1), 10).unwrap();
    sim.run(ms(10_000)).unwrap();
    let now = sim.time();
    let node = sim.nodes.get_mut(&NodeId(2)).unwrap();
    let waiting = std::mem::take(&mut node.socket);
    let srp = node.srp.as_mut().unwrap();
    srp.mcast(now, Lane::Ordinary, "late".into()).unwrap();
    for datagram in waiting {
        srp.handle_datagram(now, &datagram).ok();
    }
    let is_late = |output: &Output| match output {
        Output::Event(Event::Deliver(delivered)) => delivered.frame == "late",
        _ => false,
    };
    assert!(!drain(srp).iter().any(is_late));
}

#[test]
fn lost_message_is_retransmitted_in_same_ring() {
    let mut sim = ring_of(3, Config::default());
    let rings = sim.stats(1).rings_installed;
    // Drops all ordinary messages from node 1 to node 2; retransmissions by node 3 arrive.
    sim.filter = Some(is_message_from_1_to_2);
    let before = sim.nodes[&NodeId(2)].delivered;
    for _ in 0..40 {
        sim.submit(NodeId(1), 100).unwrap();
    }
    sim.run(ms(3000)).unwrap();
    assert_eq!(sim.nodes[&NodeId(2)].delivered, before + 40);
    let stats = sim.stats(2);
    assert!(stats.requests > 0);
    assert_eq!(sim.stats(1).rings_installed, rings);
}

#[test]
fn repeat_retransmits_without_request() {
    let mut sim = ring_of(3, Config::default());
    sim.filter = Some(is_message_from_1_to_2);
    let before = sim.nodes[&NodeId(2)].delivered;
    let sent = sim.stats(1).messages_sent;
    sim.submit(NodeId(1), 100).unwrap();
    while sim.stats(1).messages_sent == sent {
        sim.run(Duration::from_micros(20)).unwrap();
    }
    sim.node(NodeId(3)).srp.as_mut().unwrap().repeat();
    sim.run(ms(2)).unwrap();
    assert_eq!(sim.nodes[&NodeId(2)].delivered, before + 1);
    assert_eq!(sim.stats(2).requests, 0);
    assert_eq!(sim.stats(3).messages_resent, 1);
    let repeated = |(_, id, event): &(u64, NodeId, Event)| match event {
        Event::Repeated => Some(*id),
        _ => None,
    };
    let repeated: Vec<_> = sim.journal.iter().filter_map(repeated).collect();
    assert_eq!(repeated, [NodeId(3)]);
}

#[test]
fn repeat_now_retransmits_only_gaps() {
    let mut sim = ring_of(3, Config::default());
    let repeat = |sim: &mut Sim| {
        sim.node(NodeId(3)).srp.as_mut().unwrap().repeat_now();
        sim.run(ms(2)).unwrap();
        sim.stats(3).messages_resent
    };
    sim.submit(NodeId(1), 100).unwrap();
    sim.run(ms(2)).unwrap();
    assert_eq!(repeat(&mut sim), 0);
    sim.filter = Some(is_message_from_1_to_2);
    let before = sim.nodes[&NodeId(2)].delivered;
    sim.submit(NodeId(1), 100).unwrap();
    // The token passes the node that lacks the message, then this one.
    let passed = sim.stats(3).tokens_accepted + 2;
    while sim.stats(3).tokens_accepted < passed {
        sim.run(Duration::from_micros(20)).unwrap();
    }
    assert_eq!(repeat(&mut sim), 1);
    assert_eq!(sim.nodes[&NodeId(2)].delivered, before + 1);
    assert_eq!(sim.stats(2).requests, 0);
}

#[test]
fn safe_delivery_waits_for_all_members() {
    let config = Config {
        delivery: Delivery::Safe,
        ..Config::default()
    };
    let mut sim = ring_of(3, config);
    sim.filter = Some(|_, to, datagram| to == NodeId(3) && datagram.get(3) == Some(&1));
    let before = sim.nodes[&NodeId(1)].delivered;
    sim.submit(NodeId(1), 1).unwrap();
    sim.run(ms(1000)).unwrap();
    assert_eq!(sim.nodes[&NodeId(1)].delivered, before);
    sim.filter = None;
    sim.run(ms(3000)).unwrap();
    assert_eq!(sim.nodes[&NodeId(1)].delivered, before + 1);
}

#[test]
fn sequence_numbers_wrap_within_ring() {
    let (mut srp, now) = alone(Config::default());
    drain(&mut srp);
    let start = SeqNo(u32::MAX - 20);
    srp.regular = SortQueue::starting_after(start);
    srp.rotation = Rotation::default();
    let ring = srp.ring();
    srp.sync_done(now, ring);
    let token = token(1, ring, u32::MAX - 3, start).encode();
    srp.rotation = Rotation::after(SeqNo(u32::MAX - 4), start);
    srp.handle_datagram(now, &token).unwrap();
    let mut delivered = Vec::new();
    for step in 0..60u8 {
        srp.mcast(now, Lane::Ordinary, Bytes::from(vec![step]))
            .unwrap();
        for _ in 0..2 {
            for output in drain(&mut srp) {
                match output {
                    Output::Transmit(transmit) if transmit.to == Destination::Node(NodeId(1)) => {
                        srp.handle_datagram(now, &transmit.datagram).unwrap();
                    }
                    Output::Event(Event::Deliver(message)) => delivered.push(message),
                    _ => {}
                }
            }
        }
    }
    assert!(delivered.len() > 50);
    for (index, message) in delivered.iter().enumerate() {
        let steps = u32::try_from(index).unwrap() + 1;
        assert_eq!(message.seq, start.plus(steps));
        assert_eq!(u32::from(message.frame[0]) + 1, steps);
    }
    assert!(
        srp.regular.len() < 30,
        "released across the wrap: {}",
        srp.regular.len()
    );
    assert_eq!(srp.phase(), Phase::Operational);
}

#[test]
fn full_queue_rejects_frames() {
    let config = Config {
        send_queue_len_max: 2,
        frame_len_max: 10,
        ..Config::default()
    };
    let (mut srp, now) = alone(config.clone());
    assert_eq!(srp.room(Lane::Ordinary), 2);
    let send = |srp: &mut Srp, len| srp.mcast(now, Lane::Ordinary, vec![0; len].into());
    let too_long = Backpressure::TooLong { len: 11, max: 10 };
    assert_eq!(send(&mut srp, 11), Err(too_long));
    send(&mut srp, 1).unwrap();
    send(&mut srp, 1).unwrap();
    assert_eq!(send(&mut srp, 0), Err(Backpressure::Full));
    srp.leave();
    assert_eq!(send(&mut srp, 0), Err(Backpressure::Stopped));
    assert_eq!(srp.poll_timeout(), None);
}
