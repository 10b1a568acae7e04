//! Status files alone are no work. If one side has written nothing else since two trees parted, the other side's tree
//! applies in full.

use super::ledger::differences;
use crate::{
    memdb::Tree,
    merge::paths::{find, guest_elsewhere, is_alike, is_volatile, listed},
    numbers::TreeVersion,
    wire::lineage::Lineage,
};

impl Lineage {
    /// Follows a change. A file that is saved with the content that it had is no work either: Proxmox VE does that at
    /// each boot.
    pub(super) fn note_work(&mut self, before: &Tree, after: &Tree) {
        for (old, new) in differences(before, after) {
            let paths = [(before, old), (after, new)].into_iter();
            for path in paths.filter_map(|(tree, entry)| tree.path_of(entry?.inode)) {
                let (old, new) = (find(before, &path), find(after, &path));
                let is_same = old.zip(new).is_some_and(|(old, new)| is_alike(old, new));
                self.idle_since.take_if(|_| !is_same && !is_volatile(&path));
            }
        }
    }

    /// [`Self::idle_since`], unless a repair may have lost entries.
    pub(super) fn idle(&self) -> Option<TreeVersion> {
        self.idle_since.filter(|_| self.repaired.is_none())
    }

    /// The version since which this `tree` has had no work, if the `other` one went on further from their common past
    /// before either had a lineage. `counted`: the version that it has reached so. `estimate`: see
    /// [`estimate_fork`](crate::merge::estimate_fork).
    ///
    /// Nothing records what C daemons have done. So the higher version decides, as it does if both trees start together,
    /// unless this one visibly has changes of its own.
    pub(super) fn idle_behind(
        &self,
        (tree, other): (&Tree, &Tree),
        counted: TreeVersion,
        estimate: TreeVersion,
    ) -> Option<TreeVersion> {
        let first = self.spans.first().map(|span| span.start);
        let since = self.idle().filter(|it| Some(*it) == first)?;
        let is_behind = (TreeVersion(1)..=since).contains(&estimate) && since < counted;
        (is_behind && !shows_work((tree, other), estimate, since)).then_some(since)
    }
}

/// Whether the entries of a `tree` up to the version `until` show that it has had work which the `other` one lacks: it has
/// a later version of a file or guest, or has changed or deleted one that both had.
pub(super) fn shows_work(
    (tree, other): (&Tree, &Tree),
    estimate: TreeVersion,
    until: TreeVersion,
) -> bool {
    listed(other, |_| true).any(|(path, theirs)| {
        let (own, moved) = (find(tree, &path), guest_elsewhere(tree, &path));
        let later = own.or_else(|| find(tree, &moved?));
        let is_later =
            later.is_some_and(|it| (theirs.changed().next()..=until).contains(&it.changed()));
        (theirs.changed() <= estimate || is_later)
            && !is_volatile(&path)
            && !own.is_some_and(|own| is_alike(own, theirs))
    })
}
