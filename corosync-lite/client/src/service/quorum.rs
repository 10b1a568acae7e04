//! Service `quorum`: quorum state and members of this partition.
//!
//! There are two models of events; a connection uses model 0 until it requests model 1.

use super::layout::{Builder, DecodeError, Fields, Message, RingId, Status, bare, with_u32};

/// Name of the service.
pub const NAME: &str = "quorum";

/// A client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Get the quorum state.
    GetQuorate,
    /// Start sending events; the flags are [`super::TRACK_CURRENT`] and related constants.
    TrackStart(u32),
    /// Stop sending events.
    TrackStop,
    /// Get whether there is a quorum provider.
    GetType,
    /// The same, and select the model of events.
    ModelGetType(u32),
}

impl Request {
    /// Decodes a request, including its header.
    ///
    /// # Errors
    /// If the service does not know the request.
    pub fn decode(message: &[u8]) -> Result<Self, DecodeError> {
        let fields = Fields(message);
        Ok(match fields.id()? {
            0 => Self::GetQuorate,
            1 => Self::TrackStart(fields.u32(16)?),
            2 => Self::TrackStop,
            3 => Self::GetType,
            4 => Self::ModelGetType(fields.u32(16)?),
            id => return Err(DecodeError::UnknownId(id)),
        })
    }

    /// Encodes the request.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::GetQuorate => bare(0),
            Self::TrackStart(flags) => with_u32(1, *flags),
            Self::TrackStop => bare(2),
            Self::GetType => bare(3),
            Self::ModelGetType(model) => with_u32(4, *model),
        }
    }
}

/// A response to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    /// To [`Request::GetQuorate`].
    Quorate(bool),
    /// To [`Request::TrackStart`].
    TrackStarted(Status),
    /// To [`Request::TrackStop`]: always [`Status::OK`], whether tracking or not.
    TrackStopped(Status),
    /// To [`Request::GetType`]: whether there is a quorum provider.
    Type(bool),
    /// To [`Request::ModelGetType`].
    ModelType(bool),
    /// To [`Request::ModelGetType`] with an unknown model, and to unknown requests.
    Refused(Status),
}

impl Response {
    /// Encodes the response.
    pub fn encode(&self) -> Message {
        let number = |id, value| {
            Builder::new(32)
                .u32(24, u32::from(value))
                .message(id, Status::OK)
        };
        match *self {
            Self::Quorate(quorate) => number(0, quorate),
            Self::TrackStarted(status) => Message::plain(1, status),
            Self::TrackStopped(status) => Message::plain(2, status),
            Self::Type(set) => number(4, set),
            Self::ModelType(set) => number(5, set),
            Self::Refused(status) => Message::plain(0, status),
        }
    }

    /// Decodes a response, including its header.
    ///
    /// # Errors
    /// If the service has no such response.
    pub fn decode(message: &[u8]) -> Result<Self, DecodeError> {
        let fields = Fields(message);
        let status = fields.status()?;
        let number = || fields.u32(24).map(|value| value != 0);
        Ok(match fields.id()? {
            0 | 5 if status != Status::OK => Self::Refused(status),
            0 => Self::Quorate(number()?),
            1 => Self::TrackStarted(status),
            2 => Self::TrackStopped(status),
            4 => Self::Type(number()?),
            5 => Self::ModelType(number()?),
            id => return Err(DecodeError::UnknownId(id)),
        })
    }
}

/// An event for a tracking client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Model 0: quorum state and members together.
    Notification {
        /// Whether this partition is quorate.
        quorate: bool,
        /// The ring's sequence number.
        ring_seq: u64,
        /// Its members.
        members: Vec<u32>,
    },
    /// Model 1: at the end of each synchronization, and whenever the quorum state changes.
    Quorum {
        /// Whether this partition is quorate.
        quorate: bool,
        /// The ring.
        ring: RingId,
        /// Its members.
        members: Vec<u32>,
    },
    /// Model 1: at the quorum step of each synchronization.
    Nodelist {
        /// The ring.
        ring: RingId,
        /// Its members.
        members: Vec<u32>,
        /// Nodes that were not in the previous ring.
        joined: Vec<u32>,
        /// Nodes that are no longer members.
        left: Vec<u32>,
    },
}

impl Event {
    /// Encodes the event.
    pub fn encode(&self) -> Message {
        match self {
            Self::Notification {
                quorate,
                ring_seq,
                members,
            } => Builder::new(48 + 4 * members.len())
                .u32(24, u32::from(*quorate))
                .u64(32, *ring_seq)
                .count(40, members.len())
                .u32s(44, members)
                .message(3, Status::OK),
            Self::Quorum {
                quorate,
                ring,
                members,
            } => Builder::new(56 + 4 * members.len())
                .u32(24, u32::from(*quorate))
                .ring(32, *ring)
                .count(48, members.len())
                .u32s(52, members)
                .message(6, Status::OK),
            Self::Nodelist {
                ring,
                members,
                joined,
                left,
            } => {
                let all = [members.as_slice(), joined, left].concat();
                Builder::new(64 + 4 * all.len())
                    .ring(24, *ring)
                    .count(40, members.len())
                    .count(48, joined.len())
                    .count(56, left.len())
                    .u32s(60, &all)
                    .message(7, Status::OK)
            }
        }
    }

    /// Decodes an event, including its header.
    ///
    /// # Errors
    /// If the service has no such event.
    pub fn decode(message: &[u8]) -> Result<Self, DecodeError> {
        let fields = Fields(message);
        let quorate = || fields.u32(24).map(|value| value != 0);
        Ok(match fields.id()? {
            3 => Self::Notification {
                quorate: quorate()?,
                ring_seq: fields.u64(32)?,
                members: fields.u32s(44, fields.size(40)?)?,
            },
            6 => Self::Quorum {
                quorate: quorate()?,
                ring: fields.ring(32)?,
                members: fields.u32s(52, fields.size(48)?)?,
            },
            7 => {
                let ring = fields.ring(24)?;
                let counts = [fields.size(40)?, fields.size(48)?, fields.size(56)?];
                let mut at = 60;
                let [members, joined, left] = counts.map(|count| {
                    let list = fields.u32s(at, count);
                    at = at.saturating_add(count.saturating_mul(4));
                    list
                });
                Self::Nodelist {
                    ring,
                    members: members?,
                    joined: joined?,
                    left: left?,
                }
            }
            id => return Err(DecodeError::UnknownId(id)),
        })
    }
}
