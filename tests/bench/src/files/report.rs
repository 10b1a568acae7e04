//! Results, and their table.

use std::fmt;

use anyhow::Result;
use serde::Serialize;

use super::{Op, Plan, Series, Target};
use crate::percentile;

/// One kind of operation on one target.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// Kind of operation.
    pub operation: Op,
    /// Name of the target.
    pub target: String,
    /// Number of operations.
    pub ops: usize,
    /// Operations per second.
    pub ops_per_second: f64,
    /// Operations per second relative to the first target.
    pub ratio: f64,
    /// Median latency in microseconds.
    pub p50_us: f64,
    /// 99th percentile of the latency in microseconds.
    pub p99_us: f64,
    /// Bytes written to disk by the daemon, per change.
    pub disk_bytes_per_change: Option<f64>,
    /// Bytes written by the daemon, per change, including replies to the kernel.
    pub wchar_per_change: Option<f64>,
    /// CPU time of the daemon per operation, in microseconds.
    pub cpu_us_per_op: Option<f64>,
}

/// Memory of a daemon at the end.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Memory {
    /// Name of the target.
    pub target: String,
    /// Resident bytes.
    pub rss: u64,
}

/// All results of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    rounds: usize,
    rows: Vec<Row>,
    memory: Vec<Memory>,
}

impl Report {
    pub(super) fn new(
        targets: &[Target],
        plan: &Plan,
        series: &[Vec<Series>],
        rounds: usize,
    ) -> Result<Self> {
        let mut rows = Vec::new();
        for (kind, row) in plan.kinds.iter().zip(series) {
            // etcd lacks most kinds.
            let first = row.iter().find(|series| !series.latencies.is_empty());
            let first = first.map_or(0.0, Series::ops_per_second);
            for (target, series) in targets.iter().zip(row) {
                if !series.latencies.is_empty() {
                    rows.push(Row::new(*kind, target, series, first));
                }
            }
        }
        let mut memory = Vec::new();
        for target in targets.iter().filter(|target| target.has_daemon()) {
            memory.push(Memory {
                target: target.name().to_owned(),
                rss: target.usage()?.rss,
            });
        }
        Ok(Self {
            rounds,
            rows,
            memory,
        })
    }

    /// One row per kind of operation and target.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn rows(&self) -> &[Row] {
        &self.rows
    }
}

impl Series {
    fn ops_per_second(&self) -> f64 {
        self.latencies.len() as f64 / self.wall.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// A percentile of the latency in microseconds.
    fn percentile_us(&self, percent: usize) -> f64 {
        percentile(&mut self.latencies.clone(), percent).as_secs_f64() * 1e6
    }
}

impl Row {
    fn new(operation: Op, target: &Target, series: &Series, first: f64) -> Self {
        let ops = series.latencies.len();
        let each = |total: f64| target.has_daemon().then_some(total / ops as f64);
        let change = |total: u64| each(total as f64).filter(|_| operation.is_change());
        let ops_per_second = series.ops_per_second();
        Self {
            operation,
            target: target.name().to_owned(),
            ops,
            ops_per_second,
            ratio: ops_per_second / first.max(f64::MIN_POSITIVE),
            p50_us: series.percentile_us(50),
            p99_us: series.percentile_us(99),
            disk_bytes_per_change: change(series.usage.write_bytes),
            wchar_per_change: change(series.usage.wchar),
            cpu_us_per_op: each(series.usage.cpu.as_secs_f64() * 1e6),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self
            .rows
            .iter()
            .map(|row| row.target.len())
            .max()
            .unwrap_or(0)
            .max(6);
        writeln!(
            f,
            "{:<12} {:<name$} {:>7} {:>10} {:>7} {:>10} {:>10} {:>10} {:>10} {:>9}",
            "operation",
            "target",
            "n",
            "ops/s",
            "ratio",
            "p50 us",
            "p99 us",
            "disk B/op",
            "write B/op",
            "cpu us/op",
        )?;
        let mut previous = None;
        for row in &self.rows {
            let label = if previous == Some(row.operation) {
                ""
            } else {
                row.operation.name()
            };
            previous = Some(row.operation);
            writeln!(
                f,
                "{label:<12} {:<name$} {:>7} {:>10.0} {:>7.2} {:>10.1} {:>10.1} {:>10} {:>10} {:>9}",
                row.target,
                row.ops,
                row.ops_per_second,
                row.ratio,
                row.p50_us,
                row.p99_us,
                optional(row.disk_bytes_per_change),
                optional(row.wchar_per_change),
                optional(row.cpu_us_per_op),
            )?;
        }
        for memory in &self.memory {
            writeln!(f, "{}: {} KiB of memory", memory.target, memory.rss / 1024)?;
        }
        write!(
            f,
            "{} rounds; ratio: operations per second against the first",
            self.rounds
        )
    }
}

fn optional(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.0}"))
}
