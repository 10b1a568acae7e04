//! Compares how much pmxcfs daemons write to disk: `bench wear [NAME=PATH ...]`.

use anyhow::Result;
use clap::Parser;

use tests::bench::Side;
use tests::bench::wear::{Plan, measure};
use tests::lab::daemon::{binary, peer_binary};
use tests::lab::{needs, require};
use tests::print;

/// Measure how many bytes the pmxcfs daemons of three nodes write to disk in an hour in which only
/// the services of the cluster work, and a few files are edited. Requires root.
#[derive(Debug, Parser)]
pub struct Arguments {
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

pub fn compare(arguments: Arguments) -> Result<()> {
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
