//! Measures for how long this process has not run. No limit counts that time against a disk or another member.

use std::time::{Duration, Instant};

use crate::timing::TICK;

/// One run of the commit rules.
#[derive(Clone, Copy, Debug)]
pub(super) struct Beat {
    /// The time since the last one.
    pub(super) gap: Duration,
    /// If the timers that count in seconds are due: how late they are.
    pub(super) tick: Option<Duration>,
}

impl Beat {
    /// A running process wakes up once a tick, so the rest of a longer gap was a pause.
    pub(super) fn pause(self) -> Duration {
        self.gap.saturating_sub(TICK)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pulse {
    last: Instant,
    tick_at: Instant,
}

impl Pulse {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last: now,
            tick_at: now,
        }
    }

    /// When the commit rules last ran.
    pub(super) fn last(self) -> Instant {
        self.last
    }

    pub(super) fn tick_at(self) -> Instant {
        self.tick_at
    }

    pub(super) fn beat(&mut self, now: Instant) -> Beat {
        let gap = now.saturating_duration_since(std::mem::replace(&mut self.last, now));
        let tick = now.checked_duration_since(self.tick_at);
        if tick.is_some() {
            self.tick_at = now + TICK;
        }
        Beat { gap, tick }
    }
}
