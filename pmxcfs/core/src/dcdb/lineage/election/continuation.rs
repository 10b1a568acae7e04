//! Whether one tree continues another: it has all of its changes, and more. Such a tree takes the lead, since nothing
//! has to be merged then.
//!
//! A higher term does not mean newer files. Say `pmxcfs` is stopped on n1, and then on n2 and n3, which have begun a
//! term in between but changed nothing. n1 starts alone and makes forced changes. When n2 starts, it wins by its term.
//! But n1 has all of its changes and more, so n1 leads instead.

use super::{Candidate, Election, has_shown_offline, has_term};
use crate::{
    dcdb::lineage::{ledger::name_of, spans::Fork},
    wire::lineage::{Claim, OfflineKind},
};

/// The fork of two trees, if the lineages say that the tree of `claim` goes on from where the `earlier` one ends.
fn fork_at_end(claim: &Claim, earlier: &Claim) -> Option<Fork> {
    let fork = claim
        .lineage
        .fork(claim.version, &earlier.lineage, earlier.version);
    fork.filter(|fork| claim.version > earlier.version && fork.version == earlier.version)
}

/// Whether the tree of `claim` may lead in place of the `earlier` one, which this `node` has.
fn continues(claim: &Claim, earlier: &Claim, node: u32) -> bool {
    let (own, theirs) = (&claim.lineage, &earlier.lineage);
    let departure = claim.departure.as_ref();
    let is_reported = claim.has_report(node, theirs, earlier.version);
    // A dropout has other changes under the same versions, so equal versions are not enough.
    let is_same = |fork: Fork| {
        departure.is_some_and(|it| it.base == name_of(earlier.sum, earlier.version))
            || fork.is_at_start
            || is_reported
            || fork.is_offline && fork.disputed_after.is_none()
    };
    // n2 and n3 have begun a later term, and changed nothing. The tree of n1 must not revive a change for which no caller
    // was answered, as they have dropped it. Nor may it delete their guests in place: the merge lists that.
    let may_inherit = own.term == theirs.term
        || has_shown_offline(claim) && departure.is_some_and(|it| !it.has_erased);
    has_term(claim)
        && own.cluster == theirs.cluster
        && own.offline.is_none_or(|it| it.kind >= OfflineKind::Forced)
        && may_inherit
        && fork_at_end(claim, earlier).is_some_and(is_same)
}

impl Election {
    /// Lets a tree that continues the winner's lead in its place, with its term. A majority that is writable keeps the
    /// lead: it has not waited for the other tree, and its callers may be building on its own.
    pub(super) fn hand_over(&mut self) {
        while let Some((at, winner)) = self.winner.and_then(|at| Some((at, self.claim(at)?))) {
            // Only a running tree is defended against a legacy member's higher version.
            let is_defended = self.is_live(winner) && self.best_legacy().is_some();
            if !has_term(winner) || is_defended || self.has_writable_majority() {
                return;
            }
            let next = self.best_ranked(|it| continues(it, winner, self.node(at)));
            let (next, term) = (next.map(|(at, _)| at), winner.lineage.term);
            let Some((_, Candidate::Claim(claim))) = next.and_then(|at| self.members.get_mut(at))
            else {
                return;
            };
            claim.lineage.term = claim.lineage.term.max(term);
            self.winner = next;
            self.has_handed_over = true;
        }
    }
}
