//! `bench differences`, which `tests/compare.sh` builds and runs.

use std::process::exit;

use anyhow::Result;
use clap::Args;
use tests::bench::differences::{Part, Plan, compare};

/// Run the same work through Proxmox VE's Perl modules on the C daemon and on ours, and print each difference.
///
/// Requires root. All of it runs on test hosts with their own /etc/pve, network and processes. The modules and the C
/// daemon are the installed ones, unless PMXCFS_PVE_PERL and PMXCFS_PEER_BIN name others.
///
/// Exit codes: 0 if docs/internals/compatibility.md lists all differences, 1 if it does not, and 2 if something could
/// not be compared.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Compare only these parts
    #[arg(value_name = "PART")]
    parts: Vec<Part>,
    /// Seed of the generated operations
    #[arg(long, default_value_t = 1)]
    seed: u32,
    /// Number of generated operations
    #[arg(long, default_value_t = 2000)]
    operations: u32,
    /// Number of guests in the part 'large'
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=29_000))]
    guests: u32,
    /// Also print the results that are equal
    #[arg(long)]
    all: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let plan = Plan {
        seed: arguments.seed,
        operations: arguments.operations,
        guests: arguments.guests,
    };
    match compare(&arguments.parts, plan, arguments.all) {
        Ok(0) => Ok(()),
        Ok(_) => exit(1),
        Err(error) => {
            eprintln!("error: {error:#}");
            exit(2)
        }
    }
}
