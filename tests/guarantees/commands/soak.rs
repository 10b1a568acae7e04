//! Runs real clusters under load and faults. See module `tests::soak`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Parser;

use tests::lab::daemon::peer_binary;
use tests::lab::{needs, require};
use tests::soak::{Plan, faketime, own_mounts, run};
use tests::threads::in_parallel;

/// Run three clusters of three nodes under load while nodes fail in all kinds of ways, and check
/// that they lose nothing, stay equal and need no more memory over time. Requires root.
#[derive(Debug, Parser)]
struct Arguments {
    /// Duration in minutes
    #[arg(long, default_value_t = 60, value_name = "N")]
    minutes: u64,
    /// Determines the sequence of faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only this cluster
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    cluster: Option<u8>,
}

fn main() -> ExitCode {
    match soak(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("soak: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether all clusters were correct.
fn soak(arguments: &Arguments) -> Result<bool> {
    require(&needs::CLUSTER)?;
    if faketime().is_none() {
        eprintln!("left out: changes of the clock need the package libfaketime");
    }
    own_mounts()?;
    let reports = in_parallel(plans(arguments), |plan| {
        run(&plan, |line| println!("{line}"))
    });
    reports.iter().for_each(|report| println!("\n{report}"));
    Ok(reports.iter().all(|report| report.error.is_none()))
}

fn plans(arguments: &Arguments) -> Vec<Plan> {
    let plan = |name, messaging, number| Plan {
        name,
        messaging,
        peer: None,
        seed: arguments.seed.wrapping_mul(3).wrapping_add(number),
        time: Duration::from_secs(arguments.minutes.saturating_mul(60)),
    };
    let mut plans = vec![
        (1, plan("pmxcfs on corosync-lite", "corosync-lite", 0)),
        (
            2,
            plan("pmxcfs on a mixed ring", "corosync-lite:corosync", 1),
        ),
    ];
    if let Some(peer) = peer_binary() {
        let mixed = plan("pmxcfs and another implementation", "corosync-lite", 2);
        let peer = Some((peer, 2));
        plans.push((3, Plan { peer, ..mixed }));
    }
    plans.retain(|(number, _)| arguments.cluster.is_none_or(|only| only == *number));
    plans.into_iter().map(|(_, plan)| plan).collect()
}
