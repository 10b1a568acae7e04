//! Keeps a merge from giving two guests one `uid`, as when each side has restored the same backup under another VMID.

use std::{cell::OnceCell, collections::BTreeSet};

use super::{change::OfflineChange, paths::guest_path, record::Version};
use crate::{
    guest_identity::{uid, with_uid_of},
    memdb::{GuestPath, Tree},
};

/// The `uid`s of the cluster's guests. They are read only if a change brings a new one.
pub(super) struct Uids<'a> {
    tree: &'a Tree,
    taken: OnceCell<BTreeSet<Vec<u8>>>,
}

impl<'a> Uids<'a> {
    pub(super) fn new(tree: &'a Tree) -> Self {
        let taken = OnceCell::new();
        Self { tree, taken }
    }

    /// The change without its `uid`, if another guest has that. Proxmox VE then gives the guest a new one.
    pub(super) fn without_taken(&self, change: &OfflineChange) -> Option<OfflineChange> {
        let (guest, text) = (GuestPath::parse(&change.path)?, change.wanted.data());
        let wanted = uid(text).filter(|it| self.of(guest.id).as_deref() != Some(*it))?;
        let guests = self.tree.guests().iter();
        let all = || guests.filter_map(|(id, _)| self.of(id)).collect();
        let is_taken = self.taken.get_or_init(all).contains(wanted);
        is_taken.then(|| OfflineChange {
            wanted: Version::File(with_uid_of(text, b"").into()),
            ..change.clone()
        })
    }

    fn of(&self, id: u32) -> Option<Vec<u8>> {
        let text = self.tree.file(&guest_path(self.tree, id)?)?;
        uid(&text).map(<[u8]>::to_vec)
    }
}
