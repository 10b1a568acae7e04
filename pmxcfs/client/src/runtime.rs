//! The run-time directory of the daemon.

/// The name of the socket that answers Prometheus.
pub const METRICS_SOCKET: &str = "metrics.sock";
