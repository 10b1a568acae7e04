//! Which nodes are a majority of the copies.

use std::collections::BTreeMap;

use crate::group::NodeList;

/// The votes of all nodes, by node ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::dcdb) struct Votes(pub(in crate::dcdb) BTreeMap<u32, u32>);

impl From<&NodeList> for Votes {
    fn from(list: &NodeList) -> Self {
        Self(list.nodes.iter().map(|it| (it.id, it.votes)).collect())
    }
}

impl Votes {
    pub(in crate::dcdb) fn of(&self, nodes: impl IntoIterator<Item = u32>) -> u64 {
        let mut nodes: Vec<u32> = nodes.into_iter().collect();
        nodes.sort_unstable();
        nodes.dedup();
        let votes = nodes.iter().filter_map(|node| self.0.get(node));
        votes.map(|votes| u64::from(*votes)).sum()
    }

    /// Whether these nodes have more than half of the votes. A quorum device has no copy of the tree,
    /// so it does not count.
    pub(in crate::dcdb) fn is_majority(&self, nodes: impl IntoIterator<Item = u32>) -> bool {
        self.majority_at(nodes.into_iter()).is_some()
    }

    /// The position of the node with which these nodes become a majority.
    pub(in crate::dcdb) fn majority_at(
        &self,
        mut nodes: impl Iterator<Item = u32>,
    ) -> Option<usize> {
        let all: u64 = self.0.values().map(|votes| u64::from(*votes)).sum();
        let (mut counted, mut sum) = (Vec::with_capacity(self.0.len()), 0);
        nodes.position(|node| {
            if !counted.contains(&node) {
                counted.push(node);
                sum += self.0.get(&node).map_or(0, |votes| u64::from(*votes));
            }
            2 * sum > all
        })
    }

    /// Whether a change can be committed without some node.
    pub(super) fn can_spare_one(&self) -> bool {
        let least = self.0.iter().min_by_key(|(_, votes)| **votes);
        let others = self.0.iter().filter(|it| Some(*it) != least);
        self.is_majority(others.map(|(node, _)| *node))
    }
}
