//! Sending over a path with a long delay, such as a tunnel between sites.
//!
//! There, a halved window takes many slow rotations to grow again, and packets are lost without any
//! congestion. So a loss shortens the frames instead, until most of them get through. As a visit has a
//! limited number of frames, that also shortens bursts which overflow a queue. A loss counts as
//! congestion only if shorter frames cannot help, if most frames are lost while others wait in a queue,
//! or if the token is lost behind the messages of two visits in a row.

use std::time::Duration;

/// A path is long if a rotation without messages takes this long. On a slow network, a few pings
/// and probes in a queue must not make it look like that.
const LONG: Duration = Duration::from_millis(30);
/// Frames are so short that about three in ten are lost.
const LOST_FRAMES_PERCENT: usize = 30;
/// Before anything is known, one in this many datagrams is assumed to be lost.
const DATAGRAMS_ASSUMED: usize = 64;
/// The counters are halved at these values, so that they follow the network.
const DATAGRAMS_MAX: usize = 8192;
const LOSSES_MAX: usize = 32;
/// It is congestion if one in this many datagrams is lost, or after this many visits with requests and
/// without a new message.
const CONGESTED_ONE_IN: usize = 5;
const REPEATS_MAX: u32 = 12;
/// Messages that delay the token by this much have waited in a queue.
const QUEUED: Duration = Duration::from_millis(5);

/// What was sent to each receiver.
#[derive(Clone, Copy, Debug, Default)]
struct Sent {
    frames: usize,
    datagrams: usize,
}

/// The delay and the loss of the way round the ring.
#[derive(Debug, Default)]
pub(super) struct LongPath {
    /// Durations of the last two rotations without messages.
    quiet: [Duration; 2],
    /// The token has been held since, so they may be old.
    is_stale: bool,
    /// What was sent at this visit and the two before it. Requests take two visits to arrive.
    unconfirmed: [Sent; 3],
    /// What was sent earlier, and the requests for it.
    sent: Sent,
    losses: usize,
    /// Visits with requests since the last new message, and whether this one counts among them.
    repeats: u32,
    is_repeating: bool,
    /// The token had to be retransmitted after the last visit with messages.
    was_token_lost: bool,
}

impl LongPath {
    /// The duration of a rotation without messages, if the path is long.
    pub(super) fn delay(&self) -> Option<Duration> {
        Some(self.quiet[0].min(self.quiet[1])).filter(|delay| *delay >= LONG)
    }

    /// Whether the delay has to be measured again before it is blamed on messages.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// A rotation without messages took this long.
    pub(super) fn note_quiet(&mut self, took: Duration) {
        let before = if self.is_stale { took } else { self.quiet[0] };
        self.quiet = [took, before];
        self.is_stale = false;
    }

    /// The token may have been held, so the rotation tells nothing.
    pub(super) fn note_held(&mut self) {
        self.is_stale = true;
    }

    /// The token has arrived.
    pub(super) fn note_visit(&mut self) {
        self.unconfirmed.rotate_right(1);
        let confirmed = std::mem::take(&mut self.unconfirmed[0]);
        self.sent.frames += confirmed.frames;
        self.sent.datagrams += confirmed.datagrams;
        self.repeats = self
            .repeats
            .saturating_add(std::mem::take(&mut self.is_repeating).into());
        if self.sent.datagrams > DATAGRAMS_MAX || self.losses > LOSSES_MAX {
            self.sent.frames /= 2;
            self.sent.datagrams /= 2;
            self.losses /= 2;
        }
    }

    /// A frame of so many datagrams is sent or retransmitted.
    pub(super) fn note_frame(&mut self, datagrams: usize) {
        self.unconfirmed[0].frames += 1;
        self.unconfirmed[0].datagrams += datagrams;
    }

    /// The token has returned after a visit with messages. Returns whether its loss shows that they
    /// overflow a queue.
    pub(super) fn note_return(&mut self, was_lost: bool) -> bool {
        let is_again = std::mem::replace(&mut self.was_token_lost, was_lost) && was_lost;
        is_again && self.delay().is_some()
    }

    /// A message is sent for the first time.
    pub(super) fn note_new(&mut self) {
        self.repeats = 0;
        self.is_repeating = false;
    }

    /// A message was lost, and the last ones delayed the token by `waited`. Returns whether that is a
    /// sign of congestion.
    pub(super) fn note_loss(&mut self, waited: Duration) -> bool {
        self.losses += 1;
        self.is_repeating = true;
        let frames = self.sent.frames + self.unconfirmed[2].frames;
        let overflows = waited >= QUEUED && self.losses * 2 > frames + 1;
        let is_hopeless = self.one_in() <= CONGESTED_ONE_IN || self.repeats >= REPEATS_MAX;
        self.delay().is_none() || overflows || is_hopeless
    }

    /// The number of datagrams for each lost one.
    fn one_in(&self) -> usize {
        (self.sent.datagrams + self.unconfirmed[2].datagrams + DATAGRAMS_ASSUMED)
            / (self.losses + 1)
    }

    /// The best number of datagrams in a frame.
    pub(super) fn frame_datagrams(&self) -> usize {
        self.one_in() * LOST_FRAMES_PERCENT / 100
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn long() -> LongPath {
        let mut path = LongPath::default();
        path.note_held();
        path.note_quiet(60 * MS);
        path
    }

    #[test]
    fn one_slow_rotation_does_not_make_a_path_long() {
        let mut path = LongPath::default();
        path.note_quiet(60 * MS);
        assert_eq!(path.delay(), None);
        assert!(path.note_loss(Duration::ZERO));
        path.note_quiet(61 * MS);
        assert_eq!(path.delay(), Some(60 * MS));
    }

    /// Plays visits with ten frames of ten datagrams. Returns the first one that shows congestion.
    fn play(path: &mut LongPath, lost: usize, waited: Duration, is_new: bool) -> Option<u32> {
        (0..100).find(|visit| {
            path.note_visit();
            let is_congested = *visit >= 2 && (0..lost).any(|_| path.note_loss(waited));
            (0..10).for_each(|_| path.note_frame(10));
            if is_new {
                path.note_new();
            }
            is_congested
        })
    }

    #[test]
    fn random_loss_shortens_frames() {
        let mut path = long();
        assert_eq!(play(&mut path, 4, 20 * MS, true), None);
        assert!((6..=9).contains(&path.frame_datagrams()), "{path:?}");
    }

    #[test]
    fn loss_of_most_frames_is_congestion_only_with_a_queue() {
        assert_eq!(play(&mut long(), 7, MS, true), None);
        assert_eq!(play(&mut long(), 7, 20 * MS, true), Some(2));
    }

    #[test]
    fn token_lost_twice_in_a_row_is_congestion() {
        let mut path = long();
        let signs = [true, false, true, true].map(|was_lost| path.note_return(was_lost));
        assert_eq!(signs, [false, false, false, true]);
    }

    #[test]
    fn endless_loss_is_congestion() {
        assert_eq!(play(&mut long(), 1, MS, false), Some(2 + REPEATS_MAX));
    }
}
