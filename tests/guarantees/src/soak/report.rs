//! The result of a cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::faults::{Faults, Kind};
use super::memory::Growth;

/// Number of lines of an error in the report.
const SHOWN: usize = 6;

/// What happened in a cluster.
#[derive(Debug, Default)]
pub struct Report {
    name: &'static str,
    changes: usize,
    faults: BTreeMap<Kind, (usize, Duration)>,
    pub(super) memory: Vec<Growth>,
    /// What was wrong.
    pub error: Option<String>,
    /// Where logs and databases are, if something was wrong.
    pub logs: Option<PathBuf>,
}

impl Report {
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            name,
            ..Self::default()
        }
    }

    /// Adds faults and the time from their end until the nodes were in sync.
    pub(super) fn add(&mut self, faults: &Faults, took: Duration, changes: usize) {
        for fault in &faults.all {
            let (count, longest) = self.faults.entry(fault.kind).or_default();
            *count += 1;
            *longest = took.max(*longest);
        }
        self.changes = changes;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.name)?;
        writeln!(f, "  {:<24}{:>8}", "acknowledged changes", self.changes)?;
        writeln!(
            f,
            "  {:<24}{:>8}  longest time until in sync",
            "fault", "count"
        )?;
        for (kind, (count, longest)) in &self.faults {
            let seconds = longest.as_secs_f64();
            writeln!(f, "  {kind:<24}{count:>8}  {seconds:.1} s")?;
        }
        writeln!(f, "  {:<24}{:>8}  by quarter", "private memory", "MiB")?;
        for it in &self.memory {
            let daemon = format!("{} on n{}", it.daemon, it.node);
            write!(f, "  {daemon:<24}")?;
            for bytes in it.quarters {
                write!(f, "{:>8.1}", bytes as f64 / f64::from(1 << 20))?;
            }
            writeln!(f)?;
        }
        match &self.error {
            None => write!(f, "  result: all nodes equal, nothing lost"),
            // All of it is with the logs.
            Some(error) => {
                let lines: Vec<_> = error.lines().take(SHOWN).collect();
                write!(f, "  result: FAILED: {}", lines.join("\n    "))
            }
        }?;
        match &self.logs {
            Some(logs) => writeln!(f, "\n  logs and databases: {}", logs.display()),
            None => writeln!(f),
        }
    }
}
