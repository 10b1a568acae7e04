//! Direct notes: the datagrams that a writer and the other members exchange outside the ring.
//!
//! Each member announces a key for the session in the ring. A datagram is authenticated with that of its
//! receiver, and names both ends. All notes are cumulative, so a replayed one changes nothing.
//!
//! # Layout
//!
//! A direct note is a datagram: u64 session; u32 node and process ID of the sender, then of the receiver; a u8 kind and
//! its fields; the first 16 bytes of an HMAC-SHA-256 of all that, with the receiver's key.
//!
//! - 1 ping, 2 pong: u8 position of the link; u16 port.
//! - 3 report: u64 version applied, its digest, and the versions stored, shown and synced.
//! - 4 commit, 5 sync: u64 version.
//!
//! The digest is 0 when a session begins. After each message that changes the tree, it is the first 8 bytes of the
//! SHA-256 of three u64: the previous digest, the sender's node ID × 2³² + process ID, and the sequence number. A
//! report has that digest XOR the version that was proven at that point.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use bytes::{BufMut, Bytes, BytesMut};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use super::{DecodeError, MemberId, Reader};
use crate::numbers::{SessionId, TreeVersion};

/// Length of the truncated HMAC-SHA-256 that ends a datagram.
const TAG: usize = 16;

/// No datagram is longer.
pub const DATAGRAM_MAX: usize = 128;

/// Two ports on each of Corosync's eight links.
const ENDPOINTS_MAX: u8 = 16;

/// A way between two members: the same link and the same port at both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Path {
    /// Position among the links of a node.
    pub(crate) link: u8,
    pub(crate) port: u16,
}

/// Where a member receives direct notes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Endpoint {
    /// Position among the links of a node.
    pub link: u8,
    /// The node's address on that link, and the port.
    pub address: SocketAddr,
}

impl Endpoint {
    /// An address on the link at this position.
    #[must_use]
    pub fn new(link: u8, address: SocketAddr) -> Self {
        Self { link, address }
    }

    pub(crate) fn path(&self) -> Path {
        let (link, port) = (self.link, self.address.port());
        Path { link, port }
    }
}

/// A secret that no log shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    /// The secret for one session, which reveals nothing about those of others.
    pub(crate) fn for_session(&self, session: SessionId) -> Self {
        let mac = Key::new(self).0.chain_update(session.0.to_le_bytes());
        Self(mac.finalize().into_bytes().into())
    }
}

/// A secret, prepared for use.
#[derive(Clone)]
pub(crate) struct Key(Hmac<Sha256>);

impl Key {
    pub(crate) fn new(secret: &Secret) -> Self {
        Self(Hmac::new_from_slice(&secret.0).expect("HMAC takes keys of any length"))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

/// How to reach a member; sent through the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Contact {
    pub(crate) secret: Secret,
    pub(crate) endpoints: Vec<Endpoint>,
}

impl Contact {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let count = u8::try_from(self.endpoints.len()).unwrap_or(u8::MAX);
        let count = count.min(ENDPOINTS_MAX);
        out.put_slice(&self.secret.0);
        out.put_u8(count);
        for Endpoint { link, address } in self.endpoints.iter().take(count.into()) {
            let ip = match address.ip() {
                IpAddr::V4(ip) => ip.to_ipv6_mapped(),
                IpAddr::V6(ip) => ip,
            };
            out.put_u8(*link);
            out.put_slice(&ip.octets());
            out.put_u16_le(address.port());
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let secret = Secret(reader.array()?);
        let endpoints = (0..reader.u8()?.min(ENDPOINTS_MAX)).map(|_| {
            let (link, ip) = (reader.u8()?, Ipv6Addr::from(reader.array::<16>()?));
            let address = SocketAddr::new(ip.to_canonical(), reader.u16()?);
            Ok(Endpoint { link, address })
        });
        let endpoints = endpoints.collect::<Result<_, DecodeError>>()?;
        Ok(Self { secret, endpoints })
    }
}

/// A version of a session's tree, with a digest of the changes that have led to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) version: TreeVersion,
    pub(crate) digest: u64,
}

/// How far a member has come with the changes up to `applied`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) applied: Position,
    pub(crate) stored: TreeVersion,
    pub(crate) shown: TreeVersion,
    pub(crate) synced: TreeVersion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectNote {
    /// Asks for a `Pong` on this path.
    Ping(Path),
    Pong(Path),
    Report(Report),
    /// This version is committed, and the receiver has reported the sender's digest for it.
    Commit(TreeVersion),
    /// Asks for a report when this version is on the receiver's disk.
    Sync(TreeVersion),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) session: SessionId,
    pub(crate) from: MemberId,
    pub(crate) to: MemberId,
    pub(crate) note: DirectNote,
}

impl Envelope {
    pub(crate) fn seal(&self, key: &Key) -> Bytes {
        let mut out = self.encode();
        let tag = key.0.clone().chain_update(&out).finalize().into_bytes();
        out.extend(tag.iter().take(TAG));
        out.freeze()
    }

    /// `None` for whatever was not sealed with this key; that is never parsed.
    pub(crate) fn open(datagram: &[u8], key: &Key) -> Option<Self> {
        let (body, tag) = datagram.split_at_checked(datagram.len().checked_sub(TAG)?)?;
        let mac = key.0.clone().chain_update(body);
        mac.verify_truncated_left(tag).ok()?;
        Self::decode(Bytes::copy_from_slice(body)).ok()
    }

    pub(crate) fn encode(&self) -> BytesMut {
        let mut out = BytesMut::with_capacity(DATAGRAM_MAX);
        out.put_u64_le(self.session.0);
        for member in [self.from, self.to] {
            out.put_u32_le(member.node);
            out.put_u32_le(member.pid);
        }
        let path = |out: &mut BytesMut, kind, path: Path| {
            out.put_slice(&[kind, path.link]);
            out.put_u16_le(path.port);
        };
        let numbers = |out: &mut BytesMut, kind, numbers: &[u64]| {
            out.put_u8(kind);
            numbers.iter().for_each(|number| out.put_u64_le(*number));
        };
        match self.note {
            DirectNote::Ping(it) => path(&mut out, 1, it),
            DirectNote::Pong(it) => path(&mut out, 2, it),
            DirectNote::Report(it) => {
                let Position { version, digest } = it.applied;
                numbers(
                    &mut out,
                    3,
                    &[version.0, digest, it.stored.0, it.shown.0, it.synced.0],
                );
            }
            DirectNote::Commit(version) => numbers(&mut out, 4, &[version.0]),
            DirectNote::Sync(version) => numbers(&mut out, 5, &[version.0]),
        }
        out
    }

    /// Bytes after the last known field are ignored.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let path = |reader: &mut Reader| -> Result<_, DecodeError> {
            let (link, port) = (reader.u8()?, reader.u16()?);
            Ok(Path { link, port })
        };
        let position = |reader: &mut Reader| -> Result<_, DecodeError> {
            let (version, digest) = (reader.version()?, reader.u64()?);
            Ok(Position { version, digest })
        };
        Ok(Self {
            session: SessionId(reader.u64()?),
            from: reader.member()?,
            to: reader.member()?,
            note: match reader.u8()? {
                1 => DirectNote::Ping(path(reader)?),
                2 => DirectNote::Pong(path(reader)?),
                3 => DirectNote::Report(Report {
                    applied: position(reader)?,
                    stored: reader.version()?,
                    shown: reader.version()?,
                    synced: reader.version()?,
                }),
                4 => DirectNote::Commit(reader.version()?),
                5 => DirectNote::Sync(reader.version()?),
                kind => return Err(DecodeError::UnknownSubtype(kind.into())),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_datagram_opens_and_only_with_its_key() {
        let secret = Secret([7; 32]);
        let [key, other] = [1, 2].map(|session| Key::new(&secret.for_session(SessionId(session))));
        let path = Path { link: 1, port: 2 };
        let (version, digest) = (3, 4);
        let applied = Position {
            version: TreeVersion(version),
            digest,
        };
        let report = Report {
            applied,
            stored: TreeVersion(5),
            shown: TreeVersion(6),
            synced: TreeVersion(7),
        };
        let paths = [DirectNote::Ping, DirectNote::Pong].map(|it| it(path));
        let versions = [DirectNote::Commit, DirectNote::Sync].map(|it| it(TreeVersion(8)));
        for note in [&paths[..], &versions, &[DirectNote::Report(report)]].concat() {
            let [from, to] = [1, 2].map(|node| MemberId { node, pid: 9 });
            let envelope = Envelope {
                session: SessionId(1),
                from,
                to,
                note,
            };
            let sealed = envelope.seal(&key);
            assert!(sealed.len() <= DATAGRAM_MAX);
            assert_eq!(Envelope::open(&sealed, &key), Some(envelope));
            assert_eq!(Envelope::open(&sealed, &other), None);
            for at in 0..sealed.len() {
                let mut changed = sealed.to_vec();
                changed[at] ^= 1;
                assert_eq!(Envelope::open(&changed, &key), None);
                assert_eq!(Envelope::open(&sealed[..at], &key), None);
            }
        }
    }
}
