//! Disks and links that work, but take their time.

use super::{net::Node, world::World};

/// What a host sends at most in one round of the token: 17 frames.
const ROUND_BYTES: usize = 24_000;

/// Real contents would take long to hash, so a link treats some entries and writes as this large.
const LARGE_FILE: usize = 500_000;

/// A ring that is as slow as its slowest link.
#[derive(Clone, Debug)]
pub(super) struct SlowLink {
    bytes_per_ms: usize,
    round_trip_ms: u64,
    /// When the token starts its next round.
    pub(super) round_ms: u64,
    /// By node, how much of its next message has been sent.
    sent: Vec<usize>,
}

/// The bytes that a message takes on the link. One in about 40 of the changes and updates is a large file.
fn weight(message: &[u8]) -> usize {
    let has_content = matches!(message, [0 | 3, 0, ..]);
    let tail = message.iter().rev().take(8);
    let mixed = tail.fold(message.len(), |sum, byte| sum + usize::from(*byte));
    if has_content && mixed.is_multiple_of(40) {
        LARGE_FILE
    } else {
        message.len()
    }
}

impl World {
    /// From 0.5 Mbit/s, and with round trips of up to 100 ms.
    pub(super) fn slow_down_link(&mut self) {
        let rng = &mut self.env.rng;
        self.link = Some(SlowLink {
            bytes_per_ms: *rng.pick(&[62, 250, 1250, 125_000]),
            round_trip_ms: *rng.pick(&[1, 1, 20, 100]),
            round_ms: self.env.now_ms,
            sent: vec![0; self.env.options.nodes],
        });
    }

    /// Each sync takes 0.1 to 10 s.
    pub(super) fn slow_down_disk(&mut self, node: Node) {
        let grades = [100, 500, 1500, 4000, 8000, 10_000];
        self.daemons[node].sync_ms = *self.env.rng.pick(&grades);
    }

    /// Orders the messages of one round of the token over a slow link, if that is due.
    pub(super) fn pass_token(&mut self) {
        let (net, now) = (&mut self.env.net, self.env.now_ms);
        let Some(link) = self.link.as_mut().filter(|link| link.round_ms <= now) else {
            return;
        };
        let mut total = 0;
        for (node, sent) in link.sent.iter_mut().enumerate() {
            let mut room = ROUND_BYTES;
            while let Some(message) = net.next_to_order(node).filter(|_| room > 0) {
                let left = weight(message).saturating_sub(*sent);
                let part = left.min(room);
                (room, total, *sent) = (room - part, total + part, *sent + part);
                if part == left {
                    *sent = 0;
                    net.order(node);
                }
            }
        }
        link.round_ms = now + link.round_trip_ms + (total / link.bytes_per_ms) as u64;
    }
}
