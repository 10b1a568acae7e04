//! Progress reports: what this member sends to the others, and when it asks for theirs.
//!
//! | module | decides |
//! |---|---|
//! | `ring` | what it tells all others, in the ring |
//! | `direct` | what a writer and the other members tell each other outside the ring, and when they give that up |
//! | `paths` | over which link and port they do so |

mod direct;
mod paths;
mod ring;

pub use self::paths::Datagram;
use self::{direct::Direct, ring::ProgressSender};
use super::{
    callers::Callers,
    disk::{Demand, Disk, DiskPosition},
    liveness::{FailureDetector, Roster},
    member::LocalMember,
    view::View,
};
use crate::{numbers::TreeVersion, wire::note::Progress};

/// A read-only view of the rest of the member, on which [`Reports`] bases its decisions.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) member: &'a LocalMember,
    pub(super) callers: &'a Callers,
    pub(super) roster: &'a Roster,
    pub(super) detector: &'a FailureDetector,
    pub(super) disk: &'a Disk,
    pub(super) view: &'a View,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Reports {
    notes: ProgressSender,
    direct: Direct,
}

impl Reports {
    /// How far this member has come in the session.
    pub(super) fn progress(&self, facts: Facts<'_>) -> Progress {
        self.progress_of(|position| position.version, facts)
    }

    /// The progress that this member may report in the ring: only proven versions, if the session needs proofs.
    pub(super) fn proven_progress(&self, facts: Facts<'_>) -> Progress {
        match facts.member.proven() {
            Some(_) => self.progress_of(|position| position.proven, facts),
            None => self.progress(facts),
        }
    }

    fn progress_of(&self, version: fn(DiskPosition) -> TreeVersion, facts: Facts<'_>) -> Progress {
        let Some(entry) = facts.member.phase().entry() else {
            return Progress::default();
        };
        let is_offline = facts.member.is_offline();
        // A minority answers the callers of changes that the last session left uncommitted, so its ledger must be
        // synced first. If a power cut undid that record, those changes would be dropped although the disk has them.
        let is_safe = |active_from| !is_offline || facts.disk.synced().sequence >= active_from;
        let counts = |position: DiskPosition| match facts.member.phase().active_from() {
            Some(active_from) if position.sequence >= active_from && is_safe(active_from) => {
                version(position)
            }
            _ => TreeVersion::ZERO,
        };
        let shown = facts.view.shown(facts.member.tree().generation());
        // A majority commits without this member's disk; a minority relies on all of its members.
        let is_shown = facts.member.is_active() || !is_offline;
        Progress {
            has_promised: facts.disk.synced().sequence >= entry.promise,
            stored: counts(facts.disk.stored()),
            shown: if is_shown { shown } else { TreeVersion::ZERO },
            synced: counts(facts.disk.synced()),
            wanted: facts.callers.wanted().min(self.direct.wanted_in_ring()),
        }
    }

    /// What the disk has to do for these reports, and for the callers.
    pub(super) fn demand(&self, callers: &Callers) -> Demand {
        Demand {
            by_callers: callers.wanted(),
            direct: self.direct.asked(),
            in_ring: self.notes.required,
        }
    }
}
