//! Has systemd restart the daemon if its loop hangs.
//!
//! The loop only hands a sign of life to a thread: a service manager that does not read its socket must
//! not hold up the ring.

use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use sd_notify::NotifyState;

use super::sys;
use crate::config::Timers;

/// The same as for `pmxcfs`: the node is back before its HA services have it reset, after 60 s.
const LIMIT_MIN: Duration = Duration::from_secs(20);
const INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Watchdog {
    limits: SyncSender<Duration>,
    due: Instant,
}

impl Watchdog {
    /// Returns `None` without a service manager.
    pub(super) fn start(now: Instant) -> io::Result<Option<Self>> {
        if std::env::var_os("NOTIFY_SOCKET").is_none() {
            return Ok(None);
        }
        let (limits, received) = sync_channel::<Duration>(1);
        let thread = std::thread::Builder::new().name("watchdog".to_owned());
        let thread = thread.spawn(move || {
            for limit in received {
                let micros = u32::try_from(limit.as_micros()).unwrap_or(u32::MAX);
                let states = [NotifyState::WatchdogUsec(micros), NotifyState::Watchdog];
                if let Err(error) = sd_notify::notify(&states) {
                    tracing::debug!(target: "MAIN", "cannot notify the service manager: {error}");
                }
            }
        })?;
        // On a busy host, the loop must not be taken for hung because only this thread gets no turn.
        sys::schedule_like_this_thread(&thread).ok();
        Ok(Some(Self { limits, due: now }))
    }

    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Reports that the loop runs, if that is due.
    pub(super) fn feed(&mut self, now: Instant, timers: &Timers) {
        if now >= self.due {
            self.due = now + INTERVAL;
            self.limits.try_send(limit(timers)).ok();
        }
    }
}

/// A pause that the other nodes may still tolerate is no reason for a restart.
fn limit(timers: &Timers) -> Duration {
    let tolerated = u64::from(timers.token) + u64::from(timers.consensus);
    LIMIT_MIN.max(Duration::from_millis(tolerated) + INTERVAL)
}
