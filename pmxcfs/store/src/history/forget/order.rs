//! The format of a request to forget.
//!
//! `priv/forget/ID` has one of these:
//!
//! | request | content |
//! |---|---|
//! | a path | the path and a zero byte |
//! | a text | the line `text LENGTH SALT FILTER DIGEST` |
//! | a dry run | the line `dry-run path PATH`, or `dry-run text ...` |
//!
//! `SALT` is a random u64, and the last three fields are hexadecimal. `DIGEST` is the first half of the SHA-256 of the
//! salt (big-endian) and the text. `FILTER` is the top 16 bits of a rolling hash, which adds each byte and then
//! multiplies by `SALT | 1`, modulo 2^64. A node computes the digest only where the filter matches.
//!
//! Each node rewrites its log, and answers in `priv/forget/ID.NODE`. The command deletes these files when all nodes
//! have confirmed, and after a dry run. Otherwise they stay until it is run again for the same path or text. Until
//! then, each daemon repeats the request once per start and once per merge, because it may have answered with an older
//! version or away from the cluster.

use bytes::Bytes;

use super::needle::Needle;

/// The placeholder for the forgotten path in a request for a text. No file has this path.
pub(super) const NO_PATH: &[u8] = b"\0";

/// What is to be forgotten.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A file or directory, with its working copies.
    Path(Bytes),
    /// Every version that contains a text.
    Text(Needle),
}

impl Subject {
    /// The path that the log notes as forgotten.
    pub(in crate::history) fn path(&self) -> Bytes {
        match self {
            Self::Path(path) => path.clone(),
            Self::Text(_) => Bytes::from_static(NO_PATH),
        }
    }
}

/// The content of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Order {
    /// What is to be forgotten.
    pub subject: Subject,
    /// Whether nodes only say what they would remove.
    pub is_dry: bool,
}

impl Order {
    /// Earlier releases forget the path in any request that ends in a zero byte, and ignore all others.
    pub fn encode(&self) -> Vec<u8> {
        match (&self.subject, self.is_dry) {
            (Subject::Path(path), false) => [path, &b"\0"[..]].concat(),
            (Subject::Path(path), true) => [b"dry-run path ", &path[..], b"\n"].concat(),
            (Subject::Text(needle), false) => format!("text {needle}\n").into(),
            (Subject::Text(needle), true) => format!("dry-run text {needle}\n").into(),
        }
    }

    /// Reads the file of a request; `None` if it is not one.
    pub fn parse(content: &[u8]) -> Option<Self> {
        let path = |path| Subject::Path(Bytes::copy_from_slice(path));
        if let Some(subject) = content.strip_suffix(b"\0").map(path) {
            let is_dry = false;
            return Some(Self { subject, is_dry });
        }
        let line = content.strip_suffix(b"\n")?;
        let dry = line.strip_prefix(b"dry-run ");
        let subject = match dry.unwrap_or(line).strip_prefix(b"text ") {
            Some(needle) => Subject::Text(Needle::parse(str::from_utf8(needle).ok()?)?),
            None => path(dry?.strip_prefix(b"path ")?),
        };
        let is_dry = dry.is_some();
        Some(Self { subject, is_dry })
    }
}
