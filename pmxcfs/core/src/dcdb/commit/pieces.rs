//! Long messages, which are sent in pieces.
//!
//! The messaging daemon sends the messages of a process in order. Behind a large file on a slow link, the
//! sender's notes would wait for many seconds, and so would every change of the others. Such a burst also overflows
//! the queue of a switch, from which Corosync may not recover. So the tail of a long message goes ahead in pieces,
//! each when the last has come back. Then the head follows, and the whole message counts as delivered there.
//!
//! Invariant: all members assemble the same messages, because each forgets all pieces when a synchronization
//! begins. A message that is cut off in this way is lost to all of them, and is sent again like any other lost one.
//!
//! After three attempts that a synchronization has cut off, the sender sends a write in one
//! message.
//!
//! Short changes pass a write that is in pieces, also on the same node. Their callers are waiting
//! at the same time, so either order is right. Changes of the same file, or of a directory above
//! it, keep their order.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;

use super::pace::Pace;
use crate::{
    dcdb::participant::Participant,
    timing::RESEND_AFTER,
    wire::{
        MemberId,
        piece::{Lane, Piece},
    },
};

/// The *tail* of a message is the file data at its end. A longer one than this is sent in pieces, unless it is an
/// update that fits into a batch.
const WHOLE_MAX: usize = 16 << 10;

/// More than any message with a file of the largest size has.
const TAIL_MAX: usize = 2 << 20;

/// A change that so many synchronizations have cut off is sent whole, since it might never get through otherwise.
const INTERRUPTIONS_MAX: u32 = 3;

/// A tail that this member sends.
#[derive(Clone, Debug)]
struct Transfer {
    number: u32,
    tail: Bytes,
    /// How much of it has come back.
    returned: usize,
    /// The length of the next piece.
    next_len: usize,
    /// How often that piece was sent, and when it counts as lost.
    attempts: u32,
    lost_at: Option<Instant>,
}

/// What has arrived of a tail.
#[derive(Clone, Debug)]
struct Arrived {
    number: u32,
    tail: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pieces {
    sending: BTreeMap<Lane, Transfer>,
    arrived: BTreeMap<(MemberId, Lane), Arrived>,
    paces: BTreeMap<Lane, Pace>,
    last_number: u32,
    /// How often the first of the waiting changes was cut off.
    interruptions: u32,
    /// All size limits are halved this many times, so that the simulator's small files go in pieces too.
    halvings: u32,
}

impl Pieces {
    pub(super) fn forget(&mut self) {
        self.interruptions += u32::from(self.sending.contains_key(&Lane::Change));
        self.sending.clear();
        self.arrived.clear();
        self.paces.clear();
    }

    pub(super) fn handle_pause(&mut self) {
        self.paces.values_mut().for_each(Pace::paused);
    }

    /// The pace of a lane. For updates, it also counts the messages that are sent whole.
    pub(super) fn pace(&mut self, lane: Lane) -> &mut Pace {
        self.paces.entry(lane).or_default()
    }

    /// Whether a piece has yet to come back.
    pub(super) fn is_under_way(&mut self, now: Instant, lane: Lane) -> bool {
        let Some(transfer) = self.sending.get_mut(&lane) else {
            return false;
        };
        if transfer.lost_at.take_if(|at| *at <= now).is_some() {
            self.paces.remove(&lane);
        }
        transfer.lost_at.is_some()
    }

    /// Whether a write with this data is always sent whole.
    pub(super) fn is_short(&self, data: &[u8]) -> bool {
        data.len() <= WHOLE_MAX >> self.halvings
    }

    fn is_long(&mut self, lane: Lane, tail: &Bytes) -> bool {
        let whole_max = match lane {
            Lane::Change if self.interruptions >= INTERRUPTIONS_MAX => return false,
            Lane::Change => WHOLE_MAX,
            Lane::Update => WHOLE_MAX.max(self.pace(lane).limit()),
        };
        (whole_max >> self.halvings) < tail.len() && tail.len() <= TAIL_MAX
    }

    /// The next piece of this tail; `None` if it needs none, or all of it has come back.
    fn next(&mut self, lane: Lane, tail: &Bytes) -> Option<Piece> {
        let begun = self.sending.remove(&lane);
        let mut transfer = match begun.filter(|transfer| transfer.tail == tail) {
            Some(transfer) => transfer,
            None if self.is_long(lane, tail) => self.begin(lane, tail),
            None => return None,
        };
        let (number, offset) = (transfer.number, transfer.returned);
        let room = (self.pace(lane).room() >> self.halvings).max(1);
        let len = room.min(tail.len() - offset);
        transfer.next_len = len;
        self.sending.insert(lane, transfer);
        (len > 0).then(|| Piece {
            lane,
            number,
            is_head: false,
            offset,
            data: tail.slice(offset..offset + len),
        })
    }

    fn begin(&mut self, lane: Lane, tail: &Bytes) -> Transfer {
        if lane == Lane::Change {
            // Measure the pace again: the network may have changed since the last transfer.
            self.paces.remove(&lane);
        }
        self.last_number = self.last_number.wrapping_add(1);
        Transfer {
            number: self.last_number,
            tail: tail.clone(),
            returned: 0,
            next_len: 0,
            attempts: 0,
            lost_at: None,
        }
    }

    /// The messaging daemon has taken the piece from [`Self::next_piece`].
    pub(super) fn sent_piece(&mut self, now: Instant, lane: Lane) {
        let Some(transfer) = self.sending.get_mut(&lane) else {
            return;
        };
        transfer.lost_at = Some(now + RESEND_AFTER * (1 << transfer.attempts.min(4)));
        transfer.attempts += 1;
        let len = transfer.next_len << self.halvings;
        self.pace(lane).sent(now, len);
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

    /// The messaging daemon has taken the message from [`Self::rest_of`].
    pub(super) fn sent_rest(&mut self, lane: Lane) {
        if lane == Lane::Change {
            self.interruptions = 0;
        }
        self.sending.remove(&lane);
    }

    /// Adds a piece of a tail. One that was sent twice, because it seemed lost, counts once.
    pub(super) fn add(&mut self, now: Instant, from: MemberId, is_own: bool, piece: &Piece) {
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
            (transfer.attempts, transfer.lost_at) = (0, None);
            self.pace(piece.lane).returned(now);
        }
    }

    /// The message that a head completes, unless a piece is missing.
    pub(super) fn complete(&mut self, from: MemberId, head: &Piece) -> Option<Bytes> {
        let Arrived { number, tail } = self.arrived.remove(&(from, head.lane))?;
        let is_whole = (number, tail.len()) == (head.number, head.offset);
        is_whole.then(|| [&head.data[..], &tail].concat().into())
    }

    /// The piece that has to be sent before a message that ends with `tail`, if any.
    pub(super) fn next_piece(&mut self, lane: Lane, tail: &Bytes) -> Option<Bytes> {
        Some(self.next(lane, tail)?.encode(Participant::PROTOCOL))
    }

    #[cfg(feature = "testing")]
    pub(super) fn make_tiny(&mut self) {
        self.halvings = 9;
    }
}
