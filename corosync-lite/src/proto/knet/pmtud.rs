//! Path MTU discovery for one link.
//!
//! The first run starts at the maximum: the kernel rejects the first probe and reports the
//! interface's MTU, so usually a single probe is sent and answered. If it is not answered, the
//! smallest size is tried, followed by a binary search. Later runs first try the current size; if
//! that is no longer answered, the smallest size is used until the run ends, as it may be the only
//! one that still gets through. The first size is retried after the smallest one, in case
//! the peer was not scheduled for a moment.
//!
//! Errors from this host's own kernel are trusted at once. ICMP messages may be forged, so they
//! only bring the next run forward: the current size is abandoned when it is not answered, as in
//! any run. The same applies when messages are retransmitted, as most switches drop oversized
//! packets silently.
//!
//! Invariant: a link is unusable if not even the smallest size gets through.

use std::time::{Duration, Instant};

const TRIES: u8 = 3;
/// Ends the binary search: a few more bytes are not worth another probe.
const PRECISION: u16 = 8;
/// Pause between runs while nothing gets through.
const RETRY: Duration = Duration::from_secs(2);
const LARGEST: u16 = u16::MAX;
/// Minimum time between the starts of two runs, even if requested.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// Path MTU discovery on one link.
#[derive(Debug)]
pub(super) struct Pmtud {
    smallest: u16,
    interval: Duration,
    /// The current IP packet size.
    mtu: u16,
    valid: bool,
    /// Upper limit of the next run.
    ceiling: u16,
    /// When the last run started.
    started: Option<Instant>,
    /// The current size may no longer get through.
    doubted: bool,
    /// Result of the last run, 0 if there was none since the link came up.
    found: u16,
    /// Old and new size if the last run found a smaller one, until reported.
    narrowed: Option<(u16, u16)>,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// The MTU is configured.
    Fixed,
    /// The link is down.
    Off,
    /// The next run starts at this time.
    Idle(Instant),
    Probing(Probing),
}

#[derive(Debug, Clone, Copy)]
struct Probing {
    size: u16,
    /// Largest size answered in this run, 0 if none.
    low: u16,
    /// Upper bound of the search.
    high: u16,
    tries: u8,
    /// The upper bound was not answered, but neither was anything else yet.
    again: bool,
    /// When to send, repeat or abandon the probe.
    due: Instant,
}

/// An action for the caller.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a probe of this size.
    Probe(u16),
    /// The MTU or the usability has changed.
    Changed,
}

impl Pmtud {
    pub(super) fn new(smallest: u16, interval: Duration, fixed: Option<u16>) -> Self {
        Self {
            smallest,
            interval,
            mtu: fixed.unwrap_or(smallest).max(smallest),
            valid: true,
            ceiling: LARGEST,
            started: None,
            doubted: false,
            found: 0,
            narrowed: None,
            phase: match fixed {
                Some(_) => Phase::Fixed,
                None => Phase::Off,
            },
        }
    }

    pub(super) fn mtu(&self) -> u16 {
        self.mtu
    }

    pub(super) fn is_valid(&self) -> bool {
        self.valid
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Fixed | Phase::Off => None,
            Phase::Idle(next) => Some(*next),
            Phase::Probing(probing) => Some(probing.due),
        }
    }

    /// The link came up, so earlier results no longer count.
    pub(super) fn link_up(&mut self, now: Instant) {
        if !matches!(self.phase, Phase::Fixed) {
            self.ceiling = LARGEST;
            self.start(now);
        }
    }

    pub(super) fn link_down(&mut self) {
        if !matches!(self.phase, Phase::Fixed) {
            self.phase = Phase::Off;
            self.doubted = false;
            self.found = 0;
            self.mtu = self.smallest;
            self.valid = true;
        }
    }

    /// Old and new size if the last run found a smaller one. Returned only once.
    pub(super) fn take_narrowed(&mut self) -> Option<(u16, u16)> {
        self.narrowed.take()
    }

    /// Large packets may be getting lost, according to an ICMP message or to retransmissions. The
    /// next probe of the current size shows whether this is true; during a run, the report may be
    /// about the probe.
    pub(super) fn handle_report(&mut self, now: Instant) {
        if let Phase::Idle(next) = &mut self.phase
            && self.mtu > self.smallest
        {
            let soon = self.started.map_or(now, |at| now.max(at + REPORT_PAUSE));
            *next = soon.min(*next);
            self.doubted = true;
        }
    }

    fn start(&mut self, now: Instant) {
        self.started = Some(now);
        let high = self.ceiling.max(self.mtu);
        self.phase = Phase::Probing(Probing {
            size: if self.mtu > self.smallest {
                self.mtu
            } else {
                high
            },
            low: 0,
            high,
            tries: 0,
            again: false,
            due: now,
        });
    }

    /// Call until it returns `None`. `wait` is the timeout for a reply.
    pub(super) fn handle_timeout(&mut self, now: Instant, wait: Duration) -> Option<Action> {
        match &mut self.phase {
            Phase::Fixed | Phase::Off => None,
            Phase::Idle(next) if *next > now => None,
            Phase::Idle(_) => {
                self.start(now);
                self.handle_timeout(now, wait)
            }
            Phase::Probing(probing) if probing.due > now => None,
            Phase::Probing(probing) if probing.tries < TRIES => {
                probing.tries += 1;
                probing.due = now + if self.doubted { wait / 2 } else { wait };
                Some(Action::Probe(probing.size))
            }
            Phase::Probing(probing) => {
                let probing = *probing;
                self.unanswered(now, probing).then_some(Action::Changed)
            }
        }
    }

    /// Returns `true` if the MTU or the usability has changed.
    pub(super) fn handle_reply(&mut self, now: Instant, size: u16) -> Option<bool> {
        let Phase::Probing(probing) = &mut self.phase else {
            return None;
        };
        if probing.size != size || probing.tries == 0 {
            return None;
        }
        probing.low = size;
        self.doubted = false;
        let probing = *probing;
        Some(self.next_probe(now, probing))
    }

    /// The kernel rejected a packet as too large. `mtu` is its limit, if reported; `probe` is the
    /// size if the packet was a probe.
    pub(super) fn handle_too_large(
        &mut self,
        now: Instant,
        probe: Option<u16>,
        mtu: Option<u16>,
    ) -> bool {
        let probing = match (&mut self.phase, probe) {
            (Phase::Fixed | Phase::Off, _) | (Phase::Idle(_), Some(_)) => return false,
            (Phase::Probing(probing), Some(size)) if probing.size == size => probing,
            (Phase::Probing(_), Some(_)) => return false,
            // A packet of the current size no longer fits: the path MTU has shrunk.
            (Phase::Probing(_), None) => return self.set(self.smallest, self.valid),
            (Phase::Idle(_), None) if self.mtu == self.smallest => {
                self.phase = Phase::Idle(now + RETRY);
                return self.set(self.smallest, false);
            }
            (Phase::Idle(_), None) => {
                self.ceiling = mtu.unwrap_or(self.ceiling).max(self.smallest);
                self.set(self.smallest, true);
                self.start(now);
                return true;
            }
        };
        let below = probing.size.saturating_sub(1);
        let Some(mtu) = mtu.filter(|mtu| (self.smallest..=below).contains(mtu)) else {
            let probing = *probing;
            return self.unanswered(now, probing);
        };
        self.ceiling = mtu;
        *probing = Probing {
            size: mtu,
            low: 0,
            high: mtu,
            tries: 0,
            again: false,
            due: now,
        };
        false
    }

    /// A probe was not answered. Returns `true` if the MTU or the usability has changed.
    fn unanswered(&mut self, now: Instant, mut probing: Probing) -> bool {
        self.doubted = false;
        if probing.size == self.smallest {
            self.phase = Phase::Idle(now + RETRY);
            return self.set(self.smallest, false);
        }
        probing.again = probing.low == 0;
        probing.high = probing.size - u16::from(!probing.again);
        let changed = self.set(self.smallest.max(probing.low), self.valid);
        self.next_probe(now, probing) || changed
    }

    /// Selects the next size, or ends the run.
    fn next_probe(&mut self, now: Instant, probing: Probing) -> bool {
        let Probing {
            low, high, again, ..
        } = probing;
        if low != 0 && high.saturating_sub(low) < PRECISION {
            self.phase = Phase::Idle(now + self.interval);
            if low < self.found {
                self.narrowed = Some((self.found, low));
            }
            self.found = low;
            return self.set(low, true);
        }
        let changed = low != 0 && self.set(self.mtu.max(low), true);
        let size = if low == 0 {
            self.smallest
        } else if high == self.ceiling || again {
            high
        } else {
            low + (high - low).div_ceil(2)
        };
        self.phase = Phase::Probing(Probing {
            size,
            tries: 0,
            again: again && low == 0,
            due: now,
            ..probing
        });
        changed
    }

    fn set(&mut self, mtu: u16, valid: bool) -> bool {
        let changed = (self.mtu, self.valid) != (mtu, valid);
        (self.mtu, self.valid) = (mtu, valid);
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: Duration = Duration::from_millis(200);
    const INTERVAL: Duration = Duration::from_secs(30);

    /// Runs discovery for `time` on a path with the MTU `path`, behind an interface with the MTU
    /// `interface`. Returns the number of probes sent.
    fn run(
        pmtud: &mut Pmtud,
        now: &mut Instant,
        time: Duration,
        interface: u16,
        path: u16,
    ) -> usize {
        let end = *now + time;
        let mut sent = 0;
        while let Some(due) = pmtud.deadline().filter(|due| *due <= end) {
            *now = due.max(*now);
            while let Some(action) = pmtud.handle_timeout(*now, WAIT) {
                let Action::Probe(size) = action else {
                    continue;
                };
                if size > interface {
                    pmtud.handle_too_large(*now, Some(size), Some(interface));
                } else {
                    sent += 1;
                    if size <= path {
                        pmtud.handle_reply(*now, size).unwrap();
                    }
                }
            }
        }
        *now = end;
        sent
    }

    fn up() -> (Pmtud, Instant) {
        let now = crate::proto::knet::tests::base();
        let mut pmtud = Pmtud::new(576, INTERVAL, None);
        assert_eq!(pmtud.deadline(), None);
        pmtud.link_up(now);
        (pmtud, now)
    }

    #[test]
    fn full_mtu_needs_one_probe() {
        let (mut pmtud, mut now) = up();
        assert_eq!((pmtud.mtu(), pmtud.is_valid()), (576, true));
        assert_eq!(run(&mut pmtud, &mut now, WAIT, 1500, 1500), 1);
        assert_eq!((pmtud.mtu(), pmtud.is_valid()), (1500, true));
        assert_eq!(run(&mut pmtud, &mut now, INTERVAL, 1500, 1500), 1);
    }

    #[test]
    fn smaller_mtu_is_found_by_bisection() {
        let (mut pmtud, mut now) = up();
        run(&mut pmtud, &mut now, Duration::from_secs(20), 1500, 1400);
        assert!((1392..=1400).contains(&pmtud.mtu()), "{}", pmtud.mtu());
        assert!(pmtud.is_valid());
    }

    #[test]
    fn reduced_mtu_is_detected_and_recovers() {
        let (mut pmtud, mut now) = up();
        run(&mut pmtud, &mut now, WAIT, 9000, 9000);
        assert_eq!(pmtud.mtu(), 9000);
        run(&mut pmtud, &mut now, INTERVAL + WAIT * 3, 9000, 1500);
        assert_eq!((pmtud.mtu(), pmtud.is_valid()), (576, true));
        assert_eq!(pmtud.take_narrowed(), None, "not before the run has ended");
        run(&mut pmtud, &mut now, INTERVAL, 9000, 1500);
        assert!((1492..=1500).contains(&pmtud.mtu()));
        assert_eq!(pmtud.take_narrowed(), Some((9000, pmtud.mtu())));
        run(&mut pmtud, &mut now, INTERVAL * 2, 9000, 9000);
        assert_eq!((pmtud.mtu(), pmtud.take_narrowed()), (9000, None));
    }

    #[test]
    fn pause_of_peer_is_no_smaller_mtu() {
        let (mut pmtud, mut now) = up();
        run(&mut pmtud, &mut now, INTERVAL / 2, 1500, 1500);
        pmtud.handle_report(now);
        run(&mut pmtud, &mut now, WAIT * 2, 1500, 0);
        run(&mut pmtud, &mut now, INTERVAL / 2, 1500, 1500);
        assert_eq!((pmtud.mtu(), pmtud.take_narrowed()), (1500, None));
    }

    #[test]
    fn silent_path_has_no_valid_mtu() {
        let (mut pmtud, mut now) = up();
        run(&mut pmtud, &mut now, Duration::from_secs(5), 1500, 0);
        assert!(!pmtud.is_valid());
        run(&mut pmtud, &mut now, Duration::from_secs(5), 1500, 1500);
        assert_eq!((pmtud.mtu(), pmtud.is_valid()), (1500, true));
    }

    #[test]
    fn rejected_packet_starts_discovery() {
        let (mut pmtud, mut now) = up();
        run(&mut pmtud, &mut now, WAIT, 9000, 9000);
        assert!(pmtud.handle_too_large(now, None, Some(1500)));
        assert_eq!(pmtud.mtu(), 576);
        assert_eq!(run(&mut pmtud, &mut now, WAIT, 1500, 1500), 1);
        assert_eq!(pmtud.mtu(), 1500);
    }

    #[test]
    fn reported_mtu_is_verified() {
        let (mut pmtud, mut now) = up();
        run(&mut pmtud, &mut now, WAIT, 1500, 1500);
        // A flood of forged reports, in all phases of a run.
        let mut probes = 0;
        for _ in 0..10_000 {
            pmtud.handle_report(now);
            probes += run(&mut pmtud, &mut now, Duration::from_millis(1), 1500, 1500);
            assert_eq!((pmtud.mtu(), pmtud.is_valid()), (1500, true));
        }
        assert!((9..=11).contains(&probes), "{probes}");
        // A genuine report: the path MTU has shrunk.
        run(&mut pmtud, &mut now, REPORT_PAUSE * 2, 1500, 1500);
        pmtud.handle_report(now);
        run(&mut pmtud, &mut now, WAIT * 3 / 2, 1500, 1400);
        assert!(pmtud.mtu() <= 1400, "{}", pmtud.mtu());
        run(&mut pmtud, &mut now, INTERVAL / 2, 1500, 1400);
        assert!((1392..=1400).contains(&pmtud.mtu()), "{}", pmtud.mtu());
    }

    #[test]
    fn reports_about_larger_probes_are_ignored() {
        let (mut pmtud, mut now) = up();
        run(&mut pmtud, &mut now, Duration::from_secs(20), 1500, 1400);
        let known = pmtud.mtu();
        let end = now + INTERVAL * 2;
        while let Some(due) = pmtud.deadline().filter(|due| *due <= end) {
            now = due.max(now);
            if let Some(Action::Probe(size)) = pmtud.handle_timeout(now, WAIT) {
                if size > 1400 {
                    pmtud.handle_report(now);
                } else {
                    pmtud.handle_reply(now, size);
                }
            }
            assert!(pmtud.mtu() >= known, "{}", pmtud.mtu());
        }
    }

    #[test]
    fn minimum_mtu_stays_usable() {
        let (mut pmtud, mut now) = up();
        run(&mut pmtud, &mut now, Duration::from_secs(20), 1500, 576);
        for _ in 0..3000 {
            pmtud.handle_report(now);
            run(&mut pmtud, &mut now, Duration::from_millis(1), 1500, 576);
            assert_eq!((pmtud.mtu(), pmtud.is_valid()), (576, true));
        }
    }

    #[test]
    fn replies_to_other_probes_are_ignored() {
        let (mut pmtud, now) = up();
        assert_eq!(pmtud.handle_reply(now, u16::MAX), None);
        assert_eq!(
            pmtud.handle_timeout(now, WAIT),
            Some(Action::Probe(u16::MAX))
        );
        assert_eq!(pmtud.handle_reply(now, 9000), None);
        assert_eq!(pmtud.handle_reply(now, u16::MAX), Some(true));
    }

    #[test]
    fn fixed_mtu_needs_no_probes() {
        let now = crate::proto::knet::tests::base();
        let mut pmtud = Pmtud::new(576, INTERVAL, Some(1400));
        pmtud.link_up(now);
        assert_eq!((pmtud.mtu(), pmtud.deadline()), (1400, None));
        pmtud.link_down();
        assert_eq!(pmtud.mtu(), 1400);
    }
}
