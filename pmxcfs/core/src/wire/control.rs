//! Notes about read leases and membership. They belong to no session.

use bytes::{BufMut, BytesMut};

use super::{DecodeError, MemberId, Reader};
use crate::numbers::TreeVersion;

/// What a member says about its own read lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseState {
    /// Its readers rely on being waited for.
    Held,
    /// It is read-only until it has the cluster's tree.
    Arriving,
    /// It has lost its lease for being slow, and caches nothing.
    Lost,
}

/// The nodes that must answer a probe, as one bit for each ID modulo 128.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Called(u128);

impl Called {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const ALL: Self = Self(u128::MAX);

    pub(crate) fn of(members: impl IntoIterator<Item = MemberId>) -> Self {
        let bits = members.into_iter().map(|it| 1 << (it.node % u128::BITS));
        Self(bits.fold(0, |all, bit| all | bit))
    }

    pub(crate) fn contains(self, member: MemberId) -> bool {
        self.0 & Self::of([member]).0 != 0
    }
}

/// A note that concerns the members of the group, whatever their trees are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Control {
    /// The sender has seen the membership change, and understands these notes.
    Hello {
        lease: LeaseState,
        /// Whether it may have lost its database: its tree has no identity, or it is recovering.
        lacks_past: bool,
    },
    /// Shows its sender that it has read all earlier messages. If it `resumes`, the sender holds a lease
    /// from here on. It is a roll call if members are `called`, who answer with a probe of their own.
    Probe {
        count: u64,
        resumes: bool,
        called: Called,
    },
    /// The member must give up its lease.
    Revoke { member: MemberId, id: u64 },
    /// The lease that was revoked under this ID has run out: no caller waits for the member.
    Expire { member: MemberId, id: u64 },
    /// The member must leave. If the members have the checksum `among`, the others count it as stopped at once.
    Exclude { member: MemberId, among: u32 },
    /// The sender leaves to start a synchronization over, and joins again in a few seconds.
    Away,
    /// The sender's disk has failed, or works again. After a hello, it counts as working.
    Disk { has_failed: bool },
    /// The tree of this version has all that the sender has brought to the last synchronization, or can merge of it.
    Merged { version: TreeVersion },
    /// The sender has given up its lease, because its readers wait for its merge.
    Merging,
}

impl Control {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let about = |out: &mut BytesMut, kind, member: &MemberId| {
            out.put_u8(kind);
            out.put_u32_le(member.node);
            out.put_u32_le(member.pid);
        };
        match self {
            Self::Hello { lease, lacks_past } => {
                out.put_slice(&[4, *lease as u8, u8::from(*lacks_past) << 1]);
            }
            Self::Away => out.put_u8(12),
            Self::Merging => out.put_u8(15),
            Self::Disk { has_failed } => out.put_slice(&[13, (*has_failed).into()]),
            Self::Merged { version } => {
                out.put_u8(14);
                out.put_u64_le(version.0);
            }
            Self::Probe {
                count,
                resumes,
                called,
            } => {
                out.put_u8(5);
                out.put_u64_le(*count);
                out.put_slice(&[(*resumes).into(), (*called != Called::NONE).into()]);
                if ![Called::NONE, Called::ALL].contains(called) {
                    out.put_u128_le(called.0);
                }
            }
            Self::Revoke { member, id } => {
                about(out, 6, member);
                out.put_u64_le(*id);
            }
            Self::Expire { member, id } => {
                about(out, 7, member);
                out.put_u64_le(*id);
            }
            Self::Exclude { member, among } => {
                about(out, 8, member);
                out.put_u32_le(*among);
            }
        }
    }

    /// Decodes what follows the first byte of a note.
    pub(super) fn decode(kind: u8, reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match kind {
            4 => {
                let lease = match reader.u8()? {
                    1 => LeaseState::Arriving,
                    2 => LeaseState::Lost,
                    // Waiting for a member is always safe.
                    _ => LeaseState::Held,
                };
                let lacks_past = reader.u8()? & 2 != 0;
                Self::Hello { lease, lacks_past }
            }
            5 => Self::Probe {
                count: reader.u64()?,
                resumes: reader.u8()? != 0,
                called: match (reader.u8()?, reader.remaining()) {
                    (0, _) => Called::NONE,
                    (_, 0) => Called::ALL,
                    _ => Called(u128::from_le_bytes(reader.array()?)),
                },
            },
            6 => Self::Revoke {
                member: reader.member()?,
                id: reader.u64()?,
            },
            7 => Self::Expire {
                member: reader.member()?,
                id: reader.u64()?,
            },
            8 => Self::Exclude {
                member: reader.member()?,
                among: reader.u32()?,
            },
            12 => Self::Away,
            13 => Self::Disk {
                has_failed: reader.u8()? != 0,
            },
            14 => Self::Merged {
                version: reader.version()?,
            },
            15 => Self::Merging,
            kind => return Err(DecodeError::UnknownSubtype(kind.into())),
        })
    }
}
