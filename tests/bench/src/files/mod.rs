//! Benchmark that compares mounted directories, or daemons that it starts itself.
//!
//! All directories are measured in one run. Each round performs every operation on every directory
//! and starts with a different directory, so that noise affects all of them equally. Everything
//! happens in a dedicated directory in each target, which is removed at the end.

mod batch;
mod etcd;
mod nodes;
mod op;
mod report;
mod target;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;

pub use batch::{Batch, Times};
pub(super) use nodes::Nodes;
pub use op::Op;
pub use report::Report;
pub use target::{Source, Target, TargetSpec};

use lab::process::Usage;
use lab::wait::now;

/// Parameters of a benchmark.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Operations of each kind in each round.
    pub ops: u32,
    /// Time limit for starting new rounds.
    pub time: Duration,
    /// Kinds of operation, in this order.
    pub kinds: Vec<Op>,
}

/// Measurements of one kind of operation on one target, over all rounds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series {
    /// Duration of each operation.
    pub latencies: Vec<Duration>,
    /// Time from the start of the first operation to the end of the last one, summed over all
    /// rounds.
    pub wall: Duration,
    /// Resources that the daemon used in that time.
    pub usage: Usage,
}

/// Runs `plan` on `targets` until the time limit or until `stop` is set.
///
/// # Errors
/// If a target cannot be read or written, or does not return what was written.
pub fn run(targets: &[Target], plan: &Plan, stop: &AtomicBool) -> Result<Report> {
    let mut series = vec![vec![Series::default(); targets.len()]; plan.kinds.len()];
    let start = now();
    let mut rounds = 0;
    'rounds: while rounds == 0 || start.elapsed() < plan.time {
        for (kind, row) in plan.kinds.iter().zip(&mut series) {
            for turn in 0..targets.len() {
                if stop.load(Ordering::Relaxed) {
                    break 'rounds;
                }
                let which = (rounds + turn) % targets.len();
                measure(&targets[which], *kind, plan.ops, &mut row[which])?;
            }
        }
        rounds += 1;
    }
    Report::new(targets, plan, &series, rounds)
}

/// Measures one kind of operation on one target: prepares, runs, checks and cleans up.
fn measure(target: &Target, kind: Op, ops: u32, series: &mut Series) -> Result<()> {
    let count = kind.count(ops);
    let Some(etcd) = target.etcd() else {
        kind.prepare(target.work())?;
        record(target, series, || target.run(kind, count))?;
        kind.check(target.work(), count)?;
        return kind.tidy(target.work());
    };
    // Its only way to change a key is synced.
    if matches!(kind, Op::Overwrite | Op::Fsync) {
        let put = |i| op::timed(|| etcd.put(&op::content(i)));
        let puts = || (0..count).map(put).collect();
        record(target, series, || Times::of(puts))?;
        etcd.check(&op::content(count - 1))?;
    }
    Ok(())
}

/// Adds the durations that `run` returns, and what the daemon needs for it.
fn record(target: &Target, series: &mut Series, run: impl FnOnce() -> Result<Times>) -> Result<()> {
    let before = target.usage()?;
    let Times { latencies, wall } = run()?;
    series.wall += wall;
    let used = target.usage()?.since(&before);
    series.latencies.extend(latencies);
    series.usage.write_bytes += used.write_bytes;
    series.usage.wchar += used.wchar;
    series.usage.cpu += used.cpu;
    series.usage.rss = used.rss;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_work_on_plain_directory() {
        let dir = tempfile::tempdir().unwrap();
        let spec = format!("a={}:{}", dir.path().display(), std::process::id());
        let targets = vec![Target::prepare(&spec.parse().unwrap(), 1).unwrap()];
        let plan = Plan {
            ops: 16,
            time: Duration::ZERO,
            kinds: Op::ALL.to_vec(),
        };
        let report = run(&targets, &plan, &AtomicBool::new(false)).unwrap();
        assert_eq!(report.rows().len(), Op::ALL.len());
        assert!(
            report
                .rows()
                .iter()
                .all(|row| row.ops > 0 && row.ops_per_second > 0.0)
        );
        drop(targets);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
