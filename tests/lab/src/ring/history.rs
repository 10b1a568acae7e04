//! Checks that the members of a group have received the same events.
//!
//! A session contains the events of one member, from joining to the end of its connection. For any
//! two sessions, and any period in which both were members: both have received the same messages
//! and memberships in the same order, until one of them ends.
//!
//! If one of the two runs Corosync, only the last of several consecutive memberships without a
//! message in between is compared. If memberships change faster than services synchronize, Corosync
//! only considers the last change: it does not report that a node temporarily left in an earlier
//! one. corosync-lite reports both changes. A member that gets more reports must get all of those
//! that the other one gets.
//!
//! If Corosync has started to send a message when the membership changes, new members only receive
//! its end, so it cannot be delivered to them. They drop everything from that sender up to the
//! first frame that ends with a message, and agree on that. Members that were already together with
//! the sender receive everything.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Result, bail, ensure};

use super::protocol::{Event, Fingerprint};
use crate::corosync::Messaging;

/// Events received by one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Its node.
    pub node: u32,
    /// The daemon of that node.
    pub kind: Messaging,
    /// Memberships and messages.
    pub steps: Vec<Step>,
    /// Messages it sent.
    pub sent: Vec<Fingerprint>,
    /// Whether the connection has ended.
    pub ended: bool,
}

/// An event received by a member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The members of the group.
    View(Vec<u32>),
    /// A message from a node.
    Message(u32, Fingerprint),
}

/// Sender and content, if the event is a message.
#[must_use]
pub(crate) fn message(event: &Event) -> Option<(u32, Fingerprint)> {
    match event {
        Event::Message { from, print } => Some((*from, *print)),
        _ => None,
    }
}

/// Splits the events of a node's client into sessions.
#[must_use]
pub(crate) fn sessions(node: u32, kind: Messaging, events: &[Event]) -> Vec<Session> {
    let mut all: Vec<Session> = Vec::new();
    for event in events {
        if *event == Event::Joined {
            all.push(Session {
                node,
                kind,
                steps: Vec::new(),
                sent: Vec::new(),
                ended: false,
            });
        }
        let Some(session) = all.last_mut() else {
            continue;
        };
        match event {
            Event::View { members, .. } => session.steps.push(Step::View(members.clone())),
            Event::Message { from, print } => session.steps.push(Step::Message(*from, *print)),
            Event::Sent(print) => session.sent.push(*print),
            Event::Ended => session.ended = true,
            _ => {}
        }
    }
    all
}

/// Checks that all sessions agree. All messages must be different.
///
/// # Errors
/// The first disagreement.
pub(crate) fn check(sessions: &[Session]) -> Result<()> {
    sessions.iter().try_for_each(check_own)?;
    let senders = Senders::new(sessions);
    // The periods that each session shares with each other node.
    let mut shared: BTreeMap<(u32, u32), Vec<Segment<'_>>> = BTreeMap::new();
    for session in sessions {
        for other in senders.kinds.keys().filter(|node| **node != session.node) {
            let of_pair = shared.entry((session.node, *other)).or_default();
            of_pair.extend(segments(session, *other));
        }
    }
    for ((one, other), segments) in shared.iter().filter(|((one, other), _)| one < other) {
        let others = shared.get(&(*other, *one)).map_or(&[][..], Vec::as_slice);
        for (a, b) in segments
            .iter()
            .flat_map(|a| others.iter().map(move |b| (a, b)))
        {
            if a.begins_in(b) || b.begins_in(a) {
                compare(&senders, (*one, a), (*other, b))?;
            }
        }
    }
    Ok(())
}

/// Information about the senders.
struct Senders {
    kinds: BTreeMap<u32, Messaging>,
    /// Position of each message among all messages of its sender, across its connections.
    places: BTreeMap<(u32, Fingerprint), usize>,
}

impl Senders {
    fn new(sessions: &[Session]) -> Self {
        let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
        let mut places = BTreeMap::new();
        for session in sessions {
            for print in &session.sent {
                let count = counts.entry(session.node).or_default();
                *count += 1;
                places.insert((session.node, *print), *count);
            }
        }
        let kinds = sessions.iter().map(|session| (session.node, session.kind));
        Self {
            kinds: kinds.collect(),
            places,
        }
    }

    /// Describes the remaining events of one member, to help find out why `other` did not receive
    /// them.
    fn describe(&self, rest: &[Told<'_>], other: &Segment<'_>) -> String {
        let shown = rest.iter().take(6).map(|told| {
            let Step::Message(from, print) = told.step else {
                return String::new();
            };
            let place = self.places.get(&(*from, *print));
            let place = place.map_or("?".to_owned(), usize::to_string);
            let missing = if other.messages.contains(told.step) {
                ""
            } else {
                " (never received by the other)"
            };
            let (len, members) = (print.len, told.members);
            let changes = told.changes;
            format!(
                "message {place} of n{from}, {len} bytes{missing}, {members:?} after {changes:?}"
            )
        });
        let shown: Vec<_> = shown.collect();
        let missing = rest
            .iter()
            .filter(|told| !other.messages.contains(told.step));
        let (all, missing) = (rest.len(), missing.count());
        format!(
            "[{}], {all} to come, {missing} of them never received by the other",
            shown.join("; ")
        )
    }
}

/// Checks that a member has received its own messages in order, and all of them unless its
/// connection ended.
fn check_own(session: &Session) -> Result<()> {
    let own = session.steps.iter().filter_map(|step| match step {
        Step::Message(from, print) if *from == session.node => Some(*print),
        _ => None,
    });
    let own: Vec<_> = own.collect();
    let node = session.node;
    // The last message may have been delivered before it was reported as sent.
    let known = own.len().min(session.sent.len());
    ensure!(
        own[..known] == session.sent[..known],
        "n{node} received its own messages in a different order"
    );
    ensure!(
        session.ended || own.len() == session.sent.len(),
        "n{node} sent {} messages and received {} of them",
        session.sent.len(),
        own.len()
    );
    Ok(())
}

/// A period in which another node was a member as well.
struct Segment<'a> {
    node: u32,
    kind: Messaging,
    /// The members before the period.
    before: Option<&'a [u32]>,
    /// The members at its start.
    start: Option<&'a [u32]>,
    steps: &'a [Step],
    messages: BTreeSet<&'a Step>,
    /// Whether the session ended with this period.
    is_last_of_ended: bool,
}

impl<'a> Segment<'a> {
    fn new(session: &'a Session, range: Range<usize>, is_last_of_ended: bool) -> Self {
        let earlier = session.steps[..range.start].iter();
        let before = earlier.rev().find_map(members_of);
        let steps = &session.steps[range];
        let (leading, steps) = steps.split_at(steps.iter().map_while(members_of).count());
        Self {
            node: session.node,
            kind: session.kind,
            before,
            start: leading.last().and_then(members_of),
            steps,
            messages: steps
                .iter()
                .filter(|step| members_of(step).is_none())
                .collect(),
            is_last_of_ended,
        }
    }

    fn first(&self) -> Option<&Step> {
        self.steps.iter().find(|step| members_of(step).is_none())
    }

    /// Whether the first message of this period was also received in the other one.
    fn begins_in(&self, other: &Self) -> bool {
        let first = self.first();
        first.is_some_and(|first| other.messages.contains(first))
    }

    /// Whether the node was together with a sender before this period.
    fn knew(&self, sender: u32) -> bool {
        sender == self.node || self.before.is_some_and(|before| before.contains(&sender))
    }

    /// Whether the rest contains only messages of a node that died, which may be the only one to
    /// have received them.
    fn ends_with_own(&self, node: u32, at: usize) -> bool {
        let is_own = |step: &Step| matches!(step, Step::Message(from, _) if *from == node);
        self.is_last_of_ended && self.steps[at..].iter().all(is_own)
    }

    /// Messages, each with the membership changes since the previous one.
    fn by_messages(&self) -> Vec<Told<'_>> {
        let mut all = Vec::new();
        let (mut from, mut members) = (0, self.start);
        for (at, step) in self.steps.iter().enumerate() {
            let Step::Message(sender, _) = step else {
                continue;
            };
            let before = members;
            let changes = &self.steps[from..at];
            members = changes.last().and_then(members_of).or(before);
            let stayed = before.map(|before| {
                let is_in = |node: &&u32| {
                    let mut views = changes.iter().filter_map(members_of);
                    views.all(|view| view.contains(node))
                };
                before.iter().filter(is_in).copied().collect()
            });
            all.push(Told {
                at,
                step,
                sender: *sender,
                changes,
                members,
                stayed,
            });
            from = at + 1;
        }
        all
    }
}

/// A message and its membership.
#[derive(Debug)]
struct Told<'a> {
    /// Index in the period.
    at: usize,
    step: &'a Step,
    sender: u32,
    /// Memberships since the previous message.
    changes: &'a [Step],
    members: Option<&'a [u32]>,
    /// Members at the previous message that have stayed since.
    stayed: Option<BTreeSet<u32>>,
}

impl Told<'_> {
    /// Whether the membership changes before the same message are compatible.
    fn fits(&self, kind: Messaging, other: &Self, other_kind: Messaging) -> bool {
        let knows_more = |lite: &Self, corosync: &Self| {
            let both = lite.stayed.as_ref().zip(corosync.stayed.as_ref());
            both.is_none_or(|(lite, corosync)| lite.is_subset(corosync))
        };
        let ends = self.members.zip(other.members);
        ends.is_none_or(|(a, b)| a == b)
            && match (kind, other_kind) {
                (Messaging::Lite, Messaging::Lite) => self.changes == other.changes,
                (Messaging::Lite, Messaging::Corosync) => knows_more(self, other),
                (Messaging::Corosync, Messaging::Lite) => knows_more(other, self),
                (Messaging::Corosync, Messaging::Corosync) => true,
            }
    }
}

fn members_of(step: &Step) -> Option<&[u32]> {
    match step {
        Step::View(members) => Some(members),
        Step::Message(..) => None,
    }
}

/// The periods that a session shares with another node. Leading memberships are omitted: when two
/// partitions merge, each sees the other one join.
fn segments(session: &Session, other: u32) -> Vec<Segment<'_>> {
    let mut all = Vec::new();
    let mut start = None;
    for (index, step) in session.steps.iter().enumerate() {
        match (step, start) {
            (Step::View(members), Some(from)) if !members.contains(&other) => {
                all.push(Segment::new(session, from..index, false));
                start = None;
            }
            (Step::View(members), None) if members.contains(&other) => start = Some(index),
            _ => {}
        }
    }
    if let Some(from) = start {
        all.push(Segment::new(
            session,
            from..session.steps.len(),
            session.ended,
        ));
    }
    all
}

/// A period being compared, with its node.
type Side<'a> = (u32, &'a Segment<'a>);

fn compare(senders: &Senders, (node_a, a): Side<'_>, (node_b, b): Side<'_>) -> Result<()> {
    let (all_a, all_b) = (a.by_messages(), b.by_messages());
    let (mut rest_a, mut rest_b) = (&all_a[..], &all_b[..]);
    // One of the two may have seen the other leave and return, while the other one saw no change.
    if (a.kind, b.kind) != (Messaging::Lite, Messaging::Lite) {
        rest_b = behind(rest_b, a).unwrap_or(rest_b);
        rest_a = behind(rest_a, b).unwrap_or(rest_a);
    }
    let mut is_first = true;
    // Senders from which both have received a message, so none of their messages may be missing any
    // more.
    let mut heard = BTreeSet::new();
    let is_cut = |heard: &BTreeSet<u32>, told: &Told<'_>, old: &Segment<'_>, new: &Segment<'_>| {
        !new.messages.contains(told.step)
            && senders.kinds.get(&told.sender) == Some(&Messaging::Corosync)
            && !heard.contains(&told.sender)
            && old.knew(told.sender)
            && !new.knew(told.sender)
    };
    while let ([told_a, more_a @ ..], [told_b, more_b @ ..]) = (rest_a, rest_b) {
        if told_a.step == told_b.step {
            let fits = is_first || told_a.fits(a.kind, told_b, b.kind);
            ensure!(
                fits,
                "n{node_a} and n{node_b} received different memberships: {told_a:?} and {told_b:?}"
            );
            heard.insert(told_a.sender);
            (rest_a, rest_b, is_first) = (more_a, more_b, false);
        } else if is_cut(&heard, told_a, a, b) {
            rest_a = more_a;
        } else if is_cut(&heard, told_b, b, a) {
            rest_b = more_b;
        } else if a.ends_with_own(node_a, told_a.at) || b.ends_with_own(node_b, told_b.at) {
            return Ok(());
        } else {
            bail!(
                "n{node_a} and n{node_b} received different events: n{node_a} {}; n{node_b} {}",
                senders.describe(rest_a, b),
                senders.describe(rest_b, a)
            );
        }
    }
    Ok(())
}

/// The rest, starting with the first message of the other period.
fn behind<'a, 'b>(all: &'b [Told<'a>], other: &Segment<'_>) -> Option<&'b [Told<'a>]> {
    let first = other.first()?;
    let at = all.iter().position(|told| told.step == first)?;
    all.get(at..)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(members: &[u32]) -> Step {
        Step::View(members.to_vec())
    }

    fn said(from: u32, hash: u64) -> Step {
        Step::Message(from, Fingerprint { len: 16, hash })
    }

    fn session(node: u32, ended: bool, steps: &[Step]) -> Session {
        of_kind(Messaging::Lite, node, ended, steps)
    }

    fn of_kind(kind: Messaging, node: u32, ended: bool, steps: &[Step]) -> Session {
        let own = steps.iter().filter_map(|step| match step {
            Step::Message(from, print) if *from == node => Some(*print),
            _ => None,
        });
        Session {
            node,
            kind,
            steps: steps.to_vec(),
            sent: own.collect(),
            ended,
        }
    }

    #[test]
    fn histories_are_compared_at_equal_times() {
        let one = session(
            1,
            false,
            &[
                view(&[1]),
                said(1, 1),
                view(&[1, 2]),
                said(1, 2),
                said(2, 3),
                view(&[1]),
                said(1, 4),
            ],
        );
        let two = session(
            2,
            true,
            &[view(&[1, 2]), said(1, 2), said(2, 3), said(2, 9)],
        );
        check(&[one, two]).unwrap();
    }

    #[test]
    fn different_order_and_missing_messages_are_found() {
        let one = session(1, false, &[view(&[1, 2]), said(1, 1), said(2, 2)]);
        let swapped = session(2, false, &[view(&[1, 2]), said(2, 2), said(1, 1)]);
        check(&[one.clone(), swapped]).unwrap_err();
        let missing = session(2, true, &[view(&[1, 2]), said(2, 2), said(1, 3)]);
        check(&[one, missing]).unwrap_err();
        let mut unsent = session(1, false, &[view(&[1])]);
        unsent.sent.push(Fingerprint { len: 1, hash: 1 });
        check(&[unsent]).unwrap_err();
    }

    #[test]
    fn corosync_may_omit_partition_changes() {
        let (all, all_but_3) = (view(&[1, 2, 3, 4]), view(&[1, 2, 4]));
        let (first, second) = (said(1, 1), said(2, 2));
        // Node 3 was killed. Two memberships later, node 4 is back after missing the token.
        let more = [
            all.clone(),
            first.clone(),
            view(&[1, 2]),
            all.clone(),
            second.clone(),
        ];
        let less = [
            all.clone(),
            first.clone(),
            all_but_3.clone(),
            all.clone(),
            second.clone(),
        ];
        let nothing = [all.clone(), first.clone(), second.clone()];
        let lite = |steps: &[Step]| of_kind(Messaging::Lite, 1, false, steps);
        let corosync = |steps: &[Step]| of_kind(Messaging::Corosync, 2, false, steps);
        check(&[lite(&more), corosync(&less)]).unwrap();
        check(&[lite(&less), corosync(&nothing)]).unwrap();
        // Not the other way round, and not between two nodes of the same kind.
        check(&[lite(&less), corosync(&more)]).unwrap_err();
        check(&[lite(&nothing), corosync(&less)]).unwrap_err();
        let other = of_kind(Messaging::Lite, 2, false, &less);
        check(&[lite(&more), other]).unwrap_err();
        // If there is a message in between, no membership is omitted.
        let apart = [all.clone(), first.clone(), all_but_3, second.clone(), all];
        check(&[lite(&apart), corosync(&nothing)]).unwrap_err();
    }

    #[test]
    fn unnoticed_absence_is_compared_after_return() {
        let steps = |middle: &[Step], last: Step| {
            let mut steps = vec![view(&[1, 2, 3]), said(1, 1)];
            steps.extend_from_slice(middle);
            steps.extend([said(1, 2), last]);
            steps
        };
        let seen = [view(&[1, 3]), view(&[1, 2, 3])];
        let one = |last| of_kind(Messaging::Lite, 1, false, &steps(&seen, last));
        let two = of_kind(Messaging::Corosync, 2, false, &steps(&[], said(2, 3)));
        check(&[one(said(2, 3)), two]).unwrap();
        let other = of_kind(Messaging::Corosync, 2, false, &steps(&[], said(3, 5)));
        check(&[one(said(3, 4)), other]).unwrap_err();
    }

    #[test]
    fn new_node_may_miss_started_messages() {
        let told = |before: &[u32], messages: &[Step]| {
            let mut steps = vec![view(before), view(&[1, 2, 4])];
            steps.extend_from_slice(messages);
            steps
        };
        let new = |messages: &[Step]| session(1, false, &told(&[1], messages));
        let old = |messages: &[Step]| session(2, false, &told(&[2, 4], messages));
        let sender = |kind| of_kind(kind, 4, true, &[view(&[4])]);
        let (cut, lost, first, next) = (said(4, 1), said(4, 2), said(1, 3), said(4, 4));
        let all = [cut.clone(), lost.clone(), first.clone(), next.clone()];
        let rest = [first.clone(), next.clone()];
        check(&[new(&rest), old(&all), sender(Messaging::Corosync)]).unwrap();
        check(&[new(&rest), old(&all), sender(Messaging::Lite)]).unwrap_err();
        // Not after a message that was received, not if the other node is new as well, and not for
        // an old member.
        let gap = [cut.clone(), first.clone(), next.clone()];
        check(&[new(&gap), old(&all), sender(Messaging::Corosync)]).unwrap_err();
        check(&[new(&all), old(&rest), sender(Messaging::Corosync)]).unwrap_err();
        let as_new = session(2, false, &told(&[2], &all));
        check(&[new(&rest), as_new, sender(Messaging::Corosync)]).unwrap_err();
    }
}
