//! Which differences between two trees the lineages do not explain. They become conflicts, in every case of a return.

use std::ops::RangeInclusive;

use super::{Leader, LocalTree};
use crate::{
    dcdb::lineage::{idle::shows_work, spans::Fork},
    memdb::Tree,
    merge::{Uncertainty, Unrecorded},
    numbers::{TreeVersion, capped, non_zero},
    wire::lineage::{Lineage, Span, Trust},
};

/// The doubt that repairs, other programs and lost disks leave. `fork` is `None` if the lineages show none.
pub(super) fn doubt(
    own: LocalTree<'_>,
    new: &Tree,
    theirs: Option<&Lineage>,
    fork: Option<Fork>,
    (earliest, estimate): (TreeVersion, TreeVersion),
) -> Uncertainty {
    let repaired = theirs.and_then(|it| it.repaired);
    let last_repair = repaired.max(own.lineage.repaired).unwrap_or_default();
    let is_settled = |fork: &Fork| fork.version > last_repair;
    if let (Trust::Verified, Some(fork)) = (own.lineage.trust, fork.filter(is_settled)) {
        // The leader lacks a term of this tree. Either nothing was committed in it, or its disks were lost.
        let is_open = fork.has_later_term && own.maybe_confirmed > fork.version;
        return Uncertainty {
            above: is_open.then_some(fork.version),
            ..Uncertainty::NONE
        };
    }
    let common = fork
        .map_or(TreeVersion::ZERO, |it| it.version)
        .max(estimate);
    if common == TreeVersion::ZERO {
        // These trees never had a common base.
        return Uncertainty::NONE;
    }
    let is_cluster_damaged = Some(common) <= repaired;
    let is_own_damaged = Some(common) <= own.lineage.repaired;
    let is_unrecorded = fork.is_none()
        && match own.lineage.trust {
            Trust::Unverified { .. } => true,
            Trust::Verified => theirs.is_some_and(|it| it.cluster != own.lineage.cluster),
            Trust::Repaired { .. } => false,
        };
    let has_worked = is_unrecorded && is_not_behind(own, new, theirs, estimate);
    let is_uncertain = match own.lineage.trust {
        // A repair forgets which changes were offline.
        Trust::Repaired { .. } => true,
        // The lineages have nothing in common after a repair, an upgrade, or the loss of a majority's disks.
        Trust::Verified => {
            let has_other_past = |it: &Lineage| {
                let is_other = |first: &Span| {
                    first.start < own.committed.max(own.maybe_confirmed)
                        || first.has_term_up_to(own.lineage.term)
                };
                it.term.is_none()
                    || it.spans.first().is_some_and(is_other)
                    || has_other_changes(own.tree, new, common.next()..=own.committed)
            };
            let is_overruled = own.lineage.term.is_some() && theirs.is_some_and(has_other_past);
            fork.is_none() && (is_overruled || has_worked || is_cluster_damaged || is_own_damaged)
        }
        // A higher version suggests changes that the leader lacks, and some entries prove them.
        Trust::Unverified { .. } => own.tree.version() > new.version() || has_worked,
    };
    let unrecorded = |theirs: &Lineage| {
        let start = theirs.start(new.version());
        Unrecorded {
            start,
            has_worked,
            is_preferred: estimate <= start && start < own.tree.version(),
        }
    };
    Uncertainty {
        above: is_uncertain.then_some(earliest),
        is_cluster_damaged,
        is_own_damaged,
        unrecorded: theirs.filter(|_| is_unrecorded).map(unrecorded),
        ..Uncertainty::NONE
    }
}

/// Whether a tree that shares no session with the leader's has had changes before its lineage began that the leader lacks.
fn is_not_behind(
    own: LocalTree<'_>,
    new: &Tree,
    theirs: Option<&Lineage>,
    estimate: TreeVersion,
) -> bool {
    // Changes of local mode are known by their writer, and merged.
    let reached = own.lineage.start(own.maybe_confirmed);
    if theirs.is_some_and(|it| reached > it.reach(new.version())) {
        return true;
    }
    let mut entries = own.tree.entries().values();
    entries.all(|it| it.writer != 0 || it.changed() <= estimate)
        && own.tree.root().writer != 0
        && shows_work(
            (own.tree, new),
            estimate,
            own.lineage.start(own.tree.version()),
        )
}

/// Whether the entries of `new` show that it had other changes than `own` in `versions`. The range must lie above the
/// versions of all common entries.
fn has_other_changes(own: &Tree, new: &Tree, versions: RangeInclusive<TreeVersion>) -> bool {
    new.entries().values().any(|entry| {
        let is_unknown = versions.contains(&entry.created()) && own.get(entry.inode).is_none();
        is_unknown || versions.contains(&entry.changed())
    })
}

/// Widens `doubt` for the case that one of the two nodes has dropped out of the ring. Their uncommitted changes may
/// then differ although session and version are the same. `estimate`: see
/// [`estimate_fork`](crate::merge::estimate_fork).
pub(super) fn doubt_dropout(
    doubt: &mut Uncertainty,
    own: LocalTree<'_>,
    leader: &Leader,
    fork: Fork,
    estimate: TreeVersion,
) {
    let (lineage, version) = (own.lineage, own.tree.version());
    let base = lineage.offline.map_or(version, |offline| offline.base);
    let proven = own.proven.filter(|it| *it < base);
    let last_online = lineage.last_online(version);
    let agreed = fork.disputed_after.or(proven).unwrap_or(base);
    doubt.unproven = Some((agreed, last_online));
    let claimed = leader.claim.as_ref().and_then(|it| it.proven);
    let theirs = fork.other_unproven_after.or(claimed);
    let not_before_estimate = |start: TreeVersion| start.max(estimate);
    // After these versions, the leader may lack changes that callers were told of.
    let starts = [
        // n3 applied versions 41 and 42 as it lost its connection, was forced, and then answered their callers.
        Some(base).filter(|base| {
            !fork.is_at_start && (base.next()..=last_online).contains(&fork.version)
        }),
        // The same, but n3 was forced together with n4, which may have answered them.
        fork.disputed_after,
        // n3 has begun a later term since, which proves its tree only to those who took part. The leader has not.
        fork.unproven_after
            .filter(|_| fork.version < version)
            .map(not_before_estimate),
        // The leader is the dropout.
        theirs
            .and_then(non_zero)
            .filter(|it| *it < fork.version && Some(*it) < own.proven)
            .map(not_before_estimate),
    ];
    if let Some(common) = starts.into_iter().flatten().min() {
        (doubt.above, doubt.shared) = (Some(capped(common, doubt.above)), Some(common));
        doubt.unproven = Some((agreed.min(common), version));
        doubt.renumbered = Some(fork.other_end);
    }
    // This member may never have had the leader's unproven changes, so it must not overwrite them.
    let unproven = fork.other_unproven_after.map(not_before_estimate);
    if let Some(after) = unproven.filter(|it| *it < fork.version) {
        doubt.shared = Some(capped(after, doubt.shared));
    }
}
