//! Statistics of the transport: dropped datagrams by reason, and the state of links.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::wire::NodeId;
use crate::wire::knet::Body;

/// The purpose of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Carries a message of the ring that has a sequence number.
    Message,
    /// Carries the token or a membership message: all members wait for it.
    Data,
    /// Requests a pong.
    Ping,
    /// Answers a ping.
    Pong,
    /// Tests whether an IP packet of this size gets through.
    Probe(u16),
    /// Confirms that it did.
    ProbeReply,
}

/// Why a datagram was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Discard {
    /// No configured host has the source address.
    UnknownSource,
    /// Its HMAC matches no known key.
    Unauthentic,
    /// It cannot be decoded.
    Malformed,
    /// It was sent by this node.
    Own,
    /// It is from an unconfigured node.
    UnknownHost,
    /// The link number does not exist on the node.
    UnknownLink,
    /// It came from the address of another node or link.
    WrongSource,
    /// It contains data, but its host does not answer our pings.
    Unreachable,
    /// It is a duplicate.
    Duplicate,
    /// The fragment conflicts with others of the same message.
    Conflict,
    /// It is for another node.
    NotForUs,
    /// Its channel is not in use.
    UnknownChannel,
    /// It cannot be decompressed: its model is unknown, or it is damaged or too long.
    Compressed,
    /// It is a reply without an open request.
    Unasked,
    /// It is a pong that exceeded the ping timeout.
    Late,
}

impl Discard {
    /// All reasons, in the order of the checks.
    pub(crate) const ALL: [Self; 15] = [
        Self::UnknownSource,
        Self::Unauthentic,
        Self::Malformed,
        Self::Own,
        Self::UnknownHost,
        Self::UnknownLink,
        Self::WrongSource,
        Self::Unreachable,
        Self::Duplicate,
        Self::Conflict,
        Self::NotForUs,
        Self::UnknownChannel,
        Self::Compressed,
        Self::Unasked,
        Self::Late,
    ];

    /// Name in statistics and logs.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::UnknownSource => "unknown_source",
            Self::Unauthentic => "unauthentic",
            Self::Malformed => "malformed",
            Self::Own => "own",
            Self::UnknownHost => "unknown_host",
            Self::UnknownLink => "unknown_link",
            Self::WrongSource => "wrong_source",
            Self::Unreachable => "unreachable",
            Self::Duplicate => "duplicate",
            Self::Conflict => "conflict",
            Self::NotForUs => "not_for_us",
            Self::UnknownChannel => "unknown_channel",
            Self::Compressed => "compressed",
            Self::Unasked => "unasked",
            Self::Late => "late",
        }
    }
}

impl fmt::Display for Discard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Dropped datagrams by reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Drops([u64; Discard::ALL.len()]);

impl Drops {
    pub(super) fn count(&mut self, reason: Discard) {
        if let Some(count) = self.0.get_mut(reason as usize) {
            *count += 1;
        }
    }

    /// Number of datagrams dropped for this reason.
    #[must_use]
    pub(crate) fn of(&self, reason: Discard) -> u64 {
        self.0.get(reason as usize).copied().unwrap_or(0)
    }

    /// All reasons with their counts.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Discard, u64)> + '_ {
        Discard::ALL
            .into_iter()
            .map(|reason| (reason, self.of(reason)))
    }
}

/// Counters of the transport.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Datagrams received.
    pub received: u64,
    /// Messages delivered to the ring, except own ones.
    pub delivered: u64,
    /// Messages sent by the ring to other nodes.
    pub sent: u64,
    /// Messages to unreachable hosts.
    pub unreachable: u64,
    /// Datagrams queued for sending.
    pub queued: u64,
    /// Datagrams not sent because the queue was full or sealing failed.
    pub not_sent: u64,
    /// Datagrams rejected by the kernel.
    pub send_failures: u64,
    /// Datagrams encrypted.
    pub sealed: u64,
    /// Bytes added by the encryption.
    pub sealed_extra: u64,
    /// Encrypted datagrams received and authenticated.
    pub opened: u64,
    /// Datagrams dropped.
    pub drops: Drops,
}

/// State of one link to one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkStatus {
    /// The host at the other end.
    pub host: NodeId,
    /// The link's number.
    pub link: u8,
    /// This node's address on this link.
    pub local: SocketAddr,
    /// The host's address on this link.
    pub remote: SocketAddr,
    /// Whether the link is up, that is, pongs are arriving.
    pub up: bool,
    /// Whether the link can carry data: it is up and its MTU is large enough.
    pub usable: bool,
    /// Average round-trip time while the link is up.
    pub latency: Option<Duration>,
    /// IP packet size in use.
    pub mtu: u16,
    /// Payload per datagram on this link.
    pub data_room: usize,
    /// Number of times the link came up.
    pub ups: u64,
    /// Number of times the link went down.
    pub downs: u64,
    /// Datagram counters.
    pub traffic: Traffic,
    /// Round-trip times.
    pub latencies: Latencies,
    /// Share of the recent pings that were lost, if that happens again and again.
    pub loss_percent: Option<u8>,
}

impl LinkStatus {
    /// The pseudo-link of a host to itself.
    #[must_use]
    pub(crate) fn of_oneself(host: NodeId, link: u8, address: IpAddr) -> Self {
        Self {
            host,
            link,
            local: SocketAddr::new(address, 0),
            remote: SocketAddr::new(address, 0),
            up: true,
            usable: true,
            latency: None,
            mtu: u16::MAX,
            data_room: usize::from(u16::MAX),
            ups: 1,
            downs: 0,
            traffic: Traffic::default(),
            latencies: Latencies::default(),
            loss_percent: None,
        }
    }
}

/// Datagrams on one link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    /// Messages and fragments.
    pub data: Amount,
    /// Pings.
    pub ping: Amount,
    /// Their answers.
    pub pong: Amount,
    /// Path MTU probes and their replies.
    pub pmtud: Amount,
}

impl Traffic {
    /// The sum of all purposes.
    #[must_use]
    pub(crate) fn total(&self) -> Amount {
        let all = [self.data, self.ping, self.pong, self.pmtud];
        all.into_iter().fold(Amount::default(), |sum, it| Amount {
            sent: sum.sent + it.sent,
            sent_bytes: sum.sent_bytes + it.sent_bytes,
            received: sum.received + it.received,
            received_bytes: sum.received_bytes + it.received_bytes,
            refused: sum.refused + it.refused,
        })
    }

    pub(super) fn of_purpose(&mut self, purpose: Purpose) -> &mut Amount {
        match purpose {
            Purpose::Message | Purpose::Data => &mut self.data,
            Purpose::Ping => &mut self.ping,
            Purpose::Pong => &mut self.pong,
            Purpose::Probe(_) | Purpose::ProbeReply => &mut self.pmtud,
        }
    }

    pub(super) fn of_body(&mut self, body: &Body<'_>) -> &mut Amount {
        match body {
            Body::Data(..) => &mut self.data,
            Body::Ping(_) => &mut self.ping,
            Body::Pong(_) => &mut self.pong,
            Body::PmtudProbe { .. } | Body::PmtudReply(_) => &mut self.pmtud,
        }
    }
}

/// Datagrams for one purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Amount {
    /// Datagrams passed to the socket.
    pub sent: u64,
    /// Their bytes.
    pub sent_bytes: u64,
    /// Authentic datagrams received.
    pub received: u64,
    /// Their bytes.
    pub received_bytes: u64,
    /// Datagrams rejected by the kernel.
    pub refused: u64,
}

/// Round-trip times of pings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Latencies {
    /// The minimum.
    pub shortest: Option<Duration>,
    /// The maximum.
    pub longest: Option<Duration>,
    /// The number of measurements.
    pub count: u64,
}

impl Latencies {
    pub(super) fn note(&mut self, latency: Duration) {
        self.count += 1;
        self.shortest = Some(self.shortest.map_or(latency, |it| it.min(latency)));
        self.longest = Some(self.longest.map_or(latency, |it| it.max(latency)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_reasons_have_separate_counters() {
        let mut drops = Drops::default();
        for (index, reason) in Discard::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, index);
            drops.count(reason);
            drops.count(reason);
        }
        assert!(drops.iter().all(|(_, count)| count == 2));
    }
}
