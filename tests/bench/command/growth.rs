//! Compares what every subcommand and route costs on a small and on a large cluster: `bench growth`.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

use tests::bench::growth::{self, Plan, Size};
use tests::lab::{needs, require};
use tests::print;

/// Run every subcommand and route on a small and on a large cluster, and print the ratios of their costs. Uses the
/// programs in PMXCFS_BIN, PVECM_BIN and COROSYNC_BIN, and the lab-systemctl next to this one. Requires root, sqlite3,
/// curl, jq, GNU time, Python, OpenSSH, corosync-qdevice and corosync-qnetd.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Number of guests in the large cluster
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(8..=100_000))]
    guests: u32,
    /// Size of its other files; the whole tree can have 128 MiB
    #[arg(long, value_name = "MIB", default_value_t = 100, value_parser = clap::value_parser!(u32).range(..128))]
    files: u32,
    /// Size of its history, whose limit is set so that it is nearly full
    #[arg(long, value_name = "MIB", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=4096))]
    history: u32,
    /// Run only the rows whose name contains this text; can be repeated
    #[arg(long, value_name = "PATTERN")]
    only: Vec<String>,
    /// Take the median of this many runs of each quick row
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
    /// Count a row as failed if one of its steps takes longer
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn measure(arguments: Arguments) -> Result<()> {
    require(&needs::CLUSTER_WITH_SSH)?;
    let plan = Plan {
        large: Size {
            guests: arguments.guests.try_into()?,
            files_mib: arguments.files,
            history_kib: arguments.history << 10,
        },
        only: arguments.only,
        runs: arguments.runs.into(),
        limit: Duration::from_secs(arguments.limit),
    };
    let report = growth::measure(&plan, |line| eprintln!("{line}"))?;
    print(&report, arguments.json)?;
    let failed = report.failed();
    ensure!(failed.is_empty(), "failed: {}", failed.join("; "));
    Ok(())
}
