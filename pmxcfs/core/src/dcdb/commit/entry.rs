//! How this member enters a session: it stores its promise, or waits for missing members, before its changes count.

use super::{Committer, Kind, Now, Session, SessionEntry, Severity, timing::GRACE};
use crate::{dcdb::ProposeError, wire::lineage::OfflineKind};

impl Committer {
    pub(super) fn begin(&mut self, now: Now, version: u64) {
        let Some(kind) = self.session().map(|session| session.kind) else {
            return;
        };
        if !self.session().is_some_and(Session::is_alone) {
            self.refused = None;
        }
        if kind == Kind::Mixed {
            self.dfsm.app_mut().establish(kind);
        }
        let state = self
            .disk
            .begin_session(self.dfsm.app().standing().lineage());
        if let Kind::Majority(_) = kind {
            self.disk.want_synced(state);
        }
        let grace_ends = if self.is_degraded() {
            now.at
        } else {
            now.at + GRACE.saturating_sub(self.liveness.waited(now.at))
        };
        self.entry = Some(SessionEntry {
            promise: state,
            start: version,
            active_from: (kind == Kind::Mixed).then_some(state),
            grace_ends,
        });
        self.notes.begin(version);
        let nodes = self.dfsm.members().map(|member| member.node);
        self.liveness.handle_met(nodes);
        self.merging.wake();
    }

    /// Makes this member count in its session. In a majority's session, that is once it and a majority have synced
    /// their promises; in a minority's, once the wait for missing members is over.
    pub(super) fn activate(&mut self, now: Now) {
        self.note_progress();
        let (
            Some(session),
            Some(
                entry @ SessionEntry {
                    active_from: None, ..
                },
            ),
        ) = (self.session(), self.entry)
        else {
            return;
        };
        let kind = session.kind;
        if kind == Kind::Minority {
            let has_copy = |node: &u32| session.members().any(|member| member.node == *node);
            let is_whole = self.quorum.ring.iter().all(has_copy);
            let has_waited =
                now.at >= entry.grace_ends && (!self.expects_changes(now) || self.is_degraded());
            if !self.quorum.is_quorate || !(is_whole || has_waited) {
                return;
            }
            self.open_offline(now, is_whole);
        } else if session.is_promised() && self.disk.synced().sequence >= entry.promise {
            self.dfsm.app_mut().establish(kind);
            self.liveness.handle_established();
            // A returning legacy daemon ignores terms. If its tree wins by version, an earlier attempt can
            // still take effect.
            if !self.dfsm.app().is_upgrading() {
                self.callers.forget_attempts();
            }
        } else {
            return;
        }
        let active_from = self
            .disk
            .begin_session(self.dfsm.app().standing().lineage());
        if kind == Kind::Minority {
            self.disk.want_synced(active_from);
        }
        let start = entry.start.min(self.dfsm.app().version());
        self.entry = Some(SessionEntry {
            active_from: Some(active_from),
            start,
            ..entry
        });
    }

    /// Accepts changes without a majority of the copies.
    fn open_offline(&mut self, now: Now, is_whole: bool) {
        if is_whole {
            // All hosts are in the ring, so none is left that could refuse this one.
            self.refused = None;
        }
        // Changes count as witnessed only if no other partition can have quorum. A degraded session does not show
        // that.
        let kind = if is_whole && !self.quorum.is_forced && !self.is_degraded() {
            OfflineKind::Witnessed
        } else {
            OfflineKind::Forced
        };
        let is_adopted = self.publisher.generation() != self.tree().generation();
        if is_adopted {
            // This member adopted its tree from a majority whose session ended before the tree was committed.
            // It has no earlier state of that tree to use as a base, so it could not merge the last changes.
            // Their outcome is unknown.
            self.fail_after(self.dfsm.app().known_committed(), &ProposeError::Busy);
        }
        let is_awaited =
            !is_adopted && self.callers.last_version() > Some(self.publisher.version());
        let shown = is_awaited.then(|| self.publisher.tree().clone());
        self.drive(now, |dfsm| {
            dfsm.app_mut()
                .open_offline(kind, now.steady, shown.as_ref())
        });
        if !is_whole && !self.is_degraded() {
            let text = "pmxcfs runs on too few nodes: changes are accepted here, and merged when the \
                        other nodes are back";
            self.log(Severity::Warning, text);
        }
    }
}
