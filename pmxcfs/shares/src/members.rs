//! Which nodes belong to the cluster, and which of them are connected.

use anyhow::Result;
use pmxcfs_client::{members, mount::Mount};
use pmxcfs_core::merge::paths::CONF;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Connected,
    Away,
    /// It no longer belongs to the cluster.
    Removed,
}

/// What rollouts need of `.members`.
#[derive(Debug)]
pub(super) struct Members {
    listed: members::Members,
    /// Whether a node that is not listed has been removed. A daemon in local mode lists none.
    is_complete: bool,
}

impl Members {
    pub(super) fn read(mount: &Mount<'_>) -> Result<Self> {
        let listed = mount.members()?;
        let is_complete = listed.names().next().is_some() || !mount.at(CONF).exists();
        Ok(Self {
            listed,
            is_complete,
        })
    }

    pub(super) fn names(&self) -> Vec<&str> {
        let mut names = Vec::from_iter(self.listed.names());
        if names.is_empty() {
            names.push(&self.listed.nodename);
        }
        names
    }

    pub(super) fn presence(&self, node: &str) -> Presence {
        if node == self.listed.nodename || self.listed.is_online(node) {
            Presence::Connected
        } else if self.is_complete && self.listed.names().all(|name| name != node) {
            Presence::Removed
        } else {
            Presence::Away
        }
    }
}
