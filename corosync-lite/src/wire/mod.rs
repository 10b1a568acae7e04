//! Codecs for all messages between nodes.
//!
//! Bytes are converted to typed values only here. The modules have no state, no I/O and no clock.
//! Integers are little endian unless a module says otherwise; rings with mixed byte orders do not
//! work with any implementation and are not supported.
//!
//! | module | bytes |
//! |---|---|
//! | [`knet`] | datagrams of the multi-link transport, after decryption |
//! | [`srp`] | messages of the single-ring protocol |
//! | [`pg`] | frames that pack and fragment messages, and the group names before each message |
//! | [`exec`] | header of messages between services, and their dispatch |
//! | [`fields`] | fields that messages of several services have |
//! | [`sync`] | barriers of the synchronization phase |
//! | [`cmap`], [`mod@cfg`], [`cpg`], [`votequorum`] | messages of the individual services |
//!
//! Corosync leaves arbitrary bytes in the padding of its messages. Padding is ignored when read and
//! written as zeros.
//!
//! Invariant: no input makes a decoder panic, read out of bounds or allocate more than a small
//! multiple of the input's length.

#![warn(clippy::indexing_slicing)]

pub mod cfg;
pub mod cmap;
pub mod cpg;
pub mod exec;
pub mod fields;
pub mod knet;
pub mod pg;
pub mod srp;
pub mod sync;
pub mod votequorum;

pub use srp::{NodeId, RingId};

#[cfg(test)]
mod test_values;
#[cfg(test)]
pub(crate) mod vectors;

/// Why received data is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The message ends within a required field.
    #[error("message of {have} bytes is too short: {need} required")]
    TooShort {
        /// Length required up to the end of that field.
        need: usize,
        /// Actual length.
        have: usize,
    },
    /// There are leftover bytes, or a length field does not match the data.
    #[error("message of {have} bytes states a length of {expected}")]
    WrongLength {
        /// Length according to the message's own fields.
        expected: usize,
        /// Actual length.
        have: usize,
    },
    /// An unsupported version.
    #[error("unknown protocol version {0}")]
    UnknownVersion(u32),
    /// An unknown message type. Such messages are ignored.
    #[error("message type {0:#x} is unknown")]
    UnknownKind(u32),
    /// A field has an invalid value.
    #[error("malformed message: {0}")]
    Malformed(&'static str),
}

/// Bounds-checked cursor over a received message.
#[derive(Debug, Clone)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    total: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            total: bytes.len(),
        }
    }

    /// Number of bytes read so far.
    pub(crate) fn position(&self) -> usize {
        self.total - self.rest.len()
    }

    /// Number of bytes not read yet.
    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let Some((taken, rest)) = self.rest.split_at_checked(len) else {
            return Err(DecodeError::TooShort {
                need: self.position().saturating_add(len),
                have: self.total,
            });
        };
        self.rest = rest;
        Ok(taken)
    }

    /// Reads all remaining bytes.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// Skips bytes without meaning.
    pub(crate) fn skip(&mut self, len: usize) -> Result<(), DecodeError> {
        self.take(len).map(drop)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut out = [0; N];
        out.copy_from_slice(self.take(N)?);
        Ok(out)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_le_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    /// Big endian, as used by the transport.
    pub(crate) fn u16_network(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_le_bytes)
    }

    pub(crate) fn node(&mut self) -> Result<NodeId, DecodeError> {
        self.u32().map(NodeId)
    }

    pub(crate) fn nodes(&mut self, count: usize) -> Result<Vec<NodeId>, DecodeError> {
        (0..count).map(|_| self.node()).collect()
    }

    pub(crate) fn ring(&mut self) -> Result<RingId, DecodeError> {
        let (rep, seq) = (self.node()?, self.u64()?);
        Ok(RingId { rep, seq })
    }

    /// Reads a length or count as `usize`.
    pub(crate) fn length(&mut self) -> Result<usize, DecodeError> {
        usize::try_from(self.u32()?).map_err(|_| DecodeError::Malformed("length"))
    }

    /// Returns an error if bytes are left over.
    pub(crate) fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(DecodeError::WrongLength {
            expected: self.position(),
            have: self.total,
        })
    }
}

/// Appends fields to a message being written.
pub(crate) trait Put {
    fn put_bytes(&mut self, bytes: &[u8]);

    fn put_u8(&mut self, value: u8) {
        self.put_bytes(&[value]);
    }

    fn put_u16(&mut self, value: u16) {
        self.put_bytes(&value.to_le_bytes());
    }

    fn put_u16_network(&mut self, value: u16) {
        self.put_bytes(&value.to_be_bytes());
    }

    fn put_u32(&mut self, value: u32) {
        self.put_bytes(&value.to_le_bytes());
    }

    fn put_u64(&mut self, value: u64) {
        self.put_bytes(&value.to_le_bytes());
    }

    fn put_u32s(&mut self, values: impl IntoIterator<Item = u32>) {
        values.into_iter().for_each(|value| self.put_u32(value));
    }

    fn put_ring(&mut self, ring: RingId) {
        self.put_u32(ring.rep.0);
        self.put_u64(ring.seq);
    }

    /// Writes a length or count. Messages are far below 4 GiB, so it always fits.
    fn put_length(&mut self, value: usize) {
        self.put_u32(u32::try_from(value).unwrap_or(u32::MAX));
    }

    fn put_zeros(&mut self, count: usize);
}

impl Put for Vec<u8> {
    fn put_bytes(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn put_zeros(&mut self, count: usize) {
        self.resize(self.len() + count, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_never_reads_past_end() {
        let mut reader = Reader::new(&[1, 2, 3, 4, 5]);
        assert_eq!(reader.u32(), Ok(0x0403_0201));
        assert_eq!(
            reader.u16(),
            Err(DecodeError::TooShort { need: 6, have: 5 })
        );
        assert_eq!(
            reader.take(usize::MAX).unwrap_err(),
            DecodeError::TooShort {
                need: usize::MAX,
                have: 5
            }
        );
        assert_eq!(reader.u8(), Ok(5));
        assert_eq!(reader.finish(), Ok(()));
    }

    #[test]
    fn extra_bytes_are_rejected() {
        let mut reader = Reader::new(&[1, 2, 3]);
        reader.u8().unwrap();
        assert_eq!(reader.remaining(), 2);
        assert_eq!(
            reader.finish(),
            Err(DecodeError::WrongLength {
                expected: 1,
                have: 3
            })
        );
    }
}
