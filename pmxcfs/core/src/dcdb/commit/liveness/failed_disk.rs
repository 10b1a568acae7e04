//! When this member stays in the group with a failed disk, although the others need its copy.
//!
//! Normally it leaves, and the others continue without it. But leaving starts a synchronization, which needs an answer
//! from every member. So while another daemon hangs, it stays, and the others degrade the session instead. It tells
//! them of its disk, so that `fsync` does not wait for a copy that cannot come.
//!
//! For example, n3's disk is full, and the daemon of n2 hangs:
//!
//! 1. n1 makes a change that only n1 stores, and calls the roll. n3 sees that n2 does not answer,
//!    and stays.
//! 2. n1 revokes both leases and degrades the session, about 3.75 s in all. From then on, neither
//!    its changes nor `fsync` wait for n2 or n3.
//! 3. n3 shows nothing that it has not stored itself, as in any session without a majority. So its
//!    readers wait as they do without a lease, and `fsync` fails there.
//! 4. n2 resumes and catches up. n1 and n2 restore the session. n3 stays until then: if it left the
//!    degraded session, the changes of that session would be unproven, and n3 would list them as
//!    conflicts. n3 leaves all the same if too few disks work to restore the session.

use std::time::Instant;

use super::Roster;
use crate::{dcdb::commit::member::LocalMember, timing::REPEAT};

#[derive(Clone, Debug, Default)]
pub(in crate::dcdb::commit) struct FailedDisk {
    /// When this member sent the report that has yet to come back.
    reported_at: Option<Instant>,
    /// Whether this member has to stay, and when it last had to.
    stays: bool,
    stayed_at: Option<Instant>,
}

impl FailedDisk {
    /// Whether to tell the others now that the disk has failed, or works again. The report counts as sent.
    pub(crate) fn take_report(
        &mut self,
        now: Instant,
        own: &LocalMember,
        roster: &Roster,
        has_failed: bool,
    ) -> bool {
        let is_news = roster.has_failed_disk(own.own()) != has_failed && own.members().count() > 1;
        self.reported_at
            .take_if(|at| !is_news || now >= *at + REPEAT);
        let is_due = is_news && self.reported_at.is_none();
        if is_due {
            self.reported_at = Some(now);
        }
        is_due
    }

    /// Notes whether this member has to stay: while another one hangs, and then until the session is restored, if
    /// enough disks work for that. If it left a degraded session, its last changes would be unproven, and it would
    /// list them as conflicts.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        own: &LocalMember,
        roster: &Roster,
        has_failed: bool,
    ) {
        let with_disks = own.members().filter(|it| !roster.has_failed_disk(*it));
        self.stays = has_failed
            && (roster.roll.would_block_others(own) && roster.allows_fewer_copies(own)
                || self.stays && own.is_degraded() && own.is_majority(with_disks));
        if self.stays {
            self.stayed_at = Some(now);
        }
    }

    /// Since when this member has been free to leave, but not before `since`.
    pub(crate) fn free_since(&self, since: Instant) -> Instant {
        self.stayed_at.map_or(since, |at| at.max(since))
    }
}
