//! A cluster on test hosts, with Corosync and pmxcfs on each.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::compare;
use crate::corosync::{Corosync, Settings};
use crate::daemon::{self, MOUNT_POINT, Pmxcfs};
use crate::wait::eventually_ok;
use crate::{Host, Lab, Program};

/// Time limit for nodes to find each other and synchronize, even on a busy machine.
pub const SYNC_DEADLINE: Duration = Duration::from_secs(60);
/// Write permission of the owner; clients check it to find out whether a node is quorate.
const OWNER_WRITE: u32 = 0o200;

/// Hosts with both daemons. Fields are dropped in order: daemons stop before their hosts.
#[derive(Debug)]
pub struct Cluster {
    /// The pmxcfs of each node; `None` while a test has stopped it.
    pub pmxcfs: Vec<Option<Pmxcfs>>,
    /// The Corosync of each node; `None` while a test has stopped it.
    pub corosync: Vec<Option<Corosync>>,
    /// The hosts and their networks.
    pub lab: Lab,
    /// The pmxcfs binary of each node, from its next start on.
    pub binaries: Vec<PathBuf>,
    /// The Corosync binary of each node.
    messaging: Vec<PathBuf>,
}

impl Cluster {
    /// Starts `count` nodes with the pmxcfs under test and waits until they are in sync.
    ///
    /// # Errors
    /// If a requirement is missing, or a daemon does not start.
    pub fn start(count: usize) -> Result<Self> {
        Self::with_settings(&Settings::new(count))
    }

    /// Like [`start`](Self::start), with these settings.
    ///
    /// # Errors
    /// If a requirement is missing, or a daemon does not start.
    pub fn with_settings(settings: &Settings) -> Result<Self> {
        Self::start_with(settings, &vec![daemon::binary()?; settings.nodes.len()])
    }

    /// Starts nodes with these settings and a pmxcfs binary for each.
    ///
    /// # Errors
    /// If a requirement is missing, or a daemon does not start.
    pub fn start_with(settings: &Settings, binaries: &[PathBuf]) -> Result<Self> {
        let lab = Lab::new(binaries.len())?;
        let corosync = Corosync::start_cluster(&lab, settings)?;
        Self::over(lab, corosync, binaries)
    }

    /// Starts pmxcfs on hosts that already run Corosync, and waits until they are in sync.
    ///
    /// # Errors
    /// If a daemon does not start.
    pub fn over(lab: Lab, corosync: Vec<Corosync>, binaries: &[PathBuf]) -> Result<Self> {
        let mut cluster = Self::without_pmxcfs(lab, corosync, binaries);
        for (host, binary) in cluster.lab.hosts().iter().zip(binaries) {
            cluster.pmxcfs[host.id() - 1] = Some(Pmxcfs::spawn(host, binary, &[])?);
        }
        for daemon in cluster.pmxcfs.iter().flatten() {
            daemon.await_mounted()?;
        }
        cluster.await_in_sync()?;
        Ok(cluster)
    }

    /// Hosts that already run Corosync, for a test that starts each pmxcfs itself.
    #[must_use]
    pub fn without_pmxcfs(lab: Lab, corosync: Vec<Corosync>, binaries: &[PathBuf]) -> Self {
        Self {
            pmxcfs: binaries.iter().map(|_| None).collect(),
            messaging: corosync.iter().map(|it| it.path().to_owned()).collect(),
            corosync: corosync.into_iter().map(Some).collect(),
            lab,
            binaries: binaries.to_vec(),
        }
    }

    /// Starts pmxcfs on a node where it is not running.
    ///
    /// # Errors
    /// If it does not start.
    ///
    /// # Panics
    /// If there is no such node.
    pub fn start_pmxcfs(&mut self, id: usize, args: &[&str]) -> Result<()> {
        let host = self.lab.host(id);
        let daemon = Pmxcfs::start_binary(host, &self.binaries[id - 1], args)?;
        self.pmxcfs[id - 1] = Some(daemon);
        Ok(())
    }

    /// From its next start on, the pmxcfs under test has a clock on this node that is off by so many
    /// seconds. Needs `libfaketime`.
    ///
    /// # Errors
    /// If its start script cannot be written.
    pub fn set_clock(&mut self, id: usize, error: i32) -> Result<()> {
        let clock = format!(
            "export LD_PRELOAD='/usr/$LIB/faketime/libfaketimeMT.so.1' FAKETIME={error:+}\n\
             export DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1"
        );
        let script = self.lab.dir().join(format!("clock-{id}"));
        self.binaries[id - 1] = daemon::wrapped(script, &clock, &daemon::binary()?)?;
        Ok(())
    }

    /// Starts Corosync on a node where it is not running.
    ///
    /// # Errors
    /// If it cannot be started.
    ///
    /// # Panics
    /// If there is no such node.
    pub fn start_corosync(&mut self, id: usize) -> Result<()> {
        let daemon = Corosync::start_program(self.lab.host(id), &self.messaging[id - 1])?;
        self.corosync[id - 1] = Some(daemon);
        Ok(())
    }

    /// Starts what is not running on a node: the host, Corosync and pmxcfs.
    ///
    /// # Errors
    /// If one of them does not start.
    pub fn start_node(&mut self, id: usize) -> Result<()> {
        if self.lab.host(id).pid().is_err() {
            self.lab.boot(id)?;
        }
        if self.corosync[id - 1].is_none() {
            self.start_corosync(id)?;
        }
        if self.pmxcfs[id - 1].is_none() {
            self.start_pmxcfs(id, &[])?;
        }
        Ok(())
    }

    /// Ends all processes of a node immediately.
    pub fn power_off(&mut self, id: usize) {
        self.lab.power_off(id);
        (self.pmxcfs[id - 1], self.corosync[id - 1]) = (None, None);
    }

    /// The process of a node's pmxcfs.
    ///
    /// # Errors
    /// If it has been stopped.
    pub fn pmxcfs(&self, id: usize) -> Result<&Program> {
        let daemon = self.pmxcfs[id - 1].as_ref().map(Pmxcfs::program);
        daemon.context("pmxcfs is not running")
    }

    /// The process of a node's Corosync.
    ///
    /// # Errors
    /// If it has been stopped.
    pub fn corosync(&self, id: usize) -> Result<&Program> {
        let daemon = self.corosync[id - 1].as_ref().map(Corosync::program);
        daemon.context("Corosync is not running")
    }

    /// Checks that both daemons run on all nodes.
    pub fn check_running(&self) -> Result<()> {
        (1..=self.binaries.len()).try_for_each(|id| {
            self.pmxcfs(id)?.check_running()?;
            self.corosync(id)?.check_running()
        })
    }

    /// The mounted directories of all nodes.
    #[must_use]
    pub fn roots(&self) -> Vec<PathBuf> {
        let hosts = self.lab.hosts().iter();
        hosts.map(|host| host.path(MOUNT_POINT)).collect()
    }

    /// A path in the mounted directory of a node.
    #[must_use]
    pub fn path(&self, id: usize, path: impl AsRef<Path>) -> PathBuf {
        self.lab.host(id).path(MOUNT_POINT).join(path)
    }

    /// Waits until every node is quorate, sees all nodes as online, and accepts a change that all
    /// nodes see.
    ///
    /// # Errors
    /// If that takes longer than [`SYNC_DEADLINE`].
    pub fn await_in_sync(&self) -> Result<()> {
        for host in self.lab.hosts() {
            self.await_online(host.id(), self.binaries.len())?;
        }
        let probe = |host: &Host| format!("sync-probe-{}", host.name());
        for host in self.lab.hosts() {
            eventually_ok(SYNC_DEADLINE, "a writable node", || {
                match fs::create_dir(self.path(host.id(), probe(host))) {
                    // An earlier attempt may have been applied although it failed.
                    Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
                    result => Ok(result?),
                }
            })?;
        }
        for host in self.lab.hosts() {
            eventually_ok(SYNC_DEADLINE, "the changes of all nodes", || {
                let mut others = self.lab.hosts().iter();
                others.try_for_each(|other| {
                    fs::metadata(self.path(host.id(), probe(other)))?;
                    Ok(())
                })
            })?;
        }
        for host in self.lab.hosts() {
            fs::remove_dir(self.path(host.id(), probe(host)))?;
        }
        Ok(())
    }

    /// Waits until a node is quorate and sees `count` nodes as online.
    ///
    /// # Errors
    /// If that takes longer than [`SYNC_DEADLINE`].
    pub fn await_online(&self, id: usize, count: usize) -> Result<()> {
        let what = format!("{count} nodes online for n{id}");
        eventually_ok(SYNC_DEADLINE, &what, || {
            let online = online(self.lab.host(id))?;
            ensure!(online.len() == count, "online: {online:?}");
            Ok(())
        })
    }

    /// Waits until a node's tree is writable or read-only.
    ///
    /// # Errors
    /// If that takes longer than [`SYNC_DEADLINE`].
    pub fn await_writable(&self, id: usize, writable: bool) -> Result<()> {
        await_writable(self.lab.host(id), writable)
    }

    /// Waits until trees and databases of all nodes are equal.
    ///
    /// # Errors
    /// The first differences, if there still are any after [`SYNC_DEADLINE`].
    pub fn await_equal(&self) -> Result<()> {
        compare::await_equal(SYNC_DEADLINE, self.lab.hosts())
    }

    /// Stops all daemons cleanly.
    ///
    /// # Errors
    /// If one does not exit, or exits with an error.
    pub fn stop(mut self) -> Result<()> {
        for daemon in self.pmxcfs.iter_mut().filter_map(Option::take) {
            daemon.stop_ok()?;
        }
        self.corosync
            .iter_mut()
            .filter_map(Option::take)
            .try_for_each(Corosync::stop)
    }
}

/// Waits until a host's tree is writable or read-only.
///
/// # Errors
/// If that takes longer than [`SYNC_DEADLINE`].
pub fn await_writable(host: &Host, writable: bool) -> Result<()> {
    let what = if writable { "writable" } else { "read-only" };
    eventually_ok(SYNC_DEADLINE, &format!("{} {what}", host.name()), || {
        let mode = fs::symlink_metadata(host.path(MOUNT_POINT).join("local"))?.mode();
        ensure!((mode & OWNER_WRITE != 0) == writable, "mode {mode:o}");
        Ok(())
    })
}

/// Names of the nodes that a host sees as online, sorted.
///
/// # Errors
/// If it has no quorum.
pub fn online(host: &Host) -> Result<Vec<String>> {
    let text = fs::read_to_string(host.path(MOUNT_POINT).join(".members"))?;
    let members: Value = serde_json::from_str(&text)?;
    let nodes = members["nodelist"].as_object();
    let nodes = nodes.context("no node list yet")?.iter();
    ensure!(members["cluster"]["quorate"] == 1, "members: {text}");
    let online = nodes.filter(|(_, node)| node["online"] == 1);
    let mut names: Vec<_> = online.map(|(name, _)| name.clone()).collect();
    names.sort();
    Ok(names)
}
