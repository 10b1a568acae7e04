//! How far the changes of a tree have come, in versions.

use crate::numbers::TreeVersion;

/// The versions up to which a member knows something about the changes of its tree.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Watermarks {
    /// Committed, and shown to the readers of this node. The ledger keeps it.
    pub(super) committed: TreeVersion,
    /// Committed, according to the last leader.
    pub(super) leader_committed: TreeVersion,
    /// No caller anywhere was told of the success of a later change, as long as the writers have waited for this member.
    pub(super) maybe_confirmed: TreeVersion,
    /// Known to be in the order of the ring; 0 if that is not recorded. The ledger keeps it.
    pub(super) proven: TreeVersion,
}

impl Watermarks {
    /// The version up to which a tree of this version is known to be committed.
    pub(super) fn known_committed(self, version: TreeVersion) -> TreeVersion {
        self.assert_order(version);
        version.min(self.committed.max(self.leader_committed))
    }

    /// Nothing counts as committed that the tree lacks, or that no caller may know of.
    pub(super) fn assert_order(self, version: TreeVersion) {
        debug_assert!(
            self.committed <= version.min(self.maybe_confirmed),
            "{self:?} at version {version}"
        );
    }
}
