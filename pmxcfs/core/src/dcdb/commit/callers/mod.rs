//! The callers of this node: their changes are parked, sent, delivered, and answered when confirmed.
//!
//! If another member may have applied a change, its caller gets `EBUSY` (outcome unknown), whatever went wrong here.

mod sending;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use bytes::Bytes;

use super::{Admission, Committer, Now, Output, Request, Session, Severity, Ticket};
use crate::dcdb::commit::timing::{
    HUNG_DISK, LAG_TIMEOUT, LATE_CHANGE, PROPOSE_LIMIT, SYNCED_AFTER,
};
use crate::{
    dcdb::ProposeError,
    memdb::{Digest, Op, OpError},
    wire::{fuse_msg::FuseMessage, note::Mark},
};

/// Who waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Who {
    Caller(Ticket),
    /// A change of the merge: the number of the merge step, and the position of the change in that step.
    Merge(u64, usize),
}

/// Whether other members may have applied a change without this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// No other member can have applied it: no synchronization has begun while it was under way.
    Known,
    /// One synchronization has begun. No other member can have applied it, unless a second one follows.
    Interrupted,
    /// Other members may have applied it: one has missed the first synchronization, or a legacy member has finished
    /// that synchronization, before this node was cut off.
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub(super) who: Who,
    pub(super) op: Op,
    pub(super) mark: Mark,
    /// Generation of the tree in which the caller saw the file, if the change depends on that.
    pub(super) generation: Option<u64>,
    pub(super) deadline: Instant,
    pub(super) fate: Fate,
}

impl Proposal {
    /// The error for a change that this node will not apply.
    fn failure(&self, error: ProposeError) -> ProposeError {
        if self.fate == Fate::Unknown {
            ProposeError::Busy
        } else {
            error
        }
    }
}

/// A caller that waits for a version to be confirmed, or to be durable.
#[derive(Clone, Debug)]
struct Awaiting {
    who: Who,
    version: u64,
    result: Result<u32, ProposeError>,
    since: Instant,
    deadline: Instant,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Callers {
    parked: VecDeque<Proposal>,
    /// The changes that were sent and have not come back, by sequence number, with the time of sending. An overloaded
    /// Corosync drops messages that it has accepted. It does keep their order, so when a message comes back, all
    /// earlier ones that are still here are lost.
    sent: BTreeMap<u64, (Proposal, Instant)>,
    /// The changes that were applied here and wait to be confirmed, oldest first.
    delivered: VecDeque<Awaiting>,
    syncing: Vec<Awaiting>,
    /// The version for which the first caller waits, and when it was committed.
    pub(super) held: Option<(u64, Instant)>,
    /// When a change of this node was last answered.
    answered_at: Option<Instant>,
    /// When something slow last made progress: the leader's tree, a large file, a member for whose state all wait, or
    /// this process after a pause. No call times out while that goes on.
    moved_at: Option<Instant>,
    /// Whether the last answer came so shortly before the loss of quorum that the others may not have synced it.
    may_be_unsynced: bool,
    /// Whether the changes in `sent` wait for this member to return from an exclusion.
    awaits_return: bool,
}

impl Callers {
    pub(super) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        let waiting = self.sent.len() + self.delivered.len() + self.syncing.len();
        waiting + self.parked.len() == 0
    }

    pub(super) fn ticket(&self, count: u64) -> Option<Ticket> {
        match self.sent.get(&count)?.0.who {
            Who::Caller(ticket) => Some(ticket),
            Who::Merge(..) => None,
        }
    }

    /// Parks the changes of a merge, ahead of the callers, who wait for its end.
    pub(super) fn park_first(&mut self, proposals: Vec<Proposal>) {
        for proposal in proposals.into_iter().rev() {
            self.parked.push_front(proposal);
        }
    }

    /// Parks a change again, ahead of those that were asked for later.
    fn park_before_unsent(&mut self, proposal: Proposal) {
        let is_later = |other: &Proposal| other.deadline > proposal.deadline;
        let at = self.parked.iter().position(is_later);
        self.parked
            .insert(at.unwrap_or(self.parked.len()), proposal);
    }

    /// Parks the sent changes with a sequence number below this one again. No member will apply them.
    pub(super) fn send_again(&mut self, below: u64) {
        self.awaits_return = false;
        let later = self.sent.split_off(&below);
        let lost = std::mem::replace(&mut self.sent, later);
        self.park_first(lost.into_values().map(|(proposal, _)| proposal).collect());
    }

    pub(super) fn lose_quorum(&mut self, now: Instant) {
        self.may_be_unsynced = self.answered_at.is_some_and(|at| now < at + SYNCED_AFTER);
    }

    pub(super) fn moved(&mut self, now: Instant) {
        self.moved_at = Some(now);
    }

    /// When something slow last made progress, but not before `since`.
    pub(super) fn moved_since(&self, since: Instant) -> Instant {
        self.moved_at.map_or(since, |at| at.max(since))
    }

    /// What readers have seen here is in the tree only from this version on, so `fsync` must cover that.
    pub(super) fn sync_at_least(&mut self, version: u64) {
        for caller in &mut self.syncing {
            caller.version = caller.version.max(version);
        }
    }

    /// A synchronization begins.
    pub(super) fn end_session(&mut self) {
        self.held = None;
        if self.awaits_return {
            return;
        }
        for (proposal, _) in self.sent.values_mut() {
            proposal.fate = match proposal.fate {
                Fate::Known => Fate::Interrupted,
                Fate::Interrupted | Fate::Unknown => Fate::Unknown,
            };
        }
    }

    /// A majority has stored a new term on a tree without the parked changes. So no earlier attempt can take effect.
    pub(super) fn forget_attempts(&mut self) {
        for proposal in &mut self.parked {
            proposal.fate = Fate::Known;
        }
    }

    /// This member leaves during a synchronization. The others may still apply its sent changes, so
    /// their fate is unknown.
    pub(super) fn leave_round(&mut self) {
        for (proposal, _) in self.sent.values_mut() {
            proposal.fate = Fate::Unknown;
        }
    }

    /// Keeps the callers waiting after this member was excluded. It has followed the majority's order until now, so
    /// the tree that it gets on its return shows which of their changes were applied.
    pub(super) fn await_return(&mut self) {
        (self.held, self.awaits_return) = (None, true);
        for (proposal, _) in self.sent.values_mut() {
            proposal.fate = Fate::Known;
        }
    }

    pub(super) fn awaits_return(&self) -> bool {
        self.awaits_return
    }

    /// The version for which the first caller waits.
    pub(super) fn first_version(&self) -> Option<u64> {
        self.delivered.front().map(|it| it.version)
    }

    /// The version for which the last caller waits.
    pub(super) fn last_version(&self) -> Option<u64> {
        self.delivered.back().map(|it| it.version)
    }

    /// Since when a caller waits for other members.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        let first = self
            .delivered
            .front()
            .into_iter()
            .chain(self.syncing.first());
        first.map(|it| it.since).min()
    }

    /// Since when a caller waits for a version above this one to be confirmed.
    pub(super) fn delivered_since(&self, version: u64) -> Option<Instant> {
        let at = self.delivered.partition_point(|it| it.version <= version);
        self.delivered.get(at).map(|it| it.since)
    }

    /// Since when a caller waits for a version above this one to be durable.
    pub(super) fn syncing_since(&self, version: u64) -> Option<Instant> {
        let first = self.syncing.iter().find(|it| it.version > version);
        first.map(|it| it.since)
    }

    /// Checks the invariants. `version` is that of the working tree.
    pub(super) fn validate(&self, version: u64) -> Result<(), &'static str> {
        let versions = self.delivered.iter().map(|caller| caller.version);
        ensure!(
            versions.chain([version]).is_sorted(),
            "callers wait for versions that the tree has, in ascending order"
        );
        Ok(())
    }

    /// The highest version that a caller wants to be durable.
    pub(super) fn wanted(&self) -> u64 {
        self.syncing.iter().map(|it| it.version).max().unwrap_or(0)
    }
}

impl Committer {
    /// A request of a caller, who gets exactly one [`Output::Answer`].
    pub fn handle_request(&mut self, now: Now, ticket: Ticket, request: Request) {
        let who = Who::Caller(ticket);
        match request {
            Request::Change(op, seen) => self.handle_change(now, ticket, op, Mark::None, seen),
            Request::Append(op) => self.handle_change(now, ticket, op, Mark::Append, 0),
            Request::Sync if self.is_stopping => self.reply(who, Err(ProposeError::Busy)),
            Request::Sync => self.await_durable(now, who, self.publisher.version()),
        }
    }

    /// Like [`Self::handle_request`], for a change with a mark. `seen` is the generation of the tree that the caller
    /// saw.
    #[doc(hidden)]
    pub fn handle_change(&mut self, now: Now, ticket: Ticket, op: Op, mark: Mark, seen: u64) {
        // A write is based on the content that the caller saw, so it must not go to another tree.
        let is_dependent = matches!(op, Op::Write { .. }) && mark != Mark::Append;
        let generation = is_dependent.then_some(seen);
        self.callers.parked.push_back(Proposal {
            who: Who::Caller(ticket),
            op,
            mark,
            generation,
            deadline: now.at + PROPOSE_LIMIT,
            fate: Fate::Known,
        });
    }

    pub(super) fn await_durable(&mut self, now: Now, who: Who, version: u64) {
        // If the tree was replaced, `version` refers to the old one. Wait for all of the new tree, which has what the
        // cluster kept of the old.
        let is_current = self.publisher.generation() == self.tree().generation();
        let version = if is_current {
            version
        } else {
            self.dfsm.app().version()
        };
        self.callers.syncing.push(Awaiting {
            who,
            version,
            result: Ok(0),
            since: now.at,
            deadline: now.at + PROPOSE_LIMIT,
        });
    }

    fn reply(&mut self, who: Who, result: Result<u32, ProposeError>) {
        match who {
            Who::Caller(ticket) => self.outputs.push_back(Output::Answer(ticket, result)),
            Who::Merge(step, at) => self.merging.answered(step, at, result),
        }
    }

    /// Answers all calls that have left the queue with "outcome unknown".
    pub(super) fn abort_all(&mut self) {
        self.abort_delivered();
        self.fail_syncing(&ProposeError::Busy);
        self.abort_sent();
    }

    /// Answers the changes that have not come back with "outcome unknown".
    pub(super) fn abort_sent(&mut self) {
        self.callers.awaits_return = false;
        for (proposal, _) in std::mem::take(&mut self.callers.sent).into_values() {
            self.reply(proposal.who, Err(ProposeError::Busy));
        }
    }

    /// Answers the changes that wait for confirmation with "outcome unknown".
    pub(super) fn abort_delivered(&mut self) {
        for waiting in std::mem::take(&mut self.callers.delivered) {
            self.reply(waiting.who, Err(ProposeError::Busy));
        }
    }

    /// Decides what becomes of the waiting callers when the leader's tree, at `version`, replaces this member's. They
    /// keep waiting if the new tree continues the old one, and so has their changes. For an `fsync` it is enough
    /// that the new tree `lacks_nothing` that readers saw here.
    pub(super) fn outlast_tree(&mut self, version: u64, is_continued: bool, lacks_nothing: bool) {
        if is_continued && self.callers.awaits_return {
            // The others have applied what was delivered here, and nothing else.
            self.callers.send_again(u64::MAX);
        } else {
            self.abort_delivered();
        }
        if !lacks_nothing {
            self.fail_syncing(&ProposeError::Busy);
        }
        self.abort_sent();
        for caller in &mut self.callers.syncing {
            caller.version = version;
        }
    }

    /// Fails the changes after this version that wait for confirmation.
    pub(super) fn fail_after(&mut self, version: u64, error: &ProposeError) {
        let kept = self
            .callers
            .delivered
            .partition_point(|it| it.version <= version);
        for lost in self.callers.delivered.split_off(kept) {
            self.reply(lost.who, Err(error.clone()));
        }
    }

    /// Fails all callers that wait for `fsync`.
    pub(super) fn fail_syncing(&mut self, error: &ProposeError) {
        for failed in std::mem::take(&mut self.callers.syncing) {
            self.reply(failed.who, Err(error.clone()));
        }
    }

    /// A message of this process was applied, or has failed, on the tree of this version.
    pub(super) fn delivered(
        &mut self,
        now: Now,
        count: u64,
        result: Result<u32, OpError>,
        version: u64,
    ) {
        let lost = self.callers.sent.range(..count).count();
        if lost > 0 && self.dfsm.is_in_order(count) {
            let text =
                format!("corosync was overloaded and dropped {lost} messages; retransmitting them");
            self.log(Severity::Detail, text);
            self.callers.send_again(count);
        }
        self.notes.written = version;
        let Some((proposal, _)) = self.callers.sent.remove(&count) else {
            return;
        };
        if !self.quorum.is_quorate {
            let is_rejected = result.is_err() && self.session().is_some_and(Session::is_alone);
            let error = if is_rejected {
                proposal.failure(ProposeError::NoQuorum)
            } else {
                ProposeError::Busy
            };
            return self.reply(proposal.who, Err(error));
        }
        if self.dfsm.app().admission() == Admission::Postponed {
            return self.callers.park_before_unsent(proposal);
        }
        self.callers.delivered.push_back(Awaiting {
            who: proposal.who,
            version,
            result: result.map_err(ProposeError::from),
            since: now.at,
            deadline: proposal.deadline,
        });
    }

    /// Sends a message whose delivery shows whether earlier changes are lost, and gives up on callers
    /// that have waited too long; their change may still be applied.
    pub(super) fn look_for_lost(&mut self, now: Now) {
        let callers = &mut self.callers;
        let mut expired = Vec::new();
        // On a slow link, a call keeps waiting as long as earlier calls or a transfer make progress.
        let arrived_at = callers.moved_at;
        let moved_at = arrived_at.max(callers.answered_at);
        let mut waits = |who, deadline: Instant, moved_at: Option<Instant>| {
            let waits = now.at < deadline || moved_at.is_some_and(|at| now.at < at + PROPOSE_LIMIT);
            expired.extend((!waits).then_some(who));
            waits
        };
        callers
            .sent
            .retain(|_, (sent, _)| waits(sent.who, sent.deadline, moved_at));
        callers
            .delivered
            .retain(|caller| waits(caller.who, caller.deadline, moved_at));
        callers
            .syncing
            .retain(|caller| waits(caller.who, caller.deadline, arrived_at));
        callers
            .parked
            .retain(|parked| waits(parked.who, parked.deadline, moved_at));
        for who in expired {
            self.reply(who, Err(ProposeError::Busy));
        }
        let oldest = self.callers.sent.values().next();
        let is_late = oldest.is_some_and(|(_, sent)| now.at >= *sent + LATE_CHANGE);
        if is_late && self.entry.is_some() && !self.group.has_unsent() {
            // No such lock exists, so the message has no effect.
            let message = FuseMessage::UnlockRequest {
                checksum: Digest::default(),
                path: Bytes::from_static(b"priv/lock/-"),
            };
            self.send_aside(now, &message);
        }
    }

    /// Answers the callers whose changes are confirmed, or durable.
    pub(super) fn answer(&mut self, now: Now) {
        if !self.callers.delivered.is_empty() {
            self.answer_changes(now);
        }
        if !self.callers.syncing.is_empty() {
            self.answer_syncs(now);
        }
    }

    fn answer_changes(&mut self, now: Now) {
        let Some(session) = self.session().filter(|_| self.entry.is_some()) else {
            return;
        };
        let has_lease = |member| self.liveness.is_awaited(member);
        let (committed, mut confirmed) = (session.committed(), session.confirmed(has_lease));
        if self.merging.is_unfinished() {
            // These are the changes of the merge. Members that merge show nothing before they have finished.
            confirmed = session.received();
        }
        if self.disk.trouble().is_none() && !self.disk.is_behind(now.at) {
            confirmed = confirmed.min(self.progress().stored);
        }
        while let Some(first) = self.callers.delivered.front()
            && first.version <= confirmed
            && let Some(done) = self.callers.delivered.pop_front()
        {
            self.callers.answered_at = Some(now.at);
            self.reply(done.who, done.result);
        }
        let first = self.callers.first_version();
        let held = self
            .callers
            .held
            .filter(|(version, _)| Some(*version) == first);
        let first = first.filter(|version| *version <= committed);
        self.callers.held = held.or(first.map(|version| (version, now.at)));
    }

    fn answer_syncs(&mut self, now: Now) {
        let own = self.disk.synced();
        let is_current = own.generation == self.tree().generation() && !self.may_be_dropped();
        let own = is_current.then_some(own.version);
        let session = self.session().filter(|_| self.entry.is_some());
        let [by_all, by_prompt] = session.map_or([0, 0], |session| {
            [
                session.durable(|member| self.liveness.must_sync(session, member)),
                session.durable(|member| self.liveness.is_awaited(member)),
            ]
        });
        // Without quorum no change is under way, and only this node's disk can be asked.
        let is_cut_off = !self.quorum.is_quorate || self.refused.is_some();
        let needs_own_disk = is_cut_off || session.is_none() || self.facts().is_minority();
        let trouble = self.disk.trouble().cloned().map(ProposeError::from);
        for waiting in std::mem::take(&mut self.callers.syncing) {
            let is_here = own >= Some(waiting.version);
            let is_slow = trouble.is_some() || now.at >= waiting.since + LAG_TIMEOUT;
            let has_hung = now.at >= waiting.since + HUNG_DISK;
            let durable = if has_hung { by_prompt } else { by_all };
            // Its caller means the old tree, whose changes have yet to arrive.
            let is_early = self.publisher.is_withheld() && matches!(waiting.who, Who::Caller(_));
            let result = match &trouble {
                _ if durable >= waiting.version && (is_here || is_slow) && !is_early => Ok(0),
                _ if is_cut_off && is_here => {
                    let is_unsure =
                        self.callers.may_be_unsynced || matches!(waiting.who, Who::Merge(..));
                    if is_unsure {
                        Err(ProposeError::Busy)
                    } else {
                        Ok(0)
                    }
                }
                Some(error) if needs_own_disk => Err(error.clone()),
                _ => {
                    self.callers.syncing.push(waiting);
                    continue;
                }
            };
            self.reply(waiting.who, result);
        }
    }
}
