//! Mixed clusters, in which another implementation of the daemon runs on one or two of three nodes.
//!
//! The tests only expect what the other implementation guarantees. It may fail with `EEXIST` when
//! it loses a race, it replaces a file in two steps, and it is not tested with files that are too
//! large or that grow without being written.

use std::fs;

use tests::files;
use tests::lab::cluster::Cluster;
use tests::lab::corosync::Settings;
use tests::lab::daemon::{binary, needed_peer};
use tests::lab::{available, needs};
use tests::or_skip;
use tests::sample::write_sample_tree;

use crate::faults::{apart_and_back, lose_corosync, lose_links, refuses_everything, start_later};
use crate::operations::{
    files_from_nothing, largest_file, operations_of, races, readers_see_whole_files,
    rewrites_set_the_time, too_large_files,
};
use crate::support::{Load, NODES, holds_on_all, settle};

/// The nodes that run the other implementation: the lowest one, or all but the lowest.
const PLACES: [&[usize]; 2] = [&[1], &[2, 3]];

/// Three nodes, some of which run the other implementation.
struct Mixed {
    cluster: Cluster,
    peers: &'static [usize],
}

impl Mixed {
    /// Runs a test on each kind of cluster. Does nothing if there is no other implementation.
    fn each(test: impl Fn(&mut Self)) {
        let peer = or_skip!(needed_peer());
        or_skip!(available(&needs::CLUSTER));
        for peers in PLACES {
            eprintln!("the other implementation on {peers:?}");
            let own = binary().unwrap();
            let choose = |id| if peers.contains(&id) { &peer } else { &own };
            let binaries = NODES.map(|id| choose(id).clone());
            let cluster = Cluster::start_with(&Settings::new(NODES.len()), &binaries).unwrap();
            let mut mixed = Self { cluster, peers };
            test(&mut mixed);
            for id in NODES {
                mixed.end(id);
            }
        }
    }

    fn is_own(&self, id: usize) -> bool {
        !self.peers.contains(&id)
    }

    fn own(&self) -> impl Iterator<Item = usize> {
        NODES.into_iter().filter(|id| self.is_own(*id))
    }

    /// Stops a daemon cleanly. The other implementation may have to be killed.
    fn end(&mut self, id: usize) {
        let ended = self.cluster.pmxcfs[id - 1].take().unwrap().stop();
        if self.is_own(id) {
            assert!(ended.unwrap().success(), "n{id}");
        }
    }

    fn load(&self) -> Load {
        Load::with_peers(&self.cluster, &NODES, self.peers)
    }
}

#[test]
fn mixed_cluster_keeps_one_tree() {
    Mixed::each(|mixed| {
        let cluster = &mixed.cluster;
        write_sample_tree(&cluster.path(mixed.peers[0], "")).unwrap();
        cluster.await_equal().unwrap();
        for id in NODES {
            operations_of(cluster, id);
            largest_file(cluster, id);
        }
        for id in mixed.own() {
            // Releases up to 0.1.3 leave the time as it is.
            rewrites_set_the_time(cluster, id);
            files_from_nothing(cluster, id);
            too_large_files(cluster, id);
        }
        cluster.await_equal().unwrap();
        races(cluster, mixed.peers);
        cluster.await_equal().unwrap();
        readers_see_whole_files(cluster, mixed.own().next().unwrap());
        settle(&mixed.cluster);
    });
}

#[test]
fn isolated_nodes_of_mixed_cluster_catch_up() {
    Mixed::each(|mixed| {
        let cluster = &mut mixed.cluster;
        fs::create_dir_all(cluster.path(3, "priv/lock")).unwrap();
        fs::create_dir(cluster.path(3, "d")).unwrap();
        files::replace(&cluster.path(3, "f"), b"before").unwrap();
        files::replace(&cluster.path(3, "deleted"), b"x").unwrap();
        cluster.await_equal().unwrap();
        for id in NODES {
            cluster.lab.isolate(id).unwrap();
            cluster.await_writable(id, false).unwrap();
            refuses_everything(cluster, id);
            let other = id % NODES.len() + 1;
            let name = format!("without-{id}");
            files::replace(&cluster.path(other, &name), b"text").unwrap();
            cluster.lab.heal().unwrap();
            cluster.await_in_sync().unwrap();
            holds_on_all(cluster, &name, b"text");
            cluster.await_equal().unwrap();
        }
        apart_and_back(cluster);
        all_at_once(mixed);
    });
}

/// Stops all daemons and starts them again. The other implementation needs an existing ring.
fn all_at_once(mixed: &mut Mixed) {
    for id in NODES {
        mixed.end(id);
    }
    for id in NODES {
        mixed.cluster.start_pmxcfs(id, &[]).unwrap();
    }
    settle(&mixed.cluster);
}

#[test]
fn cut_links_in_mixed_cluster_lose_nothing() {
    Mixed::each(|mixed| {
        let mut load = mixed.load();
        let cluster = &mut mixed.cluster;
        for id in NODES {
            load.during_loss_of(&[id], |progress| lose_links(cluster, id, progress));
            load.check(cluster);
        }
        settle(&mixed.cluster);
    });
}

#[test]
fn killed_daemons_in_mixed_cluster_lose_nothing() {
    Mixed::each(|mixed| {
        let mut load = mixed.load();
        for id in NODES {
            load.during(|progress| {
                mixed.cluster.pmxcfs[id - 1].take().unwrap().kill();
                start_later(&mut mixed.cluster, id, progress);
            });
            settle(&mixed.cluster);
            load.check(&mixed.cluster);
            load.during(|progress| {
                mixed.end(id);
                start_later(&mut mixed.cluster, id, progress);
            });
            settle(&mixed.cluster);
            load.check(&mixed.cluster);
        }
        for id in NODES {
            load.during_loss_of(&[id], |progress| {
                lose_corosync(&mut mixed.cluster, id, progress)
            });
            settle(&mixed.cluster);
            load.check(&mixed.cluster);
        }
    });
}

#[test]
fn lost_database_is_restored_from_other_implementation() {
    Mixed::each(|mixed| {
        write_sample_tree(&mixed.cluster.path(2, "")).unwrap();
        mixed.cluster.await_equal().unwrap();
        for id in NODES {
            mixed.end(id);
            let database = mixed.cluster.lab.host(id).database();
            for extension in ["db", "db-wal", "db-shm"] {
                // A clean shutdown leaves only the first file.
                drop(fs::remove_file(database.with_extension(extension)));
            }
            let other = id % NODES.len() + 1;
            let data = id.to_string();
            files::replace(&mixed.cluster.path(other, "meanwhile"), data.as_bytes()).unwrap();
            mixed.cluster.start_pmxcfs(id, &[]).unwrap();
            mixed.cluster.await_in_sync().unwrap();
            holds_on_all(&mixed.cluster, "meanwhile", data.as_bytes());
            mixed.cluster.await_equal().unwrap();
        }
    });
}
