//! When a session is degraded, and when it is restored.
//!
//! If a member that the majority needs is silent, the others continue in a *degraded* session. It has the same
//! members and the same order, but counts as a minority's, so its changes are offline changes. The silent member
//! finds them in its queue and applies them before any of its own, and nothing is granted twice. Once a majority
//! has caught up, the session is *restored*: it takes the next term, which makes the changes ordinary ones.
//!
//! Neither step needs a synchronization, for which the silent member would have to answer. Each is one note, and
//! every member takes it at that point in the order.

use std::time::Instant;

use super::{Decision, Facts, Liveness};
use crate::{
    dcdb::{commit::backoff::Backoff, release::Feature, session::Session},
    numbers::TreeVersion,
    timing::DEGRADED_FOR,
    wire::MemberId,
};

#[derive(Clone, Debug, Default)]
pub(super) struct Degraded {
    pauses: Backoff,
    restore_at: Option<Instant>,
    /// The version that a majority must have stored to count as having caught up; `None` while this member's
    /// own disk does not count.
    mark: Option<TreeVersion>,
    /// How many sessions were degraded since a majority's was last established.
    count: u32,
}

impl Degraded {
    /// The factor for time limits. It doubles with each degraded session, so that hardware which always needs longer
    /// gets through.
    pub(super) fn factor(&self) -> u32 {
        1 << self.count.min(4)
    }
}

impl Liveness {
    /// Whether the session may be degraded. Not before the leader's last update is delivered: a silent member would
    /// find changes in its queue without the tree on which they build.
    pub(super) fn may_degrade(&self, facts: Facts<'_>) -> bool {
        !facts.is_offline()
            && facts.dfsm.are_all_synced()
            && self.all_know(facts, Feature::DegradedSessions)
    }

    /// The session was degraded, at this version.
    pub(crate) fn handle_degraded(&mut self, now: Instant, version: TreeVersion) {
        let degraded = &mut self.degraded;
        degraded.restore_at = Some(now + degraded.pauses.next(now, DEGRADED_FOR));
        (degraded.mark, degraded.count) = (Some(version), degraded.count.saturating_add(1));
    }

    /// A majority has stored the term of the session.
    pub(crate) fn handle_established(&mut self) {
        self.degraded.count = 0;
    }

    /// Restores a degraded session if a majority has stored what this member had at the last call. To be called
    /// once a second.
    pub(crate) fn restore_if_due(&mut self, now: Instant, facts: Facts<'_>) {
        let Some(session) = facts.session().filter(|session| session.is_degraded()) else {
            return;
        };
        // Callers have waited for the silent daemon already. If it dies now, they must not wait again.
        self.stall.exhaust(now);
        // Set no mark until this member's disk counts. Its callers make no changes before then, so a member that has
        // fallen silent since would lack nothing, and its old notes would make it seem to keep up.
        let next = session.is_counted(facts.own()).then(|| facts.version());
        let Some(mark) = std::mem::replace(&mut self.degraded.mark, next) else {
            return;
        };
        let caught_up = session.holders(mark);
        if facts.is_majority(caught_up.filter(|member| !self.roster.is_silent(*member)))
            && facts.is_active()
            && self.degraded.restore_at <= Some(now)
        {
            self.decisions.push_back(Decision::Restore);
        }
    }

    /// Whether `fsync` waits for a member in a session without a majority. It does if the member answers, however
    /// slow its disk is: the caller has asked for that wait. A disk that has failed is not waited for.
    pub(crate) fn must_sync(&self, session: &Session, member: MemberId) -> bool {
        let can_sync = !self.roster.is_silent(member) && !self.failed_disks.contains(member);
        self.is_awaited(member) || session.is_degraded() && can_sync
    }
}
