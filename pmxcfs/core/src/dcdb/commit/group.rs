//! The membership in the group: joining, leaving, and the messages that wait to be sent.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{Mcast, backoff::Backoff, pieces::Pieces};
use crate::{
    dcdb::participant::Participant,
    dfsm::Dfsm,
    group::{
        McastError,
        retry::{self, Busy},
    },
    timing::{EXCLUDED_PAUSE, REFUSED_PAUSE, REJOIN_PAUSE, TIE_STAGGER},
    wire::{control::Control, note::Note, piece::Lane},
};

fn encoded(note: &Note) -> Bytes {
    Dfsm::make_note(Participant::PROTOCOL, note.encode())
}

/// A message that could not be sent, and is not retried.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) error: McastError,
    /// Whether the process must leave.
    pub(super) or_leave: bool,
}

#[derive(Clone, Debug)]
struct Outgoing {
    message: Bytes,
    /// Whether the process must leave if it cannot be sent.
    or_leave: bool,
}

impl Outgoing {
    /// `None` if it must be sent again, because the messaging daemon is busy.
    fn send(&self, now: Instant, busy: Busy, send: Mcast<'_>) -> Option<Result<(), Failure>> {
        let or_leave = self.or_leave;
        match send(&self.message) {
            Err(McastError::Backpressure) if !busy.is_hopeless(now) => None,
            result => Some(result.map_err(|error| Failure { error, or_leave })),
        }
    }
}

/// The leader's tree. It can take long to send, so all other messages go first.
#[derive(Clone, Debug, Default)]
struct Updates {
    queue: VecDeque<Outgoing>,
    busy: Busy,
    retry_at: Option<Instant>,
}

#[derive(Clone, Debug)]
pub(super) struct GroupMembership {
    is_joined: bool,
    join_at: Instant,
    outbox: VecDeque<Outgoing>,
    updates: Updates,
    busy: Busy,
    /// Nothing is sent before this time, because the messaging daemon was busy, or more members may be about to join.
    retry_at: Instant,
    /// The pause of a member that is about to leave for being refused.
    refusal: Option<Duration>,
    exclusions: Backoff,
}

impl GroupMembership {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            is_joined: false,
            join_at: now,
            outbox: VecDeque::new(),
            updates: Updates::default(),
            busy: Busy::default(),
            retry_at: now,
            refusal: None,
            exclusions: Backoff::default(),
        }
    }

    pub(super) fn join_at(&self) -> Option<Instant> {
        (!self.is_joined).then_some(self.join_at)
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.outbox.is_empty()
    }

    pub(super) fn may_send(&self, now: Instant) -> bool {
        self.is_joined && now >= self.retry_at
    }

    pub(super) fn was_refused(&mut self, now: Instant) {
        self.busy.refused(now);
        self.retry_at = now + retry::PAUSE;
    }

    /// Nothing waits for the messaging daemon any more.
    pub(super) fn end_busy(&mut self) {
        self.busy.end();
    }

    /// Whether the messaging daemon has been busy for too long.
    pub(super) fn is_hopeless(&self, now: Instant) -> bool {
        self.busy.is_hopeless(now)
    }

    #[cfg(test)]
    pub(super) fn end_busy_updates(&mut self) {
        self.updates.busy.end();
    }

    pub(super) fn is_joined(&self) -> bool {
        self.is_joined
    }

    pub(super) fn unsent(&self) -> usize {
        self.outbox.len() + self.updates.queue.len()
    }

    pub(super) fn handle_connected(&mut self, now: Instant) {
        self.join_at = now;
    }

    pub(super) fn handle_join(&mut self, now: Instant, has_joined: bool) {
        (self.is_joined, self.join_at) = (has_joined, now + retry::PAUSE);
    }

    /// No member waits for the unsent updates any more.
    pub(super) fn end_session(&mut self) {
        self.updates = Updates::default();
    }

    /// The members have changed, so what has not been sent for the last synchronization is of no use. Nothing is sent
    /// for the time `gather`, unless that is so already.
    pub(super) fn regroup(&mut self, now: Instant, gather: Duration) {
        self.outbox
            .retain(|it| !Dfsm::is_opening(Participant::PROTOCOL, &it.message));
        if now >= self.retry_at {
            self.retry_at = now + gather;
        }
    }

    pub(super) fn start_over(&mut self, join_at: Instant) {
        *self = Self {
            retry_at: self.retry_at,
            exclusions: self.exclusions,
            ..Self::new(join_at)
        };
    }

    /// This member is about to leave, because its database is not of this cluster.
    pub(super) fn refuse(&mut self, node: u32, is_tie: bool) {
        // After a tie, members return one by one, so that two of the same cluster meet first.
        let staggered = REJOIN_PAUSE + TIE_STAGGER * (node % 8);
        self.refusal = Some(if is_tie { staggered } else { REFUSED_PAUSE });
    }

    /// The last message of a member that leaves, and the pause before it rejoins.
    pub(super) fn last_message(&self, has_timed_out: bool) -> (Option<Bytes>, Duration) {
        match self.refusal {
            Some(pause) => (Some(encoded(&Note::Refused)), pause),
            // After a timeout, announce the return. Otherwise the others would count this daemon as stopped, and might
            // continue with an older tree.
            None => (
                has_timed_out.then(|| encoded(&Note::Control(Control::Away))),
                REJOIN_PAUSE,
            ),
        }
    }

    pub(super) fn pause_after_exclusion(&mut self, now: Instant) -> Duration {
        self.exclusions.next(now, EXCLUDED_PAUSE)
    }

    pub(super) fn send(&mut self, message: Bytes, or_leave: bool) {
        self.outbox.push_back(Outgoing { message, or_leave });
    }

    /// Queues an update that other messages may overtake.
    pub(super) fn send_update(&mut self, message: Bytes, or_leave: bool) {
        self.updates.queue.push_back(Outgoing { message, or_leave });
    }

    pub(super) fn send_control(&mut self, control: Control) {
        // A hello is sent only once, so the member must leave if that fails. Other control notes are repeated.
        let or_leave = matches!(control, Control::Hello { .. });
        self.send(encoded(&Note::Control(control)), or_leave);
    }

    pub(super) fn send_note(&mut self, note: &Note) {
        self.send(encoded(note), false);
    }

    /// Sends the messages that wait, in order, up to one that fails.
    pub(super) fn flush(&mut self, now: Instant, send: Mcast<'_>) -> Result<(), Failure> {
        while self.may_send(now)
            && let Some(queued) = self.outbox.pop_front()
        {
            if let Some(result) = queued.send(now, self.busy, send) {
                self.busy.end();
                result?;
            } else {
                self.outbox.push_front(queued);
                self.was_refused(now);
            }
        }
        Ok(())
    }

    /// Sends updates, up to one that fails. If the messaging daemon is too busy for them, only the updates back off.
    pub(super) fn flush_updates(
        &mut self,
        now: Instant,
        pieces: &mut Pieces,
        may_split: impl Fn() -> bool,
        send: Mcast<'_>,
    ) -> Result<(), Failure> {
        while pieces.pace(Lane::Update).may_send(now)
            && self.may_send(now)
            && Some(now) >= self.updates.retry_at
            && !pieces.is_under_way(now, Lane::Update)
            && let Some(update) = self.updates.queue.pop_front()
        {
            let piece = may_split()
                .then(|| pieces.next_piece(Lane::Update, &update.message))
                .flatten();
            let is_piece = piece.is_some();
            let rest = || pieces.rest_of(Lane::Update, update.message.clone());
            let next = Outgoing {
                message: piece.unwrap_or_else(rest),
                or_leave: update.or_leave,
            };
            let updates = &mut self.updates;
            let Some(result) = next.send(now, updates.busy, send) else {
                updates.queue.push_front(update);
                updates.busy.refused(now);
                updates.retry_at = Some(now + retry::PAUSE);
                break;
            };
            updates.busy.end();
            if is_piece {
                updates.queue.push_front(update);
                pieces.sent_piece(now, Lane::Update);
            } else {
                pieces.pace(Lane::Update).sent(now, next.message.len());
                pieces.sent_rest(Lane::Update);
            }
            result?;
        }
        Ok(())
    }
}
