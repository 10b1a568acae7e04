//! Judges how long system calls take on healthy nodes with quorum.
//!
//! On a node without a fault that stays in a quorate ring, it is a violation if:
//!
//! - a call takes more than 5 s, unless the majority needs a node whose daemon runs only for
//!   moments;
//! - 5 s after the first change under a fault, a call takes more than 1 s, unless the ring is hit
//!   or the majority needs a slow node;
//! - a change fails with `EACCES` or `EBUSY`, unless the fault hits the ring.
//!
//! Time in which the ring delivers nothing, or the machine's own disk stalls, does not count. Nor
//! do the waits that the guarantees need for a frozen disk, for a full disk after a hung daemon,
//! and for a synchronization in which no majority answers. Next to other daemons (`--peers`), time
//! is reported but not judged, a slow node may be writable on old files, and the healthy nodes need
//! not continue during a fault.

use std::fmt;
use std::time::Duration;

use libc::{EACCES, EBUSY};

use super::call::{Answer, Call, Span};

/// No call waits longer for the daemons or disks of other nodes.
pub(super) const BOUND: Duration = Duration::from_secs(5);
/// A call that takes longer has waited for a sick node: it is hundreds of times the usual.
const DELAYED: Duration = Duration::from_secs(1);

/// When the first call on one of these nodes began that was delayed.
pub(super) fn first_delay(calls: &[Call], nodes: &[usize]) -> Option<Duration> {
    let spans = calls
        .iter()
        .filter(|it| nodes.contains(&it.node))
        .map(|it| &it.longest);
    let delayed = spans.filter(|it| it.end().saturating_sub(*it.start()) > DELAYED);
    delayed.map(|it| *it.start()).min()
}

/// When the first change on one of these nodes began that was made during a fault. Nobody waits before that.
pub(super) fn first_change(calls: &[Call], nodes: &[usize], fault: Duration) -> Option<Duration> {
    let during = calls.iter().filter(|it| it.is_done() && it.ended > fault);
    let changes = during.filter(|it| nodes.contains(&it.node));
    changes.map(|it| it.begun).min()
}

/// What a round expects.
#[derive(Debug, Default)]
pub(super) struct Expected {
    /// The nodes without a fault, in a ring that has kept its quorum.
    pub(super) healthy: Vec<usize>,
    /// Whether the ring was left alone, so that they have no reason to refuse a change.
    pub(super) is_ring_whole: bool,
    /// Whether the majority needs a node that answers, but slowly. Calls queue up behind each other then.
    pub(super) needs_slow_node: bool,
    /// When they have had time to leave the sick nodes behind, and need none of them.
    pub(super) settled: Option<Span>,
    /// When the ring of a node stalled, or the whole machine, and when a guarantee needs a wait.
    pub(super) stalls: Vec<(Option<usize>, Span)>,
}

/// Ways to hold up a healthy node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holdup {
    TooLong,
    Again,
    Refused,
}

impl fmt::Display for Holdup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::TooLong => "healthy node waits more than 5 s",
            Self::Again => "healthy node is delayed again",
            Self::Refused => "healthy node refuses a change",
        })
    }
}

/// The time of a system call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wait {
    /// Without the time in which the ring or the machine stalled.
    pub net: Duration,
    /// With it.
    pub whole: Duration,
}

impl Wait {
    /// The higher of both times.
    pub(super) fn longest(self, other: Self) -> Self {
        Self {
            net: self.net.max(other.net),
            whole: self.whole.max(other.whole),
        }
    }
}

impl Expected {
    /// The longest wait on a healthy node, if there is one.
    pub(super) fn longest(&self, calls: &[Call]) -> Option<Wait> {
        let waits = self.judged(calls).map(|it| self.wait(it.node, &it.longest));
        waits.reduce(Wait::longest)
    }

    /// The violations, each with the first calls that show it.
    pub(super) fn judge(&self, calls: &[Call]) -> Vec<(Holdup, String)> {
        let line = |call: &Call| {
            let Wait { net, whole } = self.wait(call.node, &call.longest);
            format!("  {call} (a system call took {whole:.2?}, {net:.2?} without stalls)\n")
        };
        let found = [Holdup::TooLong, Holdup::Again, Holdup::Refused].map(|holdup| {
            let such = self.judged(calls).filter(|call| self.shows(call, holdup));
            (holdup, such.take(5).map(line).collect::<String>())
        });
        found.into_iter().filter(|it| !it.1.is_empty()).collect()
    }

    fn judged<'a>(&self, calls: &'a [Call]) -> impl Iterator<Item = &'a Call> {
        calls.iter().filter(|it| self.healthy.contains(&it.node))
    }

    fn shows(&self, call: &Call, holdup: Holdup) -> bool {
        match holdup {
            Holdup::TooLong if self.needs_slow_node => false,
            Holdup::TooLong => self.wait(call.node, &call.longest).net > BOUND,
            Holdup::Again => self.settled.as_ref().is_some_and(|settled| {
                self.wait(call.node, &common(&call.longest, settled)).net > DELAYED
            }),
            Holdup::Refused => {
                let is_refused = matches!(
                    call.answer,
                    Answer::Failed(EACCES | EBUSY) | Answer::Unknown(EBUSY)
                );
                self.is_ring_whole && is_refused
            }
        }
    }

    fn wait(&self, node: usize, span: &Span) -> Wait {
        let stalls = self.stalls.iter();
        let own = stalls.filter(|(of, _)| of.is_none_or(|it| it == node));
        let mut own: Vec<_> = own.map(|(_, stall)| common(stall, span)).collect();
        own.retain(|stall| !stall.is_empty());
        own.sort_by_key(|stall| *stall.start());
        let (mut net, mut from) = (Duration::ZERO, *span.start());
        for stall in own {
            net += stall.start().saturating_sub(from);
            from = from.max(*stall.end());
        }
        Wait {
            net: net + span.end().saturating_sub(from),
            whole: span.end().saturating_sub(*span.start()),
        }
    }
}

fn common(a: &Span, b: &Span) -> Span {
    *a.start().max(b.start())..=*a.end().min(b.end())
}

#[cfg(test)]
mod tests {
    use super::super::call::{Object, Request};
    use super::*;

    fn span(from: u64, to: u64) -> Span {
        Duration::from_secs(from)..=Duration::from_secs(to)
    }

    fn verdict(node: usize, time: Span, answer: Answer) -> Vec<Holdup> {
        let expected = Expected {
            healthy: vec![1, 2],
            is_ring_whole: true,
            needs_slow_node: false,
            settled: Some(span(45, 60)),
            stalls: vec![(None, span(24, 27)), (Some(1), span(21, 26))],
        };
        let call = Call::new(node, Object::Lock, Request::Create(1), answer, time);
        expected.judge(&[call]).iter().map(|it| it.0).collect()
    }

    #[test]
    fn only_healthy_nodes_are_bound() {
        assert_eq!(verdict(1, span(1, 6), Answer::Done), []);
        assert_eq!(verdict(1, span(1, 7), Answer::Done), [Holdup::TooLong]);
        assert_eq!(verdict(3, span(1, 7), Answer::Done), []);
        let refused = |node| verdict(node, span(1, 1), Answer::Failed(EACCES));
        assert_eq!(refused(1), [Holdup::Refused]);
        assert_eq!(refused(3), []);
    }

    #[test]
    fn stalls_count_once_and_for_their_node() {
        assert_eq!(verdict(1, span(20, 31), Answer::Done), []);
        assert_eq!(verdict(1, span(20, 32), Answer::Done), [Holdup::TooLong]);
        assert_eq!(verdict(2, span(20, 31), Answer::Done), [Holdup::TooLong]);
    }

    #[test]
    fn wait_for_a_sick_node_begins_with_a_change() {
        let calls = [
            (1, Answer::Done, span(1, 2)),
            (1, Answer::Present(true), span(4, 5)),
            (2, Answer::Done, span(5, 6)),
            (1, Answer::Synced, span(7, 11)),
        ];
        let calls = calls.map(|(node, answer, at)| {
            Call::new(node, Object::Lock, Request::Create(1), answer, at)
        });
        let first = |fault| first_change(&calls, &[1], Duration::from_secs(fault));
        assert_eq!(first(3), Some(Duration::from_secs(7)));
        assert_eq!(first(11), None);
    }

    #[test]
    fn sick_node_delays_only_at_first() {
        assert_eq!(verdict(1, span(42, 46), Answer::Done), []);
        assert_eq!(verdict(1, span(50, 52), Answer::Done), [Holdup::Again]);
        assert_eq!(verdict(1, span(60, 62), Answer::Done), []);
    }
}
