//! The rotating token: message order, flow control and retransmission. Holding it is in `hold.rs`.
//!
//! Invariants: a token is accepted once (its `token_seq` must be higher than the last); a node
//! removes its additions to `fcc` and `backlog` at its next visit; `aru` in the token is never left
//! above this node's own; only the predecessor's token is accepted.
//!
//! The holder:
//!
//! 1. retransmits what others request in the token, and requests what it has missed for
//!    `miss_count_const` visits;
//! 2. sends up to `max_messages` frames; all nodes share `window_size` per rotation, in proportion
//!    to their backlog;
//! 3. discards messages that two consecutive tokens have shown to be received everywhere;
//! 4. passes the token on, and repeats it every `token_retransmit` until it is known to have
//!    arrived.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::hold::{Arrived, Hold};
use super::ordering::{SortQueue, Stored, WINDOW};
use super::timeouts::Timeouts;
use super::timer::Timer;
use super::{Delivery, Destination, Discard, Event, GatherReason, Lane, Srp, State};
use crate::wire::srp::{
    ENCAPSULATED_NOT, ENCAPSULATED_OLD, Header, MCAST_HEADER_LEN, Mcast, NodeId, OrfToken, SeqNo,
};

/// Maximum time until the token of a ring that is being formed is retransmitted.
const FORMING_RETRANSMIT: Duration = Duration::from_millis(250);
/// Maximum number of messages retransmitted without a request.
const REPEAT_MAX: usize = 100;

/// State kept between token visits.
#[derive(Debug)]
pub(super) struct Rotation {
    /// `token_seq` of the last accepted token.
    token_seq: SeqNo,
    /// `aru` and `seq` of the last accepted token.
    last_aru: SeqNo,
    last_seq: SeqNo,
    /// Rotations in which `aru` did not advance.
    aru_count: u32,
    /// Tokens with unchanged `seq`.
    seq_unchanged: u32,
    /// Who may be holding the token.
    pub(super) hold: Hold,
    /// When the token was here or was retransmitted.
    visited: Option<Instant>,
    /// This node's share in `fcc` and `backlog` of the token.
    pub(super) sent_before: u32,
    backlog_before: u32,
    /// The last token sent, unchanged, for retransmission.
    pub(super) last_token: Option<Bytes>,
    /// Every member has received all messages up to this one.
    pub(super) stable: SeqNo,
}

impl Default for Rotation {
    fn default() -> Self {
        Self {
            token_seq: SeqNo::BEFORE_ZERO,
            last_aru: SeqNo::ZERO,
            last_seq: SeqNo::ZERO,
            aru_count: 0,
            seq_unchanged: 0,
            hold: Hold::default(),
            visited: None,
            sent_before: 0,
            backlog_before: 0,
            last_token: None,
            stable: SeqNo::ZERO,
        }
    }
}

impl Rotation {
    /// Pretends that these were the numbers of the last token.
    #[cfg(test)]
    pub(super) fn after(token_seq: SeqNo, aru: SeqNo) -> Self {
        Self {
            token_seq,
            last_aru: aru,
            last_seq: aru,
            stable: aru,
            ..Self::default()
        }
    }

    /// A message is about to be sent, so the ring is not idle any more.
    pub(super) fn note_news(&mut self) {
        self.seq_unchanged = 0;
    }

    /// Whether the token has not been here or retransmitted for this long.
    pub(super) fn is_silent_for(&self, now: Instant, time: Duration) -> bool {
        let since = |at| now.saturating_duration_since(at);
        self.visited.is_some_and(|at| since(at) >= time)
    }
}

impl Srp {
    pub(super) fn handle_orf_token(
        &mut self,
        now: Instant,
        mut token: OrfToken,
    ) -> Result<(), Discard> {
        if !matches!(self.state, State::Operational | State::Recovery(_)) {
            return Err(Discard::Unexpected);
        }
        if token.ring != self.ring {
            return Err(Discard::Foreign);
        }
        if token.header.node != self.predecessor() {
            // A replay of a token sent to another node: with two tokens, a number could be used
            // twice.
            return Err(Discard::Implausible);
        }
        if token.token_seq.is_up_to(self.rotation.token_seq) {
            if token.token_seq == self.rotation.token_seq {
                self.handle_second_token(now);
            }
            return Err(Discard::Duplicate);
        }
        let high = self.active_queue().high();
        // Sequence numbers are assigned only at token visits, so none can be higher than the
        // token's. An `aru` set by a node that is not a member would never rise again.
        let is_stranger =
            token.aru_addr != NodeId::NONE && !self.ring_order.contains(&token.aru_addr);
        if token.seq.is_before(high) || token.seq.is_before(token.aru) || is_stranger {
            return Err(Discard::Implausible);
        }
        self.stats.tokens_accepted += 1;
        let forward = self.note_progress(now, &token);
        let is_recovering = matches!(self.state, State::Recovery(_));
        if is_recovering && self.rotation.seq_unchanged > self.config.fail_recv_const {
            // Recovery ends a few rotations after the last message; this one is stuck.
            self.enter_gather(now, GatherReason::TokenLostInRecovery);
            return Ok(());
        }
        self.release(token.aru);
        let last_aru = std::mem::replace(&mut self.rotation.last_aru, token.aru);

        let backlog = self.backlog();
        self.stats.tokens.note(now, backlog);
        self.congestion
            .begin_visit(now, token.fcc != self.rotation.sent_before);
        let mut allowed = self.flow_control(&token, backlog);
        let is_repeating = self.repeat_messages(token.seq);
        let resent = self.retransmit(&mut token, last_aru, &mut allowed);
        self.request_missing(&mut token);
        let is_busy = resent > 0 || !token.rtr.is_empty();
        let cancel = self.config.cancel_token_hold_on_retransmit && is_busy;
        if cancel {
            self.rotation.hold.is_likely = false;
        }
        let is_over = self.end_visit(now, token, resent, allowed, last_aru, forward || cancel);
        if is_over && is_repeating {
            self.event(Event::Repeated);
        }
        Ok(())
    }

    /// Sends what may be sent, and passes the token on or holds it. Returns false if this node has
    /// left the ring instead.
    pub(super) fn end_visit(
        &mut self,
        now: Instant,
        mut token: OrfToken,
        resent: u32,
        allowed: u32,
        last_aru: SeqNo,
        forward: bool,
    ) -> bool {
        let backlog = self.backlog();
        let is_complete = token.rtr.is_empty()
            && token.aru == token.seq
            && self.active_queue().aru() == token.seq;
        let before = Arrived {
            seq: token.seq,
            is_complete,
        };
        let new = self.send_new(&mut token, allowed);
        let sent = resent + new;
        token.fcc = token
            .fcc
            .wrapping_add(sent)
            .wrapping_sub(self.rotation.sent_before);
        token.backlog = token
            .backlog
            .wrapping_add(backlog)
            .wrapping_sub(self.rotation.backlog_before);
        self.rotation.sent_before = sent;
        self.rotation.backlog_before = backlog;

        if self.lower_aru(&mut token, last_aru) {
            self.membership.failed_to_receive = true;
            self.membership.failed.insert(self.node);
            self.enter_gather(now, GatherReason::FailedToReceive);
            return false;
        }
        self.rotation.token_seq = token.token_seq;
        let holding_time = self.holding_time(&token, before, new, forward);
        if self.rotation.hold.is_likely {
            self.congestion.token_kept();
        }
        self.pass_on(now, token, holding_time);
        true
    }

    /// The node that sends the token to this one.
    pub(super) fn predecessor(&self) -> NodeId {
        let before = self.ring_order.iter().rev().find(|node| **node < self.node);
        before
            .or(self.ring_order.last())
            .copied()
            .unwrap_or(self.node)
    }

    /// Counts rotations without messages; returns whether to pass the token on at once by the rule
    /// of all nodes.
    fn note_progress(&mut self, now: Instant, token: &OrfToken) -> bool {
        let rotation = &mut self.rotation;
        if token.seq == rotation.last_seq {
            rotation.seq_unchanged = rotation.seq_unchanged.saturating_add(1);
            if !self.timers.is_running(Timer::Merge) {
                self.timers.start(Timer::Merge, now, self.config.merge);
            }
        } else {
            rotation.seq_unchanged = 0;
            self.timers.stop(Timer::Merge);
        }
        self.timers.stop(Timer::Hold);
        self.rotation.last_seq = token.seq;
        let idle = self.config.seqno_unchanged_const;
        let unchanged = self.rotation.seq_unchanged;
        let is_rep = self.is_rep();
        let is_idle = if is_rep {
            unchanged > idle
        } else {
            unchanged >= idle
        };
        self.rotation.hold.is_likely = is_idle;
        !(is_rep && is_idle)
    }

    /// Releases messages that, according to two successive tokens, every member has.
    fn release(&mut self, aru: SeqNo) {
        if matches!(self.state, State::Operational) {
            let everywhere = aru.earlier(self.rotation.last_aru);
            self.rotation.stable = self.rotation.stable.later(everywhere);
            if self.config.delivery == Delivery::Safe {
                self.deliver_up_to(self.delivery_limit());
            }
            self.regular.release(everywhere);
        }
    }

    /// Whether messages of the ring have not arrived yet.
    pub(crate) fn lacks_messages(&self) -> bool {
        let last = self.regular.high().later(self.rotation.last_seq);
        !matches!(self.state, State::Operational) || self.regular.aru().is_before(last)
    }

    /// Number of messages waiting for this token.
    pub(super) fn backlog(&self) -> u32 {
        let len = match (&self.state, self.lane()) {
            (State::Recovery(recovery), _) => recovery.unsent.len(),
            (_, Lane::Sync) => self.sync.len(),
            (_, Lane::Ordinary) => self.ordinary.len(),
        };
        u32::try_from(len).unwrap_or(u32::MAX)
    }

    /// Number of messages that may be sent at this visit.
    pub(super) fn flow_control(&self, token: &OrfToken, backlog: u32) -> u32 {
        let (window, most) = (self.config.window_size, self.config.max_messages);
        // A count above the window is wrong, and might never recover.
        let mut allowed = window
            .checked_sub(token.fcc)
            .map_or(most, |room| room.min(most));
        let before = self.rotation.backlog_before;
        let total = token.backlog.wrapping_add(backlog).wrapping_sub(before);
        let share = (u64::from(window) * u64::from(before)).checked_div(u64::from(total));
        if let Some(share) = share.and_then(|share| u32::try_from(share).ok())
            && share > 0
        {
            allowed = allowed.min(share);
        }
        allowed
    }

    /// Retransmits requested messages that this node has. Requests stay in the token until they are
    /// answered, so some are for messages that have arrived in the meantime.
    fn retransmit(&mut self, token: &mut OrfToken, last_aru: SeqNo, allowed: &mut u32) -> u32 {
        let (ring, node, mut resent) = (self.ring, self.node, Vec::new());
        let everywhere = token.aru.earlier(last_aru);
        let queue = active_queue(&mut self.state, &mut self.regular);
        token.rtr.retain(|request| {
            if request.ring != ring {
                return true;
            }
            if request.seq.is_up_to(token.aru) {
                return !request.seq.is_up_to(everywhere);
            }
            let Some(stored) = queue.get(request.seq).filter(|_| *allowed > 0) else {
                return true;
            };
            if !self.congestion.take(stored.raw.len()) {
                return true;
            }
            *allowed -= 1;
            resent.push(stored.raw.clone());
            let is_own = stored.sender == node;
            if queue.note_sent_again(request.seq) || is_own {
                self.congestion.message_lost();
            }
            false
        });
        let count = u32::try_from(resent.len()).unwrap_or(u32::MAX);
        self.stats.messages_resent += u64::from(count);
        for datagram in resent {
            self.transmit(Destination::Others, datagram);
        }
        count
    }

    /// Requests missing messages.
    fn request_missing(&mut self, token: &mut OrfToken) {
        let miss_count = self.config.miss_count_const;
        let (ring, rotations) = (self.ring, self.congestion.rotations());
        let queue = self.active_queue();
        let added = queue.request_missing(token.seq, ring, (miss_count, rotations), &mut token.rtr);
        self.stats.requests += added;
    }

    /// Like [`Srp::repeat`], but at once, and only if a member lacked a message when the token was here.
    /// [`Event::Repeated`] follows in any case.
    pub(crate) fn repeat_now(&mut self) {
        self.is_to_repeat = self.rotation.last_aru.is_before(self.rotation.last_seq);
        self.repeat_messages(self.regular.high());
        self.event(Event::Repeated);
    }

    /// Retransmits messages up to `last` that some members may lack. Returns whether this was requested.
    fn repeat_messages(&mut self, last: SeqNo) -> bool {
        if !self.is_to_repeat || !matches!(self.state, State::Operational) {
            return false;
        }
        self.is_to_repeat = false;
        let mut again = VecDeque::new();
        let mut seq = self.rotation.stable.next();
        while seq.is_up_to(last) {
            if let Some(stored) = self.regular.get(seq) {
                again.push_back(stored.raw.clone());
                if again.len() > REPEAT_MAX {
                    again.pop_front();
                }
            }
            seq = seq.next();
        }
        self.stats.messages_resent += u64::try_from(again.len()).unwrap_or(0);
        for datagram in again {
            self.transmit(Destination::Others, datagram);
        }
        true
    }

    /// Assigns sequence numbers to new messages and sends them.
    fn send_new(&mut self, token: &mut OrfToken, allowed: u32) -> u32 {
        let window = self.config.window_size;
        let ahead = self.active_queue().distance(token.seq);
        if ahead.saturating_add(allowed).saturating_add(window) >= WINDOW {
            return 0;
        }
        let mut sent = 0;
        while sent < allowed
            && let Some(len) = self.next_len()
            && self.congestion.take(MCAST_HEADER_LEN + len)
            && let Some((encapsulated, body)) = self.next_message()
        {
            let seq = token.seq.next();
            let mcast = Mcast {
                header: Header {
                    encapsulated,
                    node: self.node,
                    target: NodeId::NONE,
                },
                system_from: self.node,
                seq,
                this_seqno: self.this_seqno,
                ring: self.ring,
                announcement: self.announcement(seq),
                guarantee: self.own_timeouts.map_or(0, Timeouts::encode),
                body,
            };
            let raw = mcast.encode();
            let stored = Stored::new(raw.clone(), &mcast);
            if self.active_queue().put(seq, stored).is_err() {
                break;
            }
            token.seq = seq;
            self.congestion.note_new();
            self.this_seqno = self.this_seqno.wrapping_add(1);
            self.transmit(Destination::Others, raw);
            sent += 1;
        }
        sent
    }

    /// Length of the next message from [`Srp::next_message`].
    pub(super) fn next_len(&self) -> Option<usize> {
        let next = match (&self.state, self.lane()) {
            (State::Recovery(recovery), _) => recovery.unsent.values().next().map(|(_, raw)| raw),
            (_, Lane::Ordinary) => self.ordinary.front(),
            (_, Lane::Sync) => self.sync.front(),
        };
        next.map(Bytes::len)
    }

    fn next_message(&mut self) -> Option<(u8, Bytes)> {
        let lane = self.lane();
        if let State::Recovery(recovery) = &mut self.state {
            let (_, (_, raw)) = recovery.unsent.pop_first()?;
            self.stats.recovery_sent += 1;
            return Some((ENCAPSULATED_OLD, raw));
        }
        let frame = match lane {
            Lane::Ordinary => self.ordinary.pop_front(),
            Lane::Sync => self.sync.pop_front(),
        }?;
        self.stats.messages_sent += 1;
        Some((ENCAPSULATED_NOT, frame))
    }

    /// Writes this node's `aru` to the token if it is the lowest. Returns whether this node has
    /// failed to receive for too long.
    fn lower_aru(&mut self, token: &mut OrfToken, last_aru: SeqNo) -> bool {
        let aru = self.active_queue().aru();
        let is_mine = token.aru_addr == self.node || token.aru_addr == NodeId::NONE;
        if is_mine || aru.is_before(token.aru) {
            token.aru = aru;
            token.aru_addr = if token.aru == token.seq {
                NodeId::NONE
            } else {
                self.node
            };
        }
        let is_stuck = token.aru == last_aru && token.aru_addr != NodeId::NONE;
        self.rotation.aru_count = if is_stuck {
            self.rotation.aru_count + 1
        } else {
            0
        };
        self.rotation.aru_count > self.config.fail_recv_const && token.aru_addr == self.node
    }

    fn pass_on(&mut self, now: Instant, mut token: OrfToken, holding_time: Option<Duration>) {
        if holding_time.is_some() && matches!(self.state, State::Operational) {
            self.rotation.hold.keep(now, token.clone());
        }
        token.token_seq = token.token_seq.next();
        let is_ready = match &mut self.state {
            State::Recovery(recovery) => recovery.advance(&mut token),
            _ => false,
        };
        token.header = Header::new(self.node, self.successor);
        let datagram = token.encode();
        if let Some(time) = holding_time {
            self.rotation.last_token = Some(datagram);
            self.timers.start(Timer::Hold, now, time);
        } else {
            self.stats.tokens_sent += 1;
            self.keep_and_send(datagram);
        }
        if is_ready {
            self.install();
        } else if matches!(self.state, State::Operational) {
            self.deliver_up_to(self.delivery_limit());
        }
        self.restart_token_timers(now);
    }

    fn restart_token_timers(&mut self, now: Instant) {
        self.rotation.visited = Some(now);
        self.timers
            .start(Timer::TokenRetransmit, now, self.retransmit_after());
        self.timers.start(Timer::Token, now, self.config.token);
        match self.config.token_warning_percent {
            0 => self.timers.stop(Timer::TokenWarning),
            percent => {
                self.timers
                    .start(Timer::TokenWarning, now, self.config.token * percent / 100);
            }
        }
        if let Some(heartbeat) = self.config.heartbeat() {
            self.timers.start(Timer::Heartbeat, now, heartbeat);
        }
    }

    /// When to retransmit the token if it does not return. A member may be holding it, so the timeout
    /// is shorter while messages are being sent, and while a ring is formed: not all paths may work
    /// yet.
    pub(super) fn retransmit_after(&self) -> Duration {
        let is_busy = !self.rotation.hold.is_likely
            && self.rotation.seq_unchanged.saturating_add(3) < self.config.seqno_unchanged_const;
        let usual = self.config.token_retransmit;
        match self.state {
            State::Operational if !is_busy => usual,
            State::Operational => usual.min(self.congestion.resend_timeout()),
            _ if self.follows_corosync() => usual,
            _ => usual.min(FORMING_RETRANSMIT),
        }
    }

    /// The messages ordered by the token of the current state.
    pub(super) fn active_queue(&mut self) -> &mut SortQueue {
        active_queue(&mut self.state, &mut self.regular)
    }

    /// Stores a message and delivers what it completes.
    pub(super) fn handle_mcast(
        &mut self,
        now: Instant,
        mcast: &Mcast,
        datagram: &Bytes,
    ) -> Result<(), Discard> {
        if mcast.ring != self.ring {
            return self.handle_foreign_mcast(now, mcast);
        }
        if mcast.header.node == NodeId::NONE {
            return Err(Discard::Implausible);
        }
        if self.ring != self.installed && !matches!(self.state, State::Recovery(_)) {
            // The ring has been or will be abandoned, or this node has not entered it yet.
            return Err(Discard::Unexpected);
        }
        self.note_announcement(mcast.header.node, mcast.seq, mcast.announcement);
        let bytes_max = self.config.reorder_bytes_max;
        let stored = Stored::new(datagram.clone(), mcast);
        let is_encapsulated = stored.is_encapsulated;
        self.active_queue().insert(mcast.seq, stored, bytes_max)?;
        self.stats.messages_received += 1;
        match self.state {
            State::Operational => self.deliver_up_to(self.delivery_limit()),
            State::Recovery(_) if is_encapsulated => {
                self.note_recovered(mcast.header.node, &mcast.body)
            }
            _ => {}
        }
        Ok(())
    }

    /// Nothing has arrived for a while: retransmits the last token.
    pub(super) fn resend_token(&mut self, now: Instant) {
        if let Some(datagram) = self.rotation.last_token.clone() {
            self.stats.tokens_resent += 1;
            self.rotation.visited = Some(now);
            self.congestion.token_lost(now);
            self.transmit(Destination::Node(self.successor), datagram);
            let next = (self.retransmit_after() * 2).min(self.config.token_retransmit);
            self.timers.start(Timer::TokenRetransmit, now, next);
        }
    }

    pub(super) fn token_lost(&mut self, now: Instant) {
        match self.state {
            State::Operational => self.enter_gather(now, GatherReason::TokenLost),
            State::Gather => {
                if !self.consensus_timeout(now) {
                    self.enter_gather(now, GatherReason::CommitTokenMissing);
                }
            }
            State::Commit => self.enter_gather(now, GatherReason::TokenLostInCommit),
            State::Recovery(_) => self.enter_gather(now, GatherReason::TokenLostInRecovery),
            State::Stopped => {}
        }
    }
}

fn active_queue<'a>(state: &'a mut State, regular: &'a mut SortQueue) -> &'a mut SortQueue {
    match state {
        State::Recovery(recovery) => &mut recovery.queue,
        _ => regular,
    }
}
