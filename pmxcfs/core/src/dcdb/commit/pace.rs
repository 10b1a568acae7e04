//! The pace at which a leader sends its tree, and any member the pieces of a long message.
//!
//! The messaging daemon sends the messages of a process in order. If it were handed the whole tree, the leader's
//! answers and changes would wait behind that, for minutes on a slow link. So the entries go in batches: the
//! next one when the last has come back, and each as large as the ring carries in a moment.

use std::time::{Duration, Instant};

/// The bytes in a batch: on a slow ring, and on a fast one. Its last message can exceed that.
const BATCH: [usize; 2] = [8 << 10, 1 << 20];
const FIRST_BATCH: usize = 32 << 10;

/// Batches grow while they take less than this longer than the fastest one, which shows the ring's round trip.
const DELAY: Duration = Duration::from_millis(100);

/// The next batch is sent after this time in any case, because an overloaded Corosync drops messages.
const LOST: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Pace {
    limit: usize,
    /// The bytes of the last batch, and how many of its messages have yet to come back.
    bytes: usize,
    under_way: usize,
    began: Option<Instant>,
    fastest: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            limit: FIRST_BATCH,
            bytes: 0,
            under_way: 0,
            began: None,
            fastest: Duration::MAX,
        }
    }
}

impl Pace {
    /// The bytes in the next batch.
    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    pub(super) fn may_send(&mut self, now: Instant) -> bool {
        if self.began.is_some_and(|began| now >= began + LOST) {
            *self = Self::default();
        }
        self.bytes < self.limit
    }

    pub(super) fn sent(&mut self, now: Instant, len: usize) {
        self.began.get_or_insert(now);
        self.bytes += len;
        self.under_way += 1;
    }

    /// One of the messages has come back.
    pub(super) fn returned(&mut self, now: Instant) {
        self.under_way = self.under_way.saturating_sub(1);
        let Some(began) = self.began.take_if(|_| self.under_way == 0) else {
            return;
        };
        let took = now.saturating_duration_since(began);
        self.fastest = self.fastest.min(took);
        let limit = if took < self.fastest + DELAY {
            2 * self.limit
        } else {
            self.limit / 2
        };
        (self.limit, self.bytes) = (limit.clamp(BATCH[0], BATCH[1]), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The longest time that a batch takes, and the size of the last, after a while on such a link.
    fn settled(bytes_per_ms: u32, round_trip_ms: u64) -> (Duration, usize) {
        let (mut pace, mut now) = (Pace::default(), corosync_os::clock::now());
        let (mut longest, mut count) = (Duration::ZERO, 0);
        for _ in 0..20 {
            count = 0;
            while pace.may_send(now) {
                pace.sent(now, 1024);
                count += 1;
            }
            let took = Duration::from_millis(round_trip_ms)
                + Duration::from_millis(1024) * count / bytes_per_ms;
            (now, longest) = (now + took, longest.max(took));
            (0..count).for_each(|_| pace.returned(now));
        }
        (longest, 1024 * count as usize)
    }

    #[test]
    fn batches_are_short_on_a_slow_link_and_large_on_a_far_one() {
        // 0.5 Mbit/s, and 1 Gbit/s.
        assert!(settled(62, 1).0 < Duration::from_millis(1100));
        assert_eq!(settled(125_000, 200).1, BATCH[1]);
    }

    #[test]
    fn lost_message_does_not_stop_the_transfer() {
        let (mut pace, now) = (Pace::default(), corosync_os::clock::now());
        pace.sent(now, BATCH[1]);
        assert!(!pace.may_send(now + LOST / 2) && pace.may_send(now + LOST));
    }
}
