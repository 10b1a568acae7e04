//! Whether one tree continues another: it has all of its changes, and more. Such a tree takes the lead, since nothing
//! has to be merged then.

use super::{has_shown_offline, has_term};
use crate::{
    dcdb::lineage::{ledger::name_of, spans::Fork},
    wire::lineage::{Claim, OfflineKind},
};

/// The fork of two trees, if the lineages say that the tree of `claim` goes on from where the `earlier` one ends.
pub(super) fn fork_at_end(claim: &Claim, earlier: &Claim) -> Option<Fork> {
    let fork = claim
        .lineage
        .fork(claim.version, &earlier.lineage, earlier.version);
    fork.filter(|fork| claim.version > earlier.version && fork.version == earlier.version)
}

/// Whether the tree of `claim` may lead in place of the `earlier` one, which this `node` has.
pub(super) fn continues(claim: &Claim, earlier: &Claim, node: u32) -> bool {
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
    // A majority with a later term has dropped what was left open. And it has never had what was deleted in place.
    let may_inherit = own.term == theirs.term
        || has_shown_offline(claim) && departure.is_some_and(|it| !it.has_erased);
    has_term(claim)
        && own.cluster == theirs.cluster
        && own.offline.is_none_or(|it| it.kind >= OfflineKind::Forced)
        && may_inherit
        && fork_at_end(claim, earlier).is_some_and(is_same)
}
