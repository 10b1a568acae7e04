//! The result of a run.

use std::collections::BTreeMap;
use std::fmt;

/// What clusters have gone through, and what was wrong.
#[derive(Debug, Default)]
pub struct Report {
    /// Faults by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// Calls by outcome.
    pub calls: BTreeMap<String, u64>,
    /// For each kind of violation, the number of rounds with it.
    pub violations: BTreeMap<String, u64>,
    /// The first violation of each kind in each cluster, with its proof.
    pub failures: Vec<String>,
}

impl Report {
    /// Adds the result of another cluster.
    pub fn add(&mut self, other: Self) {
        fn add<K: Ord>(to: &mut BTreeMap<K, u64>, from: BTreeMap<K, u64>) {
            for (key, count) in from {
                *to.entry(key).or_default() += count;
            }
        }
        add(&mut self.faults, other.faults);
        add(&mut self.calls, other.calls);
        add(&mut self.violations, other.violations);
        self.failures.extend(other.failures);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        section(f, "faults", &self.faults)?;
        section(f, "calls", &self.calls)?;
        section(f, "violations", &self.violations)
    }
}

fn section<K: fmt::Display>(
    f: &mut fmt::Formatter<'_>,
    title: &str,
    counts: &BTreeMap<K, u64>,
) -> fmt::Result {
    writeln!(f, "{:>8} {title}", counts.values().sum::<u64>())?;
    let mut rows = counts.iter();
    rows.try_for_each(|(name, count)| writeln!(f, "{count:>12} {name}"))
}
