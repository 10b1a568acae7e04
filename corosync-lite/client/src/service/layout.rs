//! Readers and writers for messages with fields at fixed offsets, shared by all services.

#![warn(clippy::indexing_slicing)]

use std::fmt;

use bytes::Bytes;

use crate::qb::wire::{REQUEST_HEADER_LEN, RESPONSE_HEADER_LEN, RequestHeader};

/// The result of a request, numbered as in Corosync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status(pub i32);

#[expect(missing_docs, reason = "the names say it")]
impl Status {
    pub const OK: Self = Self(1);
    pub const LIBRARY: Self = Self(2);
    pub const TIMEOUT: Self = Self(5);
    pub const TRY_AGAIN: Self = Self(6);
    pub const INVALID_PARAM: Self = Self(7);
    pub const NO_MEMORY: Self = Self(8);
    pub(crate) const BAD_HANDLE: Self = Self(9);
    pub const BUSY: Self = Self(10);
    pub const ACCESS: Self = Self(11);
    pub const NOT_EXIST: Self = Self(12);
    pub(crate) const NAME_TOO_LONG: Self = Self(13);
    pub const EXIST: Self = Self(14);
    pub const INTERRUPT: Self = Self(16);
    pub const NAME_NOT_FOUND: Self = Self(17);
    pub const NO_RESOURCES: Self = Self(18);
    pub const NOT_SUPPORTED: Self = Self(19);
    pub const FAILED_OPERATION: Self = Self(21);
    pub const MESSAGE_ERROR: Self = Self(22);
    pub const TOO_BIG: Self = Self(26);
    pub const NO_SECTIONS: Self = Self(27);
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match *self {
            Self::OK => "success",
            Self::LIBRARY => "the daemon is not available",
            Self::TIMEOUT => "timed out",
            Self::TRY_AGAIN | Self::INTERRUPT => "a membership is being formed, try again",
            Self::INVALID_PARAM => "invalid parameter",
            Self::NO_MEMORY | Self::NO_RESOURCES => "out of memory",
            Self::BUSY => "busy",
            Self::ACCESS => "permission denied",
            Self::NOT_EXIST | Self::NAME_NOT_FOUND => "not found",
            Self::NAME_TOO_LONG => "name too long",
            Self::EXIST => "exists already",
            Self::NOT_SUPPORTED => "not supported",
            Self::TOO_BIG => "message too long",
            Self(_) => "failed",
        };
        write!(f, "{text} (error {})", self.0)
    }
}

/// Why a request is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// It is shorter than its layout or than a length field in it requires.
    #[error("message of {have} bytes is too short: {need} required")]
    TooShort {
        /// Minimum length.
        need: usize,
        /// Actual length.
        have: usize,
    },
    /// The service does not know this request or event.
    #[error("unknown request or event {0}")]
    UnknownId(i32),
    /// A name is longer than its field.
    #[error("name of {0} bytes is too long")]
    NameTooLong(usize),
    /// A field has an invalid value.
    #[error("{0} is not valid")]
    BadField(&'static str),
}

impl DecodeError {
    /// The status for the client.
    pub(crate) fn status(self) -> Status {
        match self {
            Self::NameTooLong(_) => Status::NAME_TOO_LONG,
            Self::TooShort { .. } | Self::UnknownId(_) | Self::BadField(_) => Status::INVALID_PARAM,
        }
    }
}

/// A response or event, ready for [`crate::qb::Server::respond`] or `notify`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// ID of the response or event.
    pub id: i32,
    /// The result.
    pub status: Status,
    /// The data after the header.
    pub body: Vec<u8>,
    /// The data after the body, which is not copied.
    pub data: Bytes,
}

impl Message {
    /// A response that contains only a status.
    pub fn plain(id: i32, status: Status) -> Self {
        Self {
            id,
            status,
            body: Vec::new(),
            data: Bytes::new(),
        }
    }

    /// The response to an invalid request, for any service.
    pub fn rejected(error: DecodeError) -> Self {
        Self::plain(0, error.status())
    }

    /// The parts of the message after the header.
    pub fn parts(&self) -> [&[u8]; 2] {
        [&self.body, &self.data]
    }

    /// The whole message, for callers that do not use the server.
    pub fn to_bytes(&self) -> Vec<u8> {
        let size = RESPONSE_HEADER_LEN + self.body.len() + self.data.len();
        let size = i32::try_from(size).unwrap_or(i32::MAX);
        let (id, error) = (self.id, self.status.0);
        let head = crate::qb::wire::ResponseHeader { id, size, error }.encode();
        [&head[..], &self.body, &self.data].concat()
    }
}

/// A ring ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RingId {
    /// Its representative.
    pub nodeid: u32,
    /// Increases with each ring.
    pub seq: u64,
}

/// Reads fields of a received message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn need(self, need: usize) -> Result<(), DecodeError> {
        let have = self.0.len();
        if have < need {
            return Err(DecodeError::TooShort { need, have });
        }
        Ok(())
    }

    pub(super) fn bytes(self, at: usize, length: usize) -> Result<&'a [u8], DecodeError> {
        let need = at.saturating_add(length);
        self.need(need)?;
        Ok(self.0.get(at..need).unwrap_or_default())
    }

    fn array<const N: usize>(self, at: usize) -> Result<[u8; N], DecodeError> {
        let mut array = [0; N];
        array.copy_from_slice(self.bytes(at, N)?);
        Ok(array)
    }

    pub(super) fn u8(self, at: usize) -> Result<u8, DecodeError> {
        self.array(at).map(u8::from_le_bytes)
    }

    pub(super) fn u16(self, at: usize) -> Result<u16, DecodeError> {
        self.array(at).map(u16::from_le_bytes)
    }

    pub(super) fn u32(self, at: usize) -> Result<u32, DecodeError> {
        self.array(at).map(u32::from_le_bytes)
    }

    pub(super) fn i32(self, at: usize) -> Result<i32, DecodeError> {
        self.array(at).map(i32::from_le_bytes)
    }

    pub(super) fn u64(self, at: usize) -> Result<u64, DecodeError> {
        self.array(at).map(u64::from_le_bytes)
    }

    pub(super) fn ring(self, at: usize) -> Result<RingId, DecodeError> {
        Ok(RingId {
            nodeid: self.u32(at)?,
            seq: self.u64(at + 8)?,
        })
    }

    /// A length or count, as `usize`.
    pub(super) fn size(self, at: usize) -> Result<usize, DecodeError> {
        usize::try_from(self.u32(at)?).map_err(|_| DecodeError::BadField("length"))
    }

    /// `count` consecutive numbers.
    pub(super) fn u32s(self, at: usize, count: usize) -> Result<Vec<u32>, DecodeError> {
        self.need(count.saturating_mul(4).saturating_add(at))?;
        (0..count).map(|index| self.u32(at + 4 * index)).collect()
    }

    /// A string in a field of `length` bytes, including its NUL, as written by [`Builder::text`].
    pub(super) fn text(self, at: usize, length: usize) -> Result<String, DecodeError> {
        let mut text = self.counted_text(at, length)?;
        cut(&mut text, length.saturating_sub(1));
        Ok(text)
    }

    /// A string of `length` bytes, or less if there is a NUL. Invalid UTF-8 grows when it is
    /// converted, so the result is truncated to the length that may be written back.
    pub(super) fn counted_text(self, at: usize, length: usize) -> Result<String, DecodeError> {
        let bytes = self.bytes(at, length)?;
        let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
        let mut text = String::from_utf8_lossy(text).into_owned();
        cut(&mut text, length);
        Ok(text)
    }

    /// The status in a response's header.
    pub(super) fn status(self) -> Result<Status, DecodeError> {
        self.i32(16).map(Status)
    }

    pub(super) fn id(self) -> Result<i32, DecodeError> {
        self.i32(0)
    }
}

/// Truncates a string at a character boundary, to at most `length` bytes.
fn cut(text: &mut String, length: usize) {
    while text.len() > length {
        text.pop();
    }
}

/// Writes a message of known length; fields that are not set are zero.
#[derive(Debug)]
pub(super) struct Builder(Vec<u8>);

impl Builder {
    pub(super) fn new(length: usize) -> Self {
        Self(vec![0; length])
    }

    /// Truncates data that does not fit.
    pub(super) fn bytes(mut self, at: usize, value: &[u8]) -> Self {
        let room = self.0.get_mut(at..).unwrap_or_default();
        for (target, byte) in room.iter_mut().zip(value) {
            *target = *byte;
        }
        self
    }

    pub(super) fn u8(self, at: usize, value: u8) -> Self {
        self.bytes(at, &[value])
    }

    pub(super) fn u16(self, at: usize, value: u16) -> Self {
        self.bytes(at, &value.to_le_bytes())
    }

    pub(super) fn u32(self, at: usize, value: u32) -> Self {
        self.bytes(at, &value.to_le_bytes())
    }

    pub(super) fn i32(self, at: usize, value: i32) -> Self {
        self.bytes(at, &value.to_le_bytes())
    }

    pub(super) fn u64(self, at: usize, value: u64) -> Self {
        self.bytes(at, &value.to_le_bytes())
    }

    pub(super) fn ring(self, at: usize, ring: RingId) -> Self {
        self.u32(at, ring.nodeid).u64(at + 8, ring.seq)
    }

    pub(super) fn u32s(self, at: usize, values: &[u32]) -> Self {
        let bytes: Vec<u8> = values
            .iter()
            .flat_map(|value| value.to_le_bytes())
            .collect();
        self.bytes(at, &bytes)
    }

    /// A number of elements, which always fits here.
    pub(super) fn count(self, at: usize, count: usize) -> Self {
        self.u32(at, u32::try_from(count).unwrap_or(u32::MAX))
    }

    /// Writes a string to a field of `length` bytes, including its NUL.
    pub(super) fn text(self, at: usize, length: usize, text: &str) -> Self {
        let mut text = text.to_owned();
        cut(&mut text, length.saturating_sub(1));
        self.bytes(at, text.as_bytes())
    }

    /// Finishes a response or event.
    pub(super) fn message(mut self, id: i32, status: Status) -> Message {
        let body = self.0.split_off(RESPONSE_HEADER_LEN.min(self.0.len()));
        Message {
            id,
            status,
            body,
            data: Bytes::new(),
        }
    }

    /// Finishes a request and appends data.
    pub(super) fn request(self, id: i32, data: &[u8]) -> Vec<u8> {
        let mut bytes = self.head(id, data.len());
        bytes.extend(data);
        bytes
    }

    /// Finishes what stands in front of `length` bytes of data.
    pub(super) fn head(self, id: i32, length: usize) -> Vec<u8> {
        let size = i32::try_from(self.0.len() + length).unwrap_or(i32::MAX);
        self.bytes(0, &RequestHeader { id, size }.encode()).0
    }
}

/// A request that contains only its header.
pub(super) fn bare(id: i32) -> Vec<u8> {
    Builder::new(REQUEST_HEADER_LEN).request(id, &[])
}

/// A request with one number after its header.
pub(super) fn with_u32(id: i32, value: u32) -> Vec<u8> {
    Builder::new(24).u32(16, value).request(id, &[])
}

/// A request with one handle after its header.
pub(super) fn with_u64(id: i32, value: u64) -> Vec<u8> {
    Builder::new(24).u64(16, value).request(id, &[])
}
