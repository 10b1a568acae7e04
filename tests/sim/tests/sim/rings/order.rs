//! Compares the order of a node's messages after a new membership with a capture of a Corosync
//! ring.

use std::collections::BTreeMap;

use bytes::Bytes;
use corosync_client::testing::vectors::{text, unhex};
use corosync_lite::proto::pg::Assembler;
use corosync_lite::proto::srp::Lane;
use corosync_lite::wire::pg::{Group, Message as Packed};
use corosync_lite::wire::srp::{ENCAPSULATED_NOT, Message, NodeId, RingId};
use sim::ring::{Cluster, Scenario, options::Transport};

use super::SECOND;

/// Messages of one sender by ring, as (sent to the `Sync` group, ID).
fn sent(datagrams: impl Iterator<Item = Bytes>, by: u32) -> BTreeMap<u64, Vec<(bool, u32)>> {
    let mut frames: BTreeMap<(u64, u32), (RingId, Bytes)> = BTreeMap::new();
    for datagram in datagrams {
        if let Ok(Message::Mcast(mcast)) = Message::decode(&datagram)
            && mcast.header.encapsulated == ENCAPSULATED_NOT
            && mcast.header.node == NodeId(by)
        {
            frames.insert((mcast.ring.seq, mcast.seq.0), (mcast.ring, mcast.body));
        }
    }
    let mut sent: BTreeMap<u64, Vec<(bool, u32)>> = BTreeMap::new();
    let mut assembler = Assembler::default();
    for (ring, frame) in frames.values() {
        let messages = assembler
            .handle_frame(Lane::Sync, NodeId(by), frame)
            .unwrap();
        for message in messages {
            let packed = Packed::decode(&message).unwrap();
            let id = u32::from_le_bytes(packed.body[..4].try_into().unwrap());
            let is_sync = packed.groups == [Group::Sync];
            sent.entry(ring.seq).or_default().push((is_sync, id));
        }
    }
    sent
}

fn captured(name: &str, by: u32) -> BTreeMap<u64, Vec<(bool, u32)>> {
    let text = text(&format!("totem/{name}.txt"));
    let datagrams = text
        .lines()
        .map(|line| unhex(line.split(' ').nth(3).unwrap()).into());
    sent(datagrams, by)
}

#[test]
fn synchronization_matches_captured_ring() {
    let (barrier, build) = ((true, 0), (true, 1));
    let expected = [
        build,
        (false, 0),
        barrier,
        (false, 0x2_0005),
        barrier,
        barrier,
        (false, 0x5_0000),
        (false, 0x5_0000),
        barrier,
    ];
    let captured = captured("srp-form-node1", 1);
    let last = captured.values().next_back().unwrap();
    assert_eq!(last[..9], expected);

    let mut net = Scenario::new(&Cluster::plain(Transport::Udpu, 3));
    let record = net.record();
    net.wait_for_ring(&[1, 2, 3]);
    net.run(SECOND);
    let record: Vec<_> = record.try_iter().collect();
    for id in [1, 2, 3] {
        let sent = sent(record.iter().cloned(), id);
        let last = sent.values().next_back().unwrap();
        assert_eq!(last[..9], expected, "node {id}");
    }
}
