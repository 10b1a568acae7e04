//! Decides what becomes of a member's own tree when it takes over the leader's.

mod doubt;

use self::doubt::{doubt, doubt_dropout};
use super::{
    idle::shows_work,
    ledger::{name_of, sum_of},
    spans::Fork,
};
use crate::{
    confwatch::TREE_NAME,
    dcdb::{release::Release, update::is_blank},
    memdb::Tree,
    merge::{Caution, Scope, Stakes, Stretch, Uncertainty, earliest_fork, estimate_fork},
    numbers::{SessionId, TreeVersion, capped},
    wire::lineage::{Claim, Lineage, OfflineKind, Trust},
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
    /// The node of a legacy member that overrules the running majority to which this member belongs.
    pub(in crate::dcdb) takeover_by: Option<u32>,
    /// Whether the cluster has had this member's node, with another database.
    pub(in crate::dcdb) knows_node: bool,
    /// How many members give up the same tree, and merge before this one.
    pub(in crate::dcdb) earlier_mergers: usize,
    /// The oldest release among the members that make claims.
    pub(in crate::dcdb) oldest: Release,
    /// Whether this member's tree was being served until now, and the leader's was not.
    pub(in crate::dcdb) has_older_status: bool,
    /// The nodes in the session.
    pub(in crate::dcdb) members: Vec<u32>,
    /// What runs on them, as far as it bears on this member's merge.
    pub(in crate::dcdb) stakes: Stakes,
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
    /// For the log.
    pub(in crate::dcdb) outcome: &'static str,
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
    /// The leader has had no work since the version `idle`, and nothing of its own before.
    Whole {
        idle: TreeVersion,
    },
    /// It shares no session with the leader's, and has had no work since its lineage began. `is_behind`: nothing shows
    /// earlier work that the leader lacks either.
    Idle {
        since: TreeVersion,
        is_behind: bool,
    },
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

impl Case {
    /// What becomes of the member's tree, for the log.
    fn outcome(self) -> &'static str {
        match self {
            Self::Overruled => {
                "an older pmxcfs has overruled the majority, whose changes are put back"
            }
            Self::Behind => "it was behind",
            Self::Ahead(_) => "the changes that it has made since they parted are merged",
            Self::LeftOpen(_) => {
                "its last changes may not have been committed, and are merged only into untouched files"
            }
            Self::Whole { .. } => {
                "the leader has only written status files, so its changes apply in full"
            }
            Self::Idle {
                is_behind: true, ..
            } => "it was behind, and only its status files and locks are merged",
            Self::Idle { .. } => {
                "their common past is unknown, so the files that differ are listed as conflicts"
            }
            Self::Recreated => "one side has started over, and the files of both are merged",
            Self::OfflineAfter(_) => {
                "their common past is unknown, and its offline changes are merged"
            }
            Self::Repaired { .. } => {
                "its database was repaired, so files that differ may be listed as conflicts"
            }
            Self::Unverified { .. } => {
                "another program has written its database, so files that differ may be listed as conflicts"
            }
        }
    }
}

/// Whether the other nodes have lost their databases, and started over.
fn is_recreated(own: &Lineage, theirs: Option<&Lineage>) -> bool {
    own.term.is_some() && theirs.is_some_and(|it| it.cluster.is_some() && it.cluster != own.cluster)
}

/// The case of a tree that a majority has had, if the leader's has had no work since the `fork`. One of its nodes is from
/// an old image, and so it has not heard of that majority.
fn sole_work(own: LocalTree<'_>, theirs: &Lineage, fork: Fork) -> Option<Case> {
    // A dropout may lack changes from before the fork, which would pass for its deletions.
    let later = own.lineage.stretches(fork.version, own.tree.version());
    let is_proven = later.first().is_some_and(|it| it.proven > fork.version);
    let is_committed = own.lineage.offline.is_none() && is_proven && own.committed > fork.version;
    let idle = theirs.idle().filter(|idle| *idle <= fork.version)?;
    let is_sole = own.lineage.trust == Trust::Verified && (fork.has_later_term || is_committed);
    is_sole.then_some(Case::Whole { idle })
}

/// The case of a tree that C daemons would have taken, if the leader's has had no work that it lacks. Such a tree loses by
/// the rules of older releases, or if it has changed `corosync.conf`.
fn passed_over(
    own: LocalTree<'_>,
    new: &Tree,
    theirs: &Lineage,
    estimate: TreeVersion,
) -> Option<Case> {
    let idle = theirs.idle_from_start()?;
    let is_higher = own.lineage.start(own.maybe_confirmed) > new.version();
    let is_behind =
        (TreeVersion(1)..=idle).contains(&estimate) && !shows_work((new, own.tree), estimate, idle);
    (is_higher && is_behind).then_some(Case::Whole { idle })
}

/// The case of a tree that shares no session with the leader's, and has had no work since its lineage began.
fn without_work(
    own: LocalTree<'_>,
    new: &Tree,
    claim: &Claim,
    estimate: TreeVersion,
) -> Option<Case> {
    let (lineage, theirs) = (own.lineage, &claim.lineage);
    let since = lineage.idle_from_start()?;
    // Local mode does not count for the leader's version.
    let is_behind = (TreeVersion(1)..=since).contains(&estimate)
        && since <= theirs.start(claim.maybe_confirmed)
        && !shows_work((own.tree, new), estimate, since);
    let has_lost_term =
        lineage.trust == Trust::Verified && lineage.term.is_some() && theirs.cluster.is_none();
    (is_behind || has_lost_term).then_some(Case::Idle { since, is_behind })
}

/// The case in which the lineages show that one side has only written status files.
fn idle_side(
    own: LocalTree<'_>,
    new: &Tree,
    leader: &Leader,
    fork: Option<Fork>,
    estimate: TreeVersion,
) -> Option<Case> {
    let claim = leader.claim.as_ref()?;
    if leader.takeover_by.is_some() || own.lineage.repaired.or(claim.lineage.repaired).is_some() {
        return None;
    }
    match fork {
        Some(fork) => sole_work(own, &claim.lineage, fork),
        None => passed_over(own, new, &claim.lineage, estimate)
            .filter(|_| !leader.stakes.has_serving_majority)
            .or_else(|| without_work(own, new, claim, estimate)),
    }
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
        _ if leader.takeover_by.is_some() => Case::Overruled,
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

/// What a member brings along in one [`Case`].
#[derive(Debug, Default)]
struct Row {
    /// The fork, and which of the changes after it are merged.
    merge: Option<(TreeVersion, Scope)>,
    /// The sessions that identify those changes in the receipt.
    sessions: Vec<Stretch>,
}

impl Row {
    /// Changes without a known session are identified by the digest of the whole tree, so only an identical copy of the
    /// tree is recognized as merged.
    fn unnamed(own: LocalTree<'_>, merge: Option<(TreeVersion, Scope)>) -> Self {
        let until = match merge {
            Some((_, Scope::Repaired { until } | Scope::Unverified { until })) => until,
            _ => TreeVersion::ZERO,
        };
        let version = own.tree.version();
        let name = name_of(sum_of(own.tree), version) ^ until.0.rotate_left(32);
        let sessions = vec![Stretch::new(SessionId(name), version)];
        Self { merge, sessions }
    }

    /// For changes that the sessions `after` a version have made, if the lineage has those.
    fn named(own: LocalTree<'_>, merge: Option<(TreeVersion, Scope)>, after: TreeVersion) -> Self {
        let mut sessions = own.lineage.stretches(after, own.tree.version());
        let is_intact = matches!(merge, Some((_, Scope::All)));
        // Unproven changes are told apart by the session that follows them, if there is one.
        if sessions.last().map_or(!is_intact, |it| it.proven < it.end) {
            sessions.extend(Self::unnamed(own, merge).sessions);
        }
        Self { merge, sessions }
    }
}

/// The table of the cases. `known`: the fork that the lineages show. `estimate`: see [`estimate_fork`].
fn row(
    old: LocalTree<'_>,
    new: &Tree,
    leader: &Leader,
    case: Case,
    known: Option<Fork>,
    estimate: TreeVersion,
) -> Row {
    let (own, lineage, version) = (old.tree, old.lineage, old.tree.version());
    let conf = |tree: &Tree| tree.file(TREE_NAME.as_bytes());
    let has_same_conf = conf(own).is_some() && conf(own) == conf(new);
    let is_recreated = is_recreated(lineage, leader.lineage());
    let likely_fork = known.map_or(estimate, |it| it.version.max(estimate));
    // Without a common entry, these are two trees that never had a common base.
    let is_related = |fork| fork > TreeVersion::ZERO || is_recreated;
    let all_writes = Scope::Unverified { until: version };
    let unnamed = |merge| Row::unnamed(old, merge);
    let named = |fork, scope| Row::named(old, Some((fork, scope)), fork);
    match case {
        Case::Overruled => Row {
            merge: Some((estimate, Scope::Takeover)),
            ..Row::default()
        },
        Case::Behind => unnamed(None),
        Case::Ahead(fork) | Case::LeftOpen(fork) => named(fork.version, Scope::All),
        Case::Whole { idle } => named(likely_fork, Scope::Whole { idle }),
        Case::Idle { since, .. } => named(since, Scope::Status),
        Case::Recreated => named(estimate, all_writes),
        Case::OfflineAfter(base) => {
            // The others may have started over before this member had a term.
            let is_member = lineage.cluster.is_some() || leader.knows_node || has_same_conf;
            // Of the changes up to the base, the leader cannot have more than its version.
            let merge = (base.min(new.version()), all_writes);
            let is_merged = is_related(estimate) || is_member;
            Row::named(old, is_merged.then_some(merge), base)
        }
        Case::Repaired { until } => {
            // A cluster that has started over has had none of these changes, however far it has come.
            let is_behind = (leader.is_live || new.version() >= until) && !is_recreated;
            let fork = match known.is_none() && is_behind {
                true => before_local_changes(own, likely_fork, until),
                false => likely_fork,
            };
            unnamed(is_related(fork).then_some((fork, Scope::Repaired { until })))
        }
        // The others have started over, but this tree has no identity that would show it.
        Case::Unverified { .. }
            if likely_fork == TreeVersion::ZERO
                && has_same_conf
                && !is_blank(version.0, own.entries().len())
                && leader.lineage().is_some_and(Lineage::began_blank) =>
        {
            unnamed(Some((likely_fork, all_writes)))
        }
        Case::Unverified { until } => {
            let until = known.map_or(TreeVersion::ZERO, |_| until);
            unnamed(is_related(likely_fork).then_some((likely_fork, Scope::Unverified { until })))
        }
    }
}

/// Which of the changes to merge the cluster may have had, and undone.
fn caution(
    own: LocalTree<'_>,
    leader: &Leader,
    case: Case,
    estimate: TreeVersion,
) -> Option<Caution> {
    let fork = match case {
        Case::Ahead(fork) => fork,
        Case::LeftOpen(_) => {
            let reason = "the node went down before it knew whether this change was committed";
            return Some(Caution::all(reason));
        }
        _ => return None,
    };
    let last_online = own.lineage.last_online(own.tree.version());
    let claim = leader.claim.as_ref().filter(|_| fork.next_term.is_none());
    let is_proven = fork.is_at_start || claim.and_then(|it| it.proven) >= Some(fork.version);
    if fork.is_forgotten {
        let reason =
            "the node was away for too long to know whether the cluster has had this change";
        Some(Caution::all(reason))
    } else if fork.version > last_online && fork.has_other_gone_on {
        // n2 and n3 were forced at version 40, and separated at 50. The base does not show which paths existed at 50.
        let reason = "it may replace a file that the node had in common with the cluster, which has deleted it";
        let new_after = Some(fork.session_end);
        Some(Caution {
            new_after,
            ..Caution::all(reason)
        })
    } else if estimate < fork.version && !is_proven {
        // As n3 dropped out of the ring, it may have missed version 41, and got the cluster's 42 as its 41.
        let reason =
            "the cluster may have had this change as the node lost its connection, and undone it";
        let until = Some(fork.session_end);
        Some(Caution {
            until,
            ..Caution::all(reason)
        })
    } else {
        None
    }
}

/// Compares a member's tree with the leader's.
pub(in crate::dcdb) fn plan(old: LocalTree<'_>, new: &Tree, leader: &Leader) -> MergePlan {
    let (own, lineage, theirs) = (old.tree, old.lineage, leader.lineage());
    let version = own.version();
    let known = theirs.and_then(|theirs| lineage.fork(version, theirs, new.version()));
    let kept = known.map_or(TreeVersion::ZERO, |fork| fork.version);
    let (estimate, earliest) = (estimate_fork(own, new), earliest_fork(own, new).max(kept));
    let case = idle_side(old, new, leader, known, estimate)
        .unwrap_or_else(|| classify(old, leader, known));
    let Row { merge, sessions } = row(old, new, leader, case, known, estimate);
    let is_verified = lineage.trust == Trust::Verified;
    let mut doubt = doubt(old, new, theirs, known, (earliest, estimate));
    let nothing =
        (doubt != Uncertainty::NONE).then_some((version, Scope::Unverified { until: version }));
    if let Some(fork) = known {
        doubt_dropout(&mut doubt, old, leader, fork, estimate);
    }
    // Both trees may have gone on from an earlier version than the fork that is assumed.
    doubt.shared = Some(capped(earliest, doubt.shared));
    if let Case::Whole { .. }
    | Case::Idle {
        is_behind: true, ..
    } = case
    {
        doubt = Uncertainty::NONE;
    }
    MergePlan {
        is_lossless: is_verified
            && known.is_some()
            && merge.is_none()
            && !doubt.is_cluster_damaged
            && old.maybe_confirmed.min(version) <= kept,
        is_ahead: is_verified && (merge.is_some() || known.is_some()),
        merge: merge.or(nothing),
        outcome: match is_blank(version.0, own.entries().len()) {
            true => "it had no files",
            false => case.outcome(),
        },
        estimate,
        doubt,
        sessions,
        caution: caution(old, leader, case, estimate),
        kept,
        ends_alike: known.is_some_and(|fork| fork.other_end == version),
    }
}

/// Whether `new` has no entry that contradicts `old`. A dropout has other changes under the same versions.
pub(super) fn builds_on(new: &Tree, old: &Tree) -> bool {
    let mut entries = new.entries().values();
    entries.all(|entry| entry.changed() > old.version() || old.get(entry.inode) == Some(entry))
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
            outcome: Case::Behind.outcome(),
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
        wire::lineage::{Offline, Span},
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

    /// Each node has imported the same configuration, at another time.
    #[test]
    fn blank_tree_brings_nothing_to_a_cluster_that_has_grown_from_one() {
        let imported = |time| {
            let mut tree = Tree::new();
            apply_all(&mut tree, stamp(0, time), &new_file(TREE_NAME, "conf"));
            tree
        };
        let (mut old, new) = (imported(1), imported(2));
        let mut leader = Leader::default();
        leader.claim.get_or_insert_default().lineage = lineage(1, new.version(), 1);
        let until = TreeVersion::ZERO;
        let unverified = Lineage {
            trust: Trust::Unverified { until },
            ..Lineage::default()
        };
        for is_merged in [false, true] {
            let own = LocalTree {
                tree: &old,
                lineage: &unverified,
                committed: old.version(),
                maybe_confirmed: old.version(),
                proven: None,
            };
            assert_eq!(plan(own, &new, &leader).merge.is_some(), is_merged);
            old.apply(&mkdir("work"), stamp(1, 3));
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
