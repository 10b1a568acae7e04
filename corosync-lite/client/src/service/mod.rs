//! Protocols of the local services, compatible with Corosync's client libraries and tools.
//!
//! | module | service |
//! |---|---|
//! | [`cpg`] | process groups with totally ordered messages |
//! | [`quorum`] | quorum state and members of this partition |
//! | [`votequorum`] | votes and the quorum device |
//! | [`cmap`] | the configuration map |
//! | [`cfg`](mod@cfg) | link status, reload, shutdown |
//!
//! In addition to the codecs, [`map`] is the core behind `cmap`.
//!
//! The modules do no I/O. Offsets count from the start of the message, including its header.
//! Padding is written as zeros and ignored when read.
//!
//! Invariant: no request makes a decoder panic or allocate more than a small multiple of its
//! length.

pub mod cfg;
pub mod cmap;
pub mod cpg;
mod layout;
pub mod map;
pub mod quorum;
pub mod votequorum;

#[cfg(test)]
mod tests;

pub use layout::{DecodeError, Message, RingId, Status};

/// A client connection, as numbered by the daemon. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// Requests the current state at once.
pub const TRACK_CURRENT: u32 = 1;
/// Requests events for changes.
pub const TRACK_CHANGES: u32 = 2;
/// Requests events that contain only the changes.
pub const TRACK_CHANGES_ONLY: u32 = 4;
