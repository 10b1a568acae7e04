//! When a session is degraded, and when it is restored.
//!
//! If a member that the majority needs is silent, the others continue in a *degraded* session. It has the same
//! members and the same order, but counts as a minority's, so its changes are offline changes. The silent member
//! finds them in its queue and applies them before any of its own, and nothing is granted twice. Once a majority
//! has caught up, the session is *restored*: it takes the next term, which makes the changes ordinary ones.
//!
//! A legacy member merges nothing, so next to one, the session *falls back* instead: the members continue as they would if
//! the silent one were off, and count on the copies of the legacy members. That session is restored in the same way.
//!
//! Neither step needs a synchronization, for which the silent member would have to answer. Each is one note, and
//! every member takes it at that point in the order.
//!
//! A degraded session can end before the slow members have reported its last changes. Say n3 writes
//! a file and is shut down, and the slow n1 and n2 read the change only afterwards. When they
//! synchronize, their claims show that both have the change, and pass on n3's report of it. That
//! proves the change, so n3 lists no conflict when it returns, even if the file has changed again.
//! A change from just before the switch is proven by the ID of the degraded session, so the lineage
//! records that session even if it makes no change.

use std::time::Instant;

use super::Roster;
use crate::{
    dcdb::commit::{backoff::Backoff, group::GroupMembership, member::LocalMember},
    numbers::TreeVersion,
    timing::DEGRADED_FOR,
    wire::{MemberId, note::Note},
};

#[derive(Clone, Debug, Default)]
pub(in crate::dcdb::commit) struct Degraded {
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

    /// The session was degraded, at this version.
    pub(crate) fn begin(&mut self, now: Instant, version: TreeVersion) {
        self.restore_at = Some(now + self.pauses.next(now, DEGRADED_FOR));
        (self.mark, self.count) = (Some(version), self.count.saturating_add(1));
    }

    /// A majority has stored the term of the session.
    pub(crate) fn handle_established(&mut self) {
        self.count = 0;
    }

    /// Asks to restore the degraded session if a majority has stored what this member had a second ago, at the last
    /// call.
    pub(super) fn restore_if_due(
        &mut self,
        now: Instant,
        own: &LocalMember,
        roster: &Roster,
        group: &mut GroupMembership,
    ) {
        let Some(session) = own.session() else {
            return;
        };
        // Set no mark until this member's disk counts. Its callers make no changes before then, so a member that has
        // fallen silent since would lack nothing, and its old notes would make it seem to keep up.
        let next = session.is_counted(own.own()).then(|| own.version());
        if let Some(mark) = std::mem::replace(&mut self.mark, next)
            && session.is_majority(session.holders(mark).filter(|it| !roster.is_silent(*it)))
            && own.is_active()
            && self.restore_at <= Some(now)
        {
            let (session, degrades) = (session.id, false);
            group.send_note(&Note::Switch { session, degrades });
        }
    }
}

/// Asks for a session with fewer copies, if this one needs those of the members that are `given_up`. That is not allowed
/// before the leader's last update is delivered: a silent member would find changes in its queue without the tree on
/// which they build.
pub(super) fn degrade_if_needed(
    given_up: &[MemberId],
    own: &LocalMember,
    roster: &Roster,
    group: &mut GroupMembership,
) {
    if let Some(session) = own.session()
        && !(session.kind.is_offline() || session.has_fewer_copies())
        && !session.is_majority(own.members().filter(|it| !given_up.contains(it)))
        && own.dfsm.are_all_synced()
        && roster.allows_fewer_copies(own)
    {
        let (session, degrades) = (session.id, true);
        group.send_note(&Note::Switch { session, degrades });
    }
}
