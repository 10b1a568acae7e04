//! Which nodes belong to the cluster, and which of them are connected.

use std::{collections::BTreeMap, net::IpAddr};

use anyhow::Result;
use pmxcfs_client::mount::Mount;
use pmxcfs_core::merge::paths::CONF;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Connected,
    Away,
    /// It no longer belongs to the cluster.
    Removed,
}

/// What rollouts need of `.members`.
#[derive(Debug)]
pub(crate) struct Members {
    /// Whether each node is connected. This one always is.
    pub(crate) nodes: BTreeMap<String, bool>,
    /// The address of each node that has announced one.
    pub(crate) addresses: BTreeMap<String, IpAddr>,
    /// Whether a node that is not listed has been removed. A daemon in local mode lists only itself.
    pub(crate) is_complete: bool,
}

impl Members {
    pub(crate) fn read(mount: &Mount<'_>) -> Result<Self> {
        let listed = mount.members()?;
        let nodes = listed
            .names()
            .map(|name| (name.to_owned(), listed.is_online(name)));
        let mut nodes = BTreeMap::from_iter(nodes);
        let is_complete = !nodes.is_empty() || !mount.at(CONF).exists();
        nodes.insert(listed.nodename.clone(), true);
        let address = |name: &str| Some((name.to_owned(), listed.address(name)?));
        let addresses = listed.names().filter_map(address);
        Ok(Self {
            nodes,
            addresses: addresses.collect(),
            is_complete,
        })
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.nodes.keys().map(String::as_str)
    }

    /// Whether all nodes are connected that were so in `before`.
    pub(crate) fn has_all_of(&self, before: &Self) -> bool {
        let mut were_connected = before
            .nodes
            .iter()
            .filter(|(_, is_connected)| **is_connected);
        were_connected.all(|(node, _)| self.presence(node) != Presence::Away)
    }

    pub(crate) fn presence(&self, node: &str) -> Presence {
        match self.nodes.get(node) {
            Some(true) => Presence::Connected,
            None if self.is_complete => Presence::Removed,
            _ => Presence::Away,
        }
    }
}
