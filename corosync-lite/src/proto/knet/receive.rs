//! Received datagrams: authentication, filters and reassembly, and the answers to control packets.
//!
//! Invariant: nothing in a datagram is used before it has been authenticated.
//!
//! A packet is accepted if it comes from a configured address, is authentic, names that address's node and link, and
//! does not repeat the bytes of a recent one.

use std::net::IpAddr;
use std::time::Instant;

use bytes::Bytes;

use super::compression::decompress;
use super::defrag::Fingerprint;
use super::host::Host;
use super::link::Link;
use super::outbox::Destination;
use super::suite::ANNOUNCEMENTS;
use super::{Discard, Event, Knet, byte_count};
use crate::wire::NodeId;
use crate::wire::knet::{Body, DataHeader, Packet, Ping, Pmtud};

/// Position of the target node ID in the ring's header.
pub(super) const TARGET: std::ops::Range<usize> = 9..13;

impl Knet {
    pub(super) fn open_datagram(
        &mut self,
        now: Instant,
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
        host.count_received(from, &packet.body, byte_count(datagram));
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
                let destination = control_link(node, host, ping.link, from)?;
                if !host.duplicates.insert(fingerprint) {
                    return Err(Discard::Duplicate);
                }
                let is_sooner = host.handle_ping(now, &ping);
                if host.is_ignored(now) {
                    return Err(Discard::Unreachable);
                }
                let is_expected = host.links.values().any(Link::expects_pings);
                if host.take_restart() {
                    self.events.push_back(Event::HostRestarted(node));
                }
                self.outbox.pong(&mut self.stats, destination, ping);
                if is_sooner {
                    self.run_links(now);
                } else if is_expected {
                    // Cancels the wake-up for a missing ping.
                    self.refresh(now);
                }
                Ok(())
            }
            Body::Pong(ping) => self.handle_pong(now, node, from, ping),
            Body::PmtudProbe { pmtud, .. } => {
                let destination = control_link(node, host, pmtud.link, from)?;
                self.outbox.probe_reply(&mut self.stats, destination, pmtud);
                Ok(())
            }
            Body::PmtudReply(pmtud) => self.handle_probe_reply(now, node, from, pmtud),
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
        from: IpAddr,
        ping: Ping,
    ) -> Result<(), Discard> {
        let host = self.hosts.get_mut(&node).ok_or(Discard::UnknownHost)?;
        control_link(node, host, ping.link, from)?;
        let link = host.links.get_mut(&ping.link);
        let link = link.ok_or(Discard::UnknownLink)?;
        let came_up = link.handle_pong(now, ping.time)?;
        // The daemon runs, whatever its host has reported on any link.
        host.links.values_mut().for_each(|it| it.refused_at = None);
        if came_up {
            self.events.push_back(Event::LinkUp {
                host: node,
                link: ping.link,
            });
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
        from: IpAddr,
        pmtud: Pmtud,
    ) -> Result<(), Discard> {
        if pmtud.size < ANNOUNCEMENTS {
            return Ok(());
        }
        let host = self.hosts.get_mut(&node).ok_or(Discard::UnknownHost)?;
        control_link(node, host, pmtud.link, from)?;
        let link = host.links.get_mut(&pmtud.link);
        let link = link.ok_or(Discard::UnknownLink)?;
        link.pmtud
            .handle_reply(now, pmtud.size)
            .ok_or(Discard::Unasked)?;
        self.run_links(now);
        Ok(())
    }
}

/// The link on which to answer a control packet.
fn control_link(
    node: NodeId,
    host: &Host,
    number: u8,
    from: IpAddr,
) -> Result<Destination, Discard> {
    let link = host.links.get(&number).ok_or(Discard::UnknownLink)?;
    if link.remote.ip() != from {
        return Err(Discard::WrongSource);
    }
    Ok(Destination::new(node, number, link))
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
