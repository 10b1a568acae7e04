//! How the queue is filled when this node gives up its tree, and what becomes of the changes that already wait.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{MergeQueue, is_moot};
use crate::{
    memdb::Tree,
    merge::{
        Divergence, Rows, Stretch,
        batch::{Batch, Past},
        change::{OfflineChange, Phase},
        companions::{is_companion, marks_of},
        decide::REPEATED,
        detect,
        paths::{listed, version_at},
        reason::Reason,
        receipts::{Receipt, key_of},
        record::{self, DIR, Version},
    },
    numbers::TreeVersion,
};

impl MergeQueue {
    /// Finds the offline changes. Returns the rows to store together with the cluster's tree.
    pub(crate) fn add(&mut self, trees: &Divergence<'_>, now: u32) -> Rows {
        self.interrupted();
        let mut rows = self.give_up_vanished(trees.own);
        rows.extend(self.give_up_repeated(trees));
        rows.extend(self.add_undone(trees.own, trees.past, now));
        let mut batch = self.batch.clone().unwrap_or(Batch::new(self.next_row));
        // Other members may not have these changes.
        batch.earlier = 0;
        let since_fork = batch.add_tree(trees);
        let has_merged_alone = self.batch.is_some() || since_fork.has_any_merge;
        let mut found = detect::changes(trees, batch.receipt(), has_merged_alone, now);
        batch.add_names(trees, &found);
        self.drop_echoes(&mut found, trees.own);
        if found.iter().any(|change| is_companion(&change.path)) {
            batch.marks.extend(marks_of(trees.own, trees.fork));
        }

        // Without changes too: an earlier copy of the tree may have some that were undone.
        let may_undo = trees.has_all_writes() && trees.fork < trees.own.version();
        let needs_receipt = !trees.sessions.is_empty() && (may_undo || !found.is_empty());
        if needs_receipt {
            self.next_row = self.next_row.max(batch.rows()[1].saturating_add(1));
            found.extend(detect::reverted(trees, now));
        }
        // What was made on top of the new changes, in local mode, follows them. So does the rest of a merge
        // that has made them.
        let mut later = BTreeSet::from_iter(self.on_top_of(trees.fork));
        if since_fork.has_own_merge {
            later.extend(self.unapplied(trees.own));
        }
        for row in later {
            rows.push((row, None));
            let mut change = self.take(row);
            if let Some(origin) = change.as_mut().and_then(|it| it.origin.as_mut()) {
                origin.fork = origin.fork.min(trees.fork);
            }
            found.extend(change);
        }
        rows.extend(self.guard_access(trees, &mut found, now));
        rows.extend(self.enqueue(found));
        if needs_receipt {
            let files = listed(trees.own, |entry| !entry.is_dir());
            batch.files.extend(files.map(|(path, _)| key_of(&path)));
            for change in self.changes.values() {
                match change.wanted {
                    Version::File(_) => batch.files.insert(key_of(&change.path)),
                    _ => batch.files.remove(&key_of(&change.path)),
                };
            }
            rows.extend([batch.content_row(), batch.steps_row()]);
            self.batch = Some(batch);
        }
        rows
    }

    /// Turns into conflicts the waiting changes that the old tree may have had, and undone. The next tree would not show
    /// that. What this one still has of them is found again.
    fn give_up_repeated(&mut self, trees: &Divergence<'_>) -> Rows {
        let (tree, Some(batch)) = (trees.own, &self.batch) else {
            return Rows::new();
        };
        let past = batch.past(tree, trees.past, trees.lost_receipts);
        let repeated = self.changes.iter().filter(|(_, change)| {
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
        let conflicts = Vec::from_iter(repeated.map(|(row, it)| (*row, it.as_conflict(REPEATED))));
        drop(past);
        self.update(conflicts)
    }

    /// Adds a conflict for each file of [`Batch::undone`] that no change or conflict is about.
    pub(super) fn add_undone(&mut self, tree: &Tree, past: &[Stretch], now: u32) -> Rows {
        let Some(batch) = &mut self.batch else {
            return Rows::new();
        };
        let key = |change: &OfflineChange| key_of(&change.path);
        let waiting: BTreeSet<u32> = self.changes.values().map(key).collect();
        let reverted = self.reverted.iter().map(|(row, it)| (key(it), (*row, it)));
        let reverted = BTreeMap::from_iter(reverted);
        let (mut rows, mut found) = (Rows::new(), Vec::new());
        let is_raced = batch.is_raced(tree);
        let paths = reverted
            .iter()
            .map(|(key, (_, change))| (*key, &change.path));
        for path in batch.undone(tree, past, &paths.collect()) {
            let (row, change) = reverted.get(&key_of(&path)).copied().unzip();
            let mut conflict = change
                .cloned()
                .unwrap_or(OfflineChange::deletion(path, now));
            let id = record::id_of(&conflict.path, &conflict.wanted);
            let listed = tree.find(format!("{DIR}/{id}").as_bytes());
            if listed.is_some_and(|entry| entry.size() > 0)
                || waiting.contains(&key(&conflict))
                || change.is_some_and(|change| is_moot(change, tree) && !is_raced)
            {
                continue;
            }
            batch.files.insert(key(&conflict));
            rows.extend(row.map(|row| (row, None)));
            (conflict.phase, conflict.origin) = (Phase::Conflict(Reason::Undone), None);
            found.push(conflict);
        }
        for (row, _) in &rows {
            self.reverted.remove(row);
        }
        rows.extend((!found.is_empty()).then(|| batch.content_row()));
        rows.extend(self.enqueue(found));
        rows
    }

    /// Drops the changes if a tree with this past has had them all along: it comes from a node that made them too.
    pub(crate) fn drop_contained(&mut self, past: &[Stretch]) -> Rows {
        let is_contained = |batch: &Batch| Receipt::of_sessions(past).includes(batch.receipt());
        if !self.batch.as_ref().is_some_and(is_contained) {
            return Rows::new();
        }
        self.discard(|change| change.origin.is_some())
    }

    /// Drops the locks that were left in local mode.
    pub(crate) fn drop_local_locks(&mut self) -> Rows {
        self.discard(|change| change.is_local)
    }

    pub(super) fn discard(&mut self, is_meant: impl Fn(&OfflineChange) -> bool) -> Rows {
        let meant = self.changes.iter().filter(|(_, it)| is_meant(it));
        let rows: Rows = meant.map(|(row, _)| (*row, None)).collect();
        for (row, _) in &rows {
            self.interrupted();
            self.take(*row);
        }
        rows
    }

    pub(super) fn enqueue(&mut self, changes: Vec<OfflineChange>) -> Rows {
        let mut rows = Rows::new();
        for change in changes {
            rows.push((self.next_row, Some(change.encode())));
            self.insert(self.next_row, change);
            self.next_row = self.next_row.saturating_add(1);
        }
        rows
    }

    /// The rows of the waiting changes that were made on top of later versions than this one.
    pub(crate) fn on_top_of(&self, version: TreeVersion) -> Vec<u64> {
        let is_on_top = |change: &OfflineChange| change.origin.is_some_and(|it| it.fork > version);
        let on_top = self.changes.iter().filter(|(_, change)| is_on_top(change));
        on_top.map(|(row, _)| *row).collect()
    }

    /// The rows of the waiting changes that have had no effect on this tree.
    fn unapplied<'a>(&'a self, tree: &'a Tree) -> impl Iterator<Item = u64> + 'a {
        self.changes.iter().filter_map(|(row, change)| {
            let is_unapplied = match change.phase {
                Phase::Attempted { seen, .. } => seen == version_at(tree, change.place()),
                Phase::Creating { .. } => tree.find(change.place()).is_none(),
                Phase::Pending | Phase::Conflict(_) | Phase::Reverted => true,
            };
            is_unapplied.then_some(*row)
        })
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
