//! What a member records about its offline changes that their result does not show.

use super::ledger::{differences, name_of, sum_of};
use crate::{
    memdb::{GuestPath, Tree, split},
    merge::{
        key_of,
        paths::{CONF, is_volatile},
    },
    numbers::TreeVersion,
    wire::lineage::Departure,
};

/// How many replaced paths are told apart. The record is stored with every offline change.
const REPLACED_MAX: usize = 256;

impl Departure {
    /// The record for offline changes that begin with this tree.
    pub(super) fn new(base: &Tree) -> Self {
        Self {
            base: name_of(sum_of(base), base.version()),
            ..Self::default()
        }
    }

    /// Records what a change has removed, on top of the base of that version. Returns whether it has deleted, in place,
    /// something that the other nodes need. `is_owner`: whether the writer is entitled to delete that guest.
    pub(super) fn note_removals(
        &mut self,
        base: TreeVersion,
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
            if successor != Some(old.inode) && old.changed() > base && !is_volatile(&path) {
                let key = key_of(&path);
                let has_room =
                    self.replaced.len() < REPLACED_MAX || self.replaced.contains_key(&key);
                let first = self
                    .replaced
                    .entry(if has_room { key } else { 0 })
                    .or_insert(old.created());
                *first = old.created().min(*first);
            }
            match GuestPath::parse(&path) {
                _ if successor.is_some() => {}
                Some(guest) if moved.contains(&guest.id) => {}
                Some(guest) => {
                    // The VMID may have been that of another node's guest before.
                    let is_by_owner = is_owner(&guest);
                    *self.deleted.entry(guest.id).or_insert(true) &= is_by_owner;
                    has_erased |= !is_by_owner;
                }
                None => has_erased |= path == CONF || split(&path).0 == b"nodes",
            }
        }
        has_erased
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{memdb::Op, test_support::stamp};

    const THEIRS: &str = "nodes/n2/lxc/100.conf";
    const OWN: &str = "nodes/n1/lxc/100.conf";

    fn create(path: &'static str) -> Op {
        Op::Create { path: path.into() }
    }

    /// What n1 records for these changes: whether it has destroyed guest 100, and whether it has erased anything.
    fn recorded(ops: &[Op]) -> (Option<bool>, bool) {
        let mut tree = Tree::new();
        for path in [
            "nodes",
            "nodes/n1",
            "nodes/n1/lxc",
            "nodes/n2",
            "nodes/n2/lxc",
        ] {
            tree.apply(&Op::Mkdir { path: path.into() }, stamp(1, 1));
        }
        tree.apply(&create(THEIRS), stamp(1, 1));
        let (mut departure, base) = (Departure::new(&tree), tree.version());
        let mut has_erased = false;
        for op in ops {
            let before = tree.clone();
            tree.apply(op, stamp(1, 1)).result.unwrap();
            has_erased |= departure.note_removals(base, (&before, &tree), |it| &*it.node == "n1");
        }
        (departure.deleted.get(&100).copied(), has_erased)
    }

    #[test]
    fn guest_counts_as_destroyed_only_if_it_was_taken_over_first() {
        let delete = |path: &'static str| Op::Delete { path: path.into() };
        let (from, to) = (THEIRS.into(), OWN.into());
        let taken = [Op::Rename { from, to }, delete(OWN)];
        assert_eq!(recorded(&taken[..1]), (None, false));
        assert_eq!(recorded(&taken), (Some(true), false));
        assert_eq!(recorded(&[delete(THEIRS)]), (Some(false), true));
        let reused = [delete(THEIRS), create(OWN), delete(OWN)];
        assert_eq!(recorded(&reused), (Some(false), true));
    }
}
