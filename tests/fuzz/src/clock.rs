//! Simulated time for a few nodes that share one clock and respond immediately.

use std::time::{Duration, Instant};

/// Maximum number of timers that may expire without time passing; more indicates a loop.
pub(super) const AT_ONCE_MAX: usize = 1000;

/// Nodes with one clock.
pub(super) trait Timed {
    /// The clock.
    fn now(&mut self) -> &mut Instant;

    /// When the next timer of any node expires.
    fn next_timeout(&self) -> Option<Instant>;

    /// Handles the timers of all nodes and everything that results from them.
    fn handle_timeout(&mut self, now: Instant);

    /// Advances the time.
    fn pass(&mut self, time: Duration) {
        let end = *self.now() + time;
        let mut at_once = 0;
        while let Some(next) = self.next_timeout().filter(|next| *next <= end) {
            let now = *self.now();
            at_once = if next > now { 0 } else { at_once + 1 };
            assert!(at_once < AT_ONCE_MAX, "a timer is due again immediately");
            let now = now.max(next);
            *self.now() = now;
            self.handle_timeout(now);
        }
        *self.now() = end;
    }
}
