//! What passes between the transport and its caller.

use bytes::Bytes;

use super::{LinkDownReason, MAX_MESSAGE_LEN, Path};
use crate::wire::NodeId;

/// The recipients of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// All reachable hosts and this node.
    All,
    /// All reachable hosts.
    Others,
    /// A single node, possibly this one.
    Node(NodeId),
}

/// An event for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A message arrived, possibly from this node itself.
    Deliver {
        /// The sending node.
        from: NodeId,
        /// Its contents.
        payload: Bytes,
        /// Whether it arrived in fragments. A replayed one may have replaced a genuine one.
        is_joined: bool,
    },
    /// A link came up.
    LinkUp {
        /// The host at the other end.
        host: NodeId,
        /// The link's number.
        link: u8,
    },
    /// A link went down.
    LinkDown {
        /// The host at the other end.
        host: NodeId,
        /// The link's number.
        link: u8,
        /// The reason.
        reason: LinkDownReason,
    },
    /// A link's path MTU has shrunk.
    PathNarrowed {
        /// The host at the other end.
        host: NodeId,
        /// The link's number.
        link: u8,
        /// The old IP packet size.
        from: u16,
        /// The new IP packet size.
        to: u16,
    },
    /// A path that the configuration has dropped is still needed, as its replacement does not answer. Reported once.
    PathKept {
        /// The host at the other end.
        host: NodeId,
        /// The dropped path.
        path: Path,
    },
    /// A path that the configuration has dropped is closed, as its replacement has answered.
    PathClosed {
        /// The host at the other end.
        host: NodeId,
        /// The dropped path.
        path: Path,
    },
    /// Packets must be smaller from now on; recently sent ones may be lost.
    SmallerPackets,
    /// A host became reachable: its first link is usable.
    HostUp(NodeId),
    /// A host became unreachable: its last usable link is gone.
    HostDown(NodeId),
    /// A host's program has started again.
    HostRestarted(NodeId),
    /// A host already sends messages with new keys while this node does not: Corosync does so from its
    /// next visit of the token on, and drops the old ones a visit later. Members may miss messages
    /// that they get before they have loaded the new ones, so recent ones must be retransmitted with
    /// the old ones; then call `Knet::follow_keys`. Reported once per key.
    NextKeysUsed(NodeId),
}

/// Why a message was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// It is larger than peers can receive.
    #[error("message of {len} bytes is larger than the {MAX_MESSAGE_LEN} that peers can receive")]
    TooLarge {
        /// Its length.
        len: usize,
    },
    /// The target node is not configured.
    #[error("node {0} is not in the node list")]
    UnknownHost(NodeId),
}

/// An error from the kernel for a datagram, either from the send call or later from the error
/// queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendFailure {
    /// The datagram is too large for this host (EMSGSIZE).
    TooLarge {
        /// The kernel's limit for IP packets, if reported.
        mtu: Option<u16>,
    },
    /// This host cannot send on the link: its interface, route or address is gone (ENETDOWN,
    /// ENETUNREACH, EHOSTUNREACH, EADDRNOTAVAIL).
    LinkUnusable,
    /// A router reports by ICMP that the datagram did not arrive. May be forged.
    Reported,
    /// The peer's host reports by ICMP that no program listens on the port. May be forged.
    Refused,
    /// A router reports by ICMP that the datagram was too large. May be forged.
    ReportedTooLarge,
    /// An error unrelated to the link.
    Other,
}
