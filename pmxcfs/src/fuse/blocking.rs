//! Runs calls that may block, separately from the threads that serve the kernel.

use std::{
    collections::VecDeque,
    fmt,
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;
use pmxcfs_core::dcdb::Caller;

use crate::{
    fs::{FlushDone, FsError, Job},
    metrics::METRICS,
};

/// Maximum number of threads. Further calls are queued: they wait for the same total order anyway.
const THREADS_MAX: usize = 64;

/// How long an idle thread is kept.
const IDLE: Duration = Duration::from_secs(10);

const STACK_BYTES: usize = 512 << 10;

#[derive(Default)]
struct State {
    /// Number of calls in progress.
    calls: usize,
    queue: VecDeque<Job>,
    idle: usize,
    threads: usize,
    /// Whether a thread has waited for the end of all calls. Until then, none needs to be woken.
    is_awaited: bool,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    work: Condvar,
    ended: Condvar,
}

/// Runs calls that may block.
#[derive(Clone, Default)]
pub(super) struct Blocking(Arc<Shared>);

impl fmt::Debug for Blocking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Blocking").finish_non_exhaustive()
    }
}

impl Blocking {
    /// Runs a call on a separate thread, for the process whose request this thread is serving.
    pub(super) fn run(&self, job: impl FnOnce() + Send + 'static) {
        let caller = Caller::current();
        let job = move || Caller::serve(caller, job);
        let mut state = self.0.lock();
        state.calls += 1;
        state.queue.push_back(Box::new(job));
        if state.queue.len() > state.idle && state.threads < THREADS_MAX {
            state.threads += 1;
            drop(state);
            self.spawn();
        } else {
            drop(state);
            self.0.work.notify_one();
        }
    }

    /// Runs the job that a call has left, if any.
    pub(super) fn run_any(&self, job: Option<Job>) {
        if let Some(job) = job {
            self.run(job);
        }
    }

    /// Counts a change as under way until `answer` is called.
    pub(super) fn counted(
        &self,
        answer: impl FnOnce(Result<(), FsError>) + Send + 'static,
    ) -> FlushDone {
        let (start, under_way) = (clock::monotonic(), self.call());
        Box::new(move |result| {
            answer(result);
            METRICS.changes.record(clock::monotonic() - start);
            drop(under_way);
        })
    }

    /// Counts a call without a thread, until the returned guard is dropped.
    pub(super) fn call(&self) -> Call {
        self.0.lock().calls += 1;
        Call(Arc::clone(&self.0))
    }

    /// Whether any call is in progress.
    pub(super) fn has_calls(&self) -> bool {
        self.0.lock().calls > 0
    }

    /// Waits until no call is in progress; returns false on timeout.
    pub(super) fn wait_idle(&self, timeout: Duration) -> bool {
        let mut state = self.0.lock();
        state.is_awaited = true;
        let waited = self
            .0
            .ended
            .wait_timeout_while(state, timeout, |state| state.calls > 0);
        waited.unpoisoned().0.calls == 0
    }

    fn spawn(&self) {
        let shared = Arc::clone(&self.0);
        let spawned = thread::Builder::new()
            .name("pmxcfs-change".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || shared.serve());
        if let Err(error) = spawned {
            tracing::warn!(%error, "no thread for a change; it waits for another to end");
            let mut state = self.0.lock();
            state.threads -= 1;
            // Without any thread, the call would never run: run it here.
            let job = if state.threads == 0 {
                state.queue.pop_front()
            } else {
                None
            };
            drop(state);
            if let Some(job) = job {
                job();
                self.0.call_ended(self.0.lock());
            }
        }
    }
}

/// A call in progress, whose result comes from elsewhere.
#[derive(Debug)]
pub(super) struct Call(Arc<Shared>);

impl Drop for Call {
    fn drop(&mut self) {
        self.0.call_ended(self.0.lock());
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("calls", &self.lock().calls)
            .finish_non_exhaustive()
    }
}

impl Shared {
    fn serve(&self) {
        let mut state = self.lock();
        loop {
            if let Some(job) = state.queue.pop_front() {
                drop(state);
                job();
                self.call_ended(self.lock());
                state = self.lock();
                continue;
            }
            state.idle += 1;
            let waited = self
                .work
                .wait_timeout_while(state, IDLE, |state| state.queue.is_empty());
            state = waited.unpoisoned().0;
            state.idle -= 1;
            if state.queue.is_empty() {
                state.threads -= 1;
                return;
            }
        }
    }

    fn call_ended(&self, mut state: MutexGuard<'_, State>) {
        state.calls -= 1;
        if state.calls == 0 && state.is_awaited {
            self.ended.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn blocking_calls_free_their_caller() {
        let blocking = Blocking::default();
        let barrier = Arc::new(Barrier::new(11));
        for _ in 0..10 {
            let barrier = Arc::clone(&barrier);
            blocking.run(move || {
                barrier.wait();
            });
        }
        assert!(!blocking.wait_idle(Duration::ZERO));
        barrier.wait();
        assert!(blocking.wait_idle(Duration::from_secs(60)));
    }
}
