//! Whether a tree has had work: changes of anything but status files and locks. The lineage records that. For the time
//! before it began, the entries are all there is to go by.

use bytes::Bytes;

use super::ledger::differences;
use crate::{
    memdb::{Tree, TreeEntry},
    merge::paths::{find, is_alike, is_volatile, listed},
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

    /// The version at which the lineage began, if the tree has had no work since.
    pub(super) fn idle_from_start(&self) -> Option<TreeVersion> {
        let first = self.spans.first()?;
        self.idle().filter(|since| *since == first.start)
    }

    /// The highest version that a tree can have if it shares no session with this one, which has that `version`, and is
    /// merely behind it. A C daemon may have followed the work of a majority, but no offline changes.
    pub(super) fn reach(&self, version: TreeVersion) -> TreeVersion {
        let base = self.offline.map(|offline| offline.base);
        self.idle_from_start().or(base).unwrap_or(version)
    }
}

/// Whether the first of two trees has a past in common with the other, and shows no work of its own up to the version `until`.
pub(super) fn is_merely_behind(
    trees: (&Tree, &Tree),
    estimate: TreeVersion,
    until: TreeVersion,
) -> bool {
    (TreeVersion(1)..=until).contains(&estimate) && !shows_work(trees, estimate, until)
}

/// Whether the entries of a `tree` up to the version `until` show that it has had work which the `other` one lacks. It has
/// changed or deleted a file that both had, or it has one of its own that is no older than one of the other's own.
pub(super) fn shows_work(
    (tree, other): (&Tree, &Tree),
    estimate: TreeVersion,
    until: TreeVersion,
) -> bool {
    let Some(first) = unshared(other, tree).min() else {
        return false;
    };
    first <= estimate || unshared(tree, other).any(|it| (first..=until).contains(&it))
}

/// The versions of the entries that the `other` tree lacks, or has with another content. Status files and locks are left
/// out.
fn unshared<'a>(tree: &'a Tree, other: &'a Tree) -> impl Iterator<Item = TreeVersion> + 'a {
    let is_unshared = |(path, own): &(Bytes, &TreeEntry)| {
        !is_volatile(path) && !find(other, path).is_some_and(|theirs| is_alike(own, theirs))
    };
    let entries = listed(tree, |_| true).filter(is_unshared);
    entries.map(|(_, entry)| entry.changed())
}
