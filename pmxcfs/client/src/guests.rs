//! The content of the virtual file `.vmlist`.

use std::collections::BTreeMap;

use pmxcfs_core::memdb::GuestKind;
use serde::Deserialize;

/// A guest in `.vmlist`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Guest {
    /// The node that has its configuration.
    pub node: String,
    /// `qemu`, `lxc` or `openvz`.
    #[serde(rename = "type")]
    pub kind: String,
}

impl Guest {
    /// Directory for guests of this kind in the node's directory.
    #[must_use]
    pub fn folder(&self) -> &'static str {
        let mut kinds = GuestKind::ALL.into_iter();
        let kind = kinds.find(|kind| kind.label() == self.kind);
        kind.unwrap_or(GuestKind::Lxc).folder()
    }

    /// The path of its configuration in the tree.
    #[must_use]
    pub fn path(&self, id: u32) -> String {
        format!("nodes/{}/{}/{id}.conf", self.node, self.folder())
    }
}

/// Parses the text of a `.vmlist`; returns all guests by VMID.
///
/// # Errors
/// If the text is malformed.
pub fn parse(text: &[u8]) -> Result<BTreeMap<u32, Guest>, serde_json::Error> {
    #[derive(Deserialize)]
    struct List {
        #[serde(default)]
        ids: BTreeMap<u32, Guest>,
    }
    serde_json::from_slice(text).map(|list: List| list.ids)
}
