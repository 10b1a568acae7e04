//! What must hold for the queue.

use std::collections::BTreeSet;

use super::{MergeQueue, Recording, Stage};
use crate::{
    access_rules::{RuleSet, directory_of},
    layout::{LAST_RULES, USED_IDS},
    memdb::printable,
    merge::{
        Divergence,
        paths::is_volatile,
        receipts::Receipt,
        record::{Version, is_part},
        sides::Answer,
    },
};

impl MergeQueue {
    /// Checks the invariants that are cheap enough for every step.
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        let last = self
            .changes
            .keys()
            .next_back()
            .max(self.reverted.keys().next_back());
        ensure!(
            last.is_none_or(|last| *last < self.next_row),
            "no row of a waiting change is given out again"
        );
        ensure!(
            self.confs.iter().all(|row| self.changes.contains_key(row)),
            "only a waiting corosync.conf holds back the host's"
        );
        ensure!(
            self.changes
                .values()
                .next()
                .is_none_or(|change| !change.is_conflict()),
            "a conflict is never applied"
        );
        ensure!(
            self.conflicts
                .front()
                .is_none_or(|(_, change)| change.is_conflict()),
            "each conflict has a reason"
        );
        if let Stage::Record(Recording { receipt, ops, .. }) = &self.stage {
            ensure!(
                !receipt.is_closed || ops.is_empty(),
                "a receipt is closed only when nothing is left to apply"
            );
        }
        Ok(())
    }

    /// Checks the queue after it has got the changes of a tree, in the rows from `first_row` on. The error names a path.
    pub(super) fn check_adoption(
        &self,
        trees: &Divergence<'_>,
        first_row: u64,
    ) -> Result<(), String> {
        self.check_complete(trees)?;
        self.check_guarded(trees, first_row)
    }

    /// Each file that the node has changed is equal on both sides, or waits to be applied or listed.
    fn check_complete(&self, trees: &Divergence<'_>) -> Result<(), String> {
        let conflicts = self.conflicts.iter().map(|(_, change)| change);
        let queued = self.changes.values().chain(conflicts);
        let queued = BTreeSet::from_iter(queued.map(|change| &change.path));
        for pair in trees.pairs() {
            let path = &pair.path;
            // A directory is made with its files. The others are the cluster's own records, or never listed.
            let is_exempt = pair.own.is_some_and(|entry| entry.is_dir())
                || is_volatile(path)
                || is_part(path)
                || path == LAST_RULES
                || path == USED_IDS && pair.own.is_none();
            let answer = trees.own_answer(&pair, &Receipt::default(), trees.fork);
            if answer == Answer::Changed && !is_exempt && !queued.contains(path) {
                return Err(format!("the change of '{}' is lost", printable(path)));
            }
        }
        Ok(())
    }

    /// A file that was saved under an access rule follows a guard with that rule.
    fn check_guarded(&self, trees: &Divergence<'_>, first_row: u64) -> Result<(), String> {
        let rules = RuleSet::of(trees.own);
        let mut guards = Vec::new();
        for (row, change) in &self.changes {
            if change.is_guard {
                guards.push(RuleSet::parse(change.wanted.data()));
            } else if let (Version::File(_), Some(dir)) =
                (&change.wanted, directory_of(&change.path))
                && *row >= first_row
                && rules.get(dir).is_some()
                && guards.iter().all(|guard| guard.get(dir).is_none())
            {
                return Err(format!(
                    "'{}' precedes its access rule",
                    printable(&change.path)
                ));
            }
        }
        Ok(())
    }
}
