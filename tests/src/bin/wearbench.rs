//! Compares how much pmxcfs daemons write to disk: `wearbench [NAME=PATH ...]`.

use anyhow::Result;
use clap::Parser;

use tests::bench::Side;
use tests::bench::wear::{Plan, STATISTICS_OPTION, measure, run_statistics};
use tests::lab::agent::run_if_asked;
use tests::lab::daemon::{binary, peer_binary};
use tests::lab::{needs, require};
use tests::print;

/// Measure how many bytes the pmxcfs daemons of three nodes write to disk in an hour in which only
/// the services of the cluster work, and a few files are edited. Requires root.
#[derive(Debug, Parser)]
struct Arguments {
    /// Length of the simulated time
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=60))]
    minutes: u32,
    /// How many times faster than real time it passes
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=200))]
    speed: u32,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    /// The daemons; by default the one in PMXCFS_PEER_BIN and the one built with this program
    #[arg(value_name = "NAME=PATH")]
    daemons: Vec<Side>,
}

fn main() -> Result<()> {
    run_if_asked(STATISTICS_OPTION, run_statistics).unwrap_or_else(|| compare(Arguments::parse()))
}

fn compare(arguments: Arguments) -> Result<()> {
    require(&needs::MOUNTS)?;
    let mut daemons = arguments.daemons;
    if daemons.is_empty() {
        let side = |name: &str, binary| Side {
            name: name.to_owned(),
            binary,
        };
        daemons.extend(peer_binary().map(|peer| side("peer", peer)));
        daemons.push(side("pmxcfs", binary()?));
    }
    let plan = Plan {
        minutes: arguments.minutes,
        speed: arguments.speed,
    };
    let report = measure(&daemons, plan, |line| eprintln!("{line}"))?;
    print(&report, arguments.json)
}
