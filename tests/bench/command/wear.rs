//! Compares how much pmxcfs daemons write to disk: `bench wear [NAME=PATH ...]`.

use anyhow::Result;
use clap::Parser;

use tests::bench::Side;
use tests::bench::wear::measure;
use tests::lab::daemon::{binary, peer_binary};
use tests::lab::{needs, require};
use tests::print;

/// Count the bytes and flushes that reach a node's disk, on ext4 and btrfs, alone and in a cluster, idle and under HA.
/// Requires root.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// How long it runs; an idle C daemon takes ten minutes to fill its log
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=600))]
    minutes: u32,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    /// The daemons; by default the one in PMXCFS_PEER_BIN and the one built with this program
    #[arg(value_name = "NAME=PATH")]
    daemons: Vec<Side>,
}

pub(crate) fn compare(arguments: Arguments) -> Result<()> {
    require(&needs::CLUSTER)?;
    let mut daemons = arguments.daemons;
    if daemons.is_empty() {
        let side = |name: &str, binary| Side {
            name: name.to_owned(),
            binary,
        };
        daemons.extend(peer_binary().map(|peer| side("peer", peer)));
        daemons.push(side("pmxcfs", binary()?));
    }
    let report = measure(&daemons, arguments.minutes)?;
    print(&report, arguments.json)
}
