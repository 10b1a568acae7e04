//! A daemon that hangs for good holds nothing up. Its locks are in `age_of_locks`.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use nix::errno::Errno;
use tests::expect::{await_log, await_ok, await_true};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::conflicts;
use tests::lab::corosync::{Corosync, Settings};
use tests::lab::daemon::binary;
use tests::lab::shape::Shape;
use tests::lab::{Lab, Requirement, available, needs};
use tests::or_skip;
use tests::wait::now;

use crate::support::{has_everywhere, json, log, settle, stop, three_nodes, write};

const LOCK: &str = "priv/lock/job";

fn take_lock(cluster: &Cluster, id: usize) -> std::io::Result<()> {
    files::unshared(|| fs::create_dir(cluster.path(id, LOCK)))
}

/// Waits until one node has the address of another, which comes with the status group.
fn await_address(cluster: &Cluster, id: usize, of: usize) {
    await_ok(SYNC_DEADLINE, &format!("n{of}'s address on n{id}"), || {
        let members = json(cluster, id, "/etc/pve/.members")?;
        ensure!(members["nodelist"][format!("n{of}")]["ip"].is_string());
        Ok(())
    });
}

fn restart(cluster: &mut Cluster, id: usize) {
    stop(cluster, id);
    cluster.start_pmxcfs(id, &[]).unwrap();
}

/// The lowest node hangs, since that one starts the synchronizations.
#[test]
fn healthy_daemons_restart_in_turn_and_wait_only_if_none_has_kept_running() {
    let mut cluster = or_skip!(three_nodes());
    fs::create_dir_all(cluster.path(1, "priv/lock")).unwrap();
    cluster.pmxcfs(1).unwrap().freeze().unwrap();
    for (id, other) in [(2, 3), (3, 2), (2, 3)] {
        restart(&mut cluster, id);
        cluster.await_writable(id, true).unwrap();
        write(&cluster, id, "f", "new");
        await_address(&cluster, id, other);
    }
    take_lock(&cluster, 2).unwrap();

    stop(&mut cluster, 2);
    restart(&mut cluster, 3);
    cluster.start_pmxcfs(2, &[]).unwrap();
    await_ok(SYNC_DEADLINE, "n1 as the cause of the wait", || {
        let report = json(&cluster, 2, "/run/pve-cluster/replication.json")?;
        let awaited = [0, 1, 2].map(|at| report["nodes"][at]["awaited"] == true);
        ensure!(awaited == [true, false, false], "{report}");
        Ok(())
    });
    cluster.pmxcfs(1).unwrap().thaw().unwrap();
    settle(&cluster);
    assert_eq!(files::errno(take_lock(&cluster, 1)), Errno::EEXIST);
    has_everywhere(&cluster, "f", "new");
}

/// A Corosync that starts forms a ring alone first, so to the other nodes it looks like a break that went unreported.
#[test]
fn one_of_two_goes_on_when_a_voter_restarts() {
    or_skip!(available(&needs::CLUSTER));
    let lab = Lab::new(3).unwrap();
    let settings = Settings::new(3).with_messaging("corosync");
    let corosync = Corosync::start_cluster(&lab, &settings).unwrap();
    let binaries = [binary().unwrap(), binary().unwrap(), binary().unwrap()];
    let mut cluster = Cluster::without_pmxcfs(lab, corosync, &binaries);
    for id in [1, 2] {
        cluster.start_pmxcfs(id, &[]).unwrap();
    }
    for id in [1, 2] {
        cluster.await_writable(id, true).unwrap();
    }
    fs::create_dir_all(cluster.path(1, "priv/lock")).unwrap();
    cluster.pmxcfs(2).unwrap().freeze().unwrap();
    // The first time, n1 has not yet noticed that n2 hangs.
    for text in ["first", "second"] {
        cluster.corosync[2].take().unwrap().stop().unwrap();
        cluster.start_corosync(3).unwrap();
        let first = cluster.corosync[0].as_ref().unwrap();
        first.await_members(cluster.lab.host(1), 3).unwrap();
        write(&cluster, 1, "f", text);
    }
    take_lock(&cluster, 1).unwrap();
    cluster.pmxcfs(2).unwrap().thaw().unwrap();
    assert_eq!(files::errno(take_lock(&cluster, 2)), Errno::EEXIST);
    write(&cluster, 2, "g", "back");
    assert_eq!(fs::read(cluster.path(2, "f")).unwrap(), b"second");
    assert!(conflicts::open(cluster.lab.host(1)).unwrap().is_empty());
}

/// Corosync carries no message for 30 s, and the synchronization that follows the break cannot begin.
#[test]
fn reads_do_not_wait_while_corosync_waits_for_a_qdevice() {
    or_skip!(available(&needs::CLUSTER) && available(&[Requirement::Qdevice]));
    let settings = Shape::QDevice.settings().with_messaging("corosync");
    let binaries = [binary().unwrap(), binary().unwrap()];
    let started = Shape::QDevice.start(Lab::new(2).unwrap(), &settings, &binaries);
    let (mut cluster, programs) = started.unwrap();
    write(&cluster, 1, "f", "text");
    let first_device = &programs[1];
    first_device.freeze().unwrap();
    cluster.lab.isolate(2).unwrap();
    await_log(SYNC_DEADLINE, cluster.pmxcfs(1).unwrap(), "left=[n2]");
    cluster.lab.heal().unwrap();
    let mut slowest = Duration::ZERO;
    await_true(SYNC_DEADLINE, "the end of the wait", || {
        for id in [1, 2] {
            let begun = now();
            assert_eq!(fs::read(cluster.path(id, "f")).unwrap(), b"text");
            slowest = slowest.max(begun.elapsed());
        }
        let log = cluster.corosync(1).unwrap().log();
        log.contains("lost contact with quorum device")
    });
    // A read that waited for Corosync would take about half of the 30 s.
    assert!(slowest < Duration::from_secs(8), "{slowest:?}");
    settle(&cluster);
    for id in [1, 2] {
        assert!(!log(&cluster, id).contains("leaving the"));
    }
}
