//! Progress reports through the ring.
//!
//! Notes are cumulative, and sent only if a member needs them and does not get [direct](super::direct)
//! ones. With three nodes a change takes four: the writer's poll and its `stored`, and `stored` and `shown` in one
//! from each of the others.

use std::time::Instant;

use super::{Facts, Reports};
use crate::{
    dcdb::commit::{group::GroupMembership, member::LocalMember},
    numbers::TreeVersion,
    timing::{BUSY_TICK, REPEAT},
    wire::{
        MemberId,
        note::{Note, Progress, Route},
    },
};

/// How many notes of a member may be under way: enough for the steps of one change. The next one covers all that has
/// happened meanwhile, so the slower the ring is, the more changes share a note.
const UNDER_WAY_MAX: u64 = 2;

#[derive(Clone, Debug, Default)]
pub(super) struct ProgressSender {
    /// The last progress that was sent, and when.
    sent: Progress,
    sent_at: Option<Instant>,
    /// How many progress notes were sent in this session.
    count: u64,
    /// Up to this version, this member must report in the ring what it has stored.
    pub(super) required: TreeVersion,
    /// Up to this version, callers on other nodes wait for this member to report in the ring what it shows.
    pub(super) awaited: TreeVersion,
    /// The version of this member's last change.
    pub(super) written: TreeVersion,
    /// When `stored` was first held back, to be sent with `shown`.
    deferred: Option<Instant>,
}

impl ProgressSender {
    pub(super) fn require(&mut self, version: TreeVersion) {
        self.required = self.required.max(version);
    }
}

impl Reports {
    /// A session begins at this version.
    pub(crate) fn begin(&mut self, version: TreeVersion) {
        self.notes = ProgressSender {
            required: version,
            awaited: version,
            written: version,
            ..ProgressSender::default()
        };
    }

    pub(crate) fn is_deferring(&self) -> bool {
        self.notes.deferred.is_some()
    }

    /// A message has led to this version. `route`: how its writer wants the members to report; `None` if it
    /// needs no reports.
    pub(crate) fn note_delivery(
        &mut self,
        now: Instant,
        from: MemberId,
        route: Option<Route>,
        version: TreeVersion,
        own: &LocalMember,
    ) {
        let is_own = from == own.own();
        if is_own {
            self.notes.written = version;
        }
        match route {
            Some(Route::Ring) => {
                self.notes.require(version);
                // Now that the ring is required up to this version, no writer will poll for an earlier change. So the
                // direct reports that are still owed must be given in the ring too.
                let owed = self.notes.awaited.max(self.direct.owed());
                self.notes.awaited = if is_own { owed } else { version };
            }
            Some(Route::Direct) if !is_own => self.owe_reports(now, from, version, own),
            Some(Route::Direct) | None => {}
        }
    }

    /// Sends the notes that are due.
    pub(crate) fn send_progress(
        &mut self,
        now: Instant,
        facts: Facts<'_>,
        group: &mut GroupMembership,
    ) {
        let Some(session) = facts.member.entered() else {
            self.notes.deferred = None;
            return;
        };
        if session.is_alone() {
            return;
        }
        let progress = self.proven_progress(facts);
        let notes = &mut self.notes;
        let sent = notes.sent;
        // In a large group, a member sends no note just for a promise or a copy that a majority has reported already.
        let is_large = facts.member.limits().is_large;
        let is_stored = progress.stored > sent.stored
            && sent.stored < notes.required
            && !(is_large && session.is_stored_by_others(progress.stored));
        let has_promised = progress.has_promised
            && !sent.has_promised
            && !(is_large && session.is_promised_by_others());
        // No caller is answered before its change is committed in this session.
        let is_shown = progress.shown > sent.shown
            && sent.shown < notes.awaited
            && !(is_large && session.allows_direct() && session.committed() == TreeVersion::ZERO);
        let may_defer = session.commits_in_pairs()
            && sent.stored >= notes.written
            && notes.deferred.is_none_or(|since| now < since + BUSY_TICK);
        let is_lost = notes.sent_at.is_some_and(|at| now >= at + REPEAT)
            && session.returned_count < notes.count;
        // Only one note is queued at a time. Notes are cumulative, so while Corosync is busy, one replaces many.
        let is_due = (is_stored && !may_defer)
            || is_shown
            || (progress.synced > sent.synced && sent.synced < session.wanted())
            || progress.wanted > sent.wanted
            || has_promised;
        let has_room = notes.count < session.returned_count.saturating_add(UNDER_WAY_MAX);
        notes.deferred = is_stored.then(|| notes.deferred.unwrap_or(now));
        if (is_due && has_room || is_lost) && !group.has_unsent() {
            notes.count += 1;
            (notes.sent, notes.sent_at, notes.deferred) = (progress, Some(now), None);
            let (session, count) = (session.id, notes.count);
            group.send_note(&Note::Ack {
                session,
                count,
                progress,
            });
        }
    }
}
