//! What becomes of the changes that already wait when this node adopts another tree.

use std::collections::BTreeSet;

use super::{MergeQueue, disputed::is_moot};
use crate::{
    memdb::Tree,
    merge::{
        Divergence, Rows, Scope, Stretch, Uncertainty, change::Phase, detect, receipts::Batch,
    },
};

impl MergeQueue {
    /// The rows of the waiting changes that were made on top of later versions than this one.
    pub(crate) fn on_top_of(&self, version: u64) -> Vec<u64> {
        let is_on_top = |change| self.batch_of(change).is_some_and(|it| it.fork > version);
        let on_top = self.changes.iter().filter(|(_, change)| is_on_top(change));
        on_top.map(|(row, _)| *row).collect()
    }

    /// The rows of the waiting changes that have had no effect on this tree.
    pub(super) fn unapplied<'a>(&'a self, tree: &'a Tree) -> impl Iterator<Item = u64> + 'a {
        self.changes.iter().filter_map(|(row, change)| {
            let entry = tree.find(change.from.as_ref().unwrap_or(&change.path));
            let is_unapplied = match change.phase {
                Phase::Attempted { seen, .. } => seen == entry.map_or(0, |it| it.version),
                Phase::Creating { .. } => entry.is_none(),
                Phase::Pending | Phase::Conflict(_) => true,
            };
            is_unapplied.then_some(*row)
        })
    }

    /// Drops the changes that a tree with this past has had all along: it comes from a node that made them too.
    /// `unverified`: that tree, if another program may have changed it. It must still show them then.
    pub(crate) fn drop_contained(&mut self, past: &[Stretch], unverified: Option<&Tree>) -> Rows {
        self.interrupted();
        let is_contained = |change| {
            self.batch_of(change).is_some_and(|it| it.is_part_of(past))
                && unverified.is_none_or(|tree| is_moot(change, tree))
        };
        let rows = self.changes.iter().filter(|(_, it)| is_contained(it));
        let rows: Rows = rows.map(|(row, _)| (*row, None)).collect();
        for (row, _) in &rows {
            self.take(*row);
        }
        rows
    }

    /// The waiting changes were found by comparison with `base`, or an earlier tree. Adds a conflict for each
    /// file that they left as it was, but that the cluster has merged from another copy.
    pub(crate) fn add_reverted(&mut self, base: &Tree, cluster: &Tree, now: u32) -> Rows {
        let mut rows = self.add_overtaken(base, now);
        rows.extend(self.add_reverted_of(base, cluster, now, |batch| {
            &batch.merged_paths(cluster) - &batch.merged_paths(base)
        }));
        self.compared = (!self.batches.is_empty()).then(|| cluster.clone());
        rows
    }

    /// The same for what another copy has merged since the last comparison, as both returned at once.
    pub(super) fn add_overtaken(&mut self, tree: &Tree, now: u32) -> Rows {
        let Some(base) = self.compared.take() else {
            return Rows::new();
        };
        let own: Vec<Batch> = self.batches.values().cloned().collect();
        self.add_reverted_of(&base, tree, now, |batch| {
            &batch.overtaken_paths(tree, &own) - &batch.merged_paths(&base)
        })
    }

    fn add_reverted_of(
        &mut self,
        base: &Tree,
        cluster: &Tree,
        now: u32,
        merged: impl Fn(&Batch) -> BTreeSet<u32>,
    ) -> Rows {
        let (fork, mut found) = (base.root().version, Vec::new());
        for (row, batch) in &self.batches {
            let mut merged = merged(batch);
            for change in self.changes.values() {
                for path in change.from.iter().chain([&change.path]) {
                    merged.remove(&crc32fast::hash(path));
                }
            }
            let trees = Divergence {
                own: base,
                cluster,
                fork,
                doubt: Uncertainty::NONE,
                base: Some(base),
                scope: Scope::All,
                sessions: &batch.sessions(),
                caution: None,
            };
            for mut change in detect::reverted(&trees, &merged, now) {
                change.origin = trees.origin(&change, *row);
                found.push(change);
            }
        }
        self.enqueue(found)
    }
}
