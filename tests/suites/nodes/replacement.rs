//! One implementation of the daemon takes the place of another, with the files that it left.

use std::path::{Path, PathBuf};

use tests::files;
use tests::lab::cluster::Cluster;
use tests::lab::compare::{Rows, Tree, equal, read_database, read_tree};
use tests::lab::daemon::{Pmxcfs, binary, needed_peer};
use tests::lab::{Host, Lab, available, needs};
use tests::or_skip;
use tests::sample::write_sample_tree;

use crate::support::{Load, NODES};

/// What a stopped daemon left.
struct Left {
    tree: Tree,
    rows: Rows,
}

impl Left {
    /// Stops a daemon and reads what it left.
    fn stop(host: &Host, daemon: Pmxcfs) -> Self {
        let tree = read_tree(daemon.root()).unwrap();
        daemon.stop().unwrap();
        let rows = rows(host);
        Self { tree, rows }
    }

    /// Checks that another daemon found the same.
    fn assert_found(self, host: &Host, daemon: &Pmxcfs) {
        let tree = read_tree(daemon.root()).unwrap();
        equal(vec![("before".into(), self.tree), ("after".into(), tree)]).unwrap();
        equal(vec![
            ("before".into(), self.rows),
            ("after".into(), rows(host)),
        ])
        .unwrap();
    }
}

fn rows(host: &Host) -> Rows {
    read_database(&host.database()).unwrap()
}

#[test]
fn database_works_with_both_implementations() {
    let peer = or_skip!(needed_peer());
    or_skip!(available(&needs::MOUNTS));
    let own = binary().unwrap();
    for [first, second] in [[&own, &peer], [&peer, &own]] {
        let lab = Lab::new(1).unwrap();
        let host = lab.host(1);
        let mut daemon = Pmxcfs::start_binary(host, first, &["-l"]).unwrap();
        write_sample_tree(daemon.root()).unwrap();
        // An older daemon makes no ID, so the next one would add that.
        if !daemon.path("cluster-id").exists() {
            files::replace(&daemon.path("cluster-id"), b"qmu7vwq2pixxzuhlqjh4\n").unwrap();
        }
        for next in [second, first, second] {
            let left = Left::stop(host, daemon);
            daemon = Pmxcfs::start_binary(host, next, &["-l"]).unwrap();
            left.assert_found(host, &daemon);
            change(&daemon);
        }
        daemon.stop().unwrap();
    }
}

/// Creates, changes, renames and deletes something.
fn change(daemon: &Pmxcfs) {
    let at = |name: &str| daemon.path(name);
    files::replace(&at("new"), b"one").unwrap();
    files::replace(&at("new"), b"three").unwrap();
    std::fs::rename(at("new"), at("renamed")).unwrap();
    std::fs::create_dir(at("empty")).unwrap();
    std::fs::remove_dir(at("empty")).unwrap();
}

#[test]
fn daemons_replaced_under_load_lose_nothing() {
    let peer = or_skip!(needed_peer());
    or_skip!(available(&needs::CLUSTER));
    let own = binary().unwrap();
    let mut cluster = Cluster::start(NODES.len()).unwrap();
    write_sample_tree(&cluster.path(1, "")).unwrap();
    let mut load = Load::with_peers(&cluster, &NODES, &NODES);
    for next in [&peer, &own] {
        for id in NODES {
            load.during(|progress| {
                replace(&mut cluster, id, next);
                progress.await_more(20).unwrap();
            });
            cluster.await_in_sync().unwrap();
            load.check(&cluster);
        }
    }
    cluster.stop().unwrap();
}

/// Replaces the daemon of a node. The C daemon may have to be killed when it stops under load.
fn replace(cluster: &mut Cluster, id: usize, next: &Path) {
    drop(cluster.pmxcfs[id - 1].take().unwrap().stop());
    cluster.binaries[id - 1] = PathBuf::from(next);
    cluster.start_pmxcfs(id, &[]).unwrap();
    cluster.await_writable(id, true).unwrap();
}
