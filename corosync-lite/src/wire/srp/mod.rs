//! Messages of the Totem single-ring protocol.
//!
//! Owns the layout of the six message types and their basic types, [`RingId`] and [`SeqNo`].
//! All integers are little endian; a message in the other byte order has its own error.
//! Invariants: decoding never panics or reads out of bounds, the length of lists is limited
//! (`NODES_MAX`, `RTR_MAX`), and encoding a decoded message yields the original bytes, without
//! any trailing data.
//!
//! # Layout
//!
//! Common header of 13 bytes:
//!
//! ```text
//! 0  u16   0xC070; swapped if the sender has the other byte order, which is rejected with an error that
//!          names the node
//! 2  u8    version 3
//! 3  u8    type
//! 4  u8    encapsulation: 1 for a message of the old ring, 2 for an ordinary one, 0 if it is not a
//!          multicast
//! 5  u32   sending node; 0 in a leave message
//! 9  u32   receiving node (tokens over knet), 0 for all
//! ```
//!
//! A **ring ID** is the lowest node ID (u32) and a sequence number (u64). Message and token sequence numbers are u32
//! and wrap.
//!
//! | type | name | after the header |
//! |---|---|---|
//! | 0 | token | seq, token seq, aru, node that lowered aru (u32 each), ring ID, backlog, messages in this rotation, recovery flag (u32 each), number of requests i32 (at most 30), requests |
//! | 1 | multicast | sender u32, seq u32, sender's counter i32, ring ID, announcement (`asks`: the sender asks for the token whenever it needs it; 4 bytes, 0 from Corosync, which ignores them), guarantee i32 (unused by Corosync; corosync-lite sends 0x51 in the highest byte, and in the others the milliseconds after which it steps down), body: a frame, or a complete multicast of the old ring |
//! | 2 | merge detect | sender u32, ring ID |
//! | 3 | join | sender u32, number of nodes i32, number of failed nodes i32 (at most 384 each), ring seq u64, nodes, failed nodes (u32 each) |
//! | 4 | commit token | token seq u32, ring ID, 0 (u32), completed entries i32, number of members i32 (at most 384), members (u32 each, ascending), entries |
//! | 5 | hold cancel | ring ID |
//!
//! A retransmit request is a ring ID and a seq (u32). An entry of a commit token has the previous ring ID, aru (u32),
//! last delivered seq (u32) and a flag that nothing is missing (u32). A leave message is a join with sender 0 in the
//! header, whose sender is in the list of failed nodes and not in the list of nodes. Trailing bytes are ignored, except
//! in a multicast.

use std::fmt;

use bytes::Bytes;
pub use corosync_client::NodeId;

use super::{Put, Reader};

/// Magic number, which shows the sender's byte order.
const MAGIC: u16 = 0xC070;
/// Protocol version.
const VERSION: u8 = 3;
/// Length of the common header.
pub(crate) const HEADER_LEN: usize = 13;
/// Length of a multicast before its body.
pub(crate) const MCAST_HEADER_LEN: usize = 45;
/// Maximum number of nodes in a ring.
pub(crate) const NODES_MAX: usize = 384;
/// Maximum number of retransmission requests in a token.
pub(crate) const RTR_MAX: usize = 30;

/// `encapsulated` of a multicast that contains a message of the old ring.
pub(crate) const ENCAPSULATED_OLD: u8 = 1;
/// `encapsulated` of an ordinary multicast.
pub const ENCAPSULATED_NOT: u8 = 2;

/// A ring ID: its representative and a number that only increases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RingId {
    /// The node with the lowest ID in the ring.
    pub rep: NodeId,
    /// The ring sequence number.
    pub seq: u64,
}

impl fmt::Display for RingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}", self.rep.0, self.seq)
    }
}

/// A message or token sequence number that wraps around.
///
/// There is no `Ord`, as only numbers less than 2^31 apart can be compared; the protocol's windows
/// guarantee that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SeqNo(pub u32);

impl SeqNo {
    /// The number before the first message, and the `aru` of an empty ring.
    pub(crate) const ZERO: Self = Self(0);
    /// The number before zero: the initial value of a node that has not accepted a token yet.
    pub(crate) const BEFORE_ZERO: Self = Self(u32::MAX);

    /// The next number.
    #[must_use]
    pub(crate) fn next(self) -> Self {
        self.plus(1)
    }

    /// The number `n` steps ahead.
    #[must_use]
    pub(crate) fn plus(self, n: u32) -> Self {
        Self(self.0.wrapping_add(n))
    }

    /// Steps from `earlier` to here, modulo 2^32.
    #[must_use]
    pub(crate) fn since(self, earlier: Self) -> u32 {
        self.0.wrapping_sub(earlier.0)
    }

    /// Whether this number comes before `other`.
    #[must_use]
    pub fn is_before(self, other: Self) -> bool {
        self != other && other.since(self) < 1 << 31
    }

    /// Whether this number is `other` or comes before it.
    #[must_use]
    pub(crate) fn is_up_to(self, other: Self) -> bool {
        !other.is_before(self)
    }

    /// The earlier one.
    #[must_use]
    pub(crate) fn earlier(self, other: Self) -> Self {
        if other.is_before(self) { other } else { self }
    }

    /// The later one.
    #[must_use]
    pub(crate) fn later(self, other: Self) -> Self {
        if self.is_before(other) { other } else { self }
    }
}

impl fmt::Display for SeqNo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Why a datagram is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// It ends within its fixed part or its lists.
    #[error("message is too short")]
    Short,
    /// The first two bytes are not the magic number.
    #[error("not a totem message")]
    Magic,
    /// The magic number is byte-swapped.
    #[error("message from a host with a different byte order")]
    ByteOrder,
    /// The version is not 3.
    #[error("totem version {0}, only {VERSION} is supported")]
    Version(u8),
    /// The message type is unknown.
    #[error("unknown message type {0}")]
    Type(u8),
    /// A list is longer than the protocol allows, or its length is negative.
    #[error("invalid list length")]
    ListLength,
    /// The multicast is neither ordinary nor encapsulated.
    #[error("unknown encapsulation {0}")]
    Encapsulation(u8),
}

/// The common header, without magic number, version and type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Used only in a multicast; otherwise 0.
    pub encapsulated: u8,
    /// The sender; [`NodeId::NONE`] in a leave message.
    pub node: NodeId,
    /// The destination of a token over knet, 0 for all nodes; otherwise unused.
    pub target: NodeId,
}

impl Header {
    /// The header of a message that is not a multicast.
    #[must_use]
    pub fn new(node: NodeId, target: NodeId) -> Self {
        Self {
            encapsulated: 0,
            node,
            target,
        }
    }
}

/// The rotating token that orders messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrfToken {
    /// Common header.
    pub header: Header,
    /// Highest message number assigned on the ring.
    pub seq: SeqNo,
    /// Number of hops.
    pub token_seq: SeqNo,
    /// All nodes have received all messages up to this one, provided that it did not change for a
    /// rotation.
    pub aru: SeqNo,
    /// The node that lowered `aru`.
    pub aru_addr: NodeId,
    /// The token's ring.
    pub ring: RingId,
    /// Total number of messages queued on all nodes.
    pub backlog: u32,
    /// Number of messages sent in the current rotation.
    pub fcc: u32,
    /// Nonzero while a node still has old messages to send (recovery).
    pub retrans_flg: u32,
    /// Retransmission requests, at most `RTR_MAX`.
    pub rtr: Vec<Rtr>,
}

/// A request to retransmit a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rtr {
    /// The message's ring.
    pub ring: RingId,
    /// The missing message.
    pub seq: SeqNo,
}

/// An ordered message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mcast {
    /// Common header; `encapsulated` is `ENCAPSULATED_OLD` or [`ENCAPSULATED_NOT`].
    pub header: Header,
    /// The original sender.
    pub system_from: NodeId,
    /// Sequence number on `ring`.
    pub seq: SeqNo,
    /// The sender's message counter, for information only.
    pub this_seqno: i32,
    /// The ring to which `seq` refers.
    pub ring: RingId,
    /// Corosync does not use this field and sends 0.
    pub announcement: u32,
    /// Transmitted but not used.
    pub guarantee: i32,
    /// A frame of the packing layer, or a complete multicast of the old ring.
    pub body: Bytes,
}

/// Announces a ring, so that two idle rings find each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MergeDetect {
    /// Common header.
    pub header: Header,
    /// Sender.
    pub system_from: NodeId,
    /// The sender's ring.
    pub ring: RingId,
}

/// A proposal for a membership, or a leave message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembJoin {
    /// Common header; `node` is [`NodeId::NONE`] in a leave message.
    pub header: Header,
    /// The sender, also in a leave message.
    pub system_from: NodeId,
    /// Nodes under consideration, at most `NODES_MAX`.
    pub proc: Vec<NodeId>,
    /// Nodes that count as failed, at most `NODES_MAX`.
    pub failed: Vec<NodeId>,
    /// Sequence number of the sender's current ring.
    pub ring_seq: u64,
}

impl MembJoin {
    /// Whether this is a leave message.
    #[must_use]
    pub(crate) fn is_leave(&self) -> bool {
        self.header.node == NodeId::NONE
    }
}

/// Forms a ring: collects the state of every member's old ring in the first round, and distributes
/// it in the second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitToken {
    /// Common header.
    pub header: Header,
    /// Number of hops.
    pub token_seq: SeqNo,
    /// The ring being formed.
    pub ring: RingId,
    /// Unused, 0.
    pub retrans_flg: u32,
    /// Number of entries filled in so far.
    pub memb_index: i32,
    /// Members with their entries in ascending order, at most `NODES_MAX`.
    pub members: Vec<(NodeId, CommitEntry)>,
}

/// The state of a member's old ring, in a commit token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitEntry {
    /// The member's previous ring; zero until filled in.
    pub ring: RingId,
    /// Its aru on that ring.
    pub aru: SeqNo,
    /// The last message that it delivered.
    pub high_delivered: SeqNo,
    /// 1 if it has all messages that it knows of.
    pub received_flg: u32,
}

/// Asks the representative not to hold the token, because the sender has a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldCancel {
    /// Common header.
    pub header: Header,
    /// The sender's ring.
    pub ring: RingId,
}

/// Any message of the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Type 0.
    OrfToken(OrfToken),
    /// Type 1.
    Mcast(Mcast),
    /// Type 2.
    MergeDetect(MergeDetect),
    /// Type 3.
    MembJoin(MembJoin),
    /// Type 4.
    CommitToken(CommitToken),
    /// Type 5.
    HoldCancel(HoldCancel),
}

/// Whether a datagram claims to be an ORF token. The upper layer flushes its packing buffer before
/// passing one in.
#[must_use]
pub(crate) fn is_orf_token(datagram: &[u8]) -> bool {
    matches!(datagram, [0x70, 0xC0, VERSION, 0, ..])
}

/// Whether a datagram claims to be an ordered message.
#[must_use]
pub(crate) fn is_mcast(datagram: &[u8]) -> bool {
    matches!(datagram, [0x70, 0xC0, VERSION, 1, ..])
}

/// The node that a datagram claims to come from. An ordered message does not tell, as any member may retransmit it.
#[must_use]
pub(crate) fn sender(datagram: &[u8]) -> Option<NodeId> {
    match *datagram {
        [0x70, 0xC0, VERSION, _, _, a, b, c, d, ..] if !is_mcast(datagram) => {
            Some(NodeId(u32::from_le_bytes([a, b, c, d])))
        }
        _ => None,
    }
}

impl Message {
    /// Decodes a datagram. Data after the end of the message is ignored, except in a multicast,
    /// whose body extends to the end.
    ///
    /// # Errors
    /// [`DecodeError`] if the datagram is not a valid message.
    pub fn decode(datagram: &Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(datagram);
        let magic = r.u16()?;
        if magic == MAGIC.swap_bytes() {
            return Err(DecodeError::ByteOrder);
        }
        if magic != MAGIC {
            return Err(DecodeError::Magic);
        }
        let version = r.u8()?;
        if version != VERSION {
            return Err(DecodeError::Version(version));
        }
        let kind = r.u8()?;
        let header = Header {
            encapsulated: r.u8()?,
            node: r.node()?,
            target: r.node()?,
        };
        match kind {
            0 => OrfToken::read(header, &mut r).map(Self::OrfToken),
            1 => Mcast::read(header, &mut r, datagram).map(Self::Mcast),
            2 => Ok(Self::MergeDetect(MergeDetect {
                header,
                system_from: r.node()?,
                ring: r.ring()?,
            })),
            3 => MembJoin::read(header, &mut r).map(Self::MembJoin),
            4 => CommitToken::read(header, &mut r).map(Self::CommitToken),
            5 => Ok(Self::HoldCancel(HoldCancel {
                header,
                ring: r.ring()?,
            })),
            other => Err(DecodeError::Type(other)),
        }
    }

    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::OrfToken(m) => m.encode(),
            Self::Mcast(m) => m.encode(),
            Self::MergeDetect(m) => m.encode(),
            Self::MembJoin(m) => m.encode(),
            Self::CommitToken(m) => m.encode(),
            Self::HoldCancel(m) => m.encode(),
        }
    }
}

impl OrfToken {
    fn read(header: Header, r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut token = Self {
            header,
            seq: SeqNo(r.u32()?),
            token_seq: SeqNo(r.u32()?),
            aru: SeqNo(r.u32()?),
            aru_addr: r.node()?,
            ring: r.ring()?,
            backlog: r.u32()?,
            fcc: r.u32()?,
            retrans_flg: r.u32()?,
            rtr: Vec::new(),
        };
        let count = read_count(r, RTR_MAX)?;
        token.rtr.reserve(count);
        for _ in 0..count {
            token.rtr.push(Rtr {
                ring: r.ring()?,
                seq: SeqNo(r.u32()?),
            });
        }
        Ok(token)
    }

    /// Encodes the token.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = start(0, self.header);
        out.put_u32s([self.seq.0, self.token_seq.0, self.aru.0, self.aru_addr.0]);
        out.put_ring(self.ring);
        out.put_u32s([self.backlog, self.fcc, self.retrans_flg]);
        out.put_length(self.rtr.len());
        for rtr in &self.rtr {
            out.put_ring(rtr.ring);
            out.put_u32(rtr.seq.0);
        }
        out.into()
    }
}

impl Mcast {
    fn read(header: Header, r: &mut Reader<'_>, all: &Bytes) -> Result<Self, DecodeError> {
        if header.encapsulated != ENCAPSULATED_OLD && header.encapsulated != ENCAPSULATED_NOT {
            return Err(DecodeError::Encapsulation(header.encapsulated));
        }
        Ok(Self {
            header,
            system_from: r.node()?,
            seq: SeqNo(r.u32()?),
            this_seqno: r.i32()?,
            ring: r.ring()?,
            announcement: r.u32()?,
            guarantee: r.i32()?,
            body: all.slice(r.position()..),
        })
    }

    /// Encodes the message.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = start(1, self.header);
        out.reserve_exact(MCAST_HEADER_LEN - HEADER_LEN + self.body.len());
        out.put_u32s([
            self.system_from.0,
            self.seq.0,
            self.this_seqno.cast_unsigned(),
        ]);
        out.put_ring(self.ring);
        out.put_u32s([self.announcement, self.guarantee.cast_unsigned()]);
        out.put_bytes(&self.body);
        out.into()
    }
}

impl MergeDetect {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = start(2, self.header);
        out.put_u32(self.system_from.0);
        out.put_ring(self.ring);
        out.into()
    }
}

impl MembJoin {
    fn read(header: Header, r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let system_from = r.node()?;
        let proc_count = read_count(r, NODES_MAX)?;
        let failed_count = read_count(r, NODES_MAX)?;
        let ring_seq = r.u64()?;
        let proc = r.nodes(proc_count)?;
        let failed = r.nodes(failed_count)?;
        Ok(Self {
            header,
            system_from,
            proc,
            failed,
            ring_seq,
        })
    }

    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = start(3, self.header);
        out.put_u32(self.system_from.0);
        out.put_length(self.proc.len());
        out.put_length(self.failed.len());
        out.put_u64(self.ring_seq);
        out.put_u32s(self.proc.iter().chain(&self.failed).map(|node| node.0));
        out.into()
    }
}

impl CommitToken {
    fn read(header: Header, r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let token_seq = SeqNo(r.u32()?);
        let ring = r.ring()?;
        let retrans_flg = r.u32()?;
        let memb_index = r.i32()?;
        let count = read_count(r, NODES_MAX)?;
        let nodes = r.nodes(count)?;
        let mut members = Vec::with_capacity(count);
        for node in nodes {
            let entry = CommitEntry {
                ring: r.ring()?,
                aru: SeqNo(r.u32()?),
                high_delivered: SeqNo(r.u32()?),
                received_flg: r.u32()?,
            };
            members.push((node, entry));
        }
        Ok(Self {
            header,
            token_seq,
            ring,
            retrans_flg,
            memb_index,
            members,
        })
    }

    /// Encodes the token.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = start(4, self.header);
        out.put_u32(self.token_seq.0);
        out.put_ring(self.ring);
        out.put_u32s([self.retrans_flg, self.memb_index.cast_unsigned()]);
        out.put_length(self.members.len());
        out.put_u32s(self.members.iter().map(|(node, _)| node.0));
        for (_, entry) in &self.members {
            out.put_ring(entry.ring);
            out.put_u32s([entry.aru.0, entry.high_delivered.0, entry.received_flg]);
        }
        out.into()
    }
}

impl HoldCancel {
    /// Encodes the message.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = start(5, self.header);
        out.put_ring(self.ring);
        out.into()
    }
}

/// The reader fails only at the end of the datagram.
impl From<super::DecodeError> for DecodeError {
    fn from(_: super::DecodeError) -> Self {
        Self::Short
    }
}

/// Reads the length of a list.
fn read_count(r: &mut Reader<'_>, max: usize) -> Result<usize, DecodeError> {
    let count = usize::try_from(r.i32()?).ok().filter(|count| *count <= max);
    count.ok_or(DecodeError::ListLength)
}

/// Starts a message with the common header.
fn start(kind: u8, header: Header) -> Vec<u8> {
    let mut out = Vec::with_capacity(80);
    out.put_u16(MAGIC);
    out.put_bytes(&[VERSION, kind, header.encapsulated]);
    out.put_u32s([header.node.0, header.target.0]);
    out
}

#[cfg(test)]
mod tests;
