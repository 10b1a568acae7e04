//! How the queue is filled when this node gives up its tree, and what becomes of the changes that already wait.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{MergeQueue, is_moot};
use crate::{
    layout::CONFLICTS,
    memdb::Tree,
    merge::{
        Divergence, Stretch,
        batch::{Batch, Past},
        change::{OfflineChange, Phase},
        companions::{is_companion, marks_of},
        decide::REPEATED,
        detect,
        paths::{listed, version_at},
        reason::Reason,
        receipts::{Receipt, key_of},
        record::{self, Version},
    },
    numbers::TreeVersion,
};

impl MergeQueue {
    /// Finds the offline changes.
    pub(crate) fn add(&mut self, trees: &Divergence<'_>) {
        self.interrupted();
        self.give_up_vanished(trees.own);
        self.give_up_repeated(trees);
        self.add_undone(trees.own, &trees.node.past, trees.node.now);
        let mut batch = self.batch.clone().unwrap_or(Batch::new(self.next_row));
        // Other members may not have these changes.
        batch.earlier = 0;
        let since_fork = batch.add_tree(trees);
        let has_merged_alone = self.batch.is_some() || since_fork.has_any_merge;
        let mut found = detect::changes(trees, batch.receipt(), has_merged_alone);
        batch.add_names(trees, &found);
        self.drop_echoes(&mut found, trees.own);
        if found.iter().any(|change| is_companion(&change.path)) {
            batch.marks.extend(marks_of(trees.own, trees.fork));
        }

        // Without changes too: an earlier copy of the tree may have some that were undone.
        let may_undo = (trees.has_all_writes() || trees.doubt.is_own_damaged)
            && trees.fork < trees.own.version();
        let needs_receipt = !trees.sessions.is_empty() && (may_undo || !found.is_empty());
        if needs_receipt {
            self.next_row = self.next_row.max(batch.rows()[1].saturating_add(1));
            found.extend(detect::reverted(trees));
        }
        // What was made on top of the new changes, in local mode, follows them. So does the rest of a merge
        // that has made them.
        let mut later = BTreeSet::from_iter(self.on_top_of(trees.fork));
        if since_fork.has_own_merge {
            later.extend(self.unapplied(trees.own));
        }
        for row in self.with_successors(&later) {
            let mut change = self.remove(row);
            if let Some(origin) = change.as_mut().and_then(|it| it.origin.as_mut()) {
                origin.fork = origin.fork.min(trees.fork);
            }
            found.extend(change);
        }
        self.guard_access(trees, &mut found);
        let first_row = self.next_row;
        self.enqueue(found);
        debug_assert_eq!(self.check_adoption(trees, first_row), Ok(()));
        if needs_receipt {
            let files = listed(trees.own, |entry| !entry.is_dir());
            batch.files.extend(files.map(|(path, _)| key_of(&path)));
            for change in self.changes.values() {
                match change.wanted {
                    Version::File(_) => batch.files.insert(key_of(&change.path)),
                    _ => batch.files.remove(&key_of(&change.path)),
                };
            }
            self.unsaved
                .extend([batch.content_row(), batch.steps_row()]);
            self.batch = Some(batch);
        }
    }

    /// Turns into conflicts the waiting changes that the old tree may have had, and undone. The next tree would not show
    /// that. What this one still has of them is found again.
    fn give_up_repeated(&mut self, trees: &Divergence<'_>) {
        let (tree, Some(batch)) = (trees.own, &self.batch) else {
            return;
        };
        let past = batch.past(tree, &trees.node.past, trees.node.lost_receipts);
        let repeated = self.rows_of(move |change| {
            let version = version_at(tree, change.place());
            match change.phase {
                _ if record::is_part(&change.path) => false,
                Phase::Pending => past(change) != Past::New && !change.is_untouched(version),
                Phase::Attempted { seen, .. } => {
                    version != seen && change.from.is_none() && !is_moot(change, tree)
                }
                _ => false,
            }
        });
        self.refuse(repeated, REPEATED);
    }

    /// Adds a conflict for each file of [`Batch::undone`] that no change or conflict is about.
    pub(super) fn add_undone(&mut self, tree: &Tree, past: &[Stretch], now: u32) {
        let Some(batch) = &mut self.batch else {
            return;
        };
        let key = |change: &OfflineChange| key_of(&change.path);
        let waiting: BTreeSet<u32> = self.changes.values().map(key).collect();
        let reverted = self.reverted.iter().map(|(row, it)| (key(it), (*row, it)));
        let reverted = BTreeMap::from_iter(reverted);
        let paths = reverted.iter().map(|(key, (_, it))| (*key, &it.path));
        let (is_raced, mut found) = (batch.is_raced(tree), Vec::new());
        for path in batch.undone(tree, past, &paths.collect()) {
            let (row, change) = reverted.get(&key_of(&path)).copied().unzip();
            let mut conflict = change.map_or(OfflineChange::deletion(path, now), Clone::clone);
            let id = record::id_of(&conflict.path, &conflict.wanted);
            let listed = tree.find(format!("{CONFLICTS}/{id}").as_bytes());
            if listed.is_some_and(|entry| entry.size() > 0)
                || waiting.contains(&key(&conflict))
                || change.is_some_and(|change| is_moot(change, tree) && !is_raced)
            {
                continue;
            }
            batch.files.insert(key(&conflict));
            conflict.phase = Phase::Conflict(Reason::Undone);
            conflict.origin = None;
            found.push((row, conflict));
        }
        self.unsaved
            .extend(found.first().map(|_| batch.content_row()));
        for (reverted, conflict) in found {
            if let Some(row) = reverted {
                self.remove(row);
            }
            self.enqueue([conflict]);
        }
    }

    /// Drops the changes if a tree with this past has had them all along: it comes from a node that made them too.
    pub(crate) fn drop_contained(&mut self, past: &[Stretch]) {
        let is_contained = |batch: &Batch| Receipt::of_sessions(past).includes(batch.receipt());
        if self.batch.as_ref().is_some_and(is_contained) {
            self.discard(|change| change.origin.is_some());
        }
    }

    /// Drops the locks that were left in local mode.
    pub(crate) fn drop_local_locks(&mut self) {
        self.discard(|change| change.is_local);
    }

    /// The rows of the waiting changes that were made on top of later versions than this one.
    pub(crate) fn on_top_of(&self, version: TreeVersion) -> Vec<u64> {
        self.rows_of(|change| change.origin.is_some_and(|it| it.fork > version))
    }

    /// The rows of the waiting changes that have had no effect on this tree.
    fn unapplied(&self, tree: &Tree) -> Vec<u64> {
        self.rows_of(|change| match change.phase {
            Phase::Attempted { seen, .. } => seen == version_at(tree, change.place()),
            Phase::Creating { .. } => tree.find(change.place()).is_none(),
            Phase::Pending | Phase::Conflict(_) | Phase::Reverted => true,
        })
    }

    /// These rows and all later ones of their paths, in order. A deletion that overtook its creation would have no effect.
    fn with_successors(&self, rows: &BTreeSet<u64>) -> Vec<u64> {
        let mut paths = BTreeSet::new();
        let mut all = Vec::new();
        for (row, change) in &self.changes {
            let own = [&change.path, change.place()];
            if rows.contains(row) || own.iter().any(|path| paths.contains(path)) {
                paths.extend(own);
                all.push(*row);
            }
        }
        all
    }

    /// Drops what is only the effect that an attempt at a waiting change had on the local tree.
    fn drop_echoes(&self, found: &mut Vec<OfflineChange>, own: &Tree) {
        let mut waiting: BTreeMap<&Bytes, Vec<&OfflineChange>> = BTreeMap::new();
        for change in self.changes.values() {
            waiting.entry(&change.path).or_default().push(change);
        }
        found.retain(|new| {
            let mut earlier = waiting.get(&new.path).into_iter().flatten();
            !earlier.any(|old| is_echo(old, new, own))
        });
    }
}

fn is_echo(old: &OfflineChange, new: &OfflineChange, own: &Tree) -> bool {
    let is_fresh = |path| {
        let entry = own.find(path);
        entry.is_some_and(|e| !e.is_dir() && e.created() == e.changed() && e.writer != 0)
    };
    let is_same = old.wanted == new.wanted && (old.expected == new.expected || new.is_conflict());
    let is_written = old.phase != Phase::Pending && old.wanted != Version::Absent;
    is_same || (is_written && is_fresh(&new.path))
}
