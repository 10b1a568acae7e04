//! The inode numbers that `stat` shows.
//!
//! A program that keeps a file open, such as nginx or `tail -F`, compares the number that it saw at the open with that of
//! the name. So when a descriptor is left behind with old content, or broken by a restart, the entry gets a number that nothing has had. It keeps
//! that while it is in the tree, since a way back would look like one more change. A temporary file has such a
//! number too, since it has no inode in the tree yet, and keeps it when it is renamed (`save`).
//!
//! All other entries show [`ino_of`]: `cp` and editors refuse a file whose number changes while they open it, and
//! `pmxcfs lock` and `pmxcfs rollout` take the number of a directory or a new file for the version that has created it.

use std::collections::{BTreeMap, VecDeque};

use pmxcfs_client::clock;
use pmxcfs_core::memdb::{Inode, Tree};

use super::ino_of;

/// New numbers start here: far above the versions of any tree, and low enough to be exact as floating-point numbers.
const FIRST_NEW: u64 = 1 << 52;

/// How many numbers are remembered for an inode. More than one, since the kernel discards an answer that crosses a change.
const ANSWERED_MAX: usize = 8;

/// The numbers of the entries.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    renewed: BTreeMap<Inode, u64>,
    last: u64,
}

impl Numbers {
    pub(super) fn of(&self, inode: Inode) -> u64 {
        self.renewed.get(&inode).copied().unwrap_or(ino_of(inode))
    }

    /// A number that nothing has had. It counts the time since the boot, so no earlier daemon has used it either.
    pub(super) fn fresh(&mut self) -> u64 {
        let micros = u64::try_from(clock::since_boot().as_micros()).unwrap_or_default();
        self.last = (FIRST_NEW + micros).max(self.last + 1);
        self.last
    }

    /// Gives an entry a new number.
    pub(super) fn renew(&mut self, inode: Inode) {
        let number = self.fresh();
        self.renewed.insert(inode, number);
    }

    /// Gives an entry the number of another, which it replaces.
    pub(super) fn pass_on(&mut self, old: Inode, new: Inode) {
        let number = self.renewed.remove(&old).unwrap_or(ino_of(old));
        self.renewed.insert(new, number);
    }

    pub(super) fn remove(&mut self, inode: Inode) {
        self.renewed.remove(&inode);
    }

    /// Forgets the entries that a tree lacks.
    pub(super) fn retain(&mut self, tree: &Tree) {
        self.renewed.retain(|inode, _| tree.get(*inode).is_some());
    }
}

/// The last numbers with which one inode was answered. `/proc` shows the one that the kernel has stored.
#[derive(Debug, Default)]
pub(super) struct Answered(VecDeque<u64>);

impl Answered {
    pub(super) fn note(&mut self, number: u64) {
        if !self.0.contains(&number) {
            self.0.truncate(ANSWERED_MAX - 1);
            self.0.push_front(number);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        self.0.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_numbers_are_distinct_and_end_with_their_entries() {
        let (mut numbers, inode) = (Numbers::default(), Inode(7));
        for _ in 0..1000 {
            let before = numbers.of(inode);
            numbers.renew(inode);
            assert!((before + 1..1 << 53).contains(&numbers.of(inode)));
        }
        assert_eq!(numbers.of(Inode(8)), 9);
        numbers.retain(&Tree::new());
        assert_eq!(numbers.of(inode), 8);
    }
}
