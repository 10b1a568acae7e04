//! Compares two Corosync-compatible daemons: `bench ring [--quick] [FIRST [SECOND]]`.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

use tests::bench::clusters::grow;
use tests::bench::ring::{Plan, run};
use tests::bench::{Side, failover};
use tests::lab::{Requirement, needs, require};
use tests::print;

/// Compare two Corosync-compatible daemons on rings of test hosts. Requires root.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Measure only a ring of three nodes, for less than a minute
    #[arg(long)]
    quick: bool,
    /// Ring sizes to measure
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(2..=128))]
    nodes: Vec<u16>,
    /// Number of rounds
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: Option<u16>,
    /// Start no new round after this many minutes
    #[arg(long, value_name = "N")]
    minutes: Option<u64>,
    /// Token timeout [default: 1 s for up to 4 nodes, plus 250 ms for each additional node]
    #[arg(long, value_name = "MILLISECONDS", value_parser = clap::value_parser!(u64).range(100..))]
    token: Option<u64>,
    /// Measure only rows whose name contains one of these texts
    #[arg(long, value_name = "TEXT,...", value_delimiter = ',')]
    only: Vec<String>,
    /// Measure whole clusters with pmxcfs and the timers of a new cluster instead, with the second daemon only
    #[arg(long, conflicts_with_all = ["quick", "rounds", "minutes", "token", "only"])]
    clusters: bool,
    /// Measure failover and overlapping quorums instead, in pure and mixed rings
    #[arg(long, conflicts_with_all = ["quick", "nodes", "minutes", "token", "clusters"])]
    failover: bool,
    /// Print the values of all rounds as JSON
    #[arg(long)]
    json: bool,
    /// The reference daemon
    #[arg(default_value = "corosync", value_name = "NAME=PATH")]
    first: Side,
    /// The daemon to measure
    #[arg(
        env = "COROSYNC_BIN",
        default_value = "corosync",
        value_name = "NAME=PATH"
    )]
    second: Side,
}

pub(crate) fn measure(arguments: Arguments) -> Result<()> {
    require(&needs::HOSTS)?;
    let mut plan = if arguments.quick {
        Plan::quick()
    } else {
        Plan::full()
    };
    if !arguments.nodes.is_empty() {
        plan.rings = arguments.nodes.iter().copied().map(usize::from).collect();
    }
    if let Some(rounds) = arguments.rounds {
        plan.rounds = rounds.into();
    }
    if let Some(minutes) = arguments.minutes {
        plan.time = Duration::from_secs(minutes.saturating_mul(60));
    }
    if let Some(token) = arguments.token {
        plan.token = Some(Duration::from_millis(token));
    }
    plan.only = arguments.only;
    if arguments.clusters {
        return measure_clusters(&arguments.second, &plan.rings, arguments.json);
    }
    let sides = [arguments.first, arguments.second];
    let log = |line: &str| eprintln!("{line}");
    let report = if arguments.failover {
        let mut cases = failover::cases();
        cases.retain(|case| plan.wants(case.name));
        failover::compare(&sides, &cases, plan.rounds, log)
    } else {
        run(&sides, &plan, log)
    };
    print(&report, arguments.json)?;
    ensure!(
        report.failures().is_empty(),
        "some measurements failed, see above"
    );
    Ok(())
}

fn measure_clusters(side: &Side, sizes: &[usize], json: bool) -> Result<()> {
    require(&[Requirement::Fuse, Requirement::Corosync])?;
    let growth = grow(side, sizes, |line| eprintln!("{line}"));
    print(&growth, json)?;
    ensure!(
        growth.failures().is_empty(),
        "some measurements failed, see above"
    );
    Ok(())
}
