//! The last resort: a node that has tried in vain for a long time to form a ring stays alone for a while.
//!
//! It cannot know whether it is the one that keeps the others apart. So it fails them all, says so once,
//! forms a ring of one, and neither sends to them nor listens. The pause doubles until the node is in a
//! ring with others again.

use std::time::{Duration, Instant};

use super::Srp;
use super::timer::Timer;
use crate::wire::srp::NodeId;

/// An attempt is in vain after this many consensus timeouts. Faults that hit an attempt make it take two or
/// three. With default timers, the pause ends well before the watchdog of Proxmox VE's HA expires.
const ATTEMPT_TIMEOUTS: u32 = 5;
/// Links take seconds to come up, however short the timeouts of the ring are.
const ATTEMPT_MIN: Duration = Duration::from_secs(20);
/// The first pause in consensus timeouts: one for the others to fail this node if they have missed its
/// last message, and one to agree. A random part of one more keeps nodes from returning together.
const PAUSE_TIMEOUTS: u32 = 2;
const DOUBLINGS_MAX: u32 = 2;

/// The start or the end of a pause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BackOffNews {
    Began {
        /// The other nodes of the attempt.
        nodes: Vec<NodeId>,
        tried_for: Duration,
        pause: Duration,
    },
    Ended,
}

/// The pauses of this node.
#[derive(Debug, Default)]
pub(super) struct BackOff {
    /// Their number since the start, and since the last ring with other members.
    total: u64,
    in_a_row: u32,
    news: Option<BackOffNews>,
}

impl BackOff {
    /// A ring with this many members is installed.
    pub(super) fn install(&mut self, members: usize) {
        if members > 1 {
            self.in_a_row = 0;
        }
    }

    /// The timer of the pause has expired.
    pub(super) fn end(&mut self) {
        self.news = Some(BackOffNews::Ended);
    }
}

impl Srp {
    /// Fails all other nodes and begins a pause, if this attempt to form a ring has taken too long.
    pub(super) fn back_off_if_due(&mut self, now: Instant) {
        let consensus = self.config.consensus;
        let tried_for = self.membership.gathering_for(now);
        let is_due = tried_for >= ATTEMPT_MIN.max(consensus * ATTEMPT_TIMEOUTS);
        if !is_due || self.follows_corosync() || self.is_backing_off() {
            return;
        }
        let mut others = self.membership.proc.clone();
        others.remove(&self.node);
        if others.is_subset(&self.membership.failed) {
            // The attempt ends by itself.
            return;
        }
        let nodes = others.iter().copied().collect();
        self.membership.failed = others;
        self.membership.failed_to_receive = false;
        self.send_join();
        let timeouts = PAUSE_TIMEOUTS << self.back_off.in_a_row.min(DOUBLINGS_MAX);
        let pause = consensus * timeouts + self.random_below(consensus);
        self.timers.start(Timer::BackOff, now, pause);
        self.back_off.total += 1;
        self.back_off.in_a_row = self.back_off.in_a_row.saturating_add(1);
        self.back_off.news = Some(BackOffNews::Began {
            nodes,
            tried_for,
            pause,
        });
    }

    /// Whether this node is staying away from the others.
    pub(crate) fn is_backing_off(&self) -> bool {
        self.timers.is_running(Timer::BackOff)
    }

    /// How often this node has backed off since its start.
    pub(crate) fn back_offs(&self) -> u64 {
        self.back_off.total
    }

    /// Returns the start or the end of a pause, once.
    pub(crate) fn take_back_off_news(&mut self) -> Option<BackOffNews> {
        self.back_off.news.take()
    }
}
