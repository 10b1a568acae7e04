//! What the claims show about changes that the members may have missed. `commit::up_to_date` decides by it.

use super::Election;
use crate::wire::{MemberId, lineage::Claim};

/// A record whose nodes are all members, and all hold it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::dcdb) struct WholeRecord {
    nodes: Vec<u32>,
    /// The members whose own records show that they have been in no later majority.
    witnesses: Vec<u32>,
    /// The ring, if it has stayed the same since, and has had quorum all the time.
    kept_ring: Option<Vec<u32>>,
}

impl WholeRecord {
    pub(in crate::dcdb) fn new(nodes: Vec<u32>) -> Self {
        Self {
            nodes,
            ..Self::default()
        }
    }

    /// Whether a node may have been in a majority that has worked since the record.
    pub(in crate::dcdb) fn may_have_worked(&self, node: u32) -> bool {
        let has_had_quorum = self.kept_ring.as_ref().is_none_or(|it| it.contains(&node));
        has_had_quorum && !self.nodes.contains(&node) && !self.witnesses.contains(&node)
    }
}

/// What one member has learned from an election.
#[derive(Clone, Debug, Default)]
pub(in crate::dcdb) struct Evidence {
    /// Whether some member is a legacy daemon, which keeps no records, and never waits.
    pub(in crate::dcdb) has_older_member: bool,
    /// Whether some member is up to date.
    pub(in crate::dcdb) is_continued: bool,
    pub(in crate::dcdb) whole_records: Vec<WholeRecord>,
    /// The other members whose disks may have a record that leaves this one out.
    pub(in crate::dcdb) holders: Vec<MemberId>,
    /// Whether this member lacks the tree of a leader that may be up to date. Any other leader only adds changes that
    /// this member has been doing without.
    pub(in crate::dcdb) is_behind: bool,
}

impl Evidence {
    /// Forgets all that holds only while no other partition has had quorum.
    pub(in crate::dcdb) fn handle_break(&mut self) {
        self.is_continued = false;
        (self.whole_records.iter_mut()).for_each(|it| it.kept_ring = None);
    }
}

impl Election {
    /// The nodes that a member's record names, itself included, as far as they are still in the cluster.
    fn record(&self, at: usize) -> Option<Vec<u32>> {
        let companions = self.claim(at)?.knowledge.companions.as_ref()?;
        let is_named = |node: &u32| *node == self.node(at) || companions.contains(node);
        Some(self.votes.0.keys().copied().filter(is_named).collect())
    }

    /// What the claims say about the time since the whole record of these `nodes`.
    fn whole_record(&self, nodes: &[u32]) -> WholeRecord {
        let mut whole = WholeRecord::new(nodes.to_vec());
        if self.claims().any(|(_, it)| it.knowledge.has_older_level) {
            return whole;
        }
        let holders = self.claims().filter(|it| nodes.contains(&self.node(it.0)));
        let holders = holders.map(|(_, claim)| claim);
        let keeper = holders.clone().find(|it| it.knowledge.has_kept_ring);
        whole.kept_ring = keeper.map(|it| it.ring.clone());
        // That a record names a holder would not do: the holder may have lost power before it stored that session.
        let is_witness = |(_, claim): &(usize, &Claim)| {
            holders.clone().all(|holder| {
                let both = claim.knowledge.majority.zip(holder.knowledge.majority);
                both.is_some_and(|(own, last)| own.cluster == last.cluster && own.term <= last.term)
            })
        };
        let witnesses = self.claims().filter(is_witness);
        whole.witnesses = witnesses.map(|(at, _)| self.node(at)).collect();
        whole
    }

    /// The evidence for the member `own`. `is_synced`: whether it has the tree of the `leader`.
    pub(in crate::dcdb) fn evidence(&self, own: usize, leader: usize, is_synced: bool) -> Evidence {
        let records = Vec::from_iter((0..self.members.len()).map(|at| self.record(at)));
        let is_whole = |record: &&Vec<u32>| {
            let holders = (0..records.len()).filter(|at| records[*at].as_ref() == Some(*record));
            let holders = Vec::from_iter(holders.map(|at| self.node(at)));
            !record.is_empty() && record.iter().all(|node| holders.contains(node))
        };
        let mut distinct = Vec::from_iter(records.iter().flatten());
        distinct.sort_unstable();
        distinct.dedup();
        let said = || self.claims().map(|(at, claim)| (at, &claim.knowledge));
        let holders = said().filter(|(at, knowledge)| {
            let leaves_out = |record: &Vec<u32>| !record.contains(&self.node(own));
            *at != own
                && (knowledge.has_earlier_record || records[*at].as_ref().is_some_and(leaves_out))
        });
        Evidence {
            has_older_member: self.best_legacy().is_some(),
            is_continued: said().any(|(_, knowledge)| knowledge.is_up_to_date),
            whole_records: distinct
                .into_iter()
                .filter(is_whole)
                .map(|it| self.whole_record(it))
                .collect(),
            holders: holders.map(|(at, _)| self.members[at].0).collect(),
            is_behind: !is_synced
                && (self.claim(leader)).is_none_or(|it| it.knowledge.is_up_to_date),
        }
    }
}
