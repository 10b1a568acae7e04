//! When a member whose disk has failed stays in the group, although the others need its copy.
//!
//! Normally it leaves, and the others continue without it. But leaving starts a synchronization, which needs an answer
//! from every member. So while another daemon hangs, it stays, and the others degrade the session instead. It tells
//! them of its disk, so that `fsync` does not wait for a copy that cannot come.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::{Facts, Liveness, Session, watch::PATIENCE};
use crate::wire::{MemberId, control::Control};

#[derive(Debug, Default)]
pub(super) struct FailedDisks {
    /// The members that have reported a failed disk.
    members: BTreeSet<MemberId>,
    /// Whether this member has reported one since its last hello.
    is_reported: bool,
    /// The first and the last roll call of other members since each member was last heard.
    missed: BTreeMap<MemberId, [Instant; 2]>,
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

    /// A hello takes back the report, and it is repeated for the members that have joined.
    pub(super) fn said_hello(&mut self) {
        self.is_reported = false;
    }

    /// Another member calls the roll.
    pub(super) fn roll_called(&mut self, now: Instant, facts: Facts<'_>, from: MemberId) {
        for member in facts.members() {
            if member != from && member != facts.own() {
                self.missed.entry(member).or_insert([now; 2])[1] = now;
            }
        }
    }

    pub(super) fn heard(&mut self, from: MemberId) {
        self.missed.remove(&from);
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&MemberId) -> bool) {
        self.members.retain(&stays);
        self.missed.retain(|member, _| stays(member));
    }
}

impl Liveness {
    /// Tells the others when the disk of this member fails, and when it works again.
    pub(crate) fn report_disk(&mut self, facts: Facts<'_>, has_failed: bool) {
        if self.failed_disks.is_reported != has_failed && facts.members().count() > 1 {
            self.failed_disks.is_reported = has_failed;
            self.send(Control::Disk { has_failed });
        }
    }

    /// Notes whether this member has to stay for the sake of the others: while a third one misses its roll calls, and
    /// then until the session is restored. If it left a degraded session, its last changes would be unproven, and it
    /// would list them as conflicts.
    pub(crate) fn weigh_staying(&mut self, now: Instant, facts: Facts<'_>) {
        let hangs = |member| {
            let missed = self.failed_disks.missed.get(&member);
            missed.is_some_and(|[first, last]| *last >= *first + PATIENCE)
        };
        let is_degraded = facts.session().is_some_and(Session::is_degraded);
        let stays = self.failed_disks.stays && is_degraded
            || facts.members().any(hangs) && self.all_are_current(facts);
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
}
