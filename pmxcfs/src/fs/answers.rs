//! Determines when the kernel is certain to have the right size of a file, so that readers can use its pages again.
//!
//! The kernel stores a size in the thread that has asked for it, whenever that is scheduled again. This
//! can harm a reader in two ways:
//!
//! * If the late thread is first, the kernel discards the answer to the reader, and keeps the old size.
//!   A notification prevents that: it cancels the answers under way, and so begins a new *round*.
//! * Once the late thread has stored its size, it cuts the pages there, and may be preempted before it
//!   does. Nothing cancels that, so the thread must be known to have finished: it asks again, sleeps, or is gone.
//!
//! When all threads of earlier rounds have finished, a thread that is answered twice has made its second
//! request after the last disturbance. The kernel takes that answer, or another one with the same size.

use std::collections::VecDeque;

/// How many threads are answered before a new round begins, so that those that have finished are forgotten.
const THREADS_PER_ROUND: usize = 64;

/// The last answer to a thread.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    pub(super) thread: u32,
    round: u64,
    /// How many it has got since the last disturbance.
    count: u8,
}

/// The answers that may still change the kernel's size of one inode.
#[derive(Debug, Default)]
pub(super) struct Answers {
    round: u64,
    last: VecDeque<Answer>,
    /// How many notifications, and answers that none can cancel, are being sent.
    pub(super) disturbances: usize,
    /// Whether a thread outside the daemon's PID namespace was answered. The daemon cannot see when such a thread has finished.
    has_unknown: bool,
}

impl Answers {
    /// A thread is about to get a size.
    pub(super) fn note(&mut self, thread: u32) {
        if thread == 0 {
            self.has_unknown = true;
            return;
        }
        let earlier = self.last.iter().find(|it| it.thread == thread).copied();
        let count = earlier.map_or(0, |earlier| self.finish(earlier, thread));
        self.last.push_back(Answer {
            thread,
            round: self.round,
            count: count.saturating_add(1),
        });
    }

    /// The kernel has been notified.
    pub(super) fn begin_round(&mut self) {
        self.round += 1;
    }

    /// Whether a notification would have anything to cancel.
    pub(super) fn are_under_way(&self) -> bool {
        self.last.iter().any(|it| it.round == self.round)
    }

    /// Whether the round has grown too large.
    pub(super) fn is_round_full(&self) -> bool {
        let of_round = self.last.iter().filter(|it| it.round == self.round);
        of_round.count() > THREADS_PER_ROUND
    }

    /// Whether the kernel has the right size, now that this thread has come back.
    pub(super) fn are_settled_for(&self, thread: u32) -> bool {
        self.disturbances == 0
            && !self.has_unknown
            && self.last.iter().all(|it| it.round == self.round)
            && self.has_taken(thread)
    }

    /// Whether the kernel has stored an answer of this round, now that this thread has come back.
    pub(super) fn has_taken(&self, thread: u32) -> bool {
        let mut of_round = self.last.iter().filter(|it| it.round == self.round);
        of_round.any(|it| it.thread == thread && it.count >= 2)
    }

    /// An answer of an earlier round. Each call returns another one, if there are several.
    pub(super) fn next_outdated(&mut self) -> Option<Answer> {
        let at = self.last.iter().position(|it| it.round != self.round)?;
        self.last.rotate_left(at + 1);
        self.last.back().copied()
    }

    /// Forgets an answer that its thread has finished with, while `asking` waits for one. Returns what it counts for.
    pub(super) fn finish(&mut self, answer: Answer, asking: u32) -> u8 {
        self.last
            .retain(|it| (it.thread, it.round) != (answer.thread, answer.round));
        if answer.round == self.round {
            return answer.count;
        }
        for it in &mut self.last {
            it.count = it.count.min(u8::from(it.thread == asking));
        }
        0
    }
}
