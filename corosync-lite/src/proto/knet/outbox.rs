//! Outgoing datagrams: numbered, sealed once, and queued for each destination.
//!
//! Limit: [`MAX_QUEUED`] datagrams; further ones are dropped and counted. The caller drains the
//! queue after each call, so the limit is not reached in normal operation.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Instant;

use bytes::{Bytes, BytesMut};

use super::Path;
use super::link::Link;
use super::seal::Seal;
use super::standing::PingTime;
use super::stats::{Purpose, Stats};
use super::suite::SuiteId;
use crate::wire::NodeId;
use crate::wire::knet::{Body, DataHeader, PMTUD_LEN, Packet, Ping, Pmtud};

const MAX_QUEUED: usize = 65_536;
const POOL_BLOCK: usize = 65_536;

/// A datagram to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transmit {
    /// The destination host.
    pub host: NodeId,
    /// The link, the socket that must be used, and the destination address.
    pub path: Path,
    /// Its purpose.
    pub purpose: Purpose,
    /// Its bytes, shared between copies to several hosts.
    pub datagram: Bytes,
}

/// The destination of a datagram.
#[derive(Debug, Clone, Copy)]
pub(super) struct Destination {
    pub(super) host: NodeId,
    pub(super) path: Path,
}

impl Destination {
    pub(super) fn new(host: NodeId, path: Path) -> Self {
        Self { host, path }
    }
}

#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) local: u16,
    pub(super) seal: Seal,
    /// Sequence number of the last message, 0 if there was none.
    pub(super) seq: u16,
    queue: VecDeque<Transmit>,
    scratch: Vec<u8>,
    pool: BytesMut,
}

impl Outbox {
    pub(super) fn new(local: u16, seal: Seal) -> Self {
        Self {
            local,
            seal,
            seq: 0,
            queue: VecDeque::new(),
            scratch: Vec::new(),
            pool: BytesMut::new(),
        }
    }

    /// Sequence number of the next message. Skips 0, which means that there was none.
    pub(super) fn next_seq(&mut self) -> u16 {
        self.seq = self.seq.checked_add(1).unwrap_or(1);
        self.seq
    }

    pub(super) fn pop(&mut self) -> Option<Transmit> {
        self.queue.pop_front()
    }

    /// Seals with the suite for sending, or with a newer one.
    fn sealed(
        &mut self,
        stats: &mut Stats,
        body: Body<'_>,
        newer: Option<SuiteId>,
    ) -> Option<Bytes> {
        let packet = Packet {
            node: self.local,
            body,
        };
        let mut packet_len = 0;
        let write = |out: &mut Vec<u8>| {
            let before = out.len();
            packet.encode(out);
            packet_len = out.len() - before;
        };
        let sealed = match newer {
            None => self.seal.seal(&mut self.scratch, write),
            Some(suite) => self.seal.seal_newer(suite, &mut self.scratch, write),
        };
        if sealed.is_err() {
            stats.not_sent += 1;
            return None;
        }
        if self.seal.is_keyed() {
            stats.sealed += 1;
            let extra = self.scratch.len().saturating_sub(packet_len);
            stats.sealed_extra += u64::try_from(extra).unwrap_or(u64::MAX);
        }
        if self.pool.capacity() - self.pool.len() < self.scratch.len() {
            // Reuses the old block if all its datagrams have been sent.
            self.pool.reserve(POOL_BLOCK.max(self.scratch.len()));
        }
        self.pool.extend_from_slice(&self.scratch);
        Some(self.pool.split().freeze())
    }

    pub(super) fn data(
        &mut self,
        stats: &mut Stats,
        header: DataHeader,
        fragment: &[u8],
    ) -> Option<Bytes> {
        self.sealed(stats, Body::Data(header, fragment), None)
    }

    pub(super) fn push(
        &mut self,
        stats: &mut Stats,
        destination: Destination,
        purpose: Purpose,
        datagram: Bytes,
    ) {
        if self.queue.len() == MAX_QUEUED {
            stats.not_sent += 1;
            return;
        }
        stats.queued += 1;
        self.queue.push_back(Transmit {
            host: destination.host,
            path: destination.path,
            purpose,
            datagram,
        });
    }

    fn control(
        &mut self,
        stats: &mut Stats,
        destination: Destination,
        purpose: Purpose,
        body: Body<'_>,
    ) {
        if let Some(datagram) = self.sealed(stats, body, None) {
            self.push(stats, destination, purpose, datagram);
        }
    }

    pub(super) fn ping(
        &mut self,
        stats: &mut Stats,
        destination: Destination,
        link: &mut Link,
        now: Instant,
        time: PingTime,
        timed: bool,
    ) {
        let time = link.standing.marked(time);
        let ping = Ping {
            link: destination.path.link,
            time,
            seq: self.seq,
            timed,
        };
        self.control(stats, destination, Purpose::Ping, Body::Ping(ping));
        link.pinged(now, time, timed);
    }

    pub(super) fn pong(&mut self, stats: &mut Stats, destination: Destination, ping: Ping) {
        self.control(stats, destination, Purpose::Pong, Body::Pong(ping));
    }

    pub(super) fn probe_reply(
        &mut self,
        stats: &mut Stats,
        destination: Destination,
        pmtud: Pmtud,
    ) {
        let reply = Body::PmtudReply(pmtud);
        self.control(stats, destination, Purpose::ProbeReply, reply);
    }

    /// Shows a host that this node holds a newer suite, and asks whether the host does.
    pub(super) fn announce(&mut self, stats: &mut Stats, destination: Destination, suite: SuiteId) {
        let (link, size) = (destination.path.link, suite.announcement());
        let pmtud = Pmtud { link, size };
        let body = Body::PmtudProbe { pmtud, filling: 0 };
        if let Some(datagram) = self.sealed(stats, body, Some(suite)) {
            self.push(stats, destination, Purpose::Probe(size), datagram);
        }
    }

    /// A probe whose IP packet has at most `size` bytes, and is smaller by less than a cipher
    /// block.
    pub(super) fn probe(&mut self, stats: &mut Stats, destination: Destination, size: u16) {
        let room = usize::from(size).saturating_sub(overhead(destination.path.remote));
        let pmtud = Pmtud {
            link: destination.path.link,
            size,
        };
        let filling = self.seal.packet_room(room).saturating_sub(PMTUD_LEN);
        let body = Body::PmtudProbe { pmtud, filling };
        self.control(stats, destination, Purpose::Probe(size), body);
    }
}

/// Length of the IP and UDP headers of a datagram.
pub(super) fn overhead(to: SocketAddr) -> usize {
    if to.is_ipv4() { 28 } else { 48 }
}

/// Smallest MTU that every path must support.
pub(super) fn smallest_mtu(to: SocketAddr) -> u16 {
    if to.is_ipv4() { 576 } else { 1280 }
}
