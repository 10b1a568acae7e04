//! Pieces of a long message, which other daemons ignore as they do notes.

use bytes::{BufMut, Bytes, BytesMut};

use super::{DecodeError, Reader, dfsm::Message, length_field, note::EPOCH};

const KIND: u16 = 0x8003;

/// A member can send one long message of each kind at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Change,
    Update,
}

/// The end of a message, its *tail*, is sent first, and its head last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) lane: Lane,
    /// Numbers the long messages of the sender.
    pub(crate) number: u32,
    /// Whether `data` is the head, which completes the message.
    pub(crate) is_head: bool,
    /// How many bytes of the tail were sent before.
    pub(crate) offset: usize,
    pub(crate) data: Bytes,
}

impl Piece {
    pub(crate) fn encode(&self, protocol: u32) -> Bytes {
        let mut out = BytesMut::with_capacity(14 + self.data.len());
        out.put_slice(&[self.lane as u8, self.is_head.into()]);
        out.put_u32_le(self.number);
        out.put_u32_le(length_field(self.offset));
        out.put_u32_le(length_field(self.data.len()));
        out.put_slice(&self.data);
        let message = Message::Unknown {
            kind: KIND,
            time: 0,
            epoch: EPOCH,
            payload: out.freeze(),
        };
        message.encode(protocol)
    }

    /// `None` for every other message, and for a piece that this version cannot read.
    pub(crate) fn of(protocol: u32, message: &Bytes) -> Option<Self> {
        if !message.starts_with(&KIND.to_le_bytes()) {
            return None;
        }
        match Message::decode(protocol, message.clone()) {
            Ok(Message::Unknown {
                epoch: EPOCH,
                payload,
                ..
            }) => Self::decode(payload).ok().flatten(),
            _ => None,
        }
    }

    /// Decodes what follows the header.
    pub(crate) fn decode(payload: Bytes) -> Result<Option<Self>, DecodeError> {
        let mut reader = Reader::new(payload);
        let lane = match reader.u8()? {
            0 => Lane::Change,
            1 => Lane::Update,
            _ => return Ok(None),
        };
        let (is_head, number) = (reader.u8()? != 0, reader.u32()?);
        let (offset, len) = (reader.u32()? as usize, reader.u32()? as usize);
        Ok(Some(Self {
            lane,
            number,
            is_head,
            offset,
            data: reader.take(len)?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::note::Aside;

    #[test]
    fn piece_survives_its_envelope_and_is_no_note() {
        let piece = Piece {
            lane: Lane::Update,
            number: 7,
            is_head: true,
            offset: 9,
            data: "data".into(),
        };
        let encoded = piece.encode(1);
        assert!(encoded.ends_with(b"\x01\x01\x07\0\0\0\x09\0\0\0\x04\0\0\0data"));
        assert_eq!(Piece::of(1, &encoded), Some(piece));
        for len in 0..encoded.len() {
            assert_eq!(Piece::of(1, &encoded.slice(..len)), None);
        }
        assert_eq!(Aside::of(&Message::decode(1, encoded).unwrap()), None);
    }
}
