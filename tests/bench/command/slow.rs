//! Compares two Corosync-compatible daemons on slow and congested networks: `bench slow [FIRST
//! [SECOND]]`.

use std::time::Duration;

use anyhow::Result;
use clap::Parser;

use tests::bench::slow::{Situation, compare};
use tests::bench::{Side, lossy};
use tests::lab::{Limited, needs, require};
use tests::print;

/// Compare two Corosync-compatible daemons while three hosts write and the network of one of them
/// is slow or congested. Requires root.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Bandwidths in kbit/s
    #[arg(long, value_delimiter = ',', default_value = "500,1000,10000,100000")]
    rates: Vec<u32>,
    /// Duration of each load in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Limit the bandwidth only at this place
    #[arg(long, value_parser = ["host", "switch"])]
    only: Option<String>,
    /// Skip the link congested by a backup
    #[arg(long)]
    no_backup: bool,
    /// Measure links that lose packets instead: a tunnel, and one bad link of two
    #[arg(long, conflicts_with_all = ["rates", "only", "no_backup"])]
    lossy: bool,
    /// Print the results as JSON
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
    let places = match arguments.only.as_deref() {
        Some("host") => vec![Limited::Host],
        Some(_) => vec![Limited::Switch],
        None => vec![Limited::Host, Limited::Switch],
    };
    let mut situations = Vec::new();
    for place in places {
        let rates = arguments.rates.iter();
        situations.extend(rates.map(|kbit| Situation::slow(place, *kbit)));
        situations.extend((!arguments.no_backup).then(|| Situation::backup(place)));
    }
    let sides = [arguments.first, arguments.second];
    let time = Duration::from_secs(arguments.seconds);
    let log = |line: &str| eprintln!("{line}");
    let report = match arguments.lossy {
        true => lossy::compare(&sides, time, log)?,
        false => compare(&sides, &situations, time, log)?,
    };
    print(&report, arguments.json)?;
    // A daemon that hangs is a result, not an error.
    Ok(())
}
