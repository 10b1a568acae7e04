//! Operations of one kind in a row, in this process or on a test host.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use super::Op;
use crate::run_on;
use lab::Host;
use lab::wait::now;

/// Operations of one kind in a prepared directory.
#[derive(Debug, Args)]
pub struct Batch {
    pub(super) kind: Op,
    pub(super) count: u32,
    pub(super) work: PathBuf,
}

impl Batch {
    /// Performs them in this process.
    ///
    /// # Errors
    /// If one fails.
    pub fn run(&self) -> Result<Times> {
        Times::of(|| self.kind.run(&self.work, self.count))
    }

    /// Performs them on a host, with the subcommand `batch` of this program.
    pub(super) fn run_on(&self, host: &Host) -> Result<Times> {
        let kind = self.kind.to_possible_value().context("unnamed operation")?;
        let (kind, count, work) = (kind.get_name(), self.count, self.work.display());
        run_on(host, &format!("batch {kind} {count} {work}"))
    }
}

/// How long each operation took, and all of them together.
#[derive(Debug, Deserialize, Serialize)]
pub struct Times {
    pub(super) latencies: Vec<Duration>,
    pub(super) wall: Duration,
}

impl Times {
    pub(super) fn of(run: impl FnOnce() -> Result<Vec<Duration>>) -> Result<Self> {
        let start = now();
        let latencies = run()?;
        let wall = start.elapsed();
        Ok(Self { latencies, wall })
    }
}
