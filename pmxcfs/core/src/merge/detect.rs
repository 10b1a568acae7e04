//! Finds the offline changes. [`sides`](super::sides) says what each side has done with a path, and one table says what
//! becomes of that: see [`Divergence::compare`].

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::change::{OfflineChange, Origin, Phase, State};
use super::companions::follows_guests;
use super::locks::locks;
use super::paths::{
    CONF, find, guest_elsewhere, is_lock, is_status, is_volatile, listed, node_dir,
};
use super::reason::Reason;
use super::receipts::Receipt;
use super::record::{self, Version};
use super::sides::{Answer, Pair};
use super::{Divergence, Scope, Stretch};
use crate::cluster_id::ClusterId;
use crate::layout::{CLUSTER_ID, USED_IDS};
use crate::memdb::{GuestPath, Tree, TreeEntry, components, printable, split};
use crate::numbers::TreeVersion;

const OVERRULED: &str = "a node that was away overwrote the cluster's version with it";
const RESTORED: &str = "a node that was away deleted it, and the cluster restored it";

/// The highest version, up to `last`, of an entry that is identical in both trees; 0 if there is none.
pub(crate) fn estimate_fork(own: &Tree, cluster: &Tree, last: TreeVersion) -> TreeVersion {
    newest_identical(own, cluster, |entry| entry.changed() <= last)
}

/// [`estimate_fork`] without the entries of local mode. Those do not name their node, so two nodes can make the same one.
pub(crate) fn earliest_fork(own: &Tree, cluster: &Tree, last: TreeVersion) -> TreeVersion {
    newest_identical(own, cluster, |it| it.changed() <= last && it.writer != 0)
}

fn newest_identical(
    own: &Tree,
    cluster: &Tree,
    counts: impl Fn(&TreeEntry) -> bool,
) -> TreeVersion {
    let entries = own.entries().values().filter(|it| counts(it));
    let identical = entries.filter(|it| cluster.get(it.inode) == Some(it));
    identical.map(|it| it.changed()).max().unwrap_or_default()
}

/// The changes, in the order in which they can be applied. `merged`: what
/// merges have brought into the local tree. `has_merged_alone`: whether one of them may have gone on after the fork.
pub(super) fn changes(
    trees: &Divergence<'_>,
    merged: &Receipt,
    has_merged_alone: bool,
) -> Vec<OfflineChange> {
    let agreed = if has_merged_alone && trees.scope == Scope::All {
        estimate_fork(trees.own, trees.cluster, trees.fork)
    } else {
        trees.fork
    };
    let mut found = Vec::new();
    for pair in trees.pairs() {
        let own = trees.own_answer(&pair, merged, agreed);
        let theirs = trees.cluster_answer(&pair);
        let changes = trees.compare(&pair, own, theirs);
        tracing::debug!(
            "merge: {}: {} on the member, {} in the cluster: {}",
            printable(&pair.path),
            own.name(),
            theirs.name(),
            outcome(&changes)
        );
        found.extend(changes);
    }
    if trees.is_takeover() {
        found.extend(trees.restore());
    }
    if trees.has_all_writes() || trees.is_takeover() {
        found.extend(trees.locks());
    }
    // The files of a conflict are named by their content: the cluster has this one, or resolved it.
    found.retain(|it| !(it.is_conflict() && (is_volatile(&it.path) || record::is_part(&it.path))));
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

/// What the table has made of one path, for the log.
fn outcome(changes: &[OfflineChange]) -> &'static str {
    let conflicts = changes.iter().filter(|change| change.is_conflict()).count();
    match (changes.len() - conflicts, conflicts) {
        (0, 0) => "drop",
        (0, _) => "conflict",
        (_, 0) => "apply",
        (_, _) => "apply, and the cluster's version is the conflict",
    }
}

/// The files that were changed, and then changed back.
pub(super) fn reverted(trees: &Divergence<'_>) -> Vec<OfflineChange> {
    let written = listed(trees.own, |it| !it.is_dir() && trees.is_own_change(it));
    let reverted = written.filter(|(path, own)| {
        !is_status(path) && !record::is_part(path) && trees.rewrite(path, own) == Answer::Unchanged
    });
    let change = |(path, own)| OfflineChange {
        phase: Phase::Reverted,
        ..trees.change(&path, None, Some(own))
    };
    reverted.map(change).collect()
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

impl Divergence<'_> {
    /// Where a change comes from.
    pub(super) fn origin(&self, path: &[u8]) -> Option<Origin> {
        let last = self.sessions.last()?;
        let made = find(self.own, path).map(|entry| entry.changed());
        let version = made.filter(|made| *made > self.fork).unwrap_or(last.end);
        Some(Origin {
            fork: self.fork,
            session: Stretch::name_of(self.sessions, version).unwrap_or(last.session),
            version,
        })
    }

    /// Whether a majority has deleted a guest that the local tree lacks, before any offline changes.
    fn was_deleted_online(&self, id: u32) -> bool {
        let lacks_it = |base: &Tree| base.version() > self.fork && base.guests().get(id).is_none();
        self.scope == Scope::All && (self.node.was_online || self.base.is_some_and(lacks_it))
    }

    /// The table for a path at which the trees differ. `own` and `theirs`: whether the node and the cluster have changed it.
    fn compare(&self, pair: &Pair<'_>, own: Answer, theirs: Answer) -> Vec<OfflineChange> {
        use Answer::{Changed, Unchanged, Unknown};
        if pair.path == CLUSTER_ID {
            return Vec::from_iter(self.keep_id(pair));
        }
        // The list only grows: `decide` adds the node's numbers to whatever the cluster has by then.
        if pair.path == USED_IDS && pair.own.is_none_or(|own| !own.is_dir()) {
            let is_brought = own != Unchanged && pair.own.is_some();
            return Vec::from_iter(is_brought.then(|| self.change(&pair.path, None, pair.own)));
        }
        // A conflict that was resolved may open again; one that was lost would be gone for good.
        if own != Unchanged && pair.lacks_part() {
            return vec![self.change(&pair.path, None, pair.own)];
        }
        match (own, theirs) {
            (Unchanged, Unchanged | Changed | Unknown(_)) => Vec::new(),
            (Changed, Unchanged) => self.replace(pair),
            (Changed, Changed) => self.contest(pair),
            (Changed, Unknown(why)) => {
                Vec::from_iter(self.replace(pair).iter().map(|it| it.as_conflict(why)))
            }
            (Unknown(why), Unchanged | Changed | Unknown(_)) => vec![self.doubt(pair, why)],
        }
    }

    /// The cluster's ID stays, whatever the node has done with its own. But the tree that leads may lack the ID, or be that
    /// of a legacy member which has got another while it was away.
    fn keep_id(&self, pair: &Pair<'_>) -> Option<OfflineChange> {
        let own = pair.own.filter(|_| ClusterId::of(self.own).is_some())?;
        let is_in_base = |base: &Tree| ClusterId::of(base) == ClusterId::of(self.own);
        let was_made_alone = own.writer == 0 && !self.base.is_none_or(is_in_base);
        let is_missing = ClusterId::of(self.cluster).is_none() && !was_made_alone;
        let has_room = pair.theirs.is_none_or(|theirs| !theirs.is_dir());
        (has_room && (is_missing || self.prevails()))
            .then(|| self.change(&pair.path, pair.theirs, pair.own))
    }

    /// Whether the node's tree is that of a serving majority, and was overruled by one with which it has a past in common.
    fn prevails(&self) -> bool {
        let is_related = self.last_common() > TreeVersion::ZERO;
        self.is_takeover() && self.node.in_use.has_serving_majority && is_related
    }

    /// Puts the node's version in the place of the cluster's.
    fn replace(&self, pair: &Pair<'_>) -> Vec<OfflineChange> {
        match pair.own.zip(pair.theirs) {
            // No operation turns a file into a directory, or the other way round.
            Some((own, theirs)) if own.is_dir() != theirs.is_dir() => vec![
                self.change(pair.place(), Some(theirs), None),
                self.change(&pair.path, None, Some(own)),
            ],
            _ => vec![OfflineChange {
                from: pair.from.clone(),
                ..self.change(&pair.path, pair.theirs, pair.own)
            }],
        }
    }

    /// Both sides have changed a path. The cluster's version stands, unless the node's [prevails](Self::prevails).
    fn contest(&self, pair: &Pair<'_>) -> Vec<OfflineChange> {
        if self.prevails() || self.has_better_status(pair, Answer::Changed) {
            let reason = pair.theirs.map_or(RESTORED, |_| OVERRULED);
            let overruled = self.conflict(pair.place(), pair.theirs, reason);
            return [vec![overruled], self.replace(pair)].concat();
        }
        if pair.theirs.is_none() {
            return vec![self.conflict(&pair.path, pair.own, Reason::Deleted)];
        }
        let elsewhere = pair.from.as_deref();
        let reason = elsewhere.map_or(Reason::Changed, Reason::vmid_taken);
        let base = pair.own.and(self.common(&pair.path).entry());
        vec![self.change(&pair.path, base, pair.own).as_conflict(reason)]
    }

    /// The node's version may be the only copy, or one that the cluster has since replaced or deleted.
    fn doubt(&self, pair: &Pair<'_>, why: &'static str) -> OfflineChange {
        if self.has_better_status(pair, Answer::Unknown(why)) {
            self.change(&pair.path, pair.theirs, pair.own)
        } else {
            self.conflict(&pair.path, pair.own, why)
        }
    }

    pub(super) fn is_takeover(&self) -> bool {
        matches!(self.scope, Scope::Takeover { .. })
    }

    fn change(
        &self,
        path: &Bytes,
        old: Option<&TreeEntry>,
        new: Option<&TreeEntry>,
    ) -> OfflineChange {
        let is_gone = |dir| self.own.find(dir).is_none();
        let is_with_node = new.is_none() && node_dir(path).is_some_and(is_gone);
        // Without a record of who has deleted a guest, it stays only if its node's whole directory is gone.
        let is_destroyed = |guest: GuestPath| {
            let departure = self.node.departure.as_ref();
            departure.is_some_and(|it| it.deleted.get(&guest.id) == Some(&true))
                || (self.is_as_at_fork(path) || self.was_deleted_online(guest.id)) && !is_with_node
        };
        OfflineChange {
            expected: State::new(old),
            is_takeover: self.is_takeover(),
            is_with_node,
            is_local: is_lock(path) && new.is_some_and(|entry| entry.writer == 0),
            is_by_owner: new.is_none() && GuestPath::parse(path).is_some_and(is_destroyed),
            origin: self.origin(path),
            ..OfflineChange::leaving(path, new, self.node.now)
        }
    }

    fn conflict(
        &self,
        path: &Bytes,
        kept: Option<&TreeEntry>,
        why: impl Into<Reason>,
    ) -> OfflineChange {
        self.change(path, None, kept).as_conflict(why)
    }

    /// The locks that were taken or refreshed, and those that were released.
    fn locks(&self) -> impl Iterator<Item = OfflineChange> {
        let is_taken = |own: &TreeEntry| own.changed() > self.fork && self.node.brings(own);
        let taken = locks(self.own).filter(move |(_, own)| is_taken(own));
        let released = locks(self.cluster).filter(|(path, theirs)| {
            let is_gone = self.own.find(path).is_none() && self.has_deleted(path, theirs);
            is_gone && theirs.writer == self.node.id
        });
        let taken = taken.map(|(path, own)| self.change(&path, None, Some(own)));
        taken.chain(released.map(|(path, theirs)| self.change(&path, Some(theirs), None)))
    }

    /// After a takeover: puts back what the other side has deleted, if the cluster needs it.
    fn restore(&self) -> Vec<OfflineChange> {
        let (other, mut found) = (self.cluster, Vec::new());
        for (path, own) in listed(self.own, |_| true) {
            let is_gone = other.find(&path).is_none() && guest_elsewhere(other, &path).is_none();
            let is_needed = path == CONF
                || self.node.in_use.has_serving_majority && GuestPath::parse(&path).is_some()
                || node_dir(&path).is_some_and(|dir| other.find(dir).is_none());
            let is_unchanged =
                || !self.is_own_change(own) || self.rewrite(&path, own) == Answer::Unchanged;
            if is_gone && is_needed && !is_status(&path) && is_unchanged() {
                found.push(self.conflict(&path, None, RESTORED));
                found.push(self.change(&path, None, Some(own)));
            }
        }
        found
    }
}
