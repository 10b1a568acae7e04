//! A campaign of network outages on many rings at once, in every mix of two daemons.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;

use tests::lab::corosync::{Settings, program_of};
use tests::lab::statistics::percentile;
use tests::lab::{needs, require};
use tests::ring::Ring;
use tests::ring::outages::{Round, STUCK};
use tests::rng::Rng;
use tests::threads::in_parallel;

/// Rounds on one ring, before its lab makes room for the next.
const ROUNDS_PER_LAB: usize = 10;
/// For this many rings with corosync-lite, there is one without.
const MIXED_PER_PURE: usize = 3;

/// Cut nodes off for 0.5 to 12 s, also while rings merge, and measure how long each mix of daemons
/// needs to be one ring again. Fails if a ring with corosync-lite is stuck, or is slower than the other
/// daemon alone by more than a consensus timeout. Requires root.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Least number of rounds on rings with corosync-lite; a third as many run without it
    #[arg(long, default_value_t = 2000, value_name = "N")]
    rounds: usize,
    /// Number of rings that run at once; each Corosync locks about 150 MB of memory
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u8).range(1..))]
    labs: u8,
    /// The daemons to mix with, one at a time
    #[arg(
        long,
        default_value = "corosync",
        value_name = "PROGRAM,...",
        value_delimiter = ','
    )]
    beside: Vec<String>,
    /// Only these mixes, with L for corosync-lite and C for the other daemon [default: all of 3 to 5 nodes]
    #[arg(long, value_name = "CLC,...", value_delimiter = ',', value_parser = parse_mix)]
    mixes: Vec<String>,
    /// Seed for random decisions
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn parse_mix(text: &str) -> Result<String> {
    let is_valid =
        text.len() >= 3 && text.contains('L') && text.chars().all(|kind| "CL".contains(kind));
    ensure!(
        is_valid,
        "give three or more of the letters C and L, with at least one L"
    );
    Ok(text.to_owned())
}

/// A kind of ring. The order is that of the report.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    beside: String,
    nodes: usize,
    mix: String,
}

impl Kind {
    fn pure(&self) -> Self {
        let mix = "C".repeat(self.nodes);
        Self {
            mix,
            ..self.clone()
        }
    }

    fn programs(&self) -> Result<Vec<PathBuf>> {
        let name = |letter| {
            if letter == 'L' {
                "corosync-lite"
            } else {
                self.beside.as_str()
            }
        };
        self.mix
            .chars()
            .map(|letter| program_of(name(letter), 1))
            .collect()
    }

    fn consensus(&self) -> Duration {
        let mut settings = Settings::new(self.nodes);
        settings.use_default_timers();
        let added = u64::from(settings.token_coefficient) * (self.nodes as u64 - 2);
        (settings.token + Duration::from_millis(added)) * 6 / 5
    }
}

/// The time to recover in each round; `None` if the ring was stuck.
type Times = Vec<Option<Duration>>;

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    require(&needs::RING)?;
    let queue = Mutex::new(plan(arguments).into_iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let done = in_parallel(0..arguments.labs, |_| {
        let labs = std::iter::from_fn(next);
        let results = labs.map(|(kind, seed)| {
            let mut times = Times::new();
            let error = run_lab(&kind, seed, &mut times).err();
            let error = error.inspect(|error| eprintln!("{} error: {error:#}", kind.mix));
            (kind, times, error)
        });
        results.collect::<Vec<_>>()
    });
    let (mut all, mut errors) = (BTreeMap::<Kind, Times>::new(), 0);
    for (kind, times, error) in done.into_iter().flatten() {
        all.entry(kind).or_default().extend(times);
        errors += usize::from(error.is_some());
    }
    let failed = report(&all);
    ensure!(failed == 0, "{failed} mixes were stuck or too slow");
    ensure!(errors == 0, "{errors} labs ended with an error");
    Ok(())
}

/// The rings in the order in which they run, each with its seed.
fn plan(arguments: &Arguments) -> Vec<(Kind, u64)> {
    let mut mixes = arguments.mixes.clone();
    for nodes in (3..=5).filter(|_| arguments.mixes.is_empty()) {
        let letter = |bits: u32, at: u32| if bits >> at & 1 == 1 { 'L' } else { 'C' };
        mixes.extend((1..1 << nodes).map(|bits| (0..nodes).map(|at| letter(bits, at)).collect()));
    }
    let mut kinds = Vec::new();
    for (mix, beside) in mixes
        .iter()
        .flat_map(|mix| arguments.beside.iter().map(move |beside| (mix, beside)))
    {
        let (beside, nodes, mix) = (beside.clone(), mix.len(), mix.clone());
        kinds.push(Kind { beside, nodes, mix });
    }
    let mut pure: Vec<Kind> = kinds.iter().map(Kind::pure).collect();
    pure.sort();
    pure.dedup();
    let count = arguments.rounds.div_ceil(ROUNDS_PER_LAB).max(kinds.len());
    let pure_count = count.div_ceil(MIXED_PER_PURE).max(pure.len());
    let rings = kinds
        .iter()
        .cycle()
        .take(count)
        .chain(pure.iter().cycle().take(pure_count));
    let mut rng = Rng::new(arguments.seed);
    let mut rings: Vec<_> = rings
        .map(|kind| (kind.clone(), rng.below(u64::MAX)))
        .collect();
    // Shuffled, so that all kinds meet the same load of the machine.
    rings.sort_by_key(|(_, seed)| *seed);
    rings
}

/// Runs rounds on a new ring until it is stuck, and prints a line for each.
fn run_lab(kind: &Kind, seed: u64, times: &mut Times) -> Result<()> {
    let own = std::env::current_exe().context("cannot find this program")?;
    let mut ring = Ring::start_programs(kind.programs()?, &own)?;
    let mut rng = Rng::new(seed);
    for _ in 0..ROUNDS_PER_LAB {
        let round = Round::draw(&mut rng, kind.nodes);
        let time = ring.undergo(&round)?;
        times.push(time);
        let outcome = time.map_or("stuck".to_owned(), |time| {
            format!("{:.1} s", time.as_secs_f64())
        });
        let logs = match time.unwrap_or(STUCK) > 2 * kind.consensus() {
            true => format!("; logs in {}", ring.keep_logs()?.display()),
            false => String::new(),
        };
        eprintln!(
            "{} {outcome} beside {}: {round}{logs}",
            kind.mix, kind.beside
        );
        if time.is_none() {
            break;
        }
    }
    Ok(())
}

/// Prints a table, and returns the number of mixes that have failed.
fn report(all: &BTreeMap<Kind, Times>) -> usize {
    let rank = |times: &Times, percent| {
        let mut times: Vec<Duration> = times.iter().flatten().copied().collect();
        percentile(&mut times, percent)
    };
    let (mut failed, mut beside) = (0, "");
    for (kind, times) in all {
        if beside != kind.beside {
            beside = &kind.beside;
            println!("\nC is {beside}\nmix    rounds  stuck  median  slowest");
        }
        let stuck = times.iter().filter(|time| time.is_none()).count();
        let pure = all.get(&kind.pure()).unwrap_or(times);
        let is_slow = |percent| rank(times, percent) > rank(pure, percent) + kind.consensus();
        let has_failed = kind.mix.contains('L') && (stuck > 0 || is_slow(50) || is_slow(100));
        failed += usize::from(has_failed);
        let [median, slowest] = [50, 100].map(|percent| rank(times, percent).as_secs_f64());
        let verdict = if has_failed { "  FAILED" } else { "" };
        let (mix, rounds) = (&kind.mix, times.len());
        println!("{mix:6} {rounds:6} {stuck:6} {median:5.1} s {slowest:6.1} s{verdict}");
    }
    failed
}
