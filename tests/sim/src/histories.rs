//! Runs many simulated histories on all cores.

use std::fmt::Debug;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::report::Report;

/// Runs histories 0 to `count` - 1 on all cores and adds up their counters.
///
/// # Panics
/// With the text of the first failure; no further histories are then started.
pub fn on_all_cores<O: Debug, C: Debug + Default + Send>(
    count: u64,
    history: impl Fn(u64) -> Report<O, C> + Sync,
    add: impl Fn(&mut C, C) + Sync,
) -> C {
    let next = AtomicU64::new(0);
    let total = Mutex::new(C::default());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= count {
                        break;
                    }
                    let report = history(at);
                    if let Some(text) = report.failure_text() {
                        next.store(count, Ordering::Relaxed);
                        panic!("{text}");
                    }
                    add(&mut total.lock().expect("no history panics"), report.counts);
                }
            });
        }
    });
    total.into_inner().expect("no history panics")
}

/// Runs the histories of the seeds in a text, one per line, with `#` before comments.
///
/// # Panics
/// If one of them fails.
pub fn replay<O: Debug, C: Debug + Default + Send>(
    seeds: &str,
    run: impl Fn(u64) -> Report<O, C> + Sync,
) {
    let is_seed = |line: &&str| !line.starts_with('#') && !line.is_empty();
    let seeds = seeds.lines().map(str::trim).filter(is_seed);
    let seeds = Vec::from_iter(seeds.map(|line| line.parse::<u64>().expect("a seed")));
    let history = |at| run(seeds[usize::try_from(at).expect("an index")]);
    on_all_cores(seeds.len() as u64, history, |_, _| {});
}

/// Asserts that each of the first seeds gives the same history twice, and that seeds matter.
///
/// # Panics
/// If not.
pub fn assert_reproducible<O, C>(seeds: u64, run: impl Fn(u64) -> Report<O, C>) {
    for seed in 1..=seeds {
        let [first, second] = [run(seed), run(seed)].map(|it| (it.hash, it.steps));
        assert_eq!(first, second, "seed {seed}");
    }
    assert_ne!(run(1).hash, run(2).hash);
}
