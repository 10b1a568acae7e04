//! Members that give up the same tree merge in turn. The later ones find nothing left to do, unless the earlier
//! ones have failed.
//!
//! Waiting only spares conflicts: the receipts keep apart merges that run at the same time.

use super::MergeQueue;
use crate::{
    memdb::Tree,
    merge::{Context, paths::RECEIPTS},
    wire::MemberId,
};

/// Seconds without a new receipt that each earlier member is given.
const STALL: u64 = 10;

/// What this member waits for.
#[derive(Clone, Debug, Default)]
pub(super) struct Turn {
    /// The members that merge before it.
    earlier: Vec<MemberId>,
    /// The version of the receipts, and when it was first seen in this session.
    pub(super) seen: Option<(u64, u64)>,
}

impl MergeQueue {
    /// Lets these members merge first.
    pub(crate) fn wait_for(&mut self, earlier: Vec<MemberId>) {
        self.turn.earlier = earlier;
    }

    /// Whether it waits for other members, so that time alone can lead to a step.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.turn.earlier.is_empty()
    }

    /// Ends the wait if the earlier members have finished, left or stalled.
    pub(super) fn take_turn(&mut self, tree: &Tree, node: &Context) {
        let (Turn { earlier, seen }, Some(batch)) = (&mut self.turn, &self.batch) else {
            return self.turn.earlier.clear();
        };
        earlier.retain(|member| node.session.contains(member));
        if earlier.is_empty() {
            return;
        }
        let version = tree.find(RECEIPTS).map_or(0, |entry| entry.version);
        seen.take_if(|(last, _)| *last != version);
        let (_, since) = *seen.get_or_insert((version, node.steady));
        let is_stalled = node.steady >= since + STALL * earlier.len() as u64;
        let is_finished = batch.rivals(tree).all.iter().any(|rival| {
            let is_earlier = earlier.iter().any(|member| member.node == rival.node);
            rival.is_closed && (is_earlier || rival.includes(batch.receipt()))
        });
        if is_stalled || is_finished {
            earlier.clear();
        }
    }
}
