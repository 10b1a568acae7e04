//! A term says nothing about a tree with another identity, or with none. Such trees meet after a start over, and after the
//! switch from C daemons. The higher version leads then, as it does among C daemons.

use super::{Candidate, Election, has_grown_from_blank, has_term};
use crate::wire::lineage::Claim;

impl Election {
    /// Whether the member `at` has lost its database and started over: the `old` tree lists its node, and its own does not
    /// list the node of that tree.
    fn has_started_over(&self, (at, own): (usize, &Claim), (other, old): (usize, &Claim)) -> bool {
        own.lineage.began_blank()
            && self.knows_as_another(old, at, own)
            && !own.lineage.nodes.contains(&self.node(other))
    }

    /// Whether the member `at` has lost its database, and has worked on without a majority. Its version then counts like
    /// that of any other start over. That needs old trees with a term: only their members merge all their files if they lose.
    pub(super) fn has_started_over_alone(&self, at: usize, claim: &Claim) -> bool {
        let can_lose = |(_, other): (usize, &Claim)| {
            other.is_blank || has_grown_from_blank(other) || has_term(other)
        };
        has_grown_from_blank(claim)
            && claim.lineage.idle_from_start().is_none()
            && self.is_known_as_another(at, claim)
            && self.best_legacy().is_none()
            && self.claims().all(can_lose)
            && self.has_single_old_tree()
    }

    /// Whether no node can have another tree with a term than the one that is here. Trees that lose to a start over are
    /// merged one by one, without their deletions. So an outdated one would bring back what a later one has deleted.
    fn has_single_old_tree(&self) -> bool {
        let mut old = self.claims().filter(|(_, claim)| has_term(claim));
        let are_alike = old
            .next()
            .is_some_and(|(first, _)| old.all(|(at, _)| self.have_same_tree(first, at)));
        are_alike && self.absent().is_empty()
    }

    /// Whether the best tree of an identity gives way to the `other` one in spite of its term.
    ///
    /// The other tree must be sound, and have a higher version, the same `corosync.conf`, and another identity or none.
    /// The first row that fits then decides:
    ///
    /// | the tree with the lower version | gives way |
    /// |---|---|
    /// | has started over | always |
    /// | is a serving majority's, or meets a tree that has been repaired | no |
    /// | meets a tree with a term | yes |
    /// | meets a tree without one, as after the switch from C daemons | only if it has had no work since its lineage began |
    fn gives_way(
        &self,
        best @ (at, own): (usize, &Claim),
        other @ (other_at, theirs): (usize, &Claim),
    ) -> bool {
        let is_rival = own.lineage.cluster != theirs.lineage.cluster
            && own.conf == theirs.conf
            && self.is_sound(other_at, theirs)
            // Such a tree is sound only against one with a term.
            && !has_grown_from_blank(theirs);
        if !is_rival || self.counted(theirs) <= own.version {
            return false;
        }
        if self.has_started_over(best, other) {
            return true;
        }
        if self.is_serving_majority(at) || theirs.lineage.repaired.is_some() {
            return false;
        }
        // A tree from before the switch must not undo the work that a majority has committed since.
        has_term(theirs) || own.lineage.idle_from_start().is_some()
    }

    /// Takes the terms from all trees of an identity that gives way.
    pub(super) fn revoke_terms(&mut self) {
        let gives_way = |&(_, claim): &(usize, &Claim)| {
            let best =
                self.best_ranked(|it| has_term(it) && it.lineage.cluster == claim.lineage.cluster);
            best.is_some_and(|best| self.claims().any(|other| self.gives_way(best, other)))
        };
        for at in Vec::from_iter(self.claims().filter(gives_way).map(|(at, _)| at)) {
            self.revoke_term(at);
        }
    }

    /// The member loses even if it is running, and merges what it has recorded.
    fn revoke_term(&mut self, at: usize) {
        if let Some((_, Candidate::Claim(claim))) = self.members.get_mut(at) {
            claim.lineage.term = None;
            claim.lineage.was_writable = true;
            claim.continuous_members.clear();
        }
    }
}
