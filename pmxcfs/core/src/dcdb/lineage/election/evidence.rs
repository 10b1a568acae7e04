//! What the claims show about changes that the members may have missed. `commit::up_to_date` decides by it.

use super::Election;
use crate::wire::MemberId;

/// What one member has learned from an election.
#[derive(Clone, Debug, Default)]
pub(in crate::dcdb) struct Evidence {
    /// Whether some member is a legacy daemon, which keeps no records, and never waits.
    pub(in crate::dcdb) has_older_member: bool,
    /// Whether some member is up to date.
    pub(in crate::dcdb) is_continued: bool,
    /// The records whose nodes are all members, and all hold them.
    pub(in crate::dcdb) whole_records: Vec<Vec<u32>>,
    /// The other members whose disks may have a record that leaves this one out.
    pub(in crate::dcdb) holders: Vec<MemberId>,
    /// Whether this member has the leader's tree already.
    pub(in crate::dcdb) has_leading_tree: bool,
}

impl Election {
    /// The nodes that a member's record names, itself included, as far as they are still in the cluster.
    fn record(&self, at: usize) -> Option<Vec<u32>> {
        let companions = self.claim(at)?.knowledge.companions.as_ref()?;
        let is_named = |node: &u32| *node == self.node(at) || companions.contains(node);
        Some(self.votes.0.keys().copied().filter(is_named).collect())
    }

    /// The evidence for the member `own`.
    pub(in crate::dcdb) fn evidence(&self, own: usize, has_leading_tree: bool) -> Evidence {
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
            whole_records: distinct.into_iter().filter(is_whole).cloned().collect(),
            holders: holders.map(|(at, _)| self.members[at].0).collect(),
            has_leading_tree,
        }
    }
}
