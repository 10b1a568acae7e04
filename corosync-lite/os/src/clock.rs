//! SHELL: the only place that reads the clock; everything else is passed the time.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

/// A monotonic point in time.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this is the clock of the shell")]
pub fn now() -> Instant {
    Instant::now()
}

/// Time since the Unix epoch.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this is the clock of the shell")]
pub fn since_1970() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// The machine's monotonic time, which does not restart with the process.
#[must_use]
pub fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(Duration::ZERO, Duration::from)
}
