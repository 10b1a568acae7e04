//! The sockets for direct notes, on the addresses of Corosync's links.
//!
//! No port suits both firewalls of Proxmox VE: between the addresses of a link, `pve-firewall` opens 5404
//! and 5405, and `proxmox-firewall` 5405 to 5412. So there are two, unless Corosync needs one of them.
//!
//! Notes go to the address at which Corosync reaches a node. Behind NAT, that is not the one which the node
//! knows and announces.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    os::fd::{AsFd, BorrowedFd},
    sync::{Arc, Mutex, MutexGuard},
};

use corosync_client::config::{AnyNode, Config, Transport};
use corosync_os::locks::Unpoisoned as _;
use nix::sys::{
    epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout},
    eventfd::EventFd,
};
use pmxcfs_core::{
    dcdb::commit::{Datagram, Endpoint},
    wire::direct::DATAGRAM_MAX,
};

use crate::group::corosync::PeerAddresses;

const PORTS: [u16; 2] = [5404, 5412];

/// Most datagrams that are taken from a socket at once, so that a flood does not keep the ring waiting.
const BATCH: usize = 256;

/// Stands for the descriptor that wakes the cluster thread; sockets are known by their endpoints.
const WAKE: u64 = u64::MAX;

/// Whether the sockets are those that Corosync's configuration calls for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SocketState {
    /// There is no connection to Corosync.
    Closed,
    /// They must be opened for its configuration.
    Outdated,
    Open,
}

#[derive(Debug)]
pub(super) struct Sockets {
    /// Unlike `poll`, a thread that waits here does not keep the port of a closed socket.
    epoll: Epoll,
    wake: Arc<EventFd>,
    open: Mutex<Vec<(Endpoint, UdpSocket)>>,
    peers: Mutex<PeerAddresses>,
}

impl Sockets {
    pub(super) fn new(wake: &Arc<EventFd>) -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(wake, EpollEvent::new(EpollFlags::EPOLLIN, WAKE))?;
        Ok(Self {
            epoll,
            wake: Arc::clone(wake),
            open: Mutex::default(),
            peers: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Endpoint, UdpSocket)>> {
        self.open.lock().unpoisoned()
    }

    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        self.lock().iter().map(|(endpoint, _)| *endpoint).collect()
    }

    /// Keeps those of these sockets open that can be opened, and closes all others.
    pub(super) fn open(&self, wanted: &[Endpoint]) {
        let mut open = self.lock();
        let mut kept = std::mem::take(&mut *open);
        kept.retain(|(endpoint, _)| wanted.contains(endpoint));
        for endpoint in wanted {
            if let Some(at) = kept.iter().position(|(known, _)| known == endpoint) {
                open.push(kept.swap_remove(at));
                continue;
            }
            match self.bind(*endpoint) {
                Ok(socket) => open.push((*endpoint, socket)),
                Err(error) => tracing::debug!("cannot open UDP port {}: {error}", endpoint.address),
            }
        }
    }

    fn bind(&self, endpoint: Endpoint) -> io::Result<UdpSocket> {
        let socket = UdpSocket::bind(endpoint.address)?;
        socket.set_nonblocking(true)?;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, token(endpoint));
        self.epoll.add(&socket, event)?;
        Ok(socket)
    }

    /// Closes the sockets on the ports that Corosync needs with this configuration. Returns whether there
    /// were any.
    pub(super) fn make_way(&self, conf: &[u8]) -> bool {
        let Some(config) = read(conf) else {
            return false;
        };
        let mut open = self.lock();
        let count = open.len();
        open.retain(|(it, _)| !is_needed(&config, it.address.port()));
        open.len() < count
    }

    /// Replaces the addresses of these nodes.
    pub(super) fn set_peers(&self, nodes: &BTreeSet<u32>, addresses: PeerAddresses) {
        let mut peers = self.peers.lock().unpoisoned();
        peers.retain(|(node, _), _| !nodes.contains(node));
        peers.extend(addresses);
    }

    pub(super) fn send(&self, datagram: &Datagram) {
        let link = (datagram.node, datagram.from.address.ip());
        let known = self.peers.lock().unpoisoned().get(&link).copied();
        let to = known.map_or(datagram.to, |ip| SocketAddr::new(ip, datagram.to.port()));
        if let Some((_, socket)) = self.lock().iter().find(|(it, _)| *it == datagram.from)
            && let Err(error) = socket.send_to(&datagram.bytes, to)
        {
            tracing::debug!("a direct note to {to} was not sent: {error}");
        }
    }

    /// Adds the datagrams that have arrived to `received`, and takes the wake-up if there is one.
    pub(super) fn receive(&self, received: &mut Vec<Vec<u8>>) {
        let mut events = [EpollEvent::empty(); 17];
        let count = self.epoll.wait(&mut events, EpollTimeout::ZERO);
        for event in &events[..count.unwrap_or(0)] {
            if event.data() == WAKE {
                if let Err(error) = self.wake.read() {
                    tracing::debug!("the wake-up was spurious: {error}");
                }
            } else if let Some((_, socket)) =
                self.lock().iter().find(|it| token(it.0) == event.data())
            {
                let mut buffer = [0; DATAGRAM_MAX];
                let next = || {
                    let len = socket.recv(&mut buffer).ok()?;
                    Some(buffer[..len].to_vec())
                };
                received.extend(std::iter::from_fn(next).take(BATCH));
            }
        }
    }
}

/// Readable after a wake-up, and while datagrams wait.
impl AsFd for Sockets {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.0.as_fd()
    }
}

fn token(endpoint: Endpoint) -> u64 {
    u64::from(endpoint.link) << 16 | u64::from(endpoint.address.port())
}

fn read(conf: &[u8]) -> Option<Config> {
    Config::read(conf, &AnyNode::of(conf)).ok()
}

fn is_needed(config: &Config, port: u16) -> bool {
    // Multicast also uses the port below its own.
    let below = u16::from(config.totem.transport == Transport::Udp);
    let mut ports = config.links.values().map(|link| link.port);
    ports.any(|own| (own.saturating_sub(below)..=own).contains(&port))
}

/// The endpoints for the addresses of this node's links, in the order in which Corosync prefers the links.
pub(super) fn endpoints(addresses: &[IpAddr], conf: &[u8]) -> Vec<Endpoint> {
    let config = read(conf);
    let is_free = |port: &u16| !config.as_ref().is_some_and(|it| is_needed(it, *port));
    let on_link = |(link, ip): (u8, &IpAddr)| {
        let endpoint = move |port| Endpoint::new(link, SocketAddr::new(*ip, port));
        PORTS
            .into_iter()
            .filter(is_free)
            .map(endpoint)
            .collect::<Vec<_>>()
    };
    let mut endpoints: Vec<Endpoint> = (0..8).zip(addresses).flat_map(on_link).collect();
    let link = |at: u8| config.as_ref()?.links.values().nth(at.into());
    endpoints.sort_by_key(|it| Reverse(link(it.link).map(|link| link.priority)));
    endpoints
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints_with(totem: &str, links: &[u8]) -> Vec<String> {
        let address = |link: &u8| format!("ring{link}_addr: 10.0.{link}.1\n");
        let conf = format!(
            "totem {{\nversion: 2\ncluster_name: c\n{totem}\n}}\nnodelist {{\nnode {{\nname: n1\n\
             nodeid: 1\n{}}}\n}}\n",
            links.iter().map(address).collect::<String>()
        );
        let addresses: Vec<IpAddr> = links.iter().map(|it| [10, 0, *it, 1].into()).collect();
        let found = endpoints(&addresses, conf.as_bytes()).into_iter();
        found.map(|it| it.address.to_string()).collect()
    }

    #[test]
    fn ports_of_corosync_are_left_free() {
        assert_eq!(endpoints_with("", &[0]), ["10.0.0.1:5404", "10.0.0.1:5412"]);
        assert_eq!(endpoints_with("transport: udp", &[0]), ["10.0.0.1:5412"]);
        assert_eq!(
            endpoints_with("", &[0, 7]),
            ["10.0.0.1:5404", "10.0.7.1:5404"]
        );
    }

    #[test]
    fn link_with_highest_priority_comes_first() {
        let totem = "interface {\nlinknumber: 2\nknet_link_priority: 9\n}";
        assert_eq!(endpoints_with(totem, &[0, 2])[0], "10.0.2.1:5404");
    }
}
