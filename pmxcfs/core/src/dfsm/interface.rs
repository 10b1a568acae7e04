//! Types at the interface of the state machine: its modes, its actions, and the [`App`] that it
//! drives.

use bytes::Bytes;

use crate::{
    memdb::{Digest, OpError},
    wire::MemberId,
};

/// State of this process in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// This process has not yet seen itself join.
    Start,
    /// States are being collected.
    StartSync,
    /// Normal operation.
    Synced,
    /// The leader's updates are being collected.
    Update,
    /// Must leave the group and rejoin.
    Leave,
    /// A member speaks a newer protocol; final.
    VersionError,
    /// This process cannot take part; final.
    Error,
}

impl Mode {
    /// Whether the process no longer takes part in the group.
    #[must_use]
    pub(crate) fn is_error(self) -> bool {
        matches!(self, Self::Leave | Self::VersionError | Self::Error)
    }
}

/// A message for the [`App`], as it was received.
#[derive(Clone, Debug)]
pub struct NormalMessage {
    /// The sender.
    pub from: MemberId,
    /// Its sequence number among the messages of the sender.
    pub count: u64,
    /// Its type in the application.
    pub subtype: u16,
    /// The sender's clock.
    pub time: u32,
    /// Everything after the header.
    pub payload: Bytes,
    /// The whole message, with the header.
    pub raw: Bytes,
}

/// Result of delivering a message to the [`App`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Returned to the sender, if that is this process.
    pub result: Result<u32, OpError>,
    /// False if the message violates the protocol: the process then leaves the group.
    pub ok: bool,
}

/// The [`App`]'s evaluation of all members' states.
#[derive(Clone, Debug, Default)]
pub struct Evaluation {
    /// Per member, whether its state equals the leader's.
    pub synced: Vec<bool>,
    /// Updates to send, if this process leads; `None` if it does not.
    pub updates: Option<Vec<Bytes>>,
    /// The member that sends the updates, if that may be another than the leader.
    pub updater: Option<MemberId>,
    /// Normal messages to send, as subtype and payload.
    pub messages: Vec<(u16, Bytes)>,
}

/// Why a member must leave and rejoin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation(pub String);

/// The first message of a member in a synchronization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opening {
    /// Its [claim](App::claim); its state follows.
    Claim(Bytes),
    /// Its state: the member makes no claims.
    State(Bytes),
}

/// The application of a group: the state that is replicated, and the meaning of its messages.
pub trait App {
    /// Protocol version in the headers of this group.
    const PROTOCOL: u32;

    /// Whether members periodically compare checksums of their states.
    fn verifies(&self) -> bool {
        false
    }

    /// The membership changed. Called for each change, before anything else. `lowest`: whether this
    /// process is now on the lowest node of the group.
    fn membership(&mut self, members: &[MemberId], lowest: bool);

    /// State of this process for a synchronization.
    fn state(&mut self, now: u64) -> Bytes;

    /// A synchronization starts. A claim is sent in place of the state, unnoticed by members that
    /// make none; [`Self::state_among`] follows when every member has sent one or the other.
    fn claim(&mut self, _now: u64) -> Option<Bytes> {
        None
    }

    /// State of this process, given what all members have said, in member order. With `None`, it skips this
    /// synchronization: it stays in the group, sends no state, and waits for the next one.
    ///
    /// # Errors
    /// If this process cannot take part: it then leaves.
    fn state_among(
        &mut self,
        now: u64,
        _openings: &[(MemberId, Opening)],
        _own: usize,
    ) -> Result<Option<Bytes>, Violation> {
        Ok(Some(self.state(now)))
    }

    /// Called after [`Self::state_among`]. If the claims show which states are equal: for each member, a digest that
    /// equal states share. Only the first member with each digest then sends its state, and none if all are equal. All
    /// members must return the same.
    fn state_digests(&self, _openings: &[(MemberId, Opening)]) -> Option<Vec<Digest>> {
        None
    }

    /// Whether all members drop the messages that have waited for the last evaluation.
    fn drops_waiting(&self) -> bool {
        false
    }

    /// Handles a message that members without claims ignore; in any mode, in the order of arrival.
    fn note(&mut self, _from: MemberId, _note: Bytes) {}

    /// Evaluates the states of all members, in member order; `own` is the index of this process.
    ///
    /// # Errors
    /// If they cannot be evaluated: the process then leaves.
    fn evaluate(
        &mut self,
        now: u64,
        states: &[(MemberId, Bytes)],
        own: usize,
    ) -> Result<Evaluation, Violation>;

    /// Applies the leader's updates. Not used by groups whose evaluation finds all members in sync.
    ///
    /// # Errors
    /// If the result is not the leader's state: the process then leaves.
    fn commit(&mut self, _now: u64, _updates: Vec<Bytes>) -> Result<(), Violation> {
        Err(Violation("this group has no updates".into()))
    }

    /// Delivers a message in order. `is_own`: whether this process has sent it.
    fn deliver(&mut self, now: u64, message: NormalMessage, is_own: bool) -> Delivery;

    /// The process is now in sync. Returns messages to send, as subtype and payload.
    fn synced(&mut self, _now: u64) -> Vec<(u16, Bytes)> {
        Vec::new()
    }

    /// Checksum of the whole state; only used if the group [verifies](Self::verifies) its states.
    fn checksum(&mut self) -> Digest {
        Digest::default()
    }
}

/// What the shell must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send to the group.
    Send {
        /// The message.
        message: Bytes,
        /// Whether the process must leave if sending fails.
        or_leave: bool,
    },
    /// Answer the caller that sent the message with this number. Some messages have no waiting
    /// caller.
    Answer {
        /// Sequence number.
        count: u64,
        /// Result of the message.
        result: Result<u32, OpError>,
    },
    /// Leave the group, wait a few seconds and rejoin, unless the mode is final.
    Leave {
        /// Reason, for the log.
        reason: String,
    },
    /// Write a message to the log.
    Log(String),
}
