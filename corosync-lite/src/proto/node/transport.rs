//! A common interface to the configured transport.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::settings;
use super::surface::{NodeError, Purpose, SendFailure, SocketId, Transmit};
use crate::config::{Config, Transport};
use crate::proto::knet::{self, Knet};
use crate::proto::plain::{self, Origin, Plain};
use crate::proto::srp::{Destination, Path};
use crate::wire::NodeId;
use crate::wire::srp::is_mcast;

/// The configured transport.
#[derive(Debug)]
pub(super) enum TransportCore {
    Knet(Box<Knet>),
    Plain(Plain),
}

impl TransportCore {
    pub(super) fn new(
        config: &Config,
        local: NodeId,
        seed: [u8; 32],
        clock: Duration,
        now: Instant,
    ) -> Result<Self, NodeError> {
        Ok(match config.totem.transport {
            Transport::Knet => {
                let settings = settings::knet(config, local)?;
                Self::Knet(Box::new(Knet::new(settings, seed, clock, now)?))
            }
            Transport::Udpu | Transport::Udp => {
                Self::Plain(Plain::new(settings::plain(config, local)))
            }
        })
    }

    /// Dropped datagrams are counted.
    pub(super) fn handle_datagram(
        &mut self,
        now: Instant,
        socket: SocketId,
        from: IpAddr,
        datagram: &[u8],
    ) -> Result<(), knet::Discard> {
        match (self, socket) {
            (Self::Knet(knet), SocketId::Link(_, at)) => {
                knet.handle_datagram(now, at, from, datagram)
            }
            (Self::Knet(_), _) => Ok(()),
            (Self::Plain(plain), _) => {
                plain
                    .handle_datagram(from, datagram)
                    .map_err(|it| match it {
                        plain::Discard::UnknownSource => knet::Discard::UnknownSource,
                        plain::Discard::TooLong => knet::Discard::Malformed,
                    })
            }
        }
    }

    pub(super) fn handle_send_failure(
        &mut self,
        now: Instant,
        sent: &Transmit,
        failure: SendFailure,
    ) {
        match (self, sent.socket) {
            (Self::Knet(knet), SocketId::Link(link, local)) => {
                let remote = sent.to;
                let sent = knet::Transmit {
                    host: sent.node,
                    path: knet::Path {
                        link,
                        local,
                        remote,
                    },
                    purpose: sent.purpose,
                    datagram: Bytes::new(),
                };
                knet.handle_send_failure(now, &sent, failure);
            }
            (Self::Knet(_), _) => {}
            (Self::Plain(plain), _) => plain.handle_send_failure(),
        }
    }

    /// The node with this address.
    pub(super) fn node_at(&self, socket: SocketId, remote: SocketAddr) -> Option<NodeId> {
        let (Self::Knet(knet), SocketId::Link(link, local)) = (self, socket) else {
            return None;
        };
        let wanted = knet::Path {
            link,
            local,
            remote,
        };
        knet.paths()
            .find(|(_, path)| *path == wanted)
            .map(|(node, _)| node)
    }

    /// The address at which each other node is reached, if the transport has only one link.
    pub(super) fn plain_addresses(&self) -> Option<&BTreeMap<NodeId, IpAddr>> {
        match self {
            Self::Knet(_) => None,
            Self::Plain(plain) => Some(plain.in_use()),
        }
    }

    /// The transport, if it is the one that monitors links and has keys.
    pub(super) fn knet(&self) -> Option<&Knet> {
        match self {
            Self::Knet(knet) => Some(knet),
            Self::Plain(_) => None,
        }
    }

    /// As [`TransportCore::knet`].
    pub(super) fn knet_mut(&mut self) -> Option<&mut Knet> {
        match self {
            Self::Knet(knet) => Some(knet),
            Self::Plain(_) => None,
        }
    }

    /// What the links to a node show; nothing if the transport does not monitor them.
    pub(super) fn contact(&self, node: NodeId) -> knet::Contact {
        match self {
            Self::Knet(knet) => knet.contact(node),
            Self::Plain(_) => knet::Contact::default(),
        }
    }

    /// Sends a message of the ring, whose length always fits the transport. A message for this node
    /// alone is delivered back.
    pub(super) fn send(&mut self, now: Instant, to: Destination, payload: &Bytes) {
        match self {
            Self::Knet(knet) => {
                let target = match to {
                    Destination::Others => knet::Target::Others,
                    Destination::Node(node) => knet::Target::Node(node),
                };
                // Nodes removed from the list get no more messages.
                knet.send(now, target, payload).ok();
            }
            Self::Plain(plain) => plain.send(
                match to {
                    Destination::Others => plain::Target::Others,
                    Destination::Node(node) => plain::Target::Node(node),
                },
                payload,
            ),
        }
    }

    /// Path properties for the ring protocol; `waiting` is the number of bytes held back.
    pub(super) fn path(&self, waiting: usize) -> Path {
        let (datagram, copies) = match self {
            Self::Knet(knet) => (knet.data_room(), knet.reachable_hosts()),
            Self::Plain(plain) => (Path::default().datagram, plain.copies()),
        };
        let copies = copies.max(1);
        Path {
            datagram,
            copies,
            waiting: waiting / copies,
        }
    }

    pub(super) fn poll_transmit(&mut self) -> Option<Transmit> {
        match self {
            Self::Knet(knet) => {
                let sent = knet.poll_transmit()?;
                Some(Transmit {
                    socket: SocketId::Link(sent.path.link, sent.path.local),
                    to: sent.path.remote,
                    node: sent.host,
                    purpose: sent.purpose,
                    datagram: sent.datagram,
                })
            }
            Self::Plain(plain) => {
                let sent = plain.poll_transmit()?;
                Some(Transmit {
                    socket: match sent.origin {
                        Origin::Bound => SocketId::Plain,
                        Origin::Sender => SocketId::Sender,
                    },
                    to: sent.to,
                    node: sent.node,
                    purpose: if is_mcast(&sent.datagram) {
                        Purpose::Message
                    } else {
                        Purpose::Data
                    },
                    datagram: sent.datagram,
                })
            }
        }
    }

    pub(super) fn has_events(&self) -> bool {
        match self {
            Self::Knet(knet) => knet.has_events(),
            Self::Plain(plain) => plain.has_delivered(),
        }
    }

    pub(super) fn poll_event(&mut self) -> Option<knet::Event> {
        match self {
            Self::Knet(knet) => knet.poll_event(),
            Self::Plain(plain) => Some(knet::Event::Deliver {
                from: NodeId::NONE,
                payload: plain.poll_delivered()?,
                is_joined: false,
            }),
        }
    }

    /// Applies a new configuration; an old address stays in use until the new one has answered. New keys are
    /// accepted at once, and used after [`Knet::change_keys`].
    pub(super) fn reconfigure(
        &mut self,
        now: Instant,
        config: &Config,
        local: NodeId,
        rekey: bool,
    ) -> Result<(), NodeError> {
        let knet = match self {
            Self::Knet(knet) => knet,
            Self::Plain(plain) => {
                plain.reconfigure(settings::plain(config, local));
                return Ok(());
            }
        };
        if rekey {
            knet.load_keys(now, settings::suite(config)?);
        }
        for (number, link) in &config.links {
            knet.set_link(now, *number, settings::link(link))?;
        }
        let own = settings::own_addresses(config);
        knet.set_addresses(now, &own, &settings::hosts(config, local))?;
        let interval = settings::pmtud_interval(config);
        knet.set_mtu(now, interval, settings::fixed_mtu(config));
        Ok(())
    }

    /// Dropped datagrams by reason, as far as the transport distinguishes them.
    pub(super) fn dropped(&self) -> BTreeMap<&'static str, u64> {
        match self {
            Self::Knet(knet) => {
                let drops = knet.stats().drops;
                drops
                    .iter()
                    .map(|(reason, count)| (reason.name(), count))
                    .collect()
            }
            Self::Plain(plain) => BTreeMap::from([("any", plain.stats().dropped)]),
        }
    }

    /// All links; empty if the transport does not monitor them.
    pub(super) fn links(&self) -> Vec<knet::LinkStatus> {
        match self {
            Self::Knet(knet) => knet.links().collect(),
            Self::Plain(_) => Vec::new(),
        }
    }
}
