//! Datagrams of the multi-link transport, before sealing and after opening.
//!
//! Integers are big endian here, except for the size in path MTU packets: it is in the byte order
//! of the probing node, which is the only one to read it.
//!
//! # Layout
//!
//! The common header has 6 bytes: version 1 (u8), type (u8), sending node (u16), reserved (2).
//!
//! | type | name | after the header |
//! |---|---|---|
//! | 0x00 | data | sequence number u16 (never 0), compression u8 (0 none, 1 zlib, 2 lz4, 3 lz4hc, 4 lzo2, 5 lzma, 6 bzip2, 7 zstd), reserved u8, broadcast flag u8, fragments u8 (1 to 254), fragment number u8 (0 if there is only one, otherwise from 1), channel i8 (0), payload |
//! | 0x81 | ping | link u8, time (16, opaque), sequence number of the last data packet u16, timed flag u8 |
//! | 0x82 | pong | the ping, unchanged |
//! | 0x83 | MTU probe | link u8, size of the IP packet u16 (in the sender's byte order), zeros up to that size |
//! | 0x84 | MTU reply | link u8, size u16, unchanged |
//!
//! The fragments of a ring message share one sequence number. It is compressed as a whole, before it is split.

use super::{DecodeError, Put, Reader};

/// Length of a ping or pong.
pub(crate) const PING_LEN: usize = 26;
/// Length of a path MTU packet without padding.
pub(crate) const PMTUD_LEN: usize = 9;
/// Length of the largest header. Used to calculate the data MTU, whatever the packet type.
pub(crate) const MAX_HEADER_LEN: usize = PING_LEN;
/// Maximum number of fragments per message: newer peers drop 255.
pub(crate) const MAX_FRAGMENTS: u8 = 254;

const VERSION: u8 = 1;
const TYPE_DATA: u8 = 0x00;
const TYPE_PING: u8 = 0x81;
const TYPE_PONG: u8 = 0x82;
const TYPE_PMTUD_PROBE: u8 = 0x83;
const TYPE_PMTUD_REPLY: u8 = 0x84;
/// Shorter datagrams are ignored.
const MIN_LEN: usize = 7;

/// An opened datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Packet<'a> {
    /// The node that sent this datagram; for a pong or reply, the node that answers.
    pub node: u16,
    /// Its contents.
    pub body: Body<'a>,
}

/// The contents of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Body<'a> {
    /// A message, or one fragment of it.
    Data(DataHeader, &'a [u8]),
    /// Requests a [`Body::Pong`].
    Ping(Ping),
    /// The unchanged ping, sent back.
    Pong(Ping),
    /// Tests whether a datagram of this size gets through.
    PmtudProbe {
        /// The data repeated in the reply.
        pmtud: Pmtud,
        /// Number of zero bytes that pad the probe to its size.
        filling: usize,
    },
    /// Confirms that it did.
    PmtudReply(Pmtud),
}

/// Header of a data packet, without the common part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataHeader {
    /// The sender's sequence number for the message. Never 0.
    pub seq: u16,
    /// Compression method, 0 for none.
    pub compression: u8,
    /// Whether it was sent to all hosts, for information only.
    pub broadcast: bool,
    /// Number of fragments, 1 if the message is not fragmented.
    pub fragments: u8,
    /// 0 if the message is not fragmented, otherwise 1..=`fragments`.
    pub fragment: u8,
    /// 0 for the ring; no other channel is supported.
    pub channel: i8,
}

/// Ping and pong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ping {
    /// The link on which it is sent.
    pub link: u8,
    /// When the ping was sent. Opaque to the answering node.
    pub time: [u8; 16],
    /// Sequence number of the pinging node's last message, 0 if there was none.
    pub seq: u16,
    /// True for a periodic ping, false for one forced by the number of messages.
    pub timed: bool,
}

/// A path MTU probe or its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pmtud {
    /// The link on which it is sent.
    pub link: u8,
    /// Size of the probe's IP packet.
    pub size: u16,
}

impl<'a> Packet<'a> {
    /// Decodes an opened datagram.
    ///
    /// # Errors
    /// If it is too short, has an unknown version or type, or its fragment numbers are
    /// inconsistent.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        if bytes.len() < MIN_LEN {
            return Err(DecodeError::TooShort {
                need: MIN_LEN,
                have: bytes.len(),
            });
        }
        let mut reader = Reader::new(bytes);
        let version = reader.u8()?;
        if version != VERSION {
            return Err(DecodeError::UnknownVersion(u32::from(version)));
        }
        let kind = reader.u8()?;
        let node = reader.u16_network()?;
        reader.skip(2)?;
        let body = match kind {
            TYPE_DATA => Body::Data(DataHeader::decode(&mut reader)?, reader.rest()),
            TYPE_PING => Body::Ping(Ping::decode(&mut reader)?),
            TYPE_PONG => Body::Pong(Ping::decode(&mut reader)?),
            TYPE_PMTUD_PROBE => Body::PmtudProbe {
                pmtud: Pmtud::decode(&mut reader)?,
                filling: reader.remaining(),
            },
            TYPE_PMTUD_REPLY => Body::PmtudReply(Pmtud::decode(&mut reader)?),
            other => return Err(DecodeError::UnknownKind(u32::from(other))),
        };
        Ok(Self { node, body })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let kind = match self.body {
            Body::Data(..) => TYPE_DATA,
            Body::Ping(_) => TYPE_PING,
            Body::Pong(_) => TYPE_PONG,
            Body::PmtudProbe { .. } => TYPE_PMTUD_PROBE,
            Body::PmtudReply(_) => TYPE_PMTUD_REPLY,
        };
        out.put_bytes(&[VERSION, kind]);
        out.put_u16_network(self.node);
        out.put_zeros(2);
        match &self.body {
            Body::Data(header, payload) => {
                header.encode(out);
                out.put_bytes(payload);
            }
            Body::Ping(ping) | Body::Pong(ping) => ping.encode(out),
            Body::PmtudProbe { pmtud, filling } => {
                pmtud.encode(out);
                out.put_zeros(*filling);
            }
            Body::PmtudReply(pmtud) => pmtud.encode(out),
        }
    }
}

impl DataHeader {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let seq = reader.u16_network()?;
        let compression = reader.u8()?;
        reader.skip(1)?;
        let header = Self {
            seq,
            compression,
            broadcast: reader.u8()? != 0,
            fragments: reader.u8()?,
            fragment: reader.u8()?,
            channel: i8::from_le_bytes([reader.u8()?]),
        };
        header.check()?;
        Ok(header)
    }

    /// An unfragmented packet may have fragment number 0 or 1: both occur in practice.
    fn check(&self) -> Result<(), DecodeError> {
        let consistent = match self.fragments {
            0 | u8::MAX => false,
            1 => self.fragment <= 1,
            fragments => (1..=fragments).contains(&self.fragment),
        };
        if consistent {
            Ok(())
        } else {
            Err(DecodeError::Malformed("fragment numbers"))
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u16_network(self.seq);
        out.put_bytes(&[self.compression, 0, u8::from(self.broadcast)]);
        out.put_bytes(&[self.fragments, self.fragment]);
        out.put_bytes(&self.channel.to_le_bytes());
    }
}

impl Ping {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            link: reader.u8()?,
            time: reader.array()?,
            seq: reader.u16_network()?,
            timed: reader.u8()? != 0,
        })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.link);
        out.put_bytes(&self.time);
        out.put_u16_network(self.seq);
        out.put_u8(u8::from(self.timed));
    }
}

impl Pmtud {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            link: reader.u8()?,
            size: reader.u16()?,
        })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.link);
        out.put_u16(self.size);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    prop_compose! {
        fn data_header()(fragments in 1..=MAX_FRAGMENTS)(
            fragment in u8::from(fragments > 1)..=fragments, fragments in Just(fragments),
            (seq, compression, broadcast, channel) in any::<(u16, u8, bool, i8)>(),
        ) -> DataHeader {
            DataHeader { seq, compression, broadcast, fragments, fragment, channel }
        }
    }

    proptest! {
        #[test]
        fn encode_decode_round_trip(
            node: u16,
            header in data_header(),
            payload in prop::collection::vec(any::<u8>(), 0..200),
            (link, time, seq, timed) in any::<(u8, [u8; 16], u16, bool)>(),
            size: u16,
            filling in 0..2000_usize,
        ) {
            let (ping, pmtud) = (Ping { link, time, seq, timed }, Pmtud { link, size });
            for body in [
                Body::Data(header, &payload),
                Body::Ping(ping),
                Body::Pong(ping),
                Body::PmtudProbe { pmtud, filling },
                Body::PmtudReply(pmtud),
            ] {
                let packet = Packet { node, body };
                let mut bytes = Vec::new();
                packet.encode(&mut bytes);
                prop_assert_eq!(Packet::decode(&bytes), Ok(packet));
            }
        }

        #[test]
        fn decode_never_panics(
            mut bytes in prop::collection::vec(any::<u8>(), 0..64),
            kind in prop::sample::select(vec![0x00, 0x81, 0x82, 0x83, 0x84, 0x85]),
        ) {
            std::hint::black_box(Packet::decode(&bytes).is_ok());
            if let Some([version, byte]) = bytes.first_chunk_mut() {
                (*version, *byte) = (VERSION, kind);
            }
            std::hint::black_box(Packet::decode(&bytes).is_ok());
        }
    }

    #[test]
    fn contradictory_fragment_numbers_are_rejected() {
        for (fragments, fragment) in [(0, 0), (255, 3), (3, 0), (3, 4), (1, 2)] {
            let bytes = [1, 0, 0, 1, 0, 0, 0, 9, 0, 0, 1, fragments, fragment, 0];
            assert_eq!(
                Packet::decode(&bytes),
                Err(DecodeError::Malformed("fragment numbers"))
            );
        }
    }
}
