//! Messages of the replicated state machine that both groups share.
//!
//! [`Message::decode`] performs the checks that do not depend on the receiver's state, in the same
//! order as all members: length of the common header, version, length of the normal or state
//! header. A state message with an invalid *payload* still decodes, as [`Message::Malformed`]:
//! whether it matters depends on its epoch, which the receiver compares first.
//!
//! # Layout
//!
//! | offset | type | common header (16 bytes) |
//! |---|---|---|
//! | 0 | u16 | type |
//! | 2 | u16 | subtype: the group's own message number for type 0, otherwise 0 |
//! | 4 | u32 | protocol version |
//! | 8 | u32 | time of the sender |
//! | 12 | u32 | 0, or the mark of a change; other daemons do not read it |
//!
//! In messages of type 0 a u64 follows: the sequence number of the message among those that its process has sent to the
//! group, starting at 1. All other types continue with the epoch: counter, time, node ID and process ID, each a u32.
//! Then comes the payload.
//!
//! | type | name | payload |
//! |---|---|---|
//! | 0 | NORMAL | by subtype |
//! | 1 | SYNC_START | none |
//! | 2 | STATE | state of the member, not empty |
//! | 3 | UPDATE | one entry |
//! | 4 | UPDATE_COMPLETE | none |
//! | 5 | VERIFY_REQUEST | u64 number |
//! | 6 | VERIFY | u64 number, checksum of the tree (32) |
//!
//! The status group uses only types 0 to 2.

use bytes::{BufMut, Bytes, BytesMut};

use super::{DecodeError, MemberId, Reader};

/// Length of the header that every message starts with.
pub(crate) const COMMON_HEADER_LEN: usize = 16;
/// Length of everything before the payload of all other messages.
pub(crate) const STATE_HEADER_LEN: usize = 32;

/// Identifies one synchronization.
///
/// Epochs are only compared for equality; the fields make them unique.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Epoch {
    /// Membership changes seen by the process that started the synchronization.
    pub counter: u32,
    /// Wall clock of that process in seconds.
    pub time: u32,
    /// Its node ID.
    pub node_id: u32,
    /// Its process ID.
    pub pid: u32,
}

impl Epoch {
    /// The epoch that `member` starts at its `counter`-th membership change.
    #[must_use]
    pub(crate) fn new(counter: u32, time: u32, member: MemberId) -> Self {
        Self {
            counter,
            time,
            node_id: member.node,
            pid: member.pid,
        }
    }
}

/// A group message. `time` is the sender's wall clock in seconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A message of the group's application.
    Normal {
        /// Message number in the group.
        subtype: u16,
        /// Becomes the modification time of the change.
        time: u32,
        /// Sequence number of the sending process, starting at 1.
        count: u64,
        /// Depends on the group and the subtype.
        payload: Bytes,
    },
    /// Starts a synchronization: all members answer with their state.
    SyncStart {
        /// Clock of the sender.
        time: u32,
        /// Epoch of the new synchronization.
        epoch: Epoch,
    },
    /// State of one member.
    State {
        /// Clock of the sender.
        time: u32,
        /// Synchronization to which it belongs.
        epoch: Epoch,
        /// State blob of the group. An empty one does not count as an answer.
        blob: Bytes,
    },
    /// An entry that the leader has and other members lack.
    Update {
        /// Clock of the sender.
        time: u32,
        /// Synchronization to which it belongs.
        epoch: Epoch,
        /// Depends on the group.
        payload: Bytes,
    },
    /// The leader has sent all updates.
    UpdateComplete {
        /// Clock of the sender.
        time: u32,
        /// Synchronization to which it belongs.
        epoch: Epoch,
    },
    /// Asks all members to compute their checksum at this point.
    VerifyRequest {
        /// Clock of the sender.
        time: u32,
        /// Synchronization to which it belongs.
        epoch: Epoch,
        /// Number of the request.
        id: u64,
    },
    /// Checksum of the process that requested the verification.
    Verify {
        /// Clock of the sender.
        time: u32,
        /// Synchronization to which it belongs.
        epoch: Epoch,
        /// Number of the request.
        id: u64,
        /// SHA-256 of the sender's whole tree.
        checksum: [u8; 32],
    },
    /// A verification message with a wrong length. Only matters if its epoch is the current one.
    Malformed {
        /// Type in the header: 5 or 6.
        kind: u16,
        /// Clock of the sender.
        time: u32,
        /// Synchronization to which it belongs.
        epoch: Epoch,
        /// Everything after the header.
        payload: Bytes,
    },
    /// An unknown message type. Only matters if its epoch is the current one.
    Unknown {
        /// Type in the header: 7 or more.
        kind: u16,
        /// Clock of the sender.
        time: u32,
        /// Synchronization to which it belongs.
        epoch: Epoch,
        /// Everything after the header.
        payload: Bytes,
    },
}

impl Message {
    /// Whether an encoded message is one of those that carry the leader's tree.
    pub(crate) fn is_update(message: &[u8]) -> bool {
        let kind = message.first_chunk().copied().map(u16::from_le_bytes);
        matches!(kind, Some(kind::UPDATE | kind::UPDATE_COMPLETE))
    }

    /// Decodes a message of a group with protocol version `version`.
    ///
    /// # Errors
    ///
    /// `TooShort`, `NewerVersion` or `OlderVersion`, whichever applies first in protocol order.
    pub fn decode(version: u32, bytes: Bytes) -> Result<Self, DecodeError> {
        let have = bytes.len();
        let mut reader = Reader::new(bytes);
        if have < COMMON_HEADER_LEN {
            return Err(DecodeError::TooShort {
                need: COMMON_HEADER_LEN,
                have,
            });
        }
        let kind = reader.u16()?;
        let subtype = reader.u16()?;
        let theirs = reader.u32()?;
        if theirs > version {
            return Err(DecodeError::NewerVersion {
                own: version,
                theirs,
            });
        }
        if theirs < version {
            return Err(DecodeError::OlderVersion {
                own: version,
                theirs,
            });
        }
        let time = reader.u32()?;
        let _reserved = reader.u32()?;
        if kind == kind::NORMAL {
            let count = reader.u64()?;
            return Ok(Self::Normal {
                subtype,
                time,
                count,
                payload: reader.rest(),
            });
        }
        if have < STATE_HEADER_LEN {
            return Err(DecodeError::TooShort {
                need: STATE_HEADER_LEN,
                have,
            });
        }
        let epoch = Epoch {
            counter: reader.u32()?,
            time: reader.u32()?,
            node_id: reader.u32()?,
            pid: reader.u32()?,
        };
        Ok(Self::decode_state(kind, time, epoch, reader.rest()))
    }

    fn decode_state(kind: u16, time: u32, epoch: Epoch, payload: Bytes) -> Self {
        match kind {
            kind::SYNC_START => Self::SyncStart { time, epoch },
            kind::STATE => Self::State {
                time,
                epoch,
                blob: payload,
            },
            kind::UPDATE => Self::Update {
                time,
                epoch,
                payload,
            },
            kind::UPDATE_COMPLETE => Self::UpdateComplete { time, epoch },
            kind::VERIFY_REQUEST | kind::VERIFY => {
                Self::decode_verify(kind, time, epoch, payload.clone()).unwrap_or(Self::Malformed {
                    kind,
                    time,
                    epoch,
                    payload,
                })
            }
            _ => Self::Unknown {
                kind,
                time,
                epoch,
                payload,
            },
        }
    }

    fn decode_verify(kind: u16, time: u32, epoch: Epoch, payload: Bytes) -> Option<Self> {
        let mut reader = Reader::new(payload);
        let id = reader.u64().ok()?;
        let message = if kind == kind::VERIFY {
            Self::Verify {
                time,
                epoch,
                id,
                checksum: reader.array().ok()?,
            }
        } else {
            Self::VerifyRequest { time, epoch, id }
        };
        (reader.remaining() == 0).then_some(message)
    }

    /// Encodes the message for a group with protocol version `version`.
    #[must_use]
    pub fn encode(&self, version: u32) -> Bytes {
        let payload = match self {
            Self::Normal { payload, .. }
            | Self::State { blob: payload, .. }
            | Self::Update { payload, .. }
            | Self::Malformed { payload, .. }
            | Self::Unknown { payload, .. } => payload.as_ref(),
            Self::SyncStart { .. }
            | Self::UpdateComplete { .. }
            | Self::VerifyRequest { .. }
            | Self::Verify { .. } => &[],
        };
        let mut out = BytesMut::with_capacity(STATE_HEADER_LEN + 40 + payload.len());
        out.put_u16_le(self.kind());
        out.put_u16_le(if let Self::Normal { subtype, .. } = self {
            *subtype
        } else {
            0
        });
        out.put_u32_le(version);
        out.put_u32_le(self.time());
        out.put_u32_le(0);
        if let Some(epoch) = self.epoch() {
            out.put_u32_le(epoch.counter);
            out.put_u32_le(epoch.time);
            out.put_u32_le(epoch.node_id);
            out.put_u32_le(epoch.pid);
        }
        match self {
            Self::Normal { count, .. } => out.put_u64_le(*count),
            Self::VerifyRequest { id, .. } => out.put_u64_le(*id),
            Self::Verify { id, checksum, .. } => {
                out.put_u64_le(*id);
                out.put_slice(checksum);
            }
            _ => {}
        }
        out.put_slice(payload);
        out.freeze()
    }

    /// Wall clock of the sender in seconds.
    #[must_use]
    pub(crate) fn time(&self) -> u32 {
        match self {
            Self::Normal { time, .. }
            | Self::SyncStart { time, .. }
            | Self::State { time, .. }
            | Self::Update { time, .. }
            | Self::UpdateComplete { time, .. }
            | Self::VerifyRequest { time, .. }
            | Self::Verify { time, .. }
            | Self::Malformed { time, .. }
            | Self::Unknown { time, .. } => *time,
        }
    }

    /// The synchronization to which a state message belongs; `None` for normal messages.
    #[must_use]
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Normal { .. } => None,
            Self::SyncStart { epoch, .. }
            | Self::State { epoch, .. }
            | Self::Update { epoch, .. }
            | Self::UpdateComplete { epoch, .. }
            | Self::VerifyRequest { epoch, .. }
            | Self::Verify { epoch, .. }
            | Self::Malformed { epoch, .. }
            | Self::Unknown { epoch, .. } => Some(*epoch),
        }
    }

    /// The type number in the header.
    #[must_use]
    pub(crate) fn kind(&self) -> u16 {
        match self {
            Self::Normal { .. } => kind::NORMAL,
            Self::SyncStart { .. } => kind::SYNC_START,
            Self::State { .. } => kind::STATE,
            Self::Update { .. } => kind::UPDATE,
            Self::UpdateComplete { .. } => kind::UPDATE_COMPLETE,
            Self::VerifyRequest { .. } => kind::VERIFY_REQUEST,
            Self::Verify { .. } => kind::VERIFY,
            Self::Malformed { kind, .. } | Self::Unknown { kind, .. } => *kind,
        }
    }
}

/// Type numbers.
mod kind {
    pub(super) const NORMAL: u16 = 0;
    pub(super) const SYNC_START: u16 = 1;
    pub(super) const STATE: u16 = 2;
    pub(super) const UPDATE: u16 = 3;
    pub(super) const UPDATE_COMPLETE: u16 = 4;
    pub(super) const VERIFY_REQUEST: u16 = 5;
    pub(super) const VERIFY: u16 = 6;
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::{
        DecodeError::{NewerVersion, OlderVersion},
        vectors,
    };

    fn version_of(name: &str) -> u32 {
        u32::from(name.starts_with("dcdb-"))
    }

    #[test]
    fn captured_messages_round_trip() {
        for name in vectors::names("", ".hex") {
            let bytes = vectors::hex(&name);
            let version = version_of(&name);
            let message = Message::decode(version, bytes.clone()).expect(&name);
            assert_eq!(message.encode(version), bytes, "{name}");
            assert!(
                !matches!(message, Message::Malformed { .. } | Message::Unknown { .. }),
                "{name}"
            );
        }
    }

    #[test]
    fn captured_headers_have_known_fields() {
        let message = vectors::message("dcdb-verify.hex");
        let Message::Verify {
            time,
            epoch,
            id,
            checksum,
        } = message
        else {
            panic!("{message:?}")
        };
        assert_eq!((time, id), (1_795_298_797, 1));
        let member = MemberId {
            node: 1,
            pid: 15657,
        };
        assert_eq!(epoch, Epoch::new(2, 1_795_298_770, member));
        assert_eq!(checksum[..4], [0xd2, 0x7c, 0xeb, 0x52]);

        let Message::Normal { subtype, count, .. } = vectors::message("dcdb-write.hex") else {
            panic!("not a normal message")
        };
        assert_eq!((subtype, count), (1, 3));
    }

    #[test]
    fn captured_traces_decode() {
        for name in vectors::names("", ".trace") {
            let received = vectors::trace_received(&name);
            assert!(!received.is_empty(), "{name}");
            for bytes in received {
                let message = Message::decode(1, bytes.clone()).expect(&name);
                assert_eq!(message.encode(1), bytes, "{name}");
            }
        }
    }

    #[test]
    fn checks_come_in_protocol_order() {
        let header = |kind: u16, version: u32| {
            let mut out = BytesMut::new();
            out.put_u16_le(kind);
            out.put_u16_le(0);
            out.put_u32_le(version);
            out.put_u64_le(0);
            out.freeze()
        };
        let short = |need, have| DecodeError::TooShort { need, have };
        for (bytes, error) in [
            (header(0, 9).slice(..15), short(16, 15)),
            (header(0, 2), NewerVersion { own: 1, theirs: 2 }),
            (header(0, 0), OlderVersion { own: 1, theirs: 0 }),
            (header(0, 1), short(24, 16)),
            (header(9, 1), short(32, 16)),
        ] {
            assert_eq!(Message::decode(1, bytes), Err(error));
        }
    }

    #[test]
    fn malformed_verification_keeps_epoch() {
        let epoch = Epoch::new(7, 8, MemberId { node: 9, pid: 10 });
        let (time, id) = (1, 2);
        let verify = Message::Verify {
            time,
            epoch,
            id,
            checksum: [3; 32],
        }
        .encode(1);
        for len in 32..verify.len() {
            let cut = Message::decode(1, verify.slice(..len)).unwrap();
            assert!(matches!(cut, Message::Malformed { kind: 6, .. }), "{cut:?}");
            assert_eq!(cut.epoch(), Some(epoch));
        }
        let request = Message::VerifyRequest { time, epoch, id }.encode(1);
        let longer: Bytes = [&request[..], &[0]].concat().into();
        let decoded = Message::decode(1, longer).unwrap();
        assert!(matches!(decoded, Message::Malformed { kind: 5, .. }));
    }

    proptest! {
        #[test]
        fn decode_inverts_encode(
            (version, time, subtype) in any::<(u32, u32, u16)>(),
            (count, id, checksum) in any::<(u64, u64, [u8; 32])>(),
            epoch in any::<[u32; 4]>(),
            kind in 7_u16..,
            payload in prop::collection::vec(any::<u8>(), 0..100).prop_map(Bytes::from),
        ) {
            let [counter, started, node, pid] = epoch;
            let epoch = Epoch { counter, time: started, node_id: node, pid };
            for message in [
                Message::Normal { subtype, time, count, payload: payload.clone() },
                Message::SyncStart { time, epoch },
                Message::State { time, epoch, blob: payload.clone() },
                Message::Update { time, epoch, payload: payload.clone() },
                Message::UpdateComplete { time, epoch },
                Message::VerifyRequest { time, epoch, id },
                Message::Verify { time, epoch, id, checksum },
                Message::Unknown { kind, time, epoch, payload },
            ] {
                prop_assert_eq!(Message::decode(version, message.encode(version)), Ok(message));
            }
        }

        #[test]
        fn decode_never_panics(
            kind in 0_u16..9,
            version in 0_u32..3,
            tail in prop::collection::vec(any::<u8>(), 0..90),
        ) {
            let bytes: Bytes =
                [&kind.to_le_bytes()[..], &[0, 0], &version.to_le_bytes(), &tail].concat().into();
            if let Ok(message) = Message::decode(1, bytes.clone()) {
                let again = message.encode(1);
                prop_assert_eq!(&again[..12], &bytes[..12]);
                // The reserved word and everything after a complete message are ignored.
                prop_assert_eq!(&again[16..], &bytes[16..again.len()]);
            }
        }
    }
}
