//! What this member tells the others about its progress, through the ring.
//!
//! Notes are cumulative, and sent only if a member needs them and does not get [direct](super::direct)
//! ones. With three nodes a change takes four: the writer's poll and its `stored`, and `stored` and `shown` in one
//! from each of the others.

use std::time::Instant;

use super::{
    Committer, Now, Severity,
    disk::DiskPosition,
    timing::{BUSY_TICK, LAG_TIMEOUT, REPEAT},
};
use crate::wire::{
    MemberId,
    note::{Note, Progress, Route},
};

#[derive(Clone, Debug, Default)]
pub(super) struct ProgressSender {
    /// The last progress that was sent, and when.
    sent: Progress,
    sent_at: Option<Instant>,
    /// How many progress notes were sent in this session.
    count: u64,
    /// Up to this version, this member must report in the ring what it has stored.
    pub(super) required: u64,
    /// Up to this version, callers on other nodes wait for this member to report in the ring what it shows.
    pub(super) awaited: u64,
    /// The version of this member's last change.
    pub(super) written: u64,
    /// When `stored` was first held back, to be sent with `shown`.
    deferred: Option<Instant>,
    /// When members were last skipped.
    skipped_at: Option<Instant>,
    /// Whether a session was started for the last list of nodes.
    pub(super) has_resynced: bool,
}

impl ProgressSender {
    pub(super) fn begin(&mut self, version: u64) {
        *self = Self {
            required: version,
            awaited: version,
            written: version,
            has_resynced: self.has_resynced,
            ..Self::default()
        };
    }

    pub(super) fn require(&mut self, version: u64) {
        self.required = self.required.max(version);
    }

    pub(super) fn is_deferring(&self) -> bool {
        self.deferred.is_some()
    }
}

impl Committer {
    /// How far this member has come in the session.
    pub(super) fn progress(&self) -> Progress {
        self.progress_of(|position| position.version)
    }

    /// The progress that this member may report in the ring: only proven versions, if the session needs proofs.
    fn proven_progress(&self) -> Progress {
        match self.proven() {
            Some(_) => self.progress_of(|position| position.proven),
            None => self.progress(),
        }
    }

    /// See [`Session::proven`](super::Session::proven).
    pub(super) fn proven(&self) -> Option<u64> {
        self.session()?.proven()
    }

    fn progress_of(&self, version: fn(DiskPosition) -> u64) -> Progress {
        let Some(entry) = self.entry else {
            return Progress::default();
        };
        let is_minority = self.is_minority();
        // A minority answers the callers of changes that the last session left uncommitted, so its ledger must be
        // synced first. If a power cut undid that record, those changes would be dropped although the disk has them.
        let is_safe = |active_from| !is_minority || self.disk.synced().sequence >= active_from;
        let counts = |position: DiskPosition| match entry.active_from {
            Some(active_from) if position.sequence >= active_from && is_safe(active_from) => {
                version(position)
            }
            _ => 0,
        };
        let shown = self.publisher.shown(self.tree().generation());
        // A majority commits without this member's disk; a minority relies on all of its members.
        let is_shown = entry.active_from.is_some() || !is_minority;
        Progress {
            has_promised: self.disk.synced().sequence >= entry.promise,
            stored: counts(self.disk.stored()),
            shown: if is_shown { shown } else { 0 },
            synced: counts(self.disk.synced()),
            wanted: self.callers.wanted().min(self.direct.wanted_in_ring()),
        }
    }

    pub(super) fn note_progress(&mut self) {
        let (progress, noted) = (self.progress(), self.proven_progress());
        if let Some(session) = self.dfsm.app_mut().session_mut() {
            session.set_own(progress, noted);
        }
    }

    /// A message has led to this version. `route`: how its writer wants the members to report; `None` if it
    /// needs no reports.
    pub(super) fn note_delivery(
        &mut self,
        now: Now,
        from: MemberId,
        route: Option<Route>,
        version: u64,
    ) {
        let is_own = from == self.dfsm.own();
        match route {
            Some(Route::Ring) => {
                self.notes.require(version);
                // Now that the ring is required up to this version, no writer will poll for an earlier change. So the
                // direct reports that are still owed must be given in the ring too.
                let owed = self.notes.awaited.max(self.direct.owed());
                self.notes.awaited = if is_own { owed } else { version };
            }
            Some(Route::Direct) if !is_own => self.owe_reports(now, from, version),
            Some(Route::Direct) | None => {}
        }
    }

    /// Sends the notes that are due.
    pub(super) fn send_progress(&mut self, now: Now) {
        self.note_progress();
        let (Some(session), Some(_)) = (self.dfsm.app().session(), self.entry) else {
            self.notes.deferred = None;
            return;
        };
        if session.is_alone() {
            return;
        }
        let progress = self.proven_progress();
        let notes = &mut self.notes;
        let sent = notes.sent;
        let awaited = notes.awaited.max(session.skipped().unwrap_or(0));
        let is_stored = progress.stored > sent.stored && sent.stored < notes.required;
        let may_defer = session.commits_in_pairs()
            && sent.stored >= notes.written
            && notes
                .deferred
                .is_none_or(|since| now.at < since + BUSY_TICK);
        let is_lost =
            notes.sent_at.is_some_and(|at| now.at >= at + REPEAT) && session.returned != sent;
        // Only one note is queued at a time. Notes are cumulative, so while Corosync is busy, one replaces many.
        let is_due = (is_stored && !may_defer)
            || (progress.shown > sent.shown && sent.shown < awaited)
            || (progress.synced > sent.synced && sent.synced < session.wanted())
            || progress.wanted > sent.wanted
            || (progress.has_promised && !sent.has_promised)
            || is_lost;
        notes.deferred = is_stored.then(|| notes.deferred.unwrap_or(now.at));
        if is_due && !self.group.has_unsent() {
            notes.count += 1;
            (notes.sent, notes.sent_at, notes.deferred) = (progress, Some(now.at), None);
            let (session, count) = (session.id, notes.count);
            self.group.send_note(&Note::Ack {
                session,
                count,
                progress,
            });
        }
        self.skip_late(now);
    }

    /// Stops waiting for members of version 0.1.0 that have not shown a committed change in time. The note
    /// takes effect when it is delivered, which proves that the ring is not what holds them up.
    fn skip_late(&mut self, now: Now) {
        let (Some(session), Some((version, since))) = (self.session(), self.callers.held) else {
            return;
        };
        let is_repeated = self.notes.skipped_at.is_some_and(|at| now.at < at + REPEAT);
        if now.at < since + LAG_TIMEOUT || is_repeated {
            return;
        }
        let is_old = |member| !self.liveness.has_greeted(member);
        let (late, session) = (session.late(version, is_old), session.id);
        for member in late {
            self.notes.skipped_at = Some(now.at);
            self.group.send_note(&Note::Skip {
                session,
                member,
                version,
            });
            let text = format!(
                "pmxcfs on {} has not confirmed a change for {} s; going on without it until it has \
                 caught up",
                self.name_of(member.node),
                LAG_TIMEOUT.as_secs()
            );
            self.log(Severity::Warning, text);
        }
    }
}
