//! The timers of a ring.
//!
//! Invariant: timers due at the same instant fire in the order of [`Timer`], so a run can be
//! repeated exactly.

use std::time::{Duration, Instant};

/// The kinds of timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// Detects that this process was suspended.
    Pause,
    /// Look for the other nodes again after backing off.
    BackOff,
    /// The token is lost.
    Token,
    /// The token is late enough for a warning.
    TokenWarning,
    /// No token arrived within the heartbeat timeout.
    Heartbeat,
    /// Retransmit the last token.
    TokenRetransmit,
    /// Pass on the held token of an idle ring.
    Hold,
    /// Send the join message delayed by `send_join`.
    SendJoin,
    /// Repeat the join message.
    Join,
    /// Consensus is taking too long.
    Consensus,
    /// Look for other rings.
    Merge,
}

const COUNT: usize = 11;

/// Deadlines of the running timers.
#[derive(Clone, Debug, Default)]
pub(super) struct TimerTable([Option<Instant>; COUNT]);

const ALL: [Timer; COUNT] = [
    Timer::Pause,
    Timer::BackOff,
    Timer::Token,
    Timer::TokenWarning,
    Timer::Heartbeat,
    Timer::TokenRetransmit,
    Timer::Hold,
    Timer::SendJoin,
    Timer::Join,
    Timer::Consensus,
    Timer::Merge,
];

impl TimerTable {
    /// Starts or restarts a timer.
    pub(super) fn start(&mut self, timer: Timer, now: Instant, after: Duration) {
        self.0[timer as usize] = now.checked_add(after);
    }

    /// Starts a timer, unless it expires sooner anyway.
    pub(super) fn bring_forward(&mut self, timer: Timer, now: Instant, after: Duration) {
        let at = now.checked_add(after);
        self.0[timer as usize] = self.0[timer as usize].min(at).or(at);
    }

    /// Stops a timer.
    pub(super) fn stop(&mut self, timer: Timer) {
        self.0[timer as usize] = None;
    }

    /// Stops all timers except those that outlast a state: the pause detection and the back-off.
    pub(super) fn stop_protocol(&mut self) {
        for timer in &ALL[2..] {
            self.stop(*timer);
        }
    }

    /// Stops all timers.
    pub(super) fn stop_all(&mut self) {
        self.0 = [None; COUNT];
    }

    pub(super) fn is_running(&self, timer: Timer) -> bool {
        self.0[timer as usize].is_some()
    }

    /// Whether a timer has expired and was not handled yet.
    pub(super) fn is_due(&self, timer: Timer, now: Instant) -> bool {
        self.0[timer as usize].is_some_and(|at| at <= now)
    }

    /// The earliest deadline.
    pub(super) fn next(&self) -> Option<Instant> {
        self.0.iter().flatten().min().copied()
    }

    /// Removes and returns the first expired timer.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<(Timer, Instant)> {
        let due = ALL
            .iter()
            .filter_map(|timer| Some((self.0[*timer as usize]?, *timer)))
            .min()?;
        if due.0 > now {
            return None;
        }
        self.stop(due.1);
        Some((due.1, due.0))
    }
}
