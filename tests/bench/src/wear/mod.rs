//! How much the daemons of three nodes write to disk while the cluster does what it always does.
//!
//! An hour is scaled down in time. The kernel writes changed pages back every half a minute, and a
//! page that changes again after that counts again; so the disk is synced as often as in a real hour.

mod hour;
mod report;
mod statistics;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::unistd::syncfs;

pub(super) use self::statistics::start_sender;
pub use report::Report;
pub use statistics::{STATISTICS_OPTION, run_statistics};

use crate::Side;
use lab::cluster::Cluster;
use lab::corosync::Settings;
use lab::process::Usage;
use lab::sample::write_sample_tree;
use lab::tenants::{RRD_DIRECTORY, rrdcached};
use lab::wait::{eventually, now, rest};
use lab::{Host, Program};

/// Number of nodes.
pub const NODES: usize = 3;
/// Time between two rounds of the services, in seconds.
const ROUND: u32 = 10;
/// Rounds between two times at which the kernel writes changed pages back.
const WRITE_BACK: u32 = 3;
/// Time limit for the start of a service.
const READY_LIMIT: Duration = Duration::from_secs(60);

/// Guests on each node.
const GUESTS: usize = 4;

/// What to measure.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Length of the simulated time.
    pub minutes: u32,
    /// How many times faster than real time it passes.
    pub speed: u32,
}

/// Measures clusters of each daemon, one at a time.
///
/// # Errors
/// If a cluster does not start, or does not keep what was written.
pub fn measure(sides: &[Side], plan: Plan, mut log: impl FnMut(&str)) -> Result<Report> {
    let mut report = Report::new(plan.minutes);
    for side in sides {
        let begun = now();
        let nodes = one(side, plan).with_context(|| side.name.clone())?;
        log(&format!(
            "{}: {:.0} s",
            side.name,
            begun.elapsed().as_secs_f64()
        ));
        report.add(&side.name, nodes);
    }
    Ok(report)
}

/// Bytes that each daemon of a new cluster writes.
fn one(side: &Side, plan: Plan) -> Result<Vec<u64>> {
    let binaries = vec![side.binary.clone(); NODES];
    let cluster = Cluster::start_with(&Settings::new(NODES), &binaries)?;
    write_sample_tree(&cluster.path(1, ""))?;
    let interval = Duration::from_secs(ROUND.into()) / plan.speed;
    let hosts = cluster.lab.hosts();
    let mut services = Vec::new();
    for host in hosts {
        services.extend(start_statistics(host, interval)?);
    }
    let mut hour = hour::Hour::begin(&cluster)?;
    hosts.iter().try_for_each(await_files)?;
    let disk = File::open(hosts[0].disk(""))?;
    syncfs(&disk)?;
    let usage = || -> Result<Vec<u64>> {
        let daemons = cluster.pmxcfs.iter().flatten();
        daemons
            .map(|daemon| Ok(Usage::of(daemon.program().pid())?.write_bytes))
            .collect()
    };
    let before = usage()?;
    let start = now();
    for round in 1..=plan.minutes * 60 / ROUND {
        hour.round(round)?;
        if round % WRITE_BACK == 0 {
            syncfs(&disk)?;
        }
        rest((interval * round).saturating_sub(start.elapsed()));
    }
    let after = usage()?;
    services.iter().try_for_each(Program::check_running)?;
    cluster.await_equal()?;
    let written = after.into_iter().zip(before);
    Ok(written.map(|(after, before)| after - before).collect())
}

/// Starts what sends statistics on a node, and what writes them.
fn start_statistics(host: &Host, interval: Duration) -> Result<[Program; 2]> {
    Ok([rrdcached(host)?, start_sender(host, interval, GUESTS)?])
}

/// Waits until a node has all files for statistics: creating them is not what happens every hour.
fn await_files(host: &Host) -> Result<()> {
    let directory = host.path(RRD_DIRECTORY);
    // One for each node, each guest and the storage of each node.
    eventually(READY_LIMIT, "files for statistics", || {
        files_below(&directory) >= NODES * (GUESTS + 2)
    })
}

fn files_below(directory: &Path) -> usize {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let count = |path: PathBuf| if path.is_dir() { files_below(&path) } else { 1 };
    entries.map(|entry| count(entry.path())).sum()
}
