//! One link to one host: pings, latency, up and down.
//!
//! A link comes up after a number of pongs. It goes down when pongs stop, or at once when the
//! kernel cannot send on it. If the network reports the peer as unreachable (by ICMP, which anyone
//! can forge), quick pings decide. Each ping contains a timestamp that is accepted only once, so a
//! replayed pong has no effect.
//!
//! Limit: [`MAX_OUTSTANDING`] pings are remembered.
//!
//! A link that has been flapping needs up to four times as many pongs. The last link to a node gets ten times the
//! timeout if it is lossy, since the ring copes better with the loss than without the node. The quick pings decide
//! within 0.2 s.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::Discard;
use super::loss::Loss;
use super::pmtud::Pmtud;
use super::standing::{PingTime, Standing};
use super::stats::{Latencies, Traffic};

const MAX_OUTSTANDING: usize = 16;
/// Ping interval for a link that answers but is not up yet, or whose pong is late.
const FAST_PING_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum ping interval for a host that the ring waits for, and for a link that is down. The usual
/// interval grows with the number of nodes. The timeouts in `node/liveness.rs` build on the first.
const WATCH_INTERVAL: Duration = Duration::from_millis(300);
const DOWN_INTERVAL: Duration = Duration::from_secs(1);
/// A host is silent only after this many pings, so that a pause of this node does not count.
const SILENT_PINGS: u32 = 4;
/// Ping interval from then on, so that heavy loss does not pass for silence.
const SILENT_INTERVAL: Duration = Duration::from_millis(70);
/// How long after the last ping this node answers the peer's ping with its own.
const PING_BACK_AFTER: Duration = Duration::from_millis(50);
/// How late a pong may be, beyond the usual latency, before the next ping is sent early.
const LATE: Duration = Duration::from_millis(50);
/// A link that goes down sooner than this after coming up needs twice as many pongs next time, and
/// at most four times as many: with fast pings, that takes no longer than peers need for their few.
const STABLE_AFTER: Duration = Duration::from_secs(30);
const MAX_FLAPS: u32 = 2;
/// A link that is lossy or coming up has this many times the timeout, if no other can take over.
const PATIENCE: u32 = 10;
/// Ping interval for a suspect link, and how many such pings must go unanswered.
const DOUBT_PING_INTERVAL: Duration = Duration::from_millis(50);
const DOUBT_PINGS: u32 = 4;
const MIN_PROBE_WAIT: Duration = Duration::from_millis(200);

/// Settings of a link, shared by all hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkConfig {
    /// Time between pings.
    pub ping_interval: Duration,
    /// The link goes down after this time, plus some latency, without a pong.
    pub ping_timeout: Duration,
    /// The link comes up after one more pong than this.
    pub pong_count: u32,
    /// Maximum number of pongs in the latency average.
    pub ping_precision: u32,
    /// In passive mode, the usable link with the highest priority carries the data.
    pub priority: u8,
}

/// Why a link went down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkDownReason {
    /// No pong arrived in time.
    NoPong,
    /// The kernel could not send on the link.
    SendFailed,
    /// The host was removed from the configuration.
    Removed,
}

/// One link to one host.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) standing: Standing,
    pub(super) config: LinkConfig,
    pub(super) pmtud: Pmtud,
    pub(super) traffic: Traffic,
    pub(super) latencies: Latencies,
    pub(super) loss: Loss,
    /// When the latest ping was sent that has been answered.
    answered: Option<Instant>,
    /// Whether the link was lossy when the caller last asked.
    pub(super) was_lossy: bool,
    /// No other link to the host is usable.
    pub(super) is_last: bool,
    up_since: Option<Instant>,
    /// Pongs since the link last went down.
    pongs: u32,
    /// How often the link went down soon after coming up, at most [`MAX_FLAPS`].
    flaps: u32,
    ups: u64,
    downs: u64,
    latency: Option<Duration>,
    samples: u32,
    /// When the first pong arrived since the link was last down. Pings from before then may have waited
    /// for ARP, or for the peer to start.
    open_since: Option<Instant>,
    last_pong: Option<Instant>,
    /// Time of the last pong, even if the link went down since, or of the link's creation.
    heard: Instant,
    last_ping: Option<Instant>,
    /// Number of pings since the last pong.
    unanswered: u32,
    /// When the first of them was sent.
    unanswered_since: Option<Instant>,
    /// The ring waits for the host.
    is_watched: bool,
    /// If the host is expected to watch this node: when its last ping arrived.
    peer_pinged: Option<Instant>,
    /// The peer has sent a ping since our last one, so it is alive.
    is_pinged: bool,
    /// The link goes down at this time unless a pong arrives.
    doubted_until: Option<Instant>,
    /// When the peer's host first reported that no process is listening, since its last pong.
    pub(super) refused_at: Option<Instant>,
    /// This host has failed to send on the link since the last pong.
    pub(super) is_blocked: bool,
    /// The next ping is due soon, as a link to this host is in doubt.
    is_hurried: bool,
    /// Pings of all links are aligned to whole intervals after this time.
    grid: Instant,
    outstanding: VecDeque<(PingTime, Instant)>,
}

impl Link {
    pub(super) fn new(config: LinkConfig, pmtud: Pmtud, grid: Instant, now: Instant) -> Self {
        Self {
            standing: Standing::default(),
            config,
            pmtud,
            traffic: Traffic::default(),
            latencies: Latencies::default(),
            loss: Loss::default(),
            answered: None,
            was_lossy: false,
            is_last: false,
            up_since: None,
            pongs: 0,
            flaps: 0,
            ups: 0,
            downs: 0,
            latency: None,
            samples: 0,
            open_since: None,
            last_pong: None,
            heard: now,
            last_ping: None,
            unanswered: 0,
            unanswered_since: None,
            is_watched: false,
            peer_pinged: None,
            is_pinged: false,
            doubted_until: None,
            refused_at: None,
            is_blocked: false,
            is_hurried: false,
            grid,
            outstanding: VecDeque::new(),
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.up_since.is_some()
    }

    pub(super) fn up_since(&self) -> Option<Instant> {
        self.up_since
    }

    /// When the latest ping was sent that has been answered.
    pub(super) fn answered(&self) -> Option<Instant> {
        self.answered
    }

    /// Whether the next pong brings the link up. The other end may be up already.
    pub(super) fn is_almost_up(&self) -> bool {
        !self.is_up() && self.pongs > 0 && self.pongs + 1 >= self.pongs_needed()
    }

    pub(super) fn is_refused(&self) -> bool {
        self.refused_at.is_some()
    }

    /// Whether the link can carry data.
    pub(super) fn is_usable(&self) -> bool {
        self.is_up() && self.pmtud.is_valid()
    }

    /// Average round-trip time, or a first estimate.
    pub(super) fn latency(&self) -> Option<Duration> {
        self.latency
    }

    /// Average round-trip time of the pings that found the path open.
    pub(super) fn measured_latency(&self) -> Option<Duration> {
        self.latency.filter(|_| self.samples > 0)
    }

    /// Whether the link is down and has been silent for the time that takes a link down.
    pub(super) fn is_silent(&self, now: Instant) -> bool {
        !self.is_up() && now.saturating_duration_since(self.heard) >= self.timeout()
    }

    /// Starts or ends to ping the host often, because the ring waits for it.
    pub(super) fn watch(&mut self, is_awaited: bool) {
        if is_awaited && !self.is_watched {
            // Earlier pings were too few to rely on.
            self.unanswered = self.unanswered.min(1);
        }
        self.is_watched = is_awaited;
    }

    /// Starts or ends to expect the pings of a host that watches this node. When one is missing, the
    /// host is pinged.
    pub(super) fn expect_pings(&mut self, now: Instant, is_expected: bool) {
        self.peer_pinged = is_expected.then(|| self.peer_pinged.unwrap_or(now));
    }

    /// Watches a new link as closely as another one to its host.
    pub(super) fn watch_like(&mut self, now: Instant, other: &Self) {
        self.watch(other.is_watched);
        self.expect_pings(now, other.expects_pings());
    }

    pub(super) fn expects_pings(&self) -> bool {
        self.peer_pinged.is_some()
    }

    /// When the first ping was sent that has no answer.
    pub(super) fn unanswered_since(&self) -> Option<Instant> {
        self.unanswered_since
    }

    /// The same, but only if the host is watched and has missed several pings.
    pub(super) fn silent_since(&self) -> Option<Instant> {
        let is_known = self.is_watched && self.unanswered >= SILENT_PINGS;
        self.unanswered_since.filter(|_| is_known)
    }

    /// Number of times the link came up.
    pub(super) fn ups(&self) -> u64 {
        self.ups
    }

    /// Number of times the link went down.
    pub(super) fn downs(&self) -> u64 {
        self.downs
    }

    /// Timeout for the reply to a path MTU probe.
    pub(super) fn probe_wait(&self) -> Duration {
        MIN_PROBE_WAIT.max(self.latency.unwrap_or_default() * 4)
    }

    fn timeout(&self) -> Duration {
        self.config.ping_timeout + self.latency.unwrap_or_default() * 2
    }

    fn ping_interval(&self) -> Duration {
        let most = match self.is_watched {
            true => WATCH_INTERVAL,
            false if self.is_up() => return self.config.ping_interval,
            false => DOWN_INTERVAL,
        };
        self.config.ping_interval.min(most)
    }

    fn pongs_needed(&self) -> u32 {
        self.config.pong_count.saturating_add(1) << self.flaps
    }

    /// When the next ping is due; `None` for the first ping, which is due at once.
    fn next_ping(&self) -> Option<Instant> {
        let last = self.last_ping?;
        if self.doubted_until.is_some() || self.is_hurried {
            return Some(last + DOUBT_PING_INTERVAL);
        }
        let interval = self.ping_interval();
        if self.silent_since().is_some() {
            return Some(last + interval.min(SILENT_INTERVAL));
        }
        let usual = self.aligned(last + interval, interval);
        let missed = self
            .peer_pinged
            .map(|at| at.max(last) + WATCH_INTERVAL + LATE);
        let usual = missed.map_or(usual, |missed| missed.min(usual));
        let fast = last + interval.min(FAST_PING_INTERVAL);
        Some(match self.last_pong {
            Some(pong) if self.is_up() => {
                let late = pong + interval + self.latency.unwrap_or_default() * 2 + LATE;
                usual.min(fast.max(late))
            }
            Some(_) => fast,
            None if self.is_pinged => last + PING_BACK_AFTER,
            None if self.is_watched => fast,
            None => usual,
        })
    }

    /// The latest aligned time not after `at`, so that a node wakes up once for all its links.
    fn aligned(&self, at: Instant, interval: Duration) -> Instant {
        let since = at.saturating_duration_since(self.grid).as_nanos();
        let beyond = since % interval.as_nanos().max(1);
        at - Duration::from_nanos(u64::try_from(beyond).unwrap_or(0))
    }

    /// When the link goes down for lack of pongs, or forgets those that it has towards coming up.
    fn down_at(&self) -> Option<Instant> {
        // A few lost pings in a row would cut the host off, although the ring can cope with the loss.
        let is_patient = self.is_last && (self.loss.percent().is_some() || !self.is_up());
        let silent = self.last_pong? + self.timeout() * if is_patient { PATIENCE } else { 1 };
        Some(self.doubted_until.map_or(silent, |at| at.min(silent)))
    }

    pub(super) fn deadline(&self, now: Instant) -> Instant {
        let deadlines = [self.down_at(), self.pmtud.deadline()];
        let first = deadlines.into_iter().flatten().min();
        let ping = self.next_ping().unwrap_or(now);
        first.map_or(ping, |first| first.min(ping))
    }

    /// Whether a ping is due.
    pub(super) fn ping_due(&self, now: Instant) -> bool {
        self.next_ping().is_none_or(|next| next <= now)
    }

    /// The peer has sent a ping. Returns `true` if this brings forward our next one: a link should
    /// come up on both ends at the same time, as data sent earlier is lost at the other end.
    pub(super) fn handle_ping(&mut self, now: Instant) -> bool {
        if let Some(until) = &mut self.doubted_until {
            // It may have restarted, so the answer to a new ping counts.
            let wait = DOUBT_PING_INTERVAL * 2 + self.latency.unwrap_or_default() * 2;
            *until = (*until).max(now + wait);
        }
        self.peer_pinged = self.peer_pinged.map(|_| now);
        let is_first = !self.is_pinged && self.last_pong.is_none();
        self.is_pinged |= is_first;
        is_first
    }

    /// The peer has restarted, so the link's earlier failures no longer count.
    pub(super) fn reset_flaps(&mut self) {
        self.flaps = 0;
        self.loss = Loss::default();
        self.answered = None;
    }

    /// Records that a ping with this timestamp was sent.
    pub(super) fn pinged(&mut self, now: Instant, time: PingTime, timed: bool) {
        if timed {
            self.last_ping = Some(now);
            self.unanswered = self.unanswered.saturating_add(1);
            self.unanswered_since.get_or_insert(now);
            self.is_pinged = false;
            self.is_hurried = false;
        }
        if self.outstanding.len() == MAX_OUTSTANDING {
            self.outstanding.pop_front();
        }
        self.outstanding.push_back((time, now));
    }

    /// Returns `Ok(true)` if the link came up.
    pub(super) fn handle_pong(&mut self, now: Instant, time: PingTime) -> Result<bool, Discard> {
        let index = self
            .outstanding
            .iter()
            .position(|(outstanding, _)| *outstanding == time)
            .ok_or(Discard::Unasked)?;
        let Some((_, sent)) = self.outstanding.remove(index) else {
            return Err(Discard::Unasked);
        };
        let latency = now.saturating_duration_since(sent);
        if latency > self.config.ping_timeout {
            return Err(Discard::Late);
        }
        match self.open_since {
            Some(since) if sent >= since => self.measure(latency),
            // The first measurement replaces this estimate.
            _ if self.samples == 0 => self.latency = Some(latency),
            _ => {}
        }
        self.open_since.get_or_insert(now);
        self.count_missed(sent);
        self.standing.note_pong();
        self.last_pong = Some(now);
        self.heard = now;
        self.unanswered = 0;
        self.unanswered_since = None;
        self.is_blocked = false;
        self.doubted_until = None;
        if self.is_up() {
            return Ok(false);
        }
        self.pongs = self.pongs.saturating_add(1);
        if self.pongs < self.pongs_needed() {
            return Ok(false);
        }
        self.up_since = Some(now);
        self.ups += 1;
        self.pmtud.link_up(now);
        Ok(true)
    }

    /// Resets the counters.
    pub(super) fn clear_stats(&mut self) {
        self.traffic = Traffic::default();
        self.latencies = Latencies::default();
        (self.ups, self.downs) = (0, 0);
    }

    /// The ping of this time was answered, so those before it are lost.
    fn count_missed(&mut self, sent: Instant) {
        if let Some(before) = self.answered.filter(|before| *before < sent) {
            let pings = self.outstanding.iter();
            let missed = pings.filter(|(_, at)| before < *at && *at < sent);
            self.loss.note_pong(missed.count());
        }
        self.answered = self.answered.max(Some(sent));
    }

    fn measure(&mut self, latency: Duration) {
        self.latencies.note(latency);
        let precision = self.config.ping_precision.max(1);
        self.samples = self.samples.saturating_add(1).min(precision);
        let average = self.latency.unwrap_or_default();
        self.latency = Some((average * (self.samples - 1) + latency) / self.samples);
    }

    /// Extends deadlines by a time in which this node did not process pongs.
    pub(super) fn extend_deadline(&mut self, time: Duration) {
        for at in [&mut self.last_pong, &mut self.doubted_until] {
            *at = at.map(|at| at + time);
        }
    }

    /// Marks the link as suspect: it goes down soon unless a pong arrives.
    pub(super) fn suspect(&mut self, now: Instant) {
        if self.is_up() && self.doubted_until.is_none() {
            let wait = DOUBT_PING_INTERVAL * DOUBT_PINGS + self.latency.unwrap_or_default() * 2;
            self.doubted_until = Some(now + wait);
        }
    }

    /// The peer's host reports that no process is listening.
    pub(super) fn refuse(&mut self, now: Instant) {
        self.refused_at.get_or_insert(now);
        self.suspect(now);
    }

    /// Sends the next ping soon: the link may have the same fault as another one.
    pub(super) fn hurry(&mut self) {
        self.is_hurried = self.is_up() && !self.is_refused();
    }

    /// Returns `true` if the link went down.
    pub(super) fn handle_timeout(&mut self, now: Instant) -> bool {
        self.down_at().is_some_and(|at| at <= now) && self.take_down(now)
    }

    /// Resets the link's state. Returns `true` if it was up.
    pub(super) fn take_down(&mut self, now: Instant) -> bool {
        let up_since = self.up_since.take();
        if let Some(since) = up_since {
            self.downs += 1;
            let stable = now.saturating_duration_since(since) >= STABLE_AFTER;
            self.flaps = if stable {
                0
            } else {
                (self.flaps + 1).min(MAX_FLAPS)
            };
        }
        self.pongs = 0;
        self.last_pong = None;
        self.doubted_until = None;
        self.latency = None;
        self.samples = 0;
        self.open_since = None;
        self.outstanding.clear();
        self.pmtud.link_down();
        up_since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::knet::tests::{MS, base, net::link_config};

    fn link() -> Link {
        let pmtud = Pmtud::new(576, 30_000 * MS, None);
        Link::new(link_config(), pmtud, base(), base())
    }

    /// Sends each ping when due for `time`, and answers it after `latency`, if given.
    fn run(link: &mut Link, now: &mut Instant, time: Duration, latency: Option<Duration>) {
        let until = *now + time;
        let mut number = u64::try_from(now.duration_since(base()).as_nanos()).unwrap();
        loop {
            let due = link.next_ping().unwrap_or(*now).max(*now);
            let down = link.down_at().filter(|at| *at < due && *at <= until);
            if let Some(at) = down {
                *now = at;
                link.handle_timeout(at);
                continue;
            }
            if due > until {
                *now = until;
                return;
            }
            *now = due;
            let mut time = [0; 16];
            time[..8].copy_from_slice(&number.to_le_bytes());
            number += 1;
            link.pinged(due, time, true);
            if let Some(latency) = latency {
                link.handle_pong(due + latency, time).unwrap();
            }
        }
    }

    /// A link whose pings were answered for `time`, and the time after that.
    fn answered(time: Duration, latency: Duration) -> (Link, Instant) {
        let (mut link, mut now) = (link(), base());
        run(&mut link, &mut now, time, Some(latency));
        (link, now)
    }

    #[test]
    fn link_needs_one_pong_above_count() {
        let (mut link, mut now) = (link(), base());
        for (number, up) in [(1, false), (2, false), (3, true)] {
            assert!(link.ping_due(now) || number > 1);
            link.pinged(now, [number; 16], true);
            assert_eq!(link.handle_pong(now + MS, [number; 16]), Ok(up));
            now = link.next_ping().unwrap();
        }
        assert!(link.is_usable());
        assert_eq!(link.latency(), Some(MS));
    }

    #[test]
    fn pong_counts_once_and_in_time() {
        let (mut link, now) = (link(), base());
        link.pinged(now, [1; 16], true);
        assert_eq!(link.handle_pong(now, [2; 16]), Err(Discard::Unasked));
        assert_eq!(link.handle_pong(now, [1; 16]), Ok(false));
        assert_eq!(link.handle_pong(now, [1; 16]), Err(Discard::Unasked));
        link.pinged(now, [3; 16], true);
        assert_eq!(
            link.handle_pong(now + 1501 * MS, [3; 16]),
            Err(Discard::Late)
        );
    }

    #[test]
    fn silent_link_goes_down_within_timeout() {
        let (mut link, mut now) = answered(60_000 * MS, 10 * MS);
        assert!(link.is_up());
        let left = link.last_pong.unwrap() + 1519 * MS - now;
        run(&mut link, &mut now, left, None);
        assert!(link.is_up());
        run(&mut link, &mut now, 2 * MS, None);
        assert!(!link.is_up());
    }

    #[test]
    fn suspect_link_needs_pongs() {
        let (mut link, mut now) = answered(5000 * MS, MS);
        // Repeatedly, like a flood of forged reports.
        let mut pings = 0;
        let end = now + 10_000 * MS;
        while now < end {
            link.suspect(now);
            let before = link.last_ping;
            run(&mut link, &mut now, MS, Some(MS));
            pings += u32::from(link.last_ping != before);
            assert!(link.is_up());
        }
        assert!(pings <= 220, "{pings}");
        run(&mut link, &mut now, 100 * MS, Some(MS));
        assert_eq!(link.doubted_until, None);
        link.suspect(now);
        run(&mut link, &mut now, 190 * MS, None);
        assert!(link.is_up());
        run(&mut link, &mut now, 20 * MS, None);
        assert!(!link.is_up());
        // A link that is down cannot become suspect.
        link.suspect(now);
        assert_eq!(link.doubted_until, None);
    }

    #[test]
    fn late_pong_makes_pings_faster() {
        let (mut link, _) = answered(5000 * MS, MS);
        let last = link.last_ping.unwrap();
        link.pinged(last + 750 * MS, [9; 16], true);
        assert_eq!(link.next_ping(), Some(last + 950 * MS));
    }

    #[test]
    fn remote_ping_triggers_own_ping() {
        let (mut link, now) = (link(), base());
        link.pinged(now, [1; 16], true);
        assert_eq!(link.next_ping(), Some(now + 750 * MS));
        assert!(link.handle_ping(now));
        assert_eq!(link.next_ping(), Some(now + 50 * MS));
        assert!(!link.handle_ping(now));
        // One ping for each: a peer that pings but does not hear us is not pinged more often.
        link.pinged(now + 200 * MS, [2; 16], true);
        assert_eq!(link.next_ping(), Some(now + 750 * MS));
    }

    #[test]
    fn flapping_link_needs_more_pongs() {
        let (mut link, mut now) = (link(), base());
        let mut times = Vec::new();
        for _ in 0..5 {
            let start = now;
            while !link.is_up() {
                run(&mut link, &mut now, 100 * MS, Some(MS));
            }
            times.push(now.duration_since(start));
            link.take_down(now);
        }
        assert!(times[3] > times[1], "{times:?}");
        assert!(times[4] < 8000 * MS, "{times:?}");
        assert!(times[1] > times[0], "{times:?}");
        while !link.is_up() {
            run(&mut link, &mut now, 100 * MS, Some(MS));
        }
        run(&mut link, &mut now, 40_000 * MS, Some(MS));
        link.take_down(now);
        assert_eq!(link.pongs_needed(), 3);
    }

    #[test]
    fn pings_that_waited_for_arp_are_not_measured() {
        let (mut link, start) = (link(), base());
        for number in 0..3 {
            link.pinged(start + 500 * MS * number.into(), [number; 16], true);
        }
        let mut now = start + 1400 * MS;
        for number in 0..3 {
            link.handle_pong(now, [number; 16]).unwrap();
        }
        assert!(link.is_up());
        assert_eq!(link.measured_latency(), None);
        run(&mut link, &mut now, 2000 * MS, Some(MS / 5));
        assert_eq!(link.measured_latency(), Some(MS / 5));
        assert_eq!(link.latencies.longest, Some(MS / 5));
    }

    #[test]
    fn average_follows_latency() {
        let mut link = link();
        link.config.ping_precision = 4;
        for _ in 0..100 {
            link.measure(10 * MS);
        }
        assert_eq!(link.latency(), Some(10 * MS));
        for _ in 0..100 {
            link.measure(20 * MS);
        }
        assert!(link.latency().unwrap() > 19 * MS);
    }
}
