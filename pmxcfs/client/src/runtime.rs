//! The run-time directory of the daemon.

/// The name of the file in which the daemon reports how it runs.
pub const REPORT_FILE: &str = "replication.json";

/// The name of the socket that answers Prometheus.
pub const METRICS_SOCKET: &str = "metrics.sock";
