//! The read lease of this member, and what its readers wait for without one.
//!
//! A *read barrier* is a probe through the ring: when it is back, this member has every change that was
//! answered before it was sent. It is passed once readers see those changes. Every barrier in this crate is one;
//! that of the messaging daemon, after a membership change, is not visible here.
//!
//! Invariant: a member that reports quorum answers a reader only with a lease, or after a barrier that
//! began after the read did.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use crate::{
    dcdb::commit::{Outputs, Severity, backoff::Backoff, member::LocalMember},
    numbers::TreeVersion,
    timing::{CACHES_EMPTY, PROBATION, PULSE, REPEAT},
    wire::control::{Control, LeaseState},
};

/// What a reader must do before it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reads {
    /// Nothing: this node holds a lease, or is read-only and promises nothing.
    Direct,
    /// Wait for a [barrier](crate::dcdb::commit::Committer::barrier).
    AfterBarrier,
}

/// The time without a lease, after this member has lost it for being slow. It lasts until the member has kept up for
/// `length` in a row.
#[derive(Clone, Copy, Debug)]
struct Probation {
    since: Instant,
    length: Duration,
    until: Instant,
}

/// A probe that has come back.
#[derive(Clone, Copy, Debug)]
struct Return {
    count: u64,
    at: Instant,
    /// The version that readers must see.
    version: TreeVersion,
}

#[derive(Clone, Debug, Default)]
pub(in crate::dcdb::commit) struct OwnLease {
    is_held: bool,
    /// Set while this member has lost its lease for being slow.
    probation: Option<Probation>,
    relapses: Backoff,
    /// The number of the probe that asks for the lease.
    resuming: Option<u64>,
    /// The numbers of the last probes that were sent, have returned, and were passed as barriers.
    sent: u64,
    returned: u64,
    passed: u64,
    sent_at: Option<Instant>,
    /// The number of the first probe after the last pause of this process.
    after_pause: u64,
    /// Whether a roll call waits for the next probe.
    owes_answer: bool,
    /// `wanted` is the barrier for which readers wait. `required` must be passed before the lease counts.
    wanted: u64,
    required: u64,
    /// Probes that have returned in this session, and that readers have yet to pass.
    returns: VecDeque<Return>,
}

/// The lease.
impl OwnLease {
    pub(crate) fn is_held(&self) -> bool {
        self.is_held
    }

    /// Whether this member has lost its lease for being slow.
    pub(crate) fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// The note that tells the others whether this member holds a lease. `is_ready`: whether this node reports quorum.
    pub(crate) fn hello(&mut self, now: Instant, is_ready: bool, lacks_past: bool) -> Control {
        // Suppose that a probe which asks for the lease is under way. The others read it, then read in the hello that
        // this member has no lease, and stop waiting for it. So that probe must not give it one.
        self.resuming = None;
        let lease = match self.probation {
            Some(probation) if now >= probation.until && !is_ready => LeaseState::Arriving,
            Some(probation) if now >= probation.since + CACHES_EMPTY => LeaseState::Lost,
            None if !self.is_held && !is_ready => LeaseState::Arriving,
            _ => LeaseState::Held,
        };
        Control::Hello { lease, lacks_past }
    }

    /// Gives up the lease without a probation, because this node has lost quorum, has left the group, or is merging.
    pub(crate) fn give_up(&mut self) {
        (self.is_held, self.resuming) = (false, None);
        self.require_barrier();
    }

    /// Another member has revoked the lease.
    pub(crate) fn lose(&mut self, now: Instant, out: &mut Outputs) {
        (self.is_held, self.resuming) = (false, None);
        // The barrier's probe also shows the others that this member is alive.
        self.begin_barrier();
        if self.probation.is_some() {
            return;
        }
        let length = self.relapses.next(now, PROBATION);
        self.probation = Some(Probation {
            since: now,
            length,
            until: now + length,
        });
        let text = format!(
            "this node is too slow for the others; it checks with them before each read until it has \
             kept up for {} s",
            length.as_secs()
        );
        out.log(Severity::Warning, text);
    }

    /// This member was paused, or its disk hangs, so its probation starts over.
    pub(crate) fn restart_probation(&mut self, now: Instant) {
        if let Some(probation) = &mut self.probation {
            probation.until = now + probation.length;
        }
    }

    /// A member on probation wakes up often, so that it notices short pauses too.
    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.probation.map(|_| now + PULSE)
    }

    /// Forgets the probes of the session that ends: their versions mean nothing in the next one. If one was asking for
    /// the lease, this member asks again.
    pub(crate) fn end_session(&mut self) {
        self.returns.clear();
        self.resuming = None;
    }

    /// This process is out of the group, and its probes do not return.
    pub(super) fn start_over(&mut self) {
        self.give_up();
        self.end_session();
        self.returned = self.sent;
    }

    pub(super) fn validate(&self) -> Result<(), &'static str> {
        ensure!(
            self.passed <= self.returned && self.returned <= self.sent,
            "a probe is sent, returns, and is passed, in this order"
        );
        ensure!(
            !(self.is_held && self.is_on_probation()),
            "a member on probation holds no lease"
        );
        Ok(())
    }
}

/// Probes and barriers.
impl OwnLease {
    /// Begins a barrier; returns its number.
    pub(crate) fn begin_barrier(&mut self) -> u64 {
        self.wanted = self.sent + 1;
        self.wanted
    }

    /// The others may have stopped waiting for this member, so the lease does not count until a new barrier is passed.
    pub(crate) fn require_barrier(&mut self) {
        self.required = self.begin_barrier();
    }

    /// Whether the barrier from [`Self::require_barrier`] has yet to be passed.
    pub(crate) fn owes_barrier(&self) -> bool {
        !self.has_passed(self.required)
    }

    pub(crate) fn has_passed(&self, barrier: u64) -> bool {
        self.passed >= barrier
    }

    /// Since when readers wait for a version to be shown, and that version.
    pub(super) fn barrier_waits(&self) -> Option<(Instant, TreeVersion)> {
        let first = self.returns.front().filter(|_| self.passed < self.wanted)?;
        Some((first.at, first.version))
    }

    /// Passes the barriers that need no later version than the one that readers see.
    pub(crate) fn pass_barriers(&mut self, shown: TreeVersion) {
        while let Some(&Return { count, version, .. }) = self.returns.front()
            && version <= shown
        {
            self.passed = self.passed.max(count);
            self.returns.pop_front();
        }
    }

    /// This process has not run for a while.
    pub(crate) fn handle_pause(&mut self) {
        self.after_pause = self.sent + 1;
        self.require_barrier();
    }

    /// Whether this member has read all that the others sent while it was paused.
    pub(super) fn has_caught_up(&self) -> bool {
        self.returned >= self.after_pause
    }

    pub(super) fn probes_sent(&self) -> u64 {
        self.sent
    }

    /// Another member has sent a roll call. If this one has only just sent a probe, that is its answer.
    pub(crate) fn answer_roll_call(&mut self, now: Instant, own: &LocalMember) {
        let recent = own.limits().spacing / 2;
        self.owes_answer |= self.sent_at.is_none_or(|at| now >= at + recent);
    }

    /// The number of the probe to send now, if one is needed, and whether it asks for the lease. The next probe waits
    /// until the last has come back, or seems lost.
    pub(crate) fn probe(
        &mut self,
        now: Instant,
        own: &LocalMember,
        is_detector_due: bool,
        is_merging: bool,
    ) -> Option<(u64, bool)> {
        if self.returned < self.sent && self.sent_at.is_some_and(|at| now < at + REPEAT) {
            return None;
        }
        let is_served = self.probation.is_none_or(|it| now >= it.until);
        let is_member = own.has_entered() && own.quorum.is_quorate;
        let resumes = is_member && !self.is_held && is_served && !is_merging;
        let covered = self.returns.back().map_or(self.passed, |last| last.count);
        let is_barrier_due = is_member && covered < self.wanted;
        (resumes || is_detector_due || self.owes_answer || is_barrier_due).then(|| {
            self.sent += 1;
            (self.sent_at, self.owes_answer) = (Some(now), false);
            self.resuming = resumes.then_some(self.sent);
            (self.sent, resumes)
        })
    }

    /// A probe of this member has come back. Returns its round trip.
    pub(crate) fn handle_return(
        &mut self,
        now: Instant,
        own: &LocalMember,
        count: u64,
        resumes: bool,
        out: &mut Outputs,
    ) -> Duration {
        self.returned = self.returned.max(count);
        if own.has_entered() {
            let (at, version) = (now, own.version());
            self.returns.push_back(Return { count, at, version });
        }
        if resumes && self.resuming.take_if(|it| *it == count).is_some() {
            // Callers of earlier changes have not waited for this member, so the lease counts only once this probe is
            // passed as a barrier.
            (self.is_held, self.required) = (true, self.required.max(count));
            self.wanted = self.wanted.max(count);
            if self.probation.take().is_some() {
                out.log(Severity::Notice, "this node keeps up again");
            }
        }
        // Only the time of the last probe is known; an earlier one has taken longer than `REPEAT`.
        let sent_at = self.sent_at.filter(|_| count == self.sent);
        sent_at.map_or(REPEAT, |at| now - at)
    }
}
