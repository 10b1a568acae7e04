//! Changes the queue together with its rows in the database.
//!
//! Invariant: whatever adds, replaces or removes a row leaves a note in `unsaved`, and [`MergeQueue::next`] takes no other
//! step while there is one.

use std::collections::BTreeMap;

use super::MergeQueue;
use crate::merge::{
    Rows,
    change::{OfflineChange, Phase},
    paths::CONF,
    reason::Reason,
    record::Version,
};

impl MergeQueue {
    /// The rows that have changed since the last call. After [`Self::add`], they must be stored together with the
    /// cluster's tree.
    pub(crate) fn take_unsaved(&mut self) -> Rows {
        std::mem::take(&mut self.unsaved)
    }

    /// The rows of the waiting changes that are meant.
    pub(super) fn rows_of(&self, is_meant: impl Fn(&OfflineChange) -> bool) -> Vec<u64> {
        let meant = self.changes.iter().filter(|(_, change)| is_meant(change));
        meant.map(|(row, _)| *row).collect()
    }

    /// Takes over a change whose row is saved.
    pub(super) fn insert(&mut self, row: u64, change: OfflineChange) {
        if change.is_listed_first() {
            self.conflicts.push_front((row, change));
        } else if change.is_conflict() {
            self.conflicts.push_back((row, change));
        } else if change.phase == Phase::Reverted {
            self.reverted.insert(row, change);
        } else {
            if change.path == CONF && change.wanted != Version::Absent {
                self.confs.insert(row);
            }
            self.changes.insert(row, change);
        }
    }

    pub(super) fn put(&mut self, row: u64, change: OfflineChange) {
        if change.is_conflict() {
            self.remove(row);
        }
        self.unsaved.insert(row, Some(change.encode()));
        self.insert(row, change);
    }

    /// Deletes a row. Returns its change, if that was waiting to be applied.
    pub(super) fn remove(&mut self, row: u64) -> Option<OfflineChange> {
        self.unsaved.insert(row, None);
        self.confs.remove(&row);
        self.refusals.remove(&row);
        self.reverted.remove(&row);
        self.changes.remove(&row)
    }

    /// Queues changes after those that wait.
    pub(super) fn enqueue(&mut self, changes: impl IntoIterator<Item = OfflineChange>) {
        for change in changes {
            self.put(self.next_row, change);
            self.next_row = self.next_row.saturating_add(1);
        }
    }

    /// Queues changes before those that wait, which may build on them.
    pub(super) fn put_first(&mut self, mut first: Vec<OfflineChange>) {
        if first.is_empty() {
            return;
        }
        self.interrupted();
        // This node's own versions of these files were conflicts, and would hold back the files that name the guests.
        let applied = first.iter().filter(|it| !it.is_conflict());
        let applied = BTreeMap::from_iter(applied.map(|it| (&it.path, &it.wanted)));
        self.conflicts.retain(|(row, old)| {
            let is_moot = applied.get(&old.path) == Some(&&old.wanted);
            self.unsaved.extend(is_moot.then_some((*row, None)));
            !is_moot
        });
        for row in self.rows_of(|_| true) {
            first.extend(self.remove(row));
        }
        self.enqueue(first);
    }

    /// Turns waiting changes into conflicts.
    pub(super) fn refuse(&mut self, rows: Vec<u64>, reason: impl Into<Reason>) {
        let reason = reason.into();
        for row in rows {
            if let Some(change) = self.changes.get(&row) {
                self.put(row, change.as_conflict(reason.clone()));
            }
        }
    }

    /// Drops waiting changes without a trace.
    pub(super) fn discard(&mut self, is_meant: impl Fn(&OfflineChange) -> bool) {
        for row in self.rows_of(is_meant) {
            self.interrupted();
            self.remove(row);
        }
    }
}
