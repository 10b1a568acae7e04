//! The HA manager after an outage of all nodes, when the first node to boot has old files.
//!
//! n1 shuts down, and HA recovers its guest to n2. The others shut down too. n1 boots first, gets quorum, and starts
//! the guest once the admin has ended its wait. Then the others boot. To see what the C daemon does, name it in `PMXCFS_BIN` and `PMXCFS_PEER_BIN`.

use std::collections::BTreeMap;
use std::env::var_os;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::expect::assert_contains;
use tests::lab::daemon::binary;
use tests::lab::{Host, Program, Requirement, available, needs};
use tests::or_skip;
use tests::replay::{Layout, Options, Stage};
use tests::wait::{patiently, unix_seconds};

use super::high_availability::{RECOVERY, ROUNDS, WATCHDOG};
use super::support::{install, is_runnable, start};
use crate::support::sh_on;

/// Far more changes than the services make in a test.
const MANY: usize = 1000;
/// Seconds for which the services are watched after the nodes have met: longer than a lock lasts.
const WATCHED: u64 = 130;

/// These tests wait for minutes, so they poll rarely.
fn await_state(limit: Duration, what: &str, check: impl FnMut() -> Result<()>) {
    patiently(limit, what, check).unwrap();
}

struct Outage {
    /// The services of HA, by node. They end before their hosts.
    services: BTreeMap<usize, Program>,
    stage: Stage,
    nodes: Vec<usize>,
    is_peer: bool,
}

impl Outage {
    fn start(layout: Layout, nodes: usize) -> Self {
        let is_peer = var_os("PMXCFS_PEER_BIN") == Some(binary().unwrap().into());
        let options = Options {
            binary: binary().unwrap(),
            is_peer,
            token: Duration::from_secs(3),
            has_slow_disks: false,
        };
        let mut outage = Self {
            services: BTreeMap::new(),
            stage: Stage::start(layout, &options).unwrap(),
            nodes: (1..=nodes).collect(),
            is_peer,
        };
        (1..=nodes).for_each(|id| install(outage.host(id)));
        outage.write(1, "nodes/n1/qemu-server/100.conf", "memory: 512\n");
        outage.write(1, "ha/resources.cfg", "vm: 100\n\tstate started\n");
        (1..=nodes).for_each(|id| outage.start_services(id));
        outage
    }

    fn host(&self, id: usize) -> &Host {
        self.stage.cluster.lab.host(id)
    }

    fn write(&self, id: usize, path: &str, text: &str) {
        fs::write(self.stage.cluster.path(id, path), text).unwrap();
    }

    fn start_services(&mut self, id: usize) {
        let services = start(self.host(id), "ha", &[]);
        self.services.insert(id, services);
    }

    /// The services stop their guests and release their locks while the nodes still have quorum.
    fn shut_down(&mut self, ids: &[usize]) {
        for id in ids {
            self.services.remove(id).unwrap().stop(ROUNDS).unwrap();
        }
        for id in ids {
            self.stage.run(&format!("shutdown {id}")).unwrap();
        }
    }

    fn status(&self, reader: usize) -> Result<Value> {
        let text = fs::read(self.stage.cluster.path(reader, "ha/manager_status"))?;
        Ok(serde_json::from_slice(&text)?)
    }

    /// The nodes on which the guest runs.
    fn places(&self) -> Vec<usize> {
        let runs = |id: &usize| self.host(*id).path("/run/qemu-server/100.pid").exists();
        self.services.keys().copied().filter(runs).collect()
    }

    /// Checks that the process, the file and the manager all have the guest on this node.
    fn check_on(&self, id: usize) -> Result<()> {
        let (places, status) = (self.places(), self.status(id)?);
        let file = format!("nodes/n{id}/qemu-server/100.conf");
        let has_file = self.stage.cluster.path(id, file).exists();
        let service = &status["service_status"]["vm:100"];
        let is_started = service["state"] == "started" && service["node"] == format!("n{id}");
        ensure!(
            places == [id] && has_file && is_started,
            "the guest runs on {places:?}; n{id} has its file: {has_file}; the manager has {service}"
        );
        Ok(())
    }

    /// Waits until the manager has worked for that many seconds from now on, as n1 sees it.
    fn await_rounds(&self, seconds: u64, mut each_time: impl FnMut()) {
        let end = unix_seconds() + seconds;
        await_state(RECOVERY, "rounds of the manager", || {
            each_time();
            let time = self.status(1)?["timestamp"].as_u64().context("no time")?;
            ensure!(time >= end, "its status is of {time}");
            Ok(())
        });
    }

    /// Makes many changes on a node, if it is the `busy` one.
    fn work(&self, id: usize, busy: usize) {
        for count in (0..MANY).filter(|_| id == busy) {
            self.write(id, "notes", &count.to_string());
        }
    }

    /// n1 shuts down, HA recovers the guest to n2, and the others shut down too.
    fn recover_to_n2(&mut self, busy: usize) {
        await_state(ROUNDS, "the guest on n1", || self.check_on(1));
        self.shut_down(&[1]);
        await_state(RECOVERY, "the guest on n2", || self.check_on(2));
        self.work(2, busy);
        let others = self.nodes[1..].to_vec();
        self.shut_down(&others);
    }

    /// Plays a script in which n1 boots with old files, and lets it use them.
    fn boot_outdated(&mut self, script: &str) {
        self.stage.run(script).unwrap();
        if !self.is_peer {
            sh_on(self.host(1), "pmxcfs stop-waiting");
        }
    }

    /// Plays everything up to the return of the others. The node `busy` makes many changes while it is ahead.
    fn start_on_old_files(&mut self, busy: usize, boot: &str) {
        self.recover_to_n2(busy);
        self.boot_outdated(boot);
        self.start_services(1);
        self.await_rounds(10, || ());
        await_state(ROUNDS, "the guest on n1 again", || self.check_on(1));
        self.work(1, busy);
    }

    /// Checks that the guest comes to run on this node, and stays there.
    fn settles_on(&self, id: usize) {
        await_state(RECOVERY, "the guest", || {
            let status = self.status(id)?;
            assert_ne!(status["service_status"]["vm:100"]["state"], "error");
            self.check_on(id)
        });
        self.await_rounds(30, || assert_eq!(self.places(), [id]));
        self.check_on(id).unwrap();
    }

    /// Boots the others, and checks that HA notices nothing.
    fn meet(&mut self) {
        let logged = Vec::from_iter(self.nodes.iter().map(|id| self.host(*id).log("ha").len()));
        for id in 2..=self.nodes.len() {
            self.stage.run(&format!("boot {id}")).unwrap();
            self.start_services(id);
        }
        let mut places = vec![vec![1]];
        self.await_rounds(WATCHED, || {
            places.push(self.places());
            places.dedup();
        });
        let mut troubles = Vec::new();
        for (id, start) in self.nodes.iter().zip(logged) {
            for line in self.host(*id).log("ha")[start..].lines() {
                let is_trouble = match line.strip_prefix("watchdog: ") {
                    Some(pause) => pause.parse::<u64>().unwrap() >= WATCHDOG.as_secs() / 2,
                    None => {
                        eprintln!("n{id}: {line}");
                        // A service that has lost its lock says so, and lets the watchdog reset its node. A call that
                        // is under way when its node adopts another tree fails with EBUSY, and the service repeats it.
                        line.starts_with("err") && !line.ends_with("Device or resource busy")
                    }
                };
                troubles.extend(is_trouble.then(|| format!("n{id}: {line}")));
            }
        }
        let end = self.check_on(1);
        assert!(
            places == [[1]] && end.is_ok() && troubles.is_empty(),
            "the guest has run on {places:?}; at the end: {end:?}; {troubles:#?}"
        );
    }
}

fn guest_stays(layout: Layout, busy: usize) {
    let has_device = layout == Layout::QDevice;
    or_skip!(is_runnable(&needs::CLUSTER) && (!has_device || available(&[Requirement::Qdevice])));
    let (nodes, boot) = match has_device {
        true => (2, "boot 1"),
        false => (3, "boot 1\nforce 1"),
    };
    let mut outage = Outage::start(layout, nodes);
    outage.start_on_old_files(busy, boot);
    outage.meet();
    if !outage.is_peer {
        let list = format!("{} conflicts", binary().unwrap().display());
        let conflicts = outage.host(2).sh(&list).unwrap().text();
        eprintln!("{conflicts}");
        assert_contains(&conflicts, "the guest was running on n1");
        let notes = fs::read_to_string(outage.stage.cluster.path(3 - busy, "notes"));
        assert_eq!(notes.unwrap(), (MANY - 1).to_string());
    }
}

#[test]
#[ignore = "takes minutes"]
fn guest_stays_on_busy_node_with_qdevice() {
    guest_stays(Layout::QDevice, 1);
}

#[test]
#[ignore = "takes minutes"]
fn guest_stays_on_idle_node_with_qdevice() {
    guest_stays(Layout::QDevice, 2);
}

#[test]
#[ignore = "takes minutes"]
fn guest_stays_on_busy_node_with_forced_quorum() {
    guest_stays(Layout::Plain(3), 1);
}

#[test]
#[ignore = "takes minutes"]
fn guest_stays_on_idle_node_with_forced_quorum() {
    guest_stays(Layout::Plain(3), 2);
}

fn can_run_with_qdevice() -> bool {
    is_runnable(&needs::CLUSTER) && available(&[Requirement::Qdevice])
}

/// Seconds in which the services of a writable node begin to work: four of their rounds.
const START: u64 = 40;

#[test]
#[ignore = "takes minutes"]
fn survivor_keeps_its_watchdog_and_the_outdated_node_starts_no_guest() {
    or_skip!(can_run_with_qdevice());
    let mut outage = Outage::start(Layout::QDevice, 2);
    let feeds = |it: &Outage| {
        let log = it.host(2).log("ha");
        let pauses = log.lines().filter_map(|it| it.strip_prefix("watchdog: "));
        Vec::from_iter(pauses.map(|pause| pause.parse::<u64>().unwrap()))
    };
    // With a guest of its own, n2 has its watchdog armed when n1 fails.
    outage.write(1, "nodes/n2/qemu-server/200.conf", "memory: 512\n");
    let resources = "vm: 100\n\tstate started\n\nvm: 200\n\tstate started\n";
    outage.write(1, "ha/resources.cfg", resources);
    await_state(ROUNDS, "both guests", || {
        ensure!(outage.host(2).path("/run/qemu-server/200.pid").exists());
        outage.check_on(1)
    });
    outage.stage.run("power-loss 1").unwrap();
    outage.services.remove(&1);
    outage.stage.run("stop 2\nstart 2").unwrap();
    await_state(RECOVERY, "the guest on n2", || outage.check_on(2));
    let longest = feeds(&outage).into_iter().max().unwrap();
    eprintln!("the watchdog of n2 has waited {longest} s at most");
    assert!(longest < WATCHDOG.as_secs() / 2);

    outage.shut_down(&[2]);
    outage.stage.run("boot 1").unwrap();
    let logged = outage.host(1).log("ha").len();
    outage.start_services(1);
    let end = unix_seconds() + START;
    await_state(ROUNDS, "rounds of the services", || {
        assert!(outage.places().is_empty(), "n1 has started the guest");
        // Its agent would start the guest once the lock from before the crash has expired.
        let log = &outage.host(1).log("ha")[logged..];
        assert!(!log.contains("wait_for_quorum =>"), "{log}");
        ensure!(log.contains("=> wait_for_quorum") && unix_seconds() >= end);
        Ok(())
    });
    outage.stage.run("boot 2").unwrap();
    outage.start_services(2);
    outage.settles_on(2);
}

#[test]
#[ignore = "takes minutes"]
fn guest_starts_where_it_ran_longer_if_both_nodes_boot() {
    or_skip!(can_run_with_qdevice());
    let mut outage = Outage::start(Layout::QDevice, 2);
    outage.start_on_old_files(1, "boot 1");
    outage.shut_down(&[1]);
    outage.stage.run("&boot 1\nboot 2").unwrap();
    [1, 2].into_iter().for_each(|id| outage.start_services(id));
    outage.settles_on(1);
}

/// Only the manager runs on n1 when n2 returns. Its agent would start the guest within seconds.
#[test]
#[ignore = "takes minutes"]
fn guest_starts_on_the_returning_node_if_the_other_has_only_become_master() {
    or_skip!(can_run_with_qdevice());
    let mut outage = Outage::start(Layout::QDevice, 2);
    outage.recover_to_n2(2);
    outage.boot_outdated("boot 1");
    outage
        .services
        .insert(1, start(outage.host(1), "ha", &["CRM"]));
    outage.await_rounds(1, || ());
    outage.stage.run("boot 2").unwrap();
    outage.start_services(2);
    outage.settles_on(2);
}

/// n2 recovers two guests, and runs only the second. n1 runs the first from its old files. So neither status is right.
/// `is_master`: whether the manager on n1 has got its lock when they meet, or may still be waiting for it.
fn manager_builds_a_new_status(is_master: bool) {
    or_skip!(can_run_with_qdevice());
    let mut outage = Outage::start(Layout::QDevice, 2);
    let request = |outage: &Outage, id, [first, second]: [&str; 2]| {
        let resources = format!("vm: 100\n\tstate {first}\n\nvm: 200\n\tstate {second}\n");
        outage.write(id, "ha/resources.cfg", &resources);
    };
    outage.write(1, "nodes/n1/qemu-server/200.conf", "memory: 512\n");
    request(&outage, 1, ["started", "stopped"]);
    await_state(ROUNDS, "the guest on n1", || outage.check_on(1));
    outage.shut_down(&[1]);
    await_state(RECOVERY, "the guest on n2", || outage.check_on(2));
    request(&outage, 2, ["stopped", "started"]);
    let runs_second = |it: &Outage| it.host(2).path("/run/qemu-server/200.pid").exists();
    await_state(ROUNDS, "only the second guest on n2", || {
        ensure!(runs_second(&outage) && outage.places().is_empty());
        Ok(())
    });
    outage.boot_outdated("cut 2\nforce 2\nboot 1");
    outage.start_services(1);
    await_state(RECOVERY, "the guest on n1 again", || outage.check_on(1));

    if is_master {
        outage.await_rounds(1, || ());
    }
    let logs = |it: &Outage| [1, 2].map(|id| it.host(id).log("ha")).concat();
    let additions = |it: &Outage| {
        logs(it)
            .matches("adding new service 'vm:200' on node 'n2'")
            .count()
    };
    assert_eq!(additions(&outage), 0);
    outage.stage.run("heal").unwrap();
    await_state(RECOVERY, "a status with both guests", || {
        let status = outage.status(1)?;
        let [first, second] = ["vm:100", "vm:200"].map(|it| &status["service_status"][it]);
        assert!(
            first["state"] != "error" && second["state"] != "error",
            "{status}"
        );
        ensure!(additions(&outage) == 1, "no manager has built a new status");
        // The merge has applied what n2 has requested.
        ensure!(
            first["node"] == "n1" && first["state"] == "stopped",
            "{first}"
        );
        ensure!(
            second["node"] == "n2" && second["running"] == 1 && runs_second(&outage),
            "{second}"
        );
        Ok(())
    });
}

#[test]
#[ignore = "takes minutes"]
fn status_is_built_again_if_two_masters_each_keep_a_guest() {
    manager_builds_a_new_status(true);
}

#[test]
#[ignore = "takes minutes"]
fn status_is_built_again_while_a_manager_waits_for_its_lock() {
    manager_builds_a_new_status(false);
}
