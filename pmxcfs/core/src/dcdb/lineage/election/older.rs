//! The special cases of releases 0.1.1 to 0.1.3. They apply while such a member takes part, since all must decide alike.

use super::{Election, Tier, continuation::fork_at_end, fork_of, has_shown_offline, has_term};
use crate::{
    dcdb::release::Feature,
    wire::lineage::{Claim, OfflineKind},
};

impl Election {
    /// Whether a member of release 0.1.3 waits for a daemon that has died, and no node goes on without that one.
    pub(in crate::dcdb) fn is_adjourned(&self) -> bool {
        let activities = || self.claims().filter_map(|(_, claim)| claim.activity);
        activities().any(|it| it.is_adjourning)
            && self.oldest.knows(Feature::Adjournment)
            && self.best_legacy().is_none()
            && activities().all(|it| it.is_adjourning || !it.is_serving)
            && !self.has_serving_majority()
    }
}

/// Whether the member with `claim` promised the term of the `other` tree, but made forced changes before it learned
/// that the term was established. The `other` tree must have no offline changes, or share its first ones with `claim`
/// from a degraded session.
pub(super) fn has_missed_term(claim: &Claim, other: &Claim) -> bool {
    let (own, theirs) = (&claim.lineage, &other.lineage);
    let Some(offline) = own.offline.filter(|it| it.kind == OfflineKind::Forced) else {
        return false;
    };
    let span = theirs.spans.iter().find(|span| span.term >= theirs.term);
    let start = span.map_or(other.version, |span| span.start);
    let fork = fork_of(claim, other);
    (has_term(claim) || own.term.is_none())
        && has_term(other)
        && theirs.offline.is_none_or(|it| fork > Some(it.base))
        && own.term < theirs.term
        && theirs.term <= own.promised
        && fork >= Some(start.max(offline.base))
}

/// The tier that release 0.1.2 gives a tree with offline changes. In place of a handover, it has two exceptions within a
/// term.
pub(super) fn tier_in_0_1_2<'a>(
    claim: &Claim,
    tier: Tier,
    mut others: impl Iterator<Item = &'a Claim> + Clone,
) -> Tier {
    let fork = |later: &Claim, earlier: &Claim| {
        fork_at_end(later, earlier).filter(|_| later.lineage.term == earlier.lineage.term)
    };
    let has_established = |other: &Claim| {
        has_term(other)
            && other.lineage.offline.is_none()
            && fork(other, claim).is_some_and(|it| it.is_at_start && !it.is_offline)
    };
    let is_extended = |other: &Claim| {
        has_shown_offline(other)
            && fork(claim, other).is_some_and(|it| it.is_offline && it.disputed_after.is_none())
    };
    match tier {
        _ if others.clone().any(has_established) => Tier::Plain,
        Tier::MaybeShown if others.any(is_extended) => Tier::Forced,
        tier => tier,
    }
}
