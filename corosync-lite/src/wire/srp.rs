//! Messages of the Totem single-ring protocol.
//!
//! Owns the layout of the six message types and their basic types, [`RingId`] and [`SeqNo`].
//! All integers are little endian; a message in the other byte order has its own error.
//! Invariants: decoding never panics or reads out of bounds, the length of lists is limited
//! ([`NODES_MAX`], [`RTR_MAX`]), and encoding a decoded message yields the original bytes, without
//! any trailing data.

use std::fmt;

use bytes::Bytes;
pub use corosync_client::NodeId;

/// Magic number, which shows the sender's byte order.
const MAGIC: u16 = 0xC070;
/// Protocol version.
const VERSION: u8 = 3;
/// Length of the common header.
pub const HEADER_LEN: usize = 13;
/// Length of a multicast before its body.
pub const MCAST_HEADER_LEN: usize = 45;
/// Maximum number of nodes in a ring.
pub const NODES_MAX: usize = 384;
/// Maximum number of retransmission requests in a token.
pub const RTR_MAX: usize = 30;

/// `encapsulated` of a multicast that contains a message of the old ring.
pub const ENCAPSULATED_OLD: u8 = 1;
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
    pub const ZERO: Self = Self(0);
    /// The number before zero: the initial value of a node that has not accepted a token yet.
    pub const BEFORE_ZERO: Self = Self(u32::MAX);

    /// The next number.
    #[must_use]
    pub fn next(self) -> Self {
        self.plus(1)
    }

    /// The number `n` steps ahead.
    #[must_use]
    pub fn plus(self, n: u32) -> Self {
        Self(self.0.wrapping_add(n))
    }

    /// Steps from `earlier` to here, modulo 2^32.
    #[must_use]
    pub fn since(self, earlier: Self) -> u32 {
        self.0.wrapping_sub(earlier.0)
    }

    /// Whether this number comes before `other`.
    #[must_use]
    pub fn is_before(self, other: Self) -> bool {
        self != other && other.since(self) < 1 << 31
    }

    /// Whether this number is `other` or comes before it.
    #[must_use]
    pub fn is_up_to(self, other: Self) -> bool {
        !other.is_before(self)
    }

    /// The earlier one.
    #[must_use]
    pub fn earlier(self, other: Self) -> Self {
        if other.is_before(self) { other } else { self }
    }

    /// The later one.
    #[must_use]
    pub fn later(self, other: Self) -> Self {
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
    /// Retransmission requests, at most [`RTR_MAX`].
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
    /// Common header; `encapsulated` is [`ENCAPSULATED_OLD`] or [`ENCAPSULATED_NOT`].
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
    /// Nodes under consideration, at most [`NODES_MAX`].
    pub proc: Vec<NodeId>,
    /// Nodes that count as failed, at most [`NODES_MAX`].
    pub failed: Vec<NodeId>,
    /// Sequence number of the sender's current ring.
    pub ring_seq: u64,
}

impl MembJoin {
    /// Whether this is a leave message.
    #[must_use]
    pub fn is_leave(&self) -> bool {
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
    /// Members with their entries in ascending order, at most [`NODES_MAX`].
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
pub fn is_orf_token(datagram: &[u8]) -> bool {
    matches!(datagram, [0x70, 0xC0, VERSION, 0, ..])
}

/// Whether a datagram claims to be an ordered message.
#[must_use]
pub fn is_mcast(datagram: &[u8]) -> bool {
    matches!(datagram, [0x70, 0xC0, VERSION, 1, ..])
}

impl Message {
    /// Decodes a datagram. Data after the end of the message is ignored, except in a multicast,
    /// whose body extends to the end.
    ///
    /// # Errors
    /// [`DecodeError`] if the datagram is not a valid message.
    pub fn decode(datagram: &Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader {
            data: datagram,
            at: 0,
        };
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
            1 => Mcast::read(header, &mut r).map(Self::Mcast),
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
            seq: r.seq()?,
            token_seq: r.seq()?,
            aru: r.seq()?,
            aru_addr: r.node()?,
            ring: r.ring()?,
            backlog: r.u32()?,
            fcc: r.u32()?,
            retrans_flg: r.u32()?,
            rtr: Vec::new(),
        };
        let count = r.count(RTR_MAX)?;
        token.rtr.reserve(count);
        for _ in 0..count {
            token.rtr.push(Rtr {
                ring: r.ring()?,
                seq: r.seq()?,
            });
        }
        Ok(token)
    }

    /// Encodes the token.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut w = Writer::new(0, self.header);
        w.u32(self.seq.0)
            .u32(self.token_seq.0)
            .u32(self.aru.0)
            .u32(self.aru_addr.0);
        w.ring(self.ring)
            .u32(self.backlog)
            .u32(self.fcc)
            .u32(self.retrans_flg);
        w.len(self.rtr.len());
        for rtr in &self.rtr {
            w.ring(rtr.ring).u32(rtr.seq.0);
        }
        w.finish()
    }
}

impl Mcast {
    fn read(header: Header, r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if header.encapsulated != ENCAPSULATED_OLD && header.encapsulated != ENCAPSULATED_NOT {
            return Err(DecodeError::Encapsulation(header.encapsulated));
        }
        Ok(Self {
            header,
            system_from: r.node()?,
            seq: r.seq()?,
            this_seqno: r.i32()?,
            ring: r.ring()?,
            announcement: r.u32()?,
            guarantee: r.i32()?,
            body: r.rest(),
        })
    }

    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut w = Writer::new(1, self.header);
        w.0.reserve_exact(MCAST_HEADER_LEN - HEADER_LEN + self.body.len());
        w.u32(self.system_from.0)
            .u32(self.seq.0)
            .i32(self.this_seqno)
            .ring(self.ring);
        w.u32(self.announcement).i32(self.guarantee);
        w.0.extend_from_slice(&self.body);
        w.finish()
    }
}

impl MergeDetect {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut w = Writer::new(2, self.header);
        w.u32(self.system_from.0).ring(self.ring);
        w.finish()
    }
}

impl MembJoin {
    fn read(header: Header, r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let system_from = r.node()?;
        let proc_count = r.count(NODES_MAX)?;
        let failed_count = r.count(NODES_MAX)?;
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
        let mut w = Writer::new(3, self.header);
        w.u32(self.system_from.0)
            .len(self.proc.len())
            .len(self.failed.len())
            .u64(self.ring_seq);
        for node in self.proc.iter().chain(&self.failed) {
            w.u32(node.0);
        }
        w.finish()
    }
}

impl CommitToken {
    fn read(header: Header, r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let token_seq = r.seq()?;
        let ring = r.ring()?;
        let retrans_flg = r.u32()?;
        let memb_index = r.i32()?;
        let count = r.count(NODES_MAX)?;
        let nodes = r.nodes(count)?;
        let mut members = Vec::with_capacity(count);
        for node in nodes {
            let entry = CommitEntry {
                ring: r.ring()?,
                aru: r.seq()?,
                high_delivered: r.seq()?,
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
    pub fn encode(&self) -> Bytes {
        let mut w = Writer::new(4, self.header);
        w.u32(self.token_seq.0)
            .ring(self.ring)
            .u32(self.retrans_flg)
            .i32(self.memb_index);
        w.len(self.members.len());
        for (node, _) in &self.members {
            w.u32(node.0);
        }
        for (_, entry) in &self.members {
            w.ring(entry.ring)
                .u32(entry.aru.0)
                .u32(entry.high_delivered.0);
            w.u32(entry.received_flg);
        }
        w.finish()
    }
}

impl HoldCancel {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut w = Writer::new(5, self.header);
        w.ring(self.ring);
        w.finish()
    }
}

struct Reader<'a> {
    data: &'a Bytes,
    at: usize,
}

impl Reader<'_> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let bytes = self.data.get(self.at..).and_then(<[u8]>::first_chunk::<N>);
        self.at += N;
        bytes.copied().ok_or(DecodeError::Short)
    }

    fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(u8::from_le_bytes(self.array()?))
    }

    fn u16(&mut self) -> Result<u16, DecodeError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    fn i32(&mut self) -> Result<i32, DecodeError> {
        Ok(i32::from_le_bytes(self.array()?))
    }

    fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn node(&mut self) -> Result<NodeId, DecodeError> {
        Ok(NodeId(self.u32()?))
    }

    fn seq(&mut self) -> Result<SeqNo, DecodeError> {
        Ok(SeqNo(self.u32()?))
    }

    fn ring(&mut self) -> Result<RingId, DecodeError> {
        Ok(RingId {
            rep: self.node()?,
            seq: self.u64()?,
        })
    }

    fn count(&mut self, max: usize) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.i32()?).map_err(|_| DecodeError::ListLength)?;
        if count > max {
            Err(DecodeError::ListLength)
        } else {
            Ok(count)
        }
    }

    fn nodes(&mut self, count: usize) -> Result<Vec<NodeId>, DecodeError> {
        (0..count).map(|_| self.node()).collect()
    }

    fn rest(&self) -> Bytes {
        self.data.slice(self.at.min(self.data.len())..)
    }
}

struct Writer(Vec<u8>);

impl Writer {
    fn new(kind: u8, header: Header) -> Self {
        let mut w = Self(Vec::with_capacity(80));
        w.0.extend_from_slice(&MAGIC.to_le_bytes());
        w.0.extend_from_slice(&[VERSION, kind, header.encapsulated]);
        w.u32(header.node.0).u32(header.target.0);
        w
    }

    fn u32(&mut self, value: u32) -> &mut Self {
        self.0.extend_from_slice(&value.to_le_bytes());
        self
    }

    fn i32(&mut self, value: i32) -> &mut Self {
        self.0.extend_from_slice(&value.to_le_bytes());
        self
    }

    fn u64(&mut self, value: u64) -> &mut Self {
        self.0.extend_from_slice(&value.to_le_bytes());
        self
    }

    fn ring(&mut self, ring: RingId) -> &mut Self {
        self.u32(ring.rep.0).u64(ring.seq)
    }

    /// Writes the length of a list; all lists are far shorter than 2^31.
    fn len(&mut self, len: usize) -> &mut Self {
        self.i32(i32::try_from(len).unwrap_or(i32::MAX))
    }

    fn finish(self) -> Bytes {
        Bytes::from(self.0)
    }
}

#[cfg(test)]
#[path = "srp_tests.rs"]
mod tests;
