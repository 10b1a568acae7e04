//! Service `votequorum`: votes of nodes, and the quorum device.

use bytes::Bytes;

use super::layout::{Builder, DecodeError, Fields, Message, RingId, Status, bare, with_u32};

/// Name of the service.
pub const NAME: &str = "votequorum";
/// Length of the field for a device's name, including its NUL.
const DEVICE_NAME: usize = 255;
/// Maximum length of the extra information that a device attaches to its node.
pub const EXTRA_INFO_MAX: usize = 4096;

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the fields are those of the calls of the client library"
)]
pub enum Request {
    /// Get information about a node; 0 is this one.
    GetInfo { nodeid: u32 },
    /// Change the expected votes of all nodes.
    SetExpected { votes: u32 },
    /// Change the votes of a node; 0 is the device.
    SetVotes { nodeid: u32, votes: u32 },
    /// Start sending events, which contain `context`.
    TrackStart { context: u64, flags: u32 },
    /// Stop sending events.
    TrackStop,
    /// Register a device.
    DeviceRegister { name: String },
    /// Unregister a device.
    DeviceUnregister { name: String },
    /// Rename a device.
    DeviceUpdate { old: String, new: String },
    /// Report that the device is alive, and whether it casts its vote.
    DevicePoll {
        name: String,
        cast_vote: bool,
        ring: RingId,
    },
    /// Set whether the node that the device selects is quorate whatever the vote count.
    DeviceMasterWins { name: String, allow: bool },
    /// Set the device's extra information for this node; an empty one clears it.
    SetExtraInfo { info: Bytes },
    /// Get the extra information of a node's device.
    GetExtraInfo { nodeid: u32 },
}

impl Request {
    /// Decodes a request, including its header.
    ///
    /// # Errors
    /// If the service does not know the request or it is too short.
    pub fn decode(message: &[u8]) -> Result<Self, DecodeError> {
        let fields = Fields(message);
        let name = || fields.text(16, DEVICE_NAME);
        Ok(match fields.id()? {
            0 => Self::GetInfo {
                nodeid: fields.u32(16)?,
            },
            1 => Self::SetExpected {
                votes: fields.u32(16)?,
            },
            2 => Self::SetVotes {
                votes: fields.u32(16)?,
                nodeid: fields.u32(20)?,
            },
            3 => Self::TrackStart {
                context: fields.u64(16)?,
                flags: fields.u32(24)?,
            },
            4 => Self::TrackStop,
            5 => Self::DeviceRegister { name: name()? },
            6 => Self::DeviceUnregister { name: name()? },
            7 => Self::DeviceUpdate {
                old: name()?,
                new: fields.text(271, DEVICE_NAME)?,
            },
            8 => Self::DevicePoll {
                name: name()?,
                cast_vote: fields.i32(272)? != 0,
                ring: fields.ring(280)?,
            },
            9 => Self::DeviceMasterWins {
                name: name()?,
                allow: fields.u32(272)? != 0,
            },
            10 => Self::SetExtraInfo {
                info: extra_info(fields, 16, 20)?,
            },
            11 => Self::GetExtraInfo {
                nodeid: fields.u32(16)?,
            },
            id => return Err(DecodeError::UnknownId(id)),
        })
    }

    /// Encodes the request.
    pub fn encode(&self) -> Vec<u8> {
        let named = |length, name: &str| Builder::new(length).text(16, DEVICE_NAME, name);
        match self {
            Self::GetInfo { nodeid } => with_u32(0, *nodeid),
            Self::SetExpected { votes } => with_u32(1, *votes),
            Self::SetVotes { nodeid, votes } => Builder::new(24)
                .u32(16, *votes)
                .u32(20, *nodeid)
                .request(2, &[]),
            Self::TrackStart { context, flags } => Builder::new(32)
                .u64(16, *context)
                .u32(24, *flags)
                .request(3, &[]),
            Self::TrackStop => bare(4),
            Self::DeviceRegister { name } => named(272, name).request(5, &[]),
            Self::DeviceUnregister { name } => named(272, name).request(6, &[]),
            Self::DeviceUpdate { old, new } => {
                named(528, old).text(271, DEVICE_NAME, new).request(7, &[])
            }
            Self::DevicePoll {
                name,
                cast_vote,
                ring,
            } => named(296, name)
                .u32(272, u32::from(*cast_vote))
                .ring(280, *ring)
                .request(8, &[]),
            Self::DeviceMasterWins { name, allow } => {
                named(280, name).u32(272, u32::from(*allow)).request(9, &[])
            }
            Self::SetExtraInfo { info } => Builder::new(24 + info.len())
                .count(16, info.len())
                .bytes(20, info)
                .request(10, &[]),
            Self::GetExtraInfo { nodeid } => with_u32(11, *nodeid),
        }
    }
}

/// Reads a device's extra information, whose length is at `length_at`.
fn extra_info(fields: Fields<'_>, length_at: usize, at: usize) -> Result<Bytes, DecodeError> {
    let length = fields.size(length_at)?;
    if length > EXTRA_INFO_MAX {
        return Err(DecodeError::BadField("length of the extra information"));
    }
    fields.bytes(at, length).map(Bytes::copy_from_slice)
}

/// Information about a node and this partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Info {
    /// The node.
    pub nodeid: u32,
    /// 1 member, 2 dead, 3 leaving.
    pub state: u32,
    /// Its votes.
    pub votes: u32,
    /// Expected votes according to this node.
    pub expected_votes: u32,
    /// The highest expected votes of any node.
    pub highest_expected: u32,
    /// Votes present.
    pub total_votes: u32,
    /// Votes required.
    pub quorum: u32,
    /// Bits of [`flags`].
    pub flags: u32,
    /// Votes of the device.
    pub device_votes: u32,
    /// The device's name; empty if there is none.
    pub device_name: String,
}

/// Bits of [`Info::flags`].
#[expect(missing_docs, reason = "named after options and states")]
pub mod flags {
    pub const TWO_NODE: u32 = 1;
    pub const QUORATE: u32 = 2;
    pub const WAIT_FOR_ALL: u32 = 4;
    pub const LAST_MAN_STANDING: u32 = 8;
    pub const AUTO_TIE_BREAKER: u32 = 16;
    pub const ALLOW_DOWNSCALE: u32 = 32;
    pub const DEVICE_REGISTERED: u32 = 64;
    pub const DEVICE_ALIVE: u32 = 128;
    pub const DEVICE_CAST_VOTE: u32 = 256;
    pub const DEVICE_MASTER_WINS: u32 = 512;
    pub const DEVICE_HAS_EXTRA_INFO: u32 = 1024;
}

/// A response to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// To [`Request::GetInfo`]; [`Status::NOT_EXIST`] for an unknown node.
    Info(Result<Info, Status>),
    /// To [`Request::GetExtraInfo`]; empty if the node has none.
    ExtraInfo(Result<Bytes, Status>),
    /// To all other requests.
    Done(Status),
}

impl Response {
    /// Encodes the response.
    pub fn encode(&self) -> Message {
        let info = match self {
            Self::Done(status) => return Message::plain(0, *status),
            // Same length as a successful response, as clients copy the whole structure.
            Self::Info(Err(status)) => return Builder::new(320).message(1, *status),
            Self::Info(Ok(info)) => info,
            // Clients read the length even after an error.
            Self::ExtraInfo(Err(status)) => return Builder::new(32).message(6, *status),
            Self::ExtraInfo(Ok(info)) => {
                let fields = Builder::new(32 + info.len()).count(24, info.len());
                return fields.bytes(28, info).message(6, Status::OK);
            }
        };
        let numbers = [
            info.nodeid,
            info.state,
            info.votes,
            info.expected_votes,
            info.highest_expected,
            info.total_votes,
            info.quorum,
            info.flags,
            info.device_votes,
        ];
        let fields = Builder::new(320).u32s(24, &numbers);
        fields
            .text(60, DEVICE_NAME, &info.device_name)
            .message(1, Status::OK)
    }

    /// Decodes a response, including its header.
    ///
    /// # Errors
    /// If the service has no such response.
    pub fn decode(message: &[u8]) -> Result<Self, DecodeError> {
        let fields = Fields(message);
        let status = fields.status()?;
        match fields.id()? {
            0 => return Ok(Self::Done(status)),
            1 if status != Status::OK => return Ok(Self::Info(Err(status))),
            1 => {}
            6 if status != Status::OK => return Ok(Self::ExtraInfo(Err(status))),
            6 => return Ok(Self::ExtraInfo(Ok(extra_info(fields, 24, 28)?))),
            id => return Err(DecodeError::UnknownId(id)),
        }
        Ok(Self::Info(Ok(Info {
            nodeid: fields.u32(24)?,
            state: fields.u32(28)?,
            votes: fields.u32(32)?,
            expected_votes: fields.u32(36)?,
            highest_expected: fields.u32(40)?,
            total_votes: fields.u32(44)?,
            quorum: fields.u32(48)?,
            flags: fields.u32(52)?,
            device_votes: fields.u32(56)?,
            device_name: fields.text(60, DEVICE_NAME)?,
        })))
    }
}

/// An event for a tracking client. `context` is the value from its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// At the end of each synchronization, and whenever the quorum state changes.
    Quorum {
        /// The client's context.
        context: u64,
        /// Whether this partition is quorate.
        quorate: bool,
        /// All known nodes with their states, including dead ones.
        nodes: Vec<(u32, u32)>,
    },
    /// The expected votes have changed.
    ExpectedVotes {
        /// The client's context.
        context: u64,
        /// The new value.
        expected_votes: u32,
    },
    /// A new ring was installed.
    Nodelist {
        /// The client's context.
        context: u64,
        /// The ring.
        ring: RingId,
        /// Its members.
        members: Vec<u32>,
    },
    /// A node has sent its device's extra information. Libraries before 3.2.0 fail on this event.
    ExtraInfo {
        /// The client's context.
        context: u64,
        /// The node.
        nodeid: u32,
        /// Empty if it was cleared.
        info: Bytes,
    },
}

impl Event {
    /// Encodes the event.
    pub fn encode(&self) -> Message {
        match self {
            Self::Quorum {
                context,
                quorate,
                nodes,
            } => {
                let flat: Vec<u32> = nodes.iter().flat_map(|(id, state)| [*id, *state]).collect();
                Builder::new(48 + 8 * nodes.len())
                    .u32(24, u32::from(*quorate))
                    .u64(32, *context)
                    .count(40, nodes.len())
                    .u32s(48, &flat)
                    .message(3, Status::OK)
            }
            Self::ExpectedVotes {
                context,
                expected_votes,
            } => Builder::new(40)
                .u64(24, *context)
                .u32(32, *expected_votes)
                .message(4, Status::OK),
            Self::Nodelist {
                context,
                ring,
                members,
            } => Builder::new(56 + 4 * members.len())
                .u64(24, *context)
                .ring(32, *ring)
                .count(48, members.len())
                .u32s(56, members)
                .message(5, Status::OK),
            Self::ExtraInfo {
                context,
                nodeid,
                info,
            } => Builder::new(48 + info.len())
                .u64(24, *context)
                .u32(32, *nodeid)
                .count(40, info.len())
                .bytes(48, info)
                .message(7, Status::OK),
        }
    }

    /// Decodes an event, including its header.
    ///
    /// # Errors
    /// If the service has no such event.
    pub fn decode(message: &[u8]) -> Result<Self, DecodeError> {
        let fields = Fields(message);
        Ok(match fields.id()? {
            3 => {
                let flat = fields.u32s(48, fields.size(40)?.saturating_mul(2))?;
                let pairs = flat
                    .as_chunks()
                    .0
                    .iter()
                    .map(|&[node, state]| (node, state));
                Self::Quorum {
                    context: fields.u64(32)?,
                    quorate: fields.u32(24)? != 0,
                    nodes: pairs.collect(),
                }
            }
            4 => Self::ExpectedVotes {
                context: fields.u64(24)?,
                expected_votes: fields.u32(32)?,
            },
            5 => Self::Nodelist {
                context: fields.u64(24)?,
                ring: fields.ring(32)?,
                members: fields.u32s(56, fields.size(48)?)?,
            },
            7 => Self::ExtraInfo {
                context: fields.u64(24)?,
                nodeid: fields.u32(32)?,
                info: extra_info(fields, 40, 48)?,
            },
            id => return Err(DecodeError::UnknownId(id)),
        })
    }
}
