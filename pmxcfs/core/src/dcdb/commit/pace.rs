//! The pace at which a leader sends its tree, and any member the pieces of a long message.
//!
//! The messaging daemon sends the messages of a process in order. If it were handed the whole tree, the leader's
//! answers and changes would wait behind that, for minutes on a slow link. So the entries go in batches: the
//! next one when the last has come back, and each as large as the ring carries in a moment.

use std::time::{Duration, Instant};

/// The bytes in a batch: at first and on a slow ring, and on a fast one. Its last message can exceed that.
const BATCH: [usize; 2] = [4 << 10, 1 << 20];

/// Batches grow while they take less than this longer than the ring's round trip, or than half of that longer.
///
/// A member gets its own message as soon as it is sent, so the queue that a batch causes only delays the next one,
/// and the one after that is four times as large. It must still fit into the queue of a switch: Corosync would send it
/// again and again as a whole.
const DELAY: Duration = Duration::from_millis(50);

/// The next batch is sent after this time in any case, because an overloaded Corosync drops messages.
const LOST: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Pace {
    limit: usize,
    /// The bytes of the last batch, and how many of its messages have yet to come back.
    bytes: usize,
    under_way: usize,
    began: Option<Instant>,
    /// The shortest time that a batch has taken since the last one of the smallest size.
    round_trip: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            limit: BATCH[0],
            bytes: 0,
            under_way: 0,
            began: None,
            round_trip: Duration::MAX,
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
        if self.limit == BATCH[0] || took < self.round_trip {
            self.round_trip = took;
        }
        let limit = if took - self.round_trip < DELAY.max(self.round_trip / 2) {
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

    /// The sizes of the first batches on such a link. Each waits for the token, which is queued behind the last
    /// one; the first finds it here.
    fn batches(bytes_per_ms: u32, round_trip_ms: u64) -> Vec<u32> {
        let (mut pace, mut now) = (Pace::default(), corosync_os::clock::now());
        let mut token_at = now;
        let batch = |_| {
            let mut kib = 0;
            while pace.may_send(now) {
                pace.sent(now, 1024);
                kib += 1;
            }
            now = token_at;
            token_at += Duration::from_millis(round_trip_ms)
                + Duration::from_millis(1024) * kib / bytes_per_ms;
            (0..kib).for_each(|_| pace.returned(now));
            kib
        };
        (0..30).map(batch).collect()
    }

    #[test]
    fn batch_fits_into_a_queue_of_300_ms() {
        for bytes_per_ms in [62, 125, 250, 1250] {
            for round_trip_ms in [1, 50] {
                let sizes = batches(bytes_per_ms, round_trip_ms);
                let fits = |kib: &u32| kib * 1024 <= 300 * bytes_per_ms;
                assert!(sizes.iter().all(fits), "{bytes_per_ms}: {sizes:?}");
            }
        }
    }

    #[test]
    fn batches_grow_on_a_far_link() {
        assert_eq!(batches(125_000, 200).last(), Some(&1024));
    }

    #[test]
    fn lost_message_does_not_stop_the_transfer() {
        let (mut pace, now) = (Pace::default(), corosync_os::clock::now());
        pace.sent(now, BATCH[1]);
        assert!(!pace.may_send(now + LOST / 2) && pace.may_send(now + LOST));
    }
}
