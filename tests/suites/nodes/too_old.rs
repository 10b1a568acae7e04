//! Release 0.1.6 is too old to be a member next to this one. One side stays out, says why, and loses nothing.
//!
//! Each test ends with the upgrade of the old nodes, after which all nodes must have all acknowledged changes.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde_json::json;
use tests::expect::{assert_contains, await_ok, await_true};
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::conflicts::{self, await_merged};
use tests::lab::daemon::{binary, built, needed_peer, needed_release, needed_too_old};
use tests::lab::shape::Shape;
use tests::lab::{Lab, Program, Requirement, available, needs};
use tests::or_skip;
use tests::threads::in_background;
use tests::writers::Progress;

use crate::support::{Load, NODES, has_everywhere, json, log, settle, stop, write};
use crate::upgrade::keeps_write_bits;

const REPORT: &str = "/run/pve-cluster/replication.json";
const PACKAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../systemd/packages");

struct Programs {
    old: PathBuf,
    /// Release 0.1.7, which works with both others.
    last: PathBuf,
    new: PathBuf,
}

fn programs() -> Option<Programs> {
    let (old, last, new) = (needed_too_old()?, needed_release()?, binary().unwrap());
    available(&needs::CLUSTER).then_some(Programs { old, last, new })
}

/// Also returns the programs of a QDevice, which end when they are dropped.
fn start(shape: Shape, programs: &[&PathBuf]) -> (Cluster, Vec<Program>) {
    let lab = Lab::new(programs.len()).unwrap();
    let programs = Vec::from_iter(programs.iter().copied().cloned());
    shape.start(lab, &shape.settings(), &programs).unwrap()
}

fn restart_as(cluster: &mut Cluster, id: usize, program: &Path) {
    stop(cluster, id);
    program.clone_into(&mut cluster.binaries[id - 1]);
    cluster.start_pmxcfs(id, &[]).unwrap();
}

/// Does `work` under writes. The nodes that are `working` must keep their write bits all the time.
fn undisturbed(
    cluster: &mut Cluster,
    load: &mut Load,
    working: &[usize],
    work: impl FnOnce(&mut Cluster, &Progress),
) {
    let links = Vec::from_iter(working.iter().map(|id| cluster.path(*id, "local")));
    let ((), watched) = in_background(
        &links,
        |link, end| keeps_write_bits(link, end),
        || load.during(|progress| work(cluster, progress)),
    );
    for (id, result) in working.iter().zip(watched) {
        assert!(result.is_ok(), "n{id}: {result:?}\n{}", log(cluster, *id));
    }
}

/// Waits until node `id` names these nodes as too old, in its report, its log and `pvecm status`.
fn await_named(cluster: &Cluster, id: usize, names: &[&str], consequence: &str) {
    let text = format!(
        "pmxcfs on {} is older than 0.1.7, {consequence}",
        names.join(", ")
    );
    await_ok(SYNC_DEADLINE, "the report", || {
        let report = json(cluster, id, REPORT)?;
        ensure!(report["too_old"] == json!(names), "{report}");
        ensure!(log(cluster, id).contains(&text), "not in the log");
        Ok(())
    });
    let pvecm = built("pvecm", "PVECM_BIN").unwrap();
    let script = format!("'{}' status", pvecm.display());
    let status = cluster.lab.host(id).sh(&script).unwrap().text();
    let status = Vec::from_iter(status.split_whitespace()).join(" ");
    assert_contains(&status, &text);
    assert_contains(&status, "upgrade it there");
}

/// Waits until node `by` has turned node `old` away, and that has come back in vain three times.
fn await_turned_away(cluster: &Cluster, by: usize, old: usize) {
    await_named(cluster, by, &[&format!("n{old}")], "and is turned away");
    await_true(SYNC_DEADLINE, "further attempts", || {
        log(cluster, old).matches("has gone on without it").count() >= 4
    });
}

fn await_given_way(cluster: &Cluster, id: usize, old: &[&str]) {
    await_named(cluster, id, old, "so this node stays out");
    cluster.await_writable(id, false).unwrap();
}

/// Upgrades the last old node, and checks that nothing is lost or left over.
fn finish(cluster: &mut Cluster, load: &mut Load, old: usize) {
    restart_as(cluster, old, &binary().unwrap());
    settle(cluster);
    load.check(cluster);
    assert_eq!(conflicts::open(cluster.lab.host(1)).unwrap(), []);
    for id in (1..=cluster.binaries.len())
        .filter(|id| cluster.binaries[id - 1] == cluster.binaries[old - 1])
    {
        await_ok(SYNC_DEADLINE, "a report without old nodes", || {
            let report = json(cluster, id, REPORT)?;
            ensure!(report["too_old"] == json!([]), "{report}");
            Ok(())
        });
    }
}

#[test]
fn old_majority_works_on_next_to_a_node_that_is_upgraded_too_early() {
    let Programs { old, new, .. } = or_skip!(programs());
    let (mut cluster, _) = start(Shape::Whole(3), &[&old, &old, &old]);
    let mut load = Load::new(&cluster, &[2, 3]);
    undisturbed(&mut cluster, &mut load, &[2, 3], |cluster, _| {
        restart_as(cluster, 1, &new);
        await_given_way(cluster, 1, &["n2", "n3"]);
    });
    // With the second upgrade, the majority changes sides.
    restart_as(&mut cluster, 2, &new);
    cluster.await_writable(1, true).unwrap();
    await_named(&cluster, 2, &["n3"], "and is turned away");
    finish(&mut cluster, &mut load, 3);
}

#[test]
fn new_majority_turns_an_old_node_away() {
    let Programs { old, last, new } = or_skip!(programs());
    let (mut cluster, _) = start(Shape::Whole(3), &[&old, &last, &last]);
    stop(&mut cluster, 1);
    for id in [2, 3] {
        restart_as(&mut cluster, id, &new);
        cluster.await_writable(id, true).unwrap();
    }
    let mut load = Load::new(&cluster, &[2, 3]);
    undisturbed(&mut cluster, &mut load, &[2, 3], |cluster, _| {
        cluster.start_pmxcfs(1, &[]).unwrap();
        await_turned_away(cluster, 2, 1);
        cluster.await_writable(1, false).unwrap();
    });
    finish(&mut cluster, &mut load, 1);
}

#[test]
fn of_two_nodes_the_one_that_works_stays() {
    let Programs { old, last, new } = or_skip!(programs());
    or_skip!(available(&[Requirement::Qdevice]));
    let (mut cluster, _qdevice) = start(Shape::QDevice, &[&old, &old]);
    let mut load = Load::new(&cluster, &[2]);
    undisturbed(&mut cluster, &mut load, &[2], |cluster, _| {
        restart_as(cluster, 1, &new);
        await_given_way(cluster, 1, &["n2"]);
    });

    // The admin follows the advice. But then n2 is stopped before its upgrade, and returns after that of n1.
    restart_as(&mut cluster, 1, &last);
    settle(&cluster);
    load.check(&cluster);
    stop(&mut cluster, 2);
    let mut load = Load::new(&cluster, &[1]);
    restart_as(&mut cluster, 1, &new);
    cluster.await_writable(1, true).unwrap();
    undisturbed(&mut cluster, &mut load, &[1], |cluster, _| {
        cluster.start_pmxcfs(2, &[]).unwrap();
        await_turned_away(cluster, 1, 2);
        cluster.await_writable(2, false).unwrap();
    });
    finish(&mut cluster, &mut load, 2);
}

/// Each upgraded node meets the old one before it can meet the other.
#[test]
fn old_node_that_is_first_in_a_cold_start_keeps_nobody_out() {
    let Programs { old, last, new } = or_skip!(programs());
    let (mut cluster, _) = start(Shape::Whole(3), &[&last, &last, &old]);
    for id in NODES {
        stop(&mut cluster, id);
    }
    cluster.start_pmxcfs(3, &[]).unwrap();
    cluster.await_writable(3, true).unwrap();
    write(&cluster, 3, "first.cfg", "alone");
    restart_as(&mut cluster, 1, &new);
    await_named(&cluster, 1, &["n3"], "and is turned away");
    restart_as(&mut cluster, 2, &new);
    for id in [1, 2] {
        cluster.await_writable(id, true).unwrap();
    }
    let mut load = Load::new(&cluster, &[1, 2]);
    undisturbed(&mut cluster, &mut load, &[1, 2], |cluster, _| {
        await_turned_away(cluster, 2, 3);
    });
    finish(&mut cluster, &mut load, 3);
    await_merged(&cluster).unwrap();
    has_everywhere(&cluster, "first.cfg", "alone");
}

#[test]
fn old_node_is_turned_away_next_to_a_c_daemon() {
    let Programs { old, last, new } = or_skip!(programs());
    let peer = or_skip!(needed_peer());
    let (mut cluster, _) = start(Shape::Whole(3), &[&last, &peer, &old]);
    stop(&mut cluster, 3);
    restart_as(&mut cluster, 1, &new);
    cluster.await_writable(1, true).unwrap();
    let mut load = Load::with_peers(&cluster, &[1, 2], &[2]);
    undisturbed(&mut cluster, &mut load, &[1, 2], |cluster, _| {
        cluster.start_pmxcfs(3, &[]).unwrap();
        await_turned_away(cluster, 1, 3);
        cluster.await_writable(3, false).unwrap();
    });
    finish(&mut cluster, &mut load, 3);
}

/// The two releases elect each other, and can begin a session before the old one is asked to leave.
#[test]
fn three_releases_lose_no_change_under_writes() {
    let Programs { old, last, new } = or_skip!(programs());
    let (mut cluster, _) = start(Shape::Whole(3), &[&last, &last, &old]);
    let mut load = Load::new(&cluster, &NODES);
    // The calls of the old node wait while it is out, so its writer ends only with its daemon.
    undisturbed(&mut cluster, &mut load, &[1], |cluster, progress| {
        restart_as(cluster, 2, &new);
        await_turned_away(cluster, 2, 3);
        cluster.await_writable(2, true).unwrap();
        let own_log = log(cluster, 2).len();
        // A new process comes back sooner.
        restart_as(cluster, 3, &old);
        await_turned_away(cluster, 2, 3);
        progress.await_more(20).unwrap();
        let since = log(cluster, 2).split_off(own_log);
        assert!(
            !since.contains("leaving the configuration group"),
            "{since}"
        );
        stop(cluster, 3);
    });
    finish(&mut cluster, &mut load, 3);
}

#[test]
fn packages_refuse_the_upgrade_while_the_daemon_knows_an_old_node() {
    let Programs { old, last, .. } = or_skip!(programs());
    let (mut cluster, _) = start(Shape::Whole(2), &[&last, &old]);
    let preinst = |cluster: &Cluster, id, package: &str| {
        let script = format!("sh {PACKAGES}/{package}/preinst upgrade 0.1.6 0.1.8");
        let output = cluster.lab.host(id).sh(&script).unwrap();
        (output.status.success(), output.text())
    };
    let await_version = |cluster: &Cluster, id, version: &str| {
        await_ok(SYNC_DEADLINE, "the version of n2", || {
            let report = json(cluster, id, REPORT)?;
            ensure!(report["nodes"][1]["version"] == version, "{report}");
            Ok(())
        });
    };
    for id in [1, 2] {
        await_version(&cluster, id, "0.1.6");
        for package in ["pmxcfs", "pmxcfs-pve"] {
            let (is_accepted, text) = preinst(&cluster, id, package);
            assert!(!is_accepted, "{package} on n{id}");
            assert_contains(&text, "pmxcfs on n2 is older than 0.1.7");
        }
    }
    // A daemon that is killed leaves its report behind.
    drop(cluster.pmxcfs[1].take());
    await_true(SYNC_DEADLINE, "the end of the daemon", || {
        preinst(&cluster, 2, "pmxcfs").0
    });
    restart_as(&mut cluster, 2, &last);
    await_version(&cluster, 1, "0.1.7");
    assert_eq!(preinst(&cluster, 1, "pmxcfs"), (true, String::new()));
}

/// A package's script cannot read a file of another, and that of `pmxcfs-pve` changes the host once it has accepted.
#[test]
fn both_packages_have_the_same_check() {
    let [own, proxmox] = ["pmxcfs", "pmxcfs-pve"].map(|package| {
        let script = std::fs::read_to_string(format!("{PACKAGES}/{package}/preinst")).unwrap();
        let (_, rest) = script.split_once("refuse_old_cluster() {").unwrap();
        rest.split_once("\n}\n").unwrap().0.to_owned()
    });
    assert_eq!(own, proxmox);
}
