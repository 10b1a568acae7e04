//! What a member records about its offline changes that their result does not show.

use super::ledger::{differences, name_of, sum_of};
use crate::{
    memdb::{GuestPath, Tree, split},
    merge::{
        key_of,
        paths::{CONF, is_volatile},
    },
    wire::lineage::Departure,
};

/// How many replaced paths are told apart. The record is stored with every offline change.
const REPLACED_MAX: usize = 256;

impl Departure {
    /// The record for offline changes that begin with this tree.
    pub(super) fn new(base: &Tree) -> Self {
        Self {
            base: name_of(sum_of(base), base.root().version),
            ..Self::default()
        }
    }

    /// Records what a change has removed, on top of the base of that version. Returns whether it has deleted, in place,
    /// something that the other nodes need. `is_owner`: whether the writer is entitled to delete that guest.
    pub(super) fn note_removals(
        &mut self,
        base: u64,
        (before, after): (&Tree, &Tree),
        is_owner: impl Fn(&GuestPath) -> bool,
    ) -> bool {
        let mut has_erased = false;
        // Not from the list of guests, which the storage of local mode does not keep up to date.
        let written = differences(before, after).filter_map(|(_, new)| after.path_of(new?.inode));
        let moved = Vec::from_iter(written.filter_map(|path| Some(GuestPath::parse(&path)?.id)));
        for old in differences(before, after).filter_map(|(old, _)| old) {
            let path = before.path_of(old.inode).unwrap_or_default();
            let successor = after.find(&path).map(|entry| entry.inode);
            if successor != Some(old.inode) && old.version > base && !is_volatile(&path) {
                let key = key_of(&path);
                let has_room =
                    self.replaced.len() < REPLACED_MAX || self.replaced.contains_key(&key);
                let first = self
                    .replaced
                    .entry(if has_room { key } else { 0 })
                    .or_insert(u64::MAX);
                *first = old.inode.0.min(*first);
            }
            match GuestPath::parse(&path) {
                _ if successor.is_some() => {}
                Some(guest) if moved.contains(&guest.id) => {}
                Some(guest) if is_owner(&guest) => drop(self.destroyed.insert(guest.id)),
                Some(guest) => {
                    self.destroyed.remove(&guest.id);
                    has_erased = true;
                }
                None => has_erased |= path == CONF || split(&path).0 == b"nodes",
            }
        }
        has_erased
    }
}
