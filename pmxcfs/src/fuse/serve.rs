//! Schedules the threads that serve the kernel: one of them at a time reads requests.
//!
//! Waking a thread for each request would cost more than most requests do. So one thread is the
//! leader: it handles all waiting requests, stores the changes in one transaction, and polls for
//! more requests for a moment before it sleeps. Nothing it does waits for other nodes. If a request
//! or a transaction still delays it, for example because the disk is slow, the next thread becomes
//! the leader, so that readers wait no longer than [`STEP_TIMEOUT`].
//!
//! `fuser` starts the threads, and each of them reads whenever its last request returns. So the
//! others are kept in the request that they served last, after it was answered.
//!
//! Invariants:
//! * there is at most one leader, and a delayed leader finds out that it was replaced;
//! * while the leader is working, another thread watches it.
//!
//! Without the polling, small operations were measured to take 7 to 15 % longer.

use std::{
    cell::{Cell, OnceCell},
    os::fd::{AsFd, OwnedFd},
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use corosync_os::locks::Unpoisoned as _;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use pmxcfs_client::clock;

/// How long one step may take before another thread becomes the leader.
const STEP_TIMEOUT: Duration = Duration::from_millis(2);

/// How often an idle leader is checked before the watching thread sleeps. Each check costs as much as
/// waking the thread for the next request.
const QUIET_LOOKS: u32 = 1;

/// How long a thread polls for more requests before it sleeps: most arrive right after a reply, and
/// waking a thread takes about as long.
const LINGER: Duration = Duration::from_micros(20);

/// Maximum number of requests handled one after another before their changes are stored.
const BATCH_MAX: usize = 32;

/// State of the leadership.
#[derive(Debug, Default)]
struct State {
    /// Number of leaders so far.
    term: u64,
    has_leader: bool,
    /// Changes with each request, and at the end of each step; odd while one is in progress.
    work: u64,
    /// Whether the watching thread sleeps until it is woken.
    watch_sleeps: bool,
    ended: bool,
}

impl State {
    fn promote(&mut self) -> u64 {
        self.has_leader = true;
        self.term += 1;
        // The previous leader's unfinished step does not count.
        self.work += self.work % 2;
        self.term
    }
}

#[derive(Debug, Default)]
struct RequestLeader {
    state: Mutex<State>,
    changed: Condvar,
    /// Held by the thread that watches the leader or waits to replace it; the others wait for their
    /// turn.
    next: Mutex<()>,
}

impl RequestLeader {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Becomes the first leader; returns the term, or 0 if there is a leader.
    fn claim(&self) -> u64 {
        let mut state = self.lock();
        if state.has_leader { 0 } else { state.promote() }
    }

    /// Waits to replace the leader; returns the term, or `None` at the end.
    fn take(&self) -> Option<u64> {
        let _next = self.next.lock().unpoisoned();
        let mut state = self.lock();
        let (mut seen, mut quiet) = (state.work, 0);
        while !state.ended {
            if quiet > QUIET_LOOKS {
                state.watch_sleeps = true;
                let waited = self
                    .changed
                    .wait_while(state, |state| state.watch_sleeps && !state.ended);
                state = waited.unpoisoned();
                (seen, quiet) = (state.work, 0);
                continue;
            }
            let waited = self.changed.wait_timeout(state, STEP_TIMEOUT);
            state = waited.unpoisoned().0;
            let is_held_up = state.work == seen && state.work % 2 == 1;
            if is_held_up {
                return Some(state.promote());
            }
            quiet = if state.work == seen { quiet + 1 } else { 0 };
            seen = state.work;
        }
        None
    }

    /// Begins a step that may be delayed, or continues it with another request.
    fn begin(&self, term: u64) {
        let mut state = self.lock();
        if state.term == term {
            state.work += 1 + state.work % 2;
            if state.watch_sleeps {
                state.watch_sleeps = false;
                self.changed.notify_one();
            }
        }
    }

    /// Whether no other thread has become the leader.
    fn is_led(&self, term: u64) -> bool {
        self.lock().term == term
    }

    /// Ends a step; returns false if another thread has become the leader.
    fn end(&self, term: u64) -> bool {
        let mut state = self.lock();
        let still_leads = state.term == term;
        if still_leads {
            state.work += state.work % 2;
        }
        still_leads
    }

    fn finish(&self) {
        self.lock().ended = true;
        self.changed.notify_all();
    }
}

/// A serving thread.
struct Turn {
    lead: Arc<RequestLeader>,
    /// The term in which it leads or has led.
    term: Cell<u64>,
    /// Number of requests handled one after another, modulo [`BATCH_MAX`].
    handled: Cell<usize>,
    /// Whether it has polled in vain since its last answer.
    is_idle: Cell<bool>,
}

impl Drop for Turn {
    /// The threads end when the file system is unmounted, which only the reading one notices.
    fn drop(&mut self) {
        self.lead.finish();
    }
}

thread_local! {
    static TURN: OnceCell<Turn> = const { OnceCell::new() };
}

/// Decides which thread serves a mount.
#[derive(Debug)]
pub(super) struct Turns {
    device: OwnedFd,
    lead: Arc<RequestLeader>,
    /// Whether to poll for more requests: only useful if the processes that send them run on
    /// another CPU.
    lingers: bool,
}

impl Turns {
    /// `device` is the connection to the kernel.
    pub(super) fn new(device: OwnedFd) -> Self {
        Self {
            device,
            lead: Arc::default(),
            lingers: thread::available_parallelism().is_ok_and(|cpus| cpus.get() > 1),
        }
    }

    /// Handles a request on a thread of the mount, and returns when this thread is to read the next
    /// one. Unless more requests are waiting, calls `commit_submitted`, which stores and answers
    /// changes. `has_calls` tells whether callers are waiting for results. Requests without a reply
    /// can come in thousands at once.
    pub(super) fn serve(
        &self,
        request: impl FnOnce(),
        has_reply: bool,
        has_calls: impl Fn() -> bool,
        commit_submitted: impl Fn(),
    ) {
        TURN.with(|turn| {
            let turn = turn.get_or_init(|| Turn {
                lead: Arc::clone(&self.lead),
                term: Cell::new(self.lead.claim()),
                handled: Cell::new(0),
                is_idle: Cell::new(false),
            });
            if has_reply {
                turn.is_idle.set(false);
            }
            let term = turn.term.get();
            self.lead.begin(term);
            request();
            let handled = (turn.handled.get() + 1) % BATCH_MAX;
            turn.handled.set(handled);
            let has_changes = has_calls();
            if handled > 0 && has_changes && self.has_request() && self.lead.is_led(term) {
                // The step is not over: if no request comes after all, the next leader commits.
                return;
            }
            commit_submitted();
            if self.lead.end(term) {
                // A process that waits for another node sends nothing until it gets its answer.
                let lingers = self.lingers && !turn.is_idle.get() && !has_calls();
                let continues = lingers && self.has_request();
                if has_changes || !continues {
                    turn.handled.set(0);
                }
                turn.is_idle.set(!(continues || lingers && self.linger()));
                return;
            }
            while let Some(term) = self.lead.take() {
                turn.term.set(term);
                self.lead.begin(term);
                commit_submitted();
                if self.lead.end(term) {
                    return;
                }
            }
        });
    }

    /// Polls for more requests for a moment; returns whether one is waiting.
    fn linger(&self) -> bool {
        let until = clock::monotonic() + LINGER;
        while !self.has_request() {
            if clock::monotonic() >= until {
                return false;
            }
            std::hint::spin_loop();
        }
        true
    }

    /// Whether a request is waiting, or the mount has ended.
    fn has_request(&self) -> bool {
        let mut fds = [PollFd::new(self.device.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn lead_passes_on_only_when_blocked() {
        let lead = RequestLeader::default();
        let first = lead.claim();
        assert_eq!(lead.claim(), 0);
        lead.begin(first);
        assert!(lead.end(first));
        let (sender, receiver) = mpsc::channel();
        thread::scope(|scope| {
            let lead = &lead;
            scope.spawn(move || sender.send(lead.take()).unwrap());
            assert!(receiver.recv_timeout(20 * STEP_TIMEOUT).is_err());
            lead.begin(first);
            let second = receiver.recv().unwrap().unwrap();
            assert!(!lead.is_led(first) && !lead.end(first));
            lead.begin(second);
            lead.begin(first);
            assert!(!lead.end(first));
            assert!(lead.is_led(second) && lead.end(second));
        });
    }

    #[test]
    fn sleeping_watch_is_woken_by_work() {
        let lead = RequestLeader::default();
        let first = lead.claim();
        thread::scope(|scope| {
            let watch = scope.spawn(|| lead.take());
            while !lead.lock().watch_sleeps {
                thread::yield_now();
            }
            lead.begin(first);
            assert!(watch.join().unwrap().is_some());
            let watch = scope.spawn(|| lead.take());
            while !lead.lock().watch_sleeps {
                thread::yield_now();
            }
            lead.finish();
            assert!(watch.join().unwrap().is_none());
        });
    }

    #[test]
    fn deferred_changes_are_stored_without_request() {
        let (device, kernel) = std::os::unix::net::UnixStream::pair().unwrap();
        let turns = Turns::new(device.into());
        let (sender, receiver) = mpsc::channel();
        let commit_submitted = || sender.send(thread::current().id()).unwrap();
        thread::scope(|scope| {
            let turns = &turns;
            // The first request leaves its change to the next one, which never comes.
            std::io::Write::write_all(&mut &kernel, b"next").unwrap();
            turns.serve(|| {}, true, || true, commit_submitted);
            assert!(receiver.try_recv().is_err());
            let next = scope.spawn(move || turns.serve(|| {}, true, || false, commit_submitted));
            let settled = [receiver.recv().unwrap(), receiver.recv().unwrap()];
            assert_eq!(settled, [next.thread().id(); 2]);
        });
    }

    #[test]
    fn slow_commit_after_takeover_is_watched() {
        let (device, kernel) = std::os::unix::net::UnixStream::pair().unwrap();
        let turns = Turns::new(device.into());
        std::io::Write::write_all(&mut &kernel, b"next").unwrap();
        turns.serve(|| {}, true, || true, || {});
        let (sender, leaders) = mpsc::channel();
        let disk = Mutex::new(());
        let is_slow = disk.lock().unwrap();
        thread::scope(|scope| {
            let serve = || {
                let calls = Cell::new(0);
                let commit_submitted = || {
                    calls.set(calls.get() + 1);
                    if calls.get() == 2 {
                        sender.send(thread::current().id()).unwrap();
                        drop(disk.lock());
                    }
                };
                turns.serve(|| {}, true, || false, commit_submitted);
            };
            let threads = [scope.spawn(serve), scope.spawn(serve)];
            let limit = Duration::from_secs(60);
            let found = [(); 2].map(|()| leaders.recv_timeout(limit).ok());
            turns.lead.finish();
            drop(is_slow);
            assert!(
                threads
                    .iter()
                    .all(|it| found.contains(&Some(it.thread().id())))
            );
        });
    }
}
