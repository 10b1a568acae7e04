//! Running counts as a change of a guest, and the side on which it runs stands. The same goes for a lock whose holder runs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{MergeQueue, chunk::guest_of};
use crate::{
    memdb::{GuestPath, Tree, printable},
    merge::{
        Divergence, InUse,
        change::{OfflineChange, Phase, State},
        decide::veto,
        guests::{MovedGuest, Side},
        ha,
        locks::locks,
        paths::{find, guest_path},
        reason::Reason,
        receipts::key_of,
        record::Version,
    },
    numbers::TreeVersion,
};

/// The changes that take back the locks which this node holds, and the cluster has granted to another.
fn held_locks(trees: &Divergence<'_>, managed: &BTreeSet<u32>) -> Vec<OfflineChange> {
    let in_use = &trees.node.in_use;
    // The other side may have taken the agent's lock to fence this node, and HA's guests are still running here.
    let mut guests = in_use.own.guests.intersection(managed);
    let guest = guests.find_map(|id| trees.own.guests().get(*id));
    let agents = guest.map(|guest| ha::agent_lock(&guest.node));
    let mut changes = Vec::new();
    for (path, theirs) in locks(trees.cluster) {
        let Some(own) = find(trees.own, &path).filter(|own| own.writer != theirs.writer) else {
            continue;
        };
        let is_agents = agents.as_ref() == Some(&path) && trees.node.holds(own);
        // A member that held it would have said so.
        let has_no_holder = trees.node.members.contains(&theirs.writer);
        if (is_agents || in_use.own.locks.contains(&key_of(&path)))
            && (has_no_holder || !in_use.has_serving_majority)
        {
            let (seen, since) = (theirs.changed(), trees.cluster.version());
            changes.push(OfflineChange {
                phase: Phase::Attempted { seen, since },
                ..OfflineChange::overruling(trees.own, &path, trees.node.now)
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

    /// Holds back the waiting changes that would take a guest or a lock from the member that uses it. Only the claims of this
    /// session say what runs, so this must be saved when the session begins. `tree`: the cluster's.
    pub(crate) fn leave_running(
        &mut self,
        in_use: &InUse,
        tree: &Tree,
        names: &BTreeMap<u32, String>,
        now: u32,
    ) {
        let is_outbid = self.is_outbid(tree.version());
        let mut vetoed = BTreeSet::new();
        for row in self.rows_of(|change| guest_of(change).is_some()) {
            let change = &self.changes[&row];
            if let Some(reason) = veto(change, in_use, names, is_outbid) {
                tracing::debug!("merge: {} is held back: {reason}", printable(&change.path));
                vetoed.extend(guest_of(change));
                self.refuse(vec![row], reason);
            }
        }
        self.match_ha_status(tree, &vetoed, in_use.has_serving_majority, now);
        // A lock from local mode gives way to another member's.
        self.discard(|it| it.is_local && in_use.used.locks.contains(&key_of(&it.path)));
    }

    /// After [`Self::add`]: settles the guests that the trees have in different places, HA's state, and this node's locks.
    pub(crate) fn keep_running(&mut self, trees: &Divergence<'_>) {
        let in_use = &trees.node.in_use;
        let managed = &ha::managed(trees.own) | &ha::managed(trees.cluster);
        let ha_side = ha::side(trees, &managed);
        let arrivals = self.arrivals(trees.cluster);
        let mut first = Vec::new();
        // The sides that keep those of HA's guests which the trees have on different nodes.
        let mut ha_keepers = Vec::new();
        for id in in_use.own.guests.union(&managed) {
            let Some(guest) = MovedGuest::new(trees, *id) else {
                continue;
            };
            let arrival = arrivals.get(id).filter(|(path, _)| *path == guest.own);
            let ha = ha_side.filter(|_| managed.contains(id) && guest.theirs.is_some());
            let Some((keeper, reason)) = guest.keeper(trees, arrival.is_some(), ha) else {
                continue;
            };
            tracing::debug!("merge: guest {id}: Side::{keeper:?} keeps it: {reason}");
            if ha.is_some() && !ha_keepers.contains(&keeper) {
                ha_keepers.push(keeper);
            }
            match (keeper, arrival) {
                // No receipt covers that, so a member that waits for an earlier one does it only for its own guests.
                (Side::Node, None) if !self.is_waiting() || in_use.own.guests.contains(id) => {
                    first.extend(guest.bring_back(trees, reason));
                }
                (Side::Cluster, Some((_, row))) => self.refuse(vec![*row], reason),
                (Side::Cluster, None) if in_use.own.guests.contains(id) => {
                    self.list(trees, &guest, reason);
                }
                (Side::Node, _) | (Side::Cluster, None) => {}
            }
        }
        first.extend(held_locks(trees, &managed));
        match ha_keepers[..] {
            [] => self.put_first(first),
            // The status of that side has each guest where it ends up.
            [side] => self.settle_ha(trees, Some(side), first),
            _ => self.settle_ha(trees, None, first),
        }
    }

    /// The guests that waiting changes create, or move from where the cluster has them; each with its new path, and the
    /// row of that change.
    pub(super) fn arrivals(&self, cluster: &Tree) -> BTreeMap<u32, (Bytes, u64)> {
        let arrival = |(row, change): (&u64, &OfflineChange)| {
            let id = GuestPath::parse(&change.path)?.id;
            let arrives = change.wanted != Version::Absent
                && change.from == guest_path(cluster, id)
                && (change.from.is_some() || change.expected == State::Absent);
            arrives.then(|| (id, (change.path.clone(), *row)))
        };
        self.changes.iter().filter_map(arrival).collect()
    }

    /// Lists this node's version of a guest that runs here, since the cluster's tree has no file for it.
    fn list(&mut self, trees: &Divergence<'_>, guest: &MovedGuest, reason: Reason) {
        if self.conflicts.iter().all(|(_, it)| it.path != guest.own) {
            let own =
                OfflineChange::leaving(&guest.own, find(trees.own, &guest.own), trees.node.now);
            self.enqueue([own.as_conflict(reason)]);
        }
    }
}
