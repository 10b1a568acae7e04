//! When a member whose disk has failed stays in the group, although the others need its copy.
//!
//! Normally it leaves, and the others continue without it. But leaving starts a synchronization, which needs an answer
//! from every member. So while another daemon hangs, it stays, and the others degrade the session instead. It tells
//! them of its disk, so that `fsync` does not wait for a copy that cannot come.

use std::{collections::BTreeSet, time::Instant};

use super::{Facts, Liveness};
use crate::{
    dcdb::release::Feature,
    timing::REPEAT,
    wire::{MemberId, control::Control},
};

#[derive(Clone, Debug, Default)]
pub(super) struct FailedDisks {
    /// The members that have reported a failed disk since their last hello, this one included.
    members: BTreeSet<MemberId>,
    /// When the report of this member was sent that has yet to come back.
    reported_at: Option<Instant>,
    /// Whether this member has to stay, and when it last had to.
    stays: bool,
    stayed_at: Option<Instant>,
}

impl FailedDisks {
    pub(super) fn contains(&self, member: MemberId) -> bool {
        self.members.contains(&member)
    }

    pub(super) fn set(&mut self, member: MemberId, has_failed: bool) {
        match has_failed {
            true => self.members.insert(member),
            false => self.members.remove(&member),
        };
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&MemberId) -> bool) {
        self.members.retain(stays);
    }

    /// Whether the session is degraded, and enough disks work to restore it.
    fn awaits_restore(&self, facts: Facts<'_>) -> bool {
        facts.is_degraded()
            && facts.is_majority(facts.members().filter(|member| !self.contains(*member)))
    }
}

impl Liveness {
    /// Tells the others when the disk of this member fails, and when it works again.
    pub(crate) fn report_disk(&mut self, now: Instant, facts: Facts<'_>, has_failed: bool) {
        let disks = &mut self.failed_disks;
        if disks.contains(facts.own()) == has_failed || facts.members().count() < 2 {
            disks.reported_at = None;
        } else if disks.reported_at.is_none_or(|at| now >= at + REPEAT) {
            disks.reported_at = Some(now);
            self.send(Control::Disk { has_failed });
        }
    }

    /// Notes whether this member has to stay with its failed disk: while another one hangs, and then until the session
    /// is restored. If it left a degraded session, its last changes would be unproven, and it would list them as
    /// conflicts.
    pub(crate) fn weigh_staying(&mut self, now: Instant, facts: Facts<'_>, has_failed: bool) {
        let disks = &self.failed_disks;
        let stays = has_failed
            && (self.watch.roll.would_block_others(facts)
                && self.all_know(facts, Feature::DegradedSessions)
                || disks.stays && disks.awaits_restore(facts));
        self.failed_disks.stays = stays;
        if stays {
            self.failed_disks.stayed_at = Some(now);
        }
    }

    /// Since when this member has been unable to commit, and free to leave.
    pub(crate) fn blocking_since(&self) -> Option<Instant> {
        let since = self.stall.since()?;
        self.failed_disks.stayed_at.max(Some(since))
    }

    /// Whether this other member stays in the group although its disk has failed, as far as this one can tell.
    pub(super) fn stays_without_disk(&self, member: MemberId) -> bool {
        self.failed_disks.contains(member) && self.watch.roll.is_any_hanging()
    }
}
