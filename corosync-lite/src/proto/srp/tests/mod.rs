//! Tests of the ring protocol: scripted steps, captured rings, and a simulated network.

mod checker;
mod hostile;
mod membership;
mod order;
mod outsiders;
mod replay;
mod sim;
mod simulated;

use std::time::{Duration, Instant};

use bytes::Bytes;

use self::sim::Sim;
use super::{Config, Destination, Event, Output, Phase, Srp};
use crate::wire::srp::{Header, MembJoin, NodeId, OrfToken, RingId, SeqNo};

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// A stable ring.
fn ring_of(node_count: u32, config: Config) -> Sim {
    let mut sim = Sim::new(7, node_count, config);
    for id in sim.ids() {
        sim.start(id).unwrap();
    }
    sim.run(ms(20_000)).unwrap();
    assert!(sim.is_whole(), "{}", sim.status());
    sim
}

/// Time and members of a node's regular configurations since then.
fn configurations(sim: &Sim, node: u32, since: u64) -> Vec<(u64, Vec<u32>)> {
    let regular = |(at, id, event): &(u64, NodeId, Event)| match event {
        Event::Regular { members, .. } if *id == NodeId(node) && *at >= since => {
            Some((*at - since, members.iter().map(|member| member.0).collect()))
        }
        _ => None,
    };
    sim.journal.iter().filter_map(regular).collect()
}

fn ring(rep: u32, seq: u64) -> RingId {
    RingId {
        rep: NodeId(rep),
        seq,
    }
}

fn join(from: u32, proc: &[u32], failed: &[u32], ring_seq: u64) -> Bytes {
    let join = MembJoin {
        header: Header::new(NodeId(from), NodeId::NONE),
        system_from: NodeId(from),
        proc: proc.iter().copied().map(NodeId).collect(),
        failed: failed.iter().copied().map(NodeId).collect(),
        ring_seq,
    };
    join.encode()
}

/// A token for node 1; all have received the messages up to `seq`.
pub(super) fn token(from: u32, ring: RingId, token_seq: u32, seq: SeqNo) -> OrfToken {
    OrfToken {
        header: Header::new(NodeId(from), NodeId(1)),
        seq,
        token_seq: SeqNo(token_seq),
        aru: seq,
        aru_addr: NodeId::NONE,
        ring,
        backlog: 0,
        fcc: 0,
        retrans_flg: 0,
        rtr: Vec::new(),
    }
}

fn drain(srp: &mut Srp) -> Vec<Output> {
    std::iter::from_fn(|| srp.poll_output()).collect()
}

/// Drains the outputs of node 1, and returns the datagrams that it sends to itself.
fn to_itself(srp: &mut Srp) -> Vec<Bytes> {
    let own = |output| match output {
        Output::Transmit(it) if it.to == Destination::Node(NodeId(1)) => Some(it.datagram),
        _ => None,
    };
    drain(srp).into_iter().filter_map(own).collect()
}

/// A single node with its ring installed.
fn alone(config: Config) -> (Srp, Instant) {
    let now = crate::clock::now();
    let mut srp = Srp::new(config, NodeId(1), 0, 0);
    srp.start(now);
    while srp.phase() != Phase::Operational {
        for datagram in to_itself(&mut srp) {
            srp.handle_datagram(now, &datagram).unwrap();
        }
    }
    (srp, now)
}
