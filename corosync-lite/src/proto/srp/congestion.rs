//! Rate control: how much this node sends per token visit, adapted to the capacity of the network.
//!
//! The token follows the messages sent before it through the same queues, so its rotation time
//! shows how long they waited there. This node's share is the rotation time minus that of a
//! rotation in which it sends nothing. The share is kept short, so that messages never make the
//! token late. If queues are too short for that, messages get lost and are requested again; if even
//! the token is lost, the node sends little until it knows the capacity again.
//!
//! On a network with enough capacity the window is fully open, and nothing is held back. On a path
//! with a long delay, the share is as long as that delay, and losses are judged by [`LongPath`].
//!
//! Invariant: at least one message may be sent at one of two visits, unless earlier ones are still
//! waiting.
//!
//! A retransmit request halves the amount. Frames get shorter with it, down to two datagrams, so that a lost datagram
//! costs little. Corosync reassembles them like any other.
//!
//! On a slow ring, a missing message is requested at the second visit of the token instead of the fifth. A busy ring
//! retransmits its token after 25 ms plus twice the slowest recent rotation, at the latest after `token_retransmit`.

use std::time::{Duration, Instant};

use super::long_path::LongPath;
use crate::wire::NodeId;

/// Path properties reported by the transport before each visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Path {
    /// Payload of a datagram.
    pub datagram: usize,
    /// Number of datagrams needed to send one message to all others.
    pub copies: usize,
    /// Bytes of messages that the transport still holds back, counted once per copy.
    pub waiting: usize,
}

impl Default for Path {
    fn default() -> Self {
        Self {
            datagram: 1400,
            copies: 1,
            waiting: 0,
        }
    }
}

/// Target transmission time for the messages of one visit.
const SHARE: Duration = Duration::from_millis(25);
/// The same on a long path, at most.
const SHARE_MAX: Duration = Duration::from_millis(100);
/// A visit that took this many shares replaces all earlier measurements.
const ALARM_SHARES: u32 = 2;
/// The factor by which the window grows at each visit of a long path, up to what has been measured.
const LONG_GROWTH: usize = 8;
/// Initial window, in bytes per receiver.
const WINDOW_START: usize = 8 << 10;
/// Maximum window: more than flow control allows with frames of full length.
const WINDOW_MAX: usize = 2 << 20;
/// Limit for all copies together: what socket buffers accept at once.
const BURST_MAX: usize = 8 << 20;
/// Minimum window and frame length in datagrams per receiver. With fewer, a long message that was
/// fragmented before the network became slow would need more packets of one sender than Corosync
/// remembers.
const DATAGRAMS_MIN: usize = 2;
/// Frames per share, so that a lost datagram affects only a part of it.
const FRAMES_PER_SHARE: usize = 4;
/// For this long after a loss, the window also limits the frame length.
const LOSSY: Duration = Duration::from_secs(10);
/// A network that carries fewer bytes per share is slow.
const NARROW: usize = 64 << 10;
/// Minimum number of visits for which the measured rotation time without messages is valid.
const BASE_VISITS: u32 = 8;
/// Number of visits after which losses no longer concern messages sent before the window was
/// reduced.
const LOSS_VISITS: u32 = 6;
/// The slowest rotation is remembered for one to two of these spans.
const SPAN: Duration = Duration::from_secs(4);
/// Typical rotation time of an idle ring. A slow rotation counts as several of these.
const FAST_ROTATION: Duration = Duration::from_millis(2);

/// A token visit and the time until the next one.
#[derive(Clone, Copy, Debug)]
struct Visit {
    at: Instant,
    /// Bytes sent per receiver.
    bytes: usize,
    /// Whether there was more to send.
    is_full: bool,
    /// Whether the token was held because the ring is idle.
    is_kept: bool,
    /// Whether the token was held after messages had left, so that its rotation does not show how long
    /// they took.
    is_drawn_out: bool,
    /// Number of token retransmissions, and the time of the last one.
    resent: u32,
    resent_at: Option<Instant>,
}

/// A reduction of the window after a slow visit, made before the delay of the path was known.
#[derive(Clone, Copy, Debug)]
struct Reduction {
    visit: Visit,
    took: Duration,
    /// The window before it was reduced.
    window: usize,
}

/// The congestion control of a node.
#[derive(Debug)]
pub(super) struct Congestion {
    path: Path,
    long: LongPath,
    tentative: Option<Reduction>,
    /// Bytes per receiver that may be sent at a visit.
    window: usize,
    /// The window is doubled up to this limit, and then grows slowly.
    ceiling: usize,
    /// Bytes left at this visit.
    room: usize,
    visit: Option<Visit>,
    /// Duration of the last rotation in which this node sent nothing, and the number of visits
    /// since.
    base_rotation: Duration,
    base_age: u32,
    /// Number of visits for which that duration is valid. Differs between nodes, as nodes that
    /// pause at the same time learn nothing.
    base_visits: u32,
    /// How long the messages of the last measured visit delayed the token.
    waited: Duration,
    /// Nanoseconds per KiB at the last visits. The lowest counts, as other nodes may have sent at
    /// the same time.
    costs: [u64; 4],
    /// Bytes per receiver whose transmission takes as long as this node's share.
    fits: usize,
    /// Time of the last loss.
    lost_at: Option<Instant>,
    /// When the network was last found to be slow.
    narrow_at: Option<Instant>,
    /// Recent maximum of bytes sent at a visit.
    peak_bytes: usize,
    /// Duration of the last rotation.
    took: Duration,
    /// Duration of the slowest rotation, in the current and the previous span.
    slowest: [Duration; 2],
    span_since: Option<Instant>,
    /// Number of visits for which losses are ignored.
    ignore_loss_visits: u32,
}

impl Congestion {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            path: Path::default(),
            long: LongPath::default(),
            tentative: None,
            window: WINDOW_START,
            ceiling: WINDOW_MAX,
            room: 0,
            visit: None,
            base_rotation: Duration::ZERO,
            base_age: 0,
            base_visits: BASE_VISITS + node.0 % BASE_VISITS,
            waited: Duration::ZERO,
            costs: [u64::MAX; 4],
            fits: WINDOW_MAX,
            lost_at: None,
            narrow_at: None,
            peak_bytes: 0,
            took: Duration::ZERO,
            slowest: [Duration::ZERO; 2],
            span_since: None,
            ignore_loss_visits: 0,
        }
    }

    pub(super) fn set_path(&mut self, path: Path) {
        self.path = path;
    }

    fn window_min(&self) -> usize {
        DATAGRAMS_MIN * self.path.datagram
    }

    fn window_max(&self) -> usize {
        WINDOW_MAX.min(BURST_MAX / self.path.copies.max(1))
    }

    /// Whether the network carries everything that flow control allows.
    fn is_open(&self) -> bool {
        self.window >= WINDOW_MAX
    }

    /// Bytes per receiver that may be sent until the next visit; `None` for no limit.
    pub(super) fn quota(&self) -> Option<usize> {
        (!self.is_open()).then_some(self.window)
    }

    /// The best frame length, in whole datagrams including `overhead`.
    pub(super) fn frame_len(&self, overhead: usize) -> usize {
        let datagram = self.path.datagram.max(1);
        let frames = if self.is_recent(self.lost_at) {
            FRAMES_PER_SHARE
        } else {
            1
        };
        let mut most = (self.fits / FRAMES_PER_SHARE).min(self.window / frames);
        if self.has_long_path() {
            most = most.min(self.long.frame_datagrams() * datagram);
        }
        let datagrams = (most / datagram).max(DATAGRAMS_MIN);
        (datagrams * datagram).saturating_sub(overhead)
    }

    pub(super) fn has_long_path(&self) -> bool {
        self.long.delay().is_some()
    }

    /// Target transmission time for the messages of one visit.
    fn share(&self) -> Duration {
        let delay = self.long.delay().unwrap_or_default();
        delay.clamp(SHARE, SHARE_MAX)
    }

    fn is_recent(&self, at: Option<Instant>) -> bool {
        let since = at.zip(self.visit);
        since.is_some_and(|(at, visit)| visit.at.saturating_duration_since(at) < LOSSY)
    }

    /// Whether the network was slow or lost messages in the last seconds. Then the token has to
    /// circulate, as its rotations without messages have to be measured.
    pub(super) fn is_narrow(&self) -> bool {
        self.is_recent(self.narrow_at) || self.is_recent(self.lost_at)
    }

    /// The token has arrived; `others_sent` is whether other nodes have sent since the last visit.
    pub(super) fn begin_visit(&mut self, now: Instant, others_sent: bool) {
        let waiting = self.path.waiting.min(self.window);
        let visit = Visit {
            at: now,
            bytes: waiting,
            is_full: waiting > 0,
            is_kept: false,
            is_drawn_out: false,
            resent: 0,
            resent_at: None,
        };
        self.ignore_loss_visits = self.ignore_loss_visits.saturating_sub(1);
        let mut must_pause = false;
        if let Some(last) = self.visit.replace(visit) {
            self.took = now.saturating_duration_since(last.at);
            self.peak_bytes = last.bytes.max(self.peak_bytes / 8 * 7);
            self.note_rotation(now, &last);
            self.long.note_visit();
            let has_sent = last.bytes >= self.path.datagram && !last.is_kept;
            if has_sent && self.long.note_return(last.resent > 0) {
                self.close_to(self.window.min(last.bytes) / 2);
                self.ceiling = self.window;
            }
            // On a long path, the wait for a lost token would look like a long queue.
            let resent_max = u32::from(!self.has_long_path());
            if last.is_kept || last.is_drawn_out {
                self.long.note_held();
            } else if last.resent <= resent_max {
                must_pause = self.learn(&last, others_sent);
            }
        }
        // Messages that were held back go first.
        self.room = if waiting > 0 || must_pause {
            0
        } else {
            self.window
        };
    }

    fn slowest(&self) -> Duration {
        self.slowest[0].max(self.slowest[1])
    }

    fn note_rotation(&mut self, now: Instant, last: &Visit) {
        // This soon after a retransmission, the token is the second copy, and the first was lost.
        let is_second = last
            .resent_at
            .is_some_and(|at| now.saturating_duration_since(at) <= self.slowest());
        if last.is_kept || is_second {
            return;
        }
        let since = *self.span_since.get_or_insert(now);
        if now.saturating_duration_since(since) > SPAN {
            self.span_since = Some(now);
            self.slowest = [Duration::ZERO, self.slowest[0]];
        }
        // On a long path, tokens are lost elsewhere, too, and each wait would lengthen the next.
        let delay = self.long.delay().filter(|_| last.resent > 0);
        let most = delay.map_or(self.took, |delay| self.slowest().max(delay) * 5 / 4);
        self.slowest[0] = self.slowest[0].max(self.took.min(most));
    }

    /// Evaluates the time since the last visit. Returns whether this node must send nothing at this
    /// visit, to find out whether its own messages cause the delay.
    fn learn(&mut self, last: &Visit, others_sent: bool) -> bool {
        if last.bytes < self.path.datagram {
            self.base_rotation = self.took;
            self.base_age = 0;
            if !others_sent {
                self.learn_delay();
            }
            return false;
        }
        let (visit, took, window) = (*last, self.took, self.window);
        let must_pause = self.adapt(last, took);
        let is_tentative =
            self.long.is_stale() && self.tentative.is_none() && took > self.base_rotation + SHARE;
        if is_tentative {
            self.tentative = Some(Reduction {
                visit,
                took,
                window,
            });
        }
        must_pause || is_tentative
    }

    /// No node has sent in the last rotation. If it was slow all the same, the messages before it were
    /// not the cause.
    fn learn_delay(&mut self) {
        let was_long = self.has_long_path();
        self.long.note_quiet(self.took);
        if self.has_long_path() && !(was_long && self.is_recent(self.lost_at)) {
            // Earlier losses were misjudged, or are over.
            self.ceiling = WINDOW_MAX;
            self.lost_at = None;
        }
        if let Some(tentative) = self.tentative.take().filter(|_| self.has_long_path()) {
            self.window = tentative.window;
            self.narrow_at = None;
            self.adapt(&tentative.visit, tentative.took);
        }
    }

    /// Adapts the window to the time that the messages of a visit took. Returns as [`Congestion::learn`].
    fn adapt(&mut self, last: &Visit, took: Duration) -> bool {
        self.base_age += 1;
        let own = took.saturating_sub(self.base_rotation);
        self.waited = own;
        let kib = u64::try_from(last.bytes).unwrap_or(u64::MAX).div_ceil(1024);
        let cost = nanos(own) / kib;
        if own > self.share() * ALARM_SHARES {
            self.costs = [cost; 4];
        }
        self.costs.rotate_right(1);
        self.costs[0] = cost;
        let cheapest = self.costs.iter().min().copied().unwrap_or(0).max(1);
        let fits = usize::try_from(nanos(self.share()) / cheapest).unwrap_or(WINDOW_MAX);
        let fits = fits.saturating_mul(1024).max(self.window_min());
        self.fits = fits;
        if fits < NARROW {
            self.narrow_at = Some(last.at);
        }
        let is_too_much = fits < self.window || (fits == self.window && last.is_full);
        if is_too_much && self.base_age > self.base_visits && self.path.waiting == 0 {
            return true;
        }
        if fits < self.window {
            self.window = fits;
        } else if last.is_full {
            self.grow(fits);
        }
        false
    }

    fn grow(&mut self, fits: usize) {
        let wider = if self.window < self.ceiling {
            let factor = if self.has_long_path() { LONG_GROWTH } else { 2 };
            (self.window * factor).min(self.ceiling)
        } else {
            self.window + (self.window / 8).max(self.path.datagram)
        };
        self.window = wider.min(fits).min(self.window_max());
    }

    /// Whether messages are leaving at this visit.
    pub(super) fn is_sending(&self) -> bool {
        self.visit.is_some_and(|visit| visit.bytes > 0)
    }

    /// The token has been held since the visit began, and leaves now.
    pub(super) fn draw_out_visit(&mut self, now: Instant) {
        if let Some(visit) = self.visit.as_mut().filter(|visit| visit.bytes > 0) {
            visit.at = now;
            visit.is_drawn_out = true;
        }
    }

    /// Whether a message of this length may be sent now; if so, counts it as sent.
    pub(super) fn take(&mut self, len: usize) -> bool {
        let Some(visit) = &mut self.visit else {
            return true;
        };
        let is_first = self.room > 0 && visit.bytes == 0;
        if len > self.room && !is_first {
            visit.is_full = true;
            return false;
        }
        visit.bytes += len;
        self.long
            .note_frame(len.div_ceil(self.path.datagram.max(1)));
        self.room = self.room.saturating_sub(len);
        true
    }

    /// A new ring is being formed, so the next visit cannot be compared with the last one.
    pub(super) fn end_ring(&mut self) {
        self.visit = None;
    }

    /// The token is being held because the ring is idle.
    pub(super) fn token_kept(&mut self) {
        if let Some(visit) = &mut self.visit {
            visit.is_kept = true;
        }
    }

    /// A message is sent for the first time.
    pub(super) fn note_new(&mut self) {
        self.long.note_new();
    }

    /// Another node requests a message that this node has sent.
    pub(super) fn message_lost(&mut self) {
        if self.long.note_loss(self.waited) && self.ignore_loss_visits == 0 {
            self.close_to(self.window.min(self.peak_bytes) / 2);
            self.ceiling = self.window;
        }
    }

    /// The token did not return and is retransmitted.
    pub(super) fn token_lost(&mut self, now: Instant) {
        let Some(visit) = &mut self.visit else {
            return;
        };
        visit.resent += 1;
        visit.resent_at = Some(now);
        let bytes = visit.bytes;
        // At first it may just be late.
        if visit.resent > 2 && bytes >= self.path.datagram {
            self.ceiling = (bytes / 2).max(self.window_min());
            self.close_to(0);
        }
    }

    fn close_to(&mut self, window: usize) {
        self.window = window.max(self.window_min()).min(self.window);
        self.ignore_loss_visits = LOSS_VISITS;
        self.lost_at = self.visit.map(|visit| visit.at);
    }

    /// How many idle rotations would have fitted into the last one.
    pub(super) fn rotations(&self) -> u32 {
        let rotations = self.took.as_nanos() / FAST_ROTATION.as_nanos();
        u32::try_from(rotations).unwrap_or(u32::MAX).max(1)
    }

    /// When to retransmit the token of a busy ring.
    pub(super) fn resend_timeout(&self) -> Duration {
        self.share() + self.slowest() * 2
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends as much as is allowed, on a network that carries `rate` bytes per millisecond. Returns the
    /// bytes of the last visit that had any.
    fn saturate(congestion: &mut Congestion, now: &mut Instant, rate: u64) -> u64 {
        let mut last = 0;
        for _ in 0..100 {
            congestion.begin_visit(*now, false);
            let sent = (0..).take_while(|_| congestion.take(1400)).count() as u64 * 1400;
            *now += Duration::from_micros(300 + sent * 1000 / rate);
            last = if sent > 0 { sent } else { last };
        }
        last
    }

    #[test]
    fn window_follows_the_capacity_of_the_network() {
        let (mut congestion, mut now) = (Congestion::new(NodeId(1)), crate::clock::now());
        saturate(&mut congestion, &mut now, 1_000_000);
        assert!(congestion.quota().is_none() && !congestion.is_narrow());
        // 8 Mbit/s carry 25 kB in a share.
        let sent = saturate(&mut congestion, &mut now, 1000);
        assert!((20_000..30_000).contains(&sent), "{sent}");
        assert!(congestion.is_narrow());
    }

    #[test]
    fn losses_of_one_burst_halve_the_window_once() {
        let (mut congestion, mut now) = (Congestion::new(NodeId(1)), crate::clock::now());
        saturate(&mut congestion, &mut now, 1_000_000);
        congestion.message_lost();
        let window = congestion.quota().unwrap();
        assert!(
            (WINDOW_MAX / 3..=WINDOW_MAX / 2).contains(&window),
            "{window}"
        );
        congestion.message_lost();
        assert_eq!(congestion.quota(), Some(window));
    }
}
