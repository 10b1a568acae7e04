//! A conflict as files in `priv/conflicts`: see `docs/internals/formats.md`.
//!
//! `ID` describes it, and `ID.data` has the content, if it is about a file. `ID` is written last and
//! removed first, so a conflict is open exactly while that file is not empty. The ID is a digest of
//! the path and the version that was not applied: writing a conflict twice gives the same files.

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use sha2::{Digest as _, Sha256};

use crate::{
    layout::CONFLICTS,
    memdb::{TreeEntry, split},
};

/// End of the name of the file with the content.
pub const DATA_SUFFIX: &str = ".data";

const FIRST_LINE: &str = "pmxcfs conflict 1";
const ID_LEN: usize = 16;

/// What one side has at a path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// The path does not exist.
    #[default]
    Absent,
    /// A directory, whatever it contains.
    Directory,
    /// A file with this content.
    File(Bytes),
}

impl Version {
    /// What the tree has at a path, given its entry there.
    pub fn new(entry: Option<&TreeEntry>) -> Self {
        match entry {
            None => Self::Absent,
            Some(entry) if entry.is_dir() => Self::Directory,
            Some(entry) => Self::File(entry.data()),
        }
    }

    /// The content; empty unless this is a file.
    pub fn data(&self) -> &[u8] {
        match self {
            Self::File(data) => data,
            Self::Absent | Self::Directory => &[],
        }
    }

    /// Distinguishes this version from others, in a few characters.
    pub fn fingerprint(&self) -> String {
        short(
            Sha256::new()
                .chain_update(self.verb())
                .chain_update(self.data()),
        )
    }

    /// The change that leads to this version.
    pub fn verb(&self) -> &'static str {
        match self {
            Self::Absent => "delete",
            Self::Directory => "mkdir",
            Self::File(_) => "write",
        }
    }
}

/// A change that was not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The path in the tree that both sides have changed.
    pub path: Bytes,
    /// What the change would have left at the path.
    pub kept: Version,
    /// Why it was not applied.
    pub reason: String,
    /// The node that found the conflict.
    pub node: String,
    /// When the change was made if `is_timed`, or else when that node returned; seconds since 1970.
    pub time: u32,
    /// Whether the time of the change is known.
    pub is_timed: bool,
    /// The [`base_digest`] of the content that both sides have edited, if that is known.
    pub base: Option<String>,
    /// The fingerprint of what the cluster had when the conflict was listed. Earlier versions have none.
    pub cluster: Option<String>,
    /// The access rule of its directory at that time, as a line.
    pub rule: Option<String>,
}

impl Record {
    /// The name of its file.
    pub(crate) fn id(&self) -> String {
        id_of(&self.path, &self.kept)
    }

    /// The text of the file `ID`.
    pub(crate) fn description(&self) -> String {
        let optional = [
            ("cluster", self.cluster.as_deref()),
            ("timed", self.is_timed.then_some("yes")),
            ("base", self.base.as_deref()),
            ("rule", self.rule.as_deref()),
        ];
        let line = |(key, value): (_, Option<&str>)| {
            Some(format!("{key}: {}\n", escape(value?.as_bytes())))
        };
        format!(
            "{FIRST_LINE}\npath: {}\nchange: {}\nreason: {}\nnode: {}\ntime: {}\n{}",
            escape(&self.path),
            self.kept.verb(),
            escape(self.reason.as_bytes()),
            escape(self.node.as_bytes()),
            self.time,
            String::from_iter(optional.into_iter().filter_map(line))
        )
    }

    /// Reads the files `ID` and `ID.data`. Unknown keys are ignored.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn parse(id: &str, description: &[u8], data: Option<Bytes>) -> Result<Self, String> {
        let text = String::from_utf8_lossy(description);
        if text.lines().next() != Some(FIRST_LINE) {
            return Err("it is damaged, or from a newer version of pmxcfs".to_owned());
        }
        let value = |key: &str| {
            let mut values = text.lines().filter_map(|line| line.split_once(": "));
            let found = values.find(|(name, _)| *name == key);
            found
                .and_then(|(_, value)| unescape(value))
                .ok_or_else(|| format!("it has no valid '{key}'"))
        };
        let string = |key| value(key).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let kept = match string("change")?.as_str() {
            "delete" => Version::Absent,
            "mkdir" => Version::Directory,
            "write" => Version::File(data.ok_or("the file with its content is missing")?),
            _ => return Err("it has no valid 'change'".to_owned()),
        };
        let record = Self {
            path: value("path")?.into(),
            kept,
            reason: string("reason")?,
            node: string("node")?,
            time: string("time")?.parse().or(Err("it has no valid 'time'"))?,
            is_timed: string("timed").is_ok(),
            base: string("base").ok(),
            cluster: string("cluster").ok(),
            rule: string("rule").ok(),
        };
        let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&0);
        if !record.path.split(|byte| *byte == b'/').all(is_name) {
            return Err("it has no valid 'path'".to_owned());
        }
        if record.id() != id {
            return Err("its path or content was modified".to_owned());
        }
        Ok(record)
    }
}

/// The path that a description names.
pub fn path_in(description: &[u8]) -> Option<Vec<u8>> {
    let mut lines = str::from_utf8(description).ok()?.lines();
    lines.find_map(|line| unescape(line.strip_prefix("path: ")?))
}

/// The ID of the conflict that keeps this version of a path.
pub fn id_of(path: &[u8], kept: &Version) -> String {
    let digest = Sha256::new()
        .chain_update(path)
        .chain_update([0])
        .chain_update(kept.verb())
        .chain_update(kept.data());
    short(digest)
}

/// Identifies the content that both sides of a conflict have edited.
pub fn base_digest(data: &[u8]) -> String {
    short(Sha256::new_with_prefix(data))
}

fn short(digest: Sha256) -> String {
    abridged(&digest.finalize().into())
}

pub(super) fn abridged(digest: &[u8; 32]) -> String {
    let first: [u8; ID_LEN / 2] = std::array::from_fn(|at| digest[at]);
    format!("{:016x}", u64::from_be_bytes(first))
}

/// Whether a name in [`CONFLICTS`] is that of a description.
pub fn is_id(name: &[u8]) -> bool {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name.len() == ID_LEN && name.iter().all(is_digit)
}

/// Whether a path is one of the two files of a conflict.
pub fn is_part(path: &[u8]) -> bool {
    let (dir, name) = split(path);
    dir == CONFLICTS.as_bytes() && is_id(name.strip_suffix(DATA_SUFFIX.as_bytes()).unwrap_or(name))
}

/// Printable ASCII stays, except `%`; other bytes become `%XX`.
pub(super) fn escape(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    percent_encode(bytes, ESCAPED).to_string()
}

/// Reverses [`escape`]. A `%` without two digits shows that the text is damaged, and gives `None`.
pub(super) fn unescape(text: &str) -> Option<Vec<u8>> {
    let bytes = Vec::from_iter(percent_decode_str(text));
    // The library leaves such a `%` as it is. Each of the others has made the text two bytes shorter.
    (bytes.len() + 2 * text.matches('%').count() == text.len()).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_those_that_releases_have_stored() {
        let (bytes, text) = (
            b"\0\t\x1f ~a/:%41\x7f\xc3\xff",
            "%00%09%1F ~a/:%2541%7F%C3%FF",
        );
        assert_eq!(escape(bytes), text);
        assert_eq!(unescape(text).unwrap(), bytes);
        for byte in (b' '..=b'~').filter(|byte| *byte != b'%') {
            assert_eq!(escape(&[byte]).as_bytes(), [byte]);
        }
        for damaged in ["%", "a%4", "%zz", "%%41", "%4ä"] {
            assert_eq!(unescape(damaged), None, "{damaged}");
        }
    }
}
