//! Polling, for conditions without a notification. The command sleeps nowhere else.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// Polling interval.
const INTERVAL: Duration = Duration::from_millis(100);

/// The time limit that an option gives in seconds. The clock cannot add the largest numbers, which mean "forever".
pub(crate) fn limit(seconds: u64) -> Duration {
    Duration::from_secs(seconds.min(u32::MAX.into()))
}

/// Polls until `look` returns something, or `timeout` has passed.
pub fn until<T>(timeout: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let end = now() + timeout;
    loop {
        if let Some(found) = look() {
            return Some(found);
        }
        let left = end.checked_duration_since(now())?;
        pause(left.min(INTERVAL));
    }
}

/// Like [`until`], but the time starts again whenever `progress` gives a new number.
pub(crate) fn while_moving<T>(
    timeout: Duration,
    progress: impl Fn() -> Option<u64>,
    mut look: impl FnMut() -> Option<T>,
) -> Option<T> {
    let mut last = None;
    loop {
        let found = until(timeout, || match (look(), progress()) {
            (None, now) if now.is_none() || now == last => None,
            (found, now) => Some((found, now)),
        });
        match found? {
            (None, now) => last = now,
            (found, _) => return found,
        }
    }
}

/// Runs something that may hang, such as access to a mount whose daemon is stuck, and waits for it
/// no longer than `timeout`. A hanging call is abandoned and ends with the process.
pub(crate) fn with_timeout<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (give, take) = mpsc::channel();
    let spawned = thread::Builder::new().spawn(move || {
        // If it is too late, there is no receiver.
        drop(give.send(work()));
    });
    spawned.ok()?;
    take.recv_timeout(timeout).ok()
}

/// The monotonic clock.
pub fn now() -> Instant {
    corosync_os::clock::now()
}

/// Waits between two looks.
#[expect(
    clippy::disallowed_methods,
    reason = "the state of a cluster announces nothing to wait for"
)]
pub(crate) fn pause(duration: Duration) {
    thread::sleep(duration);
}
