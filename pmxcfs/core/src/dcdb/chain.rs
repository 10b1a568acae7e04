//! Digests of the changes that a session has applied.
//!
//! A member that drops out of the ring may deliver other changes than the rest before it learns of that,
//! so a version alone does not identify a tree. Two members with the same digest for a version have
//! applied the same changes up to it.

use std::collections::VecDeque;

use sha2::{Digest as _, Sha256};

use crate::{
    numbers::TreeVersion,
    wire::{MemberId, direct::Position},
};

/// How many versions are kept. Reports about older ones do not count, and are repeated in the ring.
const KEPT: usize = 4096;

#[derive(Clone, Debug, Default)]
pub(super) struct Chain {
    /// By ascending version.
    positions: VecDeque<Position>,
    /// Of all changes so far.
    digest: u64,
}

impl Chain {
    /// For the tree that all members have when the session begins.
    pub(super) fn starting_at(version: TreeVersion) -> Self {
        Self {
            positions: [Position { version, digest: 0 }].into(),
            digest: 0,
        }
    }

    /// The message with this sender and sequence number has led to a new version. `proven` ranks the tree
    /// in an election, so the members must agree on that too.
    pub(super) fn extend(
        &mut self,
        version: TreeVersion,
        from: MemberId,
        count: u64,
        proven: TreeVersion,
    ) {
        let sender = u64::from(from.node) << 32 | u64::from(from.pid);
        let mut hash = Sha256::new();
        for number in [self.digest, sender, count] {
            hash.update(number.to_le_bytes());
        }
        let bytes = hash.finalize().first_chunk().copied();
        self.digest = u64::from_le_bytes(bytes.unwrap_or_default());
        if self.positions.len() == KEPT {
            self.positions.pop_front();
        }
        let digest = self.digest ^ proven.0;
        self.positions.push_back(Position { version, digest });
    }

    pub(super) fn last(&self) -> Position {
        self.positions.back().copied().unwrap_or_default()
    }

    /// The position of this version; if there is none, the next one, or else the last.
    pub(super) fn near(&self, version: TreeVersion) -> Position {
        let at = self.positions.partition_point(|it| it.version < version);
        self.positions
            .get(at)
            .copied()
            .unwrap_or_else(|| self.last())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_depends_on_every_earlier_change() {
        let chain = |changes: [(u32, u64); 2]| {
            let mut chain = Chain::starting_at(TreeVersion(4));
            for (version, (node, count)) in (5..).zip(changes) {
                chain.extend(
                    TreeVersion(version),
                    MemberId { node, pid: 1 },
                    count,
                    TreeVersion::ZERO,
                );
            }
            chain.near(TreeVersion(6))
        };
        assert_eq!(chain([(1, 1), (2, 1)]), chain([(1, 1), (2, 1)]));
        assert_ne!(chain([(1, 1), (2, 1)]), chain([(3, 1), (2, 1)]));
        assert_ne!(chain([(1, 1), (2, 1)]), chain([(1, 2), (2, 1)]));
    }

    #[test]
    fn old_versions_are_forgotten() {
        let mut chain = Chain::starting_at(TreeVersion::ZERO);
        for version in 1..=5000 {
            chain.extend(
                TreeVersion(version),
                MemberId { node: 1, pid: 1 },
                version,
                TreeVersion::ZERO,
            );
        }
        let versions = [1, 4000, 6000].map(|version| chain.near(TreeVersion(version)).version.0);
        assert_eq!(versions, [5000 - KEPT as u64 + 1, 4000, 5000]);
    }
}
