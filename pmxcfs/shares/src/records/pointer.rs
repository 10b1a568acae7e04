//! The file `/etc/pve/NAME` of a deployed share. It names a revision, and says where that has come from.

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::files::{Digest, SIZE_MAX};

pub(crate) const FORMAT: u32 = 1;
/// That of a revision with a file of rules. A release that does not know them keeps its copy as it is.
pub(crate) const FORMAT_WITH_RULES: u32 = 2;
/// So many digits of a hash are shown to people.
const SHOWN: usize = 12;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pointer {
    pub(crate) format: u32,
    /// The SHA-256 hash of the archive.
    pub(crate) revision: String,
    /// That of the archive, in bytes.
    pub(crate) size: usize,
    /// The commit that was checked out, if git tracks the directory.
    pub(crate) commit: Option<String>,
    /// Whether the directory differed from that commit.
    pub(crate) is_modified: bool,
    pub(crate) user: String,
    pub(crate) node: String,
    /// In UTC, as in RFC 3339.
    pub(crate) time: String,
    /// The directory on that node from which the files have come.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) directory: Option<Box<str>>,
    /// For an undo, the number of the deploy whose files these are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restores: Option<u64>,
}

impl Pointer {
    pub(crate) fn parse(text: &[u8]) -> Result<Self> {
        let stored: serde_json::Value = serde_json::from_slice(text).unwrap_or_default();
        let format = stored["format"].as_u64().context("it names no revision")?;
        ensure!(
            [FORMAT, FORMAT_WITH_RULES].map(u64::from).contains(&format),
            "a later release has written it"
        );
        let pointer: Self = serde_json::from_value(stored)?;
        // One becomes a path, and the other an argument.
        let is_hash = |text: &String| {
            text.len() >= SHOWN && text.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        ensure!(
            is_hash(&pointer.revision)
                && pointer.commit.iter().all(is_hash)
                && pointer.size <= SIZE_MAX,
            "it is damaged"
        );
        Ok(pointer)
    }

    pub(crate) fn text(&self) -> Result<Vec<u8>> {
        Ok((serde_json::to_string_pretty(self)? + "\n").into())
    }

    /// What records and reports call these files.
    pub(crate) fn digest(&self) -> Digest {
        Digest::of_revision(&self.revision)
    }

    /// Whether both have the same files, from the same commit.
    pub(crate) fn has_same_files(&self, other: &Self) -> bool {
        (&self.revision, &self.commit, self.is_modified)
            == (&other.revision, &other.commit, other.is_modified)
    }

    /// Whether both are known to have come from one directory.
    pub(crate) fn has_same_origin(&self, other: &Self) -> bool {
        self.directory.is_some() && (&self.node, &self.directory) == (&other.node, &other.directory)
    }

    /// Who has deployed what, for people.
    pub(crate) fn describe(&self) -> String {
        let Self {
            user, node, time, ..
        } = self;
        let commit = match (&self.commit, self.is_modified) {
            (Some(commit), false) => format!(" (commit {})", short(commit)),
            (Some(commit), true) => format!(" (commit {}, modified)", short(commit)),
            (None, _) => String::new(),
        };
        format!(
            "revision {}{commit}, deployed by {user} on {node} at {time}",
            short(&self.revision)
        )
    }
}

pub(crate) fn short(hash: &str) -> &str {
    hash.get(..SHOWN).unwrap_or(hash)
}
