//! Bytes written by each daemon, and their table.

use std::fmt;

use serde::Serialize;

/// Bytes that the daemons of one cluster wrote.
#[derive(Clone, Debug, Serialize)]
struct Row {
    /// Name of the daemon.
    daemon: String,
    /// Bytes written on each node.
    nodes: Vec<u64>,
    /// All of them relative to the first daemon.
    ratio: f64,
}

/// All results of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    minutes: u32,
    rows: Vec<Row>,
}

impl Report {
    pub(super) fn new(minutes: u32) -> Self {
        Self {
            minutes,
            rows: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, daemon: &str, nodes: Vec<u64>) {
        let sum = |nodes: &[u64]| nodes.iter().sum::<u64>() as f64;
        let first = self.rows.first().map_or(&nodes, |row| &row.nodes);
        let ratio = sum(&nodes) / sum(first).max(1.0);
        self.rows.push(Row {
            daemon: daemon.to_owned(),
            nodes,
            ratio,
        });
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "KiB written in {} minutes (write_bytes of /proc/PID/io)",
            self.minutes
        )?;
        for row in &self.rows {
            write!(f, "{:<16}", row.daemon)?;
            for bytes in &row.nodes {
                write!(f, " {:>9}", bytes / 1024)?;
            }
            writeln!(f, " {:>6.3}", row.ratio)?;
        }
        write!(
            f,
            "one column for each node; ratio: all nodes together against the first daemon"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_is_against_first_daemon() {
        let mut report = Report::new(1);
        report.add("a", vec![4096, 8192]);
        report.add("b", vec![1024, 2048]);
        let text = report.to_string();
        assert!(text.contains("0.250") && text.contains(" 1 "), "{text}");
    }
}
