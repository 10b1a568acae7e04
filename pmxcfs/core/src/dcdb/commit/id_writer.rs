//! The writer of the cluster's [ID](crate::cluster_id). It follows the rule of the C daemon, so that only one member writes
//! the ID in a mixed cluster too.
//!
//! Unlike that daemon, this one restores the ID that it has last seen, if an older member has allowed its removal.

use std::time::{Duration, Instant};

use super::{
    callers::{Proposal, Who},
    member::LocalMember,
};
use crate::{cluster_id::ClusterId, wire::note::Mark};

/// How long it takes until a step that has had no effect is tried again.
const RETRY: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(super) struct IdWriter {
    /// What it writes if the tree has no ID.
    id: ClusterId,
    /// The condition of the last step, and when that was taken.
    attempt: Option<(Mark, Instant)>,
}

impl IdWriter {
    pub(super) fn new(id: ClusterId) -> Self {
        Self { id, attempt: None }
    }

    /// The change that is due, if any. This node must be writable, and no merge may be about to bring an ID.
    pub(super) fn next_change(&mut self, now: Instant, own: &LocalMember) -> Option<Proposal> {
        let tree = own.tree();
        if let Some(id) = ClusterId::of(tree) {
            *self = Self::new(id);
            return None;
        }
        let op = self.id.next_step(tree).filter(|_| is_chosen(own))?;
        // With this condition, a step that is delayed or repeated cannot replace an ID that has arrived since.
        let mark = Mark::if_version(tree.find(op.path()).map_or(0, |entry| entry.version));
        let is_under_way = |(tried, at)| tried == mark && now < at + RETRY;
        if self.attempt.is_some_and(is_under_way) {
            return None;
        }
        self.attempt = Some((mark, now));
        Some(Proposal::new(now, Who::Daemon, op, mark))
    }
}

/// Whether this member is the one that creates the ID. Nodes count, not votes: any two majorities of the nodes have one in
/// common, so the second one learns the ID of the first.
fn is_chosen(own: &LocalMember) -> bool {
    let configured = &own.nodes.nodes;
    let ring = &own.quorum.ring;
    let present = configured.iter().filter(|node| ring.contains(&node.id));
    own.members().min() == Some(own.own())
        && own.dfsm.are_all_synced()
        && present.count() * 2 > configured.len()
        && own.is_whole()
}
