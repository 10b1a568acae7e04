//! Header of messages between the nodes' services, and their dispatch by service.
//!
//! A message is decoded only if the length in its header matches its actual length: all known
//! senders set it correctly, and trusting the field could cause reads out of bounds.
//!
//! # Layout
//!
//! The header:
//!
//! ```text
//!  0  u32   service * 65536 + function
//!  4        reserved (4)
//!  8  u32   exact length of the whole message
//! 12        reserved (4)
//! ```
//!
//! In the table, "source" is a node ID (u32), 4 reserved bytes and a connection ID (u64). "P32" is a u32 followed by 4
//! reserved bytes. A group name is its length (P32) and 128 bytes; a long name is its length (u16), 6 reserved bytes
//! and 256 bytes.
//!
//! | service | function | message | after the header |
//! |---|---|---|---|
//! | 0 cmap | 0 | values | reason u8 (0 sync, 1 new version), reserved (7), n u8, reserved (23), n items |
//! | 1 cfg | 0 | ring reenable | source; ignored |
//! | | 1 | kill | node P32, reason as a long name |
//! | | 2 | shutdown of the sender | - |
//! | | 3 | reload | source |
//! | | 4 | step of a key change | P32: 1 encrypt with the new key, 2 discard the old one |
//! | 2 cpg | 0, 1 | join, leave | group, process ID P32, reason P32 |
//! | | 2 | the sender's processes | reserved (8), then for each: process ID P32, group |
//! | | 3 | message | group, length P32, process ID P32, source, bytes |
//! | | 5 | lost nodes | previous members P32, n P32, 384 nodes (u32) |
//! | | 6 | fragment of a message | group, length of the whole P32, of the fragment P32, process ID P32, position P32 (1 first, 2 middle, 3 last), source, bytes |
//! | 5 votequorum | 0 | votes | node u32 (0: the device), votes u32, expected u32, flags u32 |
//! | | 1 | change | node u32, value u32, parameter u8 (1 expected votes, 2 votes, 3 cancel `wait_for_all`), reserved (7) |
//! | | 2 | device | registered u32 (0, 1), name (255, with NUL), reserved (5) |
//! | | 3 | device renamed | old and new name (255 each, with NUL), reserved (2) |
//! | | 4 | the device's extra information | node u32, n u32 (0 clears it, at most 4096), n bytes |
//!
//! A cmap item is: key as a long name, type u8 (0 absent, 8 a u64), reserved (7), length u64, value padded to a
//! multiple of 8. The only key that is sent is `totem.config_version`.
//!
//! The reasons in cpg are 1 join, 2 leave, 3 node down, 4 node up and 5 process exited.
//!
//! The flags in votequorum are 1 quorate, 2 leaving, 4 `wait_for_all` pending, and 8 no other node seen yet; for the
//! device, 16 registered, 32 alive, 64 casts its vote, 128 master wins and 256 has extra information.

use bytes::Bytes;

use super::{DecodeError, Put, Reader, cfg, cmap, cpg, votequorum};

/// Length of the header.
pub(crate) const HEADER_LEN: usize = 16;

/// Service IDs.
pub mod service {
    /// Configuration map.
    pub(crate) const CMAP: u16 = 0;
    /// Cluster-wide commands.
    pub(crate) const CFG: u16 = 1;
    /// Process groups.
    pub(crate) const CPG: u16 = 2;
    /// Quorum. Sends no messages but takes part in the synchronization.
    pub(crate) const QUORUM: u16 = 3;
    /// Votes.
    pub(crate) const VOTEQUORUM: u16 = 5;
}

/// A message between services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Of the configuration map.
    Cmap(cmap::Message),
    /// Of the command service.
    Cfg(cfg::Message),
    /// Of the process groups.
    Cpg(cpg::Message),
    /// Of the vote count.
    Votequorum(votequorum::Message),
}

impl Message {
    /// Decodes a message to the group [`Executive`](super::pg::Group::Executive); payloads share
    /// the buffer.
    ///
    /// # Errors
    /// [`DecodeError::UnknownKind`] for unknown services and functions, which must be ignored, and
    /// other errors for malformed messages.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let id = decode_header(&mut reader)?;
        let (service, function) = (id >> 16, id & 0xffff);
        let message = match u16::try_from(service) {
            Ok(service::CMAP) => Self::Cmap(cmap::Message::decode(function, &mut reader, bytes)?),
            Ok(service::CFG) => Self::Cfg(cfg::Message::decode(function, &mut reader, bytes)?),
            Ok(service::CPG) => Self::Cpg(cpg::Message::decode(function, &mut reader, bytes)?),
            Ok(service::VOTEQUORUM) => {
                Self::Votequorum(votequorum::Message::decode(function, &mut reader, bytes)?)
            }
            _ => return Err(DecodeError::UnknownKind(id)),
        };
        reader.finish()?;
        Ok(message)
    }

    /// The service and function numbers.
    #[must_use]
    pub(crate) fn number(&self) -> (u16, u16) {
        match self {
            Self::Cmap(message) => (service::CMAP, message.function()),
            Self::Cfg(message) => (service::CFG, message.function()),
            Self::Cpg(message) => (service::CPG, message.function()),
            Self::Votequorum(message) => (service::VOTEQUORUM, message.function()),
        }
    }

    /// Appends the message to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (service, function) = self.number();
        let id = (u32::from(service) << 16) | u32::from(function);
        encode_message(id, out, |out| match self {
            Self::Cmap(message) => message.encode(out),
            Self::Cfg(message) => message.encode(out),
            Self::Cpg(message) => message.encode(out),
            Self::Votequorum(message) => message.encode(out),
        });
    }
}

/// Reads the header, checks the length and returns the ID.
pub(super) fn decode_header(reader: &mut Reader<'_>) -> Result<u32, DecodeError> {
    let have = reader.remaining();
    let id = reader.u32()?;
    reader.skip(4)?;
    let expected = reader.length()?;
    reader.skip(4)?;
    if expected == have {
        Ok(id)
    } else {
        Err(DecodeError::WrongLength { expected, have })
    }
}

/// Writes the header and the data written by `body`.
pub(super) fn encode_message(id: u32, out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.put_u32(id);
    out.put_zeros(HEADER_LEN - 4);
    body(out);
    let len = u32::try_from(out.len() - start).unwrap_or(u32::MAX);
    if let Some(field) = out.get_mut(start + 8..start + 12) {
        field.copy_from_slice(&len.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::test_values::assert_round_trip;
    use super::*;

    fn known_ids() -> Vec<u32> {
        vec![
            0, 0x10000, 0x10001, 0x10002, 0x10003, 0x10004, 0x20000, 0x20001, 0x20002, 0x20003,
            0x20005, 0x20006, 0x50000, 0x50001, 0x50002, 0x50003, 0x50004,
        ]
    }

    proptest! {
        #[test]
        fn decode_never_panics(
            id in prop::sample::select(known_ids()),
            body in prop::collection::vec(any::<u8>(), 0..2000),
            small_lengths: bool,
        ) {
            let mut body = body;
            if small_lengths {
                // Plausible values in length fields get further into the decoders.
                body.iter_mut().skip(1).step_by(2).for_each(|byte| *byte = 0);
            }
            let mut out = Vec::new();
            encode_message(id, &mut out, |out| out.put_bytes(&body));
            if let Ok(message) = Message::decode(&Bytes::from(out)) {
                assert_round_trip(message);
            }
        }
    }

    #[test]
    fn decode_rejects_wrong_length_and_service() {
        let mut out = Vec::new();
        encode_message(0x0007_0001, &mut out, |_| ());
        assert_eq!(
            Message::decode(&Bytes::from(out.clone())),
            Err(DecodeError::UnknownKind(0x0007_0001))
        );
        out.push(0);
        assert_eq!(
            Message::decode(&Bytes::from(out)),
            Err(DecodeError::WrongLength {
                expected: 16,
                have: 17
            })
        );
    }
}
