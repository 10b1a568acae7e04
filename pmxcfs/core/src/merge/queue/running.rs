//! Running counts as a change of a guest, and the side on which it runs stands. The same goes for a lock whose holder runs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::MergeQueue;
use crate::{
    memdb::{GuestPath, Tree},
    merge::{
        Rows, Stakes,
        change::{OfflineChange, Phase, State},
        locks::locks,
        paths::{find, guest_path},
        reason::Reason,
        receipts::key_of,
        record::Version,
    },
    numbers::TreeVersion,
};

/// The change that gives a path what it has in this tree, whatever the cluster has done with it since the fork.
fn overruling(tree: &Tree, path: &Bytes, now: u32) -> OfflineChange {
    let entry = find(tree, path);
    OfflineChange {
        wanted: Version::new(entry),
        is_timed: entry.is_some(),
        is_takeover: true,
        ..OfflineChange::deletion(path.clone(), entry.map_or(now, |it| it.mtime))
    }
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

    /// After [`Self::add`]: brings back what runs on this node, if the `cluster` has taken it. The cluster's move or
    /// deletion of a guest becomes a conflict. `members`: the nodes that this one meets.
    pub(crate) fn keep_running(
        &mut self,
        (own, cluster): (&Tree, &Tree),
        (stakes, members): (&Stakes, &[u32]),
        now: u32,
    ) -> Rows {
        let (mut found, mut rows) = (Vec::new(), Rows::new());
        let written = self
            .changes
            .values()
            .filter(|it| it.wanted != Version::Absent);
        let written = BTreeSet::from_iter(written.map(|it| &it.path));
        for &id in &stakes.own.guests {
            let (path, from) = (guest_path(own, id), guest_path(cluster, id));
            let is_taken = |path: &Bytes| from.as_ref() != Some(path) && !written.contains(path);
            let (Some(path), Some(guest)) = (path.filter(is_taken), own.guests().get(id)) else {
                continue;
            };
            let theirs = overruling(cluster, from.as_ref().unwrap_or(&path), now);
            let expected = State::new(find(cluster, &theirs.path));
            found.push(theirs.as_conflict(Reason::was_running(&guest.node)));
            found.push(OfflineChange {
                from,
                expected,
                ..overruling(own, &path, now)
            });
            // The guest's firewall rules are deleted with it.
            let rules = Bytes::from(format!("firewall/{id}.fw"));
            if expected == State::Absent && own.find(&rules).is_some() && !written.contains(&rules)
            {
                found.push(overruling(own, &rules, now));
            }
        }
        // This node's own versions of these files were conflicts, and would hold back the files that name the guests.
        self.conflicts.retain(|(row, old)| {
            let is_applied = |new: &OfflineChange| {
                !new.is_conflict() && (&new.path, &new.wanted) == (&old.path, &old.wanted)
            };
            let is_moot = found.iter().any(is_applied);
            rows.extend(is_moot.then_some((*row, None)));
            !is_moot
        });
        for (path, theirs) in locks(cluster) {
            // A member that held it would have said so.
            let has_no_holder = members.contains(&theirs.writer);
            if stakes.own.locks.contains(&key_of(&path))
                && find(own, &path).is_some_and(|it| it.writer != theirs.writer)
                && (has_no_holder || !stakes.is_overruled)
            {
                let (seen, since) = (theirs.changed(), cluster.version());
                found.push(OfflineChange {
                    phase: Phase::Attempted { seen, since },
                    ..overruling(own, &path, now)
                });
            }
        }
        rows.extend(self.enqueue(found));
        rows
    }
}
