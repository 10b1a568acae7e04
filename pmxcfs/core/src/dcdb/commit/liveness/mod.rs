//! Liveness: which members keep up, and what this one does about those that do not.
//!
//! Each part has its own state and rules. [`Liveness`] holds them, and passes on the inputs that concern several.
//!
//! | module | keeps |
//! |---|---|
//! | `roster` | which members take part, what is known of each, and for which of them callers wait |
//! | `roll` | for the roster, who has answered the roll calls |
//! | `detector` | the failure detector: for how long each member has delayed this one |
//! | `congestion` | for the detector, whether most members are late, so that none is to blame |
//! | `lease` | this member's read lease, and what its readers wait for without one |
//! | `probes` | nothing: it builds this member's probes, and passes the notes about leases to the other parts |
//! | `degraded` | when the members continue with fewer copies than a majority, and when they stop doing so |
//! | `failed_disk` | whether this member stays in the group although its disk has failed |
//! | `absent` | which members have left, and are expected back |
//! | `stall` | for how long this member has been unable to commit |

mod absent;
mod congestion;
mod degraded;
mod detector;
mod failed_disk;
mod lease;
mod probes;
mod roll;
mod roster;
mod stall;

use std::time::Instant;

pub use self::lease::Reads;
use self::{
    absent::Absent, degraded::Degraded, failed_disk::FailedDisk, lease::OwnLease, stall::Stall,
};
pub(super) use self::{
    detector::FailureDetector,
    roster::{Roster, checksum},
};
use super::{callers::Callers, group::GroupMembership, member::LocalMember};
use crate::{dfsm::Mode, wire::MemberId};

/// A read-only view of the rest of the member, on which [`FailureDetector`] bases its decisions.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) member: &'a LocalMember,
    pub(super) callers: &'a Callers,
    pub(super) roster: &'a Roster,
    pub(super) lease: &'a OwnLease,
    pub(super) degraded: &'a Degraded,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Liveness {
    pub(super) roster: Roster,
    pub(super) detector: FailureDetector,
    pub(super) lease: OwnLease,
    pub(super) degraded: Degraded,
    pub(super) failed_disk: FailedDisk,
    pub(super) absent: Absent,
    pub(super) stall: Stall,
}

impl Liveness {
    /// A message of so many bytes has arrived.
    pub(super) fn heard(&mut self, now: Instant, from: MemberId, len: usize) {
        self.roster.heard(now, from);
        self.detector.heard(from, len);
    }

    /// The first `len` bytes of a long message have arrived.
    pub(super) fn handle_unfinished(&mut self, now: Instant, from: MemberId, len: usize) {
        if let Some(added) = self.detector.note_unfinished(from, len) {
            self.heard(now, from, added);
        }
    }

    /// The messaging daemon lists other members.
    pub(super) fn handle_membership(&mut self, members: &[MemberId], joined: &[MemberId]) {
        let stays = |member: &MemberId| members.contains(member) && !joined.contains(member);
        self.detector.retain(stays);
        self.roster.retain(stays);
        self.roster.set_listed(members, joined);
    }

    /// The ring has changed, or its quorum.
    pub(super) fn handle_quorum(&mut self, is_quorate: bool, ring: &[u32]) {
        self.stall = Stall::default();
        self.absent.handle_ring(ring);
        self.roster.handle_ring(ring);
        if !is_quorate {
            self.lease.give_up();
        }
    }

    /// To be called once a second.
    pub(super) fn tick(&mut self, now: Instant, own: &LocalMember, group: &mut GroupMembership) {
        if own.has_fewer_copies() {
            // Callers have waited for the silent daemon already. If it dies now, they must not wait again.
            self.stall.exhaust(now);
            self.degraded.restore_if_due(now, own, &self.roster, group);
        }
    }

    /// This process is out of the group, and misses what happens there.
    pub(super) fn start_over(&mut self) {
        self.roster.start_over();
        self.lease.start_over();
        self.failed_disk = FailedDisk::default();
    }

    /// The nodes that do not keep up.
    pub(super) fn slow_nodes(&self, own: u32) -> impl Iterator<Item = u32> {
        let own = self.lease.is_on_probation().then_some(own);
        let others = self
            .roster
            .slow_nodes()
            .chain(self.detector.overdue_nodes());
        own.into_iter().chain(others)
    }

    /// Checks the invariants.
    pub(super) fn validate(&self, own: &LocalMember) -> Result<(), &'static str> {
        ensure!(
            !own.has_fewer_copies() || own.dfsm.are_all_synced() || own.mode() != Mode::Synced,
            "all members of a session with fewer copies have its tree, or find it in their queue"
        );
        self.roster.validate(own)?;
        self.lease.validate()
    }
}
