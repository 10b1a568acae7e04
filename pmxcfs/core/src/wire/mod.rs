//! Codecs for all messages between the members of a cluster.
//!
//! Bytes are only converted to typed values here. The modules know nothing but formats: no state,
//! no I/O, no clock. All integers are little-endian.
//!
//! | module | bytes |
//! |---|---|
//! | [`dfsm`] | headers of the generic state machine, both groups |
//! | [`fuse_msg`] | changes of the configuration tree (`dcdb`, subtypes 1 to 8) |
//! | [`index`] | state blob and update entries of the configuration tree |
//! | `lineage` | where a tree comes from, and the claim that carries it |
//! | `level` | the level of the protocol, which a claim shows |
//! | `note` | confirmations and other messages that only this implementation reads |
//! | `piece` | long messages in pieces, which only this implementation reads too |
//! | `direct` | confirmations that go from one member to another, outside the ring |
//! | [`kv`] | key and value of the status group |
//! | [`clusterlog`] | one entry of the cluster log |
//! | [`ring`] | the ring of log entries, which is also the state blob of the status group |
//!
//! Invariant: no input makes a decoder panic, read outside its input or allocate more than a small
//! multiple of the input's size. Payloads are slices of the received buffer, not copies.

#![warn(clippy::indexing_slicing)]

pub(crate) mod bundle;
pub mod clusterlog;
pub(crate) mod control;
pub mod dfsm;
pub mod direct;
pub mod fuse_msg;
pub mod index;
pub mod kv;
pub mod level;
pub(crate) mod lineage;
pub mod note;
pub(crate) mod piece;
pub mod ring;

use std::fmt;

use bytes::Bytes;

use crate::numbers::TreeVersion;

/// Why bytes from a peer were rejected.
///
/// Each variant has its own reaction, described there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The message ends inside its header or a fixed part. Reaction: leave the group.
    #[error("message of {have} bytes is too short: {need} required")]
    TooShort {
        /// Bytes needed for the part that was being read.
        need: usize,
        /// Bytes available.
        have: usize,
    },
    /// The sender uses a newer protocol. Reaction: leave this group permanently.
    #[error("protocol version {theirs} is newer than ours ({own}): upgrade this node")]
    NewerVersion {
        /// Version of this node.
        own: u32,
        /// Version in the message.
        theirs: u32,
    },
    /// The sender uses an older protocol. Reaction: ignore the message.
    #[error("protocol version {theirs} is older than ours ({own}): upgrade the sender")]
    OlderVersion {
        /// Version of this node.
        own: u32,
        /// Version in the message.
        theirs: u32,
    },
    /// Lengths, terminators or enumerations are invalid. Reaction: leave the group (`dcdb`) or
    /// ignore the message (status).
    #[error("malformed message: {0}")]
    Malformed(&'static str),
    /// Unknown message number. Reactions as for [`DecodeError::Malformed`].
    #[error("unknown message number {0}")]
    UnknownSubtype(u16),
    /// A change without a path. Reaction: only the change fails, with `EINVAL`.
    #[error("change without a path")]
    EmptyPath,
    /// A rename without a target. Reaction: leave the group.
    #[error("rename without a target")]
    EmptyRenameTarget,
}

/// A process in a group. Ordered by node ID, then process ID: the member order of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId {
    /// Node ID in the cluster configuration.
    pub node: u32,
    /// Process ID passed when joining.
    pub pid: u32,
}

/// Lists of members appear in the log.
impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.node, self.pid)
    }
}

/// Bounds-checked cursor; the returned bytes share the buffer.
#[derive(Debug)]
pub struct Reader {
    rest: Bytes,
    taken: usize,
}

impl Reader {
    /// Starts at the first byte.
    pub fn new(bytes: Bytes) -> Self {
        Self {
            rest: bytes,
            taken: 0,
        }
    }

    /// The next `len` bytes, without a copy.
    ///
    /// # Errors
    /// If too few bytes are left.
    pub fn take(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        if len > self.rest.len() {
            return Err(DecodeError::TooShort {
                need: self.taken.saturating_add(len),
                have: self.taken + self.rest.len(),
            });
        }
        self.taken += len;
        Ok(self.rest.split_to(len))
    }

    /// The next `N` bytes.
    ///
    /// # Errors
    /// If too few bytes are left.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut out = [0; N];
        out.copy_from_slice(&self.take(N)?);
        Ok(out)
    }

    /// The next byte.
    ///
    /// # Errors
    /// If too few bytes are left.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_le_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    /// A little-endian number of four bytes.
    ///
    /// # Errors
    /// If too few bytes are left.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// A little-endian number of eight bytes.
    ///
    /// # Errors
    /// If too few bytes are left.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn version(&mut self) -> Result<TreeVersion, DecodeError> {
        self.u64().map(TreeVersion)
    }

    /// Bytes not yet read.
    pub(crate) fn member(&mut self) -> Result<MemberId, DecodeError> {
        let (node, pid) = (self.u32()?, self.u32()?);
        Ok(MemberId { node, pid })
    }

    /// The number of bytes not yet read.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Everything not yet read.
    pub fn rest(self) -> Bytes {
        self.rest
    }
}

/// Takes a field that must end in NUL; returns the bytes before its first NUL.
pub(crate) fn terminated(field: &Bytes, what: &'static str) -> Result<Bytes, DecodeError> {
    if field.last() != Some(&0) {
        return Err(DecodeError::Malformed(what));
    }
    Ok(until_nul(field))
}

/// The bytes before the first NUL, or all of them.
pub(crate) fn until_nul(field: &Bytes) -> Bytes {
    let end = field.iter().position(|&b| b == 0).unwrap_or(field.len());
    field.slice(..end)
}

/// The bytes before the first NUL, or all of them.
pub fn slice_until_nul(field: &[u8]) -> &[u8] {
    field.split(|&b| b == 0).next().unwrap_or_default()
}

/// Converts a length for a 32-bit field.
///
/// Every caller limits what it sends by the limits of the file system (1 MiB of data) or of a log
/// entry, so the conversion cannot fail.
///
/// # Panics
/// At 4 GiB or more.
pub fn length_field(len: usize) -> u32 {
    u32::try_from(len).expect("fields of outgoing messages are far below 4 GiB")
}

/// Converts a 32-bit length from a message to a size in memory.
pub fn size_of_field(len: u32) -> usize {
    usize::try_from(len).unwrap_or(usize::MAX)
}

#[cfg(test)]
pub(crate) mod vectors;
