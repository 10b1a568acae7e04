//! `corosync.conf`, the configuration shared by the members of a cluster.
//!
//! | module | owns |
//! |---|---|
//! | `create` | the configuration of a new cluster |
//! | `edit` | edits of an existing configuration |
//! | `moved` | changing the address of a node step by step |
//! | `device` | the external vote |
//! | `check` | validation of configurations and joining nodes |
//!
//! A [`ClusterConf`] keeps the text and gives access to its settings. Edits only touch the lines
//! that they change: comments, order and unknown keys are kept.
//!
//! Invariant: every edited configuration has a higher `config_version` than before, and is valid.

mod check;
mod create;
mod device;
mod edit;
mod moved;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use corosync_client::config::{ConfigError, Document, IpVersion, Section};

pub(crate) use check::{Admission, Fault, Joiner, verify};
pub(crate) use create::{FirstNode, create};
pub(crate) use device::Device;
pub(crate) use edit::EditError;

use crate::cluster::value::LINK_MAX;

/// Default votes of a node.
const VOTES: u32 = 1;

/// A configuration: its text, and access to its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterConf {
    document: Document,
}

/// An entry of the node list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeEntry {
    /// Key `name`, or else the first address, as in Proxmox VE.
    pub name: String,
    /// Key `nodeid`, if it is a valid number.
    pub id: Option<u32>,
    /// Key `quorum_votes`, 1 if absent.
    pub votes: u32,
    /// Addresses or host names by link.
    pub addresses: BTreeMap<u8, String>,
}

impl NodeEntry {
    /// Total votes of these nodes; large values do not overflow.
    pub(crate) fn votes_of<'a>(nodes: impl IntoIterator<Item = &'a Self>) -> u64 {
        nodes.into_iter().map(|node| u64::from(node.votes)).sum()
    }
}

/// Why a configuration is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ConfError {
    /// The text is not well-formed.
    #[error("{0}")]
    Syntax(#[from] ConfigError),
    /// Without a version, it cannot be incremented.
    #[error(
        "invalid corosync config: unable to read config version; set totem.config_version to a number"
    )]
    NoVersion,
}

impl ClusterConf {
    /// Parses a configuration.
    ///
    /// # Errors
    /// The first line that Corosync would reject, or a missing version.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, ConfError> {
        let conf = Self {
            document: Document::parse(text)?,
        };
        conf.written_version().ok_or(ConfError::NoVersion)?;
        Ok(conf)
    }

    /// The text of the configuration.
    #[must_use]
    pub(crate) fn text(&self) -> Vec<u8> {
        self.document.print()
    }

    /// Key `totem.config_version`.
    #[must_use]
    pub(crate) fn version(&self) -> u64 {
        self.written_version().unwrap_or(0)
    }

    fn written_version(&self) -> Option<u64> {
        self.setting("totem", "config_version")?.parse().ok()
    }

    /// Key `totem.cluster_name`.
    #[must_use]
    pub(crate) fn cluster_name(&self) -> Option<&str> {
        self.setting("totem", "cluster_name")
    }

    /// Which IP version host names resolve to.
    #[must_use]
    pub(crate) fn ip_version(&self) -> IpVersion {
        match self.setting("totem", "ip_version") {
            Some("ipv4") => IpVersion::V4,
            Some("ipv6") => IpVersion::V6,
            Some("ipv4-6") => IpVersion::V4Then6,
            _ => IpVersion::V6Then4,
        }
    }

    /// Whether a QDevice votes.
    #[must_use]
    pub(crate) fn has_device(&self) -> bool {
        let quorum = self.document.root().named("quorum");
        quorum
            .flat_map(|section| section.named("device"))
            .next()
            .is_some()
    }

    /// Whether `two_node` is set: one vote is then enough in a cluster of two.
    #[must_use]
    pub(crate) fn is_two_node(&self) -> bool {
        let number = self.setting("quorum", "two_node");
        number.is_some_and(|text| text.parse::<u8>().is_ok_and(|number| number != 0))
    }

    /// The entries of the node list, in the order of the file.
    #[must_use]
    pub(crate) fn nodes(&self) -> Vec<NodeEntry> {
        self.node_sections().map(entry).collect()
    }

    /// The entry of a node.
    #[must_use]
    pub(crate) fn node(&self, name: &str) -> Option<NodeEntry> {
        self.nodes().into_iter().find(|node| node.name == name)
    }

    /// Links that have an `interface` section, with their priority; 0 if absent.
    #[must_use]
    pub(crate) fn interfaces(&self) -> BTreeMap<u8, u8> {
        let totem = self.document.root().named("totem");
        let sections = totem.flat_map(|totem| totem.named("interface"));
        sections
            .filter_map(|section| {
                let priority = section.value("knet_link_priority");
                let priority = priority.and_then(|text| text.parse().ok());
                Some((interface_number(section)?, priority.unwrap_or(0)))
            })
            .collect()
    }

    /// Links that are used by any node.
    #[must_use]
    pub(crate) fn links(&self) -> Vec<u8> {
        let nodes = self.nodes();
        let used = |link: &u8| nodes.iter().any(|node| node.addresses.contains_key(link));
        (0..=LINK_MAX).filter(used).collect()
    }

    /// Priority of a link in use; 0 if absent.
    #[must_use]
    pub(crate) fn priority(&self, link: u8) -> Option<u8> {
        let is_used = self.links().contains(&link);
        is_used.then(|| self.interfaces().get(&link).copied().unwrap_or(0))
    }

    /// Value of a setting. If it is repeated, the last one counts, as in Corosync.
    #[must_use]
    pub(crate) fn setting(&self, section: &str, key: &str) -> Option<&str> {
        let sections = self.document.root().sections().rev();
        sections
            .filter(|found| found.name() == section)
            .find_map(|found| found.value(key))
    }

    fn node_sections(&self) -> impl Iterator<Item = &Section> {
        let lists = self.document.root().named("nodelist");
        lists.flat_map(|list| list.named("node"))
    }
}

/// The key for the address on a link.
fn ring_key(link: u8) -> String {
    format!("ring{link}_addr")
}

fn entry(section: &Section) -> NodeEntry {
    let addresses: BTreeMap<u8, String> = (0..=LINK_MAX)
        .filter_map(|link| Some((link, section.value(&ring_key(link))?.to_owned())))
        .collect();
    let number = |key| section.value(key).and_then(|text| text.parse().ok());
    let name = section.value("name").map(str::to_owned);
    NodeEntry {
        name: name.unwrap_or_else(|| addresses.get(&0).cloned().unwrap_or_default()),
        id: number("nodeid"),
        votes: number("quorum_votes").unwrap_or(VOTES),
        addresses,
    }
}

/// Link number of an `interface` section.
fn interface_number(section: &Section) -> Option<u8> {
    section.value("linknumber").unwrap_or("0").parse().ok()
}
