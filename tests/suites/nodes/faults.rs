//! Nodes and links that fail under load.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::ensure;
use nix::errno::Errno;
use serde_json::Value;
use tests::expect::await_ok;
use tests::files;
use tests::lab::LINKS;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::compare::read_database;
use tests::lab::corosync::Settings;
use tests::lab::daemon::binary;
use tests::lab::quorum::QuorumView;
use tests::or_skip;
use tests::writers::Progress;

use crate::support::{
    Load, NODES, gone_on_all, holds_on_all, log, settle, three_nodes, three_nodes_with,
};

#[test]
fn isolated_node_is_completely_read_only() {
    let mut cluster = or_skip!(three_nodes());
    fs::create_dir_all(cluster.path(3, "priv/lock")).unwrap();
    fs::create_dir(cluster.path(3, "d")).unwrap();
    // All versions of this file are checked below, so none may be published half written.
    files::unshared(|| files::replace(&cluster.path(3, "f"), b"before")).unwrap();
    files::replace(&cluster.path(3, "deleted"), b"x").unwrap();
    cluster.await_equal().unwrap();

    cluster.lab.isolate(3).unwrap();
    cluster.await_writable(3, false).unwrap();
    refuses_everything(&cluster, 3);
    cluster.await_online(1, 2).unwrap();
    files::unshared(|| files::replace(&cluster.path(1, "f"), b"after")).unwrap();
    fs::remove_file(cluster.path(2, "deleted")).unwrap();
    fs::remove_dir(cluster.path(2, "d")).unwrap();
    assert_eq!(fs::read(cluster.path(3, "f")).unwrap(), b"before");

    cluster.lab.heal().unwrap();
    cluster.await_in_sync().unwrap();
    for gone in ["deleted", "d"] {
        gone_on_all(&cluster, gone);
    }
    holds_on_all(&cluster, "f", b"after");
    assert_eq!(
        versions(&cluster, 1, "f"),
        [["n3", "root", "6"], ["n1", "root", "5"]]
    );
    assert_eq!(
        versions(&cluster, 3, "f"),
        [["n3", "root", "6"], ["n1", "root", "5"]]
    );
    assert_eq!(mode(&cluster, 3, "f"), 0o640);
    cluster.await_equal().unwrap();

    apart_and_back(&mut cluster);
    cold_start(&mut cluster);
    cluster.stop().unwrap();
}

/// Node, user and size of each version of a file, according to a node's history.
fn versions(cluster: &Cluster, id: usize, path: &str) -> Vec<[String; 3]> {
    let binary = binary().unwrap();
    let command = format!("{} history {path}", binary.display());
    let list = cluster.lab.host(id).run(&command);
    let lines = list.lines().skip(1);
    let columns = lines.map(|line| line.split("  ").filter(|text| !text.is_empty()).collect());
    let chosen = |columns: Vec<&str>| [2, 3, 5].map(|at| columns[at].trim().to_owned());
    columns.map(chosen).collect()
}

fn mode(cluster: &Cluster, id: usize, path: &str) -> u32 {
    let meta = fs::symlink_metadata(cluster.path(id, path)).unwrap();
    meta.mode() & 0o7777
}

pub(crate) fn refuses_everything(cluster: &Cluster, id: usize) {
    let modes = [
        ("", 0o755),
        ("f", 0o440),
        ("d", 0o555),
        ("priv", 0o500),
        ("priv/lock", 0o500),
        ("local", 0o555),
        (".members", 0o440),
    ];
    // The kernel's cached modes are invalidated shortly after the change.
    await_ok(SYNC_DEADLINE, "the modes of a read-only node", || {
        for (path, expected) in modes {
            let mode = mode(cluster, id, path);
            ensure!(mode == expected, "mode of '{path}': {mode:o}");
        }
        Ok(())
    });
    let members = fs::read_to_string(cluster.path(id, ".members")).unwrap();
    let members: Value = serde_json::from_str(&members).unwrap();
    assert_eq!(members["cluster"]["quorate"], 0, "{members}");

    let at = |path: &str| cluster.path(id, path);
    let changes = [
        ("create", files::create_new(&at("new"))),
        ("replace", files::replace(&at("f"), b"lost")),
        ("append", files::append(&at("f"), b"lost")),
        ("truncate", files::truncate(&at("f"), 1)),
        ("mkdir", fs::create_dir(at("new"))),
        ("rmdir", fs::remove_dir(at("d"))),
        ("unlink", fs::remove_file(at("f"))),
        ("rename", fs::rename(at("f"), at("g"))),
        ("rename onto", fs::rename(at("deleted"), at("f"))),
        ("utime", files::set_time(&at("f"), 1)),
        ("lock", fs::create_dir(at("priv/lock/x"))),
    ];
    for (what, outcome) in changes {
        assert_eq!(files::errno(outcome), Errno::EACCES, "{what}");
    }
    assert_eq!(fs::read(at("f")).unwrap(), b"before");
}

pub(crate) fn apart_and_back(cluster: &mut Cluster) {
    cluster.lab.partition(&[&[1], &[2], &[3]]).unwrap();
    for id in NODES {
        cluster.await_writable(id, false).unwrap();
    }
    cluster.lab.heal().unwrap();
    settle(cluster);
}

fn cold_start(cluster: &mut Cluster) {
    // Only what is synced survives a power cut.
    let file = fs::File::open(cluster.path(1, "f")).unwrap();
    file.sync_all().unwrap();
    drop(file);
    let before = read_database(&cluster.lab.host(1).database()).unwrap();
    for id in NODES {
        cluster.power_off(id);
    }
    for id in NODES {
        cluster.start_node(id).unwrap();
    }
    for id in NODES {
        cluster.await_online(id, 3).unwrap();
    }
    cluster.await_equal().unwrap();
    let after = read_database(&cluster.lab.host(1).database()).unwrap();
    assert_eq!(before, after, "a start changes nothing");
    cluster.await_in_sync().unwrap();
}

/// Starts a node's pmxcfs once the others have gone on without it.
pub(crate) fn start_later(cluster: &mut Cluster, id: usize, progress: &Progress) {
    progress.await_more(20).unwrap();
    cluster.start_pmxcfs(id, &[]).unwrap();
    cluster.await_writable(id, true).unwrap();
}

/// Kills a node's Corosync, and starts it once the others have gone on.
pub(crate) fn lose_corosync(cluster: &mut Cluster, id: usize, progress: &Progress) {
    drop(cluster.corosync[id - 1].take());
    cluster.await_writable(id, false).unwrap();
    progress.await_more(20).unwrap();
    cluster.start_corosync(id).unwrap();
    cluster.await_writable(id, true).unwrap();
}

/// Isolates a node until the others have gone on.
pub(crate) fn lose_links(cluster: &mut Cluster, id: usize, progress: &Progress) {
    cluster.lab.isolate(id).unwrap();
    cluster.await_writable(id, false).unwrap();
    progress.await_more(20).unwrap();
    cluster.lab.heal().unwrap();
    cluster.await_writable(id, true).unwrap();
}

#[test]
fn killed_daemons_lose_no_acknowledged_change() {
    let mut cluster = or_skip!(three_nodes());
    let mut load = Load::new(&cluster, &NODES);
    for id in NODES {
        load.during(|progress| {
            cluster.pmxcfs[id - 1].take().unwrap().kill();
            start_later(&mut cluster, id, progress);
        });
        load.check(&cluster);
    }
    for id in NODES {
        load.during(|progress| lose_corosync(&mut cluster, id, progress));
        cluster.await_in_sync().unwrap();
        load.check(&cluster);
    }
}

#[test]
fn cut_links_lose_no_acknowledged_change() {
    let mut cluster = or_skip!(three_nodes());
    let mut load = Load::new(&cluster, &NODES);
    for id in NODES {
        load.during(|progress| lose_links(&mut cluster, id, progress));
        load.check(&cluster);
    }
    load.during(|_| {
        for id in NODES {
            cluster.lab.flap(id, 0, 5).unwrap();
            cluster.lab.flap(id, 1, 5).unwrap();
        }
        // Isolate a node for moments shorter and longer than the token timeout.
        for _ in 0..10 {
            cluster.lab.isolate(2).unwrap();
            cluster.lab.heal().unwrap();
        }
        cluster.lab.lose_around(1, 20).unwrap();
        cluster.await_online(3, 3).unwrap();
        cluster.lab.heal().unwrap();
    });
    cluster.await_in_sync().unwrap();
    load.check(&cluster);
}

/// If one of two links fails, no node leaves and all continue to write.
#[test]
fn cluster_survives_loss_of_one_link() {
    // With the default settings, Corosync detects a dead link only just before the token timeout.
    let mut settings = Settings::new(3);
    settings.token = Duration::from_secs(5);
    let cluster = or_skip!(three_nodes_with(&settings));
    let changes = || -> usize {
        let logs = NODES.map(|id| log(&cluster, id)).concat();
        logs.matches("members of the group changed").count()
    };
    let before = changes();
    let mut load = Load::new(&cluster, &NODES);
    load.during(|progress| {
        for link in 0..LINKS {
            cluster.lab.set_cable(2, link, false).unwrap();
            progress.await_more(300).unwrap();
            for id in NODES {
                let state = QuorumView::of(cluster.lab.host(id)).unwrap();
                assert!(state.quorate && state.total == 3, "n{id}: {state:?}");
                cluster.await_writable(id, true).unwrap();
            }
            cluster.lab.set_cable(2, link, true).unwrap();
            await_connected(&cluster, link);
        }
    });
    assert_eq!(changes(), before, "a node left");
    load.check(&cluster);
}

/// Waits until node 2 reaches the other nodes over a link again.
fn await_connected(cluster: &Cluster, link: usize) {
    let host = cluster.lab.host(2);
    await_ok(SYNC_DEADLINE, "a link that is back", || {
        let text = host.sh_ok(&format!(
            "corosync-cmapctl -m stats | grep -E 'stats.knet.node[13].link{link}.connected'"
        ))?;
        ensure!(text.matches("= 1").count() == 2, "{text}");
        Ok(())
    });
}

#[test]
fn lost_database_is_restored_from_others() {
    let mut cluster = or_skip!(three_nodes());
    tests::sample::write_sample_tree(&cluster.path(2, "")).unwrap();
    cluster.await_equal().unwrap();
    for id in [1, 3] {
        cluster.pmxcfs[id - 1].take().unwrap().stop().unwrap();
        let database = cluster.lab.host(id).database();
        fs::remove_file(&database).unwrap();
        let wal = database.with_extension("db-wal");
        assert_eq!(
            fs::metadata(wal).unwrap_err().kind(),
            ErrorKind::NotFound,
            "left by a clean shutdown"
        );
        files::replace(&cluster.path(2, "meanwhile"), id.to_string().as_bytes()).unwrap();
        cluster.start_pmxcfs(id, &[]).unwrap();
        cluster.await_in_sync().unwrap();
        holds_on_all(&cluster, "meanwhile", id.to_string().as_bytes());
        cluster.await_equal().unwrap();
    }
}
