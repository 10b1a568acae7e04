//! Settings of the transport.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::suite::Suite;
use super::{LinkConfig, LinkMode};
use crate::wire::NodeId;

/// Links are numbered 0 to 7.
pub(crate) const MAX_LINKS: u8 = 8;

/// Addresses of a host by link number.
pub type Addresses = BTreeMap<u8, SocketAddr>;

/// A link to one host, with the addresses of its ends. After a reload, a link can have several for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path {
    /// The link's number.
    pub link: u8,
    /// The address of this node's socket.
    pub local: SocketAddr,
    /// The host's address.
    pub remote: SocketAddr,
}

impl Path {
    /// Whether a datagram that arrived at this socket from this address came over it.
    pub(super) fn carries(&self, at: SocketAddr, from: IpAddr) -> bool {
        self.local == at && self.remote.ip() == from
    }
}

/// Settings of the transport.
#[derive(Debug)]
pub struct Config {
    /// This node.
    pub local: NodeId,
    /// How links are chosen for data.
    pub link_mode: LinkMode,
    /// Settings of each link.
    pub links: BTreeMap<u8, LinkConfig>,
    /// The addresses of this node.
    pub own: Addresses,
    /// The other nodes with their addresses.
    pub hosts: BTreeMap<NodeId, Addresses>,
    /// Interval of path MTU discovery.
    pub pmtud_interval: Duration,
    /// IP packet size, if path MTU discovery is disabled.
    pub fixed_mtu: Option<u16>,
    /// Encryption and authentication.
    pub suite: Suite,
}

/// Invalid or conflicting settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Node IDs have 16 bits on the wire, and 0 is reserved.
    #[error("node id {0} is not between 1 and 65535, as the knet transport requires")]
    NodeId(NodeId),
    /// The link number is too large.
    #[error("link {0} is bigger than allowed maximum 7")]
    LinkNumber(u8),
    /// A host has an address on an unconfigured link.
    #[error("node {host} has an address on link {link}, which is not configured")]
    UnknownLink {
        /// The host.
        host: NodeId,
        /// The link.
        link: u8,
    },
    /// The link would be pinged without pause, or never come up.
    #[error("link {0}: ping interval and ping timeout must be greater than zero")]
    PingTimers(u8),
    /// The local node is listed as a peer.
    #[error("node {0} is this node and cannot be its own peer")]
    Local(NodeId),
}

/// Checks the settings of a link.
pub(super) fn check_link(number: u8, config: &LinkConfig) -> Result<(), ConfigError> {
    if number >= MAX_LINKS {
        return Err(ConfigError::LinkNumber(number));
    }
    if config.ping_interval.is_zero() || config.ping_timeout.is_zero() {
        return Err(ConfigError::PingTimers(number));
    }
    Ok(())
}

/// Converts a node ID to its wire format.
pub(super) fn wire_id(node: NodeId) -> Result<u16, ConfigError> {
    match u16::try_from(node.0) {
        Ok(id) if id != 0 => Ok(id),
        _ => Err(ConfigError::NodeId(node)),
    }
}
