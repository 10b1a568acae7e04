//! The HA manager while a node dies, a daemon restarts or hangs, a disk is slow, and Corosync is replaced.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::expect::await_ok;
use tests::lab::cluster::Cluster;
use tests::lab::corosync::{Corosync, Messaging, Settings};
use tests::lab::daemon::{binary, built, needed_peer, peer_binary};
use tests::lab::shape::Shape;
use tests::lab::{Disk, Lab, Program, Requirement, available, needs};
use tests::or_skip;
use tests::threads::in_parallel;

use super::support::{NODES, install, is_runnable, on_clusters, run, start};

/// Time limit for a state that follows within some rounds of the services, which take ten seconds.
pub(super) const ROUNDS: Duration = Duration::from_secs(120);
/// Time limit until the guests of a dead node run elsewhere: its locks expire after two minutes,
/// first that of the master, then that of the node.
pub(super) const RECOVERY: Duration = Duration::from_secs(420);
/// A service that has not fed the watchdog for this long gets its node reset.
pub(super) const WATCHDOG: Duration = Duration::from_secs(60);
/// The time that the watchdog device adds to that.
const RESET: Duration = Duration::from_secs(10);
/// Seconds for which a daemon hangs: a node that does not renew its lock for 60 is fenced.
const HANGS: i64 = 70;
/// Time limit for the next renewal of a lock: two rounds, and the longest wait for another node.
const RENEWAL: Duration = Duration::from_secs(25);

/// Nodes with the services of the HA manager, and a guest for each.
struct Managed<'a> {
    cluster: &'a mut Cluster,
    services: Vec<Program>,
}

impl Drop for Managed<'_> {
    /// A service that waits for a suspended daemon cannot be killed.
    fn drop(&mut self) {
        for daemon in self.cluster.pmxcfs.iter().flatten() {
            drop(daemon.program().thaw());
        }
    }
}

impl<'a> Managed<'a> {
    fn start(cluster: &'a mut Cluster, nodes: &[usize]) -> Self {
        let mut resources = String::new();
        for &id in nodes {
            let guest = cluster.path(id, format!("nodes/n{id}/qemu-server/{id}00.conf"));
            fs::write(guest, format!("name: g{id}\nmemory: 512\n")).unwrap();
            resources += &format!("vm: {id}00\n\tstate started\n\n");
        }
        fs::write(cluster.path(1, "ha/resources.cfg"), resources).unwrap();
        let services = Self::start_services(cluster, nodes);
        Self { cluster, services }
    }

    fn start_services(cluster: &Cluster, nodes: &[usize]) -> Vec<Program> {
        let hosts = nodes.iter().map(|id| cluster.lab.host(*id));
        hosts.map(|host| start(host, "ha", &[])).collect()
    }

    /// The state that the master writes, as a node reads it.
    fn state(&self, reader: usize) -> Result<Value> {
        let text = fs::read(self.cluster.path(reader, "ha/manager_status"))?;
        Ok(serde_json::from_slice(&text)?)
    }

    fn master(&self, reader: usize) -> usize {
        let state = self.state(reader).unwrap();
        let name = state["master_node"].as_str().unwrap();
        name.trim_start_matches('n').parse().unwrap()
    }

    /// Waits until all guests run, each on exactly one of these nodes, and returns the places.
    fn await_running(&self, nodes: &[usize], limit: Duration) -> Vec<usize> {
        await_ok(limit, "all guests running", || {
            let state = self.state(nodes[0])?;
            let guests = 1..=self.services.len();
            guests.map(|id| self.place(nodes, &state, id)).collect()
        })
    }

    /// The node on which the guest of a node runs.
    fn place(&self, nodes: &[usize], state: &Value, id: usize) -> Result<usize> {
        let service = &state["service_status"][format!("vm:{id}00")];
        let guest = format!("/run/qemu-server/{id}00.pid");
        let runs = |node: &usize| self.cluster.lab.host(*node).path(&guest).exists();
        let places: Vec<_> = nodes.iter().copied().filter(runs).collect();
        ensure!(places.len() == 1, "guest {id}00 runs on {places:?}");
        let place = places[0];
        ensure!(
            service["state"] == "started" && service["node"] == format!("n{place}"),
            "guest {id}00 on n{place}: {service}"
        );
        let file = format!("nodes/n{place}/qemu-server/{id}00.conf");
        fs::metadata(self.cluster.path(nodes[0], file)).context("its file is elsewhere")?;
        Ok(place)
    }

    /// Orders on node `on` that the guest of node `id` moves, and waits until it runs on `target`.
    fn migrate(&self, on: usize, id: usize, target: usize) {
        let command = format!("migrate vm:{id}00 n{target}");
        run(self.cluster.lab.host(on), "ha-command", &[&command]);
        await_ok(ROUNDS, "the guest on its target", || {
            let place = self.place(&NODES, &self.state(on)?, id)?;
            ensure!(place == target, "it runs on n{place}");
            Ok(())
        });
    }

    /// How many seconds each feed of a node's watchdog came after the one before.
    fn feeds(&self, id: usize) -> Vec<u64> {
        let log = self.services[id - 1].log();
        let pauses = log
            .lines()
            .filter_map(|line| line.strip_prefix("watchdog: "));
        pauses.map(|pause| pause.parse().unwrap()).collect()
    }

    /// Replaces the messaging daemon of one node after the other. No watchdog may come near its end.
    fn switch(&mut self, nodes: &[usize], to: Messaging) {
        for &id in nodes {
            self.cluster.corosync[id - 1]
                .take()
                .unwrap()
                .stop()
                .unwrap();
            // Until pmxcfs has noticed, the waits below would be satisfied by the old ring.
            self.cluster.await_writable(id, false).unwrap();
            let started = Corosync::start_program(self.cluster.lab.host(id), &to.binary().unwrap());
            self.cluster.corosync[id - 1] = Some(started.unwrap());
            self.cluster.await_online(id, nodes.len()).unwrap();
            self.cluster.await_writable(id, true).unwrap();
            let status = run(self.cluster.lab.host(id), "pvecm", &["status"]);
            assert!(status.contains("Quorate:          Yes"), "{status}");
        }
        for &id in nodes {
            // More than the master alone feeds within the time of the watchdog.
            let wanted = self.feeds(id).len() + 8;
            await_ok(ROUNDS, "feeds of the watchdog", || {
                ensure!(self.feeds(id).len() >= wanted);
                Ok(())
            });
        }
        let longest = nodes.iter().flat_map(|id| self.feeds(*id)).max().unwrap();
        eprintln!("to {to:?}: a watchdog has waited {longest} s at most");
        assert!(longest < WATCHDOG.as_secs() / 2);
    }

    /// Asserts that a node renews a lock in time, for more than that many seconds.
    fn assert_renews(&self, id: usize, lock: &str, seconds: i64) {
        let path = self.cluster.path(id, format!("priv/lock/{lock}"));
        let renewed = || fs::metadata(&path).unwrap().mtime();
        let (first, limit) = (renewed(), RENEWAL.as_secs().cast_signed());
        let mut last = first;
        while last <= first + seconds {
            let next = await_ok(RENEWAL, &format!("the renewal of {lock}"), || {
                Some(renewed()).filter(|it| *it > last).context("none")
            });
            assert!(next - last <= limit, "{lock}: after {} s", next - last);
            last = next;
        }
    }

    /// Asserts that no service lost its lock or met an error.
    fn assert_calm(&self, nodes: &[usize]) {
        for id in nodes {
            let log = self.services[id - 1].log();
            let complaints: Vec<_> = log.lines().filter(|line| line.starts_with("err")).collect();
            assert!(complaints.is_empty(), "n{id}: {complaints:#?}");
        }
    }
}

#[test]
fn guests_of_dead_master_start_elsewhere() {
    on_clusters(|cluster| {
        let managed = Managed::start(cluster, &NODES);
        assert_eq!(managed.await_running(&NODES, ROUNDS), NODES);

        let dead = managed.master(1);
        managed.cluster.pmxcfs[dead - 1]
            .take()
            .unwrap()
            .stop()
            .unwrap();
        managed.cluster.start_pmxcfs(dead, &[]).unwrap();
        let target = dead % NODES.len() + 1;
        managed.migrate(target, dead, target);
        assert_eq!(
            managed.master(target),
            dead,
            "a restart of pmxcfs must not move the master"
        );
        managed.assert_calm(&NODES);

        let other = NODES
            .into_iter()
            .find(|id| ![dead, target].contains(id))
            .unwrap();
        managed.migrate(target, other, dead);

        managed.cluster.lab.power_off(dead);
        let alive: Vec<_> = NODES.into_iter().filter(|id| *id != dead).collect();
        managed.await_running(&alive, RECOVERY);
        assert_ne!(managed.master(target), dead);
        managed.assert_calm(&alive);
    });
}

/// Suspends the daemon of the master, and in a second cluster that of another node.
fn others_keep_their_locks(shape: Shape) {
    in_parallel([true, false], |hits_master| {
        let nodes: Vec<_> = (1..=shape.running()).collect();
        let lab = Lab::new(nodes.len()).unwrap();
        let mut settings = shape.settings();
        settings.use_default_timers();
        let binaries = vec![binary().unwrap(); nodes.len()];
        let (mut cluster, _qdevice) = shape.start(lab, &settings, &binaries).unwrap();
        cluster.lab.hosts().iter().for_each(install);
        let managed = Managed::start(&mut cluster, &nodes);
        assert_eq!(managed.await_running(&nodes, ROUNDS), nodes);

        let master = managed.master(1);
        let hung = *nodes
            .iter()
            .find(|id| (**id == master) == hits_master)
            .unwrap();
        let others: Vec<_> = nodes.iter().copied().filter(|id| *id != hung).collect();
        let agents = others
            .iter()
            .map(|id| (*id, format!("ha_agent_n{id}_lock")));
        let manager = (!hits_master).then(|| (master, "ha_manager_lock".to_owned()));
        let daemon = managed.cluster.pmxcfs(hung).unwrap();
        daemon.freeze().unwrap();
        let locks = agents.chain(manager);
        in_parallel(locks, |(id, lock)| managed.assert_renews(id, &lock, HANGS));
        daemon.thaw().unwrap();

        managed.cluster.await_in_sync().unwrap();
        in_parallel(&others, |id| {
            managed.assert_renews(*id, &format!("ha_agent_n{id}_lock"), 10);
        });
        managed.assert_calm(&others);
    });
}

#[test]
fn hung_daemon_costs_no_other_lock_among_three_nodes() {
    if is_runnable(&needs::CLUSTER) {
        others_keep_their_locks(Shape::Whole(3));
    }
}

#[test]
fn hung_daemon_costs_no_other_lock_with_qdevice() {
    if is_runnable(&needs::CLUSTER) && available(&[Requirement::Qdevice]) {
        others_keep_their_locks(Shape::QDevice);
    }
}

/// In one cluster the daemon of n1 hangs, and in a second its disk.
#[test]
fn hung_node_costs_no_other_lock_next_to_a_c_daemon() {
    or_skip!(is_runnable(&needs::CLUSTER));
    let binaries = [
        binary().unwrap(),
        binary().unwrap(),
        or_skip!(needed_peer()),
    ];
    in_parallel([false, true], |hits_disk| {
        let (shape, others) = (Shape::Whole(3), [2, 3]);
        let mut settings = shape.settings();
        settings.use_default_timers();
        let lab = Lab::new(NODES.len()).unwrap();
        let disk = Disk::new(lab.host(1), &["/var/lib/pve-cluster"]).unwrap();
        let (mut cluster, _) = shape.start(lab, &settings, &binaries).unwrap();
        cluster.lab.hosts().iter().for_each(install);
        let managed = Managed::start(&mut cluster, &NODES);
        assert_eq!(managed.await_running(&NODES, ROUNDS), NODES);

        let _frozen = if hits_disk {
            Some(disk.freeze(managed.cluster.lab.host(1)).unwrap())
        } else {
            managed.cluster.pmxcfs(1).unwrap().freeze().unwrap();
            None
        };
        in_parallel(others, |id| {
            managed.assert_renews(id, &format!("ha_agent_n{id}_lock"), HANGS);
        });
        let feeds = others.iter().flat_map(|id| managed.feeds(*id));
        let longest = feeds.max().unwrap();
        eprintln!("a watchdog has waited {longest} s at most");
        assert!(longest < WATCHDOG.as_secs() / 2);
        managed.assert_calm(&others);
    });
}

#[test]
fn node_with_a_slow_disk_keeps_its_lock_when_another_shuts_down() {
    or_skip!(is_runnable(&needs::CLUSTER));
    let (shape, nodes) = (Shape::Whole(3), [1, 2]);
    let mut settings = shape.settings();
    settings.use_default_timers();
    let (lab, binaries) = (Lab::with_slow_disks(3).unwrap(), vec![binary().unwrap(); 3]);
    let (mut cluster, _) = shape.start(lab, &settings, &binaries).unwrap();
    cluster.lab.hosts().iter().for_each(install);
    let managed = Managed::start(&mut cluster, &nodes);
    assert_eq!(managed.await_running(&nodes, ROUNDS), nodes);

    let slow = managed.cluster.lab.host(2);
    slow.set_sync_time(Duration::from_secs(4)).unwrap();
    managed.cluster.pmxcfs[2].take().unwrap().stop().unwrap();
    managed.cluster.corosync[2].take().unwrap().stop().unwrap();
    in_parallel(nodes, |id| {
        managed.assert_renews(id, &format!("ha_agent_n{id}_lock"), HANGS);
    });
    managed.assert_calm(&nodes);
}

/// A manager that finds the status from before the migration would put the guest into the state `error`.
#[test]
fn guest_survives_power_cut_of_all_nodes_after_its_migration() {
    or_skip!(is_runnable(&needs::CLUSTER));
    let (shape, lab) = (Shape::Whole(3), Lab::new(NODES.len()).unwrap());
    let dirs = ["/var/lib/pve-cluster"];
    let disks = NODES.map(|id| Disk::new(lab.host(id), &dirs).unwrap());
    let binaries = vec![binary().unwrap(); NODES.len()];
    let (mut cluster, _) = shape.start(lab, &shape.settings(), &binaries).unwrap();
    cluster.lab.hosts().iter().for_each(install);
    let mut managed = Managed::start(&mut cluster, &NODES);
    assert_eq!(managed.await_running(&NODES, ROUNDS), NODES);
    managed.migrate(1, 1, 2);

    // The next round is ten seconds later, so the disks have had their five.
    let time = || managed.state(1).unwrap()["timestamp"].clone();
    let migrated = time();
    await_ok(ROUNDS, "the manager's next round", || {
        ensure!(time() != migrated);
        Ok(())
    });
    let service = |it: &Managed<'_>| it.state(1).unwrap()["service_status"]["vm:100"].clone();
    let before = service(&managed);
    for (id, disk) in NODES.into_iter().zip(&disks) {
        disk.cut_power(managed.cluster.lab.host(id)).unwrap();
    }
    NODES
        .into_iter()
        .for_each(|id| managed.cluster.power_off(id));
    for (id, disk) in NODES.into_iter().zip(&disks) {
        managed.cluster.lab.boot(id).unwrap();
        disk.mount(managed.cluster.lab.host(id)).unwrap();
        managed.cluster.start_node(id).unwrap();
    }
    managed.cluster.await_in_sync().unwrap();
    let after = service(&managed);
    assert_eq!(
        (&after["node"], &after["state"]),
        (&before["node"], &before["state"])
    );

    managed.services = Managed::start_services(managed.cluster, &NODES);
    assert_eq!(managed.await_running(&NODES, RECOVERY), [2, 2, 3]);
}

#[test]
fn no_guest_is_recovered_to_host_without_proxmox_ve() {
    or_skip!(is_runnable(&needs::CLUSTER));
    let mut cluster = Cluster::start(NODES.len()).unwrap();
    let pvecm = built("pvecm", "PVECM_BIN").unwrap();
    let update = format!("{} updatecerts", pvecm.display());
    cluster.lab.host(3).run(&update);
    for id in [1, 2] {
        install(cluster.lab.host(id));
    }
    let managed = Managed::start(&mut cluster, &[1, 2]);
    let await_on = |managed: &Managed<'_>, guest, node, limit| {
        let running = || managed.place(&[node], &managed.state(node)?, guest);
        await_ok(limit, "the guest running", running);
    };
    await_on(&managed, 1, 1, ROUNDS);
    await_on(&managed, 2, 2, ROUNDS);

    // The master stays, with a guest of its own: n3 has none, and looks like the better place.
    let master = managed.master(1);
    let dead = 3 - master;
    managed.cluster.lab.power_off(dead);
    await_on(&managed, dead, master, RECOVERY);
    let state = managed.state(master).unwrap();
    assert_eq!(state["node_status"]["n3"], "maintenance");
    managed.assert_calm(&[master]);
}

/// With the other daemon in `PMXCFS_PEER_BIN` on one node, if there is one.
#[test]
fn switch_to_corosync_lite_keeps_fencing_safe() {
    or_skip!(is_runnable(&needs::CLUSTER));
    let mut settings = Settings::new(NODES.len()).with_messaging("corosync");
    settings.use_default_timers();
    let own = binary().unwrap();
    let binaries = [own.clone(), peer_binary().unwrap_or(own.clone()), own];
    let mut cluster = Cluster::start_with(&settings, &binaries).unwrap();
    cluster.lab.hosts().iter().for_each(install);
    let mut managed = Managed::start(&mut cluster, &NODES);
    assert_eq!(managed.await_running(&NODES, ROUNDS), NODES);
    managed.switch(&NODES, Messaging::Lite);
    assert_eq!(managed.await_running(&NODES, ROUNDS), NODES);

    // Its services run on, so that they could feed the watchdog too long.
    managed.cluster.lab.isolate(3).unwrap();
    let place = managed.await_running(&[1, 2], RECOVERY)[2];
    let changed = |id, path| {
        let file = fs::metadata(managed.cluster.lab.host(id).path(path));
        file.unwrap().modified().unwrap()
    };
    let margin =
        changed(place, "/run/qemu-server/300.pid").duration_since(changed(3, "/run/watchdog-fed"));
    eprintln!("the guest starts elsewhere {margin:?} after the last feed of its node's watchdog");
    assert!(margin.unwrap() > WATCHDOG + RESET);

    managed.cluster.power_off(3);
    run(managed.cluster.lab.host(1), "pvecm", &["delnode", "n3"]);
    await_ok(ROUNDS, "the removal on the other node", || {
        let status = run(managed.cluster.lab.host(2), "pvecm", &["status"]);
        ensure!(status.contains("Expected votes:   2"), "{status}");
        Ok(())
    });
    managed.switch(&[1, 2], Messaging::Corosync);
    assert_eq!(managed.await_running(&[1, 2], ROUNDS), [1, 2, place]);
}
