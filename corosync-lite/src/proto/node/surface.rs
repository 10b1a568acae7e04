//! The types exchanged between a node and its caller, except client requests.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::log::Log;
use super::request::{ClientEvent, Response, Service};
use crate::proto::knet;
use crate::service::ClientId;
use crate::wire::NodeId;

pub use crate::proto::knet::{Purpose, SendFailure};

/// A socket that the node needs; [`super::Node::sockets`] describes how to open it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SocketId {
    /// Receives datagrams to all nodes, if the transport uses multicast. Must be drained before the
    /// others, as the token must not overtake the messages sent before it.
    Multicast,
    /// Sends and receives the datagrams of one link at this address. A link has several while its address changes.
    Link(u8, SocketAddr),
    /// The same for a transport that has only one link.
    Plain,
    /// Only sends, from its own port.
    Sender,
}

/// How to open a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SocketSpec {
    /// The socket.
    pub id: SocketId,
    /// Local address. Port 0 means any.
    pub bind: SocketAddr,
    /// Multicast group to join.
    pub multicast: Option<Multicast>,
    /// Allows sending to 255.255.255.255.
    pub broadcast: bool,
    /// True if the kernel must not fragment datagrams but report those that are too large; false if
    /// it must fragment them.
    pub dont_fragment: bool,
}

/// A multicast group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Multicast {
    /// Its address.
    pub group: IpAddr,
    /// This node's address on the interface to use.
    pub interface: IpAddr,
    /// The multicast TTL.
    pub ttl: u8,
}

/// A datagram to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// The socket to use.
    pub socket: SocketId,
    /// The destination address.
    pub to: SocketAddr,
    /// The destination node, [`NodeId::NONE`] for all nodes.
    pub node: NodeId,
    /// Its purpose.
    pub purpose: Purpose,
    /// Its bytes, shared between copies to several nodes.
    pub datagram: Bytes,
}

/// Data stored in an earlier run of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The last value of [`Output::PersistRing`], or 0.
    pub ring_seq: u64,
    /// The last value of [`Output::PersistExpectedVotes`], if any.
    pub expected_votes: Option<u32>,
}

/// Credentials of a connecting client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// Process ID.
    pub pid: i32,
    /// Real user ID.
    pub uid: u32,
    /// Real group ID.
    pub gid: u32,
}

/// Why a client's connection is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Neither root nor allowed by the configuration.
    #[error("user {uid}, group {gid} may not connect: add one of them to a uidgid section")]
    NotAllowed {
        /// The client's user ID.
        uid: u32,
        /// The client's group ID.
        gid: u32,
    },
    /// The service is not configured.
    #[error("the service is not configured")]
    NotLoaded,
}

impl Refusal {
    /// The error code for [`crate::qb::Server::refuse`].
    #[must_use]
    pub(crate) fn errno(self) -> i32 {
        match self {
            Self::NotAllowed { .. } => -13,
            Self::NotLoaded => -38,
        }
    }
}

/// Whether requests are accepted from clients of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    /// Requests are accepted.
    #[default]
    Open,
    /// Requests stay with the clients; calls that may fail do so.
    Blocked,
}

/// Why the daemon must exit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShutdownReason {
    /// A client requested it, and none of the clients asked refused.
    #[error("a client asked for it")]
    Requested,
    /// Another node requested it.
    #[error("node {by} asked for it: {reason}")]
    Killed {
        /// The requesting node.
        by: NodeId,
        /// The reason it gave.
        reason: String,
    },
    /// The configuration file is older than that of another member.
    #[error(
        "configuration version {own} is not that of the other members, {highest}: bring the file up to date and start again"
    )]
    OutdatedConfig {
        /// This node's version.
        own: u64,
        /// The highest version of any member.
        highest: u64,
    },
}

/// An action for the caller; actions are in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send a datagram.
    Transmit(Transmit),
    /// Store this ring sequence number; do not process further outputs before it is on disk.
    PersistRing(u64),
    /// Store the highest expected votes.
    PersistExpectedVotes(u32),
    /// Respond to a client; responses are in the order of its requests.
    Respond(ClientId, Response),
    /// Send an event to a client.
    Event(ClientId, ClientEvent),
    /// Start or stop accepting requests from clients of a service.
    FlowControl(Service, Flow),
    /// The result of [`super::Node::sockets`] has changed: close and open sockets accordingly.
    Sockets,
    /// Read the configuration, then call [`super::Node::reload`] or [`super::Node::reload_failed`].
    Reload,
    /// Reopen the log files.
    ReopenLogs,
    /// Stop the daemon: call [`super::Node::leave`], execute its outputs until
    /// [`super::Node::is_stopped`], and exit.
    Shutdown(ShutdownReason),
    /// Write to the log.
    Log(Log),
}

/// Why a node cannot be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The transport needs a node list that contains this host.
    #[error(
        "No valid name found for local host: add this node to the nodelist, with one of its \
         addresses"
    )]
    NotListed,
    /// The settings of links or nodes are invalid for the transport.
    #[error("{0}")]
    Transport(#[from] knet::ConfigError),
    /// The key is invalid.
    #[error("key: {0}")]
    Key(#[from] knet::suite::KeyError),
    /// Quorum options conflict or are incomplete.
    #[error("{0}")]
    Quorum(#[from] crate::config::Conflict),
    /// An unsupported setting.
    #[error("{0} is not supported: remove it on all nodes")]
    Unsupported(&'static str),
}
