//! How much a node writes to its disk while it does what it always does.
//!
//! The timers of the daemons, the kernel and the file system decide that, so it is measured in real time. It is counted at
//! the device, since a sync costs a file system much more than the bytes that a process has written. Each node has a
//! device of its own, so all cases run at once.

mod load;
mod report;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use lab::cluster::Cluster;
use lab::corosync::{Corosync, Settings};
use lab::daemon::Pmxcfs;
use lab::sample::write_sample_tree;
use lab::threads::in_parallel;
use lab::wait::{now, rest};
use lab::{Disk, Format, Host, Lab, Written};

use self::load::{Load, Services};
pub use self::report::Report;
use crate::Side;

/// What is measured for each daemon.
#[derive(Clone, Copy, Debug)]
struct Case {
    format: Format,
    /// One node is standalone.
    nodes: usize,
    load: Load,
}

/// Measures each daemon for so many minutes, on those of ext4 and btrfs that this machine has.
///
/// # Errors
/// If a node does not start, or a change fails.
pub fn measure(sides: &[Side], minutes: u32) -> Result<Report> {
    let mut runs = Vec::new();
    for format in [Format::Ext4, Format::Btrfs]
        .into_iter()
        .filter(|it| it.is_available())
    {
        for (nodes, load) in [
            (1, Load::Idle),
            (1, Load::Ha),
            (3, Load::Idle),
            (3, Load::Ha),
        ] {
            let case = Case {
                format,
                nodes,
                load,
            };
            runs.extend(sides.iter().map(|side| (case, side)));
        }
    }
    let results = in_parallel(&runs, |(case, side)| {
        run(*case, side, minutes).with_context(|| format!("{}, {case:?}", side.name))
    });
    let mut report = Report::new(minutes);
    for ((case, side), written) in runs.into_iter().zip(results) {
        report.add(case, &side.name, written?);
    }
    Ok(report)
}

/// What reaches the disk of the first node.
fn run(case: Case, side: &Side, minutes: u32) -> Result<Written> {
    let lab = Lab::new(case.nodes)?;
    let disk = Disk::with(lab.host(1), &["/var/lib/pve-cluster"], case.format)?;
    let count = |host: &Host, roots: Vec<PathBuf>| {
        write_sample_tree(&roots[0])?;
        let services = Services::begin(case.load, roots)?;
        let (before, start) = (disk.written(host)?, now());
        for second in 1..=minutes * 60 {
            rest(Duration::from_secs(second.into()).saturating_sub(start.elapsed()));
            services.tick(second.try_into()?)?;
        }
        Ok(disk.written(host)? - before)
    };
    if case.nodes == 1 {
        let daemon = Pmxcfs::start_binary(lab.host(1), &side.binary, &[])?;
        return count(lab.host(1), vec![daemon.root().to_owned()]);
    }
    let mut settings = Settings::new(case.nodes);
    settings.use_timers_of_a_new_cluster();
    let corosync = Corosync::start_cluster(&lab, &settings)?;
    let cluster = Cluster::over(lab, corosync, &vec![side.binary.clone(); case.nodes])?;
    count(cluster.lab.host(1), cluster.roots())
}
