//! Running counts as a change of a guest, and the side on which it runs stands. The same goes for a lock whose holder runs.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::MergeQueue;
use crate::{
    memdb::GuestPath,
    merge::{
        Divergence, Rows, Stakes,
        change::{OfflineChange, Phase, State},
        guests::{Keeper, Parted},
        locks::locks,
        paths::{find, guest_elsewhere},
        reason::Reason,
        receipts::key_of,
        record::Version,
    },
    numbers::TreeVersion,
};

/// The changes that take back the locks which this node holds, and the cluster has granted to another.
fn held_locks(trees: &Divergence<'_>, stakes: &Stakes, now: u32) -> Vec<OfflineChange> {
    let mut changes = Vec::new();
    for (path, theirs) in locks(trees.cluster) {
        // A member that held it would have said so.
        let has_no_holder = trees.node.members.contains(&theirs.writer);
        if stakes.own.locks.contains(&key_of(&path))
            && find(trees.own, &path).is_some_and(|it| it.writer != theirs.writer)
            && (has_no_holder || !stakes.is_overruled)
        {
            let (seen, since) = (theirs.changed(), trees.cluster.version());
            changes.push(OfflineChange {
                phase: Phase::Attempted { seen, since },
                ..OfflineChange::overruling(trees.own, &path, now)
            });
        }
    }
    changes
}

impl MergeQueue {
    /// Whether C daemons would drop the waiting changes in favor of a tree with this version.
    pub(crate) fn is_outbid(&self, version: TreeVersion) -> bool {
        let batch = self.batch.as_ref();
        batch.is_none_or(|it| it.receipt().last_seen() <= version)
    }

    /// Turns the waiting changes into conflicts that would take a guest from the node on which it runs. If a node does not
    /// say, its guests stay where C daemons would leave them. A lock from local mode gives way to another member's.
    /// `version`: that of the cluster's tree. `names`: those of the nodes, by ID.
    pub(crate) fn leave_running(
        &mut self,
        stakes: &Stakes,
        version: TreeVersion,
        names: &BTreeMap<u32, String>,
    ) -> Rows {
        let is_outbid = self.is_outbid(version);
        let conflict = |(row, change): (&u64, &OfflineChange)| {
            let deleted = (change.wanted == Version::Absent).then_some(&change.path);
            let guest = GuestPath::parse(change.from.as_ref().or(deleted)?)?;
            let is_its = |node: &u32| names.get(node).is_some_and(|it| **it == *guest.node);
            let may_run =
                stakes.silent.iter().any(is_its) && !stakes.used.guests.contains(&guest.id);
            let reason = if stakes.others.get(&guest.id).is_some_and(is_its) {
                Reason::was_running(&guest.node)
            } else if may_run && is_outbid && !change.is_takeover {
                Reason::may_be_running(&guest.node)
            } else {
                return None;
            };
            (change.phase == Phase::Pending).then(|| (*row, change.as_conflict(reason)))
        };
        let mut rows = self.update(self.changes.iter().filter_map(conflict).collect());
        let is_held = |lock: &OfflineChange| stakes.used.locks.contains(&key_of(&lock.path));
        rows.extend(self.discard(|it| it.is_local && is_held(it)));
        rows
    }

    /// After [`Self::add`]: settles the guests that the trees have in different places, and brings back this node's locks.
    pub(crate) fn keep_running(
        &mut self,
        trees: &Divergence<'_>,
        stakes: &Stakes,
        now: u32,
    ) -> Rows {
        let arrivals = self.arrivals(trees);
        let (mut first, mut rows) = (Vec::new(), Rows::new());
        for guest in stakes
            .own
            .guests
            .iter()
            .filter_map(|id| Parted::new(trees, *id))
        {
            let arrival = arrivals.get(&guest.own).copied();
            match guest.keeper(trees, stakes, arrival.is_some()) {
                Some(Keeper::Node(reason)) if arrival.is_none() => {
                    first.extend(guest.bring_back(trees, reason, now));
                }
                Some(Keeper::Cluster(reason)) => rows.extend(self.list(trees, &guest, reason, now)),
                Some(Keeper::Node(_)) | None => {}
            }
        }
        first.extend(held_locks(trees, stakes, now));
        rows.extend(self.put_first(first));
        rows
    }

    /// The paths at which waiting changes create a guest, or to which they move one from where the cluster has it; each
    /// with the row of its change.
    fn arrivals(&self, trees: &Divergence<'_>) -> BTreeMap<Bytes, u64> {
        let arrives = |change: &OfflineChange| {
            let place = guest_elsewhere(trees.cluster, &change.path);
            GuestPath::parse(&change.path).is_some()
                && change.wanted != Version::Absent
                && change.from == place
                && (place.is_some() || change.expected == State::Absent)
        };
        let arrivals = self.changes.iter().filter(|(_, change)| arrives(change));
        arrivals
            .map(|(row, change)| (change.path.clone(), *row))
            .collect()
    }

    /// Lists this node's version of a guest that runs here, since the cluster's tree has no file for it.
    fn list(&mut self, trees: &Divergence<'_>, guest: &Parted, reason: Reason, now: u32) -> Rows {
        if self.conflicts.iter().any(|(_, it)| it.path == guest.own) {
            return Rows::new();
        }
        let mut conflict =
            OfflineChange::overruling(trees.own, &guest.own, now).as_conflict(reason);
        conflict.is_takeover = false;
        self.enqueue(vec![conflict])
    }

    /// Queues changes before those that wait, which may build on them.
    fn put_first(&mut self, mut first: Vec<OfflineChange>) -> Rows {
        let mut rows = Rows::new();
        if first.is_empty() {
            return rows;
        }
        self.interrupted();
        // This node's own versions of these files were conflicts, and would hold back the files that name the guests.
        let applied = first.iter().filter(|it| !it.is_conflict());
        let applied = BTreeMap::from_iter(applied.map(|it| (&it.path, &it.wanted)));
        self.conflicts.retain(|(row, old)| {
            let is_moot = applied.get(&old.path) == Some(&&old.wanted);
            rows.extend(is_moot.then_some((*row, None)));
            !is_moot
        });
        for row in Vec::from_iter(self.changes.keys().copied()) {
            rows.push((row, None));
            first.extend(self.take(row));
        }
        rows.extend(self.enqueue(first));
        rows
    }
}
