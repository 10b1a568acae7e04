//! Answers one question for each path at which two trees differ: has each side changed it since the fork?

use bytes::Bytes;

use super::{
    Divergence, Scope, Unrecorded,
    paths::{
        RECEIPTS, find, guest_elsewhere, is_alike, is_status, is_temporary, is_volatile, listed,
    },
    receipts::{Receipt, key_of},
    record,
};
use crate::{
    layout::{Role, role},
    memdb::{Tree, TreeEntry, split},
    numbers::{TreeVersion, capped},
};

const DAMAGED: &str = "it was missing after a repair: deleted, or lost to the damage";
const MISSED: &str = "the node lacks it: deleted, or missed as the node lost its connection";
const UNRECORDED: &str = "the node lacks it: deleted, or never had";
const DOUBTFUL: &str = "it may be an offline change, or an outdated version";
const TAKEN_BACK: &str = "it may take back a change that the node had in common with the cluster";
const LOST: &str = "the cluster lacks it after a repair: deleted, or lost to the damage";

/// What one side has done with a path since the fork.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Unchanged,
    Changed,
    /// With the reason that a conflict gives.
    Unknown(&'static str),
}

impl Answer {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Unchanged => "unchanged",
            Self::Changed => "changed",
            Self::Unknown(_) => "unknown",
        }
    }
}

/// What the two trees have for one path.
pub(super) struct Pair<'a> {
    pub(super) path: Bytes,
    /// Where the cluster has the guest that `own` configures, if that is another path.
    pub(super) from: Option<Bytes>,
    pub(super) own: Option<&'a TreeEntry>,
    /// The cluster's entry, at `from` or else at `path`.
    pub(super) theirs: Option<&'a TreeEntry>,
}

impl Pair<'_> {
    /// The path of the cluster's entry.
    pub(super) fn place(&self) -> &Bytes {
        self.from.as_ref().unwrap_or(&self.path)
    }

    /// Whether the node has a file of a conflict that the cluster lacks. A merge that is cut short leaves it empty.
    pub(super) fn lacks_part(&self) -> bool {
        let is_missing = self.theirs.is_none_or(|theirs| theirs.size() == 0);
        self.own.is_some() && is_missing && record::is_part(&self.path)
    }
}

/// What was at a path at the fork.
#[derive(Clone, Copy)]
pub(super) enum Common<'a> {
    /// One of the trees still has it.
    Entry(&'a TreeEntry),
    /// This was there once, but the base is from before the fork, and lacks the changes in between.
    Unknown(&'a TreeEntry),
    /// None of the trees has an entry from then.
    NotFound,
    /// Nothing, whatever the base has: the cluster has had exactly the local tree, and made its entry later.
    Vacant,
}

impl<'a> Common<'a> {
    pub(super) fn entry(self) -> Option<&'a TreeEntry> {
        match self {
            Self::Entry(entry) | Self::Unknown(entry) => Some(entry),
            Self::NotFound | Self::Vacant => None,
        }
    }
}

impl<'a> Divergence<'a> {
    /// The paths at which the trees differ, except locks.
    pub(super) fn pairs(&self) -> impl Iterator<Item = Pair<'a>> {
        let present = listed(self.own, |_| true).filter_map(|(path, own)| {
            let from = guest_elsewhere(self.cluster, &path);
            let theirs = find(self.cluster, from.as_ref().unwrap_or(&path));
            let is_same = from.is_none() && theirs.is_some_and(|it| is_alike(own, it));
            (!is_same).then_some(Pair {
                path,
                from,
                own: Some(own),
                theirs,
            })
        });
        let unshared = listed(self.cluster, |entry| !self.is_shared(entry));
        let absent = unshared.filter(|(path, _)| !self.is_in_own(path));
        present.chain(absent.map(|(path, theirs)| Pair {
            path,
            from: None,
            own: None,
            theirs: Some(theirs),
        }))
    }

    /// Whether the node has changed a path. `merged`: what merges have brought into its tree. `agreed`: the version after
    /// which they may have gone on without the cluster.
    pub(super) fn own_answer(
        &self,
        pair: &Pair<'_>,
        merged: &Receipt,
        agreed: TreeVersion,
    ) -> Answer {
        let path = &pair.path;
        let Some(own) = pair.own else {
            return pair
                .theirs
                .map_or(Answer::Unchanged, |it| self.absence(path, it));
        };
        if self.is_own_change(own) {
            let is_brought = path != RECEIPTS && (!is_temporary(path) || self.node.brings(own));
            return if is_brought || own.is_dir() {
                self.rewrite(path, own)
            } else {
                Answer::Unchanged
            };
        }
        if let Some(reason) = self.doubt_about(pair, own) {
            return Answer::Unknown(reason);
        }
        if self.is_unproven_merge(path, own, merged, agreed) {
            Answer::Unknown(DOUBTFUL)
        } else {
            Answer::Unchanged
        }
    }

    /// Whether the node has changed a path by an entry that it has written after the fork.
    pub(super) fn rewrite(&self, path: &[u8], own: &TreeEntry) -> Answer {
        let common = self.common(path);
        if common.entry().is_none_or(|old| !is_alike(old, own)) {
            return Answer::Changed;
        }
        let place = guest_elsewhere(self.cluster, path);
        let theirs = find(self.cluster, place.as_deref().unwrap_or(path));
        let differs = !own.is_dir() && theirs.is_none_or(|theirs| !is_alike(own, theirs));
        match common {
            // It only seems unchanged: the cluster may have a change that this write has undone.
            Common::Unknown(_) if differs => Answer::Unknown(TAKEN_BACK),
            _ => Answer::Unchanged,
        }
    }

    /// Whether the node has deleted an entry of the cluster that its tree lacks.
    fn absence(&self, path: &[u8], theirs: &TreeEntry) -> Answer {
        // A base from before the fork would make a deletion that both trees have had look like that of a later file.
        if matches!(self.common(path), Common::Vacant) {
            return Answer::Unchanged;
        }
        if !self.has_deleted(path, theirs) {
            if Some(theirs.created()) <= self.doubt.had_before_repair {
                return Answer::Unknown(DAMAGED);
            }
            if self.may_have_had(theirs) {
                return Answer::Unknown(MISSED);
            }
            let is_earlier = |past: Unrecorded| past.has_worked && theirs.created() <= past.start;
            return if self.doubt.unrecorded.is_some_and(is_earlier) && !theirs.is_dir() {
                Answer::Unknown(UNRECORDED)
            } else {
                Answer::Unchanged
            };
        }
        // The base is from after any repair, so what it has was really deleted.
        let is_in_base = self.is_in_base(path);
        if self.doubt.is_own_damaged && !is_in_base || matches!(self.scope, Scope::Repaired { .. })
        {
            return Answer::Unknown(DAMAGED);
        }
        if !theirs.is_dir() && is_status(path) {
            // It only goes with its directory, which could not be removed otherwise.
            return match self.own.lookup(split(path).0) {
                Some(_) => Answer::Unchanged,
                None => Answer::Changed,
            };
        }
        // A tree that ends at the fork has deleted nothing since.
        let may_have_missed = self.is_unproven(theirs.changed()) || self.own.version() <= self.fork;
        if may_have_missed && !is_in_base {
            Answer::Unknown(MISSED)
        } else {
            Answer::Changed
        }
    }

    /// Whether the cluster has changed a path.
    pub(super) fn cluster_answer(&self, pair: &Pair<'_>) -> Answer {
        let has_changed = match (pair.own, pair.theirs) {
            (own, None) => own.is_some_and(|own| self.existed(&pair.path, own)),
            // A status goes with its directory, whatever it says by now.
            (None, Some(theirs)) if !theirs.is_dir() && is_status(&pair.path) => false,
            (_, Some(theirs)) => {
                let old = self.common(pair.place()).entry();
                old.is_none_or(|old| !is_alike(old, theirs))
            }
        };
        if has_changed {
            return Answer::Changed;
        }
        self.caution_about(pair)
            .map_or(Answer::Unchanged, Answer::Unknown)
    }

    /// Why the cluster may have had the node's change, and undone it.
    fn caution_about(&self, pair: &Pair<'_>) -> Option<&'static str> {
        let (caution, path) = (self.caution?, &pair.path);
        // These are never listed, and one that comes back does less harm than one that is lost.
        if record::is_part(path) || is_status(path) && pair.own.is_some() {
            return None;
        }
        let made = self.origin(path).zip(caution.until);
        if made.is_some_and(|(origin, until)| origin.version > until) {
            return None;
        }
        let is_safe = match pair.theirs {
            Some(theirs) => theirs.changed() <= self.fork,
            None => caution
                .new_after
                .is_some_and(|it| self.is_first_at(path, it)),
        };
        (!is_safe).then_some(caution.reason)
    }

    /// Why a local entry that is not known to be a change may be the only copy.
    fn doubt_about(&self, pair: &Pair<'_>, own: &TreeEntry) -> Option<&'static str> {
        let (path, version) = (&pair.path, own.changed());
        let is_made_up = matches!(self.scope, Scope::Repaired { until } if version > until);
        if is_made_up || self.own.has_children(own.inode) || path == RECEIPTS || is_temporary(path)
        {
            return None;
        }
        let is_unshared = !self.doubt.shares(version);
        let is_above = match self.doubt.unrecorded {
            Some(past) if is_unshared && is_status(path) => past.is_preferred,
            _ => self.doubt.above.is_some_and(|it| version > it),
        };
        if is_above || is_unshared && own.writer == 0 {
            return Some(DOUBTFUL);
        }
        let is_missing = pair.theirs.is_none() && self.cluster.get(own.inode).is_none();
        (is_missing && self.doubt.is_cluster_damaged).then_some(LOST)
    }

    /// Whether a merge that went on offline has taken a local file for applied or listed, although the cluster may never
    /// have had it. That also holds for versions that are proven here: the cluster may descend from the dropout, and a
    /// new term leaves no record of that. Only an identical entry shows how far the trees agree.
    fn is_unproven_merge(
        &self,
        path: &[u8],
        own: &TreeEntry,
        merged: &Receipt,
        agreed: TreeVersion,
    ) -> bool {
        let is_brought = if record::is_part(path) {
            merged.is_abridged || merged.keys().next().is_some()
        } else {
            !is_status(path) && merged.brings(key_of(path))
        };
        if !is_brought || own.is_dir() || !self.has_all_writes() {
            return false;
        }
        // A file that is merely created in both trees has nothing to lose.
        let theirs = self.cluster.get(own.inode);
        let is_common = own.changed() == own.created()
            && theirs.is_some_and(|it| it.parent == own.parent && it.name == own.name);
        let may_differ = (agreed.next()..=self.fork).contains(&own.changed());
        self.is_unproven(own.changed()) || may_differ && !is_common
    }

    /// Whether the node's version of a status file stands where the table has a conflict, since those are never listed.
    pub(super) fn has_better_status(&self, pair: &Pair<'_>, answer: Answer) -> bool {
        let Some(own) = pair.own.filter(|_| is_status(&pair.path)) else {
            return false;
        };
        let is_newer = self.node.has_newer_status;
        // Without a known common past, the cluster may never have had a status that it lacks.
        let is_unrelated = matches!(self.scope, Scope::Unverified { .. } | Scope::Status);
        let has_room = self.cluster.lookup(split(&pair.path).0).is_some();
        match (answer, pair.theirs) {
            // One from before the fork counts as changed only for a doubt, and its node has written a later one since.
            (Answer::Changed, Some(theirs)) => {
                is_newer || theirs.changed() <= self.fork && role(&pair.path) == Role::LrmStatus
            }
            (Answer::Changed, None) => (is_newer || is_unrelated) && has_room,
            // It has the content that it had before the fork.
            _ if self.is_own_change(own) => false,
            (_, None) => has_room,
            (_, Some(theirs)) => self.doubt.unrecorded.is_some_and(|past| {
                let is_ahead = is_newer && self.own.version() > self.cluster.version();
                past.is_preferred && (theirs.changed() <= past.start || is_ahead)
            }),
        }
    }

    /// Whether all that was written to the local tree after the fork counts as a change.
    pub(super) fn has_all_writes(&self) -> bool {
        let is_offline = self.scope
            == Scope::Unverified {
                until: self.own.version(),
            };
        let is_intact = matches!(self.scope, Scope::All | Scope::Whole { .. } | Scope::Status);
        (is_intact || is_offline) && !self.doubt.is_own_damaged
    }

    /// The last version that both trees are known to have had.
    pub(super) fn last_common(&self) -> TreeVersion {
        capped(self.fork, self.doubt.shared)
    }

    /// Whether the local tree is known to have had no file at a path between its base and this version.
    fn is_first_at(&self, path: &[u8], version: TreeVersion) -> bool {
        let (Some(own), Some(departure)) = (find(self.own, path), &self.node.departure) else {
            return false;
        };
        let earlier = [key_of(path), 0].map(|key| departure.replaced.get(&key).copied());
        own.created() > version && earlier.into_iter().flatten().all(|inode| inode > version)
    }

    pub(super) fn is_own_change(&self, entry: &TreeEntry) -> bool {
        entry.changed() > self.fork
            && match self.scope {
                Scope::All | Scope::Whole { .. } | Scope::Takeover { .. } => true,
                Scope::Status => self
                    .own
                    .path_of(entry.inode)
                    .is_some_and(|it| is_volatile(&it)),
                Scope::Repaired { until } => entry.changed() <= until,
                Scope::Unverified { until } => entry.changed() <= until || entry.writer == 0,
            }
    }

    /// Whether neither side has touched an entry of the cluster.
    fn is_shared(&self, entry: &TreeEntry) -> bool {
        entry.changed() <= self.fork && self.own.get(entry.inode).is_some_and(|own| **own == *entry)
    }

    /// Whether the local tree has this path, or its guest at another one.
    fn is_in_own(&self, path: &[u8]) -> bool {
        self.own.find(path).is_some() || guest_elsewhere(self.own, path).is_some()
    }

    /// Whether the cluster is known to have at a path what it had at the fork, whichever version that was.
    pub(super) fn is_as_at_fork(&self, path: &[u8]) -> bool {
        let is_older = |idle| find(self.cluster, path).is_some_and(|it| it.changed() <= idle);
        matches!(self.scope, Scope::Whole { idle } if !is_volatile(path) || is_older(idle))
    }

    pub(super) fn common(&self, path: &[u8]) -> Common<'_> {
        let (theirs, is_intact) = (find(self.cluster, path), self.scope == Scope::All);
        if self.is_as_at_fork(path) {
            return theirs.map_or(Common::NotFound, Common::Entry);
        }
        if is_intact
            && self.doubt.above.is_none()
            && self.own.version() <= self.fork
            && theirs.is_some_and(|entry| entry.changed() > self.fork)
            && !self.is_in_own(path)
        {
            return Common::Vacant;
        }
        // It is exact, whereas a version in the cluster's tree may be from another history.
        if let Some(base) = self.base.filter(|base| base.version() == self.fork) {
            return find(base, path).map_or(Common::NotFound, Common::Entry);
        }
        let theirs = theirs.filter(|entry| self.doubt.shares(entry.changed()));
        // A dropout may never have had it. If it has, its base shows that.
        let theirs =
            theirs.filter(|entry| self.base.is_none() || !self.is_unproven(entry.changed()));
        let own = [Some(self.own), self.base].map(|tree| find(tree?, path));
        let mut entries = [theirs].into_iter().chain(own).flatten();
        let has_gap = self.base.is_some_and(|base| base.version() < self.fork);
        match entries.find(|entry| entry.changed() <= self.fork) {
            Some(entry) if is_intact && has_gap => Common::Unknown(entry),
            Some(entry) => Common::Entry(entry),
            None => Common::NotFound,
        }
    }

    /// What was at a path at the fork, if that is known.
    pub(super) fn at_fork(&self, path: &[u8]) -> Option<&TreeEntry> {
        match self.common(path) {
            Common::Entry(entry) => Some(entry),
            _ => None,
        }
    }

    /// Whether the path, or the guest, of a local entry that the cluster lacks existed at the fork.
    fn existed(&self, path: &[u8], own: &TreeEntry) -> bool {
        if self.is_as_at_fork(path) {
            return false;
        }
        if let Scope::Takeover { parted } = self.scope
            && (parted.is_some_and(|parted| own.created() <= parted) || self.is_in_base(path))
        {
            return true;
        }
        let moved_from = self.base.and_then(|base| guest_elsewhere(base, path));
        let common = self.common(moved_from.as_deref().unwrap_or(path));
        if common.entry().is_some() {
            return true;
        }
        // An old inode that had another path at the fork was renamed to this one.
        let mut trees = [Some(self.cluster), self.base].into_iter().flatten();
        let was_elsewhere = |tree: &Tree| {
            tree.get(own.inode)
                .is_some_and(|e| e.changed() <= self.fork)
        };
        own.created() <= self.fork && !trees.any(was_elsewhere)
    }

    pub(super) fn is_in_base(&self, path: &[u8]) -> bool {
        self.base
            .is_some_and(|base| base.find(path).is_some() || guest_elsewhere(base, path).is_some())
    }

    /// Whether the other tree may have another change under this version, before the fork.
    fn is_unproven(&self, version: TreeVersion) -> bool {
        let is_within = |(after, end)| after < version && version <= self.fork.min(end);
        self.scope == Scope::All && self.doubt.unproven.is_some_and(is_within)
    }

    /// Whether the local tree had, and then lost, an entry of the cluster whose path it lacks.
    pub(super) fn has_deleted(&self, path: &[u8], theirs: &TreeEntry) -> bool {
        let is_old = theirs.changed() <= self.fork
            || (self
                .base
                .is_none_or(|base| base.version() < theirs.created())
                && theirs.created() <= self.fork
                && self.own.get(theirs.inode).is_none());
        self.is_in_base(path)
            || self.is_as_at_fork(path)
            || (is_old && matches!(self.scope, Scope::All | Scope::Takeover { .. }))
    }

    /// Whether the node may have had an entry of the cluster from after the fork, and deleted it since.
    fn may_have_had(&self, theirs: &TreeEntry) -> bool {
        let last = match self.scope {
            Scope::Takeover { parted } => parted,
            _ => self.doubt.renumbered,
        };
        theirs.created() > self.fork
            && last.is_some_and(|last| theirs.created() <= last)
            && self.own.version() > self.fork
    }
}
