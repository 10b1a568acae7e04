//! The check for nodes that are writable without a majority of the copies: they must have missed no change.

use pmxcfs::{layout::RECEIPTS, memdb::Tree};

use super::{Changes, Oracle, Verdict, each, pasts::Memory};

impl Oracle {
    /// Allows split-brain until all nodes meet again, because an administrator has forced quorum,
    /// overruled a wait or restored an image, or some daemon never waits.
    pub(crate) fn divides(&mut self) {
        self.is_divided = true;
    }

    /// A minority may begin without this change.
    pub(crate) fn passes_over(&mut self, change: usize) {
        self.passed_over |= 1 << change;
    }

    /// All nodes are in sync.
    pub(crate) fn unites(&mut self) {
        self.is_divided = false;
    }

    /// The subset of the `missed` changes that build on an offline change with which another node has stopped.
    /// If that node is merged first, the file has changed on both sides.
    fn follow_other_copies(&self, missed: Changes, tree: &Tree) -> Changes {
        let offline = self.all(|it| it.node.is_some()) & !self.pasts(self.committed);
        let has_merged = tree.find(RECEIPTS.as_bytes()).is_some();
        let by_merge = if has_merged { offline } else { missed };
        let had = Vec::from_iter(self.known.iter().map(|it| self.pasts(*it) & by_merge));
        let follows = |at: &usize| {
            let has_part = |it: &Changes| it & self.changes[*at].past != 0 && it >> at & 1 == 0;
            had.iter().any(has_part)
        };
        each(missed)
            .filter(follows)
            .fold(0, |set, at| set | 1 << at)
    }

    /// These nodes have agreed on a tree, but are read-only. An offline change that it lacks cannot be merged yet, and
    /// stays with the nodes that know it.
    pub(crate) fn postpones_merge(&mut self, peers: &[usize], tree: &Tree) {
        let offline = self.pasts(self.known_to(peers)) & !self.pasts(self.committed) & !self.legacy;
        let waiting = offline & !self.pasts(self.values_in(tree));
        for node in peers {
            self.floors[*node].changes &= !waiting;
        }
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
            let kept = self.pasts(self.values_in(tree));
            self.passed_over |= due & !kept;
            self.yielded |= self.follow_other_copies(self.passed_over & !kept, tree);
            return Ok(());
        }
        self.keeps(node, tree, due, "a minority has missed nothing")
    }
}
