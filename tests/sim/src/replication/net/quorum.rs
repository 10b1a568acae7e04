//! Which rings have quorum.

use std::collections::BTreeSet;

use super::{Net, Node, Ring};
use crate::replication::votes::Votes;

impl Net {
    /// Sets whether every ring has quorum from its start.
    pub(crate) fn set_always_quorate(&mut self, is_always_quorate: bool) {
        self.is_always_quorate = is_always_quorate;
    }

    /// Sets the votes of the hosts.
    pub(crate) fn set_votes(&mut self, votes: Votes) {
        self.votes = votes;
    }

    /// Whether a new ring has enough votes. A QDevice gives its vote to a half, unless the other one has it.
    pub(super) fn has_votes(&self, members: &BTreeSet<Node>) -> bool {
        let has_device =
            |ring: &Ring| ring.quorate && !ring.is_stalled && ring.members.is_disjoint(members);
        let mut rings = self
            .hosts
            .iter()
            .filter_map(|host| Some(&self.rings[host.ring?]));
        self.votes
            .is_majority(members.iter().copied(), self.hosts.len())
            || self.votes == Votes::QDevice
                && 2 * members.len() == self.hosts.len()
                && !rings.any(has_device)
    }

    /// Gives the ring of a host quorum, as lowering its expected votes does.
    pub(crate) fn force_quorum(&mut self, node: Node) {
        let Some(at) = self.hosts[node].ring else {
            return;
        };
        let ring = &mut self.rings[at];
        if !ring.quorate && !ring.is_stalled {
            (ring.quorate, ring.is_forced) = (true, true);
            for member in &ring.members {
                self.hosts[*member].quorum.push_back(ring.quorum());
            }
        }
    }
}
