//! The sort queue of a ring: received, missing and delivered messages by sequence number.
//!
//! Stores each message until every node has it. Invariants: `head - 1 <= delivered <= aru <= high`
//! unless the ring is being closed; the window never has more than [`WINDOW`] slots; a slot filled
//! by a peer's message is never overwritten.

use std::collections::VecDeque;

use bytes::Bytes;

use super::stats::Discard;
use super::timeouts::Timeouts;
use crate::wire::srp::{
    ENCAPSULATED_OLD, MCAST_HEADER_LEN, Mcast, NodeId, RTR_MAX, RingId, Rtr, SeqNo,
};

/// Size of the window: messages this far ahead of the oldest stored one are rejected.
pub(super) const WINDOW: u32 = 16_384;

/// A message in wire format, with the header fields needed for delivery.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    /// The whole message, including its header.
    pub(super) raw: Bytes,
    /// Originating node.
    pub(super) sender: NodeId,
    /// Whether it contains a message of the old ring.
    pub(super) is_encapsulated: bool,
    /// What the originating node announces in it.
    pub(super) timeouts: Timeouts,
}

impl Stored {
    pub(super) fn new(raw: Bytes, mcast: &Mcast) -> Self {
        Self {
            raw,
            sender: mcast.header.node,
            is_encapsulated: mcast.header.encapsulated == ENCAPSULATED_OLD,
            timeouts: Timeouts::of(mcast),
        }
    }

    /// The bytes after the header.
    pub(super) fn body(&self) -> Bytes {
        self.raw.slice(MCAST_HEADER_LEN.min(self.raw.len())..)
    }
}

#[derive(Clone, Debug, Default)]
struct Slot {
    message: Option<Stored>,
    /// Number of token visits at which the message was missing.
    misses: u32,
    /// Whether this node has retransmitted it.
    is_sent_again: bool,
}

/// The sort queue of a ring.
#[derive(Clone, Debug)]
pub(super) struct SortQueue {
    /// Sequence number of the first slot; every node has all messages before it.
    head: SeqNo,
    slots: VecDeque<Slot>,
    /// All messages up to this one were received.
    aru: SeqNo,
    /// Highest sequence number received.
    high: SeqNo,
    /// All messages up to this one were delivered, or skipped when the ring was closed.
    delivered: SeqNo,
    /// Total size of the messages after `aru`.
    reorder_bytes: usize,
}

impl Default for SortQueue {
    fn default() -> Self {
        Self::starting_after(SeqNo::ZERO)
    }
}

impl SortQueue {
    /// Creates an empty queue that starts after `last`.
    pub(super) fn starting_after(last: SeqNo) -> Self {
        Self {
            head: last.next(),
            slots: VecDeque::new(),
            aru: last,
            high: last,
            delivered: last,
            reorder_bytes: 0,
        }
    }

    pub(super) fn aru(&self) -> SeqNo {
        self.aru
    }

    pub(super) fn high(&self) -> SeqNo {
        self.high
    }

    pub(super) fn delivered(&self) -> SeqNo {
        self.delivered
    }

    /// Number of slots in use, filled or not.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Distance from the last released message to `seq`.
    pub(super) fn distance(&self, seq: SeqNo) -> u32 {
        seq.next().since(self.head)
    }

    /// Stores a received message.
    ///
    /// # Errors
    /// If the message is a duplicate, outside the window, or exceeds `reorder_bytes_max`.
    pub(super) fn insert(
        &mut self,
        seq: SeqNo,
        stored: Stored,
        reorder_bytes_max: usize,
    ) -> Result<(), Discard> {
        if seq.is_before(self.head) {
            return Err(Discard::Duplicate);
        }
        if self.get(seq).is_some() {
            return Err(Discard::Duplicate);
        }
        // The next message in order is always accepted, as it allows the others to be delivered.
        if seq != self.aru.next() && self.reorder_bytes + stored.raw.len() > reorder_bytes_max {
            return Err(Discard::NoRoom);
        }
        self.put(seq, stored)
    }

    /// Stores a message that this node has numbered itself.
    ///
    /// # Errors
    /// If it is outside the window, which the caller's flow control prevents.
    pub(super) fn put(&mut self, seq: SeqNo, stored: Stored) -> Result<(), Discard> {
        let offset = seq.since(self.head);
        if offset >= WINDOW {
            return Err(Discard::OutsideWindow);
        }
        let index = usize::try_from(offset).map_err(|_| Discard::OutsideWindow)?;
        if self.slots.len() <= index {
            self.slots.resize_with(index + 1, Slot::default);
        }
        let Some(slot) = self.slots.get_mut(index) else {
            return Err(Discard::OutsideWindow);
        };
        if let Some(old) = &slot.message {
            self.reorder_bytes = self.reorder_bytes.saturating_sub(old.raw.len());
        }
        self.reorder_bytes += stored.raw.len();
        slot.message = Some(stored);
        self.high = self.high.later(seq);
        self.advance_aru();
        Ok(())
    }

    fn advance_aru(&mut self) {
        while let Some(stored) = self.get(self.aru.next()) {
            let len = stored.raw.len();
            self.reorder_bytes = self.reorder_bytes.saturating_sub(len);
            self.aru = self.aru.next();
        }
    }

    /// A stored message.
    pub(super) fn get(&self, seq: SeqNo) -> Option<&Stored> {
        let index = usize::try_from(seq.since(self.head)).ok()?;
        self.slots.get(index)?.message.as_ref()
    }

    /// Records a retransmission; returns whether there was an earlier one.
    pub(super) fn note_sent_again(&mut self, seq: SeqNo) -> bool {
        let index = usize::try_from(seq.since(self.head)).ok();
        let slot = index.and_then(|index| self.slots.get_mut(index));
        slot.is_some_and(|slot| std::mem::replace(&mut slot.is_sent_again, true))
    }

    /// Removes messages that every node has.
    pub(super) fn release(&mut self, up_to: SeqNo) {
        let up_to = up_to.earlier(self.aru).earlier(self.delivered);
        // Sequence numbers half the range apart cannot be compared, so never go beyond the received
        // messages.
        while self.head.is_up_to(up_to) && self.head.is_up_to(self.aru) {
            self.slots.pop_front();
            self.head = self.head.next();
        }
    }

    /// Counts a token visit for every missing message up to `last`, and appends requests for those
    /// missing for long enough. For messages that were already missing, the visit counts as
    /// `rotations`; with a slow token, messages are late for other reasons. Returns the number of
    /// requests.
    pub(super) fn request_missing(
        &mut self,
        last: SeqNo,
        ring: RingId,
        (miss_count_const, rotations): (u32, u32),
        rtr: &mut Vec<Rtr>,
    ) -> u64 {
        let end = self.head.plus(WINDOW - 1).earlier(last);
        let mut added = 0;
        let mut seq = self.aru.next();
        while seq.is_up_to(end) && rtr.len() < RTR_MAX {
            let Ok(index) = usize::try_from(seq.since(self.head)) else {
                break;
            };
            if self.slots.len() <= index {
                self.slots.resize_with(index + 1, Slot::default);
            }
            if let Some(slot) = self.slots.get_mut(index)
                && slot.message.is_none()
            {
                let visits = if slot.misses == 0 { 1 } else { rotations };
                slot.misses = slot.misses.saturating_add(visits);
                let request = Rtr { ring, seq };
                if slot.misses >= miss_count_const && !rtr.contains(&request) {
                    rtr.push(request);
                    added += 1;
                }
            }
            seq = seq.next();
        }
        added
    }

    /// Returns the next message in order, up to `limit`.
    pub(super) fn deliver_next(&mut self, limit: SeqNo) -> Option<(SeqNo, Stored)> {
        let seq = self.delivered.next();
        if !seq.is_up_to(limit) || !seq.is_up_to(self.aru) {
            return None;
        }
        let stored = self.get(seq)?.clone();
        self.delivered = seq;
        Some((seq, stored))
    }

    /// Returns the next stored message and skips missing ones, for a ring that is being closed.
    pub(super) fn deliver_next_over_holes(&mut self) -> Option<(SeqNo, Stored)> {
        while self.delivered.is_before(self.high) {
            self.delivered = self.delivered.next();
            if let Some(stored) = self.get(self.delivered) {
                return Some((self.delivered, stored.clone()));
            }
        }
        None
    }

    /// The stored messages after `low`.
    pub(super) fn after(&self, low: SeqNo) -> impl Iterator<Item = (SeqNo, &Stored)> {
        let seq = self.head.later(low.next());
        let count = if seq.is_up_to(self.high) {
            self.high.next().since(seq)
        } else {
            0
        };
        (0..count.min(WINDOW)).filter_map(move |step| {
            let at = seq.plus(step);
            self.get(at).map(|stored| (at, stored))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RING: RingId = RingId {
        rep: NodeId(1),
        seq: 4,
    };

    fn insert(queue: &mut SortQueue, seq: SeqNo, len: usize) -> Result<(), Discard> {
        let stored = Stored {
            timeouts: Timeouts::Corosync,
            raw: Bytes::from(vec![0; len]),
            sender: NodeId(1),
            is_encapsulated: false,
        };
        queue.insert(seq, stored, 1000)
    }

    fn delivered(queue: &mut SortQueue) -> Vec<u32> {
        std::iter::from_fn(|| queue.deliver_next(queue.high()))
            .map(|(seq, _)| seq.0)
            .collect()
    }

    #[test]
    fn delivery_waits_for_gap_and_wraps() {
        let start = SeqNo(u32::MAX - 1);
        let mut queue = SortQueue::starting_after(start);
        for step in [1, 3, 4] {
            insert(&mut queue, start.plus(step), 10).unwrap();
        }
        assert_eq!(delivered(&mut queue), [u32::MAX]);
        insert(&mut queue, start.plus(2), 10).unwrap();
        assert_eq!(delivered(&mut queue), [0, 1, 2]);
        assert_eq!((queue.aru(), queue.high()), (SeqNo(2), SeqNo(2)));
        queue.release(SeqNo(1));
        assert_eq!(queue.len(), 1);
        assert_eq!(insert(&mut queue, SeqNo(0), 1), Err(Discard::Duplicate));
    }

    #[test]
    fn queue_rejects_duplicates_and_distant_messages() {
        let mut queue = SortQueue::default();
        insert(&mut queue, SeqNo(2), 1).unwrap();
        assert_eq!(insert(&mut queue, SeqNo(2), 1), Err(Discard::Duplicate));
        assert_eq!(insert(&mut queue, SeqNo(0), 1), Err(Discard::Duplicate));
        let beyond = SeqNo(1).plus(WINDOW);
        assert_eq!(insert(&mut queue, beyond, 1), Err(Discard::OutsideWindow));
        insert(&mut queue, SeqNo(WINDOW), 1).unwrap();
    }

    #[test]
    fn out_of_order_bytes_are_bounded() {
        let mut queue = SortQueue::default();
        insert(&mut queue, SeqNo(2), 900).unwrap();
        assert_eq!(insert(&mut queue, SeqNo(3), 200), Err(Discard::NoRoom));
        insert(&mut queue, SeqNo(1), 5000).unwrap();
        assert_eq!(queue.aru(), SeqNo(2));
        insert(&mut queue, SeqNo(3), 200).unwrap();
    }

    #[test]
    fn gap_is_requested_once_at_fifth_visit() {
        let mut queue = SortQueue::default();
        insert(&mut queue, SeqNo(2), 1).unwrap();
        let mut rtr = Vec::new();
        for _ in 0..4 {
            assert_eq!(queue.request_missing(SeqNo(3), RING, (5, 1), &mut rtr), 0);
        }
        assert_eq!(queue.request_missing(SeqNo(3), RING, (5, 1), &mut rtr), 2);
        assert_eq!(rtr, [SeqNo(1), SeqNo(3)].map(|seq| Rtr { ring: RING, seq }));
        assert_eq!(queue.request_missing(SeqNo(3), RING, (5, 1), &mut rtr), 0);
        // An absurd end neither hangs nor grows beyond the window.
        for end in [1 << 30, 1 << 31, (1 << 31) + WINDOW, u32::MAX] {
            queue.request_missing(SeqNo(end), RING, (u32::MAX, 1), &mut Vec::new());
            queue.release(SeqNo(end));
            assert!(queue.len() <= WINDOW as usize);
        }
    }

    #[test]
    fn slow_ring_requests_gap_sooner() {
        let mut queue = SortQueue::default();
        let mut rtr = Vec::new();
        assert_eq!(queue.request_missing(SeqNo(1), RING, (5, 100), &mut rtr), 0);
        assert_eq!(queue.request_missing(SeqNo(1), RING, (5, 4), &mut rtr), 1);
    }

    #[test]
    fn closing_ring_delivers_over_gaps() {
        let mut queue = SortQueue::default();
        for seq in [1, 2, 5, 7] {
            insert(&mut queue, SeqNo(seq), 1).unwrap();
        }
        assert_eq!(delivered(&mut queue), [1, 2]);
        let after = queue.after(SeqNo(1)).map(|(seq, _)| seq.0);
        assert_eq!(Vec::from_iter(after), [2, 5, 7]);
        let rest = std::iter::from_fn(|| queue.deliver_next_over_holes());
        assert_eq!(Vec::from_iter(rest.map(|(seq, _)| seq.0)), [5, 7]);
        assert_eq!(queue.after(SeqNo(7)).count(), 0);
    }
}
