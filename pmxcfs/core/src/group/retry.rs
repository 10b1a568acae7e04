//! How often to retry sending while Corosync is busy. The sender decides what to wait for in
//! between.

use std::time::{Duration, Instant};

use crate::timing::BUSY_LIMIT;

/// Pause between two attempts.
pub const PAUSE: Duration = Duration::from_millis(100);

/// When Corosync began to refuse all messages because it is busy; `None` if it accepts them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Busy(Option<Instant>);

impl Busy {
    /// It has refused a message.
    pub fn refused(&mut self, now: Instant) {
        self.0.get_or_insert(now);
    }

    /// It has accepted a message, or there is nothing to send.
    pub fn end(&mut self) {
        self.0 = None;
    }

    /// Whether it is busy.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_busy(&self) -> bool {
        self.0.is_some()
    }

    /// Whether it has been busy for so long that the sender must give up.
    #[must_use]
    pub fn is_hopeless(&self, now: Instant) -> bool {
        self.0
            .is_some_and(|since| now.saturating_duration_since(since) > BUSY_LIMIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_do_not_shorten_the_limit() {
        let start = corosync_os::clock::now();
        let mut busy = Busy::default();
        for _ in 0..1000 {
            busy.refused(start);
        }
        assert!(busy.is_busy() && !busy.is_hopeless(start + BUSY_LIMIT));
        assert!(busy.is_hopeless(start + 2 * BUSY_LIMIT));
        busy.end();
        busy.refused(start + 2 * BUSY_LIMIT);
        assert!(!busy.is_hopeless(start + 2 * BUSY_LIMIT));
    }
}
