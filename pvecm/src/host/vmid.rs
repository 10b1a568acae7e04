//! Free VMIDs, and reservations of those for which a guest is being made.
//!
//! A reservation is a lock in the cluster file system, which expires after two minutes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use pmxcfs_client::guests::Guest;

use super::{Host, ask_for_release};
use crate::cluster::datacenter::NextId;

/// The VMIDs of a range that have no guest.
pub(crate) fn without_guest(
    guests: &BTreeMap<u32, Guest>,
    range: NextId,
) -> impl Iterator<Item = u32> {
    (range.lower..range.upper).filter(|number| !guests.contains_key(number))
}

/// The lowest VMID of a range that has no guest and no reservation.
#[must_use]
pub(crate) fn lowest_free(
    host: &Host,
    guests: &BTreeMap<u32, Guest>,
    range: NextId,
) -> Option<u32> {
    without_guest(guests, range).find(|number| !is_reserved(host, *number))
}

/// Path of the lock that reserves a VMID.
#[must_use]
pub(crate) fn reservation(host: &Host, number: u32) -> PathBuf {
    host.paths.locks().join(format!("vmid-{number}"))
}

/// Whether a VMID is reserved.
#[must_use]
pub(crate) fn is_reserved(host: &Host, number: u32) -> bool {
    let path = reservation(host, number);
    if !path.exists() {
        return false;
    }
    // This also releases an expired reservation; the result does not matter here.
    drop(ask_for_release(&path));
    path.exists()
}
