//! Finds the offline changes: compares two trees with their common base.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::change::{OfflineChange, Origin, Phase, State};
use super::companions::follows_guests;
use super::locks::locks;
use super::paths::{
    CONF, RECEIPTS, find, guest_elsewhere, is_alike, is_lock, is_status, is_temporary, is_volatile,
    listed, node_dir,
};
use super::reason::Reason;
use super::receipts::{Receipt, key_of};
use super::record::{self, Version};
use super::{Caution, Divergence, Scope, Stretch, Unrecorded};
use crate::memdb::{GuestPath, Tree, TreeEntry, components, split};
use crate::numbers::{TreeVersion, capped};

const DAMAGED: &str = "it was missing after a repair: deleted, or lost to the damage";
const MISSED: &str = "the node lacks it: deleted, or missed as the node lost its connection";
const UNRECORDED: &str = "the node lacks it: deleted, or never had";
const DOUBTFUL: &str = "it may be an offline change, or an outdated version";
const TAKEN_BACK: &str = "it may take back a change that the node had in common with the cluster";
const LOST: &str = "the cluster lacks it after a repair: deleted, or lost to the damage";
const OVERRULED: &str = "a node that was away overwrote the cluster's version with it";
const RESTORED: &str = "a node that was away deleted it, and the cluster restored it";

/// The highest version of an entry that is identical in both trees; 0 if there is none.
pub(crate) fn estimate_fork(own: &Tree, cluster: &Tree) -> TreeVersion {
    let common = identical(own, cluster);
    common
        .map(|entry| entry.changed())
        .max()
        .unwrap_or_default()
}

/// The same without the entries of local mode. Those do not name their node, so two nodes can make the same one.
pub(crate) fn earliest_fork(own: &Tree, cluster: &Tree) -> TreeVersion {
    let ordered = identical(own, cluster).filter(|entry| entry.writer != 0);
    ordered
        .map(|entry| entry.changed())
        .max()
        .unwrap_or_default()
}

fn identical<'a>(own: &'a Tree, cluster: &Tree) -> impl Iterator<Item = &'a Arc<TreeEntry>> {
    let entries = own.entries().values();
    entries.filter(|entry| cluster.get(entry.inode) == Some(entry))
}

/// The changes, in the order in which they can be applied. `merged`: what
/// merges have brought into the local tree. `has_merged_alone`: whether one of them may have gone on after the fork.
pub(super) fn changes(
    trees: &Divergence<'_>,
    merged: &Receipt,
    has_merged_alone: bool,
    now: u32,
) -> Vec<OfflineChange> {
    let mut search = Search::new(trees, now);
    for (path, entry) in listed(trees.own, |entry| trees.is_own_change(entry)) {
        search.written(&path, entry);
    }
    for (path, entry) in listed(trees.own, |entry| trees.doubt_about(entry).is_some()) {
        search.doubted(&path, entry);
    }
    for (path, entry) in listed(trees.cluster, |entry| !trees.is_shared(entry)) {
        search.deleted(&path, entry);
    }
    if trees.scope == Scope::Takeover {
        let is_lost = |entry: &TreeEntry| {
            entry.changed() <= trees.fork
                && trees.cluster.get(entry.inode).is_none_or(|e| **e != *entry)
        };
        for (path, entry) in listed(trees.own, is_lost) {
            search.restore(&path, entry);
        }
    }
    if trees.has_all_writes() && (merged.is_abridged || merged.keys().next().is_some()) {
        search.unproven(merged, has_merged_alone);
    }
    if trees.has_all_writes() || trees.scope == Scope::Takeover {
        search.locks();
    }
    let mut found = search.found;
    if let Some(Caution {
        until,
        new_after,
        reason,
    }) = trees.caution
    {
        // A conflict that was resolved may open again; one that was lost would be gone for good.
        let is_meant = |it: &OfflineChange| {
            it.origin
                .zip(until)
                .is_none_or(|(origin, until)| origin.version <= until)
                && !record::is_part(&it.path)
                && !it.is_repeatable()
        };
        for change in found
            .iter_mut()
            .filter(|it| !it.is_conflict() && is_meant(it))
        {
            let theirs = find(trees.cluster, change.from.as_ref().unwrap_or(&change.path));
            let is_new =
                theirs.is_none() && new_after.is_some_and(|it| trees.is_first_at(&change.path, it));
            if theirs.is_none_or(|theirs| theirs.changed() > trees.fork) && !is_new {
                change.phase = Phase::Conflict(reason.into());
            }
        }
    }
    found.retain(|change| !(change.is_conflict() && is_volatile(&change.path)));
    // The files of a conflict are named by their content: the cluster has this one, or resolved it.
    found.retain(|change| !(change.is_conflict() && record::is_part(&change.path)));
    drop_implied_directories(&mut found);
    found.sort_by_cached_key(|change| {
        let (rank, depth) = match &change.wanted {
            _ if change.path == CONF || is_lock(&change.path) => (0, 0),
            _ if change.from.is_some() => (1, 0),
            Version::Absent => (2, components(&change.path).count()),
            _ => (3, 0),
        };
        let is_late = follows_guests(&change.path);
        (is_late, rank, Reverse(depth), change.path.clone())
    });
    found
}

/// The files that were changed, and then changed back.
pub(super) fn reverted(trees: &Divergence<'_>, now: u32) -> Vec<OfflineChange> {
    let search = Search::new(trees, now);
    listed(trees.own, |entry| {
        !entry.is_dir() && trees.is_own_change(entry)
    })
    .filter(|(path, own)| {
        !is_status(path) && !record::is_part(path) && trees.has_changed(path, own) == Some(false)
    })
    .map(|(path, own)| OfflineChange {
        phase: Phase::Reverted,
        ..search.change(&path, None, Some(own))
    })
    .collect()
}

/// A new directory needs no change if something is created in it.
fn drop_implied_directories(found: &mut Vec<OfflineChange>) {
    let parents: BTreeSet<Bytes> = found
        .iter()
        .filter(|change| !change.is_conflict() && change.wanted != Version::Absent)
        .map(|change| change.path.slice_ref(split(&change.path).0))
        .collect();
    found.retain(|change| change.wanted != Version::Directory || !parents.contains(&change.path));
}

/// What was at a path at the fork.
#[derive(Clone, Copy)]
enum Common<'a> {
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
    fn entry(self) -> Option<&'a TreeEntry> {
        match self {
            Self::Entry(entry) | Self::Unknown(entry) => Some(entry),
            Self::NotFound | Self::Vacant => None,
        }
    }
}

impl Divergence<'_> {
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
        let (Some(own), Some(replaced)) = (find(self.own, path), &self.node.replaced) else {
            return false;
        };
        let earlier = [key_of(path), 0]
            .into_iter()
            .filter_map(|key| replaced.get(&key));
        earlier
            .chain([&own.created()])
            .all(|inode| *inode > version)
    }

    /// Where a change comes from.
    fn origin(&self, path: &[u8]) -> Option<Origin> {
        let last = self.sessions.last()?;
        let made = find(self.own, path).map(|entry| entry.changed());
        let version = made.filter(|made| *made > self.fork).unwrap_or(last.end);
        Some(Origin {
            fork: self.fork,
            session: Stretch::name_of(self.sessions, version).unwrap_or(last.session),
            version,
        })
    }

    fn is_own_change(&self, entry: &TreeEntry) -> bool {
        entry.changed() > self.fork
            && match self.scope {
                Scope::All | Scope::Whole { .. } | Scope::Takeover => true,
                Scope::Status => self
                    .own
                    .path_of(entry.inode)
                    .is_some_and(|it| is_volatile(&it)),
                Scope::Repaired { until } => entry.changed() <= until,
                Scope::Unverified { until } => entry.changed() <= until || entry.writer == 0,
            }
    }

    /// Why an entry that is not known to be a change is kept all the same.
    fn doubt_about(&self, entry: &TreeEntry) -> Option<&'static str> {
        let is_made_up = matches!(self.scope, Scope::Repaired { until } if entry.changed() > until);
        let is_local = entry.writer == 0 && !self.doubt.shares(entry.changed());
        let is_status = || {
            self.own
                .path_of(entry.inode)
                .is_some_and(|it| is_status(&it))
        };
        let is_above = match self.doubt.unrecorded {
            Some(past) if !self.doubt.shares(entry.changed()) && is_status() => past.is_preferred,
            _ => self.doubt.above.is_some_and(|it| entry.changed() > it),
        };
        if is_made_up || self.is_own_change(entry) {
            None
        } else if is_above || is_local {
            Some(DOUBTFUL)
        } else {
            let is_missing =
                self.doubt.is_cluster_damaged && self.cluster.get(entry.inode).is_none();
            is_missing.then_some(LOST)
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
    fn is_as_at_fork(&self, path: &[u8]) -> bool {
        let is_older = |idle| find(self.cluster, path).is_some_and(|it| it.changed() <= idle);
        matches!(self.scope, Scope::Whole { idle } if !is_volatile(path) || is_older(idle))
    }

    fn common(&self, path: &[u8]) -> Common<'_> {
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

    /// Whether an entry has the content that its path had at the fork.
    fn is_unchanged(&self, path: &[u8], entry: &TreeEntry) -> bool {
        let old = self.common(path).entry();
        old.is_some_and(|old| is_alike(old, entry))
    }

    /// Whether a local entry that was written after the fork differs from what was there. `None` if it only seems
    /// unchanged: the cluster may have a change that this write has undone.
    fn has_changed(&self, path: &[u8], own: &TreeEntry) -> Option<bool> {
        let differs = || {
            let place = guest_elsewhere(self.cluster, path);
            let theirs = find(self.cluster, place.as_deref().unwrap_or(path));
            theirs.is_none_or(|theirs| !is_alike(own, theirs))
        };
        match self.common(path) {
            Common::Unknown(old) if is_alike(old, own) && !own.is_dir() && differs() => None,
            common => Some(common.entry().is_none_or(|old| !is_alike(old, own))),
        }
    }

    /// Whether the path, or the guest, of a local entry that the cluster lacks existed at the fork.
    fn existed(&self, path: &[u8], own: &TreeEntry) -> bool {
        if self.is_as_at_fork(path) {
            return false;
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

    /// Whether the cluster needs this file of a conflict, which is or may be a change. One that was resolved may open
    /// again; one that was lost would be gone for good.
    fn lacks_part(&self, path: &[u8], own: &TreeEntry) -> bool {
        if !record::is_part(path) {
            return false;
        }
        match find(self.cluster, path) {
            // A merge that was cut short leaves it empty.
            Some(theirs) => theirs.size() == 0 && own.size() > 0,
            // The cluster has not resolved a conflict whose creation it may have missed.
            None => !self.is_own_change(own) || self.is_unproven(own.created()),
        }
    }

    /// Whether the cluster has the directory of a path.
    fn has_room_for(&self, path: &[u8]) -> bool {
        self.cluster.lookup(split(path).0).is_some()
    }

    /// Whether a majority has deleted a guest that the local tree lacks, before any offline changes.
    fn was_deleted_online(&self, id: u32) -> bool {
        let lacks_it = |base: &Tree| base.version() > self.fork && base.guests().get(id).is_none();
        self.scope == Scope::All && (self.node.was_online || self.base.is_some_and(lacks_it))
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
    fn has_deleted(&self, path: &[u8], theirs: &TreeEntry) -> bool {
        let is_old = theirs.changed() <= self.fork
            || (self
                .base
                .is_none_or(|base| base.version() < theirs.created())
                && theirs.created() <= self.fork
                && self.own.get(theirs.inode).is_none());
        self.is_in_base(path)
            || self.is_as_at_fork(path)
            || (is_old && matches!(self.scope, Scope::All | Scope::Takeover))
    }

    /// Whether a dropout may have had an entry of the cluster under a lower version, and deleted it since.
    fn may_have_had(&self, theirs: &TreeEntry) -> bool {
        theirs.created() > self.fork
            && Some(theirs.created()) <= self.doubt.renumbered
            && self.own.version() > self.fork
    }
}

struct Search<'a> {
    trees: Divergence<'a>,
    now: u32,
    found: Vec<OfflineChange>,
}

impl<'a> Search<'a> {
    fn new(trees: &Divergence<'a>, now: u32) -> Self {
        Self {
            trees: *trees,
            now,
            found: Vec::new(),
        }
    }

    fn is_takeover(&self) -> bool {
        self.trees.scope == Scope::Takeover
    }

    fn change(
        &self,
        path: &Bytes,
        old: Option<&TreeEntry>,
        new: Option<&TreeEntry>,
    ) -> OfflineChange {
        let is_gone = |dir| self.trees.own.find(dir).is_none();
        let is_with_node = new.is_none() && node_dir(path).is_some_and(is_gone);
        // Without a record of who has deleted a guest, it stays only if its node's whole directory is gone.
        let is_destroyed = |guest: GuestPath| {
            self.trees.node.destroyed.contains(&guest.id)
                || (self.trees.is_as_at_fork(path) || self.trees.was_deleted_online(guest.id))
                    && !is_with_node
        };
        OfflineChange {
            path: path.clone(),
            from: None,
            expected: State::new(old),
            wanted: Version::new(new),
            phase: Phase::Pending,
            // A deletion leaves no entry that would have its time.
            time: new.map_or(self.now, |entry| entry.mtime),
            is_timed: new.is_some(),
            is_takeover: self.is_takeover(),
            is_with_node,
            is_local: is_lock(path) && new.is_some_and(|entry| entry.writer == 0),
            is_by_owner: new.is_none() && GuestPath::parse(path).is_some_and(is_destroyed),
            is_unconditional: false,
            is_suspension: false,
            is_guard: false,
            origin: self.trees.origin(path),
        }
    }

    fn apply(&mut self, path: &Bytes, old: Option<&TreeEntry>, new: Option<&TreeEntry>) {
        self.found.push(self.change(path, old, new));
    }

    fn conflict(&mut self, path: &Bytes, kept: Option<&TreeEntry>, reason: impl Into<Reason>) {
        self.found
            .push(self.change(path, None, kept).as_conflict(reason));
    }

    /// A local entry was created, written or renamed.
    fn written(&mut self, path: &Bytes, own: &TreeEntry) {
        let trees = self.trees;
        if !own.is_dir() && (path == RECEIPTS || is_temporary(path) && !trees.node.brings(own)) {
            return;
        }
        match trees.has_changed(path, own) {
            Some(false) if self.is_takeover() => return self.restore(path, own),
            Some(false) => return,
            _ if trees.lacks_part(path, own) => return self.apply(path, None, Some(own)),
            None => return self.conflict(path, Some(own), TAKEN_BACK),
            Some(true) => {}
        }
        let from = guest_elsewhere(trees.cluster, path);
        let place = from.as_ref().unwrap_or(path);
        let Some(theirs) = find(trees.cluster, place) else {
            let existed = trees.existed(path, own);
            // Without a known common past, the cluster may never have had a status that it lacks.
            let is_unrelated = matches!(trees.scope, Scope::Unverified { .. } | Scope::Status);
            let is_newer = is_status(path)
                && (trees.node.has_newer_status || is_unrelated)
                && trees.has_room_for(path);
            if existed && !self.is_takeover() && !is_newer {
                return self.conflict(path, Some(own), Reason::Deleted);
            }
            if existed {
                self.conflict(path, None, RESTORED);
            }
            return self.apply(path, None, Some(own));
        };
        if from.is_none() && is_alike(own, theirs) {
            return;
        }
        if !trees.is_unchanged(place, theirs) {
            if !(self.is_takeover() || is_status(path) && trees.node.has_newer_status) {
                let reason = from.as_deref().map_or(Reason::Changed, Reason::vmid_taken);
                let change = self.change(path, trees.common(path).entry(), Some(own));
                return self.found.push(change.as_conflict(reason));
            }
            self.conflict(place, Some(theirs), OVERRULED);
        }
        if own.is_dir() == theirs.is_dir() {
            let change = self.change(path, Some(theirs), Some(own));
            self.found.push(OfflineChange { from, ..change });
        } else {
            self.apply(place, Some(theirs), None);
            self.apply(path, None, Some(own));
        }
    }

    /// Locks were taken, refreshed or released.
    fn locks(&mut self) {
        let trees = self.trees;
        for (path, own) in locks(trees.own) {
            if own.changed() > trees.fork && trees.node.brings(own) {
                self.apply(&path, None, Some(own));
            }
        }
        for (path, theirs) in locks(trees.cluster) {
            let is_released = trees.own.find(&path).is_none() && trees.has_deleted(&path, theirs);
            if is_released && theirs.writer == trees.node.id {
                self.apply(&path, Some(theirs), None);
            }
        }
    }

    /// A local entry may be the only copy, or one that the cluster has since replaced or deleted.
    fn doubted(&mut self, path: &Bytes, own: &TreeEntry) {
        let trees = self.trees;
        let Some(reason) = trees.doubt_about(own) else {
            return;
        };
        let theirs = find(trees.cluster, path);
        let is_replaced = || theirs.is_some() || guest_elsewhere(trees.cluster, path).is_some();
        let is_there =
            theirs.is_some_and(|it| is_alike(own, it)) || reason == LOST && is_replaced();
        if is_there || trees.own.has_children(own.inode) || path == RECEIPTS || is_temporary(path) {
            return;
        }
        if !record::is_part(path) && !is_status(path) {
            self.conflict(path, Some(own), reason);
        } else if trees.lacks_part(path, own) || theirs.is_none() && trees.has_room_for(path) {
            // A conflict that was resolved may open again, and a status come back. One that was lost is gone for good.
            self.apply(path, None, Some(own));
        } else if let (Some(past), Some(theirs)) = (trees.doubt.unrecorded, theirs)
            && is_status(path)
            && past.is_preferred
            && (theirs.changed() <= past.start
                || trees.node.has_newer_status && trees.own.version() > trees.cluster.version())
        {
            self.apply(path, Some(theirs), Some(own));
        }
    }

    /// The local tree may lack an entry of the cluster.
    fn deleted(&mut self, path: &Bytes, theirs: &TreeEntry) {
        let trees = self.trees;
        // A base from before the fork would make a deletion that both trees have had look like that of a later file.
        if trees.is_in_own(path) || matches!(trees.common(path), Common::Vacant) {
            return;
        }
        if !trees.has_deleted(path, theirs) {
            let is_unrecorded =
                |past: Unrecorded| past.has_worked && theirs.created() <= past.start;
            if trees.may_have_had(theirs) && !is_status(path) {
                self.conflict(path, None, MISSED);
            } else if trees.doubt.unrecorded.is_some_and(is_unrecorded) && !theirs.is_dir() {
                self.conflict(path, None, UNRECORDED);
            }
            return;
        }
        // The base is from after any repair, so what it has was really deleted.
        let is_repaired = (trees.doubt.is_own_damaged && !trees.is_in_base(path))
            || matches!(trees.scope, Scope::Repaired { .. });
        // A tree that ends at the fork has deleted nothing since.
        let may_have_missed =
            trees.is_unproven(theirs.changed()) || trees.own.version() <= trees.fork;
        if !theirs.is_dir() && is_status(path) {
            // It only goes with its directory, which could not be removed otherwise.
            if !is_repaired && trees.own.lookup(split(path).0).is_none() {
                self.apply(path, Some(theirs), None);
            }
        } else if is_repaired {
            self.conflict(path, None, DAMAGED);
        } else if may_have_missed && !trees.is_in_base(path) {
            self.conflict(path, None, MISSED);
        } else if trees.is_unchanged(path, theirs) {
            self.apply(path, Some(theirs), None);
        } else if self.is_takeover() {
            self.conflict(path, Some(theirs), OVERRULED);
            self.apply(path, Some(theirs), None);
        } else {
            self.conflict(path, None, Reason::Changed);
        }
    }

    /// A merge that went on offline has taken such files for applied or listed, but the cluster may never have
    /// had them. That also holds for versions that are proven here: the cluster may descend from the dropout, and a
    /// new term leaves no record of that. Only an identical entry shows how far the trees agree.
    fn unproven(&mut self, merged: &Receipt, has_merged_alone: bool) {
        let trees = self.trees;
        let agreed = match has_merged_alone && trees.scope == Scope::All {
            true => trees.estimate,
            false => trees.fork,
        };
        let may_differ = |entry: &TreeEntry| {
            // A file that is merely created in both trees has nothing to lose.
            let is_common = entry.changed() == entry.created()
                && trees
                    .cluster
                    .get(entry.inode)
                    .is_some_and(|it| it.parent == entry.parent && it.name == entry.name);
            trees.is_unproven(entry.changed())
                || (agreed.next()..=trees.fork).contains(&entry.changed()) && !is_common
        };
        let doubted = BTreeSet::from_iter(self.found.iter().map(|it| it.path.clone()));
        let unproven = listed(trees.own, |it| !it.is_dir() && may_differ(it));
        for (path, own) in unproven.filter(|(path, _)| !doubted.contains(path)) {
            let theirs = find(trees.cluster, &path);
            if record::is_part(&path) {
                if trees.lacks_part(&path, own) {
                    self.apply(&path, None, Some(own));
                }
            } else if theirs.is_none_or(|it| !is_alike(own, it)) && merged.brings(key_of(&path)) {
                self.conflict(&path, Some(own), DOUBTFUL);
            }
        }
    }

    /// After a takeover: the other side may have deleted an entry that the cluster needs.
    fn restore(&mut self, path: &Bytes, own: &TreeEntry) {
        let other = self.trees.cluster;
        if other.find(path).is_some() || guest_elsewhere(other, path).is_some() || is_status(path) {
            return;
        }
        let is_needed = path == CONF
            || GuestPath::parse(path).is_some()
            || node_dir(path).is_some_and(|dir| other.find(dir).is_none());
        if is_needed {
            self.conflict(path, None, RESTORED);
            self.apply(path, None, Some(own));
        }
    }
}
