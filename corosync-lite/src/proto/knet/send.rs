//! Messages on their way out: split into fragments, sealed once, and queued for each host.

use std::time::Instant;

use bytes::Bytes;

use super::outbox::Destination;
use super::standing::PingTime;
use super::{Knet, Purpose, Target};
use crate::wire::NodeId;
use crate::wire::knet::{DataHeader, MAX_FRAGMENTS};
use crate::wire::srp::is_mcast;

/// Peers lose track of the sequence numbers of a sender that never pings, so a ping is also sent
/// after this many messages.
pub(super) const FORCED_PING_EVERY: u16 = 8191;

impl Knet {
    pub(super) fn send_to_others(&mut self, now: Instant, target: Target, payload: &Bytes) {
        let wanted = |node: NodeId| match target {
            Target::All | Target::Others => true,
            Target::Node(one) => one == node,
        };
        let mut hosts = self.hosts.iter();
        if !hosts.any(|(node, host)| wanted(*node) && host.reachable) {
            // Does not use up a sequence number: peers detect a restarted node by its low numbers.
            self.stats.unreachable += 1;
            return;
        }
        self.stats.sent += 1;
        let seq = self.outbox.next_seq();
        let room = self
            .data_room
            .max(payload.len().div_ceil(usize::from(MAX_FRAGMENTS)));
        let count = payload.len().div_ceil(room).max(1);
        let fragments = u8::try_from(count).unwrap_or(MAX_FRAGMENTS);
        let mut datagrams = Vec::with_capacity(count);
        for number in 1..=fragments {
            let start = usize::from(number - 1) * room;
            let end = payload.len().min(start + room);
            let header = DataHeader {
                seq,
                compression: 0,
                broadcast: !matches!(target, Target::Node(_)),
                fragments,
                fragment: if fragments == 1 { 0 } else { number },
                channel: 0,
            };
            let fragment = payload.get(start..end).unwrap_or_default();
            let Some(datagram) = self.outbox.data(&mut self.stats, header, fragment) else {
                return;
            };
            datagrams.push(datagram);
        }
        let purpose = if is_mcast(payload) {
            Purpose::Message
        } else {
            Purpose::Data
        };
        for (node, host) in &mut self.hosts {
            if !wanted(*node) || !host.reachable {
                continue;
            }
            // Grouped by host, so that the kernel can send them in one call.
            for datagram in &datagrams {
                host.choose(self.link_mode, |path| {
                    let to = Destination::new(*node, path);
                    self.outbox
                        .push(&mut self.stats, to, purpose, datagram.clone());
                });
            }
        }
        if seq.is_multiple_of(FORCED_PING_EVERY) {
            self.ping_all(now);
        }
    }

    fn ping_all(&mut self, now: Instant) {
        let time = self.ping_time(now);
        for (node, host) in &mut self.hosts {
            for (path, link) in &mut host.links {
                let to = Destination::new(*node, *path);
                self.outbox
                    .ping(&mut self.stats, to, link, now, time, false);
            }
        }
    }

    /// The monotonic time as sent in pings: seconds and nanoseconds.
    pub(super) fn ping_time(&self, now: Instant) -> PingTime {
        let clock = self.clock + now.saturating_duration_since(self.epoch);
        let mut time = [0; 16];
        let (seconds, nanoseconds) = time.split_at_mut(8);
        seconds.copy_from_slice(&clock.as_secs().to_le_bytes());
        nanoseconds.copy_from_slice(&u64::from(clock.subsec_nanos()).to_le_bytes());
        time
    }
}
