//! The pace at which a leader sends its tree, and any member the pieces of a long message.
//!
//! The messaging daemon sends the messages of a process in order. If it were handed the whole tree, the leader's
//! answers and changes would wait behind that, for minutes on a slow link. So the entries go in batches: the
//! next one when the last has come back, and each as large as the ring carries in a moment.
//!
//! A batch has 4 KiB to 1 MiB: what the ring has carried in 0.2 s or two round trips.

use std::time::{Duration, Instant};

use crate::timing::{BATCH_HORIZON, LOST_BATCH};

/// The smallest and the largest size of a batch, in bytes. The first batch has the smallest. The last message of a
/// batch can exceed its size.
const BATCH: [usize; 2] = [4 << 10, 1 << 20];

/// A batch grows to this size even if the ring cannot be measured. The queue of a slow switch takes that much.
const UNMEASURED_MAX: usize = 24 << 10;

/// How much may be under way at a time. Public for the exchange of the history, which shares the ring.
#[derive(Clone, Debug)]
pub struct Pace {
    limit: usize,
    /// The bytes of the last batch, and how many of its messages have yet to come back.
    bytes: usize,
    under_way: usize,
    began: Option<Instant>,
    /// When the batch before it came back, its bytes, and whether it was full.
    previous: Option<(Instant, usize, bool)>,
    /// The shortest time from one return to the next.
    round_trip: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            limit: BATCH[0],
            bytes: 0,
            under_way: 0,
            began: None,
            previous: None,
            round_trip: Duration::MAX,
        }
    }
}

impl Pace {
    /// The bytes in a batch.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// How many more bytes fit into the current batch.
    pub(super) fn room(&self) -> usize {
        self.limit.saturating_sub(self.bytes)
    }

    pub(super) fn may_send(&mut self, now: Instant) -> bool {
        if self.began.is_some_and(|began| now >= began + LOST_BATCH) {
            *self = Self::default();
        }
        self.bytes < self.limit
    }

    pub(super) fn sent(&mut self, now: Instant, len: usize) {
        self.began.get_or_insert(now);
        self.bytes += len;
        self.under_way += 1;
    }

    /// A batch of this length, for which this member has asked, has arrived.
    pub fn received(&mut self, now: Instant, len: usize) {
        self.sent(now, len);
        self.returned(now);
    }

    /// This process has not run for a while, which says nothing about the ring.
    pub(super) fn paused(&mut self) {
        self.previous = None;
    }

    /// One of the messages has come back.
    pub(super) fn returned(&mut self, now: Instant) {
        self.under_way = self.under_way.saturating_sub(1);
        if self.began.take_if(|_| self.under_way == 0).is_none() {
            return;
        }
        // Grow slowly: a switch lets the first kilobytes pass at full speed, so the link seems faster than it is.
        let mut limit = self.limit.max(self.bytes.min(self.limit) * 3 / 2);
        // A member gets its own message back as soon as it has the token, perhaps before the others have it. So measure
        // the previous batch: the token was queued behind it, which proves that it has arrived.
        let this = (now, self.bytes, self.room() == 0);
        if let Some((at, bytes, was_full)) = self.previous.replace(this) {
            let took = now.saturating_duration_since(at);
            self.round_trip = self.round_trip.min(took);
            let horizon = BATCH_HORIZON.max(2 * self.round_trip);
            let carried = bytes as u128 * horizon.as_micros() / took.as_micros().max(1);
            // A partial batch, such as the end of a file, says nothing about the link's speed unless it was slow.
            if was_full || took > horizon {
                limit = limit.min(carried.try_into().unwrap_or(usize::MAX));
            }
        } else {
            limit = limit.min(self.limit.max(UNMEASURED_MAX));
        }
        (self.limit, self.bytes) = (limit.clamp(BATCH[0], BATCH[1]), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes of the first batches on such a link. Each waits for the token, which is queued behind the last
    /// one; the first finds it here. The switch lets 16 KiB pass at once, and the sender pauses before every eighth.
    fn batches(bytes_per_ms: u32, round_trip_ms: u64, pause: Duration) -> Vec<u32> {
        let (mut pace, mut now) = (Pace::default(), corosync_os::clock::now());
        let (mut token_at, mut burst_kib) = (now, 16_u32);
        let batch = |number: u32| {
            if number % 8 == 7 && !pause.is_zero() {
                now += pause;
                (token_at, burst_kib) = (now, 16);
            }
            let mut kib = 0_u32;
            while pace.may_send(now) {
                pace.sent(now, 1024);
                kib += 1;
            }
            now = token_at;
            token_at += Duration::from_millis(round_trip_ms)
                + Duration::from_millis(1024) * kib.saturating_sub(burst_kib) / bytes_per_ms;
            burst_kib = burst_kib.saturating_sub(kib);
            (0..kib).for_each(|_| pace.returned(now));
            kib
        };
        (0..40).map(batch).collect()
    }

    #[test]
    fn batch_fits_into_the_queue_of_a_switch() {
        for bytes_per_ms in [62, 125, 250, 1250] {
            for (round_trip_ms, pause_secs) in [(1, 0), (100, 0), (1, 2)] {
                let sizes = batches(bytes_per_ms, round_trip_ms, Duration::from_secs(pause_secs));
                let fits = |kib: &u32| kib * 1024 <= 300 * bytes_per_ms + (8 << 10);
                assert!(sizes.iter().all(fits), "{bytes_per_ms}: {sizes:?}");
            }
        }
    }

    #[test]
    fn batches_grow_on_a_far_link() {
        for round_trip_ms in [1, 100, 600] {
            assert_eq!(
                batches(125_000, round_trip_ms, Duration::ZERO).last(),
                Some(&1024)
            );
        }
    }

    #[test]
    fn pauses_of_the_sender_are_not_taken_for_a_slow_link() {
        // How many batches it sends each time that it runs.
        for (per_run, expected) in [(1, UNMEASURED_MAX), (2, BATCH[1])] {
            let (mut pace, mut now) = (Pace::default(), corosync_os::clock::now());
            for number in 0..60 {
                pace.sent(now, pace.room());
                now += Duration::from_millis(2);
                if number % per_run == 0 {
                    now += Duration::from_millis(2500);
                    pace.paused();
                }
                pace.returned(now);
            }
            assert_eq!(pace.limit(), expected);
        }
    }

    #[test]
    fn lost_message_does_not_stop_the_transfer() {
        let (mut pace, now) = (Pace::default(), corosync_os::clock::now());
        pace.sent(now, BATCH[1]);
        assert!(!pace.may_send(now + LOST_BATCH / 2) && pace.may_send(now + LOST_BATCH));
    }
}
