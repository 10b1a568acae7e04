//! The calls that wait on this node. A change is *parked* until it can be sent, then sent, delivered, and answered once it
//! is confirmed.
//!
//! If another member may have applied a change, its caller gets `EBUSY` (outcome unknown), whatever went wrong here.
//!
//! The callers on an excluded node may have changes under way. When the node returns, the leader's
//! lineage usually shows that the others have applied exactly the changes that were delivered to
//! this node. It then answers their callers, and sends the remaining changes again. The callers get
//! `EBUSY` if the leader's tree shows other changes, or if all members with that tree have
//! restarted or left the ring before they stored a later term.

mod answers;
mod sending;

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

pub(super) use self::{
    answers::{ChangeFacts, SyncFacts},
    sending::Sending,
};
use super::{Output, Outputs, Severity, Ticket, member::LocalMember};
use crate::{
    dcdb::{
        ProposeError, SyncSchedule,
        event::{Admission, Delivered},
        sync_schedule,
    },
    memdb::{Op, OpError},
    numbers::TreeVersion,
    timing::{LATE_CHANGE, PROPOSE_LIMIT, SYNCED_AFTER},
    wire::note::Mark,
};

/// Who waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Who {
    Caller(Ticket),
    /// A change of the merge: the number of the merge step, and the position of the change in that step.
    Merge(u64, usize),
    /// This daemon, which sees the outcome in the tree.
    Daemon,
}

/// The state of the attempts to send a change: whether other members may have applied it without this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    /// No other member can have applied it: no synchronization has begun while it was under way.
    NotApplied,
    /// One synchronization has begun. No other member can have applied it, unless a second one follows.
    Interrupted,
    /// Other members may have applied it: one has missed the first synchronization, or a legacy member has finished
    /// that synchronization, before this node was cut off.
    MaybeApplied,
}

#[derive(Clone, Debug)]
pub(super) struct Proposal {
    who: Who,
    op: Op,
    mark: Mark,
    /// Generation of the tree in which the caller saw the file, if the change depends on that.
    generation: Option<u64>,
    deadline: Instant,
    attempt: Attempt,
}

impl Proposal {
    pub(super) fn new(now: Instant, who: Who, op: Op, mark: Mark) -> Self {
        Self {
            who,
            op,
            mark,
            generation: None,
            deadline: now + PROPOSE_LIMIT,
            attempt: Attempt::NotApplied,
        }
    }

    /// The error for a change that this node will not apply.
    fn failure(&self, error: ProposeError) -> ProposeError {
        if self.attempt == Attempt::MaybeApplied {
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
    version: TreeVersion,
    result: Result<u32, ProposeError>,
    since: Instant,
    deadline: Instant,
    /// For how long after the answer the other members may not have synced the change.
    unsynced_for: Duration,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Callers {
    parked: VecDeque<Proposal>,
    /// The changes that were sent and not yet delivered, by sequence number, with the time of sending. An overloaded
    /// Corosync drops messages that it has accepted. It does keep their order, so when a message is delivered, all
    /// earlier ones that are still here are lost.
    sent: BTreeMap<u64, (Proposal, Instant)>,
    /// The changes that were applied here and wait to be confirmed, oldest first.
    delivered: VecDeque<Awaiting>,
    syncing: Vec<Awaiting>,
    /// When a change of this node was last answered.
    answered_at: Option<Instant>,
    /// The time by which the other members will have synced all changes that were answered here.
    synced_at: Option<Instant>,
    /// When something slow last made progress: the leader's tree, a large file, a member for whose state all wait, or
    /// this process after a pause. No call times out while that continues.
    progress_at: Option<Instant>,
    /// How often that has happened.
    progress_count: u64,
    /// Whether an answer came so shortly before the loss of quorum that the others may not have synced it.
    may_be_unsynced: bool,
    /// Whether the changes in `sent` wait for this member to return from an exclusion.
    awaits_return: bool,
    /// The answers that the merge has yet to take: its step, the position in that, and the result.
    for_merge: Vec<(u64, usize, Result<u32, ProposeError>)>,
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
            Who::Merge(..) | Who::Daemon => None,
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
        self.may_be_unsynced = self.synced_at.is_some_and(|at| now < at);
    }

    pub(super) fn note_progress(&mut self, now: Instant) {
        self.progress_at = Some(now);
        self.progress_count += 1;
    }

    pub(super) fn progress_count(&self) -> u64 {
        self.progress_count
    }

    /// When something slow last made progress.
    pub(super) fn progress_at(&self) -> Option<Instant> {
        self.progress_at
    }

    /// Makes each waiting `fsync` cover this version, the first that has everything that readers have seen here.
    pub(super) fn sync_at_least(&mut self, version: TreeVersion) {
        for caller in &mut self.syncing {
            caller.version = caller.version.max(version);
        }
    }

    /// A synchronization begins.
    pub(super) fn end_session(&mut self) {
        if self.awaits_return {
            return;
        }
        for (proposal, _) in self.sent.values_mut() {
            proposal.attempt = match proposal.attempt {
                Attempt::NotApplied => Attempt::Interrupted,
                Attempt::Interrupted | Attempt::MaybeApplied => Attempt::MaybeApplied,
            };
        }
    }

    /// A majority has stored a new term on a tree without the parked changes. So no earlier attempt can take effect.
    pub(super) fn forget_attempts(&mut self) {
        for proposal in &mut self.parked {
            proposal.attempt = Attempt::NotApplied;
        }
    }

    /// This member leaves during a synchronization. The others may still apply its sent changes, so
    /// their outcome is unknown.
    pub(super) fn leave_synchronization(&mut self) {
        for (proposal, _) in self.sent.values_mut() {
            proposal.attempt = Attempt::MaybeApplied;
        }
    }

    /// Keeps the callers waiting after this member was excluded. It has followed the majority's order until now, so
    /// the tree that it gets on its return shows which of their changes were applied.
    pub(super) fn await_return(&mut self) {
        self.awaits_return = true;
        for (proposal, _) in self.sent.values_mut() {
            proposal.attempt = Attempt::NotApplied;
        }
    }

    pub(super) fn awaits_return(&self) -> bool {
        self.awaits_return
    }

    /// The version for which the first caller waits.
    pub(super) fn first_version(&self) -> Option<TreeVersion> {
        self.delivered.front().map(|it| it.version)
    }

    /// The version for which an `fsync` waits, if that has waited longer than any change.
    pub(super) fn first_sync(&self) -> Option<TreeVersion> {
        let first = self.syncing.first()?;
        (Some(first.since) == self.waiting_since()).then_some(first.version)
    }

    /// The version for which the last caller waits.
    pub(super) fn last_version(&self) -> Option<TreeVersion> {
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
    pub(super) fn delivered_since(&self, version: TreeVersion) -> Option<Instant> {
        let at = self.delivered.partition_point(|it| it.version <= version);
        self.delivered.get(at).map(|it| it.since)
    }

    /// Since when a caller waits for a version above this one to be durable.
    pub(super) fn syncing_since(&self, version: TreeVersion) -> Option<Instant> {
        let first = self.syncing.iter().find(|it| it.version > version);
        first.map(|it| it.since)
    }

    /// Checks the invariants. `version` is that of the working tree.
    pub(super) fn validate(&self, version: TreeVersion) -> Result<(), &'static str> {
        let versions = self.delivered.iter().map(|caller| caller.version);
        ensure!(
            versions.chain([version]).is_sorted(),
            "callers wait for versions that the tree has, in ascending order"
        );
        Ok(())
    }

    /// The highest version that a caller wants to be durable.
    pub(super) fn wanted(&self) -> TreeVersion {
        self.syncing
            .iter()
            .map(|it| it.version)
            .max()
            .unwrap_or_default()
    }

    /// Parks the change of a caller who saw the tree of the generation `seen`.
    pub(super) fn park(&mut self, mut proposal: Proposal, seen: u64) {
        // A write is based on the content that the caller saw, so it must not go to another tree.
        let is_dependent = matches!(proposal.op, Op::Write { .. }) && proposal.mark != Mark::Append;
        proposal.generation = is_dependent.then_some(seen);
        self.parked.push_back(proposal);
    }

    pub(super) fn await_durable(&mut self, now: Instant, who: Who, version: TreeVersion) {
        self.syncing.push(Awaiting {
            who,
            version,
            result: Ok(0),
            since: now,
            deadline: now + PROPOSE_LIMIT,
            unsynced_for: Duration::ZERO,
        });
    }

    pub(super) fn is_syncing(&self) -> bool {
        !self.syncing.is_empty()
    }

    pub(super) fn take_for_merge(&mut self) -> Vec<(u64, usize, Result<u32, ProposeError>)> {
        std::mem::take(&mut self.for_merge)
    }

    fn reply(&mut self, who: Who, result: Result<u32, ProposeError>, out: &mut Outputs) {
        match who {
            Who::Caller(ticket) => out.push(Output::Answer(ticket, result)),
            Who::Merge(step, at) => self.for_merge.push((step, at, result)),
            Who::Daemon => {}
        }
    }

    /// Answers all calls that have left the queue with "outcome unknown".
    pub(super) fn abort_all(&mut self, out: &mut Outputs) {
        self.abort_delivered(out);
        self.fail_syncing(&ProposeError::Busy, out);
        self.abort_sent(out);
    }

    /// Answers the changes that were sent and not delivered with "outcome unknown".
    pub(super) fn abort_sent(&mut self, out: &mut Outputs) {
        self.awaits_return = false;
        for (proposal, _) in std::mem::take(&mut self.sent).into_values() {
            self.reply(proposal.who, Err(ProposeError::Busy), out);
        }
    }

    /// Answers the changes that wait for confirmation with "outcome unknown".
    pub(super) fn abort_delivered(&mut self, out: &mut Outputs) {
        for waiting in std::mem::take(&mut self.delivered) {
            self.reply(waiting.who, Err(ProposeError::Busy), out);
        }
    }

    /// Decides what becomes of the waiting callers when the leader's tree, at `version`, replaces this member's. They
    /// keep waiting if the new tree continues the old one, and so has their changes. For an `fsync` it is enough
    /// that the new tree `lacks_nothing` that readers saw here.
    pub(super) fn handle_replaced_tree(
        &mut self,
        version: TreeVersion,
        is_continued: bool,
        lacks_nothing: bool,
        out: &mut Outputs,
    ) {
        if is_continued && self.awaits_return {
            // The others have applied what was delivered here, and nothing else.
            self.send_again(u64::MAX);
        } else {
            self.abort_delivered(out);
        }
        if !lacks_nothing {
            self.fail_syncing(&ProposeError::Busy, out);
        }
        self.abort_sent(out);
        for caller in &mut self.syncing {
            caller.version = version;
        }
    }

    /// Fails the changes after this version that wait for confirmation.
    pub(super) fn fail_after(
        &mut self,
        version: TreeVersion,
        error: &ProposeError,
        out: &mut Outputs,
    ) {
        let kept = self.delivered.partition_point(|it| it.version <= version);
        for lost in self.delivered.split_off(kept) {
            self.reply(lost.who, Err(error.clone()), out);
        }
    }

    /// Fails all callers that wait for `fsync`.
    pub(super) fn fail_syncing(&mut self, error: &ProposeError, out: &mut Outputs) {
        for failed in std::mem::take(&mut self.syncing) {
            self.reply(failed.who, Err(error.clone()), out);
        }
    }

    /// If this process has sent the message, makes its caller wait for the confirmation, unless the change must fail or be
    /// sent again.
    pub(super) fn delivered(
        &mut self,
        now: Instant,
        member: &LocalMember,
        event: &Delivered,
        out: &mut Outputs,
    ) {
        let (result, version) = (event.delivery.result, event.version);
        let Some(count) = event.own else {
            return;
        };
        let lost = self.sent.range(..count).count();
        if lost > 0 && member.dfsm.is_in_order(count) {
            let text =
                format!("corosync was overloaded and dropped {lost} messages; retransmitting them");
            out.log(Severity::DaemonLog, text);
            self.send_again(count);
        }
        let Some((proposal, _)) = self.sent.remove(&count) else {
            return;
        };
        if !member.quorum.is_quorate {
            let is_rejected = result.is_err() && member.is_alone();
            let error = if is_rejected {
                proposal.failure(ProposeError::NoQuorum)
            } else {
                ProposeError::Busy
            };
            return self.reply(proposal.who, Err(error), out);
        }
        // No member has applied a save that one of them does not know. The next attempt decides what its caller gets.
        if event.admission == Admission::Postponed || result == Err(OpError::Unsupported) {
            return self.park_before_unsent(proposal);
        }
        let mut unsynced_for = SYNCED_AFTER;
        if matches!(proposal.op, Op::Save { .. }) || sync_schedule::may_wait(proposal.op.path()) {
            unsynced_for += SyncSchedule::LATEST;
        }
        self.delivered.push_back(Awaiting {
            who: proposal.who,
            version,
            result: result.map_err(ProposeError::from),
            since: now,
            deadline: proposal.deadline,
            unsynced_for,
        });
    }

    /// Gives up on callers that have waited too long; their change may still be applied.
    pub(super) fn expire(&mut self, now: Instant, out: &mut Outputs) {
        let mut expired = Vec::new();
        // On a slow link, a call keeps waiting as long as earlier calls or a transfer make progress.
        let arrived_at = self.progress_at;
        let progress_at = arrived_at.max(self.answered_at);
        let mut waits = |who, deadline: Instant, progress_at: Option<Instant>| {
            let waits = now < deadline || progress_at.is_some_and(|at| now < at + PROPOSE_LIMIT);
            expired.extend((!waits).then_some(who));
            waits
        };
        self.sent
            .retain(|_, (sent, _)| waits(sent.who, sent.deadline, progress_at));
        self.delivered
            .retain(|caller| waits(caller.who, caller.deadline, progress_at));
        self.syncing
            .retain(|caller| waits(caller.who, caller.deadline, arrived_at));
        self.parked
            .retain(|parked| waits(parked.who, parked.deadline, progress_at));
        for who in expired {
            self.reply(who, Err(ProposeError::Busy), out);
        }
    }

    /// Whether a change has been under way for so long that it may be lost.
    pub(super) fn is_late(&self, now: Instant) -> bool {
        let oldest = self.sent.values().next();
        oldest.is_some_and(|(_, sent)| now >= *sent + LATE_CHANGE)
    }
}
