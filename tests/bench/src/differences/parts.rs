//! The parts of the comparison. Each starts its own nodes, so it can run alone.

use std::fmt;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use lab::cluster::Cluster;
use lab::daemon::Pmxcfs;
use lab::tenants::{RRD_SOCKET, rrdcached};
use lab::threads::in_background;
use lab::wait::eventually;

use super::side::{Node, Side};

/// Time limit for a program to reach the point where it waits, even on a busy machine.
const READY_LIMIT: Duration = Duration::from_secs(120);

/// How much work is generated.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Selects the generated operations.
    pub seed: u32,
    /// How many there are.
    pub operations: u32,
    /// Number of guests in [`Part::Large`].
    pub guests: u32,
}

/// A part of the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// The observed files and their counters
    Counters,
    /// Each request of the local service, with good and bad bodies
    Requests,
    /// The subcommands of pvecm, and their options
    Commands,
    /// The options of the datacenter, and their properties
    Options,
    /// Which types of storage are shared
    Storages,
    /// Files, through the cache of the modules and through the mount
    Files,
    /// Locks
    Locks,
    /// The file cluster-id
    Identity,
    /// Guests and their properties
    Guests,
    /// The next VMID, and the list of used ones
    Vmids,
    /// Status keys, tasks and the log
    Status,
    /// What pvestatd sends, and the RRD files
    Statistics,
    /// Users, permissions, tokens and tickets
    Access,
    /// The CA and the node's certificate
    Certificates,
    /// The checks of a join, on a new node
    Join,
    /// Clients while the daemon restarts
    Restart,
    /// Operations that the seed selects
    Generated,
    /// Answers that are larger than one message
    Large,
    /// Three nodes, which on our side are ours, upstream's, and ours without Proxmox VE
    Cluster,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl Part {
    pub(super) fn run(self, side: &mut Side<'_>, plan: Plan) -> Result<()> {
        let numbers = match self {
            Self::Identity => return identity(side),
            Self::Statistics => return statistics(side),
            Self::Restart => return clients_in_restart(side),
            Self::Cluster => return cluster(side),
            Self::Generated => vec![plan.seed.to_string(), plan.operations.to_string()],
            Self::Large => vec![plan.guests.to_string()],
            _ => Vec::new(),
        };
        let nodes = match self {
            Self::Join => side.installed()?,
            // Only a member can leave its cluster.
            Self::Storages => side.cluster(&[Node::Ours])?,
            _ => side.standalone()?,
        };
        let args = Vec::from_iter(numbers.iter().map(String::as_str));
        side.run(nodes.lab.host(1), "", &self.to_string(), &args)
    }
}

fn identity(side: &mut Side<'_>) -> Result<()> {
    let mut node = side.standalone()?;
    side.run(node.lab.host(1), "", "identity", &["new"])?;
    for (stage, options) in [("local", &["-l"][..]), ("removed", &[][..])] {
        side.stop(&mut node, 1)?;
        node.start_pmxcfs(1, options)?;
        side.run(
            node.lab.host(1),
            &format!("{stage}: "),
            "identity",
            &[stage],
        )?;
    }
    Ok(())
}

fn statistics(side: &mut Side<'_>) -> Result<()> {
    let node = side.standalone()?;
    let host = node.lab.host(1);
    side.run(host, "", "statistics", &[])?;
    side.run(host, "", "rrd", &["300"])?;
    let _cache = rrdcached(host)?;
    side.run(host, "with rrdcached: ", "rrd", &["400", RRD_SOCKET])
}

fn clients_in_restart(side: &mut Side<'_>) -> Result<()> {
    let Cluster {
        mut pmxcfs,
        lab,
        binaries,
        ..
    } = side.standalone()?;
    let (host, daemon) = (lab.host(1), pmxcfs.pop().flatten());
    let (ended, restarted) = in_background(
        [daemon],
        |daemon, end| {
            let ready = host.path("/run/stack-ready");
            let is_ready = || ready.exists() || end.is_reached();
            eventually(READY_LIMIT, "a client with a lock", is_ready)?;
            let started = daemon.context("the daemon is not running")?.stop();
            let started = started.and_then(|_| Pmxcfs::start_binary(host, &binaries[0], &[]));
            fs::write(host.path("/run/stack-restarted"), "")?;
            started
        },
        || side.run(host, "", "restart", &[]),
    );
    restarted.into_iter().try_for_each(|it| it.map(drop))?;
    ended
}

fn cluster(side: &mut Side<'_>) -> Result<()> {
    let mut cluster = side.cluster(&[Node::Ours, Node::Original, Node::Debian])?;
    for host in cluster.lab.hosts() {
        side.prepare(host, "member", &["announce"])?;
    }
    side.run(cluster.lab.host(1), "", "member", &["compare"])?;
    for program in ["files", "locks", "access", "guests"] {
        side.run(cluster.lab.host(1), "", program, &[])?;
    }
    for round in ["1", "2"] {
        for id in 1..=cluster.binaries.len() {
            if round == "2" {
                side.stop(&mut cluster, id)?;
                cluster.start_pmxcfs(id, &[])?;
                cluster.await_in_sync()?;
            }
            side.prepare(cluster.lab.host(id), "tell", &[round])?;
        }
        for host in cluster.lab.hosts() {
            side.prepare(host, "measure", &[round])?;
        }
        for host in cluster.lab.hosts() {
            let prefix = format!("round {round} on {}: ", host.name());
            side.run(host, &prefix, "see", &[round])?;
        }
    }
    side.run(cluster.lab.host(1), "", "member", &["cipher"])?;
    cluster.await_equal()
}
