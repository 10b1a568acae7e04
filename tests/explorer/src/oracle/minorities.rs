//! Judges the nodes that are writable without a majority of the copies: they must have missed nothing.

use pmxcfs::memdb::Tree;

use super::{Oracle, Verdict, pasts::Memory};

impl Oracle {
    /// Until all nodes meet again, a side may work without the changes of another: an administrator has forced quorum,
    /// overruled a wait or restored an image, or some daemon never waits.
    pub(crate) fn divides(&mut self) {
        self.is_divided = true;
    }

    /// All nodes are in sync.
    pub(crate) fn unites(&mut self) {
        self.is_divided = false;
    }

    /// Checks a tree that a node shows with write bits, in a group of these `members`.
    pub(crate) fn has_missed_nothing(
        &mut self,
        node: usize,
        tree: &Tree,
        members: &[usize],
    ) -> Verdict {
        let known = self.known.iter().fold(0, |all, it| all | it);
        let due = self.acknowledged & known & !(self.local | self.legacy | self.passed_over);
        // No daemon of a majority that has lost all its databases can tell that from a first start.
        let is_lost = |node: &usize| self.memories[*node] == Memory::Lost;
        let lost = members.iter().copied().filter(is_lost);
        if self.is_divided || self.is_majority(members) || self.shape.is_majority(lost) {
            self.passed_over |= due & !self.pasts(self.values_in(tree));
            return Ok(());
        }
        self.keeps(node, tree, due, "a minority has missed nothing")
    }
}
