//! Verification: all members compare their checksums at the same point in the order.
//!
//! The lowest member requests one every hour. The leader also requests one after a synchronization with updates, because a
//! C daemon that writes while it is updated applies its own change too late, and ends up with another tree. A member whose
//! checksum differs from the requester's leaves and rejoins.

use super::{App, Dfsm, Digest, Epoch, MemberId, Message, seconds};

pub(crate) use crate::timing::{VERIFY_INTERVAL_SECS, VERIFY_SETTLE_SECS};

/// Checksum computed for a verification request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Verification {
    pub(super) id: u64,
    pub(super) epoch: Epoch,
    pub(super) checksum: Digest,
}

/// Requests of different members must not have the same number.
pub(super) fn first_verification(own: MemberId) -> u64 {
    u64::from(own.node) << 32
}

impl Dfsm {
    /// This process requests a verification as soon as the members can take one, and hourly until they change.
    pub(crate) fn verify_soon(&mut self) {
        (self.is_verifier, self.next_verify) = (true, Some(0));
        self.verification.id = self.verify_counter;
    }

    /// This process requests the hourly verifications until the members change, even if it is not the lowest.
    pub(crate) fn take_over_verification(&mut self) {
        self.is_verifier = true;
    }

    pub(super) fn request_verification(&mut self, now: u64) {
        let due = *self.next_verify.get_or_insert(now + VERIFY_INTERVAL_SECS);
        let settled = now.saturating_sub(self.synced_since) >= VERIFY_SETTLE_SECS;
        let is_verifier = self.is_verifier || self.is_lowest();
        // A C daemon that is still being updated leaves the group on a request.
        if now < due || !self.are_all_synced() || !is_verifier || !settled {
            return;
        }
        self.next_verify = Some(now + VERIFY_INTERVAL_SECS);
        let was_own = self.verification.id >> 32 == self.verify_counter >> 32;
        if was_own && self.verification.id != self.verify_counter {
            // The last request is still unanswered.
            return;
        }
        self.verify_counter += 1;
        let (time, epoch, id) = (seconds(now), self.epoch, self.verify_counter);
        self.send(&Message::VerifyRequest { time, epoch, id }, false);
    }

    pub(super) fn verify_request(&mut self, app: &mut impl App, now: u64, from: MemberId, id: u64) {
        if !app.verifies() {
            return;
        }
        let checksum = app.checksum();
        self.verification = Verification {
            id,
            epoch: self.epoch,
            checksum,
        };
        if from == self.own && id == self.verify_counter {
            let (time, epoch) = (seconds(now), self.epoch);
            self.send(
                &Message::Verify {
                    time,
                    epoch,
                    id,
                    checksum,
                },
                true,
            );
        }
    }

    pub(super) fn verify(&mut self, id: u64, checksum: &Digest) {
        if self.verification.id != id || self.verification.epoch != self.epoch {
            return;
        }
        if self.verification.checksum != *checksum {
            self.leave("this node's tree differs from the one that was verified".into());
        }
    }
}
