//! Measures what a long history of files costs a daemon that starts: `bench history`.

use anyhow::Result;
use clap::Parser;

use tests::bench::history;
use tests::lab::{needs, require};
use tests::print;

/// Measure the CPU time and memory that the history of files takes when a daemon starts, by the size of its log. Uses
/// the programs in PMXCFS_BIN and COROSYNC_BIN. Requires root and sqlite3.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=16))]
    nodes: u8,
    /// Sizes of the log
    #[arg(
        long,
        value_name = "MB,...",
        value_delimiter = ',',
        default_value = "1,64,640"
    )]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=4096))]
    sizes: Vec<u32>,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn measure(arguments: &Arguments) -> Result<()> {
    require(&needs::MOUNTS)?;
    let log = |line: &str| eprintln!("{line}");
    let report = history::measure(arguments.nodes.into(), &arguments.sizes, log)?;
    print(&report, arguments.json)
}
