//! Long messages, which are sent in pieces.
//!
//! The messaging daemon sends the messages of a process in order. Behind a large file on a slow link, the
//! sender's notes would wait for many seconds, and so would every change of the others. Such a burst also overflows
//! the queue of a switch, from which Corosync may not recover. So the tail of a long message goes ahead in pieces,
//! each when the last has come back. Then the head follows, and the whole message counts as delivered there.
//!
//! Invariant: all members assemble the same messages, because each forgets all pieces when a synchronization
//! begins. A message that is cut off in this way is lost to all of them, and is sent again like any other lost one.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;

use super::{Committer, Now, Participant, Severity, pace::Pace};
use crate::{
    dfsm::{App as _, Mode},
    wire::{
        MemberId,
        piece::{Lane, Piece},
    },
};

/// A longer tail is sent in pieces.
const WHOLE_MAX: usize = 32 << 10;

/// More than any message with a file of the largest size has.
const TAIL_MAX: usize = 2 << 20;

/// A tail that this member sends.
#[derive(Debug)]
struct Transfer {
    number: u32,
    tail: Bytes,
    /// How much of it has come back.
    returned: usize,
    pace: Pace,
}

/// What has arrived of a tail.
#[derive(Debug)]
struct Arrived {
    number: u32,
    tail: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Pieces {
    sending: BTreeMap<Lane, Transfer>,
    arrived: BTreeMap<(MemberId, Lane), Arrived>,
    last_number: u32,
    /// All sizes are halved so many times.
    halvings: u32,
}

impl Pieces {
    pub(super) fn forget(&mut self) {
        self.sending.clear();
        self.arrived.clear();
    }

    /// Whether a piece has yet to come back.
    pub(super) fn is_under_way(&mut self, now: Instant, lane: Lane) -> bool {
        let transfer = self.sending.get_mut(&lane);
        transfer.is_some_and(|transfer| !transfer.pace.may_send(now))
    }

    /// The next piece of this tail; `None` once all of it has come back.
    fn next(&mut self, lane: Lane, tail: &Bytes) -> Option<Piece> {
        let begun = self.sending.remove(&lane);
        let begun = begun.filter(|transfer| transfer.tail == tail);
        let transfer = begun.unwrap_or_else(|| {
            self.last_number = self.last_number.wrapping_add(1);
            Transfer {
                number: self.last_number,
                tail: tail.clone(),
                returned: 0,
                pace: Pace::default(),
            }
        });
        let (number, offset) = (transfer.number, transfer.returned);
        let len = (transfer.pace.limit() >> self.halvings).min(tail.len() - offset);
        self.sending.insert(lane, transfer);
        (len > 0).then(|| Piece {
            lane,
            number,
            is_head: false,
            offset,
            data: tail.slice(offset..offset + len),
        })
    }

    /// The messaging daemon has taken the piece from [`Committer::next_piece`].
    pub(super) fn sent_piece(&mut self, now: Instant, lane: Lane) {
        if let Some(transfer) = self.sending.get_mut(&lane) {
            transfer.pace.sent(now, transfer.pace.limit());
        }
    }

    /// What has to be sent of a message: its head if its tail has gone ahead, otherwise all of it.
    pub(super) fn rest_of(&self, lane: Lane, message: Bytes) -> Bytes {
        let is_ahead = |transfer: &&Transfer| {
            transfer.returned == transfer.tail.len() && message.ends_with(&transfer.tail)
        };
        let Some(transfer) = self.sending.get(&lane).filter(is_ahead) else {
            return message;
        };
        let head = Piece {
            lane,
            number: transfer.number,
            is_head: true,
            offset: transfer.returned,
            data: message.slice(..message.len() - transfer.returned),
        };
        head.encode(Participant::PROTOCOL)
    }

    /// The messaging daemon has taken that.
    pub(super) fn sent_rest(&mut self, lane: Lane) {
        self.sending.remove(&lane);
    }

    /// Adds a piece of a tail. One that was sent twice, because it seemed lost, counts once.
    fn add(&mut self, now: Instant, from: MemberId, is_own: bool, piece: &Piece) {
        let (number, tail) = (piece.number, Vec::new());
        let arrived = self.arrived.entry((from, piece.lane));
        let arrived = arrived.or_insert(Arrived { number, tail });
        if arrived.number != number {
            arrived.number = number;
            arrived.tail.clear();
        }
        if piece.offset != arrived.tail.len() || piece.offset + piece.data.len() > TAIL_MAX {
            return;
        }
        arrived.tail.extend_from_slice(&piece.data);
        if let Some(transfer) = self.sending.get_mut(&piece.lane)
            && is_own
            && transfer.number == number
        {
            transfer.returned = arrived.tail.len();
            transfer.pace.returned(now);
        }
    }

    /// The message that a head completes, unless a piece is missing.
    fn complete(&mut self, from: MemberId, head: &Piece) -> Option<Bytes> {
        let Arrived { number, tail } = self.arrived.remove(&(from, head.lane))?;
        let is_whole = (number, tail.len()) == (head.number, head.offset);
        is_whole.then(|| [&head.data[..], &tail].concat().into())
    }
}

impl Committer {
    /// Makes messages of a few bytes count as long, for the simulator.
    #[doc(hidden)]
    pub fn use_tiny_pieces(&mut self) {
        self.pieces.halvings = 9;
    }

    /// The piece that has to be sent before a message that ends with `tail`, if any.
    pub(super) fn next_piece(&mut self, lane: Lane, tail: &Bytes) -> Option<Bytes> {
        let is_long = (WHOLE_MAX >> self.pieces.halvings) < tail.len() && tail.len() <= TAIL_MAX;
        let has_peers = self.session().is_some_and(|session| !session.is_alone());
        if !(is_long && has_peers && self.liveness.all_are_current(self.facts())) {
            return None;
        }
        Some(self.pieces.next(lane, tail)?.encode(Participant::PROTOCOL))
    }

    /// Whether this member has a session, or is getting its tree.
    pub(super) fn takes_pieces(&self) -> bool {
        matches!(self.mode(), Mode::Synced | Mode::Update)
    }

    /// The message that counts as delivered in the place of this one, if any.
    pub(super) fn assemble(&mut self, now: Now, from: MemberId, message: &Bytes) -> Option<Bytes> {
        let Some(piece) = Piece::of(Participant::PROTOCOL, message) else {
            return Some(message.clone());
        };
        if !self.takes_pieces() {
            return None;
        }
        if !piece.is_head {
            self.callers.moved(now.at);
            let is_own = from == self.dfsm.own();
            self.pieces.add(now.at, from, is_own, &piece);
            return None;
        }
        let message = self.pieces.complete(from, &piece);
        if message.is_none() {
            // Either all members lack it, or this one has dropped out of the ring and is about to learn of that.
            let text = format!(
                "a long message of {} is incomplete",
                self.name_of(from.node)
            );
            self.log(Severity::Detail, text);
        }
        message
    }
}
