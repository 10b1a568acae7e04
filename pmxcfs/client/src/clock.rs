//! The clocks of the daemon, in the units that it needs. All other code is passed the time.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use nix::time::{ClockId, clock_getres, clock_gettime};

/// Seconds since 1970.
#[must_use]
pub fn unix_seconds() -> u64 {
    corosync_os::clock::since_1970().as_secs()
}

/// Seconds since 1970, truncated to the 32 bits of the protocol.
#[must_use]
#[expect(
    clippy::cast_possible_truncation,
    reason = "the protocol has the low 32 bits"
)]
pub fn unix_seconds_u32() -> u32 {
    unix_seconds() as u32
}

/// Lets time pass, where there is no event to wait for.
#[expect(clippy::disallowed_methods, reason = "the only sleep of the shells")]
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// Boot time in seconds since 1970, according to the clock when this was first used.
static UNIX_AT_BOOT: OnceLock<u64> = OnceLock::new();

/// Seconds for measuring ages: seconds since 1970 at the first call, then counted steadily.
///
/// Setting the machine's clock has no effect on them. Time spent in suspend counts, as it does on
/// other nodes.
#[must_use]
pub fn steady_seconds() -> u64 {
    let since_boot = since_boot().as_secs();
    UNIX_AT_BOOT.get_or_init(|| unix_seconds().saturating_sub(since_boot)) + since_boot
}

/// The clock by which `/proc` shows when a process has started.
pub fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}

/// The kernel's tick, in which it counts lifetimes: between 1 and 10 ms.
pub fn tick() -> Duration {
    clock_getres(ClockId::CLOCK_MONOTONIC_COARSE).map_or(Duration::from_millis(10), Duration::from)
}

/// A monotonic point in time.
#[must_use]
pub fn monotonic() -> Instant {
    corosync_os::clock::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_seconds_follow_uptime_only() {
        let uptime = || {
            let text = std::fs::read_to_string("/proc/uptime").unwrap();
            text.split('.').next().unwrap().parse::<u64>().unwrap()
        };
        let (before, steady, after) = (uptime(), steady_seconds(), uptime());
        let base = UNIX_AT_BOOT.get().unwrap();
        assert!((before..=after).contains(&(steady - base)));
    }
}
