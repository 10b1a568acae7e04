//! Which differences between two trees the lineages do not explain. They become conflicts, in every case of a return.
//!
//! # After a dropout
//!
//! Two trees are known to agree only up to the last proven version, or to the newest entry that is identical in both.
//! Between that point and the fork, either side may have missed what the other has:
//!
//! | in that range | result |
//! |---|---|
//! | only the leader has a file | a conflict, not a deletion |
//! | only the member has a change | a conflict if a caller may have been told of it, or if a merge made it; otherwise only the member's backup keeps it |
//!
//! A dropout that has missed changes also gives its later ones too low a version. So a file that looks new on one side
//! may be one that the other side has deleted, and is a conflict too.
//!
//! # After the switch from C daemons
//!
//! No lineage covers that time. If a node's entries, or a version above the leader's, show that it has changes which the
//! leader lacks, all its differences are listed, deletions too. Otherwise it was merely off.

use super::Meeting;
use crate::{
    dcdb::lineage::{idle::shows_work, spans::Fork},
    merge::{Uncertainty, Unrecorded},
    numbers::{TreeVersion, capped, non_zero},
    wire::lineage::{Lineage, Span, Trust},
};

impl Meeting<'_> {
    /// The doubt that repairs, other programs and lost disks leave. `earliest`: the trees have not parted before this version.
    pub(super) fn doubt(&self, earliest: TreeVersion) -> Uncertainty {
        let (lineage, theirs, fork) = (self.lineage, self.leader.lineage(), self.fork);
        let repaired = theirs.and_then(|it| it.repaired);
        let last_repair = repaired.max(lineage.repaired).unwrap_or_default();
        let is_settled = |fork: &Fork| fork.version > last_repair;
        if let (Trust::Verified, Some(fork)) = (lineage.trust, fork.filter(is_settled)) {
            // The leader lacks a term of this tree. Either nothing was committed in it, or its disks were lost.
            let is_open = fork.has_later_term && self.marks.maybe_confirmed > fork.version;
            return Uncertainty {
                above: is_open.then_some(fork.version),
                ..Uncertainty::default()
            };
        }
        let common = self.likely_fork();
        if common == TreeVersion::ZERO {
            // These trees never had a common base.
            return Uncertainty::default();
        }
        let is_cluster_damaged = theirs.is_some_and(|theirs| theirs.was_repaired_since(common));
        let is_own_damaged = lineage.was_repaired_since(common);
        let is_unrecorded = fork.is_none()
            && match lineage.trust {
                Trust::Unverified { .. } => true,
                Trust::Verified => theirs.is_some_and(|it| it.cluster != lineage.cluster),
                Trust::Repaired { .. } => false,
            };
        let has_worked = is_unrecorded && self.is_not_behind();
        let is_uncertain = match lineage.trust {
            // A repair forgets which changes were offline.
            Trust::Repaired { .. } => true,
            // The lineages have nothing in common after a repair, an upgrade, or the loss of a majority's disks.
            Trust::Verified => {
                let is_overruled = lineage.term.is_some() && self.has_other_past();
                fork.is_none()
                    && (is_overruled || has_worked || is_cluster_damaged || is_own_damaged)
            }
            // A higher version suggests changes that the leader lacks, and some entries prove them.
            Trust::Unverified { .. } => self.own.version() > self.new.version() || has_worked,
        };
        let unrecorded = |theirs: &Lineage| {
            let start = theirs.start(self.new.version());
            Unrecorded {
                start,
                has_worked,
                is_preferred: self.estimate <= start && start < self.own.version(),
            }
        };
        Uncertainty {
            above: is_uncertain.then_some(earliest),
            is_cluster_damaged,
            is_own_damaged,
            had_before_repair: self.had_before_repair(),
            unrecorded: theirs.filter(|_| is_unrecorded).map(unrecorded),
            ..Uncertainty::default()
        }
    }

    /// See [`Uncertainty::had_before_repair`]. A tree that was merely behind has deleted nothing, so it gets back what it has
    /// lost without a conflict.
    fn had_before_repair(&self) -> Option<TreeVersion> {
        let Trust::Repaired { until } = self.lineage.trust else {
            return None;
        };
        match self.fork.filter(|fork| !fork.is_forgotten) {
            Some(fork) => (until > fork.version).then_some(fork.version),
            // The deletion of the newest common file lowers the estimate, so any version but the last may be a common one.
            None => (until > self.estimate).then(|| until.previous()),
        }
    }

    /// Whether a tree that shares no session with the leader's has had changes before its lineage began that the leader lacks.
    fn is_not_behind(&self) -> bool {
        // Changes of local mode are known by their writer, and merged.
        let reached = self.lineage.start(self.marks.maybe_confirmed);
        let reach = self.leader.lineage().map(|it| it.reach(self.new.version()));
        if reach.is_some_and(|reach| reached > reach) {
            return true;
        }
        let start = self.lineage.start(self.own.version());
        let mut entries = self.own.entries().values();
        entries.all(|it| it.writer != 0 || it.changed() <= self.estimate)
            && self.own.root().writer != 0
            && shows_work((self.own, self.new), self.estimate, start)
    }

    /// Whether the leader's lineage or entries show that its tree does not descend from this one.
    fn has_other_past(&self) -> bool {
        let (Some(theirs), marks) = (self.leader.lineage(), self.marks) else {
            return false;
        };
        let is_other = |first: &Span| {
            first.start < marks.committed.max(marks.maybe_confirmed)
                || first.has_term_up_to(self.lineage.term)
        };
        // No common entry has one of these versions, which this member has committed.
        let versions = self.likely_fork().next()..=marks.committed;
        theirs.term.is_none()
            || theirs.spans.first().is_some_and(is_other)
            || self.new.entries().values().any(|entry| {
                let is_unknown = self.own.get(entry.inode).is_none();
                is_unknown && versions.contains(&entry.created())
                    || versions.contains(&entry.changed())
            })
    }

    /// Widens `doubt` for the case that one of the two nodes has dropped out of the ring. Their uncommitted changes may
    /// then differ although session and version are the same.
    pub(super) fn doubt_dropout(&self, doubt: &mut Uncertainty, fork: Fork) {
        let (lineage, version) = (self.lineage, self.own.version());
        let mut base = lineage.offline.map_or(version, |offline| offline.base);
        let proven = non_zero(self.marks.proven).filter(|it| *it < base);
        if lineage.was_repaired_since(fork.version) {
            // A repair forgets which changes were offline, so any that is not proven may have been.
            base = proven.unwrap_or(base);
        }
        let last_online = lineage.last_online(version);
        let agreed = fork.disputed_after.or(proven).unwrap_or(base);
        doubt.unproven = Some((agreed, last_online));
        let claimed = self.leader.claim.as_ref().and_then(|it| it.proven);
        let theirs = fork.other_unproven_after.or(claimed);
        let not_before_estimate = |start: TreeVersion| start.max(self.estimate);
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
                .filter(|it| *it < fork.version && *it < self.marks.proven)
                .map(not_before_estimate),
        ];
        if let Some(common) = starts.into_iter().flatten().min() {
            doubt.above = Some(capped(common, doubt.above));
            doubt.shared = Some(common);
            doubt.unproven = Some((agreed.min(common), version));
            doubt.renumbered = Some(fork.other_end);
        }
        // This member may never have had the leader's unproven changes, so it must not overwrite them.
        let unproven = fork.other_unproven_after.map(not_before_estimate);
        if let Some(after) = unproven.filter(|it| *it < fork.version) {
            doubt.shared = Some(capped(after, doubt.shared));
        }
    }
}
