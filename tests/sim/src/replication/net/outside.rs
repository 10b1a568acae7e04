//! An alternative mode in which another simulator carries the messages: the requests of the
//! processes are handed to it, and it provides their events. Nothing is ordered here.

use pmxcfs::{dcdb::commit::QuorumState, wire::MemberId};

use super::{Entry, Event, Group, Host, Net, Node, node_of};

/// A request of a process to Corosync.
#[derive(Clone, Debug)]
pub(crate) enum Asked {
    /// Join a group.
    Join(Group, MemberId),
    /// Leave a group.
    Leave(Group, MemberId),
    /// Send a message.
    Send(Group, bytes::Bytes),
}

impl Net {
    /// Returns the oldest pending request of the process on a host.
    pub(crate) fn take_asked(&mut self, node: Node) -> Option<Asked> {
        let entry = self.hosts[node].outgoing.pop_front()?;
        Some(match entry {
            Entry::Join(group, member) => Asked::Join(group, member),
            Entry::Leave(group, member) => Asked::Leave(group, member),
            Entry::Data(group, _, bytes) => Asked::Send(group, bytes),
        })
    }

    /// Returns whether the process on a host has pending requests.
    #[must_use]
    pub(crate) fn has_asked(&self, node: Node) -> bool {
        !self.hosts[node].outgoing.is_empty()
    }

    /// Queues an event for the process on a host if it is still in the group.
    pub(crate) fn tell(&mut self, node: Node, group: Group, event: Event) {
        let host = &mut self.hosts[node];
        let wants = |local: &super::Local| local.group == group && !local.is_leaving;
        if host.locals.iter().any(wants) {
            host.events[group as usize].push_back(event);
        }
    }

    /// Reports a quorum state to the process on a host.
    pub(crate) fn tell_quorum(&mut self, node: Node, quorate: bool) {
        let quorum = QuorumState {
            is_quorate: quorate,
            is_forced: true,
            ring: (1..).take(self.hosts.len()).collect(),
        };
        self.hosts[node].reported = quorum.clone();
        self.hosts[node].quorum.push_back(quorum);
    }

    /// Records that all hosts know that a process has left.
    pub(crate) fn has_left(&mut self, group: Group, member: MemberId) {
        let host = &mut self.hosts[node_of(member)];
        host.locals
            .retain(|local| local.group != group || local.member != member);
    }

    /// Records that the Corosync daemon of a host is gone.
    pub(crate) fn daemon_gone(&mut self, node: Node) {
        self.hosts[node] = Host {
            is_disconnected: true,
            ..Host::default()
        };
    }
}
