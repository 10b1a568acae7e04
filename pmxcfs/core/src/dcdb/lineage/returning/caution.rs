//! Which changes of a member the cluster may have had, and undone. They are applied only to files that the cluster has not
//! touched since the fork, so a new file becomes a conflict.

use super::{Case, Meeting};
use crate::{
    memdb::Tree,
    merge::{
        Caution,
        paths::{CONF, is_volatile, listed},
    },
    numbers::{TreeVersion, capped},
};

impl Meeting<'_> {
    /// The caution for the changes that this case merges, if they need one.
    pub(super) fn caution(&self, case: Case) -> Option<Caution> {
        let (
            Case::Ahead(_) | Case::LeftOpen(_) | Case::Repaired { .. } | Case::OfflineAfter(_),
            Some(fork),
        ) = (case, self.fork)
        else {
            return self.caution_without_lineage(case);
        };
        let last_online = self.lineage.last_online(self.own.version());
        let proven = self.leader.claim.as_ref().and_then(|it| it.proven);
        let is_proven = fork.is_at_start
            || fork.next_term.is_none() && proven.is_some_and(|proven| proven >= fork.version);
        let mut until = None;
        let mut new_after = None;
        let reason = if matches!(case, Case::LeftOpen(_)) {
            "the node went down before it knew whether this change was committed"
        } else if fork.is_forgotten {
            "the node was away for too long to know whether the cluster has had this change"
        } else if fork.version > last_online && fork.has_other_gone_on {
            // n2 and n3 were forced at version 40, and separated at 50. The base does not show which paths existed at 50.
            new_after = Some(fork.session_end);
            "it may replace a file that the node had in common with the cluster, which has deleted it"
        } else if self.estimate < fork.version && !is_proven {
            // As n3 dropped out of the ring, it may have missed version 41, and got the cluster's 42 as its 41.
            until = Some(fork.session_end);
            "the cluster may have had this change as the node lost its connection, and undone it"
        } else {
            return None;
        };
        Some(Caution {
            until,
            new_after,
            reason,
        })
    }

    /// The caution if one tree has lost its lineage, and only the entries show a common past.
    fn caution_without_lineage(&self, case: Case) -> Option<Caution> {
        match case {
            Case::Repaired { until } if !self.is_recreated() => {
                // The cluster has had no version above its own. But a running one may have merged any change.
                let limit = if self.leader.is_live {
                    until.max(self.new.version())
                } else {
                    self.new.version()
                };
                self.caution_after_repair(before_local_changes(self.own, self.estimate, limit))
            }
            Case::Recreated | Case::Repaired { .. } => self.caution_about_new_identity(),
            Case::Unverified { .. } if self.is_unrecognized() => self.caution_about_new_identity(),
            _ => None,
        }
    }

    /// A tree with another identity may have had this member's files: it may have been repaired, or restored from a copy that
    /// nothing identifies. Nothing was restored if it has no files, or if it lists this node: the member is then the
    /// one that has started over.
    fn caution_about_new_identity(&self) -> Option<Caution> {
        let theirs = self.leader.lineage()?;
        if let Some(repaired) = theirs.repaired.filter(|_| !theirs.began_blank()) {
            let base = self.lineage.offline.map(|offline| offline.base);
            return self.caution_after_repair(capped(repaired, base));
        }
        // What C daemons would have kept stays in the tree, unless a majority is serving.
        let is_kept = self.is_higher && !self.leader.in_use.has_serving_majority;
        let is_merged = theirs.began_blank() && (is_kept || !has_own_files(self.new));
        (!is_merged && !self.leader.lists_node).then_some(Caution {
            until: None,
            new_after: None,
            reason: "the cluster has started over, and lacks it: deleted since, or never restored",
        })
    }

    /// The caution for the changes up to a version, if the trees have an entry in common.
    fn caution_after_repair(&self, until: TreeVersion) -> Option<Caution> {
        (self.estimate > TreeVersion::ZERO).then_some(Caution {
            until: Some(until),
            new_after: None,
            reason: "a repair has lost the record of whether the cluster has had this change, and undone it",
        })
    }
}

/// Whether a tree has more than the files that a node writes by itself.
fn has_own_files(tree: &Tree) -> bool {
    listed(tree, |entry| !entry.is_dir()).any(|(path, _)| path != CONF && !is_volatile(&path))
}

/// The version between `fork` and `until` after which only local mode has changed the tree. No other tree can have
/// those later changes, however high its version.
fn before_local_changes(own: &Tree, fork: TreeVersion, until: TreeVersion) -> TreeVersion {
    let entries = own.entries().values();
    let ordered = entries.filter(|it| it.changed() <= until && it.writer != 0);
    ordered.map(|it| it.changed()).fold(fork, TreeVersion::max)
}
