//! Which nodes belong to the cluster, and which of them are connected.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::Deserialize;

use super::plan::Presence;
use crate::{merge::paths::CONF, tools::mount::Mount};

/// What rollouts need of `.members`.
#[derive(Debug, Deserialize)]
pub(super) struct Members {
    nodename: String,
    #[serde(default)]
    nodelist: BTreeMap<String, Member>,
    /// Whether a node that is not listed has been removed. A daemon in local mode lists none.
    #[serde(skip)]
    is_complete: bool,
}

#[derive(Debug, Deserialize)]
struct Member {
    online: u8,
}

impl Members {
    pub(super) fn read(mount: &Mount<'_>) -> Result<Self> {
        let mut members: Self = serde_json::from_slice(mount.read(b".members")?.data())?;
        members.is_complete = !members.nodelist.is_empty() || !mount.at(CONF).exists();
        Ok(members)
    }

    pub(super) fn names(&self) -> Vec<&str> {
        if self.nodelist.is_empty() {
            return vec![&self.nodename];
        }
        self.nodelist.keys().map(String::as_str).collect()
    }

    pub(super) fn presence(&self, node: &str) -> Presence {
        match self.nodelist.get(node) {
            _ if node == self.nodename => Presence::Connected,
            Some(member) if member.online == 1 => Presence::Connected,
            None if self.is_complete => Presence::Removed,
            _ => Presence::Away,
        }
    }
}
