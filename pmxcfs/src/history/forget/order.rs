//! What a request asks for: see `docs/internals/formats.md`.

use bytes::Bytes;

use super::needle::Needle;

/// Stands for a text where a forgotten path is expected. No file has this path.
pub(super) const NO_PATH: &[u8] = b"\0";

/// What is to be forgotten.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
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
pub(crate) struct Order {
    pub(crate) subject: Subject,
    /// Whether nodes only say what they would remove.
    pub(crate) is_dry: bool,
}

impl Order {
    /// Earlier releases forget the path in any request that ends in a zero byte, and ignore all others.
    pub(crate) fn encode(&self) -> Vec<u8> {
        match (&self.subject, self.is_dry) {
            (Subject::Path(path), false) => [path, &b"\0"[..]].concat(),
            (Subject::Path(path), true) => [b"dry-run path ", &path[..], b"\n"].concat(),
            (Subject::Text(needle), false) => format!("text {needle}\n").into(),
            (Subject::Text(needle), true) => format!("dry-run text {needle}\n").into(),
        }
    }

    pub(crate) fn parse(content: &[u8]) -> Option<Self> {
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
