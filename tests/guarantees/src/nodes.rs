//! A cluster whose nodes have disks that can fail, and the ways to stop and start its daemons.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use super::faults::Kind;
use super::mount::{DIRECTORY, LARGE_DIRECTORY};
use super::plan::Plan;
use lab::cluster::{Cluster, SYNC_DEADLINE};
use lab::conflicts;
use lab::corosync::{await_quorate, program_of};
use lab::daemon::{MOUNT_POINT, Pmxcfs, STOP_DEADLINE, binary};
use lab::pve2::Service;
use lab::wait::{eventually, eventually_ok};
use lab::{Disk, Lab, Memory, Program};

pub(super) const DATABASE_DIR: &str = "/var/lib/pve-cluster";
const RING_DIR: &str = "/var/lib/corosync";
/// `TimeoutStopSec` of the daemon's unit.
const UNIT_STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// A running cluster.
pub(super) struct Nodes {
    /// The programs of a QDevice.
    _qdevice: Vec<Program>,
    pub(super) cluster: Cluster,
    pub(super) disks: Vec<Disk>,
    /// Empty unless the plan limits memory.
    pub(super) memory: Vec<Memory>,
    /// The nodes with another implementation.
    pub(super) peers: Vec<usize>,
    /// The nodes whose pmxcfs did not end when it was killed.
    pub(super) survivors: Vec<usize>,
    /// Counts what a long round has finished: large files, and the sessions of `ancient-image`.
    pub(super) steps: Arc<AtomicU64>,
}

impl Nodes {
    pub(super) fn start(plan: &Plan) -> Result<Self> {
        let lab = match plan.is_graded {
            true => Lab::with_slow_disks(plan.shape.running())?,
            false => Lab::new(plan.shape.running())?,
        };
        let mut settings = plan.shape.settings();
        settings.token = plan.token;
        let (mut disks, mut binaries, mut peers) = (Vec::new(), Vec::new(), Vec::new());
        for host in lab.hosts() {
            // Corosync exits if it cannot store the number of its ring.
            let is_lite = program_of(&settings.messaging, host.id())?.ends_with("corosync-lite");
            let dirs = [DATABASE_DIR, RING_DIR];
            disks.push(Disk::new(host, &dirs[..=usize::from(is_lite)])?);
            binaries.push(match &plan.peer {
                Some((peer, nodes)) if nodes.contains(&host.id()) => {
                    peers.push(host.id());
                    peer.clone()
                }
                _ => binary()?,
            });
        }
        let mut memory = Vec::new();
        if Kind::LowMemory.is_named(plan) {
            for (id, binary) in (1..).zip(&mut binaries) {
                let (group, script) = Memory::new(&lab, id, binary)?;
                memory.push(group);
                *binary = script;
            }
        }
        let (cluster, qdevice) = plan.shape.start(lab, &settings, &binaries)?;
        Ok(Self {
            _qdevice: qdevice,
            cluster,
            disks,
            memory,
            peers,
            survivors: Vec::new(),
            steps: Arc::default(),
        })
    }

    pub(super) fn all(&self) -> Vec<usize> {
        (1..=self.disks.len()).collect()
    }

    /// The log of each messaging daemon; empty if it does not run.
    pub(super) fn messaging_logs(&self) -> Vec<String> {
        let daemons = self.all().into_iter().map(|id| self.cluster.corosync(id));
        let logs = daemons.map(|daemon| daemon.map(Program::log).unwrap_or_default());
        logs.collect()
    }

    /// The nodes that have lost the majority of the ring since they had these logs.
    pub(super) fn excluded_since(&self, before: &[String]) -> Vec<usize> {
        let loses_majority = |line: &str| {
            let change = line.split_once("was formed. Members");
            let left = change.and_then(|(_, change)| change.split_once("left:"));
            left.is_some_and(|(_, ids)| 2 * ids.split_whitespace().count() >= before.len())
        };
        let logs = self.messaging_logs();
        let is_excluded = |id: &usize| {
            let new = logs[id - 1].strip_prefix(&before[id - 1]);
            new.is_some_and(|new| new.lines().any(loses_majority))
        };
        self.all().into_iter().filter(is_excluded).collect()
    }

    /// The nodes whose read lease is revoked, according to their logs.
    pub(super) fn without_lease(&self) -> Vec<usize> {
        let lacks_lease = |id: &usize| {
            let daemon = self.cluster.pmxcfs[id - 1].as_ref();
            let log = daemon.map(|it| it.program().log()).unwrap_or_default();
            log.rfind("checks with them before each read") > log.rfind("this node keeps up again")
        };
        self.all().into_iter().filter(lacks_lease).collect()
    }

    /// Kills pmxcfs if it runs.
    pub(super) fn kill_pmxcfs(&mut self, id: usize) -> Result<()> {
        let Some(daemon) = self.cluster.pmxcfs[id - 1].take() else {
            return Ok(());
        };
        // An error means that it has exited.
        drop(daemon.program().signal(Signal::SIGKILL));
        let is_dead = || daemon.program().check_running().is_err();
        if eventually(STOP_DEADLINE, "the end of pmxcfs", is_dead).is_err() {
            // One of its threads waits in the kernel for a call that the others would have answered.
            self.survivors.push(id);
            let host = self.cluster.lab.host(id);
            host.sh(&format!("umount --force --no-canonicalize {MOUNT_POINT}"))?;
        }
        Ok(())
    }

    /// Stops pmxcfs cleanly if it runs. The C daemon may have to be killed.
    pub(super) fn stop_pmxcfs(&mut self, id: usize) -> Result<()> {
        let ended = self.cluster.pmxcfs[id - 1].take().map(Pmxcfs::stop);
        if let Some(status) = ended.filter(|_| !self.peers.contains(&id)).transpose()? {
            ensure!(status.success(), "pmxcfs on n{id} exited with {status}");
        }
        Ok(())
    }

    /// Stops pmxcfs as systemd does, which kills it if that takes too long.
    pub(super) fn stop_as_unit(&mut self, id: usize) -> Result<()> {
        let daemon = self.cluster.pmxcfs(id)?;
        daemon.signal(Signal::SIGTERM)?;
        let has_ended = || daemon.check_running().is_err();
        drop(eventually(UNIT_STOP_TIMEOUT, "its end", has_ended));
        self.kill_pmxcfs(id)
    }

    /// Kills both daemons of these nodes, so that none can react to the end of another.
    pub(super) fn kill(&mut self, ids: &[usize]) -> Result<()> {
        for id in ids {
            self.cluster.pmxcfs(*id)?.freeze()?;
            self.cluster.corosync(*id)?.freeze()?;
        }
        for id in ids {
            self.kill_pmxcfs(*id)?;
            drop(self.cluster.corosync[id - 1].take());
        }
        Ok(())
    }

    /// Cuts the power of these nodes.
    pub(super) fn cut_power(&mut self, ids: &[usize]) -> Result<()> {
        self.kill(ids)?;
        for id in ids {
            self.disks[id - 1].cut_power(self.cluster.lab.host(*id))?;
        }
        ids.iter().for_each(|id| self.cluster.lab.power_off(*id));
        Ok(())
    }

    /// Starts the hosts and daemons of these nodes that do not run.
    pub(super) fn start_missing(&mut self, ids: &[usize]) -> Result<()> {
        let cluster = &mut self.cluster;
        for id in ids {
            if cluster.lab.host(*id).pid().is_err() {
                cluster.lab.boot(*id)?;
                self.disks[id - 1].mount(cluster.lab.host(*id))?;
            }
        }
        for id in ids {
            if cluster.corosync[id - 1].is_none() {
                cluster.start_corosync(*id)?;
            }
        }
        for id in ids {
            if cluster.pmxcfs[id - 1].is_none() {
                // The C daemon only starts in a ring that exists.
                if self.peers.contains(id) {
                    await_quorate(cluster.lab.host(*id), true)?;
                }
                cluster.start_pmxcfs(*id, &[])?;
                let connect = || Service::on(cluster.lab.host(*id));
                eventually_ok(SYNC_DEADLINE, "the service of pmxcfs", connect)?;
            }
        }
        Ok(())
    }

    /// Waits until all nodes are in sync, and checks that no daemon has exited.
    pub(super) fn await_whole(&self) -> Result<()> {
        // Its last step fails if the ring forms again just then.
        let in_sync = || self.cluster.await_in_sync();
        let result = eventually_ok(SYNC_DEADLINE, "a whole cluster", in_sync);
        self.cluster.check_running().and(result)
    }

    /// Removes the files of earlier rounds, and creates the directories for new ones.
    pub(super) fn clear(&self) -> Result<()> {
        let guests = self
            .all()
            .into_iter()
            .map(|id| format!("nodes/n{id}/qemu-server"));
        let others = [
            DIRECTORY,
            LARGE_DIRECTORY,
            "priv/lock",
            conflicts::DIRECTORY,
        ];
        for dir in guests.chain(others.map(str::to_owned)) {
            let dir = self.cluster.path(1, dir);
            fs::create_dir_all(&dir)?;
            for entry in fs::read_dir(dir)? {
                let path = entry?.path();
                fs::remove_file(&path).or_else(|_| fs::remove_dir(&path))?;
            }
        }
        Ok(())
    }

    /// Copies logs and databases to a directory that stays.
    pub(super) fn keep(&self) -> Result<PathBuf> {
        self.cluster
            .lab
            .keep("pmxcfs-guarantees-", |host| match host.pid() {
                Ok(_) => host.path(DATABASE_DIR),
                Err(_) => host.disk("."),
            })
    }
}
