//! Where a guest ends up if the two trees have it in different places. Starting a guest changes no file, so the trees alone
//! cannot decide that.
//!
//! The first row that fits decides, whichever tree leads. A move, deletion or creation that is overruled becomes a conflict.
//!
//! | if the guest | the result is |
//! |---|---|
//! | is a different one on each side | the cluster's guest, with its firewall and permissions |
//! | runs only on this node's side, which has been writable since the trees parted, and the leader is no serving majority | this node's version |
//! | runs on a member of the leader's side that has been writable since then | the cluster's version |
//! | is managed by HA, and both trees have it | the version of the side that provides HA's state |
//! | is none of these | as for any file |

use std::sync::Arc;

use bytes::Bytes;

use super::{
    Divergence,
    change::{OfflineChange, State},
    companions::are_two_guests,
    paths::{find, guest_path},
    reason::Reason,
};

/// A guest of this node's tree that the cluster has elsewhere, or not at all.
#[derive(Debug)]
pub(super) struct MovedGuest {
    pub(super) id: u32,
    /// The name of the node that has it in this node's tree.
    pub(super) node: Arc<str>,
    pub(super) own: Bytes,
    pub(super) theirs: Option<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Node,
    Cluster,
}

impl MovedGuest {
    pub(super) fn new(trees: &Divergence<'_>, id: u32) -> Option<Self> {
        let (own, theirs) = (guest_path(trees.own, id)?, guest_path(trees.cluster, id));
        let node = trees.own.guests().get(id)?.node.clone();
        (theirs.as_ref() != Some(&own)).then_some(Self {
            id,
            node,
            own,
            theirs,
        })
    }

    /// The cluster's path, if it has another guest under this VMID.
    fn namesake(&self, trees: &Divergence<'_>) -> Option<&Bytes> {
        let theirs = self.theirs.as_ref()?;
        let files = [find(trees.own, &self.own)?, find(trees.cluster, theirs)?];
        are_two_guests(trees, self.id, files).then_some(theirs)
    }

    /// The table for guests: whose version stands, and why the other is a conflict. `None` leaves a guest to the rules
    /// for all files. `is_brought`: whether a waiting change puts it into its place in this node's tree.
    /// `ha`: the side of HA's state, if HA manages the guest.
    pub(super) fn keeper(
        &self,
        trees: &Divergence<'_>,
        is_brought: bool,
        ha: Option<Side>,
    ) -> Option<(Side, Reason)> {
        if let Some(place) = self.namesake(trees).filter(|_| !is_brought) {
            // The firewall rules and permissions under this VMID are those of the cluster's guest.
            return Some((Side::Cluster, Reason::vmid_taken(place)));
        }
        if trees.node.in_use.on_own_side.contains(&self.id) {
            return Some((Side::Node, Reason::was_running(&self.node)));
        }
        let theirs = trees.cluster.guests().get(self.id)?;
        if trees.node.in_use.on_leader.contains(&self.id) {
            return Some((Side::Cluster, Reason::was_running(&theirs.node)));
        }
        Some((ha?, Reason::Managed))
    }

    /// The conflict that keeps the cluster's version, and the changes that put this node's in its place.
    pub(super) fn bring_back(&self, trees: &Divergence<'_>, reason: Reason) -> Vec<OfflineChange> {
        let (place, now) = (self.theirs.as_ref().unwrap_or(&self.own), trees.node.now);
        let mut changes = vec![
            OfflineChange::overruling(trees.cluster, place, now).as_conflict(reason),
            OfflineChange {
                from: self.theirs.clone(),
                expected: State::new(find(trees.cluster, place)),
                ..OfflineChange::overruling(trees.own, &self.own, now)
            },
        ];
        // The guest's firewall rules are deleted with it.
        let rules = Bytes::from(format!("firewall/{}.fw", self.id));
        if self.theirs.is_none()
            && trees.own.find(&rules).is_some()
            && trees.cluster.find(&rules).is_none()
        {
            changes.push(OfflineChange::overruling(trees.own, &rules, now));
        }
        changes
    }
}
