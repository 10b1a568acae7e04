//! Tests that a node says why it drops datagrams, and that one which cannot read its peers stays out.

use sim::ring::{Cluster, Scenario, options::Transport};

use super::{MS, SECOND, payload};

/// Without encryption, so that datagrams can be changed on their way.
fn clear() -> Cluster {
    Cluster::plain(Transport::Knet, 3)
}

/// Offset of the model of compression in a datagram.
const MODEL: usize = 8;
/// Offset of the kind of message.
const KIND: usize = 17;

/// Node 3 gets a value that it does not know at this offset, in all messages of the ring that are
/// long enough to be compressed.
fn tamper(net: &mut Scenario, offset: usize) {
    net.filter(move |to, _, datagram| {
        if to == 3 && datagram[1] == 0 && datagram.len() > 400 {
            let mut bytes = datagram.to_vec();
            bytes[offset] = 99;
            *datagram = bytes.into();
        }
        true
    });
}

#[test]
fn node_that_cannot_read_its_peers_stays_out() {
    for (offset, why) in [(MODEL, "decompressed"), (KIND, "format is unknown")] {
        for corosync in [&[][..], &[1, 2]] {
            let mut net = Scenario::mixed(&clear(), corosync);
            let sender = net.join(1);
            tamper(&mut net, offset);
            net.mcast(sender, &payload(1000, 1));
            // Corosync tries again and again to take in a node that hears one of its members.
            let took = net.wait("exclusion", |net| {
                net.is_ring(&[1, 2]) && net.is_ring(&[3]) && net.observed(3).logged(why) == 2
            });
            assert!(took < 20 * SECOND, "{why}, {corosync:?}: {took:?}");
            let ring = net.node(1).ring();
            net.run(40 * SECOND);
            assert_eq!(net.node(1).ring(), ring);
            net.remove_filter();
            net.wait_for_ring(&[1, 2, 3]);
        }
    }
}

#[test]
fn restart_ends_the_exclusion() {
    let cluster = clear();
    let mut net = Scenario::formed(&cluster);
    let sender = net.join(1);
    tamper(&mut net, MODEL);
    net.mcast(sender, &payload(1000, 1));
    net.wait_for_ring(&[3]);
    net.remove_filter();
    for id in [1, 2] {
        net.kill(id);
        net.boot(&cluster, id);
    }
    let took = net.wait_for_ring(&[1, 2, 3]);
    assert!(took < 10 * SECOND, "{took:?}");
}

#[test]
fn unreadable_message_that_nobody_needs_excludes_nobody() {
    let mut net = Scenario::formed(&clear());
    let ring = net.node(3).ring();
    for seq in 0..30 {
        let mut datagram = vec![1, 0, 0, 1, 0, 0, 0, seq, 99, 0, 1, 1, 0, 0];
        datagram.extend(payload(100, 1));
        net.inject(1, 3, &datagram);
        net.run(200 * MS);
    }
    assert_eq!(net.node(3).statistics().dropped["compressed"], 30);
    assert_eq!(
        (net.node(3).ring(), net.observed(3).logged("cannot read")),
        (ring, 0)
    );
}

#[test]
fn unlisted_addresses_are_reported_once_each() {
    for cluster in [Cluster::knet(2), Cluster::plain(Transport::Udpu, 2)] {
        let mut net = Scenario::formed(&cluster);
        for last in (100..200).flat_map(|last| [last; 3]) {
            net.inject(last, 1, &[0; 80]);
        }
        assert_eq!(
            net.observed(1)
                .logged("from 10.0.0.100: the address is not in"),
            1
        );
        assert_eq!(net.observed(1).logged("not in the node list"), 16);
    }
}

#[test]
fn other_key_is_reported() {
    let mut cluster = Cluster::knet(2);
    let mut net = Scenario::new(&cluster);
    net.kill_and_forget(2);
    cluster.key = 2;
    net.boot(&cluster, 2);
    net.run(60 * SECOND);
    assert_eq!(
        net.observed(1)
            .logged("node 2 from 10.0.0.2: it has another key"),
        1
    );
}
