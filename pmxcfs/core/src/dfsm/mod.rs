//! The replicated state machine that both groups share: synchronizes the members, and determines
//! the order in which messages reach the group's [`App`].
//!
//! A core without socket, clock, thread or random source. Membership changes, messages and time
//! come in through `handle_*`; actions are returned by [`Dfsm::poll_action`], in order.
//!
//! A membership change with two or more members starts a synchronization: the process on the lowest
//! node sends its epoch, every member answers with its state, all evaluate the same states, and
//! members whose state differs from the leader's wait for its updates. See
//! `docs/internals/replication.md`.
//!
//! Invariants:
//! - every decision depends only on what all members of the configuration have received, in the same
//!   order;
//! - no message can make this process panic; a protocol violation makes it leave and rejoin, which
//!   starts a new synchronization;
//! - each queue is bounded by what members can have in flight during one synchronization
//!   ([`QUEUE_LIMIT`]); a member that exceeds the limit leaves.
//!
//! # Messages in each mode
//!
//! - A normal message is applied in `Synced`, and queued in `Start`, `StartSync` and `Update`.
//! - `SYNC_START` makes a member in `StartSync` or `Synced` adopt the epoch and send its claim or
//!   state; a sole member ignores it. In `Start` and `Update`, the member leaves.
//! - `STATE` is collected in `StartSync`, and `UPDATE` in `Update`. Both are ignored in `Synced`.
//!   In any other mode, the member leaves.
//! - At `UPDATE_COMPLETE`, a member in `Update` adopts the leader's tree, and one in `Synced`
//!   drains the queue. In any other mode, the member leaves.
//! - `VERIFY_REQUEST` and `VERIFY` are ignored outside `Synced`.
//! - An unknown type is ignored in `Synced`. In any other mode, the member leaves.
//!
//! Apart from normal messages, notes and `SYNC_START`, only messages of the current epoch count.
//! Instead of queueing a message from a process that is not a member, the node leaves. Messages
//! with an older protocol version are ignored. In the configuration group, a member leaves when it
//! receives a message shorter than its header or a normal message that it cannot decode. The status
//! group ignores malformed content.

mod claims;
mod delivery;
mod interface;
mod queue;
mod replicated;
mod state_timer;
#[cfg(test)]
mod tests;
mod verification;

use std::collections::VecDeque;

use bytes::Bytes;

pub(crate) use self::claims::UPDATE_STEP;
pub use self::interface::{
    Action, App, Delivery, Evaluation, Mode, NormalMessage, Opening, Violation,
};
pub use self::replicated::Replicated;
use self::{
    queue::MessageQueue,
    state_timer::{StateTimer, Verdict},
    verification::{Verification, first_verification},
};
#[cfg(test)]
pub(crate) use self::{
    state_timer::{SILENT_MEMBER_SECS, STATE_TIMEOUT_SECS},
    verification::{VERIFY_INTERVAL_SECS, VERIFY_SETTLE_SECS},
};
use crate::{
    memdb::Digest,
    wire::{
        DecodeError, MemberId,
        dfsm::{Epoch, Message},
        note::Aside,
    },
};

/// How many messages may wait during a synchronization.
pub(crate) const QUEUE_LIMIT: usize = 65_536;

/// A member of the group, this process included, and what it has sent in the current synchronization.
#[derive(Clone, Debug)]
struct Peer {
    id: MemberId,
    synced: bool,
    claim: Option<Bytes>,
    /// Empty if this process [does without it](Dfsm::do_without).
    state: Option<Bytes>,
    /// The position of an earlier member that sends the same state for both.
    same_state_as: Option<usize>,
}

/// The state machine of one member of a group. It does not own its [`App`]: each input that may call that borrows it.
#[derive(Clone, Debug)]
pub struct Dfsm {
    /// See [`App::PROTOCOL`].
    protocol: u32,
    own: MemberId,
    mode: Mode,
    /// Sorted by node, then process.
    members: Vec<Peer>,
    is_member: bool,
    /// Whether this process has sent a claim, and not yet its state.
    owes_state: bool,
    /// Whether it has ever sent a claim. Without claims, it sends exactly what a C daemon does.
    has_claimed: bool,
    epoch: Epoch,
    epoch_counter: u32,
    count: u64,
    /// The last sequence number when messages were last sent again.
    resent_at: u64,
    queue: MessageQueue,
    sync_queue: VecDeque<NormalMessage>,
    updates: Vec<Bytes>,
    /// See [`Evaluation::updater`].
    updater: Option<MemberId>,
    verification: Verification,
    verify_counter: u64,
    next_verify: Option<u64>,
    /// Whether this process requests verifications until the members change, as the lowest node does. It does after it
    /// has updated others: a C daemon that writes while it is updated ends with another tree.
    is_verifier: bool,
    synced_since: u64,
    state_timer: StateTimer,
    actions: VecDeque<Action>,
}

impl Dfsm {
    /// A process that has not yet joined. All times are seconds of one clock, which need not start
    /// in 1970.
    pub fn new(protocol: u32, own: MemberId) -> Self {
        Self {
            protocol,
            own,
            mode: Mode::Start,
            members: Vec::new(),
            is_member: false,
            owes_state: false,
            has_claimed: false,
            epoch: Epoch::default(),
            epoch_counter: 0,
            count: 0,
            resent_at: 0,
            queue: MessageQueue::default(),
            sync_queue: VecDeque::new(),
            updates: Vec::new(),
            updater: None,
            verification: Verification::default(),
            verify_counter: first_verification(own),
            next_verify: None,
            is_verifier: false,
            synced_since: 0,
            state_timer: StateTimer::default(),
            actions: VecDeque::new(),
        }
    }

    /// This process.
    pub fn own(&self) -> MemberId {
        self.own
    }

    /// Sets the ID of this process: the node ID becomes known with the connection.
    pub fn set_own(&mut self, own: MemberId) {
        if own.node != self.own.node {
            self.verify_counter = first_verification(own);
        }
        self.own = own;
    }

    /// State of this process in the group.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Processes of the group, in member order.
    pub fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.members.iter().map(|member| member.id)
    }

    /// Whether this process runs on the lowest node of the group.
    pub(crate) fn is_lowest(&self) -> bool {
        self.members
            .first()
            .is_some_and(|member| member.id.node == self.own.node)
    }

    /// Number of messages waiting for the end of the synchronization.
    pub fn queued(&self) -> usize {
        self.queue.len() + self.sync_queue.len()
    }

    /// Takes the next action.
    #[must_use]
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Creates a normal message of this process; the caller must send it immediately.
    ///
    /// Returns its sequence number, which identifies the [`Action::Answer`].
    #[must_use]
    pub fn make_normal(&mut self, now: u32, subtype: u16, payload: Bytes) -> (u64, Bytes) {
        self.count += 1;
        let message = Message::Normal {
            subtype,
            time: now,
            count: self.count,
            payload,
        };
        (self.count, message.encode(self.protocol))
    }

    /// Whether the message with this sequence number arrives after all earlier ones of this process. One
    /// that was sent again follows those that were under way then.
    pub(crate) fn is_in_order(&self, count: u64) -> bool {
        count > self.resent_at
    }

    /// A message that must be sent could not be sent.
    pub fn handle_send_failure(&mut self, error: &str) {
        self.leave(format!("could not send to the group: {error}"));
    }

    /// The process left the group or lost the connection: start over. Sequence numbers continue.
    pub fn restart(&mut self) {
        if matches!(self.mode, Mode::VersionError | Mode::Error) {
            return;
        }
        self.mode = Mode::Start;
        self.is_member = false;
        self.members.clear();
        self.queue.clear();
        self.drop_synchronization();
        self.sync_queue.clear();
        self.actions.clear();
    }

    /// The membership changed. `joined`: whether there are new members.
    pub fn handle_membership(
        &mut self,
        app: &mut impl App,
        now: u64,
        members: &[MemberId],
        joined: bool,
    ) {
        self.epoch = self.next_epoch(now);
        self.verification = Verification {
            id: self.verify_counter,
            ..Verification::default()
        };
        self.sync_queue.clear();
        self.is_member = false;
        self.is_verifier = false;
        if self.mode.is_error() {
            return;
        }
        self.drop_synchronization();
        self.drop_openings();
        let mut sorted: Vec<MemberId> = members.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        let new = |id| Peer {
            id,
            synced: false,
            claim: None,
            state: None,
            same_state_as: None,
        };
        self.members = sorted.iter().copied().map(new).collect();
        self.is_member = sorted.contains(&self.own);
        if !self.is_member {
            if self.mode != Mode::Start {
                self.leave("this process is not a member any more".into());
            }
            return;
        }
        let lowest = self.is_lowest();
        app.membership(&sorted, lowest);
        if sorted.len() == 1 {
            self.set_synced_flags();
            self.enter_synced(app, now);
            return;
        }
        if joined && !self.resend_queue() {
            return;
        }
        self.await_synchronization(now);
        if lowest {
            let (time, epoch) = (seconds(now), self.epoch);
            self.send(&Message::SyncStart { time, epoch }, true);
        }
    }

    /// Handles a message of the group.
    pub fn handle_message(&mut self, app: &mut impl App, now: u64, from: MemberId, bytes: &Bytes) {
        if self.mode.is_error() {
            return;
        }
        if self.epoch_counter == 0 {
            return self.leave("a message came before any membership".into());
        }
        let message = match Message::decode(self.protocol, bytes.clone()) {
            Ok(message) => message,
            Err(DecodeError::OlderVersion { theirs, .. }) => {
                let text = format!("ignored a message of protocol version {theirs} from {from}");
                return self.actions.push_back(Action::Log(text));
            }
            Err(error @ DecodeError::NewerVersion { .. }) => {
                return self.fail(Mode::VersionError, format!("message from {from}: {error}"));
            }
            Err(error) => return self.leave(format!("message from {from}: {error}")),
        };
        let message = match message {
            Message::Normal {
                subtype,
                time,
                count,
                payload,
            } => {
                let raw = bytes.clone();
                let normal = NormalMessage {
                    from,
                    count,
                    subtype,
                    time,
                    payload,
                    raw,
                };
                return self.handle_normal(app, now, normal);
            }
            message => message,
        };
        if let Some(aside) = Aside::of(&message) {
            return self.handle_aside(app, now, from, aside);
        }
        let is_start = matches!(message, Message::SyncStart { .. });
        if !is_start && message.epoch() != Some(self.epoch) {
            return;
        }
        self.handle_state_message(app, now, from, message);
    }

    /// Must be called at least every few seconds.
    pub fn handle_tick(&mut self, app: &mut impl App, now: u64) {
        if self.mode == Mode::StartSync {
            self.wait_for_states(now);
        }
        if app.verifies() {
            self.request_verification(now);
        }
    }

    fn await_synchronization(&mut self, now: u64) {
        self.mode = Mode::StartSync;
        self.state_timer.begin(now);
    }

    fn wait_for_states(&mut self, now: u64) {
        let lower = self.members.partition_point(|member| member.id < self.own);
        let verdict = self.state_timer.check(now, lower);
        if verdict == Verdict::Wait {
            return;
        }
        let silent: Vec<String> = self.awaited().1.iter().map(MemberId::to_string).collect();
        let text = format!("still waiting for the state of {}", silent.join(", "));
        if verdict == Verdict::Leave {
            self.leave(text);
        } else {
            self.actions.push_back(Action::Log(text));
        }
    }

    fn handle_state_message(
        &mut self,
        app: &mut impl App,
        now: u64,
        from: MemberId,
        message: Message,
    ) {
        let mode = self.mode;
        match (mode, message) {
            (Mode::StartSync, Message::SyncStart { epoch, .. }) => {
                self.start_synchronization(app, now, from, epoch);
            }
            // Corosync may leave out that a member went away and came back. The others saw it and wait
            // for all states. A C daemon ignores this, and they wait until the next change.
            (Mode::Synced, Message::SyncStart { epoch, .. }) if self.members.len() > 1 => {
                self.await_synchronization(now);
                self.start_synchronization(app, now, from, epoch);
            }
            // Checksum messages only make sense when all are in sync. Proxmox VE's pmxcfs leaves
            // the group here.
            (
                Mode::StartSync | Mode::Update | Mode::Start,
                Message::VerifyRequest { .. } | Message::Verify { .. },
            )
            | (
                Mode::Synced,
                Message::SyncStart { .. }
                | Message::State { .. }
                | Message::Update { .. }
                | Message::Unknown { .. },
            ) => {}
            (Mode::StartSync, Message::State { blob, .. }) => {
                self.collect_state(app, now, from, blob)
            }
            (Mode::Update, Message::Update { payload, .. }) => {
                if self.updates.len() >= UPDATE_LIMIT {
                    return self.leave("the leader sends more entries than a tree may have".into());
                }
                self.updates.push(payload);
            }
            (Mode::Update, Message::UpdateComplete { .. }) => self.finish_update(app, now),
            (Mode::Synced, Message::UpdateComplete { .. }) => {
                self.set_synced_flags();
                self.drain_queue(app, now);
            }
            (Mode::Synced, Message::VerifyRequest { id, .. }) => {
                self.verify_request(app, now, from, id)
            }
            (Mode::Synced, Message::Verify { id, checksum, .. }) => self.verify(id, &checksum),
            (_, message) => {
                let kind = message.kind();
                self.leave(format!("message of type {kind} from {from} while {mode:?}"));
            }
        }
    }

    fn start_synchronization(
        &mut self,
        app: &mut impl App,
        now: u64,
        from: MemberId,
        epoch: Epoch,
    ) {
        if self
            .members
            .first()
            .is_some_and(|lowest| lowest.id.node != from.node)
        {
            // Follow it anyway: other members do, and ignoring it would split the epochs.
            let text = format!("{from} started a synchronization without being the lowest node");
            self.actions.push_back(Action::Log(text));
        }
        self.epoch = epoch;
        self.state_timer.started();
        self.drop_synchronization();
        if let Some(claim) = app.claim(now) {
            (self.owes_state, self.has_claimed) = (true, true);
            return self.send(&Aside::Claim(epoch, claim).into_message(), true);
        }
        let blob = app.state(now);
        self.send_state(now, blob);
    }

    fn send_state(&mut self, now: u64, blob: Bytes) {
        let (time, epoch) = (seconds(now), self.epoch);
        self.send(&Message::State { time, epoch, blob }, true);
    }

    fn collect_state(&mut self, app: &mut impl App, now: u64, from: MemberId, blob: Bytes) {
        if blob.is_empty() {
            return;
        }
        let Some(member) = self.members.iter_mut().find(|member| member.id == from) else {
            return self.leave(format!("state from {from}, which is not a member"));
        };
        if member.state.replace(blob).is_some_and(|it| !it.is_empty()) {
            return self.leave(format!("second state from {from} in one round"));
        }
        self.state_timer.extend(now);
        self.continue_synchronization(app, now);
    }

    /// Sends this member's state, and evaluates all, as far as the claims and states so far allow.
    fn continue_synchronization(&mut self, app: &mut impl App, now: u64) {
        self.send_state_if_due(app, now);
        let collected = |member: &Peer| {
            let sender = member
                .same_state_as
                .map_or(Some(member), |at| self.members.get(at))?;
            Some((member.id, sender.state.clone()?))
        };
        let states: Option<Vec<_>> = self.members.iter().map(collected).collect();
        if let Some(states) = states.filter(|_| self.mode == Mode::StartSync) {
            self.evaluate(app, now, &states);
        }
    }

    fn evaluate(&mut self, app: &mut impl App, now: u64, states: &[(MemberId, Bytes)]) {
        let Some(own) = states.iter().position(|(id, _)| *id == self.own) else {
            return self.leave("this process is not in its own member list".into());
        };
        let evaluation = match app.evaluate(now, states, own) {
            Ok(evaluation) => evaluation,
            Err(Violation(reason)) => return self.leave(reason),
        };
        for (member, synced) in self.members.iter_mut().zip(&evaluation.synced) {
            member.synced = *synced;
        }
        self.updater = evaluation.updater;
        if app.drops_waiting() {
            self.queue.clear();
        }
        if let Some(updates) = evaluation.updates {
            let (time, epoch) = (seconds(now), self.epoch);
            for payload in updates {
                self.send(
                    &Message::Update {
                        time,
                        epoch,
                        payload,
                    },
                    false,
                );
            }
            self.send(&Message::UpdateComplete { time, epoch }, true);
            if evaluation.synced.contains(&false) {
                self.is_verifier = true;
                self.next_verify = Some(now);
            }
        }
        self.send_normals(now, evaluation.messages);
        if evaluation.synced.get(own) == Some(&true) {
            self.drop_states();
            self.enter_synced(app, now);
        } else {
            self.mode = Mode::Update;
            self.drain_queue(app, now);
        }
    }

    fn finish_update(&mut self, app: &mut impl App, now: u64) {
        let updates = std::mem::take(&mut self.updates);
        if let Err(Violation(reason)) = app.commit(now, updates) {
            return self.leave(reason);
        }
        self.set_synced_flags();
        self.drop_states();
        self.set_synced(now);
        let messages = app.synced(now);
        self.send_normals(now, messages);
        while let Some(message) = self.sync_queue.pop_front() {
            if !self.deliver(app, now, message) {
                return;
            }
        }
        self.drain_queue(app, now);
    }

    fn enter_synced(&mut self, app: &mut impl App, now: u64) {
        self.set_synced(now);
        let messages = app.synced(now);
        self.send_normals(now, messages);
        self.drain_queue(app, now);
    }

    fn set_synced(&mut self, now: u64) {
        self.mode = Mode::Synced;
        self.synced_since = now;
        self.state_timer.synced();
    }

    fn send_normals(&mut self, now: u64, messages: Vec<(u16, Bytes)>) {
        for (subtype, payload) in messages {
            let (_, message) = self.make_normal(seconds(now), subtype, payload);
            self.actions.push_back(Action::Send {
                message,
                or_leave: false,
            });
        }
    }

    fn send(&mut self, message: &Message, or_leave: bool) {
        let message = message.encode(self.protocol);
        self.actions.push_back(Action::Send { message, or_leave });
    }

    fn set_synced_flags(&mut self) {
        for member in &mut self.members {
            member.synced = true;
        }
    }

    fn drop_states(&mut self) {
        self.owes_state = false;
        for member in &mut self.members {
            member.claim = None;
            member.state = None;
            member.same_state_as = None;
        }
    }

    fn drop_synchronization(&mut self) {
        self.drop_states();
        self.updates.clear();
    }

    fn leave(&mut self, reason: String) {
        self.fail(Mode::Leave, reason);
    }

    pub(crate) fn fail(&mut self, mode: Mode, reason: String) {
        let rank = |mode| match mode {
            Mode::Error => 3,
            Mode::VersionError => 2,
            Mode::Leave => 1,
            _ => 0,
        };
        if rank(mode) > rank(self.mode) {
            self.mode = mode;
            self.actions.push_back(Action::Leave { reason });
        }
    }
}

/// Maximum number of entries that a leader may send: as many as a tree may have, with room for
/// trees that grew before limits were enforced.
const UPDATE_LIMIT: usize = 4 * 262_144;

/// Truncates a time to the 32 bits of the wire format.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the wire has the low 32 bits"
)]
fn seconds(now: u64) -> u32 {
    now as u32
}
