//! A member can follow a session without storing its term: its disk is slow, or it is isolated or killed first. It would
//! then lose to a member that has the term and fewer changes.

use super::{Candidate, Election, has_term};
use crate::wire::lineage::{Claim, Offline, OfflineKind, Span, Trust};

/// Whether the tree of `claim` has gone through the session that established the term of the `other` one, but lacks that
/// term.
fn has_followed_term(claim: &Claim, other: &Claim) -> bool {
    let (own, theirs) = (&claim.lineage, &other.lineage);
    let session = theirs.spans.iter().find(|span| span.term == theirs.term);
    let is_recorded = has_term(claim) || own.term.is_none() && own.offline.is_some();
    let is_followed = |span: &Span| {
        // n1 has witnessed changes from version 20, follows the session from 30, and is forced at 35. Its lineage calls
        // all of them witnessed, so with the term, the forced ones would overrule what n2 has committed since 35.
        let is_stale = |it: Offline| it.kind == OfflineKind::Witnessed && it.base < span.start;
        own.spans.last() == Some(span)
            || own.spans.contains(span) && !own.offline.is_some_and(is_stale)
    };
    is_recorded && has_term(other) && own.term < theirs.term && session.is_some_and(is_followed)
}

impl Election {
    /// Credits each tree with the term that its member has missed, and another one has stored.
    pub(super) fn credit_terms(&mut self) {
        for at in 0..self.members.len() {
            let owes = |other: &&Claim| {
                self.claim(at)
                    .is_some_and(|it| has_followed_term(it, other))
            };
            let others = self.claims().map(|(_, other)| other).filter(owes);
            if let Some(term) = others.map(|other| other.lineage.term).max()
                && let Some((_, Candidate::Claim(claim))) = self.members.get_mut(at)
            {
                let lineage = &mut claim.lineage;
                (lineage.term, lineage.trust) = (term, Trust::Verified);
                // If it has not left that session, the offline changes before it have become ordinary ones.
                let last = lineage.spans.last().filter(|it| it.term == term);
                (lineage.offline).take_if(|it| last.is_some_and(|span| it.base < span.start));
            }
        }
    }
}
