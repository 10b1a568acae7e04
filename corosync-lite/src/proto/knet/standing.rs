//! What a link keeps for a handover, and the mark that its pings carry during one. `handover.rs` has the rules.

use std::time::Instant;

/// Timestamp in a ping, in wire format.
pub(super) type PingTime = [u8; 16];

/// What a path's part in a handover depends on.
#[derive(Debug, Default)]
pub(super) struct Standing {
    pub(super) dropped: Option<Dropped>,
    pub(super) has_answered: bool,
    /// When the peer's last ping arrived, unless the peer has dropped the path.
    pub(super) listed_by_peer: Option<Instant>,
}

/// The configuration no longer lists a path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dropped {
    pub(super) since: Instant,
    /// Not 0, and unique among the paths to a host.
    pub(super) mark: u8,
    pub(super) is_reported: bool,
}

impl Standing {
    pub(super) fn is_dropped(&self) -> bool {
        self.dropped.is_some()
    }

    /// The timestamp for a ping on this path. The mark is the highest byte of the nanoseconds.
    pub(super) fn marked(&self, mut time: PingTime) -> PingTime {
        let [.., mark] = &mut time;
        *mark = self.dropped.map_or(0, |dropped| dropped.mark);
        time
    }

    pub(super) fn note_ping(&mut self, now: Instant, [.., mark]: PingTime) {
        self.listed_by_peer = (mark == 0).then_some(now);
    }

    pub(super) fn note_pong(&mut self) {
        self.has_answered = true;
    }
}
