//! Checks the guarantees of real clusters under faults. See module `tests::guarantees`.

use std::process::ExitCode;
use std::sync::atomic::AtomicI64;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use clap::Parser;

use tests::guarantees::{CLIENT_OPTION, Plan, Report, run, run_clients, run_graded, run_offline};
use tests::lab::agent::run_if_asked;
use tests::lab::daemon::peer_binary;
use tests::lab::shape::Shape;
use tests::lab::{needs, require};

/// Run clients on the mounts of real clusters while nodes, networks and disks fail, and check that
/// what was acknowledged is kept and seen, and that healthy nodes answer in time. Requires root. `PMXCFS_BIN` and `COROSYNC_BIN` select
/// the daemons.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of faults in all clusters together
    #[arg(long, default_value_t = 100, value_name = "N")]
    faults: i64,
    /// Nodes of each cluster: a number, '2+qdevice', or '3-1' for three with one off. The clusters run
    /// at the same time
    #[arg(
        long,
        default_value = "3,5",
        value_name = "N,...",
        value_delimiter = ','
    )]
    nodes: Vec<Shape>,
    /// Determines the faults of the first cluster; the others get the next numbers
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Change nodes away from their cluster instead: local mode, forced quorum, repair and the like
    #[arg(long)]
    offline: bool,
    /// Make disks, links and daemons slow to some degree instead, also on a majority
    #[arg(long, conflicts_with = "offline")]
    graded: bool,
    /// Run each round of graded faults on the daemon in `PMXCFS_PEER_BIN` too, and report where ours does worse
    #[arg(long, conflicts_with_all = ["offline", "peers"])]
    compare: bool,
    /// Cause only these faults
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    only: Vec<String>,
    /// Run the daemon in `PMXCFS_PEER_BIN` on these nodes
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    peers: Vec<usize>,
    /// Token timeout in milliseconds [default: 1000; with graded faults 3000, as in a real cluster]
    #[arg(long, value_name = "MS")]
    token: Option<u64>,
    /// Milliseconds from one burst of calls to the next
    #[arg(long, default_value_t = 200, value_name = "MS")]
    beat: u64,
    /// Count violations instead of stopping a cluster at its first
    #[arg(long)]
    keep_going: bool,
}

fn main() -> ExitCode {
    let result = match run_if_asked(CLIENT_OPTION, run_clients) {
        Some(result) => result.map(|()| true),
        None => check(&Arguments::parse()),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("guarantees: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether all clusters were correct.
fn check(arguments: &Arguments) -> Result<bool> {
    require(&needs::MOUNTS)?;
    let (plans, left) = (plans(arguments)?, &AtomicI64::new(arguments.faults));
    let other = arguments
        .compare
        .then(|| peer_binary().context("--compare needs a daemon in PMXCFS_PEER_BIN"));
    let other = other.transpose()?;
    let run = &|plan: &Plan| match (plan.is_graded, arguments.offline) {
        (true, _) => run_graded(plan, other.as_deref(), left, log),
        (_, true) => run_offline(plan, left, log),
        _ => run(plan, left, log),
    };
    let results: Vec<_> = thread::scope(|scope| {
        let start = |plan| scope.spawn(move || run(plan));
        let running: Vec<_> = plans.iter().map(start).collect();
        running.into_iter().map(|it| it.join()).collect()
    });
    let (mut all, mut errors) = (Report::default(), Vec::new());
    for result in results {
        match result.unwrap_or_else(|_| Err(anyhow!("a thread panicked"))) {
            Ok(report) => all.add(report),
            Err(error) => errors.push(error),
        }
    }
    print!("\n{all}");
    errors.pop().map_or(Ok(all.failures.is_empty()), Err)
}

fn log(line: &str) {
    println!("{line}");
}

fn plans(arguments: &Arguments) -> Result<Vec<Plan>> {
    let peer = match arguments.peers.as_slice() {
        [] => None,
        nodes => Some((
            peer_binary().context("--peers needs a daemon in PMXCFS_PEER_BIN")?,
            nodes.to_vec(),
        )),
    };
    let clients = std::env::current_exe()?;
    let is_graded = arguments.graded || arguments.compare;
    let token = arguments
        .token
        .unwrap_or(if is_graded { 3000 } else { 1000 });
    let plan = |(shape, index): (&Shape, u64)| Plan {
        shape: *shape,
        peer: peer.clone(),
        token: Duration::from_millis(token),
        is_graded,
        beat: Duration::from_millis(arguments.beat),
        seed: arguments.seed.wrapping_add(index),
        only: arguments.only.clone(),
        keeps_going: arguments.keep_going,
        clients: clients.clone(),
    };
    Ok(arguments.nodes.iter().zip(0..).map(plan).collect())
}
