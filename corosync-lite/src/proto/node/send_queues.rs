//! Send queues of the ring: messages wait, are packed into frames and queued.
//!
//! Invariant: the messages of a lane keep their order. Those for which the ring's queue has no room
//! wait here, and clients are paused in the meantime (see [`SendQueues::is_full`]).

use std::collections::VecDeque;
use std::time::Instant;

use crate::proto::pg::Packer;
use crate::proto::srp::{Lane, Srp};
use crate::wire::exec;
use crate::wire::pg::Group;
use crate::wire::sync;

/// A message to all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outgoing {
    Executive(exec::Message),
    Sync(sync::Message),
}

impl Outgoing {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Executive(message) => {
                Group::Executive.write_alone(out);
                message.encode(out);
            }
            Self::Sync(message) => {
                Group::Sync.write_alone(out);
                message.encode(out);
            }
        }
    }
}

/// One lane.
#[derive(Debug)]
struct Queue {
    lane: Lane,
    packer: Packer,
    waiting: VecDeque<Outgoing>,
}

impl Queue {
    /// Changes the frame length. If it shrinks, also splits the frames that are already queued; if it
    /// grows and visits are rare, joins them.
    fn resize(&mut self, srp: &mut Srp) {
        let (before, len) = (self.packer.frame_len_max(), srp.frame_len());
        if len != before {
            self.packer.set_frame_len_max(len);
        }
        if len < before {
            self.packer.cut_unsent(&srp.take_unsent(self.lane));
        } else if len > before && srp.has_long_path() {
            self.packer.join_unsent(&srp.take_unsent(self.lane));
        }
    }

    /// Fills the ring's queue.
    fn pump(&mut self, now: Instant, srp: &mut Srp) {
        loop {
            while srp.room(self.lane) > 0 {
                let Some(frame) = self.packer.poll_frame() else {
                    break;
                };
                // After leaving, there are no recipients.
                srp.mcast(now, self.lane, frame).ok();
            }
            if self.packer.has_frames() {
                break;
            }
            let Some(message) = self.waiting.pop_front() else {
                break;
            };
            self.packer.push(|out| message.write(out));
        }
        self.packer.forget_sent(srp.unsent(self.lane));
    }
}

/// Both queues.
#[derive(Debug)]
pub(super) struct SendQueues {
    ordinary: Queue,
    sync: Queue,
    frames_max: usize,
    is_full: bool,
}

impl SendQueues {
    pub(super) fn new(frame_len_max: usize, frames_max: usize) -> Self {
        let queue = |lane| Queue {
            lane,
            packer: Packer::new(frame_len_max),
            waiting: VecDeque::new(),
        };
        Self {
            ordinary: queue(Lane::Ordinary),
            sync: queue(Lane::Sync),
            frames_max,
            is_full: false,
        }
    }

    fn queue(&mut self, lane: Lane) -> &mut Queue {
        match lane {
            Lane::Ordinary => &mut self.ordinary,
            Lane::Sync => &mut self.sync,
        }
    }

    pub(super) fn push(&mut self, lane: Lane, message: Outgoing) {
        self.queue(lane).waiting.push_back(message);
    }

    /// Moves queued messages forward and makes sure that the token comes to fetch them.
    pub(super) fn pump(&mut self, now: Instant, srp: &mut Srp) {
        self.ordinary.pump(now, srp);
        self.sync.pump(now, srp);
        let lane = active(srp);
        if !self.queue(lane).packer.is_empty() {
            if srp.has_token(now) {
                self.flush(now, srp);
            }
            srp.wake(now);
        }
    }

    /// The token is here: sends what has been packed so far.
    pub(super) fn flush(&mut self, now: Instant, srp: &mut Srp) {
        self.ordinary.resize(srp);
        self.sync.resize(srp);
        let queue = self.queue(active(srp));
        if !queue.packer.has_frames() {
            queue.packer.flush();
        }
        queue.pump(now, srp);
    }

    /// A regular configuration was installed. Discards messages for the sync phase of an earlier
    /// one; if other nodes have `joined`, a partially sent message must start over.
    pub(super) fn change_configuration(&mut self, now: Instant, srp: &mut Srp, joined: bool) {
        self.sync.waiting.clear();
        let unsent = srp.take_unsent(Lane::Sync);
        self.sync.packer.discard(&unsent);
        if joined {
            let unsent = srp.take_unsent(Lane::Ordinary);
            self.ordinary.packer.restart(&unsent);
        }
        self.pump(now, srp);
    }

    /// Whether clients must wait. Turns on when three quarters of the queue are used, and off when
    /// less than 70 % are, as in Corosync, whose library prints a line to standard error each time
    /// it has to wait with a fragment of a long message.
    pub(super) fn is_full(&mut self, srp: &Srp) -> bool {
        let queue = &self.ordinary;
        let used = srp.unsent(Lane::Ordinary);
        let bound = if self.is_full {
            self.frames_max * 7 / 10
        } else {
            self.frames_max * 3 / 4
        };
        self.is_full = used > bound || queue.packer.has_frames();
        self.is_full
    }

    /// Whether all messages have been passed to the ring and sent.
    pub(super) fn is_empty(&self, srp: &Srp) -> bool {
        let queue = &self.ordinary;
        queue.waiting.is_empty() && queue.packer.is_empty() && srp.unsent(Lane::Ordinary) == 0
    }

    /// Number of queued and of free frames.
    pub(super) fn frames(&self, srp: &Srp) -> (usize, usize) {
        (srp.unsent(Lane::Ordinary), srp.room(Lane::Ordinary))
    }
}

fn active(srp: &Srp) -> Lane {
    if srp.is_synchronizing() {
        Lane::Sync
    } else {
        Lane::Ordinary
    }
}
