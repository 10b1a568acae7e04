//! The work queue of the history thread: published trees, and input for the exchange.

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
    changes::{Published, SeenChange, Transition},
    input::Input,
    lag::{self, BatchNumber},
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
/// The maximum number of queued inputs. The exchange copes with lost ones.
const INPUTS_MAX: usize = 1024;
/// How long changes are collected: waking the thread for each of them would slow their writers down.
const GATHER: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct State {
    steps: Vec<Published>,
    changes: usize,
    bytes: usize,
    inputs: Vec<Input>,
    /// The batch that the steps belong to, and the one that was taken but is not in the log yet.
    batch: BatchNumber,
    recording: Option<BatchNumber>,
    /// When the history thread took its current work.
    taken: Option<Instant>,
    closed: bool,
}

impl State {
    fn add(&mut self, old: &Arc<Tree>, new: &Arc<Tree>, between: Transition) {
        let (old, new) = (Arc::clone(old), Arc::clone(new));
        let is_full = self.steps.len() >= STEPS_MAX;
        let Some(last) = self.steps.last_mut() else {
            return self.steps.push(Published { old, new, between });
        };
        match (&mut last.between, between) {
            (Transition::Changes(made), Transition::Changes(more)) => made.extend(more),
            (Transition::TooMany, Transition::TooMany) => {}
            (last, _) if is_full => *last = Transition::Transfer,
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

/// An observer of published trees that never blocks their publisher.
#[derive(Debug)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
    /// The directory of the log.
    dir: File,
    /// The kernel's scheduler statistics of the history thread.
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

    /// Opens the statistics of the calling thread, which must be the history thread.
    pub(super) fn watch_this_thread(&self) {
        if let Ok(file) = File::open("/proc/thread-self/schedstat") {
            self.schedstat.get_or_init(|| file);
        }
    }

    /// `None` if the thread of the history has nothing to do. Otherwise the start of its current work, if it has begun.
    pub(super) fn work(&self) -> Option<Option<Instant>> {
        let state = self.lock();
        (state.taken.is_some() || !state.inputs.is_empty()).then_some(state.taken)
    }

    /// An opaque value that changes whenever the history thread runs, but not while it hangs.
    pub(super) fn progress(&self) -> [u8; 64] {
        let mut text = [0; 64];
        if let Some(file) = self.schedstat.get() {
            super::log_failure("watch its thread", file.read_at(&mut text, 0));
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
            state.recording = Some(state.batch);
            state.batch += 1;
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

    /// Tells readers that everything that was taken is in the log.
    pub(super) fn recorded(&self) {
        let batch = self.lock().recording.take();
        if let Some(batch) = batch {
            lag::announce(&self.dir, batch, false);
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
        let made = changes.iter().map(|applied| SeenChange {
            change: applied.change.clone(),
            author: applied.author,
            seen,
        });
        let mut state = self.lock();
        let (was_idle, was_urgent) = (state.steps.is_empty(), state.is_urgent());
        state.changes += changes.len();
        state.bytes += bytes;
        let between = match step {
            Step::Replaced => Transition::Transfer,
            _ if state.changes > CHANGES_MAX || state.bytes > BYTES_MAX => Transition::TooMany,
            _ => Transition::Changes(made.collect()),
        };
        state.add(old, new, between);
        if was_idle {
            lag::announce(&self.dir, state.batch, true);
        }
        if was_idle || state.is_urgent() && !was_urgent {
            self.changed.notify_one();
        }
    }

    fn writability_changed(&self) {}
}
