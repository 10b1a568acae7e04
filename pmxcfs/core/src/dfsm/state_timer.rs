//! How long a member waits for others that do not send their state.

pub use crate::timing::{SILENT_MEMBER_SECS, STATE_TIMEOUT_SECS};

/// How often the time for silent members is doubled at most.
const DOUBLED_MAX: u32 = 5;

/// What to do about silent members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Wait,
    Log,
    Leave,
}

/// Times the wait for the states of the other members.
#[derive(Clone, Debug, Default)]
pub(super) struct StateTimer {
    since: u64,
    /// When there was last a reason to expect the states.
    extended: u64,
    has_run_out: bool,
    is_logged: bool,
    /// Whether a synchronization has started since the membership changed.
    is_started: bool,
    /// How often this process left because of silent members since it was last in sync.
    rejoins: u32,
}

impl StateTimer {
    /// The members are about to synchronize.
    pub(super) fn begin(&mut self, now: u64) {
        (self.since, self.extended, self.has_run_out) = (now, now, false);
        self.is_logged = false;
        self.is_started = false;
    }

    /// The time after which this process leaves starts over.
    pub(super) fn extend(&mut self, now: u64) {
        self.extended = now;
    }

    pub(super) fn has_run_out(&self) -> bool {
        self.has_run_out
    }

    /// A member has started the synchronization.
    pub(super) fn started(&mut self) {
        self.is_started = true;
    }

    pub(super) fn is_started(&self) -> bool {
        self.is_started
    }

    /// This process is in sync.
    pub(super) fn synced(&mut self) {
        (self.rejoins, self.has_run_out) = (0, false);
    }

    /// `lower`: how many members come before this one.
    pub(super) fn check(&mut self, now: u64, lower: usize) -> Verdict {
        // Without a synchronization, the lowest node may be the one that noticed nothing.
        let turn = if self.is_started {
            lower + 1
        } else {
            lower.max(1)
        };
        let waited = now.saturating_sub(self.since);
        if now.saturating_sub(self.extended) >= (STATE_TIMEOUT_SECS * turn as u64) << self.rejoins {
            self.has_run_out = true;
            self.rejoins = (self.rejoins + 1).min(DOUBLED_MAX);
            Verdict::Leave
        } else if waited >= SILENT_MEMBER_SECS && !self.is_logged {
            self.is_logged = true;
            Verdict::Log
        } else {
            Verdict::Wait
        }
    }
}
