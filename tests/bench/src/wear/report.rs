//! What each daemon has written in each case, and the table of that.

use std::fmt;

use lab::Written;
use serde::Serialize;

use super::{Case, load::Load};

/// What has reached the disk of one node, scaled to an hour.
#[derive(Clone, Debug, Serialize)]
struct Row {
    file_system: &'static str,
    nodes: usize,
    load: Load,
    daemon: String,
    mebibytes: f64,
    flushes: f64,
    /// Its bytes relative to those of the first daemon in the same case.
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

    pub(super) fn add(&mut self, case: Case, daemon: &str, written: Written) {
        let per_hour = |count: u64| count as f64 * 60.0 / f64::from(self.minutes);
        let mebibytes = per_hour(written.bytes) / f64::from(1 << 20);
        let (file_system, nodes, load) = (case.format.name(), case.nodes, case.load);
        let is_same_case =
            |row: &&Row| (row.file_system, row.nodes, row.load) == (file_system, nodes, load);
        let first = self.rows.iter().find(is_same_case);
        let ratio = first.map_or(1.0, |first| mebibytes / first.mebibytes);
        self.rows.push(Row {
            file_system,
            nodes,
            load,
            daemon: daemon.to_owned(),
            mebibytes,
            flushes: per_hour(written.flushes),
            ratio,
        });
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "       nodes load daemon             MiB flushes  ratio")?;
        for row in &self.rows {
            let load = if row.load == Load::Ha { "HA" } else { "idle" };
            writeln!(
                f,
                "{:<6} {:>5} {load:<4} {:<14} {:>7.1} {:>7.0} {:>6.2}",
                row.file_system, row.nodes, row.daemon, row.mebibytes, row.flushes, row.ratio
            )?;
        }
        write!(
            f,
            "per hour at the device of one node, from {} minutes; ratio: bytes against the first daemon",
            self.minutes
        )
    }
}

#[cfg(test)]
mod tests {
    use lab::Format;

    use super::*;

    #[test]
    fn ratio_is_against_first_daemon_of_the_same_case() {
        let mut report = Report::new(30);
        for (load, daemon, mebibytes) in
            [(Load::Idle, "a", 1), (Load::Ha, "a", 8), (Load::Ha, "b", 2)]
        {
            let (format, nodes, bytes) = (Format::Ext4, 1, mebibytes << 20);
            let written = Written { bytes, flushes: 3 };
            report.add(
                Case {
                    format,
                    nodes,
                    load,
                },
                daemon,
                written,
            );
        }
        let text = report.to_string();
        let last = Vec::from_iter(text.lines().nth(3).unwrap().split_whitespace());
        assert_eq!(last, ["ext4", "1", "HA", "b", "4.0", "6", "0.25"]);
    }
}
