//! The messages of the exchange.

use bytes::{BufMut as _, Bytes};
use pmxcfs_core::wire::{DecodeError, Reader, length_field, size_of_field};

use crate::history::{
    extent::Extent,
    record::{field, list, put_field, put_list},
};

/// The maximum size of a message.
pub(in crate::history) const MESSAGE_MAX: usize = 4 << 20;
/// First byte of each message. Those of other formats are ignored.
const FORMAT: u8 = 1;

/// The edges that a node wants: those since version `start`, and older ones since the time `oldest`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::history) struct Horizon {
    pub(in crate::history) start: u64,
    pub(in crate::history) oldest: u32,
}

/// A request for edges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::history) struct Want {
    pub(in crate::history) horizon: Horizon,
    /// The first and the last version of a window, and the keys that the sender has in it.
    pub(in crate::history) window: (u64, u64),
    pub(in crate::history) keys: Vec<u64>,
    /// Where the last answer has ended.
    pub(in crate::history) below: u64,
    /// The paths that the sender has forgotten, each with the version of the tree before which its records are erased.
    pub(in crate::history) forgotten: Vec<(Bytes, u64)>,
    /// The maximum size of the edges in the first message of the answer.
    pub(in crate::history) room: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::history) enum Body {
    /// To all: the first version of each window, and the sum of the sender's keys in it.
    Ask(Horizon, Vec<(u64, u64)>),
    /// The first versions of the windows in which the sender has other keys.
    Offer(Vec<u64>),
    Want(Want),
    /// The next part of an answer that is larger than the requested room. [`Body::Give`] carries the last part.
    Part(Bytes),
    /// Asks for the next part, of at most this many bytes. The message repeats the number of the request.
    More(usize),
    /// Edges, and the version below which there are more; 0 if there are none.
    Give(Bytes, u64),
    /// To all: the authors of the sender's last changes, and the sender's own time for changes on which the
    /// clocks disagree.
    Notes(Bytes),
    /// Precedes an offer. After one, it says that the sender cannot give what it has offered.
    Extent(Extent),
    /// To all: the sender is busy, and will answer later.
    Busy,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::history) struct Message {
    /// ID of a node; 0 for all.
    pub(in crate::history) to: u32,
    /// Identifies a request; the answer has the same number.
    pub(in crate::history) number: u32,
    pub(in crate::history) body: Body,
}

impl Message {
    pub(in crate::history) fn new(to: u32, number: u32, body: Body) -> Self {
        Self { to, number, body }
    }

    pub(in crate::history) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        out.put_u32_le(self.to);
        out.put_u32_le(self.number);
        match &self.body {
            Body::Ask(horizon, windows) => {
                out.put_u8(0);
                put_horizon(&mut out, horizon);
                put_list(&mut out, windows, |out, (first, sum)| {
                    out.put_u64_le(*first);
                    out.put_u64_le(*sum);
                });
            }
            Body::Offer(windows) => {
                out.put_u8(1);
                put_list(&mut out, windows, |out, first| out.put_u64_le(*first));
            }
            Body::Want(want) => {
                out.put_u8(2);
                put_horizon(&mut out, &want.horizon);
                for version in [want.window.0, want.window.1, want.below] {
                    out.put_u64_le(version);
                }
                put_list(&mut out, &want.keys, |out, key| out.put_u64_le(*key));
                put_list(&mut out, &want.forgotten, |out, (path, version)| {
                    put_field(out, path);
                    out.put_u64_le(*version);
                });
                out.put_u32_le(length_field(want.room));
            }
            Body::Give(edges, below) => {
                out.put_u8(3);
                out.put_u64_le(*below);
                out.put_slice(edges);
            }
            Body::Notes(edges) => {
                out.put_u8(4);
                out.put_slice(edges);
            }
            Body::Part(bytes) => {
                out.put_u8(5);
                out.put_slice(bytes);
            }
            Body::More(room) => {
                out.put_u8(6);
                out.put_u32_le(length_field(*room));
            }
            Body::Extent(extent) => {
                out.put_u8(7);
                extent.encode(&mut out);
            }
            Body::Busy => out.put_u8(8),
        }
        out
    }

    pub(in crate::history) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let is_too_long = bytes.len() > MESSAGE_MAX;
        let mut reader = Reader::new(bytes);
        if reader.u8()? != FORMAT || is_too_long {
            return Err(DecodeError::Malformed("format of the exchange"));
        }
        let (to, number) = (reader.u32()?, reader.u32()?);
        let horizon = |reader: &mut Reader| {
            let (start, oldest) = (reader.u64()?, reader.u32()?);
            Ok(Horizon { start, oldest })
        };
        let body = match reader.u8()? {
            0 => Body::Ask(
                horizon(&mut reader)?,
                list(&mut reader, |it| Ok((it.u64()?, it.u64()?)))?,
            ),
            1 => Body::Offer(list(&mut reader, Reader::u64)?),
            2 => Body::Want(Want {
                horizon: horizon(&mut reader)?,
                window: (reader.u64()?, reader.u64()?),
                below: reader.u64()?,
                keys: list(&mut reader, Reader::u64)?,
                forgotten: list(&mut reader, |it| Ok((field(it)?, it.u64()?)))?,
                room: size_of_field(reader.u32()?),
            }),
            3 => {
                let below = reader.u64()?;
                Body::Give(reader.rest(), below)
            }
            4 => Body::Notes(reader.rest()),
            5 => Body::Part(reader.rest()),
            6 => Body::More(size_of_field(reader.u32()?)),
            7 => Body::Extent(Extent::decode(&mut reader)?),
            8 => Body::Busy,
            other => return Err(DecodeError::UnknownSubtype(other.into())),
        };
        Ok(Self { to, number, body })
    }
}

fn put_horizon(out: &mut Vec<u8>, horizon: &Horizon) {
    out.put_u64_le(horizon.start);
    out.put_u32_le(horizon.oldest);
}
