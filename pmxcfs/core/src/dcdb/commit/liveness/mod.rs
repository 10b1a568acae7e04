//! Which members keep up, and what this one does about those that do not.
//!
//! [`Liveness`] is told the [`Facts`] of the member, and returns [`Decision`]s. It changes nothing else.
//!
//! | module | keeps |
//! |---|---|
//! | `roster` | which members take part, and for which of them callers wait |
//! | `absent` | which members have left, and are expected back |
//! | `watch` | for how long each member has held this one up |
//! | `roll` | who has answered the roll calls |
//! | `congestion` | whether most members are late, so that none is to blame |
//! | `degraded` | when the members continue with fewer copies than a majority, and when they stop doing so |
//! | `failed_disks` | which members cannot store, and when this one stays in the group all the same |
//! | `lease` | this member's read lease, and what its readers wait for without one |
//! | `stall` | for how long this member has been unable to commit |

mod absent;
mod congestion;
mod degraded;
mod failed_disks;
mod lease;
mod roll;
mod roster;
mod stall;
mod watch;

use std::{
    collections::VecDeque,
    ops::Deref,
    time::{Duration, Instant},
};

pub use self::lease::Reads;
#[cfg(test)]
pub(super) use self::roster::checksum;
use self::{
    absent::Absent, congestion::Congestion, degraded::Degraded, failed_disks::FailedDisks,
    lease::OwnLease, roll::Roll, roster::Roster, stall::Stall, watch::Watch,
};
use super::{Outputs, Severity, callers::Callers, member::Member};
use crate::{
    dfsm::Mode,
    numbers::TreeVersion,
    wire::{MemberId, control::Control},
};

/// A read-only view of the rest of the member, on which [`Liveness`] bases its decisions.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) member: &'a Member,
    pub(super) callers: &'a Callers,
    /// Whether readers cannot see the tree of the session before a merge has finished.
    pub(super) is_merging: bool,
}

impl Deref for Facts<'_> {
    type Target = Member;

    fn deref(&self) -> &Member {
        self.member
    }
}

/// What the member must do, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Send(Control),
    /// Ask all members to degrade the session, or to restore it.
    Degrade,
    Restore,
    Report(Finding),
}

/// What the administrator is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// Another member must give up its lease; `is_own`: at the request of this one.
    Slow { member: MemberId, is_own: bool },
    /// That member has its lease again.
    KeepsUp(MemberId),
    /// This member has lost its lease, until it has kept up for so long.
    OnProbation(Duration),
    /// This member has kept up for long enough, and takes its lease back.
    ProbationServed,
}

impl Finding {
    pub(super) fn report(self, own: &Member, out: &mut Outputs) {
        match self {
            Self::Slow { member, is_own } => {
                let text = format!(
                    "pmxcfs on {} is slow or hangs; going on without it until it keeps up",
                    own.name_of(member.node)
                );
                out.log_once(Severity::Warning, is_own, text);
            }
            Self::KeepsUp(member) => {
                let text = format!("pmxcfs on {} keeps up again", own.name_of(member.node));
                out.log(Severity::Detail, text);
            }
            Self::OnProbation(length) => {
                let text = format!(
                    "this node is too slow for the others; it checks with them before each read until it has \
                     kept up for {} s",
                    length.as_secs()
                );
                out.log(Severity::Warning, text);
            }
            Self::ProbationServed => out.log(Severity::Notice, "this node keeps up again"),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Liveness {
    roster: Roster,
    absent: Absent,
    watch: Watch,
    congestion: Congestion,
    degraded: Degraded,
    failed_disks: FailedDisks,
    lease: OwnLease,
    /// For how long this member has been unable to commit, in the current ring.
    stall: Stall,
    decisions: VecDeque<Decision>,
}

impl Liveness {
    /// Takes the next decision.
    pub(super) fn poll(&mut self) -> Option<Decision> {
        self.decisions.pop_front()
    }

    fn send(&mut self, control: Control) {
        self.decisions.push_back(Decision::Send(control));
    }

    /// A message of so many bytes has arrived.
    pub(super) fn heard(&mut self, now: Instant, from: MemberId, len: usize) {
        self.roster.heard(from);
        self.watch.heard(from, len);
        self.watch.roll.heard(now, from);
    }

    /// The ring has changed, or its quorum.
    pub(super) fn handle_quorum(&mut self, is_quorate: bool, ring: &[u32]) {
        self.stall = Stall::default();
        self.absent.handle_ring(ring);
        if !is_quorate {
            self.lease.give_up();
        }
    }

    pub(super) fn end_session(&mut self) {
        self.lease.end_session();
    }

    /// This process is out of the group, and misses what happens there.
    pub(super) fn start_over(&mut self) {
        self.roster.start_over();
        self.lease.start_over();
        self.failed_disks = FailedDisks::default();
        self.watch.roll = Roll::default();
    }

    /// Tracks whether this member is stalled. `visible`: the version that readers see; `has_unshown`: whether a
    /// later one waits.
    pub(super) fn note_stall(
        &mut self,
        now: Instant,
        facts: Facts<'_>,
        visible: TreeVersion,
        has_unshown: bool,
    ) {
        let is_busy =
            !facts.is_active() || has_unshown || facts.callers.wanted() > TreeVersion::ZERO;
        let waits_at = (facts.is_member() && is_busy).then_some(visible);
        self.stall.update(now, waits_at, facts.is_active());
    }

    /// For how long this member has been unable to commit, recent stalls included.
    pub(super) fn waited(&self, now: Instant) -> Duration {
        self.stall.waited(now)
    }

    /// The nodes that do not keep up.
    pub(super) fn slow_nodes(&self, own: u32) -> impl Iterator<Item = u32> {
        let own = self.lease.is_on_probation().then_some(own);
        let others = self.roster.slow_nodes().chain(self.watch.overdue_nodes());
        own.into_iter().chain(others)
    }

    /// The timers that are running.
    pub(super) fn timers(&self, now: Instant) -> [Option<Instant>; 2] {
        [self.watch.next_probe(), self.lease.deadline(now)]
    }

    /// Checks the invariants.
    pub(super) fn validate(&self, facts: Facts<'_>) -> Result<(), &'static str> {
        ensure!(self.decisions.is_empty(), "all decisions are carried out");
        ensure!(
            !facts.is_degraded() || facts.dfsm.are_all_synced() || facts.mode() != Mode::Synced,
            "all members of a degraded session have its tree, or find it in their queue"
        );
        self.roster.validate(facts)?;
        self.lease.validate()
    }
}
