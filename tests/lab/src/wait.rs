//! The clock of the tests, and waiting for a condition with a deadline.
//!
//! Invariant: no other module of the crate reads the clock or sleeps. Tests state what they wait
//! for and a maximum time; they never assume that a fixed delay is long enough.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use nix::time::{ClockId, clock_gettime};

/// Minimum interval between two checks of a condition.
///
/// It is short compared to the events that tests wait for (a token timeout is 1 s), and long
/// compared to the cost of a typical check, so that waiting does not take CPU time from the daemons
/// under test.
const POLL: Duration = Duration::from_millis(10);

/// After a slow check, e.g. one that runs programs, the pause is this multiple of its duration, up
/// to [`POLL_MAX`]. Otherwise a few waiting tests would use all CPUs.
const LEISURE: u32 = 5;
const POLL_MAX: Duration = Duration::from_millis(150);

/// Set once the program is asked to stop.
static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Makes all waits of this process fail from now on, so that it can exit cleanly.
pub fn interrupt() {
    INTERRUPTED.store(true, Ordering::Relaxed);
}

/// Returns whether [`interrupt`] was called.
pub fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Returns the current time.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place where the tests read the clock"
)]
pub fn now() -> Instant {
    Instant::now()
}

/// Seconds since 1970.
#[must_use]
pub fn unix_seconds() -> u64 {
    corosync_os::clock::since_1970().as_secs()
}

/// Returns the monotonic clock, which all processes on this machine share, in every namespace. Use
/// it for times that are compared across processes.
///
/// # Panics
/// If the kernel has no monotonic clock.
#[must_use]
pub fn machine_clock() -> Duration {
    let time = clock_gettime(ClockId::CLOCK_MONOTONIC).expect("Linux has a monotonic clock");
    Duration::from(time)
}

/// Returns the CPU time of this thread, for limits that do not depend on the load of the machine.
///
/// # Panics
/// If the kernel does not provide it.
#[must_use]
pub fn thread_cpu() -> Duration {
    let time = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("Linux counts CPU time");
    Duration::from(time)
}

/// Waits until `condition` holds.
///
/// # Errors
/// If it does not hold within `deadline`. The error names `what`.
pub fn eventually(
    deadline: Duration,
    what: &str,
    mut condition: impl FnMut() -> bool,
) -> Result<()> {
    eventually_ok(deadline, what, || {
        if condition() {
            Ok(())
        } else {
            bail!("the condition does not hold")
        }
    })
}

/// Waits until `attempt` succeeds, and returns its value.
///
/// # Errors
/// If it does not succeed within `deadline`. The error names `what` and has the last error as its
/// source.
pub fn eventually_ok<T>(
    deadline: Duration,
    what: &str,
    attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    poll(POLL, deadline, what, attempt)
}

/// Like [`eventually_ok`], with the longest pauses, for programs that wait in many labs at once.
pub fn patiently<T>(
    deadline: Duration,
    what: &str,
    attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    poll(POLL_MAX, deadline, what, attempt)
}

fn poll<T>(
    least: Duration,
    deadline: Duration,
    what: &str,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let mut start = now();
    loop {
        let begun = now();
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() >= deadline => {
                return Err(error.context(format!("timed out after {deadline:?}: {what}")));
            }
            Err(_) if is_interrupted() => bail!("interrupted while waiting for {what}"),
            Err(_) => {
                let (pause, begun) = ((LEISURE * begun.elapsed()).clamp(least, POLL_MAX), now());
                rest(pause);
                // Time does not count while this process or the machine is suspended.
                start += begun.elapsed().saturating_sub(pause);
            }
        }
    }
}

/// Polls a condition without pauses and returns how long it took to become true. Use it for
/// measurements.
///
/// # Errors
/// If it does not hold within `deadline`. The error names `what`.
pub fn measure_until(
    deadline: Duration,
    what: &str,
    mut condition: impl FnMut() -> bool,
) -> Result<Duration> {
    let start = now();
    while !condition() {
        if start.elapsed() >= deadline || is_interrupted() {
            bail!("timed out after {:?}: {what}", start.elapsed());
        }
        std::thread::yield_now();
    }
    Ok(start.elapsed())
}

/// Sleeps, either to limit the rate of a load or between two checks of a condition. There are no
/// events for most of what tests wait for (the view of another node, a mount in another namespace),
/// so polling is the only option.
#[expect(
    clippy::disallowed_methods,
    reason = "load rates depend on time, and most conditions have no event to wait for"
)]
pub fn rest(time: Duration) {
    std::thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_when_condition_holds() {
        let mut calls = 0;
        eventually(Duration::from_secs(5), "three calls", || {
            calls += 1;
            calls == 3
        })
        .unwrap();
        assert_eq!(calls, 3);
    }

    #[test]
    fn timeout_reports_last_error_and_condition() {
        let error = eventually_ok(Duration::ZERO, "rain", || -> Result<()> { bail!("dry") });
        assert_eq!(
            format!("{:#}", error.unwrap_err()),
            "timed out after 0ns: rain: dry"
        );
    }
}
