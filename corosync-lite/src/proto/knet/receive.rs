//! Received datagrams: authentication, filters and reassembly, and the answers to control packets.
//!
//! Invariant: nothing in a datagram is used before it has been authenticated.
//!
//! A packet is accepted if it comes from a configured address, is authentic, names that address's node and link, and
//! does not repeat the bytes of a recent one.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use bytes::Bytes;

use super::compression::decompress;
use super::defrag::Fingerprint;
use super::host::Host;
use super::link::Link;
use super::outbox::Destination;
use super::suite::ANNOUNCEMENTS;
use super::{Discard, Event, Knet, Path, byte_count};
use crate::wire::NodeId;
use crate::wire::knet::{Body, DataHeader, Packet, Ping, Pmtud};

/// Position of the target node ID in the ring's header.
pub(super) const TARGET: std::ops::Range<usize> = 9..13;

impl Knet {
    pub(super) fn open_datagram(
        &mut self,
        now: Instant,
        at: SocketAddr,
        from: IpAddr,
        datagram: &[u8],
        opened: &mut Vec<u8>,
    ) -> Result<(), Discard> {
        // Checked before the costly authentication, so that a flood from elsewhere is cheap to
        // drop.
        if !self.sources.contains(&from) {
            return Err(Discard::UnknownSource);
        }
        let suite = self.outbox.seal.open(datagram, opened);
        let suite = suite.ok_or(Discard::Unauthentic)?;
        let packet = Packet::decode(opened).map_err(|_| Discard::Malformed)?;
        if packet.node == self.outbox.local {
            return Err(Discard::Own);
        }
        let node = NodeId(u32::from(packet.node));
        self.note_key(now, node, suite, &packet.body);
        let host = self.hosts.get_mut(&node).ok_or(Discard::UnknownHost)?;
        host.heard_at = Some(now);
        host.count_received(at, from, &packet.body, byte_count(datagram));
        self.stats.opened += u64::from(self.outbox.seal.is_keyed());
        let fingerprint = Fingerprint::of(datagram);
        // A ping shows whether it has restarted.
        if host.is_ignored(now) && !matches!(packet.body, Body::Ping(_)) {
            return Err(Discard::Unreachable);
        }
        match packet.body {
            Body::Data(header, payload) => {
                if !host.has_address(from) {
                    return Err(Discard::WrongSource);
                }
                let message = receive_data(now, host, fingerprint, &header, payload)?;
                self.note_message_key(node, suite);
                self.deliver(node, message, header.fragments > 1)
            }
            Body::Ping(ping) => {
                let path = control_path(host, ping.link, at, from)?;
                if !host.duplicates.insert(fingerprint) {
                    return Err(Discard::Duplicate);
                }
                let is_sooner = host.handle_ping(now, path, &ping);
                if host.is_ignored(now) {
                    return Err(Discard::Unreachable);
                }
                let is_expected = host.links.values().any(Link::expects_pings);
                if host.take_restart() {
                    self.events.push_back(Event::HostRestarted(node));
                }
                let destination = Destination::new(node, path);
                self.outbox.pong(&mut self.stats, destination, ping);
                if is_sooner {
                    self.run_links(now);
                } else if is_expected {
                    // Cancels the wake-up for a missing ping.
                    self.refresh(now);
                }
                Ok(())
            }
            Body::Pong(ping) => {
                let path = control_path(host, ping.link, at, from)?;
                self.handle_pong(now, node, path, ping)
            }
            Body::PmtudProbe { pmtud, .. } => {
                let destination = Destination::new(node, control_path(host, pmtud.link, at, from)?);
                self.outbox.probe_reply(&mut self.stats, destination, pmtud);
                Ok(())
            }
            Body::PmtudReply(pmtud) if pmtud.size < ANNOUNCEMENTS => Ok(()),
            Body::PmtudReply(pmtud) => {
                let path = control_path(host, pmtud.link, at, from)?;
                self.handle_probe_reply(now, node, path, pmtud)
            }
        }
    }

    fn deliver(
        &mut self,
        from: NodeId,
        message: Option<Bytes>,
        is_joined: bool,
    ) -> Result<(), Discard> {
        let Some(payload) = message else {
            return Ok(());
        };
        let target = payload
            .get(TARGET)
            .and_then(|target| target.try_into().ok())
            .map(|target| NodeId(u32::from_le_bytes(target)))
            .ok_or(Discard::Malformed)?;
        if target != NodeId::NONE && target != self.local {
            return Err(Discard::NotForUs);
        }
        self.stats.delivered += 1;
        self.events.push_back(Event::Deliver {
            from,
            payload,
            is_joined,
        });
        Ok(())
    }

    fn handle_pong(
        &mut self,
        now: Instant,
        node: NodeId,
        path: Path,
        ping: Ping,
    ) -> Result<(), Discard> {
        let host = self.hosts.get_mut(&node).ok_or(Discard::UnknownHost)?;
        let link = host.links.get_mut(&path);
        let link = link.ok_or(Discard::UnknownLink)?;
        let came_up = link.handle_pong(now, ping.time)?;
        // The daemon runs, whatever its host has reported on any link.
        host.links.values_mut().for_each(|it| it.refused_at = None);
        if came_up {
            self.events.extend(host.came_up(node, path));
            self.run_links(now);
        } else {
            // The pong is no longer late, so its wake-up can be cancelled.
            self.refresh(now);
        }
        Ok(())
    }

    fn handle_probe_reply(
        &mut self,
        now: Instant,
        node: NodeId,
        path: Path,
        pmtud: Pmtud,
    ) -> Result<(), Discard> {
        let host = self.hosts.get_mut(&node).ok_or(Discard::UnknownHost)?;
        let link = host.links.get_mut(&path);
        let link = link.ok_or(Discard::UnknownLink)?;
        link.pmtud
            .handle_reply(now, pmtud.size)
            .ok_or(Discard::Unasked)?;
        self.run_links(now);
        Ok(())
    }
}

/// The path of a control packet that names this link. Its answer takes the same one.
fn control_path(host: &Host, number: u8, at: SocketAddr, from: IpAddr) -> Result<Path, Discard> {
    let mut paths = host
        .links
        .keys()
        .filter(|path| path.link == number)
        .peekable();
    paths.peek().ok_or(Discard::UnknownLink)?;
    let found = paths.find(|path| path.carries(at, from));
    found.copied().ok_or(Discard::WrongSource)
}

/// Returns a message if this packet completes it.
pub(super) fn receive_data(
    now: Instant,
    host: &mut Host,
    fingerprint: Fingerprint,
    header: &DataHeader,
    payload: &[u8],
) -> Result<Option<Bytes>, Discard> {
    if !host.reachable && !host.links.values().any(Link::is_almost_up) {
        return Err(Discard::Unreachable);
    }
    if header.channel != 0 {
        return Err(Discard::UnknownChannel);
    }
    if !host.duplicates.insert(fingerprint) {
        return Err(Discard::Duplicate);
    }
    host.note_sent(now);
    let message = match header.fragments {
        1 => Some(payload.to_vec()),
        _ => host.defrag.insert(now, header, payload)?,
    };
    let message = match message {
        Some(data) if header.compression != 0 => {
            Some(decompress(header.compression, &data).ok_or(Discard::Compressed)?)
        }
        plain => plain,
    };
    Ok(message.map(Bytes::from))
}
