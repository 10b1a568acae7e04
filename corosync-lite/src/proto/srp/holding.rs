//! Holds, requests and releases the token, as [`Hold`](super::hold::Hold) decides.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::config::IDLE_ROTATIONS;
use super::hold::{ASKS, Arrived, Decision, Ending, FRESH};
use super::timer::Timer;
use super::{Delivery, Destination, Discard, Srp, State, Timeouts};
use crate::wire::srp::{Header, HoldCancel, NodeId, OrfToken, SeqNo};

/// A ring whose token has not come by for this long is at rest.
const AT_REST: Duration = Duration::from_millis(50);

impl Srp {
    /// What this node announces in its message with this number.
    pub(super) fn announcement(&mut self, seq: SeqNo) -> u32 {
        let asks = self.config.seqno_unchanged_const <= IDLE_ROTATIONS
            && self.config.delivery == Delivery::Agreed
            && self.own_timeouts != Some(Timeouts::Corosync)
            && !self.congestion.is_narrow();
        let announced = if asks { ASKS } else { 0 };
        self.note_announcement(self.node, seq, announced);
        announced
    }

    /// Notes what a member has announced.
    pub(super) fn note_announcement(&mut self, from: NodeId, seq: SeqNo, announced: u32) {
        if self.ring_order.contains(&from) {
            self.rotation.hold.note_announcement(from, seq, announced);
        }
    }

    fn all_ask(&self) -> bool {
        self.rotation.hold.all_ask(self.ring_order.len())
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
        let visit = Ending {
            before,
            seq: token.seq,
            members: self.ring_order.len(),
            is_representative: self.is_rep(),
            is_ready: matches!(self.state, State::Operational) && !self.synchronizing,
            is_idle: !forward,
            has_sent_new: sent > 0,
            has_more: self.next_len().is_some(),
            is_sending: self.congestion.is_sending(),
        };
        match self.rotation.hold.decide(visit) {
            Decision::Pass => None,
            Decision::Linger => Some(FRESH),
            Decision::Park => Some(self.config.hold),
        }
    }

    /// Whether this node holds a token that may carry messages at once.
    #[must_use]
    pub(crate) fn has_token(&self, now: Instant) -> bool {
        let (hold, is_alone) = (&self.rotation.hold, self.ring_order.len() == 1);
        hold.is_fresh(now) || is_alone && hold.is_here()
    }

    /// There are messages to send, so the token must not be held.
    pub(super) fn cancel_hold(&mut self, now: Instant) {
        if !matches!(self.state, State::Operational) {
            return;
        }
        if self.has_token(now) {
            // After the caller has added everything that waits.
            self.rotation.hold.want(now);
        } else if self.rotation.hold.is_here() || self.rotation.hold.is_likely {
            for to in self.whom_to_ask(now) {
                let cancel = HoldCancel {
                    header: Header::new(self.node, NodeId::NONE),
                    ring: self.ring,
                };
                self.stats.hold_cancels.sent += 1;
                self.transmit(to, cancel.encode());
            }
            self.release_hold(now);
        }
    }

    /// Where a request for the token goes. In a busy ring only to the nodes that can hold the token before
    /// it gets here: when all members answer a message, each would otherwise ask all others.
    fn whom_to_ask(&self, now: Instant) -> Vec<Destination> {
        let is_busy = self.all_ask() && !self.rotation.is_silent_for(now, AT_REST);
        let Some((sender, is_new)) = self.rotation.hold.last_sender().filter(|_| is_busy) else {
            // This also wakes the nodes on the way of the token before it reaches them.
            return vec![Destination::Others];
        };
        // The token follows a message round the ring.
        if is_new {
            return Vec::new();
        }
        let holders = BTreeSet::from([sender, self.ring.rep]).into_iter();
        let others = holders.filter(|node| *node != self.node);
        others.map(Destination::Node).collect()
    }

    /// Sends what waits with the token that this node holds.
    pub(super) fn use_held_token(&mut self) {
        if let Some((token, now)) = self.rotation.hold.take_wanted()
            && matches!(self.state, State::Operational)
        {
            self.timers.stop(Timer::Hold);
            self.congestion.begin_visit(now, false);
            // The visit continues, and what was sent in it counts.
            let sent = self.rotation.sent_before;
            let allowed = self.flow_control(&token, self.backlog());
            let allowed = allowed.min(self.config.max_messages.saturating_sub(sent));
            let aru = token.aru;
            self.end_visit(now, token, sent, allowed, aru, true);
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
        self.rotation.hold.note_request();
        self.rotation.note_news();
        if self.timers.is_running(Timer::Hold) {
            self.timers.stop(Timer::Hold);
            self.pass_held_token(now);
            self.timers
                .start(Timer::TokenRetransmit, now, self.config.token_retransmit);
        } else if self.all_ask() {
            // The token comes soon, or it is lost.
            let timeout = self.congestion.resend_timeout();
            self.timers
                .bring_forward(Timer::TokenRetransmit, now, timeout);
        }
    }

    /// Sends the held token.
    pub(super) fn pass_held_token(&mut self, now: Instant) {
        self.congestion.draw_out_visit(now);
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
        if self.rotation.hold.is_here() {
            self.release_hold(now);
        } else if self
            .rotation
            .is_silent_for(now, self.congestion.resend_timeout())
        {
            self.resend_token(now);
        }
    }
}
