//! Decides what becomes of a member's own tree when it takes over the leader's.

use std::ops::RangeInclusive;

use super::{
    ledger::{name_of, sum_of},
    spans::Fork,
};
use crate::{
    confwatch::TREE_NAME,
    dcdb::release::Release,
    memdb::Tree,
    merge::{Caution, Scope, Stretch, Uncertainty, earliest_fork, estimate_fork},
    numbers::{SessionId, TreeVersion, capped, non_zero},
    wire::lineage::{Claim, Lineage, OfflineKind, Span, Trust},
};

/// What a member knows about the tree that it takes over.
#[derive(Clone, Debug, Default)]
pub(in crate::dcdb) struct Leader {
    /// The claim for that tree; `None` if only legacy members have the tree.
    pub(in crate::dcdb) claim: Option<Claim>,
    /// Whether the tree is that of a running majority.
    pub(in crate::dcdb) is_live: bool,
    /// Whether some member with that tree has stayed in the group since the tree was a majority's, even if the rest of
    /// that majority has left.
    pub(in crate::dcdb) has_stayed: bool,
    /// Whether a legacy member overrules the running majority to which this member belongs.
    pub(in crate::dcdb) is_takeover: bool,
    /// How many members give up the same tree, and merge before this one.
    pub(in crate::dcdb) earlier_mergers: usize,
    /// The oldest release among the members that make claims.
    pub(in crate::dcdb) oldest: Release,
    /// Whether this member's tree was being served until now, and the leader's was not.
    pub(in crate::dcdb) has_older_status: bool,
    /// The nodes in the session.
    pub(in crate::dcdb) members: Vec<u32>,
}

impl Leader {
    pub(super) fn lineage(&self) -> Option<&Lineage> {
        self.claim.as_ref().map(|claim| &claim.lineage)
    }
}

/// The tree that a member gives up.
#[derive(Clone, Copy, Debug)]
pub(in crate::dcdb) struct LocalTree<'a> {
    pub(in crate::dcdb) tree: &'a Tree,
    pub(in crate::dcdb) lineage: &'a Lineage,
    /// The changes up to this version are known to be committed.
    pub(in crate::dcdb) committed: TreeVersion,
    /// No caller was told of a later change.
    pub(in crate::dcdb) maybe_confirmed: TreeVersion,
    /// The changes up to this version are known to be in the order of the ring, if that is recorded.
    pub(in crate::dcdb) proven: Option<TreeVersion>,
}

/// See [`plan`].
#[derive(Debug)]
pub(in crate::dcdb) struct MergePlan {
    /// The fork, and which of the changes after it are merged.
    pub(in crate::dcdb) merge: Option<(TreeVersion, Scope)>,
    /// See [`estimate_fork`].
    pub(in crate::dcdb) estimate: TreeVersion,
    /// Which other differences become conflicts.
    pub(in crate::dcdb) doubt: Uncertainty,
    /// The sessions that made the changes to merge.
    pub(in crate::dcdb) sessions: Vec<Stretch>,
    /// Why only some of those changes can be applied.
    pub(in crate::dcdb) caution: Option<Caution>,
    /// The new tree is known to have all changes of the old one up to this version.
    pub(in crate::dcdb) kept: TreeVersion,
    /// Whether the new tree has left their last common session at the version of the old one.
    pub(in crate::dcdb) ends_alike: bool,
    /// Whether the lineages show that every change which a caller may know of is kept.
    is_lossless: bool,
    /// Whether the lineages show that the old tree has, or may have, changes that the new one lacks.
    is_ahead: bool,
}

/// How a member's tree relates to the leader's.
#[derive(Clone, Copy, Debug)]
enum Case {
    /// It is that of a running majority, which a legacy member overrules.
    Overruled,
    /// It has nothing after the fork that a caller was told of.
    Behind,
    /// It has offline changes after the fork, or committed ones that the others lost with their disks.
    Ahead(Fork),
    /// The leader has offline changes, and lacks changes that may or may not have been committed.
    LeftOpen(Fork),
    /// The other nodes have lost their databases, and started over.
    Recreated,
    /// It has offline changes after this version, and no known past in common with the leader's.
    OfflineAfter(TreeVersion),
    Repaired {
        until: TreeVersion,
    },
    Unverified {
        until: TreeVersion,
    },
}

/// Whether the other nodes have lost their databases, and started over.
fn is_recreated(own: &Lineage, theirs: Option<&Lineage>) -> bool {
    own.term.is_some() && theirs.is_some_and(|it| it.cluster.is_some() && it.cluster != own.cluster)
}

fn classify(own: LocalTree<'_>, leader: &Leader, fork: Option<Fork>) -> Case {
    let (lineage, theirs) = (own.lineage, leader.lineage());
    let offline = lineage
        .offline
        .filter(|it| it.kind > OfflineKind::Tentative);
    let is_forced = |theirs: &Lineage| {
        let kind = theirs.offline.map(|offline| offline.kind);
        theirs.term == lineage.term && kind >= Some(OfflineKind::Forced)
    };
    match (lineage.trust, offline, fork) {
        _ if leader.is_takeover => Case::Overruled,
        (Trust::Verified, Some(_), Some(fork)) => Case::Ahead(fork),
        (Trust::Unverified { .. }, Some(offline), Some(fork)) if fork.version >= offline.base => {
            Case::Ahead(fork)
        }
        (Trust::Verified, None, Some(fork)) => {
            // A majority that reuses a term has lost its databases. Any other majority would have kept every change
            // whose caller was answered.
            let has_forgotten = fork
                .next_term
                .is_some_and(|term| Some(term) <= lineage.term);
            let may_be_answered = own.maybe_confirmed > fork.version;
            if own.committed > fork.version || (may_be_answered && has_forgotten) {
                Case::Ahead(fork)
            } else if may_be_answered && theirs.is_some_and(is_forced) {
                Case::LeftOpen(fork)
            } else {
                Case::Behind
            }
        }
        (Trust::Verified, _, None) if is_recreated(lineage, theirs) => Case::Recreated,
        (_, Some(offline), _) => Case::OfflineAfter(offline.base),
        (Trust::Verified, None, None) => Case::Behind,
        (Trust::Repaired { until }, ..) => Case::Repaired { until },
        (Trust::Unverified { until }, ..) => Case::Unverified { until },
    }
}

/// Compares a member's tree with the leader's.
pub(in crate::dcdb) fn plan(old: LocalTree<'_>, new: &Tree, leader: &Leader) -> MergePlan {
    let (own, lineage, theirs) = (old.tree, old.lineage, leader.lineage());
    let version = own.version();
    let known = theirs.and_then(|theirs| lineage.fork(version, theirs, new.version()));
    let kept = known.map_or(TreeVersion::ZERO, |fork| fork.version);
    let (estimate, earliest) = (estimate_fork(own, new), earliest_fork(own, new).max(kept));
    // Without a common entry, these are two trees that never had a common base.
    let is_related = |fork| fork > TreeVersion::ZERO || is_recreated(lineage, theirs);
    let case = classify(old, leader, known);
    let merge = match case {
        Case::Overruled => Some((estimate, Scope::Takeover)),
        Case::Behind => None,
        Case::Ahead(fork) | Case::LeftOpen(fork) => Some((fork.version, Scope::All)),
        Case::Recreated => Some((estimate, Scope::Unverified { until: version })),
        Case::OfflineAfter(base) => {
            // Of the changes up to the base, the leader cannot have more than its version.
            let fork = base.min(new.version());
            // The others may have started over before this member had a term.
            let conf = |tree: &Tree| tree.file(TREE_NAME.as_bytes());
            let is_member =
                lineage.cluster.is_some() || conf(own).is_some() && conf(own) == conf(new);
            (is_related(estimate) || is_member)
                .then_some((fork, Scope::Unverified { until: version }))
        }
        Case::Repaired { until } => {
            // A cluster that has started over has had none of these changes, however far it has come.
            let is_behind =
                (leader.is_live || new.version() >= until) && !is_recreated(lineage, theirs);
            let fork = kept.max(estimate);
            let fork = match known.is_none() && is_behind {
                true => before_local_changes(own, fork, until),
                false => fork,
            };
            is_related(fork).then_some((fork, Scope::Repaired { until }))
        }
        Case::Unverified { until } => {
            let fork = kept.max(estimate);
            let until = if known.is_some() {
                until
            } else {
                TreeVersion::ZERO
            };
            is_related(fork).then_some((fork, Scope::Unverified { until }))
        }
    };
    let is_verified = lineage.trust == Trust::Verified;
    let mut doubt = doubt(old, new, theirs, known, (earliest, estimate));
    let nothing =
        (doubt != Uncertainty::NONE).then_some((version, Scope::Unverified { until: version }));
    if let Some(fork) = known {
        doubt_dropout(&mut doubt, old, leader, fork, estimate);
    }
    // Both trees may have gone on from an earlier version than the fork that is assumed.
    doubt.shared = Some(capped(earliest, doubt.shared));
    MergePlan {
        is_lossless: is_verified
            && known.is_some()
            && merge.is_none()
            && !doubt.is_cluster_damaged
            && old.maybe_confirmed.min(version) <= kept,
        is_ahead: is_verified && (merge.is_some() || known.is_some()),
        merge: merge.or(nothing),
        estimate,
        doubt,
        sessions: sessions(old, case, merge),
        caution: caution(case, lineage.last_online(version), leader, estimate),
        kept,
        ends_alike: known.is_some_and(|fork| fork.other_end == version),
    }
}

/// Whether `new` has no entry that contradicts `old`. A dropout has other changes under the same versions.
pub(super) fn builds_on(new: &Tree, old: &Tree) -> bool {
    let mut entries = new.entries().values();
    entries.all(|entry| entry.changed() > old.version() || old.get(entry.inode) == Some(entry))
}

/// Which changes the cluster may have had and undone. `estimate`: see [`estimate_fork`].
fn caution(
    case: Case,
    last_online: TreeVersion,
    leader: &Leader,
    estimate: TreeVersion,
) -> Option<Caution> {
    let may_be_dropout = |fork: Fork| {
        let proven = leader.claim.as_ref().filter(|_| fork.next_term.is_none());
        estimate < fork.version && proven.and_then(|it| it.proven) < Some(fork.version)
    };
    let mut new_after = None;
    let (until, reason) = match case {
        Case::LeftOpen(_) => (
            None,
            "the node went down before it knew whether this change was committed",
        ),
        Case::Ahead(fork) if fork.is_forgotten => (
            None,
            "the node was away for too long to know whether the cluster has had this change",
        ),
        // This member's base is older than the fork, so it does not show which paths existed at the fork.
        Case::Ahead(fork) if fork.version > last_online && fork.has_other_gone_on => {
            new_after = Some(fork.session_end);
            (
                None,
                "it may replace a file that the node had in common with the cluster, which has deleted it",
            )
        }
        // A dropout has missed changes, so it has the later ones under lower versions than the cluster.
        Case::Ahead(fork) if may_be_dropout(fork) => (
            Some(fork.session_end),
            "the cluster may have had this change as the node lost its connection, and undone it",
        ),
        _ => return None,
    };
    Some(Caution {
        until,
        new_after,
        reason,
    })
}

/// The sessions and versions that identify the changes to merge, for the receipt.
fn sessions(own: LocalTree<'_>, case: Case, merge: Option<(TreeVersion, Scope)>) -> Vec<Stretch> {
    let version = own.tree.version();
    let after = |fork| own.lineage.stretches(fork, version);
    let (estimate, scope) = merge.unzip();
    let estimate = estimate.unwrap_or(version);
    let until = match scope {
        Some(Scope::Repaired { until } | Scope::Unverified { until }) => until,
        _ => TreeVersion::ZERO,
    };
    // Changes without a known session are identified by the digest of the whole tree, so only an identical copy of the
    // tree is recognized as merged.
    let whole = || {
        let name = name_of(sum_of(own.tree), version) ^ until.0.rotate_left(32);
        Stretch::new(SessionId(name), version)
    };
    let mut named = match case {
        Case::Overruled => Vec::new(),
        Case::Ahead(fork) | Case::LeftOpen(fork) => after(fork.version),
        Case::OfflineAfter(base) if !after(base).is_empty() => after(base),
        Case::Recreated if !after(estimate).is_empty() => after(estimate),
        _ => vec![whole()],
    };
    // Unproven changes are told apart by the session that follows them, if there is one.
    if named.last().is_some_and(|last| last.proven < last.end) {
        named.push(whole());
    }
    named
}

/// Which differences between the trees the lineages do not explain. `fork` is `None` if the lineages show none.
fn doubt(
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
            fork.is_none() && (is_overruled || is_cluster_damaged || is_own_damaged)
        }
        // A higher version suggests changes that the leader lacks.
        Trust::Unverified { .. } => own.tree.version() > new.version(),
    };
    Uncertainty {
        above: is_uncertain.then_some(earliest),
        is_cluster_damaged,
        is_own_damaged,
        ..Uncertainty::NONE
    }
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
/// then differ although session and version are the same. `estimate`: see [`estimate_fork`].
fn doubt_dropout(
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
        // A minority has answered what the session before it left open.
        Some(base).filter(|base| {
            !fork.is_at_start && (base.next()..=last_online).contains(&fork.version)
        }),
        // Another member of a minority may have answered changes that are not proven.
        fork.disputed_after,
        // A new term proves the tree with which it begins, but the leader has not taken part in this
        // member's later term.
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

/// The version between `fork` and `until` after which only local mode has changed the tree. No other tree can have
/// those later changes, however high its version.
fn before_local_changes(own: &Tree, fork: TreeVersion, until: TreeVersion) -> TreeVersion {
    let entries = own.entries().values();
    let ordered = entries.filter(|it| it.changed() <= until && it.writer != 0);
    ordered.map(|it| it.changed()).fold(fork, TreeVersion::max)
}

impl MergePlan {
    const DOUBTFUL: &str = "this node's tree may hold changes that the cluster does not have; the \
        cluster's tree replaces it, a copy of the old database is kept in the backup directory";

    /// The plan for a tree of this version if the leader's tree has all of its changes.
    pub(super) fn nothing(version: TreeVersion) -> Self {
        Self {
            merge: None,
            estimate: version,
            doubt: Uncertainty::NONE,
            sessions: Vec::new(),
            caution: None,
            kept: version,
            ends_alike: false,
            is_lossless: true,
            is_ahead: false,
        }
    }

    pub(in crate::dcdb) fn merging(count: usize) -> String {
        format!(
            "this node has {count} changes that the cluster does not have; they are merged as soon \
             as it has quorum, and a copy of its database is kept in the backup directory"
        )
    }

    /// The warning with which a copy of the old tree is kept, if it is. `is_doubtful`: whether the
    /// trees themselves suggest a loss. `merged`: how many changes were set aside.
    pub(in crate::dcdb) fn warning(&self, is_doubtful: bool, merged: usize) -> Option<String> {
        if merged > 0 {
            return Some(Self::merging(merged));
        }
        let may_lose = !self.is_lossless && (is_doubtful || self.is_ahead);
        may_lose.then(|| Self::DOUBTFUL.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        numbers::Term,
        test_support::{apply_all, mkdir, new_file, stamp},
        wire::lineage::Offline,
    };

    fn tree(paths: &[&'static str]) -> Tree {
        let mut tree = Tree::new();
        for path in paths {
            tree.apply(&mkdir(path), stamp(1, 1));
        }
        tree
    }

    fn lineage(session: u64, start: TreeVersion, term: u64) -> Lineage {
        let term = Term::new(term);
        Lineage {
            term,
            spans: vec![Span {
                session: SessionId(session),
                start,
                term,
            }],
            ..Lineage::default()
        }
    }

    /// A majority was restored from images that precede all sessions of this node.
    #[test]
    fn stored_change_that_no_common_session_explains_is_doubted() {
        let (old, new) = (tree(&["common", "own"]), tree(&["common", "theirs"]));
        let common = old.version().previous();
        let own = LocalTree {
            tree: &old,
            lineage: &lineage(1, common, 3),
            committed: TreeVersion::ZERO,
            maybe_confirmed: common.next(),
            proven: None,
        };
        for (start, term, above) in [
            (common, 4, Some(common)),
            (common.next(), 3, Some(common)),
            (common.next(), 4, None),
        ] {
            let mut leader = Leader::default();
            leader.claim.get_or_insert_default().lineage = lineage(2, start, term);
            assert_eq!(
                plan(own, &new, &leader).doubt.above,
                above,
                "{start} {term}"
            );
        }
    }

    /// A write succeeds only on the dropout, which has missed the deletion of that file. The versions agree again.
    #[test]
    fn identical_entry_does_not_hide_an_earlier_change_that_was_answered() {
        let (old, new) = (
            tree(&["common", "own", "same"]),
            tree(&["common", "missed", "same"]),
        );
        let base = new.version().previous().previous();
        let mut forced = lineage(1, TreeVersion::ZERO, 1);
        let kind = OfflineKind::Forced;
        forced.offline = Some(Offline { kind, base });
        let own = LocalTree {
            tree: &old,
            lineage: &forced,
            committed: base.next().next(),
            maybe_confirmed: base.next().next(),
            proven: Some(base),
        };
        let mut leader = Leader::default();
        leader.claim.get_or_insert_default().lineage = lineage(1, TreeVersion::ZERO, 1);
        assert_eq!(plan(own, &new, &leader).doubt.above, Some(base));
    }

    /// The node has never been in a majority, and its tree shares no entry with the leader's.
    #[test]
    fn offline_changes_are_merged_only_into_the_nodes_own_cluster() {
        let with_conf = |first: &[&'static str], text| {
            let mut tree = tree(first);
            apply_all(&mut tree, stamp(1, 1), &new_file(TREE_NAME, text));
            tree
        };
        let old = with_conf(&["own"], "ours");
        for (cluster, conf, is_merged) in [
            (None, "ours", true),
            (Some(7), "other", true),
            (None, "other", false),
        ] {
            let (kind, base) = (OfflineKind::Forced, TreeVersion(1));
            let own = LocalTree {
                tree: &old,
                lineage: &Lineage {
                    cluster,
                    trust: Trust::Unverified {
                        until: TreeVersion::ZERO,
                    },
                    offline: Some(Offline { kind, base }),
                    ..lineage(1, base, 0)
                },
                committed: old.version(),
                maybe_confirmed: old.version(),
                proven: None,
            };
            let mut leader = Leader::default();
            leader.claim.get_or_insert_default().lineage = lineage(2, TreeVersion::ZERO, 1);
            let merge = plan(own, &with_conf(&[], conf), &leader).merge;
            assert_eq!(merge.is_some(), is_merged, "{cluster:?} {conf}");
        }
    }

    /// The node dropped out of session 1, and then began a term of which the cluster knows nothing.
    #[test]
    fn term_that_the_cluster_lacks_proves_nothing() {
        let (old, new) = (
            tree(&["common", "own", "later"]),
            tree(&["common", "missed"]),
        );
        let fork = new.version();
        let mut promised = lineage(1, TreeVersion::ZERO, 1);
        promised.spans.extend(lineage(2, fork.next(), 2).spans);
        let own = LocalTree {
            tree: &old,
            lineage: &promised,
            committed: fork.next(),
            maybe_confirmed: fork.next(),
            proven: Some(fork.next()),
        };
        let mut leader = Leader::default();
        leader.claim.get_or_insert_default().lineage = lineage(1, TreeVersion::ZERO, 1);
        let doubt = plan(own, &new, &leader).doubt;
        assert_eq!(
            (doubt.above.unwrap(), doubt.unproven.unwrap().0),
            (fork.previous(), fork.previous())
        );
    }
}
