//! Hosts with small disks and clocks of their own.
//!
//! The disk of a database is a small file system in memory, mounted outside of the host, so it
//! survives a power loss. The clock is a library that the daemons are started with (Debian's
//! `libfaketime`): it adds an offset, read from a file, to the time of day. The monotonic clock and
//! the machine's clock stay as they are.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

use super::faults::{Fault, Kind};
use super::memory::Daemon;
use super::{KEPT, NODES, Plan};
use lab::Lab;
use lab::cluster::Cluster;
use lab::corosync::{Corosync, Settings, program_of};
use lab::daemon::binary;
use lab::ring::is_complaint;

pub(super) const DATABASE_DIR: &str = "var/lib/pve-cluster";
/// Room for the largest tree of the writers, and for a history of files, which leaves 64 MiB free.
const DISK: &str = "size=160m";
/// Pruning and comparing the history take memory in proportion to its log. With this limit, the log is full by the end of
/// the warm-up, so any later growth is a leak.
const OPTIONS: &str = "history-size = 4\n";

/// The error of pmxcfs for a write that arrives when the node has just lost quorum, which any fault can cause.
const LATE_WRITE: &str = "could not be applied";
/// The errors that pmxcfs may log in a round in which its own node has that fault.
const EXPLAINED: [(Kind, &str); 3] = [
    (Kind::FullDisk, "could not be written"),
    (Kind::KillMessaging, "no connection to corosync"),
    (Kind::FreezeMessaging, "does not keep up with the cluster"),
];
/// Parts of lines of lower levels in which pmxcfs reports a defect.
const INTERNAL: [&str; 3] = [
    "panicked",
    "differs from the one that was verified",
    "do not make its tree",
];

/// A running cluster.
pub(super) struct Hosts {
    pub(super) cluster: Cluster,
    /// The daemons under test on each node.
    own: Vec<(usize, &'static str)>,
    /// How many lines of their logs have been checked.
    checked: BTreeMap<(usize, &'static str), usize>,
}

/// Gives this process its own view of mounts, so that those of the disks end with it. Call it
/// before any thread is started.
///
/// # Errors
/// If the kernel denies it.
pub fn own_mounts() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS).context("cannot separate the mounts")?;
    let (none, flags) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
    Ok(mount(none, "/", none, flags, none)?)
}

/// The library for clocks, if it is installed.
#[must_use]
pub fn faketime() -> Option<PathBuf> {
    let places = fs::read_dir("/usr/lib").ok()?.flatten();
    let mut paths = places.map(|dir| dir.path().join("faketime/libfaketimeMT.so.1"));
    paths.find(|path| path.exists())
}

/// Whether a fault can happen to a node.
pub(super) fn allows(plan: &Plan, kind: Kind, node: usize) -> bool {
    match kind {
        // The timers of the C daemon follow the clock: set back, it does not join the others again.
        Kind::Clock => faketime().is_some() && !plan.is_peer(node),
        // After that, writers on the C daemon hang until it is restarted.
        Kind::FullDisk => !plan.is_peer(node),
        _ => !(kind.kills() && node == KEPT),
    }
}

impl Hosts {
    pub(super) fn start(plan: &Plan) -> Result<Self> {
        let mut lab = Lab::new(NODES.len())?;
        let mut settings = Settings::new(NODES.len());
        settings.use_default_timers();
        let (mut messaging, mut binaries, mut own) = (Vec::new(), Vec::new(), Vec::new());
        for id in NODES {
            lab.power_off(id);
            let (flags, disk) = (MsFlags::empty(), lab.host(id).disk(DATABASE_DIR));
            mount(Some("tmpfs"), &disk, Some("tmpfs"), flags, Some(DISK))?;
            lab.boot(id)?;
            fs::write(lab.host(id).path("/etc/pmxcfs.conf"), OPTIONS)?;
            let program = program_of(plan.messaging, id)?;
            if program.ends_with("corosync-lite") {
                own.push((id, "corosync-lite"));
            }
            messaging.push(with_clock(lab.dir(), id, "messaging", &program)?);
            let pmxcfs = match &plan.peer {
                Some((peer, node)) if *node == id => peer.clone(),
                _ => {
                    own.push((id, "pmxcfs"));
                    binary()?
                }
            };
            binaries.push(with_clock(lab.dir(), id, "pmxcfs", &pmxcfs)?);
        }
        let names = messaging.iter().map(|path| path.to_string_lossy());
        settings.messaging = names.collect::<Vec<_>>().join(":");
        let corosync = Corosync::start_cluster(&lab, &settings)?;
        let cluster = Cluster::over(lab, corosync, &binaries)?;
        Ok(Self {
            cluster,
            own,
            checked: BTreeMap::new(),
        })
    }

    /// Each node with the root of its tree, until the host is powered off.
    pub(super) fn roots(&self) -> [(usize, PathBuf); NODES.len()] {
        NODES.map(|id| (id, self.cluster.path(id, "")))
    }

    pub(super) fn set_clock(&self, id: usize, offset: i64) -> Result<()> {
        Ok(fs::write(
            clock(self.cluster.lab.dir(), id),
            format!("{offset:+}\n"),
        )?)
    }

    /// Starts the daemons that do not run. The C daemon only starts in a ring that exists.
    pub(super) fn start_missing(&mut self) -> Result<()> {
        let cluster = &mut self.cluster;
        for id in NODES {
            if cluster.corosync[id - 1].is_none() {
                cluster.start_corosync(id)?;
            }
        }
        for id in NODES {
            if cluster.pmxcfs[id - 1].is_some() {
                continue;
            }
            if !self.own.contains(&(id, "pmxcfs"))
                && let Some(corosync) = &cluster.corosync[id - 1]
            {
                corosync.await_members(cluster.lab.host(id), NODES.len())?;
            }
            cluster.start_pmxcfs(id, &[])?;
        }
        Ok(())
    }

    /// The running daemons under test.
    pub(super) fn own_programs(&self) -> Vec<Daemon> {
        let program = |id, name| match name {
            "pmxcfs" => self.cluster.pmxcfs(id),
            _ => self.cluster.corosync(id),
        };
        let own = self.own.iter();
        own.filter_map(|&(id, name)| Some((id, name, program(id, name).ok()?.pid())))
            .collect()
    }

    /// Checks that since the last round, no daemon under test has logged an error that these faults do not explain.
    pub(super) fn check_logs(&mut self, faults: &[Fault]) -> Result<()> {
        for &(id, name) in &self.own {
            let kinds = Vec::from_iter(faults.iter().filter(|it| it.node == id).map(|it| it.kind));
            let (log, is_wrong): (_, &dyn Fn(&str) -> bool) = match name {
                "pmxcfs" => ("pmxcfs", &|line| is_defect(line, &kinds)),
                _ => ("corosync", &is_complaint),
            };
            let text = self.cluster.lab.host(id).log(log);
            ensure!(!text.is_empty(), "{name} on n{id} has no log");
            // The last line may be incomplete, and is then checked again.
            let checked = self.checked.insert((id, name), text.matches('\n').count());
            let mut lines = text.lines().skip(checked.unwrap_or(0));
            if let Some(line) = lines.find(|line| is_wrong(line)) {
                bail!("{name} on n{id} reports: {line}");
            }
        }
        Ok(())
    }

    /// Copies logs and databases to a directory that stays, together with the error.
    pub(super) fn keep_logs(&self, error: &str) -> Result<PathBuf> {
        let lab = &self.cluster.lab;
        let kept = lab.keep("pmxcfs-soak-", |host| host.disk(DATABASE_DIR))?;
        fs::write(kept.join("error.txt"), error)?;
        Ok(kept)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in self.cluster.lab.hosts() {
            // The daemons keep the disk until they end. A directory with a mount cannot be removed.
            if let Err(error) = umount2(&host.disk(DATABASE_DIR), MntFlags::MNT_DETACH) {
                eprintln!("cannot unmount the disk of {}: {error}", host.name());
            }
        }
    }
}

/// Whether a line in the log of pmxcfs reports a defect, if its node has had these faults.
fn is_defect(line: &str, faults: &[Kind]) -> bool {
    let explains = |(kind, part): &(Kind, &str)| faults.contains(kind) && line.contains(part);
    let is_expected = line.contains(LATE_WRITE) || EXPLAINED.iter().any(explains);
    INTERNAL.iter().any(|part| line.contains(part)) || line.contains(" ERROR ") && !is_expected
}

fn clock(dir: &Path, id: usize) -> PathBuf {
    dir.join(format!("clock-{id}"))
}

/// A script that runs the program with the clock of its host.
fn with_clock(dir: &Path, id: usize, name: &str, program: &Path) -> Result<PathBuf> {
    let Some(library) = faketime() else {
        return Ok(program.to_owned());
    };
    let clock = clock(dir, id);
    fs::write(&clock, "+0\n")?;
    let script = dir.join(format!("{name}-{id}"));
    let variables = format!(
        "export LD_PRELOAD={} FAKETIME_TIMESTAMP_FILE={} FAKETIME_CACHE_DURATION=1
export FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1",
        library.display(),
        clock.display(),
    );
    lab::daemon::wrapped(script, &variables, program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_explained_by_faults_are_accepted() {
        let time = "2026-12-24T02:18:53.238243Z ";
        let line = |rest: &str| is_defect(&format!("{time}{rest}"), &[Kind::FullDisk]);
        let full = " ERROR pmxcfs::cluster::disk: the database could not be written; ...";
        assert!(!line(full));
        assert!(is_defect(full, &[Kind::Cut]));
        assert!(!line(
            " WARN pmxcfs::cluster::run: node lost quorum: no connection to n1"
        ));
        assert!(line("ERROR pmxcfs::cluster::run: something new"));
        let late = "ERROR pmxcfs::daemon::texts: writes to 'a' could not be published after its last close";
        assert!(line(&format!("{late}: no quorum")));
        assert!(line(
            " WARN pmxcfs: this node's tree differs from the one that was verified"
        ));
    }
}
