//! Quorum and members, as reported by the running Corosync.
//!
//! | module | owns |
//! |---|---|
//! | `query` | one query to Corosync or corosync-lite, through their local services |
//! | [`expected`] | preview of a change of the expected votes |
//! | `print` | the output of `corosync-quorumtool`, character by character |
//! | [`summary`] | the summary: which nodes are offline, why, and what to do |
//!
//! The client is this project's own, not the C libraries: those wait without a time limit, and
//! their bindings lack the nodes' addresses and the total votes.
//!
//! Invariant: nothing here waits for Corosync without a time limit; formatting has no side effects.

pub(crate) mod expected;
mod print;
mod query;
pub(crate) mod summary;

#[cfg(test)]
pub(crate) mod tests;

use std::net::IpAddr;

pub(crate) use corosync_client::service::votequorum::{Info, flags};
use corosync_client::status::Node;
pub(crate) use print::{Form, blocks, complaints, date, flag_names, header, membership};
pub(crate) use query::{NoState, Peer, query, query_peers};
pub(crate) use query::{
    back_off, described, force_expected, hangs, query_all, revival, without_departures,
};

/// The state of the quorum, as seen by this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// The quorum provider.
    pub provider: String,
    /// Node ID of this node.
    pub node: u32,
    /// Node ID of the ring's representative.
    pub ring_node: u32,
    /// Sequence number of the ring.
    pub ring_seq: u64,
    /// Whether this node is quorate.
    pub quorate: bool,
    /// The votes, as seen by this node.
    pub votes: Votes,
    /// Members of the ring, in Corosync's order.
    pub members: Vec<RingMember>,
}

impl State {
    /// Whether a node is in the ring.
    pub(crate) fn has_member(&self, id: u32) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    /// The votes and QDevice state of this node.
    pub(crate) fn own_info(&self) -> Option<&Info> {
        let own = self.members.iter().find(|member| member.id == self.node);
        own?.info.as_ref()
    }

    /// Whether another member has the vote of the QDevice.
    pub(crate) fn has_device_vote_elsewhere(&self) -> bool {
        let mut others = self.members.iter().filter(|member| member.id != self.node);
        others.any(RingMember::has_device_vote)
    }

    /// Whether this node has the vote of the QDevice.
    pub(crate) fn has_device_vote(&self) -> bool {
        self.own_info()
            .is_some_and(|info| info.flags & flags::DEVICE_CAST_VOTE != 0)
    }
}

/// The vote counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Votes {
    /// Expected votes of this node.
    pub expected: u32,
    /// Highest expected votes of any node.
    pub highest_expected: u32,
    /// Votes present.
    pub total: u32,
    /// Votes required for quorum.
    pub needed: u32,
    /// Bits of [`flags`].
    pub flags: u32,
}

/// A member of the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RingMember {
    /// Node ID.
    pub id: u32,
    /// Its votes and QDevice state; `None` if it has just left.
    pub info: Option<Info>,
    /// Its configured name, or what its address resolves to.
    pub name: String,
    /// Its address on the first link, or Corosync's error code.
    pub address: Result<IpAddr, i32>,
}

impl RingMember {
    /// Whether it is known to have the vote of the QDevice.
    pub(crate) fn has_device_vote(&self) -> bool {
        let info = self.info.as_ref();
        info.is_some_and(|info| info.flags & flags::DEVICE_CAST_VOTE != 0)
    }
}

/// The name of a node in messages.
#[must_use]
pub(crate) fn display_name(node: &Node) -> String {
    match &node.name {
        Some(name) => format!("{name} (node {})", node.id),
        None => format!("node {}", node.id),
    }
}
