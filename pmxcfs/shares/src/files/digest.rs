//! What records and reports call the files of a share.

use serde::{Deserialize, Serialize};

/// Tells the digest of a revision from that of a directory.
const REVISION: &str = "revision:";

/// Nodes of all releases compare these, so their text is fixed. The default is that of no files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Digest(String);

impl Digest {
    /// From what [`Self::as_str`] has returned.
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub(crate) fn of_revision(hash: &str) -> Self {
        Self(format!("{REVISION}{hash}"))
    }

    pub(crate) fn is_revision(&self) -> bool {
        self.0.starts_with(REVISION)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}
