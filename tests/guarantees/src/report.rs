//! The result of a run.

use std::collections::BTreeMap;
use std::fmt;

use super::waits::Wait;

/// What clusters have gone through, and what was wrong.
#[derive(Debug, Default)]
pub struct Report {
    /// Faults by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// Rounds with graded faults of which something is to be said.
    pub rounds: BTreeMap<String, u64>,
    /// Calls by outcome.
    pub calls: BTreeMap<String, u64>,
    /// The longest system call on a healthy node, by the name of the fault.
    pub waits: BTreeMap<&'static str, Wait>,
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
        add(&mut self.rounds, other.rounds);
        add(&mut self.calls, other.calls);
        add(&mut self.violations, other.violations);
        self.failures.extend(other.failures);
        for (fault, wait) in other.waits {
            self.add_wait(fault, wait);
        }
    }

    pub(super) fn add_wait(&mut self, fault: &'static str, wait: Wait) {
        let longest = self.waits.entry(fault).or_default();
        *longest = longest.longest(wait);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        section(f, "faults", &self.faults)?;
        section(f, "calls", &self.calls)?;
        for (what, count) in &self.rounds {
            writeln!(f, "{count:>8} rounds {what}")?;
        }
        if !self.waits.is_empty() {
            writeln!(
                f,
                "longest call on a healthy node, s; without stalls of ring and machine"
            )?;
        }
        for (fault, wait) in &self.waits {
            let [whole, net] = [wait.whole, wait.net].map(|it| it.as_secs_f64());
            writeln!(f, "{whole:>12.2} {net:>6.2} {fault}")?;
        }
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
