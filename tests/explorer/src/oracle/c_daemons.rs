//! Judges trees that meet next to a C daemon. It takes the highest version whole, and merges nothing.
//!
//! | a change that C daemons would | must be |
//! |---|---|
//! | keep | in the tree. It may be listed instead if it has met a serving majority, or if it is an offline change of one of our nodes |
//! | drop | in the tree or listed, if a serving majority has it, or if it is such an offline change |

use pmxcfs::memdb::Tree;

use super::{Changes, Oracle, Verdict, each, set_of, violation};

impl Oracle {
    /// What our nodes in this group have acknowledged or shown without a majority.
    fn offline_changes(&self, group: &[usize]) -> Changes {
        let ours = set_of(group) & !self.c_daemons;
        let known = self.known_to(&Vec::from_iter(each(ours.into())));
        self.pasts(known) & !self.pasts(self.committed | self.forgotten) & !self.legacy
    }

    /// What only C daemons on other nodes have shown, while the caller still waits. They do not wait for a commit.
    pub(super) fn shown_early(&self, node: usize) -> Changes {
        let is_other_c = |it: &usize| self.c_daemons >> it & 1 == 1 && *it != node;
        let (theirs, ours): (Vec<_>, Vec<_>) = (0..self.known.len()).partition(is_other_c);
        self.known_to(&theirs) & !self.known_to(&ours) & !self.acknowledged
    }

    /// Notes which changes may give way when the trees of this group meet.
    pub(super) fn weighs_c_daemons(&mut self, group: &[usize]) {
        if self.c_daemons & set_of(group) == 0 {
            return;
        }
        let met = self.pasts(self.known_to(group)) | self.committed;
        let (floor, offline) = (self.floor_of(group), self.offline_changes(group));
        let mut served = 0;
        if self.serving & set_of(group) & !self.c_daemons != 0 {
            served = self.served();
            self.outranked |= floor & !served;
        }
        self.outranked |= offline;
        self.void |= met & !floor & !offline & !served;
    }

    /// Checks that what C daemons would have kept is in the tree, and not merely listed, if nothing else decides.
    pub(super) fn keeps_floor_next_to_c(
        &self,
        node: usize,
        tree: &Tree,
        group: &[usize],
    ) -> Verdict {
        if self.c_daemons & set_of(group) == 0 {
            return Ok(());
        }
        let excused = self.outranked | self.yielded | self.void;
        let work = self.all(|it| it.node.is_some() && !it.object.is_volatile());
        let due = self.floors[node].changes & work & !excused & !self.pasts(self.values_in(tree));
        match each(due).next() {
            Some(at) => violation(
                "the highest version is in the tree",
                node,
                format!("lacks {:?}", self.changes[at].value),
            ),
            None => Ok(()),
        }
    }
}
