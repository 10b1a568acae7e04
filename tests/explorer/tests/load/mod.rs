//! Large clusters under load.

use clap::ValueEnum as _;
use explorer::{Burst, Load};

fn returns_to_normal_after_each_burst(nodes: usize) {
    let mut load = Load::new(nodes, 1);
    for burst in [None]
        .into_iter()
        .chain(Burst::value_variants().iter().copied().map(Some))
    {
        for tally in [load.run(burst, 15), load.run(None, 15)] {
            let blamed = tally.of("revoke") * usize::from(burst != Some(Burst::Hang));
            assert_eq!(
                [tally.failed, tally.of("switch"), blamed],
                [0; 3],
                "{burst:?}: {tally}"
            );
        }
        let after = load.run(None, 5);
        assert!(after.longest.as_secs() < 1, "{burst:?}: {after}");
        assert!(after.messages.keys().eq(&["change"]), "{burst:?}: {after}");
    }
}

#[test]
fn busy_cluster_returns_to_normal() {
    returns_to_normal_after_each_burst(16);
}

#[test]
fn changes_get_through_while_hosts_boot() {
    let mut load = Load::new(32, 1);
    load.run(None, 10);
    // The boots take 10 s.
    for tally in [load.run(Some(Burst::Boots), 15), load.run(None, 10)] {
        assert!(tally.failed == 0 && tally.longest.as_secs() < 8, "{tally}");
    }
}

#[test]
#[ignore = "takes minutes"]
fn busy_clusters_of_50_and_100_nodes_return_to_normal() {
    returns_to_normal_after_each_burst(50);
    returns_to_normal_after_each_burst(100);
}
