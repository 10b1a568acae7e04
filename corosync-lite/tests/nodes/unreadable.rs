//! Tests that a node says why it drops datagrams, and that one which cannot read its peers stays out.

use corosync_lite::proto::node::Stored;

use crate::net::{Cluster, MS, Net, SECOND, payload};

/// Without encryption, so that datagrams can be changed on their way.
fn clear(corosync: &[u32]) -> Cluster {
    Cluster {
        corosync: corosync.to_vec(),
        ..Cluster::plain("knet", &[1, 2, 3])
    }
}

/// Whether this is a datagram with a message of the ring that is long enough to be compressed.
fn is_long_message(datagram: &[u8]) -> bool {
    datagram[1] == 0 && datagram.len() > 400
}

/// The others use a model of compression that node 3 does not know.
fn unknown_model(_: u32, to: u32, datagram: &mut [u8]) {
    if to == 3 && is_long_message(datagram) {
        datagram[8] = 99;
    }
}

/// The others send a kind of message that node 3 does not know.
fn unknown_kind(_: u32, to: u32, datagram: &mut [u8]) {
    if to == 3 && is_long_message(datagram) {
        datagram[17] = 99;
    }
}

#[test]
fn node_that_cannot_read_its_peers_stays_out() {
    for (tamper, why) in [
        (unknown_model as fn(u32, u32, &mut [u8]), "decompressed"),
        (unknown_kind, "format is unknown"),
    ] {
        for corosync in [&[][..], &[1, 2]] {
            let mut net = Net::formed(&clear(corosync));
            let sender = net.join(1, "group");
            net.tamper = Some(tamper);
            net.mcast(sender, &payload(1000, 1));
            let took = net.wait("exclusion", |net| net.is_ring(&[1, 2]) && net.is_ring(&[3]));
            assert!(took < 20 * SECOND, "{why}, {corosync:?}: {took:?}");
            assert!(net.logged(3, why) > 0);
            let ring = net.node(1).ring();
            net.run(40 * SECOND);
            assert_eq!(net.node(1).ring(), ring);
            net.tamper = None;
            net.wait_for_ring(&[1, 2, 3]);
        }
    }
}

#[test]
fn restart_ends_the_exclusion() {
    let cluster = clear(&[]);
    let mut net = Net::formed(&cluster);
    let sender = net.join(1, "group");
    net.tamper = Some(unknown_model);
    net.mcast(sender, &payload(1000, 1));
    net.wait_for_ring(&[3]);
    net.tamper = None;
    for id in [1, 2] {
        let stored = net.kill(id);
        net.boot(&cluster, id, stored);
    }
    let took = net.wait_for_ring(&[1, 2, 3]);
    assert!(took < 10 * SECOND, "{took:?}");
}

#[test]
fn unreadable_message_that_nobody_needs_excludes_nobody() {
    let mut net = Net::formed(&clear(&[]));
    let ring = net.node(3).ring();
    for seq in 0..30 {
        let mut datagram = vec![1, 0, 0, 1, 0, 0, 0, seq, 99, 0, 1, 1, 0, 0];
        datagram.extend(payload(100, 1));
        net.inject(1, 3, &datagram);
        net.run(200 * MS);
    }
    assert_eq!(net.node(3).statistics().dropped["compressed"], 30);
    assert_eq!(
        (net.node(3).ring(), net.logged(3, "cannot read")),
        (ring, 0)
    );
}

#[test]
fn unlisted_addresses_are_reported_once_each() {
    for cluster in [Cluster::knet(&[1, 2]), Cluster::plain("udpu", &[1, 2])] {
        let mut net = Net::formed(&cluster);
        for last in (100..200).flat_map(|last| [last; 3]) {
            net.inject(last, 1, &[0; 80]);
        }
        assert_eq!(net.logged(1, "from 10.0.0.100: the address is not in"), 1);
        assert_eq!(net.logged(1, "not in the node list"), 16);
    }
}

#[test]
fn other_key_is_reported() {
    let mut cluster = Cluster::knet(&[1, 2]);
    let mut net = Net::new(&cluster);
    net.kill(2);
    cluster.totem = cluster.totem.replace("first", "another");
    net.boot(&cluster, 2, Stored::default());
    net.run(60 * SECOND);
    assert_eq!(net.logged(1, "node 2 from 10.0.0.2: it has another key"), 1);
}
