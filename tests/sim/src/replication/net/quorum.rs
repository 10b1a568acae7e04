//! Which rings have quorum.

use std::collections::BTreeSet;

use super::{Event, Group, Net, Node, Ring, node_of};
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

    /// Sets whether a host notices that another ring has had quorum before it has reported the loss of its own.
    pub(crate) fn set_notices_absence(&mut self, notices_absence: bool) {
        self.notices_absence = notices_absence;
    }

    /// Tells the process of a host how its ring has ended, before the change of members. Returns whether the report of
    /// quorum for the `new` ring has to wait for that change.
    pub(super) fn announce_break(&mut self, node: Node, new: &Ring) -> bool {
        let host = &mut self.hosts[node];
        let old = host.ring.filter(|it| self.rings[*it].quorate);
        let Some(old) = old.filter(|_| host.active(Group::Config).is_some()) else {
            return false;
        };
        let mut members = host.groups[Group::Config as usize].iter();
        let has_lost_members = members.any(|it| !new.members.contains(&node_of(*it)));
        let events = &mut host.events[Group::Config as usize];
        let is_late = self.votes == Votes::QDevice
            && has_lost_members
            && new.members.is_subset(&self.rings[old].members)
            && host.quorum.is_empty()
            && events.is_empty();
        events.extend(is_late.then_some(Event::BrokenRing));
        if self.notices_absence && self.rings[old + 1..].iter().any(|it| it.quorate) {
            events.push_back(Event::Absence);
        }
        is_late
    }

    /// Whether the next event of a host's configuration group is a change of members.
    pub(crate) fn has_change_next(&self, node: Node) -> bool {
        let next = self.hosts[node].events[Group::Config as usize].front();
        matches!(next, Some(Event::Members { .. }))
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
