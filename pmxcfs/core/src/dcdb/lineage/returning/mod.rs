//! Decides what becomes of a member's own tree when it takes over the leader's.

mod caution;
mod doubt;
mod explain;

use super::{
    idle::is_merely_behind,
    ledger::{name_of, sum_of},
    spans::Fork,
    watermarks::Watermarks,
};
use crate::{
    dcdb::update::is_blank_tree,
    layout::CONF,
    memdb::Tree,
    merge::{
        Caution, InUse, MergeQueue, Scope, Stretch, Uncertainty, earliest_fork, estimate_fork,
    },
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
    /// Whether the lineage of that tree lists this member's node. If not, the tree has come about without it.
    pub(in crate::dcdb) lists_node: bool,
    /// How many members give up the same tree, and merge before this one.
    pub(in crate::dcdb) earlier_mergers: usize,
    /// Whether this member's tree was being served until now, and the leader's was not.
    pub(in crate::dcdb) has_older_status: bool,
    /// The nodes in the session.
    pub(in crate::dcdb) members: Vec<u32>,
    /// What runs on them, as far as it bears on this member's merge.
    pub(in crate::dcdb) in_use: InUse,
}

impl Leader {
    pub(super) fn lineage(&self) -> Option<&Lineage> {
        self.claim.as_ref().map(|claim| &claim.lineage)
    }
}

/// The tree that a member gives up, and the leader's.
#[derive(Clone, Copy, Debug)]
pub(super) struct Meeting<'a> {
    own: &'a Tree,
    lineage: &'a Lineage,
    marks: Watermarks,
    new: &'a Tree,
    leader: &'a Leader,
    /// The fork that the lineages show.
    fork: Option<Fork>,
    /// See [`estimate_fork`].
    estimate: TreeVersion,
    /// Whether C daemons would have kept the member's tree, because it has the higher version.
    is_higher: bool,
}

/// See [`Meeting::plan`].
#[derive(Debug, Default)]
pub(super) struct MergePlan {
    /// The fork, and which of the changes after it are merged.
    pub(super) merge: Option<(TreeVersion, Scope)>,
    /// See [`estimate_fork`].
    pub(super) estimate: TreeVersion,
    /// Which other differences become conflicts.
    pub(super) doubt: Uncertainty,
    /// The sessions that made the changes to merge.
    pub(super) sessions: Vec<Stretch>,
    /// Why only some of those changes can be applied.
    pub(super) caution: Option<Caution>,
    /// The new tree is known to have all changes of the old one up to this version.
    pub(super) kept: TreeVersion,
    /// Whether the new tree has left their last common session at the version of the old one.
    pub(super) ends_alike: bool,
    /// The name of the case, and what becomes of the tree, for the log.
    case: &'static str,
    pub(super) outcome: &'static str,
    /// Whether a change that a caller knows of may be in neither the new tree nor the merge.
    pub(super) may_lose: bool,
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

impl<'a> Meeting<'a> {
    /// `marks`: those of the member's tree.
    pub(super) fn new(
        (own, new): (&'a Tree, &'a Tree),
        lineage: &'a Lineage,
        marks: Watermarks,
        leader: &'a Leader,
    ) -> Self {
        let fork = |theirs| lineage.fork(own.version(), theirs, new.version());
        let fork = leader.lineage().and_then(fork);
        // Trees that have parted can get an identical entry, if one change is merged into both. But another program
        // may have joined them again, which no lineage shows.
        let last = match (fork, lineage.trust) {
            (Some(fork), Trust::Verified | Trust::Repaired { .. }) if !fork.is_forgotten => {
                fork.session_end
            }
            _ => own.version(),
        };
        Self {
            own,
            lineage,
            marks,
            new,
            leader,
            fork,
            estimate: estimate_fork(own, new, last),
            is_higher: own.version() > new.version(),
        }
    }

    /// Also counts the changes that the member has set aside, such as those of local mode, as C daemons would.
    pub(super) fn with_waiting(mut self, queue: &MergeQueue) -> Self {
        self.is_higher |= !queue.is_outbid(self.new.version());
        self
    }

    /// What the member brings along. `is_doubtful`: whether the trees themselves suggest a loss.
    pub(super) fn plan(&self, is_doubtful: bool) -> MergePlan {
        let version = self.own.version();
        let kept = self.fork.map_or(TreeVersion::ZERO, |fork| fork.version);
        let case = self.idle_side().unwrap_or_else(|| self.classify());
        let merge = self.row(case);
        let earliest = earliest_fork(self.own, self.new, self.estimate).max(kept);
        let mut doubt = self.doubt(earliest);
        let is_doubted = doubt != Uncertainty::default();
        let nothing = is_doubted.then_some((version, Scope::Unverified { until: version }));
        if let Some(fork) = self.fork {
            self.doubt_dropout(&mut doubt, fork);
        }
        // Both trees may have gone on from an earlier version than the fork that is assumed.
        doubt.shared = Some(capped(earliest, doubt.shared));
        if let Case::Whole { .. }
        | Case::Idle {
            is_behind: true, ..
        } = case
        {
            doubt = Uncertainty::default();
        }
        // A majority does not wait for a member without a lease, so it may have answered the callers of any proven change.
        let answered = self.marks.maybe_confirmed.max(self.marks.proven);
        let has_kept_all = !doubt.is_cluster_damaged && answered.min(version) <= kept;
        MergePlan {
            may_lose: match (self.lineage.trust, merge, self.fork) {
                (Trust::Verified, Some(_), _) => true,
                (Trust::Verified, None, Some(_)) => !has_kept_all,
                _ => is_doubtful,
            },
            merge: merge.or(nothing),
            case: case.name(),
            outcome: if self.is_blank() {
                "it had no files"
            } else {
                case.outcome()
            },
            estimate: self.estimate,
            doubt,
            sessions: self.sessions(case, merge),
            caution: self.caution(case),
            kept,
            ends_alike: self.fork.is_some_and(|fork| fork.other_end == version),
        }
    }

    /// The later of the fork that the lineages show, and the one that the entries suggest.
    fn likely_fork(&self) -> TreeVersion {
        (self.fork).map_or(self.estimate, |it| it.version.max(self.estimate))
    }

    fn is_blank(&self) -> bool {
        is_blank_tree(self.own)
    }

    /// Whether the other nodes have lost their databases, and started over. Without a majority, they have no identity yet.
    fn is_recreated(&self) -> bool {
        let is_other = |theirs: &Lineage| {
            theirs.cluster != self.lineage.cluster
                && (theirs.cluster.is_some() || theirs.began_blank())
        };
        self.lineage.term.is_some() && self.leader.lineage().is_some_and(is_other)
    }

    fn has_same_conf(&self) -> bool {
        let conf = |tree: &Tree| tree.file(CONF.as_bytes());
        conf(self.own).is_some() && conf(self.own) == conf(self.new)
    }

    /// Whether the other nodes have started over, although this tree has no identity that would show it.
    fn is_unrecognized(&self) -> bool {
        self.likely_fork() == TreeVersion::ZERO
            && self.has_same_conf()
            && !self.is_blank()
            && self.leader.lineage().is_some_and(Lineage::began_blank)
    }

    /// The case in which the lineages show that one side has only written status files.
    fn idle_side(&self) -> Option<Case> {
        let claim = self.leader.claim.as_ref()?;
        let repaired = self.lineage.repaired.or(claim.lineage.repaired);
        if self.leader.takeover_by.is_some() || repaired.is_some() {
            return None;
        }
        match self.fork {
            Some(fork) => self.sole_work(&claim.lineage, fork),
            None => (self.passed_over(&claim.lineage)).or_else(|| self.without_work(claim)),
        }
    }

    /// The case of a tree that a majority has had, if the leader's has had no work since the `fork`. One of its nodes is from
    /// an old image, and so it has not heard of that majority.
    fn sole_work(&self, theirs: &Lineage, fork: Fork) -> Option<Case> {
        let (lineage, committed) = (self.lineage, self.marks.committed);
        // A dropout may lack changes from before the fork, which would pass for its deletions.
        let later = lineage.stretches(fork.version, self.own.version());
        let is_proven = later.first().is_some_and(|it| it.proven > fork.version);
        let is_committed = lineage.offline.is_none() && is_proven && committed > fork.version;
        let idle = theirs.idle().filter(|idle| *idle <= fork.version)?;
        let is_sole = lineage.trust == Trust::Verified && (fork.has_later_term || is_committed);
        is_sole.then_some(Case::Whole { idle })
    }

    /// The case of a tree that C daemons would have taken, if the leader's has had no work that it lacks. Such a tree loses by
    /// the rules of older releases, or if it has changed `corosync.conf`.
    fn passed_over(&self, theirs: &Lineage) -> Option<Case> {
        let idle = theirs.idle_from_start()?;
        let is_passed_over = self.lineage.start(self.marks.maybe_confirmed) > self.new.version()
            && !self.leader.in_use.has_serving_majority
            && is_merely_behind((self.new, self.own), self.estimate, idle);
        is_passed_over.then_some(Case::Whole { idle })
    }

    /// The case of a tree that shares no session with the leader's, and has had no work since its lineage began.
    fn without_work(&self, claim: &Claim) -> Option<Case> {
        let (lineage, theirs) = (self.lineage, &claim.lineage);
        let since = lineage.idle_from_start()?;
        // Local mode does not count for the leader's version.
        let is_behind = since <= theirs.start(claim.maybe_confirmed)
            && is_merely_behind((self.own, self.new), self.estimate, since);
        let has_lost_term = lineage.trust == Trust::Verified
            && lineage.term.is_some()
            && theirs.cluster.is_none()
            && !self.is_recreated();
        (is_behind || has_lost_term).then_some(Case::Idle { since, is_behind })
    }

    fn classify(&self) -> Case {
        let (lineage, marks) = (self.lineage, self.marks);
        let offline = lineage
            .offline
            .filter(|it| it.kind > OfflineKind::Tentative);
        let is_forced = |theirs: &Lineage| {
            let kind = theirs.offline.map(|offline| offline.kind);
            theirs.term == lineage.term && kind.is_some_and(|kind| kind >= OfflineKind::Forced)
        };
        match (lineage.trust, offline, self.fork) {
            _ if self.leader.takeover_by.is_some() => Case::Overruled,
            (Trust::Verified, Some(_), Some(fork)) => Case::Ahead(fork),
            (Trust::Unverified { .. }, Some(own), Some(fork)) if fork.version >= own.base => {
                Case::Ahead(fork)
            }
            (Trust::Verified, None, Some(fork)) => {
                // A majority that reuses a term has lost its databases. Any other majority would have kept every change
                // whose caller was answered.
                let has_forgotten = fork.next_term.is_some() && fork.next_term <= lineage.term;
                let may_be_answered = marks.maybe_confirmed > fork.version;
                if marks.committed > fork.version || (may_be_answered && has_forgotten) {
                    Case::Ahead(fork)
                } else if may_be_answered && self.leader.lineage().is_some_and(is_forced) {
                    Case::LeftOpen(fork)
                } else {
                    Case::Behind
                }
            }
            (Trust::Verified, _, None) if self.is_recreated() => Case::Recreated,
            (_, Some(offline), _) => Case::OfflineAfter(offline.base),
            (Trust::Verified, None, None) => Case::Behind,
            (Trust::Repaired { until }, ..) => Case::Repaired { until },
            (Trust::Unverified { until }, ..) => Case::Unverified { until },
        }
    }

    /// The table of the cases: the fork, and which of the changes after it are merged.
    fn row(&self, case: Case) -> Option<(TreeVersion, Scope)> {
        let (own, new, leader, estimate) = (self.own, self.new, self.leader, self.estimate);
        let likely_fork = self.likely_fork();
        // Without a common entry, these are two trees that never had a common base.
        let is_related = |fork| fork > TreeVersion::ZERO || self.is_recreated();
        let until = own.version();
        let all_writes = Scope::Unverified { until };
        match case {
            Case::Overruled => {
                let parted = self.lineage.last_with_legacy();
                Some((estimate, Scope::Takeover { parted }))
            }
            Case::Behind => None,
            Case::Ahead(fork) | Case::LeftOpen(fork) => Some((fork.version, Scope::All)),
            Case::Whole { idle } => Some((likely_fork, Scope::Whole { idle })),
            Case::Idle { since, .. } => Some((since, Scope::Status)),
            Case::Recreated => Some((estimate, all_writes)),
            Case::OfflineAfter(base) => {
                // The others may have started over before this member had a term.
                let is_member =
                    self.lineage.cluster.is_some() || leader.knows_node || self.has_same_conf();
                // Of the changes up to the base, the leader cannot have more than its version.
                (is_related(estimate) || is_member).then_some((base.min(new.version()), all_writes))
            }
            Case::Repaired { until } => {
                is_related(likely_fork).then_some((likely_fork, Scope::Repaired { until }))
            }
            Case::Unverified { .. } if self.is_unrecognized() => Some((likely_fork, all_writes)),
            Case::Unverified { until } => {
                let until = self.fork.map_or(TreeVersion::ZERO, |_| until);
                is_related(likely_fork).then_some((likely_fork, Scope::Unverified { until }))
            }
        }
    }

    /// The sessions that identify the changes of a [row](Self::row) in the receipt.
    fn sessions(&self, case: Case, merge: Option<(TreeVersion, Scope)>) -> Vec<Stretch> {
        let version = self.own.version();
        let vouched = match (case, merge) {
            (Case::Overruled, _) => return Vec::new(),
            (Case::OfflineAfter(base), _) => self.lineage.stretches(base, version),
            (Case::Repaired { .. } | Case::Unverified { .. }, _) | (_, None) => Vec::new(),
            (_, Some((fork, _))) => self.lineage.stretches(fork, version),
        };
        let mut sessions = Vec::from_iter(self.unvouched().chain(vouched));
        // Unproven changes are told apart by the session that follows them. If there is none, or no session is known, they go
        // by the digest of the whole tree, so only an identical copy of the tree is recognized as merged.
        let is_intact = matches!(merge, Some((_, Scope::All)));
        if sessions.last().map_or(!is_intact, |it| it.proven < it.end) {
            let mut name = name_of(sum_of(self.own), version);
            if let Some((_, Scope::Repaired { until } | Scope::Unverified { until })) = merge {
                name ^= until.0.rotate_left(32);
            }
            sessions.push(Stretch::new(SessionId(name), version));
        }
        sessions
    }

    /// The sessions before a repair that the leader lacks. The merge may not bring all their changes, but the member may have
    /// undone them. A common session is left out, or each of its files that was lost would be listed as deleted.
    fn unvouched(&self) -> impl Iterator<Item = Stretch> {
        let is_unvouched = |it: &Stretch| {
            let is_later = self.fork.is_none_or(|fork| it.end > fork.session_end);
            is_later && self.lineage.was_repaired_since(it.end)
        };
        let sessions = self.lineage.sessions(self.own.version()).into_iter();
        let proven = TreeVersion::ZERO;
        (sessions.filter(is_unvouched)).map(move |it| Stretch { proven, ..it })
    }
}

/// Whether `new` has no entry that contradicts `old`. A dropout has other changes under the same versions.
pub(super) fn builds_on(new: &Tree, old: &Tree) -> bool {
    let mut entries = new.entries().values();
    entries.all(|entry| entry.changed() > old.version() || old.get(entry.inode) == Some(entry))
}

impl MergePlan {
    /// The plan for a tree of this version if the leader's tree has all of its changes.
    pub(super) fn nothing(version: TreeVersion) -> Self {
        Self {
            kept: version,
            case: Case::Behind.name(),
            outcome: Case::Behind.outcome(),
            ..Self::default()
        }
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

    fn marks(
        committed: TreeVersion,
        maybe_confirmed: TreeVersion,
        proven: TreeVersion,
    ) -> Watermarks {
        Watermarks {
            committed,
            maybe_confirmed,
            proven,
            ..Watermarks::default()
        }
    }

    /// The marks of a tree that has committed all its changes, and has no record of proofs.
    fn committed(tree: &Tree) -> Watermarks {
        marks(tree.version(), tree.version(), TreeVersion::ZERO)
    }

    fn plan(trees: (&Tree, &Tree), own: &Lineage, marks: Watermarks, theirs: Lineage) -> MergePlan {
        let mut leader = Leader::default();
        leader.claim.get_or_insert_default().lineage = theirs;
        Meeting::new(trees, own, marks, &leader).plan(false)
    }

    /// A majority was restored from images that precede all sessions of this node.
    #[test]
    fn stored_change_that_no_common_session_explains_is_doubted() {
        let (old, new) = (tree(&["common", "own"]), tree(&["common", "theirs"]));
        let common = old.version().previous();
        let own = lineage(1, common, 3);
        let marks = marks(TreeVersion::ZERO, common.next(), TreeVersion::ZERO);
        for (start, term, above) in [
            (common, 4, Some(common)),
            (common.next(), 3, Some(common)),
            (common.next(), 4, None),
        ] {
            let plan = plan((&old, &new), &own, marks, lineage(2, start, term));
            assert_eq!(plan.doubt.above, above, "{start} {term}");
        }
    }

    /// The majority has answered a caller without waiting for this member, and has then lost the change with its power.
    #[test]
    fn proven_change_that_the_leader_lacks_is_not_dropped_silently() {
        let (old, new) = (tree(&["common", "own"]), tree(&["common"]));
        let fork = new.version();
        let own = lineage(1, TreeVersion::ZERO, 1);
        let mut theirs = own.clone();
        theirs.spans.extend(lineage(2, fork, 2).spans);
        for (proven, may_lose) in [(old.version(), true), (fork, false)] {
            let marks = marks(fork, fork, proven);
            let plan = plan((&old, &new), &own, marks, theirs.clone());
            assert_eq!((plan.merge, plan.may_lose), (None, may_lose));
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
        let marks = marks(old.version(), old.version(), base);
        let plan = plan(
            (&old, &new),
            &forced,
            marks,
            lineage(1, TreeVersion::ZERO, 1),
        );
        assert_eq!(plan.doubt.above, Some(base));
    }

    /// Two merges of one change have made the same entry in both trees, after they had parted.
    #[test]
    fn identical_entry_does_not_hide_the_earlier_changes_of_a_repaired_node() {
        let (old, new) = (
            tree(&["common", "own", "same"]),
            tree(&["common", "theirs", "same"]),
        );
        let fork = new.version().previous().previous();
        let [mut own, theirs] = [2, 3].map(|session| {
            let mut parted = lineage(1, TreeVersion::ZERO, 1);
            parted.spans.extend(lineage(session, fork, 0).spans);
            parted
        });
        let until = old.version();
        (own.trust, own.repaired) = (Trust::Repaired { until }, Some(until));
        let plan = plan((&old, &new), &own, committed(&old), theirs);
        assert_eq!(plan.merge, Some((fork, Scope::Repaired { until })));
        assert_eq!(plan.doubt.above, Some(fork));
    }

    /// The node has never been in a majority, and its tree shares no entry with the leader's.
    #[test]
    fn offline_changes_are_merged_only_into_the_nodes_own_cluster() {
        let with_conf = |first: &[&'static str], text| {
            let mut tree = tree(first);
            apply_all(&mut tree, stamp(1, 1), &new_file(CONF, text));
            tree
        };
        let old = with_conf(&["own"], "ours");
        for (cluster, conf, is_merged) in [
            (None, "ours", true),
            (Some(7), "other", true),
            (None, "other", false),
        ] {
            let (kind, base) = (OfflineKind::Forced, TreeVersion(1));
            let until = TreeVersion::ZERO;
            let own = Lineage {
                cluster,
                trust: Trust::Unverified { until },
                offline: Some(Offline { kind, base }),
                ..lineage(1, base, 0)
            };
            let (new, theirs) = (with_conf(&[], conf), lineage(2, TreeVersion::ZERO, 1));
            let merge = plan((&old, &new), &own, committed(&old), theirs).merge;
            assert_eq!(merge.is_some(), is_merged, "{cluster:?} {conf}");
        }
    }

    /// Each node has imported the same configuration, at another time.
    #[test]
    fn blank_tree_brings_nothing_to_a_cluster_that_has_grown_from_one() {
        let imported = |time| {
            let mut tree = Tree::new();
            apply_all(&mut tree, stamp(0, time), &new_file(CONF, "conf"));
            tree
        };
        let (mut old, new) = (imported(1), imported(2));
        let until = TreeVersion::ZERO;
        let unverified = Lineage {
            trust: Trust::Unverified { until },
            ..Lineage::default()
        };
        for is_merged in [false, true] {
            let theirs = lineage(1, new.version(), 1);
            let plan = plan((&old, &new), &unverified, committed(&old), theirs);
            assert_eq!(plan.merge.is_some(), is_merged);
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
        let marks = marks(fork.next(), fork.next(), fork.next());
        let doubt = plan(
            (&old, &new),
            &promised,
            marks,
            lineage(1, TreeVersion::ZERO, 1),
        )
        .doubt;
        assert_eq!(
            (doubt.above.unwrap(), doubt.unproven.unwrap().0),
            (fork.previous(), fork.previous())
        );
    }
}
