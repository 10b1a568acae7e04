//! Every majority includes a member of the one before. But that member is no witness if it has lost its database.

use super::Election;

impl Election {
    /// Whether a member has lost its database, and has not been in a majority's session since. One that joins for the
    /// first time has lost nothing.
    pub(in crate::dcdb) fn is_recovering(&self, at: usize) -> bool {
        let claim = self.claim(at);
        claim.is_some_and(|it| it.lineage.is_recovering || self.is_known_as_another(at, it))
    }

    pub(in crate::dcdb) fn has_recovering_member(&self) -> bool {
        (0..self.members.len()).any(|at| self.is_recovering(at))
    }

    /// Whether no member knows that a node has ever had a copy of the tree.
    fn is_unlisted(&self, node: u32) -> bool {
        let mut lineages = self.claims().map(|(_, claim)| &claim.lineage);
        lineages.all(|it| !it.nodes.contains(&node))
    }

    /// The nodes that are not members, except those that only vote: they are in the ring, and no lineage lists them.
    pub(super) fn absent(&self) -> Vec<u32> {
        let rings = self.claims().map(|(_, claim)| &claim.ring);
        let is_absent = |node: &u32| {
            let only_votes = self.is_unlisted(*node) && rings.clone().any(|it| it.contains(node));
            !only_votes && self.members.iter().all(|(member, _)| member.node != *node)
        };
        self.votes.0.keys().copied().filter(is_absent).collect()
    }

    /// Whether the last majority may have consisted of nodes that are absent or recovering. No member can say then what
    /// it has committed. If no node is absent, there is no better tree to wait for.
    pub(in crate::dcdb) fn lacks_witness(&self) -> bool {
        let recovering = (0..self.members.len()).filter(|at| self.is_recovering(*at));
        let (absent, recovering) = (self.absent(), recovering.map(|at| self.node(at)));
        self.best_legacy().is_none()
            && !absent.is_empty()
            && self.votes.is_majority(recovering.chain(absent))
    }

    /// The absent nodes that may only vote, if a member cannot recover without them. No synchronization would follow
    /// their boot.
    pub(in crate::dcdb) fn awaited_voters(&self) -> Vec<u32> {
        let mut absent = self.absent();
        let is_awaited = self.has_recovering_member() && self.lacks_witness();
        absent.retain(|node| is_awaited && self.is_unlisted(*node));
        absent
    }
}
