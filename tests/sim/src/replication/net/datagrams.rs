//! The datagrams that the daemons send each other. They are lost, delayed, reordered and duplicated, and
//! may well cross a cut that breaks the ring.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use pmxcfs::dcdb::commit::{Datagram, Endpoint};

use super::{Net, Node};
use rng::Rng;

/// A host drops what arrives while so many wait.
const WAITING_MAX: usize = 64;

/// The endpoints of a node: one port on each of two links.
#[must_use]
pub(crate) fn endpoints_of(node: Node) -> Vec<Endpoint> {
    let host = u8::try_from(node).unwrap_or(0);
    let on = |link| Endpoint::new(link, SocketAddr::from(([10, 0, link, host], 5404)));
    vec![on(0), on(1)]
}

impl Net {
    /// Sends a datagram, unless it is among the `loss` per mille.
    pub(crate) fn send_datagram(
        &mut self,
        from: Node,
        datagram: Datagram,
        loss: u64,
        rng: &mut Rng,
    ) {
        let IpAddr::V4(address) = datagram.to.ip() else {
            return;
        };
        let to = usize::from(address.octets()[3]);
        let is_cut = self.hosts[from].side != self.hosts[to].side && rng.chance(300);
        let waiting = &mut self.hosts[to].datagrams;
        if !is_cut && !rng.chance(loss) && waiting.len() < WAITING_MAX {
            waiting.push(datagram.bytes);
        }
    }

    /// Returns one of the datagrams for a host, if it has arrived.
    pub(crate) fn next_datagram(&mut self, node: Node, rng: &mut Rng) -> Option<Bytes> {
        let waiting = &mut self.hosts[node].datagrams;
        if waiting.is_empty() || rng.chance(200) {
            return None;
        }
        let at = if rng.chance(100) {
            rng.index(waiting.len())
        } else {
            0
        };
        Some(if rng.chance(20) {
            waiting[at].clone()
        } else {
            waiting.remove(at)
        })
    }

    /// Returns whether datagrams are on their way to a host.
    #[must_use]
    pub(crate) fn has_datagrams(&self, node: Node) -> bool {
        !self.hosts[node].datagrams.is_empty()
    }
}
