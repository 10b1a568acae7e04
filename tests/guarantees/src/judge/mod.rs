//! Judges the calls of a round.
//!
//! All changes together with the reads of any one node must be linearizable: a change that has not
//! returned yet may show on one node before it shows on another. These are all exceptions:
//!
//! | case | treated as |
//! |---|---|
//! | read on a node that is away: from a fault, its exclusion from the ring or a refusal for lack of quorum until its next acknowledged change | may have happened at any earlier time, unless the node is only slow and shows write bits |
//! | error or missing name on a node whose daemon is down | says nothing |
//! | change without `fsync` in the 5 s before all nodes lose power | may be undone by that; unless it is a lock or the object is changed again, it may come back with a late node |
//! | release of a lock without another change that follows it before those 5 s | may be undone by that too |
//! | read of a file that a process on the same node has open for writing | says nothing: it may see those writes |
//!
//! A change that fails with `EBUSY`, or whose daemon dies, may or may not happen; after any other
//! error it must not.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use libc::{EACCES, ECONNABORTED, ENOENT, ENOTCONN};

use super::call::{Answer, Call, Object, Request, Span};
use super::model::{Event, Step, is_linearizable};
use super::shrink::shrink;

/// Everything is on the disk after this time, except the release of a lock: that goes with the next other change.
pub(super) const SYNCED_AFTER: Duration = Duration::from_secs(5);
/// Time for the checker per object, also on a busy machine. It usually needs milliseconds.
const LIMIT: Duration = Duration::from_secs(300);
/// Time for its first attempt.
const FIRST_LIMIT: Duration = Duration::from_millis(200);

/// What happened in a round.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) nodes: u32,
    pub(super) calls: Vec<Call>,
    /// When faults may have kept a node from following the others.
    pub(super) away: Vec<(usize, Span)>,
    /// The nodes whose only fault is that their pmxcfs or its disk is slow or hangs.
    pub(super) slow: Vec<usize>,
    pub(super) down: Vec<Down>,
    /// When all nodes lost power.
    pub(super) power_cut: Option<Span>,
    /// When the faults began to end.
    pub(super) healed: Duration,
    /// From then on, all nodes were in sync again.
    pub(super) whole: Duration,
    /// From then on, nothing was changed.
    pub(super) quiet: Duration,
}

/// A time without a daemon.
#[derive(Debug)]
pub(super) struct Down {
    pub(super) node: usize,
    /// From before the signal until the next daemon serves its mount and `pve2`.
    pub(super) span: Span,
    /// The daemon had exited by then.
    pub(super) dead: Duration,
}

/// Ways to break the guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// The acknowledged changes do not add up to the final tree.
    Lost,
    /// A connected node has not shown the current state.
    Old,
    /// A node that was away has shown a state that the cluster never had.
    Invented,
    Torn,
    FailedRead,
    Undecided,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Lost => "change lost or granted twice",
            Self::Old => "wrong read",
            Self::Invented => "invented read",
            Self::Torn => "torn read",
            Self::FailedRead => "failed read",
            Self::Undecided => "too complex for the checker",
        })
    }
}

/// A broken guarantee.
#[derive(Debug)]
pub(super) struct Violation {
    pub(super) kind: Kind,
    pub(super) object: Object,
    events: Vec<Event>,
}

impl Violation {
    /// The calls that show it, line by line.
    pub(super) fn proof(&self, nodes: u32) -> String {
        let events = match self.kind {
            Kind::Lost | Kind::Old | Kind::Invented => shrink(self.events.clone(), nodes),
            _ => self.events.iter().take(3).cloned().collect(),
        };
        let line = |event: &Event| match &event.step {
            Step::Call(call, _) if event.from < call.begun => format!("  {call} (may be old)\n"),
            Step::Call(call, _) => format!("  {call}\n"),
            Step::PowerCut => format!("  {:.4} power cut\n", event.from.as_secs_f64()),
            Step::Return => format!("  {:.4} late nodes start\n", event.from.as_secs_f64()),
            Step::Anywhere(_) => "  (in any state)\n".to_owned(),
        };
        events.iter().map(line).collect()
    }
}

impl History {
    /// The violations: of each object, those of single calls and one other.
    pub(super) fn judge(&self) -> Vec<Violation> {
        let away = self.times_away();
        let mut found = Vec::new();
        for object in Object::ALL {
            let mut add = |kind, events| {
                found.push(Violation {
                    kind,
                    object,
                    events,
                })
            };
            let mut events = self.events(object, &away);
            for kind in [Kind::Torn, Kind::FailedRead] {
                let is_such = |event: &mut Event| event.call().and_then(flaw) == Some(kind);
                let such: Vec<_> = events.extract_if(.., is_such).collect();
                if !such.is_empty() {
                    add(kind, such);
                }
            }
            let mut nodes = 1..=self.nodes as usize;
            if let Some((kind, events)) = nodes.find_map(|node| self.violation(&events, node)) {
                add(kind, events);
            }
        }
        found
    }

    /// The objects whose acknowledged changes do not add up, for a daemon that promises nothing about reads. Those
    /// that the checker cannot decide quickly are left out.
    pub(super) fn lost(&self) -> Vec<Object> {
        let away = self.times_away();
        let is_lost = |object: &Object| {
            let mut events = self.events(*object, &away);
            let counts = |call: &Call| flaw(call).is_none() && self.is_final_or_change(call);
            events.retain(|event| event.call().is_none_or(counts));
            is_linearizable(&events, 10 * FIRST_LIMIT) == Some(false)
        };
        Object::ALL.into_iter().filter(is_lost).collect()
    }

    fn is_final_or_change(&self, call: &Call) -> bool {
        call.may_change() || call.begun > self.quiet
    }

    /// What is wrong with the changes of an object, the reads of a node, and the last reads of all.
    fn violation(&self, events: &[Event], node: usize) -> Option<(Kind, Vec<Event>)> {
        let part = |kind, limit| {
            let counts = |event: &&Event| {
                let Some(call) = event.call() else {
                    return true;
                };
                let is_old = event.from < call.begun;
                let needs = if is_old { Kind::Invented } else { Kind::Old };
                self.is_final_or_change(call) || call.node == node && kind >= needs
            };
            let part: Vec<_> = events.iter().filter(counts).cloned().collect();
            match is_linearizable(&part, limit) {
                Some(true) => None,
                Some(false) => Some((kind, part)),
                None => Some((Kind::Undecided, part)),
            }
        };
        // To refute all calls at once can take much longer than to refute the few that are wrong.
        part(Kind::Invented, FIRST_LIMIT)?;
        let kinds = [Kind::Lost, Kind::Old, Kind::Invented];
        kinds.into_iter().find_map(|kind| part(kind, LIMIT))
    }

    /// When each node may have been behind the others.
    fn times_away(&self) -> Vec<(usize, Span)> {
        let done = |node| {
            let calls = self.calls.iter();
            calls.filter(move |call| call.node == node && call.is_done())
        };
        let refused = self.calls.iter();
        let refused = refused.filter(|call| call.answer == Answer::Failed(EACCES));
        let refused = refused.filter(|call| call.request.is_change()).map(|call| {
            let before = done(call.node).filter(|it| it.ended < call.ended);
            let from = before.map(|it| it.begun).max().unwrap_or_default();
            (call.node, from..=call.begun)
        });
        let until_back = |(node, span): (usize, Span)| {
            let after = done(node).filter(|it| it.begun > *span.end());
            let back = after.map(|it| it.ended).chain([self.whole]).min();
            (node, *span.start()..=back.unwrap_or(self.whole))
        };
        let all = self.away.iter().cloned().chain(refused);
        all.map(until_back).collect()
    }

    /// Up to when the changes were on the disks at the power cut, and up to when the releases of locks were.
    fn synced_before_power_cut(&self) -> (Duration, Duration) {
        let cut = self
            .power_cut
            .as_ref()
            .map_or(Duration::ZERO, |it| *it.start());
        let synced = cut.saturating_sub(SYNCED_AFTER);
        let starts_timer = |call: &&Call| call.is_done() && call.object != Object::Lock;
        let timed = self.calls.iter().filter(starts_timer);
        let last = timed
            .filter(|it| it.ended <= synced)
            .map(|it| it.begun)
            .max();
        (synced, last.unwrap_or_default())
    }

    /// What the calls say about an object.
    fn events(&self, object: Object, away: &[(usize, Span)]) -> Vec<Event> {
        let mut calls: Vec<_> = self.calls.iter().filter(|it| it.object == object).collect();
        calls.sort_by_key(|call| call.ended);
        let mut old_reads = BTreeSet::new();
        let mut events = Vec::new();
        let (synced, releases_synced) = self.synced_before_power_cut();
        for call in calls.iter().copied() {
            let (mut from, mut to) = (call.begun, call.ended);
            let claims_current = call.is_writable && self.slow.contains(&call.node);
            let is_away = !claims_current
                && away.iter().any(|(node, span)| {
                    *node == call.node && call.overlaps(*span.start(), *span.end())
                });
            if self.says_nothing(call, is_away) || is_beside_writer(call, &calls) {
                continue;
            }
            if matches!(call.answer, Answer::Unknown(_)) {
                to = Duration::MAX;
            } else if is_away && !call.is_done() && flaw(call).is_none() {
                // Of equal reads that may be old, the first one says everything.
                if !old_reads.insert((call.node, call.request, &call.answer)) {
                    continue;
                }
                from = Duration::ZERO;
            }
            let is_volatile = self.power_cut.as_ref().is_some_and(|cut| {
                let is_release =
                    object == Object::Lock && matches!(call.request, Request::Remove(_));
                let synced = if is_release { releases_synced } else { synced };
                let is_recent = call.begun < *cut.end() && to > synced;
                is_recent && call.may_change() && call.answer != Answer::Synced
            });
            let step = Step::Call(call.clone(), is_volatile);
            events.push(Event { from, to, step });
        }
        events.extend(self.power_cut.iter().map(|cut| Event {
            from: *cut.start(),
            to: *cut.end(),
            step: Step::PowerCut,
        }));
        if self.power_cut.is_some() && object != Object::Lock {
            let (from, to, step) = (self.healed, self.quiet, Step::Return);
            events.push(Event { from, to, step });
        }
        events
    }

    fn says_nothing(&self, call: &Call, is_away: bool) -> bool {
        let down = self.down.iter().rfind(|down| {
            down.node == call.node && call.overlaps(*down.span.start(), *down.span.end())
        });
        match (&call.answer, call.request.is_change()) {
            (Answer::Failed(_), true) | (Answer::Unknown(_), false) => true,
            // The tree of the node may be older than the file.
            (Answer::Failed(ENOENT), false) if is_away => true,
            (Answer::Failed(_) | Answer::Present(false), _) => down.is_some(),
            (Answer::Unknown(ENOTCONN | ECONNABORTED), true) => {
                down.is_some_and(|down| call.begun > down.dead)
            }
            _ => false,
        }
    }
}

/// What is wrong with a call, whatever the others have done.
fn flaw(call: &Call) -> Option<Kind> {
    match call.answer {
        Answer::Torn(_) => Some(Kind::Torn),
        Answer::Failed(_) => Some(Kind::FailedRead),
        _ => None,
    }
}

/// Whether a read may have seen unpublished writes of its own node.
fn is_beside_writer(read: &Call, calls: &[&Call]) -> bool {
    let is_writer = |call: &&Call| {
        call.node == read.node && call.request.is_change() && read.overlaps(call.begun, call.ended)
    };
    matches!(read.object, Object::Overwritten | Object::Appended)
        && !read.request.is_change()
        && !matches!(read.answer, Answer::Failed(_))
        && calls.iter().any(is_writer)
}

#[cfg(test)]
mod tests;
