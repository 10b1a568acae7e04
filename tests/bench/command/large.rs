//! Compares two pmxcfs daemons in a large cluster: `bench large NAME=PATH NAME=PATH`.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

use tests::bench::Side;
use tests::bench::large::{Plan, compare};
use tests::lab::{needs, require};
use tests::print;

/// Measure how long HA's rounds take in a large cluster, while daemons start, restart and die. Uses the
/// messaging daemon in COROSYNC_BIN. Requires root and sqlite3.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Number of nodes
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u8).range(3..=128))]
    nodes: u8,
    /// Number of guests in all
    #[arg(long, default_value_t = 1600)]
    guests: usize,
    /// Let the nodes also send statistics, as pvestatd does
    #[arg(long)]
    statistics: bool,
    /// Only let a third of the hosts fail, and boot one each second
    #[arg(long)]
    only_boots: bool,
    /// Give up on a cluster if an event takes longer
    #[arg(long, default_value_t = 300, value_name = "SECONDS")]
    limit: u64,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    /// The pmxcfs to compare with
    #[arg(value_name = "NAME=PATH")]
    baseline: Side,
    /// The pmxcfs to measure
    #[arg(value_name = "NAME=PATH")]
    candidate: Side,
}

pub(crate) fn measure(arguments: Arguments) -> Result<()> {
    require(&needs::MOUNTS)?;
    let plan = Plan {
        nodes: arguments.nodes.into(),
        guests: arguments.guests,
        has_statistics: arguments.statistics,
        only_boots: arguments.only_boots,
        limit: Duration::from_secs(arguments.limit),
    };
    let sides = [arguments.baseline, arguments.candidate];
    let report = compare(&sides, plan, |line| eprintln!("{line}"));
    print(&report, arguments.json)?;
    ensure!(report.failures().is_empty(), "a cluster has failed");
    Ok(())
}
