//! Holding the token while no node needs it: each rotation costs every node a wake-up, and competes
//! with the work that a writer waits for.
//!
//! Corosync's rule: after `seqno_unchanged_const` rotations without a message the representative
//! holds the token, and from then on members ask for it when they have something to send. Where all
//! members ask for it at any time, two nodes hold it sooner, as soon as every member has received
//! every message:
//!
//! 1. the node that has just sent, for a moment, because it will probably send again;
//! 2. then the representative.
//!
//! Members announce that they ask in the messages of the ring ([`ASKS`]), and the last announcement
//! of each counts. So a ring with a node that does not ask keeps to Corosync's rule. That is also the
//! case on a slow network, which must be measured.
//!
//! Invariants: a message leaves with a held token only on a node that has just sent, and only while
//! the token is [`FRESH`]: a node that was isolated in the meantime would deliver the message to
//! itself alone. A token goes round after it has carried messages, so a node that gets a message back
//! knows that the token has visited all members since the one before. No token is held after a member has asked for it, until it has gone round.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::config::IDLE_ROTATIONS;
use super::timer::Timer;
use super::{Delivery, Destination, Discard, Srp, State, Timeouts};
use crate::wire::srp::{Header, HoldCancel, NodeId, OrfToken, SeqNo};

/// An announcement in a message: the sender asks for the token whenever it has something to send.
pub(super) const ASKS: u32 = u32::from_le_bytes(*b"asks");
/// How long the node that has just sent holds the token, and how old a held token may be that
/// carries a message: longer than a program needs from one change to the next.
const FRESH: Duration = Duration::from_millis(5);
/// Visits since the services were synchronized: after the first number, members ask for the token;
/// after the second, it is held. The members count almost alike.
const VISITS_ASKING: u32 = 10;
const VISITS_HOLDING: u32 = 30;

/// A token that this node holds.
#[derive(Debug)]
struct Held {
    token: OrfToken,
    /// Until when it may carry messages.
    fresh_until: Instant,
}

/// The token of a visit, before this node sends with it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrived {
    pub(super) seq: SeqNo,
    /// Whether every member has received every message.
    pub(super) is_complete: bool,
}

/// What a node knows about who holds the token.
#[derive(Debug, Default)]
pub(super) struct Hold {
    /// A member may be holding the token, so it must be asked for.
    pub(super) is_likely: bool,
    /// The token that this node holds.
    held: Option<Held>,
    /// Since when a message waits for the token that this node holds.
    wanted: Option<Instant>,
    /// Whether each member asks for the token, and the message that says so.
    askers: BTreeMap<NodeId, (SeqNo, bool)>,
    /// Visits since the services were synchronized.
    visits: u32,
    /// A member has asked for the token since it was here.
    is_asked: bool,
    /// `seq` of the token at the last visit, and whether this node sent messages at that one and at
    /// the one before.
    seq: SeqNo,
    has_sent: bool,
    had_sent: bool,
}

impl Hold {
    /// A copy of the token is on its way, so nothing may be added to it.
    pub(super) fn let_go(&mut self) {
        self.held = None;
    }

    /// The ring is being left.
    pub(super) fn end(&mut self) {
        self.held = None;
        self.wanted = None;
        self.is_likely = false;
    }

    /// This node keeps the token.
    pub(super) fn keep(&mut self, now: Instant, token: OrfToken) {
        let fresh = if self.had_sent { FRESH } else { Duration::ZERO };
        self.held = Some(Held {
            token,
            fresh_until: now + fresh,
        });
    }
}

impl Srp {
    /// What this node announces in its message with this number.
    pub(super) fn announcement(&mut self, seq: SeqNo) -> u32 {
        let asks = self.config.seqno_unchanged_const <= IDLE_ROTATIONS
            && self.config.delivery == Delivery::Agreed
            && self.own_timeouts != Timeouts::Corosync
            && !self.pace.is_narrow();
        let announced = if asks { ASKS } else { 0 };
        self.note_announcement(self.node, seq, announced);
        announced
    }

    /// Notes what a member has announced.
    pub(super) fn note_announcement(&mut self, from: NodeId, seq: SeqNo, announced: u32) {
        let askers = &mut self.rotation.hold.askers;
        let is_news = askers
            .get(&from)
            .is_none_or(|(last, _)| last.is_before(seq));
        if is_news && self.members.contains(&from) {
            askers.insert(from, (seq, announced == ASKS));
        }
    }

    /// Whether all members ask for the token when they need it.
    fn all_ask(&self) -> bool {
        let hold = &self.rotation.hold;
        let asking = hold.askers.values().filter(|(_, asks)| *asks).count();
        hold.visits >= VISITS_ASKING && asking == self.members.len()
    }

    /// The token is about to leave this node, which has `sent` so many new messages with it; `before`
    /// is how it was until then. Returns for how long to hold it instead; `forward` is what Corosync's
    /// rule says.
    pub(super) fn holding_time(
        &mut self,
        token: &OrfToken,
        before: Arrived,
        sent: u32,
        forward: bool,
    ) -> Option<Duration> {
        let is_ready = matches!(self.state, State::Operational) && !self.synchronizing;
        let (has_more, is_sending) = (self.next_len().is_some(), self.pace.is_sending());
        let (all_ask, is_rep) = (self.all_ask(), self.is_rep());
        let hold = &mut self.rotation.hold;
        hold.visits = if is_ready {
            hold.visits.saturating_add(1)
        } else {
            0
        };
        let is_unchanged = std::mem::replace(&mut hold.seq, token.seq) == before.seq;
        hold.had_sent = std::mem::replace(&mut hold.has_sent, sent > 0);
        let is_asked = std::mem::take(&mut hold.is_asked);
        let is_settled = all_ask
            && !is_asked
            && hold.visits >= VISITS_HOLDING
            && is_unchanged
            && before.is_complete;
        if sent > 0 || has_more {
            hold.is_likely = false;
            return None;
        }
        if !forward && !is_asked {
            return Some(self.config.hold);
        }
        if is_sending || !all_ask {
            // The time until the token returns shows what the network carries.
            return None;
        }
        hold.is_likely = true;
        if is_settled && is_rep {
            Some(self.config.hold)
        } else {
            (is_settled && hold.had_sent).then_some(FRESH)
        }
    }

    /// Whether this node holds a token that may carry messages at once.
    #[must_use]
    pub fn has_token(&self, now: Instant) -> bool {
        let is_alone = self.members.len() == 1;
        let held = self.rotation.hold.held.as_ref();
        held.is_some_and(|held| is_alone || now < held.fresh_until)
    }

    /// There are messages to send, so the token must not be held.
    pub(super) fn cancel_hold(&mut self, now: Instant) {
        if !matches!(self.state, State::Operational) {
            return;
        }
        if self.has_token(now) {
            // After the caller has added everything that waits.
            self.rotation.hold.wanted.get_or_insert(now);
        } else if self.rotation.hold.held.is_some() || self.rotation.hold.is_likely {
            // If this node holds the token itself, this wakes the others before it reaches them.
            let cancel = HoldCancel {
                header: Header::new(self.node, NodeId::NONE),
                ring: self.ring,
            };
            self.stats.hold_cancels.sent += 1;
            self.transmit(Destination::Others, cancel.encode());
            self.release_hold(now);
        }
    }

    /// Sends what waits with the token that this node holds.
    pub(super) fn use_held_token(&mut self) {
        let Some(now) = self.rotation.hold.wanted.take() else {
            return;
        };
        let held = self.rotation.hold.held.take();
        if let Some(held) = held
            && matches!(self.state, State::Operational)
        {
            self.timers.stop(Timer::Hold);
            self.rotation.hold.is_asked = true;
            self.pace.begin_visit(now, false);
            // The visit continues, and what was sent in it counts.
            let sent = self.rotation.sent_before;
            let allowed = self.flow_control(&held.token, self.backlog());
            let allowed = allowed.min(self.config.max_messages.saturating_sub(sent));
            let aru = held.token.aru;
            self.end_visit(now, held.token, sent, allowed, aru, true);
        }
    }

    pub(super) fn handle_hold_cancel(
        &mut self,
        now: Instant,
        cancel: &HoldCancel,
    ) -> Result<(), Discard> {
        if cancel.ring != self.ring {
            return Err(Discard::Foreign);
        }
        self.release_hold(now);
        Ok(())
    }

    /// A member needs the token.
    fn release_hold(&mut self, now: Instant) {
        self.rotation.hold.is_likely = false;
        self.rotation.hold.is_asked = true;
        self.rotation.note_news();
        if self.timers.is_running(Timer::Hold) {
            self.timers.stop(Timer::Hold);
            self.pass_held_token(now);
            self.timers
                .start(Timer::TokenRetransmit, now, self.config.token_retransmit);
        } else if self.all_ask() {
            // The token comes soon, or it is lost.
            let patience = self.pace.patience();
            self.timers
                .bring_forward(Timer::TokenRetransmit, now, patience);
        }
    }

    /// Sends the held token.
    pub(super) fn pass_held_token(&mut self, now: Instant) {
        self.pace.draw_out_visit(now);
        self.rotation.hold.let_go();
        if let Some(datagram) = self.rotation.last_token.clone()
            && matches!(self.state, State::Operational | State::Recovery(_))
        {
            self.stats.tokens_sent += 1;
            self.transmit(Destination::Node(self.successor), datagram);
        }
    }

    /// The predecessor retransmits the token that this node already had: it misses the next one. If
    /// this node holds it, it is needed; if not, it may have been lost after this node.
    pub(super) fn handle_second_token(&mut self, now: Instant) {
        if !self.all_ask() || !matches!(self.state, State::Operational) {
            return;
        }
        if self.rotation.hold.held.is_some() {
            self.release_hold(now);
        } else if self.rotation.is_silent_for(now, self.pace.patience()) {
            self.resend_token(now);
        }
    }
}
