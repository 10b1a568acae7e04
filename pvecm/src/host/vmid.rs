//! Free VMIDs, the list of used ones, and reservations of those for which a guest is being made.
//!
//! A reservation is a lock in the cluster file system, which expires after two minutes.

use std::collections::BTreeMap;
use std::iter::successors;
use std::path::PathBuf;

use pmxcfs_client::guests::Guest;
use pmxcfs_core::layout::USED_IDS;
use pmxcfs_core::used_ids::{self, UsedIds};

use super::files::{self, PUBLIC};
use super::lock::LockGuard;
use super::{Host, Paths, ask_for_release};
use crate::cluster::datacenter::NextId;
use crate::error::{CommandError, CommandResult};

/// Which VMIDs a new guest can get.
#[derive(Debug)]
pub(crate) struct Rules {
    range: NextId,
    /// Empty unless VMIDs are unique.
    used: UsedIds,
}

impl Rules {
    /// `used`: the text of the list of used VMIDs.
    pub(crate) fn new(range: NextId, used: &[u8]) -> Self {
        let used = range.is_unique.then(|| UsedIds::parse(used));
        let used = used.unwrap_or_default();
        Self { range, used }
    }

    /// The rules of this node's cluster.
    pub(crate) fn read(paths: &Paths, range: NextId) -> CommandResult<Self> {
        let used = files::read(&paths.pve(USED_IDS))?;
        Ok(Self::new(range, &used.unwrap_or_default()))
    }

    /// The VMIDs to offer, lowest first. Some may be reserved.
    pub(crate) fn candidates(&self, guests: &BTreeMap<u32, Guest>) -> impl Iterator<Item = u32> {
        let first = self.used.next_unused(self.range.lower);
        successors(first, |id| self.used.next_unused(id.checked_add(1)?))
            .take_while(|id| *id < self.range.upper)
            .filter(|id| !guests.contains_key(id))
    }

    /// The lowest of those that has no reservation.
    pub(crate) fn lowest_free(
        &self,
        host: &Host,
        guests: &BTreeMap<u32, Guest>,
    ) -> CommandResult<u32> {
        let free = self.candidates(guests).find(|id| !is_reserved(host, *id));
        free.ok_or_else(|| self.none_free())
    }

    pub(crate) fn none_free(&self) -> CommandError {
        let NextId { lower, upper, .. } = self.range;
        CommandError::refused(format!(
            "unable to get any free VMID in range [{lower}, {upper}]"
        ))
    }

    /// Why a new guest must not have a VMID that the user has chosen, in the words of Proxmox VE.
    pub(crate) fn rejection(&self, id: u32) -> Option<String> {
        let NextId { lower, upper, .. } = self.range;
        let reason = if !self.range.is_enforced {
            return None;
        } else if id < lower {
            format!("is below the lower boundary {lower} of the next-id range")
        } else if id >= upper {
            format!("is not below the upper boundary {upper} of the next-id range")
        } else if self.used.contains(id) {
            "was used before".to_owned()
        } else {
            return None;
        };
        Some(format!("guest ID {id} {reason}"))
    }
}

/// Whether the error of another node is a [rejection](Rules::rejection).
pub(crate) fn is_rejection(text: &str) -> bool {
    text.ends_with("of the next-id range") || text.ends_with("was used before")
}

/// Adds VMIDs to the list of used ones, which Proxmox VE keeps whatever the options are.
pub(crate) fn record(paths: &Paths, ids: impl Iterator<Item = u32>) -> CommandResult {
    let _lock = LockGuard::for_file(&paths.locks(), USED_IDS)?;
    let path = paths.pve(USED_IDS);
    let present = files::read(&path)?.unwrap_or_default();
    let added: String = ids.map(|id| format!("{id}\n")).collect();
    let Some(text) = used_ids::joined(&present, added.as_bytes()) else {
        return Ok(());
    };
    path.parent().map_or(Ok(()), files::make_directory)?;
    files::replace(&path, &text, PUBLIC)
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
