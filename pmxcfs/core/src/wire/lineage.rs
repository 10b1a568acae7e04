//! The lineage of a tree, as members store it, and the claim in which they exchange it.
//!
//! Decoders ignore bytes after the last known field, so that later versions can add fields.
//!
//! # Layout
//!
//! A list starts with its u32 length. A lineage has these fields:
//!
//! | type | field |
//! |---|---|
//! | 3 u64 | identity, promise, term |
//! | u8 | flags: 1 legacy members were needed, 2 has run standalone, 4 shared by a minority, 8 this node was writable outside the spans, 16 it has lost its database, 32 the tree is not verified, and idle since its first span |
//! | u8, u64 | trust (0 verified, 1 unverified, 2 repaired) and its version; for a verified tree, the version since which it is idle, or 0 |
//! | u8, u64 | kind of offline changes (0 none, 1 tentative, 2 local, 3 forced, 4 witnessed) and the version of the base |
//! | list | spans: u64 session, start, term |
//! | list | u32 node IDs |
//! | u64 | optional from here on: the version at the last repair, or 0 |
//! | list | u64 session, and the version after which it is unproven |
//! | u64 | version of the newest receipt that was lost, or 0 |
//! | list | u32 IDs of the other nodes with which this one was last writable without a majority |
//!
//! A departure, as the ledger stores it:
//!
//! | type | field |
//! |---|---|
//! | 2 u64 | names of the tree with which the row was written, and of the base. A name is the upper half of the seal's digest XOR the version |
//! | u8 | 1 if another node's files were deleted in place |
//! | list | deleted guests: u32 VMID, and u8 1 if the guest was always deleted on its own node |
//! | list | paths at which a file was made and replaced: u32 key, as in a receipt, and u64 inode of the first such file. Key 0 stands for all paths beyond 256 |
//!
//! A claim:
//!
//! | type | field |
//! |---|---|
//! | 4 u32 | epoch of the synchronization |
//! | 2 u64, u32 | nonce; version and time of the tree |
//! | u128 | digest, as in the seal |
//! | u32 | CRC of `corosync.conf` |
//! | u8 | 1 if the tree is blank |
//! | 2 u64 | last version that may have been answered; `config_version` |
//! | list | u32 node ID and votes |
//! | list | u32 IDs of the nodes that have stayed together |
//! | u32, bytes | length, and the lineage |
//! | u64 | last version known to be committed |
//! | u32 | latest time in the tree, which no member uses |
//! | list | u64 version and u32 checksum of the newest entries before any offline changes; empty once all nodes have been in a majority |
//! | u64 | proven version |
//! | list | u32 node ID and u64 reported version; empty unless the tree ends with unproven changes of a minority |
//! | u8 | 1 if the member is slow |
//! | u8 | flags: 1 the member is writable, 2 it has changes to merge or expects a member back, 64 it withholds its tree; 4 and 8 announce the next two fields; 32 and 128 are always set. The claim of a member that is too old lacks 128, or ends before this field |
//! | with flag 4 | its departure, without the first field |
//! | with flag 8 | the SHA-256 of its index |
//! | 2 lists, u64, list | a list of the u32 VMIDs of its running guests; a list of the u32 keys of the paths of its locks; the u64 version of the last release of a lock that it has seen; the last list of the lineage, which a claim leaves out there |
//! | list | u32 IDs of the nodes in its ring |
//! | u8 | the [level](super::level) of the protocol; the claim of level 1, which is too old, ends before it |
//! | u8 | flags: 1 the member is up to date, 2 its disk may have an earlier record, 4 and 16 announce the next two fields; from level 3 on, 8 its ring and votes are as they were at its record |
//! | with flag 4 | a list of the u32 IDs of the other nodes in its record |
//! | with flag 16 | 2 u64: identity and term of the last majority at its record |
//!
//! A claim grows by 24 bytes with each session that has made changes, up to 12 KiB.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};

use super::{DecodeError, Reader, length_field, level::LEVEL};
use crate::numbers::{SessionId, Term, TreeVersion, non_zero};

/// Where a tree comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// Identifies the cluster, whatever its name; `None` if unknown.
    pub(crate) cluster: Option<u64>,
    /// The highest term that this node has agreed to.
    pub(crate) promised: Option<Term>,
    /// Term of the last majority whose tree this is.
    pub(crate) term: Option<Term>,
    /// Whether daemons that keep no terms may have changed the tree since.
    pub(crate) is_mixed: bool,
    /// Whether the tree has served a standalone node since.
    pub(crate) is_detached: bool,
    /// Whether several members of a minority have had the tree since. Any of them may have answered its changes.
    pub(crate) is_shared: bool,
    /// Whether this node has been writable with the tree in a way that the spans do not show: in local mode, or in a
    /// minority that has changed nothing.
    pub(crate) was_writable: bool,
    /// The other nodes of that minority. A claim has them in [`Running`] instead.
    pub(crate) partners: Vec<u32>,
    /// Whether this node has lost its database, and has not been in a majority's session since.
    pub(crate) is_recovering: bool,
    pub(crate) trust: Trust,
    /// Only status files and locks have changed after this version. Unless the tree is verified, it is stored only if
    /// the first span begins there.
    pub(crate) idle_since: Option<TreeVersion>,
    pub(crate) offline: Option<Offline>,
    /// The last sessions in which the tree was changed, oldest first.
    pub(crate) spans: Vec<Span>,
    /// Nodes that have stored this lineage.
    pub(crate) nodes: Vec<u32>,
    /// The version at the last repair, in which the tree may have lost entries.
    pub(crate) repaired: Option<TreeVersion>,
    /// Sessions whose last changes are not proven, each with the version that those follow. A majority's session is
    /// listed once the tree has gone on offline.
    pub(crate) unproven: BTreeMap<SessionId, TreeVersion>,
    /// The receipts of merges up to this version were deleted from the tree, or overwritten.
    pub(crate) lost_receipts: Option<TreeVersion>,
}

/// The versions that one session made: from its start to that of the next span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) session: SessionId,
    /// Version of the tree before its first change.
    pub(crate) start: TreeVersion,
    /// Term of the session, if it was a majority's.
    pub(crate) term: Option<Term>,
}

/// Whether the lineage describes all of the tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Trust {
    #[default]
    Verified,
    /// Another program has changed the database after this version.
    Unverified { until: TreeVersion },
    /// The database was damaged at this version; entries may be missing.
    Repaired { until: TreeVersion },
}

/// Changes that were made without a majority of the copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offline {
    pub(crate) kind: OfflineKind,
    /// Version of the tree before the first of them.
    pub(crate) base: TreeVersion,
}

/// How offline changes were made, in ascending order of their authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OfflineKind {
    /// They were delivered while the cluster fell apart, and no caller was told of success.
    Tentative,
    /// In local mode, or by a command on the database.
    Local,
    /// With a quorum that another partition may have had as well.
    Forced,
    /// With the only quorum, which a device or a tie breaker gave to half of the nodes or less.
    Witnessed,
}

/// What is known of offline changes beyond their result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Departure {
    /// A digest of the tree before the first of them.
    pub(crate) base: u64,
    /// Whether one has deleted `corosync.conf`, a node's directory, or another node's guest in place.
    pub(crate) has_erased: bool,
    /// The VMIDs that were deleted, each with whether that was always done by the node which had the guest by then.
    pub(crate) deleted: BTreeMap<u32, bool>,
    /// For each path at which they have made a file and then replaced or removed it: its checksum, and the inode of the
    /// first such file. The checksum 0 stands for all paths that have found no room.
    pub(crate) replaced: BTreeMap<u32, TreeVersion>,
}

/// What a member is doing when a synchronization begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Activity {
    /// Whether its node has write bits.
    pub(crate) is_serving: bool,
    /// Whether it has changes to merge whichever tree leads, or expects a member back that may have some.
    pub(crate) is_merging: bool,
    /// Whether its readers have not seen its tree, because a merge into that is under way.
    pub(crate) is_withholding: bool,
}

/// What the programs on a member's host are using.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Running {
    /// The VMIDs of the guests that run there, and whose files its tree has on that node. If the tree has no term, also
    /// those whose files it lacks.
    pub(crate) guests: BTreeSet<u32>,
    /// The checksums of the paths of the locks that it has taken or refreshed since it booted.
    pub(crate) locks: BTreeSet<u32>,
    /// The version of the last release of any lock that the member has seen; 0 if it has seen none.
    pub(crate) last_release: TreeVersion,
    /// See [`Lineage::partners`].
    pub(crate) partners: Vec<u32>,
}

/// A majority's session. Terms can be compared only within one identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Majority {
    pub(crate) cluster: u64,
    pub(crate) term: Term,
}

/// What a member knows about changes that it may have missed. See `dcdb::commit::up_to_date`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Knowledge {
    /// Whether it decides by the rules of the level before [`LEVEL`].
    pub(crate) has_older_level: bool,
    pub(crate) is_up_to_date: bool,
    /// Whether a power cut could bring back a record with fewer nodes.
    pub(crate) has_earlier_record: bool,
    /// The other nodes in its record, if it has one.
    pub(crate) companions: Option<Vec<u32>>,
    /// The last majority at the time of that record, if that is known.
    pub(crate) majority: Option<Majority>,
    /// Whether its ring has stayed the same since the record, and has had quorum all the time.
    pub(crate) has_kept_ring: bool,
}

/// What a member says about its tree before a synchronization.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Claim {
    /// Differs from that of every other claim.
    pub(crate) nonce: u64,
    pub(crate) version: TreeVersion,
    pub(crate) mtime: u32,
    /// Combined digests of all entries.
    pub(crate) sum: u128,
    /// Checksum of the text of the `corosync.conf` in the tree.
    pub(crate) conf: u32,
    /// Whether the tree has nothing but the configuration that a first start imports.
    pub(crate) is_blank: bool,
    /// No caller was told of the success of a later change.
    pub(crate) maybe_confirmed: TreeVersion,
    /// Version of the `corosync.conf` that lists the votes.
    pub(crate) config_version: u64,
    /// Node ID and votes of all nodes.
    pub(crate) votes: Vec<(u32, u32)>,
    /// Nodes that have been in the group, without a break, since this member's last majority.
    pub(crate) continuous_members: Vec<u32>,
    pub(crate) lineage: Lineage,
    /// The changes up to this version are known to be committed.
    pub(crate) committed: TreeVersion,
    /// The latest time of the root or an entry. No member uses it, but the claim has a place for it.
    pub(crate) newest: u32,
    /// Version and checksum of the newest entries before any offline changes, while some node has not been in a
    /// majority.
    pub(crate) recent: Vec<(TreeVersion, u32)>,
    /// The changes up to this version are known to be in the order of the ring, if that is recorded.
    pub(crate) proven: Option<TreeVersion>,
    /// If the tree ends with unproven changes of a minority's session: the other nodes of that session, each with the
    /// version that it has reported to this member.
    pub(crate) reports: Vec<(u32, TreeVersion)>,
    /// Whether this member has lost its lease for being slow.
    pub(crate) is_slow: bool,
    pub(crate) activity: Activity,
    /// If the tree has offline changes, and that record of them.
    pub(crate) departure: Option<Departure>,
    /// The digest of the tree's index, unless the tree may change before its state is sent.
    pub(crate) index: Option<[u8; 32]>,
    pub(crate) running: Running,
    /// The nodes in the member's ring.
    pub(crate) ring: Vec<u32>,
    pub(crate) knowledge: Knowledge,
}

/// Why a claim cannot take part in an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimError {
    /// Its member is more than one level behind. `is_serving`: whether its node has write bits, or does not say.
    TooOld {
        is_serving: bool,
    },
    Malformed(DecodeError),
}

impl From<DecodeError> for ClaimError {
    fn from(error: DecodeError) -> Self {
        Self::Malformed(error)
    }
}

/// The flags of a claim.
mod flag {
    pub(super) const SERVING: u8 = 1;
    pub(super) const MERGING: u8 = 2;
    pub(super) const DEPARTURE: u8 = 4;
    pub(super) const INDEX: u8 = 8;
    pub(super) const WITHHOLDING: u8 = 64;
    /// All levels set both bits, and no older release does.
    pub(super) const HAS_LEVEL: u8 = 32 | 128;
}

impl Majority {
    /// `None` is all zeros.
    pub(crate) fn encode(majority: Option<Self>, out: &mut BytesMut) {
        out.put_u64_le(majority.map_or(0, |it| it.cluster));
        out.put_u64_le(Term::number(majority.map(|it| it.term)));
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        let (cluster, term) = (reader.u64()?, Term::new(reader.u64()?));
        Ok(term.map(|term| Self { cluster, term }))
    }
}

impl Knowledge {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(LEVEL - u8::from(self.has_older_level));
        out.put_u8(
            u8::from(self.is_up_to_date)
                | u8::from(self.has_earlier_record) << 1
                | u8::from(self.companions.is_some()) << 2
                | u8::from(self.has_kept_ring) << 3
                | u8::from(self.majority.is_some()) << 4,
        );
        self.companions.iter().for_each(|it| encode_nodes(out, it));
        if self.majority.is_some() {
            Majority::encode(self.majority, out);
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (level, flags) = (reader.u8()?, reader.u8()?);
        Ok(Self {
            has_older_level: level < LEVEL,
            is_up_to_date: flags & 1 != 0,
            has_earlier_record: flags & 2 != 0,
            companions: (flags & 4 != 0).then(|| decode_nodes(reader)).transpose()?,
            majority: match flags & 16 {
                0 => None,
                _ => Majority::decode(reader)?,
            },
            has_kept_ring: flags & 8 != 0,
        })
    }
}

impl Running {
    fn encode(&self, out: &mut BytesMut) {
        for numbers in [&self.guests, &self.locks] {
            put_list(out, numbers, |out, number| out.put_u32_le(*number));
        }
        out.put_u64_le(self.last_release.0);
        encode_nodes(out, &self.partners);
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            guests: list(reader, Reader::u32)?,
            locks: list(reader, Reader::u32)?,
            last_release: reader.version()?,
            partners: decode_nodes(reader)?,
        })
    }
}

impl Departure {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.base);
        out.put_u8(self.has_erased.into());
        put_list(out, &self.deleted, |out, (id, is_by_owner)| {
            out.put_u32_le(*id);
            out.put_u8((*is_by_owner).into());
        });
        put_list(out, &self.replaced, |out, (path, inode)| {
            out.put_u32_le(*path);
            out.put_u64_le(inode.0);
        });
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            base: reader.u64()?,
            has_erased: reader.u8()? != 0,
            deleted: list(reader, |it| Ok((it.u32()?, it.u8()? != 0)))?,
            replaced: list(reader, |it| Ok((it.u32()?, it.version()?)))?,
        })
    }
}

impl Lineage {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        let first = self.spans.first().map(|span| span.start);
        let was_always_idle =
            self.trust != Trust::Verified && first.is_some() && self.idle_since == first;
        out.put_u64_le(self.cluster.unwrap_or_default());
        out.put_u64_le(Term::number(self.promised));
        out.put_u64_le(Term::number(self.term));
        out.put_u8(
            u8::from(self.is_mixed)
                | u8::from(self.is_detached) << 1
                | u8::from(self.is_shared) << 2
                | u8::from(self.was_writable) << 3
                | u8::from(self.is_recovering) << 4
                | u8::from(was_always_idle) << 5,
        );
        let (trust, until) = match self.trust {
            Trust::Verified => (0, self.idle_since.unwrap_or_default().0),
            Trust::Unverified { until } => (1, until.0),
            Trust::Repaired { until } => (2, until.0),
        };
        out.put_u8(trust);
        out.put_u64_le(until);
        out.put_u8(self.offline.map_or(0, |offline| offline.kind as u8 + 1));
        out.put_u64_le(self.offline.map_or(0, |offline| offline.base.0));
        put_list(&mut out, &self.spans, |out, span| {
            out.put_u64_le(span.session.0);
            out.put_u64_le(span.start.0);
            out.put_u64_le(Term::number(span.term));
        });
        encode_nodes(&mut out, &self.nodes);
        let has_lost = self.lost_receipts.is_some() || !self.partners.is_empty();
        let has_unproven = !self.unproven.is_empty() || has_lost;
        if self.repaired.is_some() || has_unproven {
            out.put_u64_le(self.repaired.unwrap_or_default().0);
        }
        if has_unproven {
            put_list(&mut out, &self.unproven, |out, (session, version)| {
                out.put_u64_le(session.0);
                out.put_u64_le(version.0);
            });
        }
        if has_lost {
            out.put_u64_le(self.lost_receipts.unwrap_or_default().0);
        }
        if !self.partners.is_empty() {
            encode_nodes(&mut out, &self.partners);
        }
        out.freeze()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let cluster = non_zero(reader.u64()?);
        let (promised, term) = (Term::new(reader.u64()?), Term::new(reader.u64()?));
        let flags = reader.u8()?;
        let (trust, idle_since) = match (reader.u8()?, reader.version()?) {
            (0, since) => (Trust::Verified, non_zero(since)),
            (1, until) => (Trust::Unverified { until }, None),
            (2, until) => (Trust::Repaired { until }, None),
            _ => return Err(DecodeError::Malformed("unknown trust in a lineage")),
        };
        let kind = match reader.u8()? {
            0 => None,
            1 => Some(OfflineKind::Tentative),
            2 => Some(OfflineKind::Local),
            3 => Some(OfflineKind::Forced),
            4 => Some(OfflineKind::Witnessed),
            _ => return Err(DecodeError::Malformed("unknown kind of offline changes")),
        };
        let base = reader.version()?;
        let span = |reader: &mut Reader| {
            Ok(Span {
                session: SessionId(reader.u64()?),
                start: reader.version()?,
                term: Term::new(reader.u64()?),
            })
        };
        let spans: Vec<Span> = list(reader, span)?;
        let first = spans
            .first()
            .filter(|_| flags & 32 != 0 && trust != Trust::Verified);
        Ok(Self {
            cluster,
            promised,
            term,
            is_mixed: flags & 1 != 0,
            is_detached: flags & 2 != 0,
            is_shared: flags & 4 != 0,
            was_writable: flags & 8 != 0,
            is_recovering: flags & 16 != 0,
            trust,
            idle_since: first.map(|span| span.start).or(idle_since),
            offline: kind.map(|kind| Offline { kind, base }),
            spans,
            nodes: list(reader, Reader::u32)?,
            repaired: reader.version().ok().and_then(non_zero),
            unproven: list(reader, |it| Ok((SessionId(it.u64()?), it.version()?)))
                .unwrap_or_default(),
            lost_receipts: reader.version().ok().and_then(non_zero),
            partners: list(reader, Reader::u32).unwrap_or_default(),
        })
    }
}

impl Claim {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64_le(self.nonce);
        out.put_u64_le(self.version.0);
        out.put_u32_le(self.mtime);
        out.put_u128_le(self.sum);
        out.put_u32_le(self.conf);
        out.put_u8(self.is_blank.into());
        out.put_u64_le(self.maybe_confirmed.0);
        out.put_u64_le(self.config_version);
        put_list(&mut out, &self.votes, |out, (node, votes)| {
            out.put_u32_le(*node);
            out.put_u32_le(*votes);
        });
        encode_nodes(&mut out, &self.continuous_members);
        let lineage = self.lineage.encode();
        out.put_u32_le(length_field(lineage.len()));
        out.put_slice(&lineage);
        out.put_u64_le(self.committed.0);
        out.put_u32_le(self.newest);
        put_list(&mut out, &self.recent, |out, (version, sum)| {
            out.put_u64_le(version.0);
            out.put_u32_le(*sum);
        });
        out.put_u64_le(self.proven.unwrap_or_default().0);
        put_list(&mut out, &self.reports, |out, (node, version)| {
            out.put_u32_le(*node);
            out.put_u64_le(version.0);
        });
        out.put_u8(self.is_slow.into());
        out.put_u8(self.flags());
        self.departure.iter().for_each(|it| it.encode(&mut out));
        out.extend(self.index.iter().flatten());
        self.running.encode(&mut out);
        encode_nodes(&mut out, &self.ring);
        self.knowledge.encode(&mut out);
        out.freeze()
    }

    fn flags(&self) -> u8 {
        let flags = [
            (self.activity.is_serving, flag::SERVING),
            (self.activity.is_merging, flag::MERGING),
            (self.departure.is_some(), flag::DEPARTURE),
            (self.index.is_some(), flag::INDEX),
            (self.activity.is_withholding, flag::WITHHOLDING),
        ];
        let set = flags.into_iter().filter(|(is_set, _)| *is_set);
        set.fold(flag::HAS_LEVEL, |all, (_, flag)| all | flag)
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, ClaimError> {
        let reader = &mut Reader::new(bytes);
        let (mut claim, flags) = Self::decode_up_to_flags(reader).map_err(|error| match error {
            DecodeError::TooShort { .. } => ClaimError::TooOld { is_serving: true },
            error => ClaimError::Malformed(error),
        })?;
        let has = |flag| flags & flag == flag;
        let is_serving = has(flag::SERVING);
        if !has(flag::HAS_LEVEL) {
            return Err(ClaimError::TooOld { is_serving });
        }
        claim.activity = Activity {
            is_serving,
            is_merging: has(flag::MERGING),
            is_withholding: has(flag::WITHHOLDING),
        };
        if has(flag::DEPARTURE) {
            claim.departure = Some(Departure::decode(reader)?);
        }
        if has(flag::INDEX) {
            claim.index = Some(reader.array()?);
        }
        claim.running = Running::decode(reader)?;
        claim.ring = decode_nodes(reader)?;
        if reader.remaining() == 0 {
            return Err(ClaimError::TooOld { is_serving });
        }
        claim.knowledge = Knowledge::decode(reader)?;
        Ok(claim)
    }

    /// The fields before the flags, which all releases have in the same places as far as they have them, and the flags.
    fn decode_up_to_flags(reader: &mut Reader) -> Result<(Self, u8), DecodeError> {
        let claim = Self {
            nonce: reader.u64()?,
            version: reader.version()?,
            mtime: reader.u32()?,
            sum: u128::from_le_bytes(reader.array()?),
            conf: reader.u32()?,
            is_blank: reader.u8()? != 0,
            maybe_confirmed: reader.version()?,
            config_version: reader.u64()?,
            votes: list(reader, |reader| Ok((reader.u32()?, reader.u32()?)))?,
            continuous_members: list(reader, Reader::u32)?,
            lineage: {
                let len = super::size_of_field(reader.u32()?);
                Lineage::decode(reader.take(len)?)?
            },
            committed: reader.version()?,
            newest: reader.u32()?,
            recent: list(reader, |reader| Ok((reader.version()?, reader.u32()?)))?,
            proven: non_zero(reader.version()?),
            reports: list(reader, |reader| Ok((reader.u32()?, reader.version()?)))?,
            is_slow: reader.u8()? != 0,
            ..Self::default()
        };
        Ok((claim, reader.u8()?))
    }
}

pub(crate) fn encode_nodes(out: &mut BytesMut, nodes: &[u32]) {
    put_list(out, nodes, |out, node| out.put_u32_le(*node));
}

pub(crate) fn decode_nodes(reader: &mut Reader) -> Result<Vec<u32>, DecodeError> {
    list(reader, Reader::u32)
}

fn put_list<T>(
    out: &mut BytesMut,
    items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    put: impl Fn(&mut BytesMut, T),
) {
    let items = items.into_iter();
    out.put_u32_le(length_field(items.len()));
    items.for_each(|item| put(out, item));
}

/// The count is not trusted with an allocation: each item consumes input.
fn list<T, L: FromIterator<T>>(
    reader: &mut Reader,
    item: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<L, DecodeError> {
    (0..reader.u32()?).map(|_| item(reader)).collect()
}

#[cfg(test)]
mod tests;
