//! Events for the log.

use std::fmt;
use std::time::Duration;

use crate::proto::knet::LinkDownReason;
use crate::proto::srp::{GatherReason, Phase};
use crate::wire::{NodeId, RingId};

/// The severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// For developers.
    Debug,
    /// A change of state.
    Info,
    /// Abnormal, but the node keeps working.
    Warn,
    /// A requested operation failed.
    Error,
}

/// An event. Its `Display` form is a single line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Log {
    /// A link came up.
    LinkUp {
        /// The node at the other end.
        node: NodeId,
        /// The link's number.
        link: u8,
    },
    /// A link went down.
    LinkDown {
        /// The node at the other end.
        node: NodeId,
        /// The link's number.
        link: u8,
        /// The reason.
        reason: LinkDownReason,
    },
    /// A link's path MTU has shrunk.
    PathNarrowed {
        /// The node at the other end.
        node: NodeId,
        /// The link's number.
        link: u8,
        /// The old IP packet size.
        from: u16,
        /// The new IP packet size.
        to: u16,
    },
    /// A node became reachable: its first link is usable.
    NodeReachable(NodeId),
    /// A node became unreachable: its last usable link is gone.
    NodeUnreachable(NodeId),
    /// The ring protocol changed its state.
    Ring {
        /// The state entered.
        phase: Phase,
        /// The ring in use or being formed.
        ring: RingId,
        /// The reason for gathering.
        reason: Option<GatherReason>,
    },
    /// The token is late.
    TokenLate(Duration),
    /// A new membership was installed.
    Membership {
        /// Its ring.
        ring: RingId,
        /// Its members.
        members: Vec<NodeId>,
        /// Nodes that were not in the previous one.
        joined: Vec<NodeId>,
        /// Nodes that are no longer members.
        left: Vec<NodeId>,
    },
    /// The services of all members are synchronized.
    Synchronized(RingId),
    /// This partition has gained or lost quorum.
    Quorate(bool),
    /// A message from a service.
    Service {
        /// Its severity.
        level: Level,
        /// Its text.
        text: String,
    },
}

impl Log {}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LinkUp { node, link } => write!(f, "node {node} link {link} is up"),
            Self::LinkDown { node, link, reason } => {
                write!(f, "node {node} link {link} is down: {}", why(*reason))
            }
            Self::PathNarrowed {
                node,
                link,
                from,
                to,
            } => write!(
                f,
                "node {node} link {link} loses packets above {to} bytes, {from} got through before: \
                 check the MTU of interfaces and switches on the way"
            ),
            Self::NodeReachable(node) => write!(f, "node {node} is reachable"),
            Self::NodeUnreachable(node) => write!(f, "node {node} is unreachable on all links"),
            Self::Ring {
                phase,
                ring,
                reason,
            } => {
                write!(f, "ring {ring} {}", name(*phase))?;
                reason.map_or(Ok(()), |reason| write!(f, ": {reason}"))
            }
            Self::TokenLate(after) => write!(
                f,
                "no token for {} ms: this host or the network is overloaded",
                after.as_millis()
            ),
            Self::Membership {
                ring,
                members,
                joined,
                left,
            } => {
                write!(f, "ring {ring} with members {}", Nodes(members))?;
                for (word, nodes) in [("joined", joined), ("left", left)] {
                    if !nodes.is_empty() {
                        write!(f, ", {word} {}", Nodes(nodes))?;
                    }
                }
                Ok(())
            }
            Self::Synchronized(ring) => write!(f, "ring {ring} is ready for service"),
            Self::Quorate(true) => f.write_str("this partition has quorum"),
            Self::Quorate(false) => f.write_str("this partition has no quorum"),
            Self::Service { text, .. } => f.write_str(text),
        }
    }
}

struct Nodes<'a>(&'a [NodeId]);

impl fmt::Display for Nodes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, node) in self.0.iter().enumerate() {
            let space = if index == 0 { "" } else { " " };
            write!(f, "{space}{node}")?;
        }
        Ok(())
    }
}

fn why(reason: LinkDownReason) -> &'static str {
    match reason {
        LinkDownReason::NoPong => "no response to pings",
        LinkDownReason::SendFailed => "the system refuses to send on it",
        LinkDownReason::Removed => "it was removed from the configuration",
    }
}

fn name(phase: Phase) -> &'static str {
    match phase {
        Phase::Operational => "operational",
        Phase::Gather => "gather",
        Phase::Commit => "commit",
        Phase::Recovery => "recovery",
        Phase::Stopped => "stopped",
    }
}
