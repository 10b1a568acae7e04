//! Holds up readers while a process that was paused catches up.
//!
//! The other members stop waiting for a member after some seconds. When it runs again, its readers
//! could be served before it has read what it missed, so they look at the time of its last turn.

use std::{
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The cluster thread takes a turn every second; after this long it has been paused. Shorter than
/// the time for which the other members wait.
const PAUSED: Duration = Duration::from_secs(2);

/// The longest time that readers wait after a pause.
const LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct State {
    last_turn: Instant,
    /// Readers wait until this time after a pause was noticed.
    until: Option<Instant>,
    /// Whether the commit rules know of the pause.
    is_reported: bool,
}

impl State {
    fn notice_pause(&mut self, now: Instant) {
        if now.saturating_duration_since(self.last_turn) > PAUSED {
            (self.last_turn, self.until) = (now, Some(now + LIMIT));
            self.is_reported = false;
        }
    }
}

#[derive(Debug)]
pub(super) struct Freshness {
    state: Mutex<State>,
    caught_up: Condvar,
}

impl Freshness {
    pub(super) fn new(now: Instant) -> Self {
        let state = State {
            last_turn: now,
            until: None,
            is_reported: true,
        };
        Self {
            state: Mutex::new(state),
            caught_up: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A turn of the cluster thread, with the core locked. Returns whether it follows a pause.
    pub(super) fn turn(&self, now: Instant) -> bool {
        let mut state = self.lock();
        state.notice_pause(now);
        state.last_turn = now;
        !std::mem::replace(&mut state.is_reported, true)
    }

    /// Lets readers continue once the node has caught up.
    pub(super) fn follow(&self, is_catching_up: bool) {
        let mut state = self.lock();
        if state.is_reported && !is_catching_up && state.until.take().is_some() {
            self.caught_up.notify_all();
        }
    }

    /// Returns at once, except after a pause.
    pub(super) fn wait(&self, now: Instant) {
        let mut state = self.lock();
        state.notice_pause(now);
        if let Some(until) = state.until {
            let left = until.saturating_duration_since(now);
            let is_behind = |state: &mut State| state.until.is_some();
            drop(self.caught_up.wait_timeout_while(state, left, is_behind));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_wait_from_pause_until_node_has_caught_up() {
        let start = crate::clock::monotonic();
        let freshness = Freshness::new(start);
        let is_held = || freshness.lock().until.is_some();
        assert!(!freshness.turn(start + PAUSED) && !is_held());
        // A reader notices it first.
        freshness.lock().notice_pause(start + 3 * PAUSED);
        freshness.follow(false);
        assert!(is_held(), "the commit rules do not know yet");
        assert!(freshness.turn(start + 3 * PAUSED));
        freshness.follow(true);
        assert!(is_held());
        freshness.follow(false);
        assert!(!is_held());
    }
}
