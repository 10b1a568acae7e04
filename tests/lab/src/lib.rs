//! A lab: test hosts on this machine, connected by two networks.
//!
//! A host has its own host name, network, process IDs, IPC objects and view of the file system
//! (namespaces created by the test itself), but no kernel of its own. Two bridges connect the
//! hosts, in a network namespace that only they can reach, so the machine's own network is not
//! affected.
//!
//! Lifetime: all processes of a host end with its process 1, which ends when this process does, for
//! whatever reason; namespaces and mounts disappear with their last process. The files of all hosts
//! are in one directory, which is removed when the [`Lab`] is dropped or, after a kill, by the next
//! lab.
//!
//! | path on a host | content |
//! |---|---|
//! | `/etc`, `/var/lib`, `/root` | the machine's, copy-on-write |
//! | `/etc/corosync`, `/var/lib/corosync`, `/var/lib/pve-cluster` | [`Host::disk`] |
//! | `/run`, `/dev/shm` | empty after each boot |
//! | `/proc/sys/kernel/random/boot_id` | new after each boot |
//! | everything else | the machine's |
//!
//! The public modules run daemons on hosts ([`corosync`], [`daemon`], [`perl`], [`tenants`]), combine them
//! ([`cluster`], [`shape`], [`services`]) and observe them ([`compare`], [`conflicts`], [`direct`], [`process`], [`pve2`],
//! [`quorum`]).

#![allow(
    clippy::missing_errors_doc,
    reason = "the errors of a harness end the test, and explain themselves"
)]

pub mod agent;
pub mod cluster;
pub mod compare;
pub mod conflicts;
pub mod corosync;
pub mod daemon;
mod dir;
pub mod direct;
mod disk;
pub mod expect;
pub mod files;
mod host;
mod lifeline;
mod memory;
mod namespaces;
pub mod needs;
mod network;
pub mod perl;
mod priority;
pub mod process;
mod program;
pub mod pve2;
pub mod quorum;
mod relay;
mod requirements;
pub mod ring;
pub mod rootless;
pub mod sample;
pub mod services;
pub mod shape;
pub mod signals;
pub mod statistics;
mod syncs;
pub mod tenants;
pub mod threads;
pub mod tunnel;
pub mod wait;
pub mod writers;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
pub use rng;
pub use skip::or_skip;

use dir::LabDir;
pub use disk::{Disk, Format, Frozen, Written};
pub use host::{Host, Output};
pub use memory::Memory;
use namespaces::Namespaces;
pub use network::{LINKS, Limit, Limited, address};
pub(crate) use priority::messaging_prefix;
pub use program::{Program, Programs, Stutter};
pub use program::{in_time, in_time_by_steps};
pub use requirements::{Requirement, available, require};

use network::Network;

/// Maximum number of hosts in a lab: their addresses end in their number.
const HOSTS_MAX: usize = 250;

/// Test hosts and the networks between them.
#[derive(Debug)]
pub struct Lab {
    hosts: Vec<Host>,
    network: Network,
    dir: LabDir,
}

impl Lab {
    /// Creates `count` hosts, numbered from 1 and named `n1`, `n2`, and so on.
    ///
    /// # Errors
    /// If a [`Requirement`] is missing, or the kernel denies a namespace.
    pub fn new(count: usize) -> Result<Self> {
        ensure!(
            (1..=HOSTS_MAX).contains(&count),
            "a lab has 1 to {HOSTS_MAX} hosts, not {count}"
        );
        require(&needs::HOSTS)?;
        let dir = LabDir::new()?;
        let network = Network::new(count)?;
        let hosts = (1..=count)
            .map(|id| Host::new(id, count, dir.path()))
            .collect();
        let mut lab = Self {
            hosts,
            network,
            dir,
        };
        for id in 1..=count {
            lab.boot(id)?;
        }
        Ok(lab)
    }

    /// Like [`new`](Self::new), for hosts that support [`Host::set_sync_time`].
    ///
    /// # Errors
    /// As for [`new`](Self::new).
    pub fn with_slow_disks(count: usize) -> Result<Self> {
        let mut lab = Self::new(count)?;
        lab.hosts.iter_mut().for_each(Host::intercept_syncs);
        Ok(lab)
    }

    /// The host with this number.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn host(&self, id: usize) -> &Host {
        let host = id.checked_sub(1).and_then(|index| self.hosts.get(index));
        host.unwrap_or_else(|| panic!("no host {id}: they are 1 to {}", self.hosts.len()))
    }

    /// All hosts, by number.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Directory that contains the files of all hosts.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Copies the logs of all hosts, and the files in the directory that `more` names for each, to a
    /// new directory that stays.
    pub fn keep(&self, prefix: &str, more: impl Fn(&Host) -> PathBuf) -> Result<PathBuf> {
        let mut builder = tempfile::Builder::new();
        let kept = builder.prefix(prefix).tempdir_in("/var/tmp")?.keep();
        for host in &self.hosts {
            let target = kept.join(host.name());
            fs::create_dir(&target)?;
            for source in [self.dir().join(host.name()), more(host)] {
                // A host that is powered off may lack it.
                for entry in fs::read_dir(source).into_iter().flatten().flatten() {
                    if entry.file_type()?.is_file() {
                        fs::copy(entry.path(), target.join(entry.file_name()))?;
                    }
                }
            }
        }
        Ok(kept)
    }

    /// Starts a host that was powered off. Its files are unchanged; no daemon runs.
    ///
    /// # Errors
    /// If it is already running, or the kernel denies a namespace.
    ///
    /// # Panics
    /// If there is no such host.
    pub fn boot(&mut self, id: usize) -> Result<()> {
        let namespaces = self.hosts[id - 1].boot()?;
        self.network.attach(id, &namespaces)
    }

    /// Ends all processes of a host immediately, like a power cut. Written data is kept.
    ///
    /// # Panics
    /// If there is no such host.
    pub fn power_off(&mut self, id: usize) {
        self.hosts[id - 1].power_off();
    }

    /// Connects or disconnects the cable of a host's link.
    ///
    /// # Errors
    /// If the kernel reports an error.
    pub fn set_cable(&self, id: usize, link: usize, plugged: bool) -> Result<()> {
        self.network.set_cable(id, link, plugged)
    }

    /// Disconnects and reconnects a cable that many times, and waits each time until the host has
    /// noticed.
    ///
    /// # Errors
    /// If the kernel reports an error, or the host does not notice.
    pub fn flap(&self, id: usize, link: usize, times: usize) -> Result<()> {
        for plugged in [false, true].repeat(times) {
            self.network.set_cable(id, link, plugged)?;
            Network::await_carrier(self.host(id), link, plugged)?;
        }
        Ok(())
    }

    /// Limits the capacity of all links of a host until it is powered off.
    ///
    /// # Errors
    /// If the kernel reports an error.
    ///
    /// # Panics
    /// If there is no such host.
    pub fn limit(&self, id: usize, limit: Limit) -> Result<()> {
        self.network.limit(self.host(id), limit)
    }

    /// Ends the limit of a running host at the switch.
    ///
    /// # Errors
    /// If the kernel reports an error.
    pub fn unlimit(&self, id: usize) -> Result<()> {
        self.network.unlimit(id)
    }

    /// Makes the round trips between a running host and all others take this much longer, on all links
    /// and across reboots. Zero ends that. The distances of two hosts add up.
    ///
    /// # Errors
    /// If the kernel reports an error.
    pub fn set_distance(&mut self, id: usize, round_trip: Duration) -> Result<()> {
        self.network.set_distance(id, round_trip)
    }

    /// Isolates a host from all others on both links, by silently dropping packets.
    ///
    /// # Errors
    /// If the kernel reports an error.
    pub fn isolate(&mut self, id: usize) -> Result<()> {
        let others: Vec<_> = (1..=self.hosts.len())
            .filter(|other| *other != id)
            .collect();
        self.partition(&[&[id], &others])
    }

    /// Partitions the network: hosts only reach others of the same group. Hosts in no group reach
    /// all others.
    ///
    /// # Errors
    /// If the kernel reports an error.
    pub fn partition(&mut self, groups: &[&[usize]]) -> Result<()> {
        let mut cut = Vec::new();
        for (index, group) in groups.iter().enumerate() {
            let later = groups[index + 1..].concat();
            cut.extend(pairs(group, &later).chain(pairs(&later, group)));
        }
        self.network.lose(cut, None, 100)
    }

    /// Drops all packets from some hosts to others, in this direction only.
    pub fn block(&mut self, from: &[usize], to: &[usize]) -> Result<()> {
        self.network.lose(pairs(from, to), None, 100)
    }

    /// Drops a percentage of the packets from one host to another, on one link or on all.
    ///
    /// # Errors
    /// If the kernel reports an error.
    pub fn lose(&mut self, from: usize, to: usize, link: Option<usize>, percent: u8) -> Result<()> {
        self.network.lose([(from, to)], link, percent)
    }

    /// Drops a percentage of the packets between a host and all others, in both directions and on
    /// all links.
    ///
    /// # Errors
    /// If the kernel reports an error.
    pub fn lose_around(&mut self, id: usize, percent: u8) -> Result<()> {
        let others = (1..=self.hosts.len()).filter(|other| *other != id);
        let both_ways = others.flat_map(|other| [(id, other), (other, id)]);
        self.network.lose(both_ways, None, percent)
    }

    /// Ends all network faults: cables are connected, no packets are dropped.
    ///
    /// # Errors
    /// If the kernel reports an error.
    pub fn heal(&mut self) -> Result<()> {
        self.network.heal()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for host in &mut self.hosts {
            host.power_off();
        }
        self.network.power_off();
    }
}

/// Each sender with each receiver.
fn pairs(senders: &[usize], receivers: &[usize]) -> impl Iterator<Item = (usize, usize)> {
    let from = move |from| receivers.iter().map(move |to| (from, *to));
    senders.iter().copied().flat_map(from)
}

/// A path in the file system as a process sees it.
fn below_root(pid: u32, path: &Path) -> PathBuf {
    let inner = path.strip_prefix("/").unwrap_or(path);
    PathBuf::from(format!("/proc/{pid}/root")).join(inner)
}

/// Namespaces shared by a host and the programs that run on it.
type SharedNamespaces = Arc<Namespaces>;
