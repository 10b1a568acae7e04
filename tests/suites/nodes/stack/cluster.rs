//! The programs on three nodes. With another daemon in `PMXCFS_PEER_BIN`, also on mixed clusters.

use tests::expect::await_ok;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::corosync::Settings;
use tests::lab::daemon::{binary, peer_binary};
use tests::lab::needs;
use tests::or_skip;

use super::support::{check, compare, install, is_runnable, run};

pub(crate) const NODES: [usize; 3] = [1, 2, 3];

/// Runs a test on clusters with the other daemon on none, one and two of the nodes.
pub(crate) fn on_clusters(test: impl Fn(&mut Cluster)) {
    or_skip!(is_runnable(&needs::CLUSTER));
    let own = binary().unwrap();
    let peer = peer_binary();
    let mixes: [&[usize]; 3] = [&[], &[1], &[2, 3]];
    for peers in mixes {
        if peer.is_none() && !peers.is_empty() {
            return;
        }
        eprintln!("the other daemon on {peers:?}");
        let binaries = NODES.map(|id| match &peer {
            Some(peer) if peers.contains(&id) => peer.clone(),
            _ => own.clone(),
        });
        let mut cluster = Cluster::start_with(&Settings::new(NODES.len()), &binaries).unwrap();
        for host in cluster.lab.hosts() {
            install(host);
        }
        test(&mut cluster);
    }
}

/// Waits until every node knows what all nodes told in this round.
fn all_see(cluster: &Cluster, round: &str) {
    for host in cluster.lab.hosts() {
        run(host, "measure", &[round]);
    }
    let expected = format!("see-{round}");
    for host in cluster.lab.hosts() {
        await_ok(SYNC_DEADLINE, "the same view on each node", || {
            compare(&host.name(), &expected, &run(host, "see", &[]))
        });
    }
}

#[test]
fn nodes_see_status_of_each_other() {
    on_clusters(|cluster| {
        for host in cluster.lab.hosts() {
            run(host, "tell", &["1"]);
        }
        all_see(cluster, "1");
        for id in NODES {
            cluster.pmxcfs[id - 1].take().unwrap().stop().unwrap();
            cluster.start_pmxcfs(id, &[]).unwrap();
            cluster.await_in_sync().unwrap();
            // The others still know what the node told; itself it may have forgotten that.
            run(cluster.lab.host(id), "tell", &["2"]);
        }
        all_see(cluster, "2");
        cluster.await_equal().unwrap();
    });
}

#[test]
fn nodes_all_print_expected() {
    on_clusters(|cluster| {
        for host in cluster.lab.hosts() {
            for program in ["files", "locks", "status", "access", "guests"] {
                check(host, program, &[]);
            }
        }
        cluster.await_equal().unwrap();
    });
}
