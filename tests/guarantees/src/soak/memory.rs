//! Memory of the daemons over time, without what they share with others: the rings of local clients are
//! occupied up to their size in the course of hours.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;

use lab::process;

const MIB: u64 = 1 << 20;
/// Until then, the trees and the history grow to their usual size.
const WARM_UP: Duration = Duration::from_secs(300);

/// A daemon under test: the node, its name, and its process.
pub(super) type Daemon = (usize, &'static str, u32);

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Duration,
    pid: u32,
    own: u64,
}

/// Samples by node and daemon.
#[derive(Debug, Default)]
pub(super) struct Memory(BTreeMap<(usize, &'static str), Vec<Sample>>);

/// Median memory of a daemon in each quarter after the warm-up.
#[derive(Clone, Debug)]
pub(crate) struct Growth {
    /// The node.
    pub node: usize,
    /// Name of the daemon.
    pub daemon: &'static str,
    /// Bytes in each quarter.
    pub quarters: [u64; 4],
}

impl Growth {
    /// Whether it is more than the size of the tree and the allocator explain.
    #[must_use]
    pub(crate) fn is_leak(&self) -> bool {
        let [first, .., last] = self.quarters;
        last > first + first / 4 + 2 * MIB
    }
}

impl Memory {
    pub(super) fn sample(&mut self, at: Duration, daemons: &[Daemon]) -> Result<()> {
        for &(node, daemon, pid) in daemons {
            let own = process::Memory::of(pid)?.anonymous << 10;
            let samples = self.0.entry((node, daemon)).or_default();
            samples.push(Sample { at, pid, own });
        }
        Ok(())
    }

    /// Memory of all daemons by quarter. There are none in a run that is hardly longer than the warm-up.
    pub(super) fn growth(&self, time: Duration) -> Vec<Growth> {
        let quarter = time.saturating_sub(WARM_UP) / 4;
        if quarter < WARM_UP / 4 {
            return Vec::new();
        }
        let of = |(&(node, daemon), samples): (&(usize, &'static str), &Vec<Sample>)| {
            let in_quarter =
                |n| median(samples, WARM_UP + quarter * n, WARM_UP + quarter * (n + 1));
            let quarters = [
                in_quarter(0)?,
                in_quarter(1)?,
                in_quarter(2)?,
                in_quarter(3)?,
            ];
            Some(Growth {
                node,
                daemon,
                quarters,
            })
        };
        self.0.iter().filter_map(of).collect()
    }
}

/// Median of the processes that already ran at the sample before.
fn median(samples: &[Sample], from: Duration, to: Duration) -> Option<u64> {
    let pairs = samples.windows(2).filter_map(|pair| match pair {
        [before, it] if before.pid == it.pid && (from..=to).contains(&it.at) => Some(it.own),
        _ => None,
    });
    let mut found: Vec<_> = pairs.collect();
    found.sort_unstable();
    found.get(found.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leak_is_told_from_restarts() {
        let growth = |own: fn(u32) -> u64| {
            let sample = |n: u32| Sample {
                at: Duration::from_secs(n.into()) * 20,
                pid: n / 7,
                own: own(n),
            };
            let samples = (0..100).map(sample).collect();
            Memory(BTreeMap::from([((1, "pmxcfs"), samples)])).growth(Duration::from_secs(2000))
        };
        let restarted = growth(|n| if n % 7 == 0 { MIB } else { 20 * MIB });
        assert_eq!(restarted[0].quarters, [20 * MIB; 4]);
        assert!(!restarted[0].is_leak());
        assert!(growth(|n| u64::from(20 + n / 5) * MIB)[0].is_leak());
    }
}
