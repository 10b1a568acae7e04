//! What members of this implementation tell each other in the configuration group, unnoticed by
//! other daemons.
//!
//! Every daemon ignores a state message whose epoch is not the current one, in any mode, and no
//! synchronization has [`EPOCH`]. No daemon reads the last field of the common header. So both carry
//! additions, which have their place in the one order of all changes.
//!
//! # Layout
//!
//! Claims have the type 0x8001, notes 0x8002 and pieces 0x8003. Readers ignore unknown notes, and bytes after the last
//! field. `lineage` has the fields of a claim.
//!
//! | message | payload |
//! |---|---|
//! | note 1, progress | u8 1; u64 session; u64 number of the note; u8 1 if promised; u64 versions stored, shown, synced, and wanted on disk |
//! | note 3, refused | u8 3 |
//! | note 4, hello | u8 4; u8 0 if the sender holds a read lease, 1 if it is read-only until it has the tree, 2 if it has lost the lease; u8 2 if its tree has no identity or it has lost its database, and otherwise 0 |
//! | note 5, probe | u8 5; u64 number; u8 1 if the sender holds a lease from here on; u8 1 for a roll call; optionally u128 with a bit for each node that must answer, by its ID modulo 128 |
//! | notes 6 and 7, revoke and expire | u8 6 or 7; u32 node ID, process ID; u64 ID of the revocation |
//! | note 8, exclude | u8 8; u32 node ID, process ID; u32 CRC-32 of the node and process IDs of all members |
//! | note 9, contact | u8 9; u64 session; key (32); u8 count, and for each socket u8 position of the link, IPv6 or IPv4-mapped address (16), u16 port |
//! | note 10, poll | u8 10; u64 session; u64 version that the sender has applied, up to which all report in the ring |
//! | note 11, switch | u8 11; u64 session; u8 1 to degrade it, 0 to restore it |
//! | note 12, away | u8 12: the sender leaves to start a synchronization over, and will join again |
//! | note 13, disk | u8 13; u8 1 if the sender's disk has failed, 0 if it works again; a hello counts as 0 |
//! | note 14, merged | u8 14; u64 version that has all that the sender has merged since the synchronization |
//! | note 15, merging | u8 15: the sender has given up its lease for the time of its merge |
//! | piece | u8 0 for a change, 1 for an update; u8 1 for the head of the message, 0 for a piece of its tail; u32 number of the message; u32 bytes of the tail that were sent before; u32 length, and the data |
//!
//! The two highest bits of a mark are 1 for an append, and 2 for a condition. With a condition, the other 30 bits are
//! the low bits of the version that the entry must have, or 0 if it must not exist. Without a condition, the lowest bit
//! asks for direct notes.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    DecodeError, Reader,
    control::Control,
    dfsm::{Epoch, Message},
    direct::Contact,
};
use crate::numbers::{SessionId, TreeVersion};

/// Real epochs name a node, and no node has ID 0.
pub(super) const EPOCH: Epoch = Epoch {
    counter: 0,
    time: 0,
    node_id: 0,
    pid: u32::MAX,
};
const CLAIM: u16 = 0x8001;
const NOTE: u16 = 0x8002;
/// Position of the mark in the common header.
const MARK: std::ops::Range<usize> = 12..16;

/// A message that other daemons ignore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Aside {
    /// Precedes the sender's state in that synchronization.
    Claim(Epoch, Bytes),
    /// An encoded [`Note`].
    Note(Bytes),
}

impl Aside {
    /// `None` for every other message.
    pub(crate) fn of(message: &Message) -> Option<Self> {
        let Message::Unknown {
            kind,
            epoch: EPOCH,
            payload,
            ..
        } = message
        else {
            return None;
        };
        let mut reader = Reader::new(payload.clone());
        match *kind {
            CLAIM => {
                let epoch = Epoch {
                    counter: reader.u32().ok()?,
                    time: reader.u32().ok()?,
                    node_id: reader.u32().ok()?,
                    pid: reader.u32().ok()?,
                };
                Some(Self::Claim(epoch, reader.rest()))
            }
            NOTE => Some(Self::Note(reader.rest())),
            _ => None,
        }
    }

    pub(crate) fn into_message(self) -> Message {
        let (kind, payload) = match self {
            Self::Claim(epoch, claim) => {
                let mut out = BytesMut::new();
                for field in [epoch.counter, epoch.time, epoch.node_id, epoch.pid] {
                    out.put_u32_le(field);
                }
                out.put_slice(&claim);
                (CLAIM, out.freeze())
            }
            Self::Note(note) => (NOTE, note),
        };
        Message::Unknown {
            kind,
            time: 0,
            epoch: EPOCH,
            payload,
        }
    }
}

/// How far a member has come with the tree of a session, in versions; 0 if it has not begun.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Whether its promise for the term of the session is on its disk.
    pub(crate) has_promised: bool,
    /// In its database, under that term.
    pub(crate) stored: TreeVersion,
    /// Shown to all of its readers.
    pub(crate) shown: TreeVersion,
    /// On its disk.
    pub(crate) synced: TreeVersion,
    /// What it asks all members to have on their disks.
    pub(crate) wanted: TreeVersion,
}

/// A message about a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// The sender's progress. `count` numbers its notes in the session, from 1.
    Ack {
        session: SessionId,
        count: u64,
        progress: Progress,
    },
    /// The sender leaves, because its tree is not from this cluster.
    Refused,
    Control(Control),
    /// The sender takes direct notes in this session.
    Contact {
        session: SessionId,
        contact: Contact,
    },
    /// Direct notes are overdue: all members report their progress up to this version in the ring.
    Poll {
        session: SessionId,
        version: TreeVersion,
    },
    /// That session ends, and its members continue in a degraded one, or else in a majority's.
    Switch {
        session: SessionId,
        degrades: bool,
    },
}

impl Note {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(50);
        match self {
            Self::Ack {
                session,
                count,
                progress,
            } => {
                out.put_u8(1);
                out.put_u64_le(session.0);
                out.put_u64_le(*count);
                out.put_u8(progress.has_promised.into());
                out.put_u64_le(progress.stored.0);
                out.put_u64_le(progress.shown.0);
                out.put_u64_le(progress.synced.0);
                out.put_u64_le(progress.wanted.0);
            }
            Self::Refused => out.put_u8(3),
            Self::Control(control) => control.encode(&mut out),
            Self::Contact { session, contact } => {
                out.put_u8(9);
                out.put_u64_le(session.0);
                contact.encode(&mut out);
            }
            Self::Poll { session, version } => {
                out.put_u8(10);
                out.put_u64_le(session.0);
                out.put_u64_le(version.0);
            }
            Self::Switch { session, degrades } => {
                out.put_u8(11);
                out.put_u64_le(session.0);
                out.put_u8((*degrades).into());
            }
        }
        out.freeze()
    }

    /// Bytes after the last known field are ignored.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        Ok(match reader.u8()? {
            1 => Self::Ack {
                session: SessionId(reader.u64()?),
                count: reader.u64()?,
                progress: Progress {
                    has_promised: reader.u8()? != 0,
                    stored: reader.version()?,
                    shown: reader.version()?,
                    synced: reader.version()?,
                    wanted: reader.version()?,
                },
            },
            3 => Self::Refused,
            9 => Self::Contact {
                session: SessionId(reader.u64()?),
                contact: Contact::decode(&mut reader)?,
            },
            10 => Self::Poll {
                session: SessionId(reader.u64()?),
                version: reader.version()?,
            },
            11 => Self::Switch {
                session: SessionId(reader.u64()?),
                degrades: reader.u8()? != 0,
            },
            kind => Self::Control(Control::decode(kind, &mut reader)?),
        })
    }
}

/// How a change is applied if all members know marks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mark {
    /// An ordinary change.
    #[default]
    None,
    /// The data of a write goes to the end of the file.
    Append,
    /// Only if the entry has a version with these low bits; 0 if there must be no entry.
    IfVersion(u32),
}

const VERSION_BITS: u32 = (1 << 30) - 1;

impl Mark {
    /// The condition that an entry has that version.
    pub fn if_version(version: u64) -> Self {
        Self::IfVersion(u32::try_from(version & u64::from(VERSION_BITS)).unwrap_or(0))
    }

    /// The mark of an encoded message.
    pub(crate) fn of(message: &[u8]) -> Self {
        let field = mark_field(message);
        match field >> 30 {
            1 => Self::Append,
            2 => Self::IfVersion(field & VERSION_BITS),
            _ => Self::None,
        }
    }

    /// Whether the field has room for a route.
    pub(crate) fn allows_direct(self) -> bool {
        !matches!(self, Self::IfVersion(_))
    }

    /// Puts it into an encoded message, with the route of its notes if it [allows](Self::allows_direct) one.
    pub(crate) fn put_on(self, route: Route, message: Bytes) -> Bytes {
        let direct = u32::from(route == Route::Direct);
        let field: u32 = match self {
            Self::None if direct == 0 => return message,
            Self::None => direct,
            Self::Append => 1 << 30 | direct,
            Self::IfVersion(version) => 2 << 30 | version,
        };
        let mut message = BytesMut::from(message);
        if let Some(place) = message.get_mut(MARK) {
            place.copy_from_slice(&field.to_le_bytes());
        }
        message.freeze()
    }
}

/// How the members report their progress with a change. Its writer chooses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Route {
    /// To all members, in the ring.
    #[default]
    Ring,
    /// To the writer alone, in datagrams.
    Direct,
}

impl Route {
    /// The route of an encoded message.
    pub(crate) fn of(message: &[u8]) -> Self {
        if Mark::of(message).allows_direct() && mark_field(message) & 1 == 1 {
            Self::Direct
        } else {
            Self::Ring
        }
    }
}

fn mark_field(message: &[u8]) -> u32 {
    let field = message.get(MARK).and_then(|field| field.try_into().ok());
    field.map_or(0, u32::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::control::Called;
    use crate::wire::{
        MemberId,
        control::LeaseState,
        direct::{Endpoint, Secret},
    };

    #[test]
    fn notes_survive_their_envelope() {
        let progress = Progress {
            has_promised: true,
            stored: TreeVersion(4),
            shown: TreeVersion(3),
            synced: TreeVersion(2),
            wanted: TreeVersion(5),
        };
        let (session, version) = (SessionId(7), TreeVersion(9));
        let member = MemberId { node: 2, pid: 8 };
        let endpoint = |address: &str| Endpoint::new(1, address.parse().unwrap());
        let contact = Contact {
            secret: Secret([3; 32]),
            endpoints: ["10.0.0.1:5404", "[fd00::1]:5412"].map(endpoint).into(),
        };
        for note in [
            Note::Contact { session, contact },
            Note::Poll { session, version },
            Note::Ack {
                session,
                count: 6,
                progress,
            },
            Note::Refused,
            Note::Switch {
                session,
                degrades: true,
            },
            Note::Control(Control::Away),
            Note::Control(Control::Merging),
            Note::Control(Control::Merged {
                version: TreeVersion(6),
            }),
            Note::Control(Control::Disk { has_failed: true }),
            Note::Control(Control::Probe {
                count: 3,
                resumes: true,
                called: Called::NONE,
            }),
            Note::Control(Control::Probe {
                count: 3,
                resumes: false,
                called: Called::of([member]),
            }),
            Note::Control(Control::Revoke { member, id: 4 }),
            Note::Control(Control::Expire { member, id: 4 }),
            Note::Control(Control::Exclude { member, among: 5 }),
        ] {
            let encoded = note.encode();
            let aside = Aside::Note(encoded.clone());
            let message = Message::decode(1, aside.clone().into_message().encode(1)).unwrap();
            assert_eq!(Aside::of(&message), Some(aside));
            assert_eq!(Note::decode(encoded.clone()), Ok(note));
            assert!(Note::decode(encoded.slice(..encoded.len() - 1)).is_err());
        }
    }

    #[test]
    fn hello_keeps_its_format() {
        for (lacks_past, flags) in [(false, 0), (true, 2)] {
            let lease = LeaseState::Lost;
            let hello = Note::Control(Control::Hello { lease, lacks_past });
            assert_eq!(hello.encode(), [4, 2, flags][..]);
            assert_eq!(Note::decode(hello.encode()), Ok(hello));
        }
    }

    #[test]
    fn roll_call_of_all_members_is_that_of_earlier_releases() {
        let note = Note::Control(Control::Probe {
            count: 3,
            resumes: false,
            called: Called::ALL,
        });
        assert_eq!(note.encode(), [5, 3, 0, 0, 0, 0, 0, 0, 0, 0, 1][..]);
        assert_eq!(Note::decode(note.encode()), Ok(note));
    }

    #[test]
    fn mark_leaves_message_as_it_is() {
        let message = Message::Normal {
            subtype: 1,
            time: 2,
            count: 3,
            payload: Bytes::from_static(b"data"),
        };
        for mark in [Mark::None, Mark::Append, Mark::if_version(u64::MAX)] {
            for route in [Route::Ring, Route::Direct] {
                let marked = mark.put_on(route, message.encode(1));
                assert_eq!(Mark::of(&marked), mark);
                let is_direct = route == Route::Direct && mark.allows_direct();
                assert_eq!(Route::of(&marked) == Route::Direct, is_direct);
                assert_eq!(Message::decode(1, marked), Ok(message.clone()));
            }
        }
    }
}
