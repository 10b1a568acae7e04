//! Before a deploy, the command asks the nodes what their copies have at that moment. These are its question, and their
//! answers.

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Survey {
    /// Tells the answers from those to an earlier question.
    pub(crate) id: u64,
    /// The text of the new rules.
    pub(crate) rules: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) id: u64,
    pub(crate) finding: Finding,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Finding {
    Known(Inventory),
    /// The copy may have any edits, for this reason.
    Unknown(String),
}

/// How a copy differs from the files that its last turn has left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub(crate) edits: Vec<Edit>,
    /// The paths that belong to the host, without those in an excluded directory.
    pub(crate) excluded: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Edit {
    pub(crate) path: String,
    pub(crate) how: How,
    /// The mark of its content, if that is new.
    pub(crate) content: Option<String>,
    /// Its mode, owner and group, if those are new.
    pub(crate) access: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum How {
    /// It was added or changed.
    Written,
    Deleted,
    /// It is a directory that the good files lack, and has excluded ones in it.
    Holder,
}
