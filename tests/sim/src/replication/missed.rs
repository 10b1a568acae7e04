//! Checks that a minority does not begin to accept changes if all its members have missed one.

use bytes::Bytes;
use pmxcfs::{dcdb::commit::QuorumState, memdb::Tree};

use super::{Options, disk::mentions, net::Node, votes::Votes};

/// Who has missed which changes.
#[derive(Debug, Default)]
pub(super) struct Missed {
    votes: Votes,
    /// See [`Options::notices_absence`].
    notices_absence: bool,
    /// By node: whether its daemon runs, and was last told that it has quorum.
    has_quorum: Vec<bool>,
    /// By node: whether it has yet to learn that a minority without it has had the vote.
    is_outvoted: Vec<bool>,
    /// Acknowledged tokens, each with the nodes that knew that they had no quorum then, or were down.
    tokens: Vec<(Bytes, Vec<Node>)>,
    /// Whether the history has had something after which two sides may each work without the other's changes.
    is_divided: bool,
}

fn has(tree: &Tree, token: &[u8]) -> bool {
    tree.entries().values().any(|entry| mentions(entry, token))
}

impl Missed {
    pub(super) fn new(nodes: usize, options: &Options, has_legacy: bool) -> Self {
        Self {
            votes: options.votes,
            notices_absence: options.notices_absence(),
            has_quorum: vec![false; nodes],
            is_outvoted: vec![false; nodes],
            tokens: Vec::new(),
            is_divided: has_legacy,
        }
    }

    fn is_majority(&self, nodes: &[Node]) -> bool {
        (self.votes).is_majority(nodes.iter().copied(), self.has_quorum.len())
    }

    /// An administrator has overruled a wait, or has restored a disk.
    pub(super) fn divide(&mut self) {
        self.is_divided = true;
    }

    /// The daemon of a node has read a report of quorum. The default one stands for its end.
    pub(super) fn quorum(&mut self, node: Node, quorum: &QuorumState) {
        let ring = Vec::from_iter(quorum.ring.iter().map(|id| *id as usize - 1));
        self.has_quorum[node] = quorum.is_quorate;
        self.is_outvoted[node] &= quorum.is_quorate;
        self.is_divided |= quorum.is_forced;
        if quorum.is_quorate && !self.is_majority(&ring) {
            // Unless its host has stood still, no daemon can tell this from a vote that comes late.
            self.is_divided |= self.is_outvoted[node] && !self.notices_absence;
            for other in (0..self.has_quorum.len()).filter(|it| !ring.contains(it)) {
                self.is_outvoted[other] |= self.has_quorum[other];
            }
        }
    }

    /// A node has synchronized with these members. A majority may go on without changes of a minority.
    pub(super) fn synchronized(&mut self, node: Node, members: &[Node], tree: &Tree) {
        if self.is_majority(members) {
            self.is_outvoted[node] = false;
            self.tokens.retain(|(token, _)| has(tree, token));
        }
    }

    /// A disk has lost something.
    pub(super) fn forget(&mut self) {
        self.tokens.clear();
    }

    /// These members have acknowledged a token. Returns an earlier one that they have all missed, and their `tree` lacks.
    pub(super) fn acknowledged(
        &mut self,
        token: Bytes,
        members: &[Node],
        tree: &Tree,
    ) -> Option<Bytes> {
        if self.is_divided {
            return None;
        }
        let is_missed = |(token, away): &&(Bytes, Vec<Node>)| {
            members.iter().all(|it| away.contains(it)) && !has(tree, token)
        };
        let earlier = self.tokens.iter().filter(|_| !self.is_majority(members));
        let missed = earlier.rev().find(is_missed).map(|it| it.0.clone());
        let away = (0..self.has_quorum.len()).filter(|it| !self.has_quorum[*it]);
        let away = Vec::from_iter(away);
        // Of the tokens that the same nodes have missed, the last one stands for all.
        self.tokens.retain(|(_, nodes)| *nodes != away);
        self.tokens.push((token, away));
        missed
    }
}
