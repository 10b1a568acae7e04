//! The content of the virtual file `.members`.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The nodes that the daemon knows.
#[derive(Debug, Deserialize)]
pub struct Members {
    /// The name of this node.
    pub nodename: String,
    /// All nodes by name; `None` on a standalone node, and in local mode.
    pub nodelist: Option<BTreeMap<String, Member>>,
}

#[derive(Debug, Deserialize)]
pub struct Member {
    pub id: u32,
    online: u8,
}

impl Members {
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.nodelist.iter().flatten().map(|(name, _)| &name[..])
    }

    pub fn is_online(&self, name: &str) -> bool {
        let member = self.nodelist.as_ref().and_then(|nodes| nodes.get(name));
        member.is_some_and(|member| member.online == 1)
    }
}
