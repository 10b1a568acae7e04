//! Runs simulated histories. See module `sim`.

use std::{
    cell::Cell,
    collections::BTreeMap,
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use clap::Parser;
use corosync_os::clock;
use sim::{replication, ring};

/// Simulate clusters; each seed determines one history
#[derive(Debug, Parser)]
struct Arguments {
    /// Seed of the history to run; random if neither this nor --histories is given
    seed: Option<u64>,
    /// Number of histories to run
    #[arg(long)]
    histories: Option<u64>,
    /// First seed
    #[arg(long)]
    from: Option<u64>,
    /// Run new histories for this many minutes
    #[arg(long)]
    minutes: Option<u64>,
    /// Number of parallel histories
    #[arg(long, default_value_t = 2)]
    threads: u32,
    /// Simulate complete corosync-lite daemons instead of pmxcfs on a model of Corosync
    #[arg(long)]
    rings: bool,
    /// Simulate complete corosync-lite daemons whose addresses and links are edited while links fail
    #[arg(long, conflicts_with_all = ["rings", "nodes", "slow", "fault"])]
    edits: bool,
    /// Number of nodes of each history; the seed determines it if not given
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=128))]
    nodes: Option<u32>,
    /// Only histories of a whole ring with slow and paused members
    #[arg(long, conflicts_with = "rings")]
    slow: bool,
    /// A fault of each history, in place of those that the seed determines; can be repeated
    #[arg(long, conflicts_with = "rings", value_enum, value_delimiter = ',')]
    fault: Vec<replication::Fault>,
    /// Continue after a failure, and print one line for each
    #[arg(long)]
    keep_going: bool,
    /// Print the hash of each history, in the order of the seeds, and the totals on standard error
    #[arg(long, requires = "histories")]
    hashes: bool,
    /// Print all events of the history
    #[arg(long, conflicts_with_all = ["histories", "minutes"])]
    log: bool,
}

thread_local! {
    /// Seed of the history that this thread runs.
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Result of a history.
#[derive(Debug)]
struct Outcome {
    line: String,
    hash: u64,
    failure: Option<String>,
    counts: Counts,
}

/// The results of a campaign so far.
#[derive(Debug, Default)]
struct Totals {
    histories: u64,
    counts: Counts,
    /// By seed; only with `--hashes`.
    hashes: BTreeMap<u64, u64>,
}

/// Event counts of one of the simulators.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    replicas: replication::check::Counts,
    rings: ring::Counts,
}

impl Counts {
    fn add(&mut self, other: Self) {
        self.replicas.add(other.replicas);
        self.rings.add(other.rings);
    }

    fn text(&self, arguments: &Arguments) -> String {
        if arguments.rings || arguments.edits {
            format!("{:?}", self.rings)
        } else {
            format!("{:?}", self.replicas)
        }
    }
}

/// Runs a history. If it panics, its seed is printed, even if the process ends immediately.
fn run(seed: u64, arguments: &Arguments) -> Outcome {
    SEED.set(seed);
    let mut counts = Counts::default();
    let (steps, hash, failure) = if arguments.edits {
        let world = ring::World::new(ring::Options::draw_for_edits(seed));
        let report = if arguments.log { world.loud() } else { world }.run_edits();
        counts.rings = report.counts;
        (report.steps, report.hash, report.failure_text())
    } else if arguments.rings {
        let world = ring::World::new(ring::Options::draw_sized(seed, arguments.nodes));
        let report = if arguments.log { world.loud() } else { world }.run();
        counts.rings = report.counts;
        (report.steps, report.hash, report.failure_text())
    } else {
        let drawn = replication::Options::draw(seed);
        let mut options = if arguments.slow { drawn.slow() } else { drawn };
        if let Some(nodes) = arguments.nodes {
            options = options.with_nodes(nodes as usize);
        }
        if !arguments.fault.is_empty() {
            options = options.with_faults(&arguments.fault);
        }
        let world = replication::World::new(options);
        let report = if arguments.log { world.loud() } else { world }.run();
        counts.replicas = report.counts;
        (report.steps, report.hash, report.failure_text())
    };
    Outcome {
        line: format!("steps {steps} hash {hash:016x} {}", counts.text(arguments)),
        hash,
        failure,
        counts,
    }
}

fn main() -> ExitCode {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        println!("panic in the history of seed {}", SEED.get());
        print(info);
    }));
    let arguments = Arguments::parse();
    let first = arguments
        .seed
        .or(arguments.from)
        .unwrap_or_else(|| clock::since_1970().as_secs() * 1000);
    if !arguments.hashes {
        println!("first seed {first}");
    }
    let one = arguments.histories.is_none() && arguments.minutes.is_none();
    if one {
        return finish(&run(first, &arguments));
    }
    let last = arguments
        .histories
        .map_or(u64::MAX, |count| first.saturating_add(count));
    let minutes = arguments.minutes.unwrap_or(u64::MAX / 120);
    let limit = Duration::from_secs(minutes.saturating_mul(60));
    campaign(first, last, limit, &arguments)
}

fn finish(outcome: &Outcome) -> ExitCode {
    println!("{}", outcome.line);
    match &outcome.failure {
        None => ExitCode::SUCCESS,
        Some(text) => {
            println!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn campaign(first: u64, last: u64, limit: Duration, arguments: &Arguments) -> ExitCode {
    let start = clock::now();
    let next = AtomicU64::new(first);
    let failed = AtomicBool::new(false);
    let done = Mutex::new(Totals::default());
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(|| {
                let continues = || arguments.keep_going || !failed.load(Ordering::Relaxed);
                while continues() && start.elapsed() < limit {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= last {
                        break;
                    }
                    let outcome = run(seed, arguments);
                    if let Some(text) = &outcome.failure {
                        let is_first = !failed.swap(true, Ordering::Relaxed);
                        if arguments.keep_going {
                            println!("seed {seed}: {}", text.lines().nth_back(1).unwrap_or(text));
                        } else if is_first {
                            println!("{}\n{text}", outcome.line);
                        }
                    }
                    let mut done = done.lock().unwrap_or_else(PoisonError::into_inner);
                    done.histories += 1;
                    done.counts.add(outcome.counts);
                    if arguments.hashes {
                        done.hashes.insert(seed, outcome.hash);
                    }
                }
            });
        }
    });
    let done = done.into_inner().unwrap_or_else(PoisonError::into_inner);
    for (seed, hash) in done.hashes {
        println!("{seed} {hash:016x}");
    }
    let totals = format!(
        "{} histories in {:.1} s, {}",
        done.histories,
        start.elapsed().as_secs_f64(),
        done.counts.text(arguments)
    );
    if arguments.hashes {
        // The time would make the outputs of two runs differ.
        eprintln!("{totals}");
    } else {
        println!("{totals}");
    }
    if failed.load(Ordering::Relaxed) {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}
