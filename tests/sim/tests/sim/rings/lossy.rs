//! Tests that a node whose links lose packets becomes a member again, as it does with Corosync.

use sim::ring::{Cluster, Scenario};
use sim::rng::Rng;

use super::SECOND;

#[test]
fn lossy_node_returns_despite_short_timeouts() {
    for (seed, corosync) in (0..4).zip([&[][..], &[2]].into_iter().cycle()) {
        let mut cluster = Cluster::knet(3);
        (cluster.links, cluster.token_ms) = (1, 1000);
        cluster.totem.push_str("token_coefficient: 0\n");
        let mut net = Scenario::mixed(&cluster, corosync);
        net.cut(&[1], &[2, 3]);
        net.wait_for_ring(&[2, 3]);
        net.run(SECOND);
        net.heal();
        net.lose_around(1, 200, Rng::new(seed));
        let took = net.wait("the whole ring", |net| net.is_ring(&[1, 2, 3]));
        assert!(took < 20 * SECOND, "seed {seed}: {took:?}");
    }
}
