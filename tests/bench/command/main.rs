//! Compares mounted directories, or daemons that it starts itself: `bench [OPTIONS] TARGET ...`.
//! The other measurements are subcommands.

mod conf_verdicts;
mod differences;
mod growth;
mod history;
mod large;
mod replay;
mod ring;
mod ring_load;
mod ring_outages;
mod slow;
mod watch;
mod wear;

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};

use tests::bench::files::{Batch, Op, Plan, Target, TargetSpec, run};
use tests::bench::{
    STATISTICS_OPTION, STREAM_OPTION, follower, run_statistics, run_stream, services, sizes, waits,
};
use tests::lab::agent::run_if_asked;
use tests::lab::signals::stop_on_signal;
use tests::print;
use tests::ring::{CLIENT_OPTION, run_client};

/// Measure one or more file systems alternately and compare the results.
#[derive(Debug, Parser)]
#[command(
    name = "bench",
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
struct Arguments {
    #[command(subcommand)]
    other: Option<Other>,
    /// Number of operations of each kind per round
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=5000))]
    ops: u32,
    /// Start new rounds for this many seconds
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Measure only these kinds of operations
    #[arg(long, value_delimiter = ',')]
    only: Vec<Op>,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    /// Nodes of a cluster that is started
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=64))]
    nodes: u8,
    /// Add this many milliseconds to the round trips of its last node
    #[arg(long, value_name = "MS", conflicts_with_all = ["sizes", "faults"])]
    far: Option<u16>,
    /// Measure time and packets of an update as Proxmox VE makes it instead, in clusters of these sizes
    #[arg(long, value_name = "N,...", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u8).range(2..=64))]
    #[arg(conflicts_with_all = ["ops", "seconds", "only", "nodes"])]
    sizes: Vec<u8>,
    /// Make a round trip between any two nodes take this many microseconds, and print the measured time
    #[arg(long, value_name = "US", conflicts_with_all = ["faults", "services"])]
    round_trip: Option<u32>,
    /// Also draw the results of --sizes, as SVG
    #[arg(long, value_name = "FILE", requires = "sizes")]
    chart: Option<PathBuf>,
    /// Measure the longest wait on a healthy node instead, while another node is sick
    #[arg(long, conflicts_with_all = ["ops", "seconds", "only", "nodes", "sizes"])]
    faults: bool,
    /// Measure what services and scripts do on a node instead
    #[arg(long, conflicts_with_all = ["ops", "seconds", "only", "nodes", "far", "sizes", "faults"])]
    services: bool,
    /// Measure what a round of HA costs a member that only follows instead. Requires strace and Valgrind
    #[arg(long, conflicts_with_all = ["seconds", "only", "far", "sizes", "round_trip", "faults", "services"])]
    follower: bool,
    /// NAME=PROGRAM starts this pmxcfs on a standalone node, NAME=PROGRAM:MESSAGING starts a cluster
    /// on 'corosync', 'corosync-lite' or the program at a path. NAME=DIR or NAME=DIR:PID is a
    /// mounted directory, with the PID of the daemon that serves it. A PROGRAM named 'etcd' is
    /// started as a cluster of etcd
    #[arg(required = true, value_name = "TARGET")]
    targets: Vec<TargetSpec>,
}

#[derive(Debug, Subcommand)]
enum Other {
    #[command(hide = true)]
    Batch(Batch),
    #[command(hide = true)]
    Updates {
        seconds: u64,
    },
    #[command(hide = true)]
    Rounds {
        first: u64,
        last: u64,
    },
    #[command(hide = true)]
    Agent {
        node: usize,
    },
    Differences(differences::Arguments),
    Growth(growth::Arguments),
    History(history::Arguments),
    Large(large::Arguments),
    Replay(replay::Arguments),
    Ring(ring::Arguments),
    RingLoad(ring_load::Arguments),
    RingOutages(ring_outages::Arguments),
    Slow(slow::Arguments),
    Watch(watch::Arguments),
    Wear(wear::Arguments),
    /// Record Corosync's verdicts on the files in tests/vectors/totem/conf-slips.json. Requires root.
    ConfVerdicts,
}

fn main() -> Result<()> {
    // Measurements start this program on their hosts too.
    let as_agent = run_if_asked(CLIENT_OPTION, run_client)
        .or_else(|| run_if_asked(STREAM_OPTION, run_stream))
        .or_else(|| run_if_asked(STATISTICS_OPTION, run_statistics));
    if let Some(result) = as_agent {
        return result;
    }
    let mut arguments = Arguments::parse();
    match arguments.other.take() {
        None => compare(arguments),
        Some(Other::Batch(batch)) => Ok(serde_json::to_writer(io::stdout(), &batch.run()?)?),
        Some(Other::Updates { seconds }) => {
            let took = sizes::update_for(Duration::from_secs(seconds))?;
            Ok(serde_json::to_writer(io::stdout(), &took)?)
        }
        Some(Other::Rounds { first, last }) => {
            follower::make_rounds(first..=last)?;
            Ok(serde_json::to_writer(io::stdout(), &())?)
        }
        Some(Other::Agent { node }) => bench::large::agents::serve(node),
        Some(Other::Differences(arguments)) => differences::run(&arguments),
        Some(Other::Growth(arguments)) => growth::measure(arguments),
        Some(Other::History(arguments)) => history::measure(&arguments),
        Some(Other::Large(arguments)) => large::measure(arguments),
        Some(Other::Replay(arguments)) => replay::run(&arguments),
        Some(Other::Ring(arguments)) => ring::measure(arguments),
        Some(Other::RingLoad(arguments)) => ring_load::load(&arguments),
        Some(Other::RingOutages(arguments)) => ring_outages::run(&arguments),
        Some(Other::Slow(arguments)) => slow::measure(arguments),
        Some(Other::Watch(arguments)) => watch::measure(&arguments),
        Some(Other::Wear(arguments)) => wear::compare(arguments),
        Some(Other::ConfVerdicts) => conf_verdicts::record(),
    }
}

fn compare(arguments: Arguments) -> Result<()> {
    let log = |line: &str| eprintln!("{line}");
    if arguments.faults {
        return print(&waits::measure(&arguments.targets, log)?, arguments.json);
    }
    if arguments.services {
        return print(&services::measure(&arguments.targets)?, arguments.json);
    }
    if arguments.follower {
        let costs = follower::measure(&arguments.targets, arguments.nodes.into(), arguments.ops)?;
        return print(&costs, arguments.json);
    }
    let round_trip = Duration::from_micros(arguments.round_trip.unwrap_or(0).into());
    if arguments.sizes.is_empty() {
        return measure(arguments, round_trip);
    }
    let sizes: Vec<_> = arguments.sizes.into_iter().map(usize::from).collect();
    let costs = sizes::measure(&arguments.targets, &sizes, round_trip, log)?;
    print(&costs, arguments.json)?;
    arguments.chart.map_or(Ok(()), |path| {
        fs::write(&path, costs.chart()).with_context(|| format!("cannot write {}", path.display()))
    })
}

fn measure(arguments: Arguments, round_trip: Duration) -> Result<()> {
    // Ctrl-C ends the run after the current measurement, with the report so far.
    static STOP: AtomicBool = AtomicBool::new(false);
    stop_on_signal(|| STOP.store(true, Ordering::Relaxed))?;
    let targets: Vec<_> = arguments
        .targets
        .iter()
        .map(|spec| {
            let context = || format!("target {}", spec.name);
            let mut target = Target::prepare(spec, arguments.nodes.into()).with_context(context)?;
            let far = Duration::from_millis(arguments.far.unwrap_or(0).into());
            if !(round_trip + far).is_zero() {
                target.spread(round_trip, far).with_context(context)?;
            }
            Ok(target)
        })
        .collect::<Result<_>>()?;
    let kinds = if arguments.only.is_empty() {
        Op::ALL.to_vec()
    } else {
        arguments.only
    };
    let time = Duration::from_secs(arguments.seconds);
    let report = run(
        &targets,
        &Plan {
            ops: arguments.ops,
            time,
            kinds,
        },
        &STOP,
    )?;
    print(&report, arguments.json)
}
