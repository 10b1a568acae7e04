//! Which members keep up, and what this one does about those that do not.
//!
//! [`Liveness`] is told the [`Facts`] of the member, and returns [`Decision`]s. It changes nothing else.
//!
//! | module | keeps |
//! |---|---|
//! | `roster` | which members take part, and for which of them callers wait |
//! | `absent` | which daemons have gone, and are expected back |
//! | `watch` | for how long each member has held this one up |
//! | `degraded` | when the members continue with fewer copies than a majority, and when they stop doing so |
//! | `failed_disks` | which members cannot store, and when this one stays in the group all the same |
//! | `lease` | this member's read lease, and what its readers wait for without one |
//! | `stall` | for how long this member has been unable to commit |

mod absent;
mod degraded;
mod failed_disks;
mod lease;
mod roster;
mod stall;
mod watch;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

pub use self::lease::Reads;
use self::{
    absent::Absent, degraded::Degraded, failed_disks::FailedDisks, lease::OwnLease, roster::Roster,
    stall::Stall, watch::Watch,
};
use super::{Participant, Session, SessionEntry, callers::Callers};
use crate::{
    dcdb::session::Kind,
    dfsm::{Dfsm, Mode},
    wire::{MemberId, control::Control},
};

/// A read-only view of the rest of the member, on which [`Liveness`] bases its decisions.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) dfsm: &'a Dfsm<Participant>,
    pub(super) callers: &'a Callers,
    pub(super) entry: Option<SessionEntry>,
    pub(super) is_quorate: bool,
    /// Whether readers cannot see the tree of the session before a merge has finished.
    pub(super) is_merging: bool,
}

impl<'a> Facts<'a> {
    fn own(self) -> MemberId {
        self.dfsm.own()
    }

    fn members(self) -> impl Iterator<Item = MemberId> + 'a {
        self.dfsm.members()
    }

    fn session(self) -> Option<&'a Session> {
        self.dfsm.app().session()
    }

    /// Whether this node has quorum, and this process is in the group.
    fn is_member(self) -> bool {
        self.is_quorate && self.dfsm.mode() != Mode::Start
    }

    fn is_active(self) -> bool {
        self.entry.is_some_and(|entry| entry.active_from.is_some())
    }

    pub(super) fn is_minority(self) -> bool {
        let is_minority = |session: &Session| session.kind == Kind::Minority;
        self.session().is_some_and(is_minority)
    }

    fn is_majority(self, members: impl Iterator<Item = MemberId>) -> bool {
        let votes = self.dfsm.app().votes();
        votes.is_majority(members.map(|member| member.node))
    }

    fn has_majority_without(self, member: MemberId) -> bool {
        self.is_majority(self.members().filter(|other| *other != member))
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

#[derive(Clone, Debug, Default)]
pub(super) struct Liveness {
    roster: Roster,
    absent: Absent,
    watch: Watch,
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
    pub(super) fn heard(&mut self, from: MemberId, len: usize) {
        self.roster.heard(from);
        self.watch.heard(from, len);
        self.failed_disks.heard(from);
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
        self.absent.start_over();
        self.lease.start_over();
        self.failed_disks = FailedDisks::default();
    }

    /// Tracks whether this member is stalled. `published`: the version that readers see; `is_unpublished`: whether a
    /// later one waits.
    pub(super) fn note_stall(
        &mut self,
        now: Instant,
        facts: Facts<'_>,
        published: u64,
        is_unpublished: bool,
    ) {
        let is_busy = !facts.is_active() || is_unpublished || facts.callers.wanted() > 0;
        let waits_at = (facts.is_member() && is_busy).then_some(published);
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
            !facts.session().is_some_and(Session::is_degraded)
                || facts.dfsm.are_all_synced()
                || facts.dfsm.mode() != Mode::Synced,
            "all members of a degraded session have its tree, or find it in their queue"
        );
        self.roster.validate(facts)?;
        self.lease.validate()
    }
}
