//! Keeps HA's status in step with the waiting moves of its guests. [`ha`] says which status that is.

use std::collections::BTreeSet;

use super::{MergeQueue, chunk::guest_of};
use crate::{
    memdb::Tree,
    merge::{
        Divergence,
        change::{OfflineChange, State},
        guests::Side,
        ha,
        paths::{HA_LOCK, HA_STATUS, find},
        reason::Reason,
        record::Version,
    },
};

impl MergeQueue {
    /// Gives HA the status of one side, or none. `first`: the changes that precede those which wait.
    pub(super) fn settle_ha(
        &mut self,
        trees: &Divergence<'_>,
        side: Option<Side>,
        mut first: Vec<OfflineChange>,
    ) {
        match side {
            Some(side) => tracing::debug!("merge: HA gets the status of Side::{side:?}"),
            None => tracing::debug!("merge: HA's status is deleted"),
        }
        let now = trees.node.now;
        self.discard(ha::is_managers);
        first.retain(|change| !ha::is_managers(change));
        self.put_first(first);
        // Of several members with one tree, the first acts for all.
        match side {
            _ if self.is_waiting() => {}
            Some(Side::Cluster) => {}
            Some(Side::Node) => self.stop_manager(ha::replace_state(trees), now),
            None => self.stop_manager(ha::delete_state(now), now),
        }
    }

    /// Takes the manager's lock before the waiting changes, and queues these after them.
    fn stop_manager(&mut self, last: Vec<OfflineChange>, now: u32) {
        self.put_first(vec![ha::take_lock(now)]);
        self.enqueue(last);
    }

    /// Deals with the waiting moves of which the status will not know. They are from local mode, or were left by a member
    /// that has failed, or one of them has been `vetoed`. A serving majority keeps its state, and otherwise the status is
    /// deleted.
    pub(super) fn match_ha_status(
        &mut self,
        tree: &Tree,
        vetoed: &BTreeSet<u32>,
        has_serving_majority: bool,
        now: u32,
    ) {
        if !self.has_changes() || self.is_waiting() {
            return;
        }
        let (status, managed) = (find(tree, HA_STATUS), ha::managed(tree));
        let is_queued = |path| {
            self.changes
                .values()
                .any(|it| it.is_unconditional && it.path == path)
        };
        let is_planned = is_queued(HA_STATUS);
        let has_begun = is_planned && !is_queued(HA_LOCK);
        let may_replace = has_begun || !has_serving_majority;
        let current = State::new(status);
        let has_status = is_planned && may_replace
            || self
                .changes
                .values()
                .any(|it| it.path == HA_STATUS && it.expected == current);
        let is_broken = !managed.is_disjoint(vetoed);
        if has_status && !is_broken {
            return;
        }
        // If no manager has run on either side since a move, that was the admin's own choice.
        let is_unknown = |change: &OfflineChange| {
            // A majority that a legacy member has overruled puts back its own moves.
            let is_majoritys = change.is_takeover && has_serving_majority && !is_planned;
            change.from.is_some()
                && !is_majoritys
                && guest_of(change).is_some_and(|id| managed.contains(&id))
                && (has_status || status.is_some_and(|it| !change.is_untouched(it.changed())))
        };
        let mut moves = Vec::from_iter(self.arrivals(tree).into_values().map(|(_, row)| row));
        moves.retain(|row| self.changes.get(row).is_some_and(is_unknown));
        if moves.is_empty() && !is_broken && !is_planned {
            return;
        }
        self.discard(ha::is_managers);
        if !may_replace {
            self.refuse(moves, Reason::Managed);
        } else if has_begun || !moves.is_empty() {
            self.stop_manager(ha::delete_state(now), now);
        }
    }

    /// The moves of these guests have not been applied. If HA manages one, the status that was to follow is wrong.
    pub(super) fn give_up_ha_status(&mut self, tree: &Tree, guests: &BTreeSet<u32>, now: u32) {
        if guests.is_empty() || ha::managed(tree).is_disjoint(guests) {
            return;
        }
        let current = State::new(find(tree, HA_STATUS));
        let applies = |it: &OfflineChange| it.is_unconditional || it.expected == current;
        let rows =
            self.rows_of(|it| it.path == HA_STATUS && it.wanted != Version::Absent && applies(it));
        if let Some(&row) = rows.first() {
            self.remove(row);
            self.enqueue(ha::delete_state(now));
        }
    }
}
