//! A reload that gives a member a new address.

use corosync_lite::proto::node::{Request, Service};
use corosync_lite::service::cfg;
use sim::ring::{Cluster, Scenario};

use super::SECOND;

/// A ring of so many nodes, which has been asked to load the returned file. In that, the last node has moved.
fn asked_to_move(nodes: u32) -> (Scenario, Cluster) {
    let mut cluster = Cluster::knet(nodes);
    let mut net = Scenario::formed(&cluster);
    let ring = net.node(1).ring();
    (cluster.version, cluster.moved) = (2, Some(nodes));
    let client = net.connect(1, Service::Cfg);
    net.request(1, client, Request::Cfg(cfg::Request::Reload));
    net.wait("reload", |net| {
        (1..=nodes).all(|id| net.observed(id).reloads == 1)
    });
    (1..=nodes).for_each(|id| net.reload(&cluster, id));
    net.run(10 * SECOND);
    assert!((1..=nodes).all(|id| version(&net, id) == 1));
    assert_eq!(net.node(nodes).ring(), ring);
    (net, cluster)
}

fn version(net: &Scenario, id: u32) -> u64 {
    net.node(id).config().totem.config_version
}

#[test]
fn new_address_is_applied_when_its_node_has_left() {
    for nodes in [2, 3] {
        let (mut net, cluster) = asked_to_move(nodes);
        net.kill(nodes);
        for id in 1..nodes {
            net.wait("reload", |net| net.observed(id).reloads == 1);
        }
        (1..nodes).for_each(|id| net.reload(&cluster, id));
        assert!((1..nodes).all(|id| version(&net, id) == 2));
    }
}

#[test]
fn node_that_is_cut_off_keeps_the_addresses_of_the_ring() {
    let (mut net, _) = asked_to_move(3);
    net.cut(&[1], &[2, 3]);
    net.wait_for_ring(&[1]);
    net.wait_for_ring(&[2, 3]);
    net.heal();
    net.wait_for_ring(&[1, 2, 3]);
    assert!((1..=3).all(|id| net.observed(id).reloads == 0));
}
