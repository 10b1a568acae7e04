//! Counters of the running daemon, and their text for Prometheus.
//!
//! There is one set for the process, so that each part can count without knowing who reads.

mod serve;

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use prometheus_client::{
    encoding::prometheus_text,
    metrics::{
        counter::ConstCounter,
        family::Family,
        gauge::{ConstGauge, Gauge},
        histogram::Histogram,
    },
    registry::Registry,
};

pub(crate) use serve::serve;

/// The counters of this process.
pub(crate) static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);

/// Upper limits of the buckets of durations, in seconds.
const BUCKETS: [f64; 6] = [0.0001, 0.001, 0.01, 0.1, 1.0, 10.0];

/// Name and value of the one label of a series.
type Label = [(&'static str, &'static str); 1];

/// Everything that is counted.
#[derive(Debug)]
pub(crate) struct Metrics {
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
    /// Changes whose direct notes were overdue.
    pub(crate) fallbacks: Number,
    /// Requests that have waited for a read barrier.
    pub(crate) held_requests: Number,
    /// The three latencies, by kind.
    durations: Family<Label, Histogram>,
}

impl Metrics {
    fn new() -> Self {
        let durations: Family<Label, Histogram> =
            Family::new_with_constructor(|| Histogram::new(BUCKETS));
        let latency = |kind| Latency(durations.get_or_create_owned(&[("kind", kind)]));
        let zero = || Number(AtomicU64::new(0));
        Self {
            requests: latency("request"),
            changes: latency("change"),
            clients: latency("client"),
            quorate: zero(),
            members: zero(),
            synchronizations: zero(),
            database_queue: zero(),
            message_queue: zero(),
            invalidations: zero(),
            connections: zero(),
            fallbacks: zero(),
            held_requests: zero(),
            durations,
        }
    }

    /// The text that Prometheus reads. `written`: bytes that this process has written to disk.
    fn text(&self, written: Option<u64>) -> String {
        let mut registry = Registry::with_prefix("pmxcfs");
        let help = "Duration of operations";
        registry.register("operation_duration_seconds", help, self.durations.clone());

        let mut gauge = |name, help, number: &Number| {
            registry.register(name, help, ConstGauge::new(number.get()));
        };
        gauge("quorate", "Whether the files can be changed", &self.quorate);
        let help = "Connected nodes, this one included";
        gauge("members", help, &self.members);
        let help = "Connected local clients";
        gauge("client_connections", help, &self.connections);

        let queues = Family::<Label, Gauge<u64, AtomicU64>>::default();
        let queue = |name| queues.get_or_create_owned(&[("queue", name)]);
        queue("database").set(self.database_queue.get());
        queue("messages").set(self.message_queue.get());
        let help = "Changes waiting for the database, messages waiting for Corosync";
        registry.register("queue_length", help, queues);

        // The names of counters get the suffix `_total`.
        let mut counter =
            |name, help, value| registry.register(name, help, ConstCounter::new(value));
        let help = "Completed synchronizations";
        counter("synchronizations", help, self.synchronizations.get());
        let help = "Cache entries that the kernel was told to drop";
        counter("invalidations", help, self.invalidations.get());
        let help = "Changes that were acknowledged in the ring because direct acknowledgements were overdue";
        counter("fallbacks", help, self.fallbacks.get());
        let help = "Requests that waited until this node had the changes of the others";
        counter("held_requests", help, self.held_requests.get());
        if let Some(written) = written {
            counter("written_bytes", "Bytes written to disk", written);
        }

        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("a String takes everything");
        text
    }
}

/// A number that any thread may change.
#[derive(Debug)]
pub(crate) struct Number(AtomicU64);

impl Number {
    /// Counts one event.
    pub(crate) fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Sets the current value.
    pub(crate) fn set(&self, value: usize) {
        self.0.store(value as u64, Ordering::Relaxed);
    }

    /// Sets it to a total that is counted elsewhere.
    pub(crate) fn set_total(&self, total: u64) {
        self.0.store(total, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// How long operations take.
#[derive(Debug)]
pub(crate) struct Latency(Histogram);

impl Latency {
    /// Counts an operation.
    pub(crate) fn record(&self, took: Duration) {
        self.0.observe(took.as_secs_f64());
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
            "# TYPE pmxcfs_invalidations_total counter",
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
