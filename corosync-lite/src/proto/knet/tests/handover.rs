//! Paths that a reload drops, between two nodes.

use std::net::SocketAddr;

use super::super::*;
use super::net::{Net, address, link_config};
use super::{MS, SECOND};

/// Lets a node list only these links. Node 2 is at the host number `at`.
fn list(net: &mut Net, node: u32, links: &[u8], at: u32) {
    let addresses = |id| {
        let host = if id == 2 { at } else { id };
        links
            .iter()
            .map(|link| (*link, address(host, *link)))
            .collect()
    };
    let (now, hosts) = (net.now, [(NodeId(3 - node), addresses(3 - node))].into());
    net.knet(node)
        .set_addresses(now, &addresses(node), &hosts)
        .unwrap();
}

fn open(net: &mut Net, node: u32) -> Vec<SocketAddr> {
    net.knet(node)
        .paths()
        .map(|(_, path)| path.remote)
        .collect()
}

fn count(net: &mut Net, is_wanted: fn(&Event) -> bool) -> usize {
    net.events(1).iter().filter(|it| is_wanted(it)).count()
}

#[test]
fn old_address_stays_until_the_new_one_answers() {
    // Without a salt, the pings of two paths differ only by their mark.
    let mut net = Net::new(2, 1, || suite::Suite::Clear);
    net.run(5 * SECOND);
    for wrong in 20..30 {
        list(&mut net, 1, &[0], wrong);
        net.run(15 * SECOND);
        assert_eq!(open(&mut net, 1), [address(2, 0), address(wrong, 0)]);
    }
    assert_eq!(
        count(&mut net, |it| matches!(it, Event::PathKept { .. })),
        1
    );
    assert_eq!(net.knet(1).links().next().unwrap().remote, address(2, 0));
    list(&mut net, 2, &[0], 29);
    for len in 100..400 {
        assert!(
            net.carries(len, 10 * MS),
            "no message is lost in the handover"
        );
    }
    assert_eq!(open(&mut net, 1), [address(29, 0)]);
    assert_eq!(open(&mut net, 2), [address(1, 0)]);
    assert_eq!(
        count(&mut net, |it| matches!(it, Event::LinkDown { .. })),
        0
    );
}

#[test]
fn dropped_link_stays_if_the_other_has_just_failed() {
    let mut net = Net::settled(2, 2);
    net.cut(1, 2, 1);
    (1..=2).for_each(|node| list(&mut net, node, &[1], 2));
    net.run(20 * SECOND);
    assert!(net.carries(100, 10 * MS));
    net.heal();
    net.run(6 * SECOND);
    assert_eq!(open(&mut net, 1), [address(2, 1)]);
}

#[test]
fn nodes_that_drop_different_links_keep_both() {
    let mut net = Net::settled(2, 2);
    list(&mut net, 1, &[0], 2);
    list(&mut net, 2, &[1], 2);
    net.run(20 * SECOND);
    assert!(net.carries(100, 10 * MS));
    list(&mut net, 2, &[0], 2);
    net.run(3 * SECOND);
    assert_eq!(open(&mut net, 1), [address(2, 0)]);
    assert_eq!(open(&mut net, 2), [address(1, 0)]);
}

#[test]
fn closed_port_of_a_new_path_is_no_dead_daemon() {
    for (links, at) in [(&[0][..], 22), (&[0, 1], 2)] {
        let mut net = Net::settled(2, 1);
        let now = net.now;
        net.knet(1).set_link(now, 1, link_config()).unwrap();
        list(&mut net, 1, links, at);
        let (host, path) = net.knet(1).paths().last().unwrap();
        let (purpose, datagram) = (Purpose::Ping, Bytes::new());
        let sent = Transmit {
            host,
            path,
            purpose,
            datagram,
        };
        net.cut_all(1, 2);
        net.knet(1)
            .handle_send_failure(now, &sent, SendFailure::Refused);
        net.run(5 * SECOND);
        assert!(!net.knet(1).is_reachable(host) && !net.knet(1).is_gone(host));
    }
}
