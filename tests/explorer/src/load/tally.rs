//! Counts what a cluster sends, by kind.

use std::{collections::BTreeMap, fmt, time::Duration};

use crate::daemon::Turn;

/// What has happened in some time.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The longest round, also of those that have not ended.
    pub longest: Duration,
    /// How many changes have failed.
    pub failed: usize,
    /// The messages in the ring, by kind.
    pub messages: BTreeMap<&'static str, usize>,
    /// The direct notes.
    pub datagrams: usize,
}

/// See `wire::dfsm` and `wire::note` for the layouts.
fn kind_of(message: &[u8]) -> &'static str {
    match (&message[..2], message.get(32)) {
        ([0, 0], _) => "change",
        ([2, 0], _) => "state",
        ([1, 0x80], _) => "claim",
        ([2, 0x80], Some(1)) => "progress",
        ([2, 0x80], Some(4)) => "hello",
        ([2, 0x80], Some(5)) => "probe",
        ([2, 0x80], Some(6)) => "revoke",
        ([2, 0x80], Some(8)) => "exclude",
        ([2, 0x80], Some(9)) => "contact",
        ([2, 0x80], Some(10)) => "poll",
        ([2, 0x80], Some(11)) => "switch",
        _ => "other",
    }
}

impl Tally {
    /// The number of messages of this kind.
    #[must_use]
    pub fn of(&self, kind: &str) -> usize {
        self.messages.get(kind).copied().unwrap_or(0)
    }

    pub(super) fn round(&mut self, time: Duration) {
        self.longest = self.longest.max(time);
    }

    pub(super) fn count(&mut self, turn: &Turn) {
        self.failed += usize::from(matches!(turn.answer, Some(Err(_))));
        self.datagrams += turn.datagrams.len();
        for message in &turn.messages {
            *self.messages.entry(kind_of(message)).or_default() += 1;
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            longest,
            failed,
            messages,
            datagrams,
        } = self;
        write!(
            f,
            "longest round {:.2} s, failed {failed}, datagram {datagrams}",
            longest.as_secs_f64()
        )?;
        messages
            .iter()
            .try_for_each(|(kind, count)| write!(f, ", {kind} {count}"))
    }
}
