//! Counters of the running daemon, and their text for Prometheus.
//!
//! There is one set for the process, so that each part can count without knowing who reads.

mod http;
mod serve;

use std::{
    fmt::{self, Write as _},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

pub use http::answer_scrapes;
pub use serve::{SOCKET, serve};

/// The counters of this process.
pub static METRICS: Metrics = Metrics::new();

/// Everything that is counted.
#[derive(Debug)]
pub struct Metrics {
    /// Requests of the kernel, without waiting for other nodes.
    pub requests: Latency,
    /// Changes of files and directories, until they are replicated.
    pub changes: Latency,
    /// Requests of local clients.
    pub clients: Latency,
    /// 1 if the tree is writable.
    pub quorate: Number,
    /// Members of the configuration group.
    pub members: Number,
    /// Completed synchronizations.
    pub synchronizations: Number,
    /// Changes that wait for the database.
    pub database_queue: Number,
    /// Messages that wait for Corosync.
    pub message_queue: Number,
    /// Notifications of the kernel about outdated entries.
    pub invalidations: Number,
    /// Connected local clients.
    pub connections: Number,
}

impl Metrics {
    const fn new() -> Self {
        Self {
            requests: Latency::new(),
            changes: Latency::new(),
            clients: Latency::new(),
            quorate: Number::new(),
            members: Number::new(),
            synchronizations: Number::new(),
            database_queue: Number::new(),
            message_queue: Number::new(),
            invalidations: Number::new(),
            connections: Number::new(),
        }
    }

    /// The text that Prometheus reads. `written`: bytes that this process has written to disk.
    fn text(&self, written: Option<u64>) -> String {
        let mut text = String::new();
        self.write(&mut text, written)
            .expect("a String takes everything");
        text
    }

    fn write(&self, text: &mut String, written: Option<u64>) -> fmt::Result {
        let name = "pmxcfs_operation_duration_seconds";
        head(text, name, "histogram", "Duration of operations")?;
        self.requests.write(text, name, "request")?;
        self.changes.write(text, name, "change")?;
        self.clients.write(text, name, "client")?;
        for (name, kind, help, number) in [
            (
                "pmxcfs_quorate",
                "gauge",
                "Whether the files can be changed",
                &self.quorate,
            ),
            (
                "pmxcfs_members",
                "gauge",
                "Connected nodes, this one included",
                &self.members,
            ),
            (
                "pmxcfs_synchronizations_total",
                "counter",
                "Completed synchronizations",
                &self.synchronizations,
            ),
            (
                "pmxcfs_invalidations_total",
                "counter",
                "Cache entries that the kernel was told to drop",
                &self.invalidations,
            ),
            (
                "pmxcfs_client_connections",
                "gauge",
                "Connected local clients",
                &self.connections,
            ),
        ] {
            head(text, name, kind, help)?;
            writeln!(text, "{name} {}", number.get())?;
        }
        let name = "pmxcfs_queue_length";
        head(
            text,
            name,
            "gauge",
            "Changes waiting for the database, messages waiting for Corosync",
        )?;
        for (queue, number) in [
            ("database", &self.database_queue),
            ("messages", &self.message_queue),
        ] {
            writeln!(text, "{name}{{queue=\"{queue}\"}} {}", number.get())?;
        }
        if let Some(written) = written {
            let name = "pmxcfs_written_bytes_total";
            head(text, name, "counter", "Bytes written to disk")?;
            writeln!(text, "{name} {written}")?;
        }
        Ok(())
    }
}

fn head(text: &mut String, name: &str, kind: &str, help: &str) -> fmt::Result {
    write!(text, "# HELP {name} {help}.\n# TYPE {name} {kind}\n")
}

/// A number that any thread may change.
#[derive(Debug)]
pub struct Number(AtomicU64);

impl Number {
    const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Counts one event.
    pub fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Sets the current value.
    pub fn set(&self, value: usize) {
        self.0.store(value as u64, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Upper limits of the buckets in microseconds, and as Prometheus writes them.
const LIMITS: [(u128, &str); 6] = [
    (100, "0.0001"),
    (1_000, "0.001"),
    (10_000, "0.01"),
    (100_000, "0.1"),
    (1_000_000, "1"),
    (10_000_000, "10"),
];

/// How long operations take.
#[derive(Debug)]
pub struct Latency {
    /// One for each limit, and one for what took longer.
    buckets: [Number; LIMITS.len() + 1],
    microseconds: AtomicU64,
}

impl Latency {
    const fn new() -> Self {
        Self {
            buckets: [const { Number::new() }; LIMITS.len() + 1],
            microseconds: AtomicU64::new(0),
        }
    }

    /// Counts an operation.
    pub fn record(&self, took: Duration) {
        let took = took.as_micros();
        let at = LIMITS.iter().position(|(limit, _)| took <= *limit);
        self.buckets[at.unwrap_or(LIMITS.len())].count();
        let took = u64::try_from(took).unwrap_or(u64::MAX);
        self.microseconds.fetch_add(took, Ordering::Relaxed);
    }

    fn write(&self, text: &mut String, name: &str, kind: &str) -> fmt::Result {
        let mut total = 0;
        let limits = LIMITS.iter().map(|(_, limit)| *limit).chain(["+Inf"]);
        for (limit, bucket) in limits.zip(&self.buckets) {
            total += bucket.get();
            writeln!(
                text,
                "{name}_bucket{{kind=\"{kind}\",le=\"{limit}\"}} {total}"
            )?;
        }
        let sum = self.microseconds.load(Ordering::Relaxed);
        let (seconds, rest) = (sum / 1_000_000, sum % 1_000_000);
        writeln!(text, "{name}_sum{{kind=\"{kind}\"}} {seconds}.{rest:06}")?;
        writeln!(text, "{name}_count{{kind=\"{kind}\"}} {total}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_has_cumulative_buckets() {
        let metrics = Metrics::new();
        for micros in [50, 100, 101, 2_000_000, 20_000_000] {
            metrics.changes.record(Duration::from_micros(micros));
        }
        metrics.members.set(3);
        metrics.invalidations.count();
        let text = metrics.text(Some(4096));
        for line in [
            "# TYPE pmxcfs_operation_duration_seconds histogram",
            "pmxcfs_operation_duration_seconds_bucket{kind=\"change\",le=\"0.0001\"} 2",
            "pmxcfs_operation_duration_seconds_bucket{kind=\"change\",le=\"0.001\"} 3",
            "pmxcfs_operation_duration_seconds_bucket{kind=\"change\",le=\"1\"} 3",
            "pmxcfs_operation_duration_seconds_bucket{kind=\"change\",le=\"10\"} 4",
            "pmxcfs_operation_duration_seconds_bucket{kind=\"change\",le=\"+Inf\"} 5",
            "pmxcfs_operation_duration_seconds_sum{kind=\"change\"} 22.000251",
            "pmxcfs_operation_duration_seconds_count{kind=\"change\"} 5",
            "pmxcfs_members 3",
            "pmxcfs_invalidations_total 1",
            "pmxcfs_queue_length{queue=\"messages\"} 0",
            "pmxcfs_written_bytes_total 4096",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn dashboard_uses_existing_metrics() {
        let text = Metrics::new().text(Some(0));
        let dashboard = include_str!("../../../docs/grafana.json");
        let words = dashboard.split(|c: char| !c.is_ascii_lowercase() && c != '_');
        let names: Vec<_> = words.filter(|it| it.starts_with("pmxcfs_")).collect();
        assert!(names.len() > 8);
        for name in names {
            assert!(text.contains(&format!("\n{name}")), "{name}");
        }
    }
}
