//! The read lease of this member, and what its readers wait for without one.
//!
//! A *barrier* is a probe through the ring: when it is back, this member has every change that was
//! answered before it was sent. The barrier is passed once readers see those changes.
//!
//! Invariant: a member that reports quorum answers a reader only with a lease, or after a barrier that
//! began after the read did.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{Committer, Now, Severity, backoff::Backoff, notes::REPEAT, watch::spacing};
use crate::wire::control::{Control, LeaseState};

/// By then the kernel has dropped what it cached under a lease.
const CACHES_EMPTY: Duration = Duration::from_millis(1500);

/// How long a member must keep up to get its lease back: at first, and after many relapses.
const PROBATION: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(320)];

/// A member on probation looks at the clock this often, and starts over if it is this much too late.
const PULSE: Duration = Duration::from_millis(100);
const LAPSE: Duration = Duration::from_millis(400);

/// What a reader must do before it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reads {
    /// Nothing: this node holds a lease, or is read-only and promises nothing.
    Direct,
    /// Wait for a [barrier](Committer::barrier).
    AfterBarrier,
}

#[derive(Clone, Copy, Debug)]
struct Probation {
    since: Instant,
    length: Duration,
    until: Instant,
    last_pulse: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Return {
    count: u64,
    at: Instant,
    /// The version that readers must see.
    version: u64,
}

#[derive(Debug, Default)]
pub(super) struct OwnLease {
    is_held: bool,
    /// While it is lost for being slow.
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
    /// The barrier for which readers wait, and the one without which the lease does not count.
    wanted: u64,
    required: u64,
    /// Probes that have returned in this session, and that readers have yet to pass.
    returns: VecDeque<Return>,
}

impl OwnLease {
    /// What the other members are told.
    pub(super) fn state(&self, now: Instant, is_ready: bool) -> LeaseState {
        match self.probation {
            // One that is slow at every synchronization must get the full time again, or it could never join.
            Some(probation) if now >= probation.until && !is_ready => LeaseState::Arriving,
            Some(probation) if now >= probation.since + CACHES_EMPTY => LeaseState::Lost,
            None if !self.is_held && !is_ready => LeaseState::Arriving,
            _ => LeaseState::Held,
        }
    }

    pub(super) fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// This node is read-only until it has arrived again, so nobody needs to wait for it.
    pub(super) fn give_up(&mut self) {
        (self.is_held, self.resuming) = (false, None);
        self.require_barrier();
    }

    /// Versions of the last session say nothing about the next one.
    pub(super) fn end_session(&mut self) {
        self.returns.clear();
        // A hello may have followed the probe.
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
    pub(super) fn is_probing(&self, now: Instant) -> bool {
        self.returned < self.sent && self.sent_at.is_some_and(|at| now < at + REPEAT)
    }

    /// Since when readers wait for a version to be shown, and that version.
    pub(super) fn barrier_waits(&self) -> Option<(Instant, u64)> {
        let first = self.returns.front().filter(|_| self.passed < self.wanted)?;
        Some((first.at, first.version))
    }

    pub(super) fn probes_sent(&self) -> u64 {
        self.sent
    }

    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.probation.map(|_| now + PULSE)
    }
}

impl Committer {
    /// The process or its messaging daemon has not run for a while, and the others may have stopped
    /// waiting for it.
    pub fn handle_pause(&mut self) {
        self.lease.require_barrier();
    }

    /// Whether readers may be shown an older tree than callers on other nodes were promised.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        let is_member = self.quorum.is_quorate && self.group.is_joined;
        let is_skipped = self.session().is_some_and(|it| it.skipped().is_some());
        is_member && (self.lease.passed < self.lease.required || is_skipped)
    }

    /// What readers must do at present.
    #[must_use]
    pub fn reads(&self) -> Reads {
        if self.is_ready && (!self.lease.is_held || self.is_catching_up()) {
            Reads::AfterBarrier
        } else {
            Reads::Direct
        }
    }

    /// Whether the kernel may answer readers from its cache.
    #[must_use]
    pub fn may_cache(&self) -> bool {
        !self.lease.is_on_probation() && self.reads() == Reads::Direct
    }

    /// Begins a barrier for the readers that wait; returns its number.
    pub fn barrier(&mut self) -> u64 {
        self.lease.wanted = self.lease.sent + 1;
        self.lease.wanted
    }

    /// Whether readers see every change that was answered anywhere before that barrier began.
    #[must_use]
    pub fn has_passed(&self, barrier: u64) -> bool {
        self.lease.passed >= barrier
    }

    /// Whether this node may report quorum, as far as its readers are concerned.
    pub(super) fn has_current_reads(&self) -> bool {
        (self.lease.is_held || self.lease.is_on_probation()) && !self.is_catching_up()
    }

    pub(super) fn lose_lease(&mut self, now: Now) {
        let lease = &mut self.lease;
        (lease.is_held, lease.resuming) = (false, None);
        // The probe also shows the others that this member is alive.
        lease.wanted = lease.sent + 1;
        if lease.probation.is_some() {
            return;
        }
        let length = lease.relapses.next(now.at, PROBATION);
        lease.probation = Some(Probation {
            since: now.at,
            length,
            until: now.at + length,
            last_pulse: now.at,
        });
        let text = format!(
            "this node is too slow for the others; it checks with them before each read until it has \
             kept up for {} s",
            length.as_secs()
        );
        self.log(Severity::Warning, text);
    }

    /// Several members may call the roll, and one probe answers them all.
    pub(super) fn answer_roll_call(&mut self, now: Now) {
        let recent = spacing(self.members().count()) / 2;
        self.lease.owes_answer |= self.lease.sent_at.is_none_or(|at| now.at >= at + recent);
    }

    pub(super) fn probe_returned(&mut self, now: Now, count: u64, resumes: bool) {
        let lease = &mut self.lease;
        lease.returned = lease.returned.max(count);
        if self.entry.is_some() {
            let (at, version) = (now.at, self.dfsm.app().version());
            lease.returns.push_back(Return { count, at, version });
        }
        if resumes && lease.resuming.take_if(|it| *it == count).is_some() {
            // Callers of earlier changes have not waited for this member.
            (lease.is_held, lease.required) = (true, lease.required.max(count));
            lease.wanted = lease.wanted.max(count);
            if lease.probation.take().is_some() {
                self.log(Severity::Notice, "this node keeps up again");
            }
        }
        self.judge_members(now);
    }

    /// Passes barriers, and sends the probe that readers, the lease or the watch need.
    pub(super) fn keep_lease(&mut self, now: Now) {
        let shown = self.publisher.shown(self.tree().generation());
        let is_watch_due = self.watch.next_probe().is_some_and(|at| at <= now.at);
        let lease = &mut self.lease;
        while let Some(&Return { count, version, .. }) = lease.returns.front()
            && version <= shown
        {
            lease.passed = lease.passed.max(count);
            lease.returns.pop_front();
        }
        if let Some(probation) = &mut lease.probation {
            if now.at > probation.last_pulse + LAPSE || self.disk.is_overdue(now.at) {
                probation.until = now.at + probation.length;
            }
            probation.last_pulse = now.at;
        }
        if lease.is_probing(now.at) || self.group.has_unsent() || !self.group.is_joined {
            return;
        }
        let is_served = lease.probation.is_none_or(|it| now.at >= it.until);
        let is_member = self.entry.is_some() && self.quorum.is_quorate;
        let resumes = is_member && !lease.is_held && is_served;
        let covered = lease.returns.back().map_or(lease.passed, |last| last.count);
        if resumes || is_watch_due || lease.owes_answer || (is_member && covered < lease.wanted) {
            lease.sent += 1;
            (lease.sent_at, lease.owes_answer) = (Some(now.at), false);
            let count = lease.sent;
            lease.resuming = resumes.then_some(count);
            self.group.send_control(Control::Probe {
                count,
                resumes,
                is_roll_call: self.is_calling_roll(),
            });
            self.watch.probed(now.at, self.members().count());
        }
    }
}
