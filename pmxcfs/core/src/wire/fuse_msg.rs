//! Changes of the configuration tree, group messages 1 to 8.
//!
//! A path ends at the first NUL of its field; its components are not checked: whether it exists is
//! decided when the change is applied, in the same way on all members. Fields that an operation
//! does not use are ignored.
//!
//! # Layout
//!
//! The subtypes are 1 WRITE, 2 MKDIR, 3 DELETE, 4 RENAME, 5 CREATE, 6 MTIME, 7 UNLOCK_REQUEST and 8 UNLOCK. The time in
//! the header is the mtime of the change; 6 and 7 do not use it.
//!
//! Only WRITE has data. Its offset field is the position of the data, or the new length if the data is empty and flags
//! is 1. In MTIME that field is the time to set; otherwise it is 0.
//!
//! A save is a WRITE to [`NOWHERE`], with the file as its target path. A daemon that does not know saves may join while
//! one is under way, and would leave the group on an unknown subtype. This write merely fails there.
//!
//! Payload of subtypes 1 to 6:
//!
//! ```text
//!  0  u32   size of the data
//!  4  u32   offset field
//!  8  u32   length of the path
//! 12  u32   length of the target path; 0 unless RENAME or a save
//! 16  u32   flags; non-zero truncates the file at the end of the data
//! 20        path, target path, data
//! ```
//!
//! Paths have no leading slash. Payload of subtypes 7 and 8: checksum of the lock (32), path with NUL.

use bytes::{BufMut, Bytes, BytesMut};

use super::{DecodeError, Reader, length_field, size_of_field, terminated};

/// A path at which every change fails, in every daemon, since no directory can be named `..`.
pub const NOWHERE: &[u8] = b"../.";

/// A change, or a step in the removal of an expired lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FuseMessage {
    /// Write, or change of the length.
    Write {
        /// The file.
        path: Bytes,
        /// Offset of `data`; with `truncate`, also the minimum length.
        offset: u32,
        /// Truncate the file after the written bytes.
        truncate: bool,
        /// What to write; may be empty.
        data: Bytes,
    },
    /// New file with its content, in the place of any other.
    Save {
        /// The file.
        path: Bytes,
        /// Its content.
        data: Bytes,
    },
    /// New directory.
    Mkdir {
        /// The directory.
        path: Bytes,
    },
    /// Removal of a file or an empty directory.
    Delete {
        /// What to remove.
        path: Bytes,
    },
    /// Rename.
    Rename {
        /// Old path.
        from: Bytes,
        /// New path.
        to: Bytes,
    },
    /// New empty file.
    Create {
        /// The file.
        path: Bytes,
    },
    /// New modification time.
    Mtime {
        /// File or directory.
        path: Bytes,
        /// Seconds since 1970.
        mtime: u32,
    },
    /// A node wants the lock at `path`: asks the members whether the lock has expired.
    UnlockRequest {
        /// Checksum of the lock's entry on the asking node.
        checksum: [u8; 32],
        /// The lock directory.
        path: Bytes,
    },
    /// The lock has expired: all nodes remove it if its checksum is unchanged.
    Unlock {
        /// Checksum of the lock's entry.
        checksum: [u8; 32],
        /// The lock directory.
        path: Bytes,
    },
}

impl FuseMessage {
    /// Decodes the payload of a normal message of the configuration group.
    ///
    /// # Errors
    ///
    /// [`DecodeError::EmptyPath`] for a change without a path, which simply fails;
    /// [`DecodeError::EmptyRenameTarget`], [`DecodeError::UnknownSubtype`],
    /// [`DecodeError::TooShort`] and [`DecodeError::Malformed`] for messages that make a member
    /// leave.
    pub fn decode(subtype: u16, payload: Bytes) -> Result<Self, DecodeError> {
        match subtype {
            subtype::WRITE..=subtype::MTIME => Self::decode_change(subtype, payload),
            subtype::UNLOCK_REQUEST | subtype::UNLOCK => {
                let mut reader = Reader::new(payload);
                let checksum = reader.array()?;
                let path = terminated(&reader.rest(), "path of the lock is not terminated")?;
                Ok(if subtype == subtype::UNLOCK {
                    Self::Unlock { checksum, path }
                } else {
                    Self::UnlockRequest { checksum, path }
                })
            }
            other => Err(DecodeError::UnknownSubtype(other)),
        }
    }

    fn decode_change(subtype: u16, payload: Bytes) -> Result<Self, DecodeError> {
        let fields = Fields::decode(payload)?;
        let has_target = fields.to.is_some();
        // Checked first, because a rename without a target is the more serious error.
        let to = match (subtype, fields.to) {
            (subtype::RENAME, None) => return Err(DecodeError::EmptyRenameTarget),
            (_, to) => to.unwrap_or_default(),
        };
        let path = fields.path.ok_or(DecodeError::EmptyPath)?;
        Ok(match subtype {
            subtype::WRITE if has_target && path == NOWHERE => Self::Save {
                path: to,
                data: fields.data,
            },
            subtype::WRITE => Self::Write {
                path,
                offset: fields.offset,
                truncate: fields.flags != 0,
                data: fields.data,
            },
            subtype::MKDIR => Self::Mkdir { path },
            subtype::DELETE => Self::Delete { path },
            subtype::RENAME => Self::Rename { from: path, to },
            subtype::CREATE => Self::Create { path },
            subtype::MTIME => Self::Mtime {
                path,
                mtime: fields.offset,
            },
            other => return Err(DecodeError::UnknownSubtype(other)),
        })
    }

    /// The group message number.
    #[must_use]
    pub fn subtype(&self) -> u16 {
        match self {
            Self::Write { .. } | Self::Save { .. } => subtype::WRITE,
            Self::Mkdir { .. } => subtype::MKDIR,
            Self::Delete { .. } => subtype::DELETE,
            Self::Rename { .. } => subtype::RENAME,
            Self::Create { .. } => subtype::CREATE,
            Self::Mtime { .. } => subtype::MTIME,
            Self::UnlockRequest { .. } => subtype::UNLOCK_REQUEST,
            Self::Unlock { .. } => subtype::UNLOCK,
        }
    }

    /// Encodes the payload; its message number is [`FuseMessage::subtype`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Write {
                path,
                offset,
                truncate,
                data,
            } => encode_change(path, None, *offset, u32::from(*truncate), data),
            Self::Save { path, data } => encode_change(NOWHERE, Some(path), 0, 0, data),
            Self::Mkdir { path } | Self::Delete { path } | Self::Create { path } => {
                encode_change(path, None, 0, 0, &[])
            }
            Self::Rename { from, to } => encode_change(from, Some(to), 0, 0, &[]),
            Self::Mtime { path, mtime } => encode_change(path, None, *mtime, 0, &[]),
            Self::UnlockRequest { checksum, path } | Self::Unlock { checksum, path } => {
                let mut out = BytesMut::with_capacity(checksum.len() + path.len() + 1);
                out.put_slice(checksum);
                out.put_slice(path);
                out.put_u8(0);
                out.freeze()
            }
        }
    }

    /// The path of the change; for a rename, the old one.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn path(&self) -> &Bytes {
        match self {
            Self::Write { path, .. }
            | Self::Save { path, .. }
            | Self::Mkdir { path }
            | Self::Delete { path }
            | Self::Rename { from: path, .. }
            | Self::Create { path }
            | Self::Mtime { path, .. }
            | Self::UnlockRequest { path, .. }
            | Self::Unlock { path, .. } => path,
        }
    }
}

/// The common layout of messages 1 to 6.
struct Fields {
    offset: u32,
    flags: u32,
    path: Option<Bytes>,
    to: Option<Bytes>,
    data: Bytes,
}

impl Fields {
    fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let size = reader.u32()?;
        let offset = reader.u32()?;
        let path_len = reader.u32()?;
        let to_len = reader.u32()?;
        let flags = reader.u32()?;
        let total = u64::from(size) + u64::from(path_len) + u64::from(to_len);
        if u64::try_from(reader.remaining()) != Ok(total) {
            return Err(DecodeError::Malformed("lengths of a change do not add up"));
        }
        let path = name(&mut reader, path_len, "path is not terminated")?;
        let to = name(&mut reader, to_len, "target of a rename is not terminated")?;
        Ok(Self {
            offset,
            flags,
            path,
            to,
            data: reader.rest(),
        })
    }
}

/// Reads a name field; a missing one differs from an empty name.
fn name(
    reader: &mut Reader,
    len: u32,
    unterminated: &'static str,
) -> Result<Option<Bytes>, DecodeError> {
    if len == 0 {
        return Ok(None);
    }
    terminated(&reader.take(size_of_field(len))?, unterminated).map(Some)
}

fn encode_change(path: &[u8], to: Option<&Bytes>, offset: u32, flags: u32, data: &[u8]) -> Bytes {
    let to_len = to.map_or(0, |to| to.len() + 1);
    let mut out = BytesMut::with_capacity(20 + path.len() + 1 + to_len + data.len());
    out.put_u32_le(length_field(data.len()));
    out.put_u32_le(offset);
    out.put_u32_le(length_field(path.len() + 1));
    out.put_u32_le(length_field(to_len));
    out.put_u32_le(flags);
    out.put_slice(path);
    out.put_u8(0);
    if let Some(to) = to {
        out.put_slice(to);
        out.put_u8(0);
    }
    out.put_slice(data);
    out.freeze()
}

/// Message numbers of the group.
pub(crate) mod subtype {
    pub(super) const WRITE: u16 = 1;
    pub(super) const MKDIR: u16 = 2;
    pub(super) const DELETE: u16 = 3;
    pub(super) const RENAME: u16 = 4;
    pub(super) const CREATE: u16 = 5;
    pub(super) const MTIME: u16 = 6;
    pub(crate) const UNLOCK_REQUEST: u16 = 7;
    pub(crate) const UNLOCK: u16 = 8;
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::vectors;

    fn check(bytes: Bytes, what: &str) -> Option<FuseMessage> {
        let (subtype, payload) = vectors::normal(1, bytes)?;
        let message = FuseMessage::decode(subtype, payload.clone()).expect(what);
        assert_eq!(message.subtype(), subtype, "{what}");
        assert_eq!(message.encode(), payload, "{what}");
        Some(message)
    }

    #[test]
    fn captured_changes_round_trip() {
        let names = vectors::names("dcdb-", ".hex").into_iter();
        let changes = names.filter_map(|name| check(vectors::hex(&name), &name));
        assert_eq!(changes.count(), 14);
        for name in vectors::names("", ".trace") {
            for bytes in vectors::trace_received(&name) {
                check(bytes, &name);
            }
        }
    }

    #[test]
    fn captured_changes_have_known_fields() {
        let change = |name: &str| check(vectors::hex(name), name).unwrap();
        let write = |path: &'static str, offset, truncate, data: &'static str| FuseMessage::Write {
            path: path.into(),
            offset,
            truncate,
            data: data.into(),
        };
        let (first, renamed) = ("testdir/file.cfg", "testdir/renamed.cfg");
        assert_eq!(change("dcdb-write.hex"), write(first, 0, false, "hello\n"));
        assert_eq!(change("dcdb-truncate.hex"), write(renamed, 3, true, ""));
        let (from, to) = (renamed.into(), "testdir/other.cfg".into());
        assert_eq!(
            change("dcdb-rename-over.hex"),
            FuseMessage::Rename { from, to }
        );
        let (path, mtime) = (renamed.into(), 1_600_000_000);
        assert_eq!(change("dcdb-mtime.hex"), FuseMessage::Mtime { path, mtime });
        let unlock = change("dcdb-unlock.hex");
        let FuseMessage::Unlock { checksum, .. } = &unlock else {
            panic!("{unlock:?}");
        };
        assert_eq!(checksum[..2], [0xe3, 0x89]);
        assert_eq!(unlock.path(), "priv/lock/vectorlock");
    }

    /// A change with the given length fields, followed by `rest`.
    fn change(size: u32, path: u32, to: u32, rest: &[u8]) -> Bytes {
        let words = [size, 0, path, to, 0].map(u32::to_le_bytes);
        [words.as_flattened(), rest].concat().into()
    }

    #[test]
    fn decode_distinguishes_faults() {
        let decode = FuseMessage::decode;
        for (subtype, payload, error) in [
            (1, change(0, 0, 0, b""), DecodeError::EmptyPath),
            (4, change(0, 0, 0, b""), DecodeError::EmptyRenameTarget),
            (4, change(0, 2, 0, b"a\0"), DecodeError::EmptyRenameTarget),
            (9, Bytes::new(), DecodeError::UnknownSubtype(9)),
            (0, Bytes::new(), DecodeError::UnknownSubtype(0)),
        ] {
            assert_eq!(decode(subtype, payload), Err(error));
        }
        let (from, to) = ("a".into(), Bytes::new());
        let rename = FuseMessage::Rename { from, to };
        assert_eq!(decode(4, change(0, 2, 1, b"a\0\0")), Ok(rename));
        let mkdir = FuseMessage::Mkdir { path: Bytes::new() };
        assert_eq!(decode(2, change(0, 1, 0, b"\0")), Ok(mkdir));
        for (size, path, to, rest) in [
            (0, 2, 0, &b"ab"[..]),
            (0, 2, 0, b"a\0x"),
            (1, 2, 0, b"a\0"),
            (0, 2, 2, b"a\0bc"),
            (u32::MAX, u32::MAX, u32::MAX, b"a\0"),
            (2_u32.wrapping_neg(), 2, 2, b"a\0"),
        ] {
            let error = decode(4, change(size, path, to, rest)).unwrap_err();
            assert!(matches!(error, DecodeError::Malformed(_)), "{error:?}");
        }
        let zeros = |subtype, len| decode(subtype, vec![0; len].into());
        assert!(matches!(zeros(1, 19), Err(DecodeError::TooShort { .. })));
        assert!(matches!(zeros(7, 32), Err(DecodeError::Malformed(_))));
        assert!(zeros(8, 33).is_ok());
    }

    #[test]
    fn save_is_write_to_nowhere() {
        let (path, data) = ("f".into(), "xyz".into());
        let save = FuseMessage::Save { path, data };
        let wanted = change(3, 5, 2, b"../.\0f\0xyz");
        assert_eq!((save.subtype(), save.encode()), (1, wanted));
    }

    #[test]
    fn payload_shares_received_buffer() {
        let bytes = change(3, 2, 0, b"a\0xyz");
        let range = bytes.as_ptr_range();
        let Ok(FuseMessage::Write { data, .. }) = FuseMessage::decode(1, bytes.clone()) else {
            panic!("not a write");
        };
        assert!(range.contains(&data.as_ptr()));
    }

    fn paths() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(1_u8.., 0..40).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn decode_inverts_encode(
            (path, to) in (paths(), paths()),
            (offset, truncate) in any::<(u32, bool)>(),
            (mtime, checksum) in any::<(u32, [u8; 32])>(),
            data in prop::collection::vec(any::<u8>(), 0..60).prop_map(Bytes::from),
        ) {
            for message in [
                FuseMessage::Save { path: path.clone(), data: data.clone() },
                FuseMessage::Write { path: path.clone(), offset, truncate, data },
                FuseMessage::Mkdir { path: path.clone() },
                FuseMessage::Delete { path: path.clone() },
                FuseMessage::Rename { from: path.clone(), to },
                FuseMessage::Create { path: path.clone() },
                FuseMessage::Mtime { path: path.clone(), mtime },
                FuseMessage::UnlockRequest { checksum, path: path.clone() },
                FuseMessage::Unlock { checksum, path },
            ] {
                let decoded = FuseMessage::decode(message.subtype(), message.encode());
                prop_assert_eq!(decoded, Ok(message));
            }
        }

        #[test]
        fn decode_never_panics(
            subtype in 0_u16..10,
            lengths in any::<[u8; 3]>(),
            rest in prop::collection::vec(0_u8..3, 0..60),
        ) {
            // Small length fields, so that many of the cases are valid.
            let [size, path, to] = lengths.map(|len| u32::from(len % 24));
            let fit = change(size, path, to, &rest[..rest.len().min((size + path + to) as usize)]);
            for bytes in [fit, Bytes::from(rest)] {
                if let Ok(message) = FuseMessage::decode(subtype, bytes) {
                    // Only bytes after an inner NUL and unused fields are dropped.
                    prop_assert_eq!(
                        FuseMessage::decode(subtype, message.encode()),
                        Ok(message)
                    );
                }
            }
        }
    }
}
