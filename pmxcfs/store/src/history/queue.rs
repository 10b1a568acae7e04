//! What the thread of the history has not handled yet: published trees, and input for the exchange.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock},
    time::{Duration, Instant},
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;
use pmxcfs_core::{
    dcdb::{Observer, Step},
    memdb::Tree,
};

use super::{
    behind::{self, RoundNumber},
    changes::{Between, Made, Published},
    input::Input,
};

/// Limits of the queue: the number of changes, and the bytes of file content that they keep in memory. Beyond either
/// limit, only the last tree is kept.
const CHANGES_MAX: usize = 1 << 17;
pub(super) const BYTES_MAX: usize = 32 << 20;
/// The maximum number of queued steps; each tree adopted from another node adds one. Further ones are
/// merged into the last.
const STEPS_MAX: usize = 16;
/// Once the queue exceeds a limit divided by this, the thread starts at once instead of waiting for more changes.
const EARLY: usize = 64;
/// Most inputs that wait. The exchange copes with lost ones.
const INPUTS_MAX: usize = 1024;
/// How long changes are collected: waking the thread for each of them would slow their writers down.
const GATHER: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct State {
    steps: Vec<Published>,
    changes: usize,
    bytes: usize,
    inputs: Vec<Input>,
    /// The round that the steps belong to, and the one that was taken but is not in the log yet.
    round: RoundNumber,
    recording: Option<RoundNumber>,
    /// Since when the thread of the history works on what it has taken.
    taken: Option<Instant>,
    closed: bool,
}

impl State {
    fn add(&mut self, old: &Arc<Tree>, new: &Arc<Tree>, between: Between) {
        let (old, new) = (Arc::clone(old), Arc::clone(new));
        let is_full = self.steps.len() >= STEPS_MAX;
        let Some(last) = self.steps.last_mut() else {
            return self.steps.push(Published { old, new, between });
        };
        match (&mut last.between, between) {
            (Between::Changes(made), Between::Changes(more)) => made.extend(more),
            (Between::TooMany, Between::TooMany) => {}
            (last, _) if is_full => *last = Between::Transfer,
            (_, between) => return self.steps.push(Published { old, new, between }),
        }
        last.new = new;
    }

    fn is_urgent(&self) -> bool {
        self.closed
            || self.changes > CHANGES_MAX / EARLY
            || self.bytes > BYTES_MAX / EARLY
            || self.inputs.iter().any(Input::is_urgent)
    }
}

/// Follows the published trees and never makes their publisher wait.
#[derive(Debug)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
    /// The directory of the log.
    dir: File,
    /// The kernel's account of how long the thread of the history has run.
    schedstat: OnceLock<File>,
}

impl Queue {
    pub(super) fn new(dir: File) -> Self {
        Self {
            state: Mutex::default(),
            changed: Condvar::new(),
            dir,
            schedstat: OnceLock::new(),
        }
    }

    /// Call this on the thread of the history.
    pub(super) fn watch_this_thread(&self) {
        if let Ok(file) = File::open("/proc/thread-self/schedstat") {
            self.schedstat.get_or_init(|| file);
        }
    }

    /// `None` if the thread of the history has nothing to do. Otherwise since when it works, if it has begun.
    pub(super) fn work(&self) -> Option<Option<Instant>> {
        let state = self.lock();
        (state.taken.is_some() || !state.inputs.is_empty()).then_some(state.taken)
    }

    /// Changes whenever the thread of the history runs, but not while it hangs.
    pub(super) fn progress(&self) -> [u8; 64] {
        let mut text = [0; 64];
        if let Some(file) = self.schedstat.get() {
            super::attempt("watch its thread", file.read_at(&mut text, 0));
        }
        text
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Waits for changes, up to `timeout`, and then a moment for more. `None` once the queue is closed
    /// and empty.
    pub(super) fn take(&self, timeout: Option<Duration>) -> Option<(Vec<Published>, Vec<Input>)> {
        self.lock().taken = None;
        let is_idle =
            |state: &mut State| state.steps.is_empty() && state.inputs.is_empty() && !state.closed;
        let (changed, timeout) = (&self.changed, timeout.unwrap_or(Duration::MAX));
        let waited = changed.wait_timeout_while(self.lock(), timeout, is_idle);
        let (state, gather) = (waited.unpoisoned().0, timeout.min(GATHER));
        let waited = changed.wait_timeout_while(state, gather, |state| !state.is_urgent());
        let mut state = waited.unpoisoned().0;
        if state.steps.is_empty() && state.closed {
            return None;
        }
        if !state.steps.is_empty() {
            state.recording = Some(state.round);
            state.round += 1;
        }
        (state.changes, state.bytes) = (0, 0);
        state.taken = Some(clock::monotonic());
        Some((
            std::mem::take(&mut state.steps),
            std::mem::take(&mut state.inputs),
        ))
    }

    pub(super) fn push(&self, input: Input) {
        let mut state = self.lock();
        let bytes: usize = state.inputs.iter().map(Input::size).sum();
        if state.inputs.len() < INPUTS_MAX && bytes < BYTES_MAX || input.is_membership() {
            state.inputs.push(input);
            self.changed.notify_one();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Everything that was taken is in the log.
    pub(super) fn recorded(&self) {
        let round = self.lock().recording.take();
        if let Some(round) = round {
            behind::announce(&self.dir, round, false);
        }
    }

    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.changed.notify_one();
    }
}

impl Observer for Queue {
    fn published(&self, old: &Arc<Tree>, new: &Arc<Tree>, step: Step<'_>) {
        let changes = match step {
            Step::Replaced => &[][..],
            Step::Changes(changes) => changes,
        };
        let written = changes.iter().filter_map(|it| it.change.upsert.as_ref());
        let bytes = written.map(|entry| entry.size() as usize).sum::<usize>();
        let seen = clock::unix_seconds_u32();
        let made = changes.iter().map(|applied| Made {
            change: applied.change.clone(),
            author: applied.author,
            seen,
        });
        let mut state = self.lock();
        let (was_idle, was_urgent) = (state.steps.is_empty(), state.is_urgent());
        state.changes += changes.len();
        state.bytes += bytes;
        let between = match step {
            Step::Replaced => Between::Transfer,
            _ if state.changes > CHANGES_MAX || state.bytes > BYTES_MAX => Between::TooMany,
            _ => Between::Changes(made.collect()),
        };
        state.add(old, new, between);
        if was_idle {
            behind::announce(&self.dir, state.round, true);
        }
        if was_idle || state.is_urgent() && !was_urgent {
            self.changed.notify_one();
        }
    }

    fn writability_changed(&self) {}
}
