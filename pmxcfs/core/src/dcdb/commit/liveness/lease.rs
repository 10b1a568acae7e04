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

use super::{Decision, Facts, Finding, Liveness};
use crate::{
    dcdb::commit::backoff::Backoff,
    numbers::TreeVersion,
    timing::{CACHES_EMPTY, PROBATION, PULSE, REPEAT, spacing},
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

#[derive(Clone, Copy, Debug)]
struct Probation {
    since: Instant,
    length: Duration,
    until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Return {
    count: u64,
    at: Instant,
    /// The version that readers must see.
    version: TreeVersion,
}

#[derive(Clone, Debug, Default)]
pub(super) struct OwnLease {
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
    /// Whether a roll call waits for the next probe.
    owes_answer: bool,
    /// `wanted` is the barrier for which readers wait. `required` must be passed before the lease counts.
    wanted: u64,
    required: u64,
    /// Probes that have returned in this session, and that readers have yet to pass.
    returns: VecDeque<Return>,
}

impl OwnLease {
    /// What the other members are told.
    fn state(&self, now: Instant, is_ready: bool) -> LeaseState {
        match self.probation {
            Some(probation) if now >= probation.until && !is_ready => LeaseState::Arriving,
            Some(probation) if now >= probation.since + CACHES_EMPTY => LeaseState::Lost,
            None if !self.is_held && !is_ready => LeaseState::Arriving,
            _ => LeaseState::Held,
        }
    }

    pub(super) fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// Gives up the lease. The node is read-only until it has the cluster's tree again, so no caller needs to wait
    /// for it.
    pub(super) fn give_up(&mut self) {
        (self.is_held, self.resuming) = (false, None);
        self.require_barrier();
    }

    /// Forgets the probes that have returned. Their versions mean nothing in the next session.
    pub(super) fn end_session(&mut self) {
        self.returns.clear();
        // A hello sent after the probe may have told the others that this member has no lease, so it must ask again.
        self.resuming = None;
    }

    /// This process is out of the group, and its probes do not return.
    pub(super) fn start_over(&mut self) {
        self.give_up();
        self.end_session();
        self.returned = self.sent;
    }

    fn require_barrier(&mut self) {
        self.required = self.sent + 1;
        self.wanted = self.required;
    }

    /// Whether a probe is under way that can be expected back.
    fn is_probing(&self, now: Instant) -> bool {
        self.returned < self.sent && self.sent_at.is_some_and(|at| now < at + REPEAT)
    }

    /// Since when readers wait for a version to be shown, and that version.
    pub(super) fn barrier_waits(&self) -> Option<(Instant, TreeVersion)> {
        let first = self.returns.front().filter(|_| self.passed < self.wanted)?;
        Some((first.at, first.version))
    }

    pub(super) fn probes_sent(&self) -> u64 {
        self.sent
    }

    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.probation.map(|_| now + PULSE)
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

impl Liveness {
    /// The others may have stopped waiting for this member.
    pub(crate) fn handle_pause(&mut self) {
        self.lease.require_barrier();
    }

    pub(crate) fn holds_lease(&self) -> bool {
        self.lease.is_held
    }

    /// Whether this member has lost its lease for being slow.
    pub(crate) fn is_on_probation(&self) -> bool {
        self.lease.is_on_probation()
    }

    /// Whether the lease does not count until a barrier is passed.
    pub(crate) fn owes_barrier(&self) -> bool {
        self.lease.passed < self.lease.required
    }

    /// Begins a barrier; returns its number.
    pub(crate) fn barrier(&mut self) -> u64 {
        self.lease.wanted = self.lease.sent + 1;
        self.lease.wanted
    }

    pub(crate) fn has_passed(&self, barrier: u64) -> bool {
        self.lease.passed >= barrier
    }

    /// Tells the other members whether this one holds a lease. `is_ready`: whether this node reports quorum.
    pub(crate) fn say_hello(&mut self, now: Instant, is_ready: bool) {
        // The hello overrules a probe that is under way, so this member must ask for its lease again.
        self.lease.resuming = None;
        self.send(Control::Hello {
            lease: self.lease.state(now, is_ready),
            is_current: true,
        });
    }

    /// This member withholds the tree while it merges, and the others must not wait for that. It comes from another
    /// partition, so what its kernel has cached is no older than what it has shown until now.
    pub(crate) fn handle_merging(&mut self) {
        self.lease.give_up();
        self.send(Control::Merging);
    }

    pub(super) fn lose_lease(&mut self, now: Instant) {
        let lease = &mut self.lease;
        (lease.is_held, lease.resuming) = (false, None);
        // The probe also shows the others that this member is alive.
        lease.wanted = lease.sent + 1;
        if lease.probation.is_some() {
            return;
        }
        let length = lease.relapses.next(now, PROBATION);
        lease.probation = Some(Probation {
            since: now,
            length,
            until: now + length,
        });
        let finding = Finding::OnProbation(length);
        self.decisions.push_back(Decision::Report(finding));
    }

    /// Several members may call the roll, and one probe answers them all.
    pub(super) fn answer_roll_call(&mut self, now: Instant, facts: Facts<'_>) {
        let recent = spacing(facts.members().count()) / 2;
        self.lease.owes_answer |= self.lease.sent_at.is_none_or(|at| now >= at + recent);
    }

    pub(super) fn probe_returned(
        &mut self,
        now: Instant,
        facts: Facts<'_>,
        count: u64,
        resumes: bool,
    ) {
        let lease = &mut self.lease;
        lease.returned = lease.returned.max(count);
        if facts.has_entered() {
            let (at, version) = (now, facts.version());
            lease.returns.push_back(Return { count, at, version });
        }
        if resumes && lease.resuming.take_if(|it| *it == count).is_some() {
            // Callers of earlier changes have not waited for this member, so the lease counts only once this probe is
            // passed as a barrier.
            (lease.is_held, lease.required) = (true, lease.required.max(count));
            lease.wanted = lease.wanted.max(count);
            if lease.probation.take().is_some() {
                self.decisions
                    .push_back(Decision::Report(Finding::ProbationServed));
            }
        }
        // Only the time of the last probe is known; an earlier one has taken longer than `REPEAT`.
        let sent_at = self.lease.sent_at.filter(|_| count == self.lease.sent);
        self.judge_members(now, facts, sent_at.map_or(REPEAT, |at| now - at));
    }

    /// Passes the barriers up to the version `shown`, and tracks the probation. `has_lapsed`: whether the
    /// probation starts over.
    pub(crate) fn keep_lease(&mut self, now: Instant, shown: TreeVersion, has_lapsed: bool) {
        let lease = &mut self.lease;
        while let Some(&Return { count, version, .. }) = lease.returns.front()
            && version <= shown
        {
            lease.passed = lease.passed.max(count);
            lease.returns.pop_front();
        }
        if let Some(probation) = lease.probation.as_mut().filter(|_| has_lapsed) {
            probation.until = now + probation.length;
        }
    }

    /// Sends the probe that readers, the lease or the watch need.
    pub(crate) fn probe_if_due(&mut self, now: Instant, facts: Facts<'_>) {
        let mut is_watch_due = self.watch.next_probe().is_some_and(|at| at <= now);
        if is_watch_due && self.is_watched_by_others(now, facts) {
            self.watch.probed(now, facts.members().count());
            is_watch_due = false;
        }
        let lease = &mut self.lease;
        if lease.is_probing(now) {
            return;
        }
        let is_served = lease.probation.is_none_or(|it| now >= it.until);
        let is_member = facts.has_entered() && facts.quorum.is_quorate;
        let resumes = is_member && !lease.is_held && is_served && !facts.is_merging;
        let covered = lease.returns.back().map_or(lease.passed, |last| last.count);
        if resumes || is_watch_due || lease.owes_answer || (is_member && covered < lease.wanted) {
            lease.sent += 1;
            (lease.sent_at, lease.owes_answer) = (Some(now), false);
            let count = lease.sent;
            lease.resuming = resumes.then_some(count);
            let probe = Control::Probe {
                count,
                resumes,
                called: self.called(now, facts),
            };
            self.send(probe);
            self.watch.probed(now, facts.members().count());
        }
    }
}
