//! Published trees whose changes are not recorded yet.

use std::{
    fs::File,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::changes::Published;
use crate::{
    dcdb::{Observer, Step},
    memdb::Tree,
};

/// Limits of the queue: published trees, and bytes of file content that only they may hold. Beyond
/// them, further steps are joined to the last.
pub(super) const STEPS_MAX: usize = 4096;
const BYTES_MAX: usize = 32 << 20;
/// Beyond this part of the limits, the thread starts at once.
const EARLY: usize = 64;
/// How long changes are collected: waking the thread for each of them would slow their writers down.
const GATHER: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
struct State {
    steps: Vec<Published>,
    bytes: usize,
    /// Whether there are changes that no reader of the log can see yet.
    is_behind: bool,
    closed: bool,
}

impl State {
    fn is_urgent(&self) -> bool {
        self.closed || self.steps.len() > STEPS_MAX / EARLY || self.bytes > BYTES_MAX / EARLY
    }
}

/// Follows the published trees and never makes their publisher wait.
#[derive(Debug)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
    /// Locked while the log is behind, so that readers can wait for it.
    lock: File,
}

impl Queue {
    pub(super) fn new(lock: File) -> Self {
        Self {
            state: Mutex::default(),
            changed: Condvar::new(),
            lock,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for changes, up to `timeout`, and then a moment for more. `None` once the queue is closed
    /// and empty.
    pub(super) fn take(&self, timeout: Option<Duration>) -> Option<Vec<Published>> {
        let is_idle = |state: &mut State| state.steps.is_empty() && !state.closed;
        let state = match timeout {
            Some(timeout) => {
                let waited = self
                    .changed
                    .wait_timeout_while(self.lock(), timeout, is_idle);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
            None => {
                let waited = self.changed.wait_while(self.lock(), is_idle);
                waited.unwrap_or_else(PoisonError::into_inner)
            }
        };
        let waited = self
            .changed
            .wait_timeout_while(state, GATHER, |state| !state.is_urgent());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        if state.steps.is_empty() && state.closed {
            return None;
        }
        state.bytes = 0;
        Some(std::mem::take(&mut state.steps))
    }

    /// Everything that was taken is in the log.
    pub(super) fn recorded(&self) {
        let mut state = self.lock();
        if state.steps.is_empty() && std::mem::take(&mut state.is_behind) {
            // The lock ends with the process, too.
            self.lock.unlock().unwrap_or_default();
        }
    }

    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.changed.notify_one();
    }
}

impl Observer for Queue {
    fn published(&self, old: &Arc<Tree>, new: &Arc<Tree>, step: Step<'_>) {
        let bytes = match step {
            Step::Replaced => 0,
            Step::Changes(changes) => {
                let written = changes.iter().filter_map(|it| it.change.upsert.as_ref());
                written.map(|entry| entry.size() as usize).sum::<usize>()
            }
        };
        let published = Published::new(old, new, step);
        let mut state = self.lock();
        let is_full = state.steps.len() >= STEPS_MAX || state.bytes + bytes > BYTES_MAX;
        if is_full && let Some(last) = state.steps.last_mut() {
            // What a mass of changes replaces is what will be asked for.
            last.join(published);
            return;
        }
        let was_urgent = state.is_urgent();
        state.steps.push(published);
        state.bytes += bytes;
        if !state.is_behind {
            state.is_behind = true;
            // If a reader has it, it began before this change.
            self.lock.try_lock().unwrap_or_default();
        }
        if state.steps.len() == 1 || state.is_urgent() && !was_urgent {
            self.changed.notify_one();
        }
    }

    fn writability_changed(&self) {}
}
