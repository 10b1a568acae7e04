//! The votes in a simulated cluster.

use super::net::Node;

/// How the votes are distributed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Votes {
    /// Each node has one.
    #[default]
    Equal,
    /// The first node has two.
    Unequal,
    /// Each node has one, and a QDevice gives quorum to one half.
    QDevice,
}

impl Votes {
    pub(super) fn of(self, nodes: impl IntoIterator<Item = Node>) -> u32 {
        let votes = |node| 1 + u32::from(self == Self::Unequal && node == 0);
        nodes.into_iter().map(votes).sum()
    }

    /// Whether some of `all` nodes have more than half of their votes.
    pub(super) fn is_majority(self, some: impl IntoIterator<Item = Node>, all: usize) -> bool {
        2 * self.of(some) > self.of(0..all)
    }
}
