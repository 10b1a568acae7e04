//! The run-time directory of the daemon.

/// That of the daemon which serves the default mount point.
pub const USUAL: &str = "/run/pve-cluster";

/// The name of the socket that answers Prometheus.
pub const METRICS_SOCKET: &str = "metrics.sock";
