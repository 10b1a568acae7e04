//! The check that no nodes wait whose own pasts prove that nobody has worked since.
//!
//! It reads nothing that a daemon has stored. It notes who has really served with whom, each time that the cluster rests.

use super::Cluster;
use crate::{
    event::Action,
    oracle::{Verdict, violation},
};

/// The last session in which a node has served, or has been part of a majority.
#[derive(Clone, Debug, Default)]
struct Past {
    /// The number of the rest at which that was seen, and of that at which its last majority was.
    seen: u32,
    majority: u32,
    members: Vec<usize>,
    /// That of its host at the time.
    tally: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Proofs {
    rests: u32,
    is_at_rest: bool,
    /// By node. Empty from an event that may hide a session from this check until all nodes have met.
    pasts: Vec<Past>,
}

impl Proofs {
    pub(super) fn begin(&mut self, action: Action) {
        let interrupts = !std::mem::take(&mut self.is_at_rest);
        if interrupts || action.is_extended() || matches!(action, Action::Force | Action::Stall) {
            self.pasts.clear();
        }
    }
}

impl Cluster {
    /// Whether no node can have worked since the last session of this one, as far as it and its `peers` can know.
    fn has_proof(&self, node: usize, peers: &[usize]) -> bool {
        let pasts = &self.proofs.pasts;
        let last = &pasts[node];
        let shares = |it: &usize| peers.contains(it) && pasts[*it].seen == last.seen;
        // While nothing has happened to this ring, no node outside it has had quorum.
        let ring = (self.hosts[node].tally == last.tally).then(|| self.ring(node));
        let may_have_worked = |it: &usize| match self.hosts.get(*it) {
            None => true,
            Some(_) if peers.contains(it) => pasts[*it].majority > last.majority,
            Some(_) => ring.as_ref().is_none_or(|ring| ring.contains(it)),
        };
        // Any new beginning takes a majority, or a member of that session.
        let others = (0..self.shape.listed_nodes()).filter(may_have_worked);
        last.members.iter().all(shares) && !self.shape.is_majority(others)
    }

    pub(super) fn judge_proofs(&self) -> Verdict {
        for node in (0..self.proofs.pasts.len()).filter(|it| self.is_waiting(*it)) {
            let peers = self.peers(node);
            if peers.iter().any(|it| self.has_proof(*it, &peers)) {
                violation("nodes that can know it do not wait", node, "waits")?;
            }
        }
        Ok(())
    }

    pub(super) fn note_proofs(&mut self) {
        let nodes = self.hosts.len();
        (self.proofs.rests, self.proofs.is_at_rest) = (self.proofs.rests + 1, true);
        if self.is_extended() || self.may_remove_nodes() {
            return self.proofs.pasts.clear();
        }
        if self.peers(0).len() == nodes && self.served(0).is_some() {
            self.proofs.pasts.resize(nodes, Past::default());
        }
        let (seen, before) = (self.proofs.rests, self.proofs.pasts.clone());
        for node in 0..before.len() {
            let members = self.peers(node);
            let is_forced = (self.hosts[node].quorum).is_some_and(|it| it.is_forced(self.shape));
            let majority = match self.shape.is_majority(members.iter().copied()) {
                true => Some(seen),
                false if is_forced || self.served(node).is_none() => None,
                false => members.iter().map(|it| before[*it].majority).max(),
            };
            if let Some(majority) = majority {
                self.proofs.pasts[node] = Past {
                    seen,
                    majority,
                    members,
                    tally: self.hosts[node].tally,
                };
            }
        }
    }
}
