//! The unencrypted transports: one datagram per message of the ring, one link.
//!
//! | transport | to all nodes | to one node |
//! |---|---|---|
//! | unicast (`udpu`) | a copy to each node of the list, from a separate port | from the bound port |
//! | multicast (`udp`) | one datagram to the group | from the port below the bound one |
//!
//! Messages from a node to itself never leave it. Other nodes are identified only by their address,
//! without the port; any sender that can use such an address is trusted.
//!
//! A node whose address a reload changes is reached at the old one until it sends from the new one.
//!
//! Invariant: with the filter enabled, datagrams from other addresses than these are dropped.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::srp::DATAGRAM_LEN_MAX;
use crate::wire::NodeId;
use crate::wire::srp::sender;

/// Length of the send queue; further datagrams are dropped and counted.
const QUEUED_MAX: usize = 65_536;

/// Settings of the transport.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This node.
    pub local: NodeId,
    /// The port used by all nodes.
    pub port: u16,
    /// The other nodes.
    pub nodes: BTreeMap<NodeId, IpAddr>,
    /// Multicast group; `None` to send a copy to each node.
    pub group: Option<IpAddr>,
    /// Drop datagrams from addresses that are not in the list.
    pub filter: bool,
}

/// The recipients of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// All other nodes.
    Others,
    /// A single node, possibly this one.
    Node(NodeId),
}

/// The socket from which a datagram is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The bound socket, which also receives tokens.
    Bound,
    /// The send-only socket.
    Sender,
}

/// A datagram to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// The socket to use.
    pub origin: Origin,
    /// The destination address.
    pub to: SocketAddr,
    /// The destination node, [`NodeId::NONE`] for all nodes.
    pub node: NodeId,
    /// Its bytes.
    pub datagram: Bytes,
}

/// Why a datagram was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discard {
    /// No node has the source address.
    UnknownSource,
    /// It is longer than any valid message.
    TooLong,
}

/// Counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Datagrams received.
    pub received: u64,
    /// Datagrams dropped.
    pub dropped: u64,
    /// Datagrams queued for sending.
    pub queued: u64,
    /// Datagrams not sent because the queue was full or the node has no address.
    pub not_sent: u64,
    /// Datagrams rejected by the system.
    pub send_failures: u64,
}

/// The transport; see the module documentation.
#[derive(Debug)]
pub(crate) struct Plain {
    config: Config,
    /// The address at which each node is reached.
    in_use: BTreeMap<NodeId, IpAddr>,
    outbox: VecDeque<Transmit>,
    delivered: VecDeque<Bytes>,
    stats: Stats,
}

impl Plain {
    /// Creates the transport, which is usable at once.
    #[must_use]
    pub(crate) fn new(config: Config) -> Self {
        Self {
            in_use: config.nodes.clone(),
            config,
            outbox: VecDeque::new(),
            delivered: VecDeque::new(),
            stats: Stats::default(),
        }
    }

    /// Applies new settings.
    pub(crate) fn reconfigure(&mut self, config: Config) {
        let in_use =
            |(node, listed): (&NodeId, &IpAddr)| (*node, *self.in_use.get(node).unwrap_or(listed));
        self.in_use = config.nodes.iter().map(in_use).collect();
        self.config = config;
    }

    /// The address at which each other node is reached.
    pub(crate) fn in_use(&self) -> &BTreeMap<NodeId, IpAddr> {
        &self.in_use
    }

    /// Handles a datagram received from `from`.
    ///
    /// # Errors
    /// The reason why it was dropped. It has already been counted; the caller need not act.
    pub(crate) fn handle_datagram(&mut self, from: IpAddr, datagram: &[u8]) -> Result<(), Discard> {
        self.stats.received += 1;
        let from = from.to_canonical();
        if let Some(node) = sender(datagram)
            && self.config.nodes.get(&node) == Some(&from)
        {
            self.in_use.insert(node, from);
        }
        let result = self.check(from, datagram);
        match result {
            Ok(()) => self.delivered.push_back(Bytes::copy_from_slice(datagram)),
            Err(_) => self.stats.dropped += 1,
        }
        result
    }

    fn check(&self, from: IpAddr, datagram: &[u8]) -> Result<(), Discard> {
        if self.config.filter && !self.in_use.values().any(|node| *node == from) {
            return Err(Discard::UnknownSource);
        }
        if datagram.len() > DATAGRAM_LEN_MAX {
            return Err(Discard::TooLong);
        }
        Ok(())
    }

    /// Number of datagrams needed to send one message to all others.
    #[must_use]
    pub(crate) fn copies(&self) -> usize {
        match self.config.group {
            Some(_) => 1,
            None => self.config.nodes.len(),
        }
    }

    /// Records that the system rejected a datagram.
    pub(crate) fn handle_send_failure(&mut self) {
        self.stats.send_failures += 1;
    }

    /// Sends a message.
    pub(crate) fn send(&mut self, target: Target, payload: &Bytes) {
        match target {
            Target::Node(node) if node == self.config.local => {
                self.delivered.push_back(payload.clone());
            }
            Target::Node(node) => {
                let origin = match self.config.group {
                    Some(_) => Origin::Sender,
                    None => Origin::Bound,
                };
                match self.in_use.get(&node).copied() {
                    Some(address) => self.push(origin, address, node, payload),
                    None => self.stats.not_sent += 1,
                }
            }
            Target::Others => match self.config.group {
                Some(group) => self.push(Origin::Sender, group, NodeId::NONE, payload),
                None => {
                    let nodes: Vec<_> = self.in_use.iter().map(|(n, a)| (*n, *a)).collect();
                    for (node, address) in nodes {
                        self.push(Origin::Sender, address, node, payload);
                    }
                }
            },
        }
    }

    fn push(&mut self, origin: Origin, address: IpAddr, node: NodeId, payload: &Bytes) {
        if self.outbox.len() >= QUEUED_MAX {
            self.stats.not_sent += 1;
            return;
        }
        self.stats.queued += 1;
        self.outbox.push_back(Transmit {
            origin,
            to: SocketAddr::new(address, self.config.port),
            node,
            datagram: payload.clone(),
        });
    }

    /// The next datagram to send.
    #[must_use]
    pub(crate) fn poll_transmit(&mut self) -> Option<Transmit> {
        self.outbox.pop_front()
    }

    /// Whether a received message is waiting.
    #[must_use]
    pub(crate) fn has_delivered(&self) -> bool {
        !self.delivered.is_empty()
    }

    /// The next received message.
    #[must_use]
    pub(crate) fn poll_delivered(&mut self) -> Option<Bytes> {
        self.delivered.pop_front()
    }

    /// Counters since startup.
    #[must_use]
    pub(crate) fn stats(&self) -> Stats {
        self.stats
    }
}
