//! Why a change is a conflict. The texts are stored with it, and other releases read them.

use std::fmt;

use crate::memdb::printable;

const RUNNING: &str = "the guest was running on ";

/// The reasons on which a decision depends, and all others as their text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Changed,
    Deleted,
    /// This node has seen the cluster's version of the file, and then left it.
    Undone,
    /// It moves or deletes a guest that ran on another node.
    Running(String),
    /// It moves a guest that HA manages, and HA's state comes from the other side.
    Managed,
    Other(String),
}

impl Reason {
    /// For a conflict with the same guest at another path.
    pub(super) fn vmid_taken(place: &[u8]) -> Self {
        format!("the cluster has this VMID at '{}'", printable(place)).into()
    }

    /// For a move or deletion of a guest.
    pub(super) fn was_running(node: &str) -> Self {
        Self::Running(format!("{RUNNING}{node}"))
    }

    /// For a move or deletion of a guest whose node does not say which guests run.
    pub(super) fn may_be_running(node: &str) -> Self {
        format!("the guest may be running on {node}, which has an older pmxcfs").into()
    }

    fn text(&self) -> &str {
        match self {
            Self::Changed => "the cluster changed it too",
            Self::Deleted => "the cluster deleted it",
            Self::Undone => "the node may have undone this change, which another one has brought",
            Self::Managed => {
                "HA manages the guest, and the state of HA was taken from the other side"
            }
            Self::Running(text) | Self::Other(text) => text,
        }
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        let mut named = [Self::Changed, Self::Deleted, Self::Undone, Self::Managed].into_iter();
        let found = named.find(|it| it.text() == text);
        found.unwrap_or_else(|| {
            if text.starts_with(RUNNING) {
                Self::Running(text)
            } else {
                Self::Other(text)
            }
        })
    }
}

impl From<&str> for Reason {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}
