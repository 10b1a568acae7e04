//! Decodes requests. The checks and their order decide which error a client gets.
//!
//! # Layout
//!
//! | ID | request after the header | response after the header |
//! |---|---|---|
//! | 1 | | text of `.version` |
//! | 2 | | text of `.members` |
//! | 3 | | text of `.vmlist` |
//! | 4 | key (256), value | |
//! | 5 | key (256), node name (256), empty for this node | value |
//! | 6 | path | content of the file |
//! | 7 | priority u8, lengths of user and program u8, user, program, text | |
//! | 8 | number of entries u32 (0: 50), reserved (12), user, empty for all | the newest log entries, like `.clusterlog` |
//! | 10 | | text of `.rrd` |
//! | 11 | VMID u32 (0: all guests), name of a property | values: `{"100":{"lock": "backup"}}` |
//! | 12 | `USER@REALM!TOKEN VALUE` | |
//! | 13 | VMID u32, number of names u8, names of properties | as for 11 |
//!
//! Texts end in NUL. An error is a negative errno, without data. `pieces` describes how an answer
//! of more than 1 MiB is sent.

use nix::errno::Errno;
use pmxcfs_core::{
    memdb::VMID_MIN,
    status::kvstore::VALUE_LEN_MAX,
    wire::{kv::KEY_FIELD_LEN, slice_until_nul},
};

/// Length of the header of each request.
const HEADER_LEN: usize = 16;

/// A request; texts end before their NUL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request<'a> {
    /// Counters of everything that clients cache.
    Version,
    /// The cluster and its nodes.
    Members,
    /// The guest list.
    Guests,
    /// Sets a status key of this node.
    SetStatus { key: &'a [u8], value: &'a [u8] },
    /// A status key of a node; of this one if the name is empty.
    GetStatus { key: &'a [u8], node: &'a [u8] },
    /// Content of a file.
    GetFile { path: &'a [u8] },
    /// Writes to the cluster log.
    Log {
        priority: u8,
        ident: &'a [u8],
        tag: &'a [u8],
        text: &'a [u8],
    },
    /// Newest log entries; 0 for the default number, an empty user for those of all users.
    GetLog { max: u32, user: &'a [u8] },
    /// RRD lines of all nodes.
    RrdDump,
    /// Values in the configurations of one guest, or of all (`None`).
    Properties {
        vmid: Option<u32>,
        /// Checked last: whether the guest exists decides first.
        names: Result<Vec<&'a [u8]>, Errno>,
    },
    /// Whether an API token is valid.
    VerifyToken { line: &'a [u8] },
}

/// Whether an operation is denied to clients that may only read.
pub(super) fn is_change(id: i32) -> bool {
    matches!(id, 4 | 7)
}

impl<'a> Request<'a> {
    /// Decodes a message, header included.
    pub(super) fn decode(id: i32, message: &'a [u8]) -> Result<Self, Errno> {
        let body = message.get(HEADER_LEN..).ok_or(Errno::EINVAL)?;
        let without_body = |request| body.is_empty().then_some(request).ok_or(Errno::EINVAL);
        match id {
            1 => without_body(Self::Version),
            2 => without_body(Self::Members),
            3 => without_body(Self::Guests),
            4 => {
                let (key, value) = split_at(body, KEY_FIELD_LEN)?;
                if value.len() > VALUE_LEN_MAX {
                    return Err(Errno::EFBIG);
                }
                let key = fixed_text(key);
                Ok(Self::SetStatus { key, value })
            }
            5 => {
                let (key, rest) = split_at(body, KEY_FIELD_LEN)?;
                let (node, _) = split_at(rest, KEY_FIELD_LEN)?;
                let (key, node) = (fixed_text(key), fixed_text(node));
                Ok(Self::GetStatus { key, node })
            }
            6 => last_text(body).map(|path| Self::GetFile { path }),
            7 => log(body),
            8 => {
                let (max, rest) = u32_at_start(body)?;
                let (_reserved, user) = split_at(rest, 12)?;
                let user = last_text(user)?;
                Ok(Self::GetLog { max, user })
            }
            10 => without_body(Self::RrdDump),
            11 => {
                let (vmid, name) = u32_at_start(body)?;
                let names = Ok(vec![last_text(name)?]);
                let vmid = checked_vmid(vmid)?;
                Ok(Self::Properties { vmid, names })
            }
            12 => token(body),
            13 => {
                let (vmid, rest) = u32_at_start(body)?;
                // The shortest name has one letter and its NUL.
                let rest = rest.split_first().filter(|(_, names)| names.len() > 1);
                let (&count, names) = rest.ok_or(Errno::EINVAL)?;
                let vmid = checked_vmid(vmid)?;
                let names = property_names(count, names);
                Ok(Self::Properties { vmid, names })
            }
            _ => Err(Errno::ECHRNG),
        }
    }
}

fn split_at(bytes: &[u8], at: usize) -> Result<(&[u8], &[u8]), Errno> {
    bytes.split_at_checked(at).ok_or(Errno::EINVAL)
}

fn u32_at_start(bytes: &[u8]) -> Result<(u32, &[u8]), Errno> {
    let (number, rest) = bytes.split_first_chunk().ok_or(Errno::EINVAL)?;
    Ok((u32::from_le_bytes(*number), rest))
}

/// Text in a field of fixed length, whose last byte always counts as NUL.
fn fixed_text(field: &[u8]) -> &[u8] {
    last_text(field).unwrap_or_default()
}

/// Text up to the end of the message, whose last byte always counts as NUL.
fn last_text(bytes: &[u8]) -> Result<&[u8], Errno> {
    let (_, text) = bytes.split_last().ok_or(Errno::EINVAL)?;
    Ok(slice_until_nul(text))
}

fn log(body: &[u8]) -> Result<Request<'_>, Errno> {
    let ([priority, ident_len, tag_len], rest) = body.split_first_chunk().ok_or(Errno::EINVAL)?;
    let (ident, rest) = split_at(rest, usize::from(*ident_len))?;
    let (tag, text) = split_at(rest, usize::from(*tag_len))?;
    if text.is_empty() || ident.last() != Some(&0) || tag.last() != Some(&0) {
        return Err(Errno::EINVAL);
    }
    Ok(Request::Log {
        priority: *priority,
        ident: slice_until_nul(ident),
        tag: slice_until_nul(tag),
        text: slice_until_nul(text),
    })
}

fn token(body: &[u8]) -> Result<Request<'_>, Errno> {
    let line = body.strip_suffix(&[0]).ok_or(Errno::EINVAL)?;
    if line.is_empty() || line.contains(&0) || line.contains(&b'\n') {
        return Err(Errno::EINVAL);
    }
    Ok(Request::VerifyToken { line })
}

fn checked_vmid(vmid: u32) -> Result<Option<u32>, Errno> {
    match vmid {
        0 => Ok(None),
        VMID_MIN.. => Ok(Some(vmid)),
        _ => Err(Errno::EINVAL),
    }
}

fn property_names(count: u8, names: &[u8]) -> Result<Vec<&[u8]>, Errno> {
    let names = names.strip_suffix(&[0]).ok_or(Errno::EINVAL)?;
    let names: Vec<&[u8]> = names.split(|byte| *byte == 0).collect();
    let starts_well = |name: &&[u8]| matches!(name.first(), Some(b'a'..=b'z'));
    if names.len() != usize::from(count) || !names.iter().all(starts_well) {
        return Err(Errno::EINVAL);
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(id: i32, body: &[u8]) -> Result<Request<'static>, Errno> {
        let message = [&[0; HEADER_LEN], body].concat();
        Request::decode(id, message.leak())
    }

    #[test]
    fn overlong_values_are_too_big() {
        let mut body = vec![b'k'; KEY_FIELD_LEN];
        body.resize(KEY_FIELD_LEN + VALUE_LEN_MAX, 1);
        let Ok(Request::SetStatus { key, value }) = decode(4, &body) else {
            panic!("refused");
        };
        assert_eq!((key.len(), value.len()), (255, VALUE_LEN_MAX));
        body.push(1);
        assert_eq!(decode(4, &body), Err(Errno::EFBIG));
    }

    #[test]
    fn property_lists_must_match_their_count() {
        let names = |body: &[u8]| match decode(13, &[&[0; 4], body].concat()) {
            Ok(Request::Properties { names, .. }) => names,
            Err(error) => Err(error),
            other => panic!("{other:?}"),
        };
        assert_eq!(names(b"\x02lock\0tags\0"), Ok(vec![&b"lock"[..], b"tags"]));
        for bad in [
            &b"\x00lock\0"[..],
            b"\x00",
            b"\x01",
            b"\x01\0",
            b"\x01lock",
            b"\x01lock\0tags\0",
            b"\x02lock\0\0",
            b"\x01_x\0",
        ] {
            assert_eq!(names(bad), Err(Errno::EINVAL), "{bad:?}");
        }
    }

    #[test]
    fn unterminated_log_text_is_accepted() {
        let logged = decode(7, b"\x06\x02\x01u\0\0text");
        let expected = Request::Log {
            priority: 6,
            ident: b"u",
            tag: b"",
            text: b"text",
        };
        assert_eq!(logged, Ok(expected));
        for bad in [
            &b"\x06\x02\x01uu\0text"[..],
            b"\x06\x00\x01\0text",
            b"\x06\xff\x01u\0",
        ] {
            assert_eq!(decode(7, bad), Err(Errno::EINVAL), "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn decode_never_panics(
            id in -4..16,
            body in prop::collection::vec(prop_oneof![0..4u8, any::<u8>()], 0..600),
        ) {
            drop(decode(id, &body));
        }
    }
}
