//! Keeps the `uid` of each guest unique, which a node that was cloned from a member would break.
//!
//! An imported guest whose `uid` is taken comes without one. Proxmox VE gives it a new one when it next saves the guest.

use std::collections::BTreeMap;

use pmxcfs_core::guest_identity::{uid, with_uid_of};

use crate::error::CommandResult;
use crate::host::lock::LockGuard;
use crate::host::{Host, files, pve};

/// Proxmox VE holds this while it gives a guest a `uid` that another might have.
const LOCK: &str = "domain-guest-identity";

/// The VMIDs of the cluster's guests by their `uid`.
#[derive(Debug, Default)]
pub(super) struct Uids {
    holders: BTreeMap<Vec<u8>, u32>,
    _lock: Option<LockGuard>,
}

impl Uids {
    /// Takes the lock and reads all guests, unless none of the configurations to import has a `uid`.
    pub(super) fn lock<'a>(
        host: &Host,
        mut confs: impl Iterator<Item = &'a [u8]>,
    ) -> CommandResult<Self> {
        if confs.all(|conf| uid(conf).is_none()) {
            return Ok(Self::default());
        }
        let mut uids = Self {
            _lock: Some(LockGuard::take(&host.paths.locks(), LOCK)?),
            holders: BTreeMap::new(),
        };
        for (id, guest) in pve::guests(&host.paths)? {
            let conf = files::read(&host.paths.pve(guest.path(id)))?;
            uids.claim(id, &conf.unwrap_or_default());
        }
        Ok(uids)
    }

    /// Gives a guest the `uid` in its configuration, or else returns the guest that has it.
    pub(super) fn claim(&mut self, id: u32, conf: &[u8]) -> Option<u32> {
        let holder = *self.holders.entry(uid(conf)?.to_vec()).or_insert(id);
        (holder != id).then_some(holder)
    }
}

/// The configuration without its `uid`. Those of snapshots do not count.
pub(super) fn without(conf: &[u8]) -> Vec<u8> {
    with_uid_of(conf, b"")
}
