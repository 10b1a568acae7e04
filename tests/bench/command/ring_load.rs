//! Puts load on a ring of Corosync and corosync-lite while nodes fail.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;

use tests::lab::corosync::{Messaging, Settings, Transport};
use tests::lab::{needs, require};
use tests::ring::Ring;
use tests::ring::load::{Plan, run};

/// Send messages in a mixed ring of Corosync and corosync-lite while nodes are killed and
/// restarted, and check that all members receive the same events. Requires root.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Number of nodes that run Corosync
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=16))]
    corosync: u8,
    /// Number of nodes that run corosync-lite
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=16))]
    lite: u8,
    /// Duration in seconds
    #[arg(long, default_value_t = 600, value_name = "N")]
    seconds: u64,
    /// Seed for random decisions
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum message length
    #[arg(long, default_value_t = 100_000, value_name = "BYTES")]
    longest: usize,
    /// Pause of each sender after a message
    #[arg(long, default_value_t = 2000, value_name = "MICROSECONDS")]
    pause: u64,
    /// Use UDP unicast instead of knet
    #[arg(long)]
    udpu: bool,
    /// Disable encryption
    #[arg(long)]
    clear: bool,
}

pub(crate) fn load(arguments: &Arguments) -> Result<()> {
    require(&needs::RING)?;
    // The kinds alternate, so that the lowest and the highest node differ if possible.
    let (mut corosync, mut lite) = (arguments.corosync, arguments.lite);
    let mut kinds = Vec::new();
    while corosync + lite > 0 {
        if lite > 0 {
            kinds.push(Messaging::Lite);
            lite -= 1;
        }
        if corosync > 0 {
            kinds.push(Messaging::Corosync);
            corosync -= 1;
        }
    }
    let mut settings = Settings::new(kinds.len());
    settings.encrypted = !(arguments.clear || arguments.udpu);
    if arguments.udpu {
        settings.transport = Transport::Udpu;
        settings.links = 1;
    }
    let plan = Plan {
        time: Duration::from_secs(arguments.seconds),
        seed: arguments.seed,
        longest: arguments.longest,
        pause: Duration::from_micros(arguments.pause),
    };
    let own = std::env::current_exe().context("cannot find this program")?;
    let mut ring = Ring::start(&kinds, settings, &own)?;
    let outcome = run(&mut ring, &plan, |line| println!("{line}"))?;
    ring.finish()?;
    println!("{outcome}");
    Ok(())
}
