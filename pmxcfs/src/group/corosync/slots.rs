//! The sending side: one slot per group, shared by all senders.
//!
//! | lock | guards | held while |
//! |---|---|---|
//! | a slot's mutex | the sending half of the group's connection | sending, joining, leaving |
//!
//! A connection carries one request at a time, so senders of a group take turns. Events are taken
//! from the other half without the lock: a sender that waits for room never keeps deliveries from
//! being read.

use std::sync::{Mutex, MutexGuard};

use corosync_client::client::{Error, cpg};
use corosync_client::service::Status;
use corosync_os::locks::Unpoisoned as _;
use corosync_os::watchdog;
use pmxcfs_core::group::{GroupName, McastError, Multicast};

/// State of a group's slot.
pub(super) enum Slot {
    Disconnected,
    NotMember,
    Joined(cpg::Sender),
}

/// The slots of all groups.
pub(super) struct Slots {
    config: Mutex<Slot>,
    status: Mutex<Slot>,
    arrivals: Mutex<Slot>,
}

impl Slots {
    pub(super) fn new() -> Self {
        Self {
            config: Mutex::new(Slot::Disconnected),
            status: Mutex::new(Slot::Disconnected),
            arrivals: Mutex::new(Slot::Disconnected),
        }
    }

    pub(super) fn lock(&self, group: GroupName) -> MutexGuard<'_, Slot> {
        let slot = match group {
            GroupName::Config => &self.config,
            GroupName::Status => &self.status,
            GroupName::Arrivals => &self.arrivals,
        };
        // A panic elsewhere cannot leave a slot inconsistent.
        slot.lock().unpoisoned()
    }

    /// Replaces the slot, and gives what was in it.
    pub(super) fn set(&self, group: GroupName, slot: Slot) -> Slot {
        std::mem::replace(&mut *self.lock(group), slot)
    }
}

impl Multicast for Slots {
    fn mcast(&self, group: GroupName, payload: &[u8]) -> Result<(), McastError> {
        match &mut *self.lock(group) {
            Slot::Disconnected => Err(McastError::Disconnected),
            Slot::NotMember => Err(McastError::NotMember),
            // A long message waits for Corosync, which may be paused.
            Slot::Joined(sender) => {
                watchdog::outside(|| sender.mcast(payload)).map_err(|error| mcast_error(&error))
            }
        }
    }
}

fn mcast_error(error: &Error) -> McastError {
    if error.is_busy() {
        return McastError::Backpressure;
    }
    if error.is_gone() {
        return McastError::Disconnected;
    }
    match error.status() {
        Some(Status::NOT_EXIST) => McastError::NotMember,
        _ => McastError::Other(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use corosync_client::client::Cause;
    use corosync_client::qb::client::ClientError;

    use super::*;

    #[test]
    fn send_needs_handle() {
        let slots = Slots::new();
        let send = |group| slots.mcast(group, b"x");
        assert_eq!(send(GroupName::Config), Err(McastError::Disconnected));
        slots.set(GroupName::Config, Slot::NotMember);
        assert_eq!(send(GroupName::Config), Err(McastError::NotMember));
        assert_eq!(send(GroupName::Status), Err(McastError::Disconnected));
    }

    #[test]
    fn temporary_errors_differ_from_final_ones() {
        let service = "cpg";
        let of = |cause| mcast_error(&Error { service, cause });
        let refused = |status| of(Cause::Refused(status));
        assert_eq!(refused(Status::TRY_AGAIN), McastError::Backpressure);
        // The membership changed between the parts of a long message.
        assert_eq!(refused(Status::INTERRUPT), McastError::Backpressure);
        assert_eq!(refused(Status::NOT_EXIST), McastError::NotMember);
        assert!(matches!(refused(Status::TOO_BIG), McastError::Other(_)));
        let gone = Cause::Connection(ClientError::Disconnected);
        assert_eq!(of(gone), McastError::Disconnected);
    }
}
