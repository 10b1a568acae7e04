//! Holds up readers while this node cannot rely on its read lease.
//!
//! The commit rules know when the lease is revoked. But a process that was paused has not read that
//! yet, so readers also look at when the cluster thread last found no message waiting.

use std::{
    sync::{Condvar, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::{
    dcdb::commit::{Committer, Reads},
    timing::{BARRIER_WAIT, PAUSED},
};

/// Readers wait for a read barrier in steps, so that a pause of the process counts as only one of them.
const STEP: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct State {
    /// This node has handled all messages that had arrived by then.
    drained_at: Instant,
    /// Whether there was a pause that the commit rules do not know of.
    was_paused: bool,
    /// While the messaging daemon does not answer: when the ring gives it up. A shorter pause must fail no call.
    lost_at: Option<Instant>,
    reads: Reads,
    may_cache: bool,
    /// Readers are numbered: the last one that has asked for a barrier, and the last one that may go on.
    asked: u64,
    served: u64,
    /// The barrier that is under way, and the last reader that it is for.
    barrier: Option<(u64, u64)>,
    /// Whether readers have given up on a barrier. They get what this node has, and it is read-only.
    is_behind: bool,
}

impl State {
    fn notice_pause(&mut self, now: Instant) {
        if now.saturating_duration_since(self.drained_at) > PAUSED {
            (self.drained_at, self.was_paused) = (now, true);
        }
    }

    fn is_leased(&self) -> bool {
        self.reads == Reads::Direct && !self.was_paused
    }
}

#[derive(Debug)]
pub(super) struct Freshness {
    state: Mutex<State>,
    served: Condvar,
}

impl Freshness {
    pub(super) fn new(now: Instant) -> Self {
        let state = State {
            drained_at: now,
            was_paused: false,
            lost_at: None,
            reads: Reads::Direct,
            may_cache: true,
            asked: 0,
            served: 0,
            barrier: None,
            is_behind: false,
        };
        Self {
            state: Mutex::new(state),
            served: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// The commit rules have handled all messages that had arrived by this time.
    pub(super) fn drained(&self, at: Instant) {
        let mut state = self.lock();
        state.drained_at = state.drained_at.max(at);
    }

    /// `None` if the messaging daemon answers. Otherwise the first time that is given counts.
    pub(super) fn set_stalled(&self, lost_at: Option<Instant>) {
        let mut state = self.lock();
        state.lost_at = lost_at.map(|at| state.lost_at.unwrap_or(at));
    }

    /// Tells the commit rules of a pause, and of readers that wait.
    pub(super) fn report(&self, now: Instant, committer: &mut Committer) {
        let mut state = self.lock();
        state.notice_pause(now);
        if std::mem::take(&mut state.was_paused) {
            committer.handle_pause();
            (state.reads, state.may_cache) = (committer.reads(), committer.may_cache());
        }
        if state.barrier.is_none() && state.asked > state.served {
            state.barrier = Some((committer.barrier(), state.asked));
        }
    }

    /// Lets the readers go on that the commit rules allow. Returns whether others need a new barrier.
    pub(super) fn follow(&self, committer: &Committer) -> bool {
        let mut state = self.lock();
        (state.reads, state.may_cache) = (committer.reads(), committer.may_cache());
        let passed = state
            .barrier
            .take_if(|(barrier, _)| committer.has_passed(*barrier));
        let served = if state.is_leased() {
            state.barrier = None;
            Some(state.asked)
        } else {
            passed.map(|(_, reader)| reader)
        };
        if let Some(served) = served.filter(|served| *served > state.served) {
            (state.served, state.is_behind) = (served, false);
            self.served.notify_all();
        }
        state.barrier.is_none() && state.asked > state.served
    }

    /// Whether the kernel may cache an answer that is given now.
    pub(super) fn may_cache(&self, now: Instant) -> bool {
        let mut state = self.lock();
        state.notice_pause(now);
        state.may_cache && !state.was_paused
    }

    pub(super) fn is_behind(&self) -> bool {
        self.lock().is_behind
    }

    /// Returns at once with a lease; otherwise calls `wake`, and waits for a barrier. Returns false if
    /// this reader is the first to give up.
    pub(super) fn wait(&self, now: Instant, wake: impl FnOnce()) -> bool {
        let mut state = self.lock();
        state.notice_pause(now);
        if state.is_leased() || state.is_behind {
            return true;
        }
        state.asked += 1;
        let reader = state.asked;
        wake();
        let ends = (1..).map(|steps| STEP * steps);
        for end in ends.take_while(|end| *end <= BARRIER_WAIT) {
            let is_held = |state: &mut State| state.served < reader && !state.is_behind;
            let waited = self.served.wait_timeout_while(state, STEP, is_held);
            let (woken, waited) = waited.unpoisoned();
            state = woken;
            if !waited.timed_out() {
                return true;
            }
            if end >= PAUSED && state.lost_at.is_some_and(|at| at <= now + end) {
                break;
            }
        }
        state.is_behind = true;
        self.served.notify_all();
        false
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use super::*;
    use crate::cluster::drive;
    use pmxcfs_core::{dcdb::commit::Setup, memdb::Tree};

    #[test]
    fn reader_waits_after_pause_until_commit_rules_let_it_go() {
        let now = drive::now();
        let setup = Setup {
            review: None,
            spare_id: None,
            shown: None,
            abandoned: Vec::new(),
            companions: None,
        };
        let mut committer = Committer::new(now, "n1", Tree::new(), &[], 1, setup);
        let freshness = Freshness::new(now.at);
        freshness.drained(now.at + PAUSED);
        assert!(freshness.wait(now.at + 2 * PAUSED, || panic!("it has a lease")));
        assert!(freshness.may_cache(now.at + 2 * PAUSED));

        let (later, (wake, woken)) = (now.at + 4 * PAUSED, mpsc::channel());
        thread::scope(|scope| {
            let reader = scope.spawn(|| freshness.wait(later, || wake.send(()).unwrap()));
            woken.recv().unwrap();
            assert!(
                freshness.follow(&committer),
                "the commit rules do not know yet"
            );
            assert!(!freshness.may_cache(later));
            freshness.report(later, &mut committer);
            assert!(!freshness.follow(&committer));
            assert!(reader.join().unwrap());
        });
        assert!(freshness.may_cache(later) && !freshness.is_behind());
    }
}
