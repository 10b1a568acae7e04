//! How long a member waits for others that do not send their state.
//!
//! A C daemon that has missed a change of membership ignores `SYNC_START`. So if states are still
//! missing after 15 s, the lowest member leaves the group and rejoins. The next member does so
//! after 30 s, and so on, and these times double with each attempt. If the lowest member itself has
//! missed the change, no member sends `SYNC_START`, and the next one leaves after 15 s.
//!
//! Leaving does not help if a member is merely slow. So the timer starts again with each state that
//! arrives, and after a pause of the waiting daemon. It stands still if no member can be a C daemon
//! that has missed the change, unless a member answers roll calls and still sends no state
//! (`FailureDetector::is_progressing`). The timer of the status group stands still while the configuration
//! group is waiting too.
//!
//! The callers of a member that leaves for this reason keep waiting, and get `EBUSY` only if its
//! tree is replaced when it returns. If a legacy member has applied a change before such a
//! synchronization, the others may apply it twice. The verification that follows finds members that
//! differ, and they synchronize again.

pub(crate) use crate::timing::{SILENT_MEMBER_SECS, STATE_TIMEOUT_SECS};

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
