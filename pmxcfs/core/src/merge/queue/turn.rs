//! Members that give up the same tree merge in turn. The later ones find nothing left to do, unless the earlier
//! ones have failed.
//!
//! Waiting spares conflicts: a merge does not know how far another one has come.
//!
//! The next member takes over when a merge has stalled for 30 s.

use super::MergeQueue;
use crate::{
    memdb::Tree,
    merge::{paths::RECEIPTS, receipts::Receipts},
    numbers::TreeVersion,
    timing::{MERGE_STAGGER_SECS, MERGE_STALL_SECS},
};

/// What a member has seen while it waits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turn {
    /// The version of the tree that it has adopted, unless it has restarted since.
    adopted: Option<TreeVersion>,
    /// The version of the receipts.
    receipts: Option<TreeVersion>,
    /// Seconds with quorum since they last changed.
    stalled: u64,
    /// Whether it waits for a merge of other changes than its own.
    is_last: bool,
}

impl MergeQueue {
    /// Lets a number of members merge first into this tree.
    pub(crate) fn wait_for(&mut self, earlier: usize, tree: &Tree) {
        let Some(batch) = &mut self.batch else {
            return;
        };
        batch.earlier = earlier as u64;
        self.turn = Turn {
            adopted: Some(tree.version()),
            ..Turn::default()
        };
        self.unsaved.extend([batch.steps_row()]);
    }

    /// Lets another member merge first into this tree, whichever changes it brings.
    pub(crate) fn wait_for_any(&mut self, tree: &Tree) {
        self.wait_for(1, tree);
        self.turn.is_last = true;
    }

    /// Whether it waits for other members. [`Self::next`] must then be called once a second.
    pub(crate) fn is_waiting(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.earlier > 0)
    }

    /// Whether an earlier member has taken a step since the last [`Self::next`].
    pub(crate) fn has_news(&self, tree: &Tree) -> bool {
        self.is_waiting() && tree.find(RECEIPTS).map(|entry| entry.changed()) != self.turn.receipts
    }

    /// Ends the wait if the earlier members have finished or stalled. Returns whether this one takes over from them.
    pub(super) fn take_turn(&mut self, tree: &Tree) -> bool {
        let Some(batch) = self.batch.as_mut().filter(|batch| batch.earlier > 0) else {
            return false;
        };
        let turn = &mut self.turn;
        let version = tree.find(RECEIPTS).map(|entry| entry.changed());
        let has_changed = std::mem::replace(&mut turn.receipts, version) != version;
        turn.stalled = if has_changed { 0 } else { turn.stalled + 1 };
        let earlier = if turn.is_last {
            Receipts::of(tree)
        } else {
            batch.rivals(tree)
        };
        let is_finished = earlier.all.iter().any(|rival| {
            let is_new = turn.adopted.is_some_and(|it| rival.version >= it);
            rival.is_closed && (is_new || rival.includes(batch.receipt()))
        });
        if is_finished
            || turn.stalled.saturating_sub(MERGE_STALL_SECS) / MERGE_STAGGER_SECS >= batch.earlier
        {
            batch.earlier = 0;
        }
        batch.earlier == 0 && !is_finished
    }
}
