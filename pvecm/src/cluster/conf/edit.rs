//! Edits of an existing configuration.
//!
//! Each edit increments the version by one, however much it changes.

use std::collections::BTreeMap;

use corosync_client::config::Section;

use super::{ClusterConf, entry, interface_number, ring_key};
use crate::cluster::value::{LINK_MAX, Link, NodeName};

/// Why an edit is not possible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EditError {
    /// No such node.
    #[error("Node/IP: {0} is not a known host of the cluster.")]
    UnknownNode(String),
    /// The address of a node on the link is missing.
    #[error("link {link} needs an address of node '{node}'")]
    MissingAddress {
        /// The link.
        link: u8,
        /// The node without an address.
        node: String,
    },
    /// The link exists already.
    #[error("link {0} exists already; change its addresses one by one")]
    LinkExists(u8),
    /// Node names must be unique.
    #[error("the cluster has a node '{0}' already")]
    NameTaken(String),
    /// All link numbers are in use.
    #[error("all links that there can be are in use: remove one with 'pvecm link remove' first")]
    NoSpareLink,
    /// No such link.
    #[error("link {0} is not in the configuration")]
    UnknownLink(u8),
    /// Without the last link, the nodes could not communicate.
    #[error("cannot remove link {0}: it is the only one")]
    LastLink(u8),
}

impl ClusterConf {
    /// Adds a node, or replaces the entry of that name.
    pub(crate) fn put_node(
        &mut self,
        name: &NodeName,
        id: u32,
        votes: u32,
        links: &BTreeMap<u8, String>,
    ) {
        let fill = |node: &mut Section| {
            node.set("name", name.as_str());
            node.set("nodeid", &id.to_string());
            if votes != 0 {
                node.set("quorum_votes", &votes.to_string());
            }
            for (link, address) in links {
                node.set(&ring_key(*link), address);
            }
        };
        if self.node(name.as_str()).is_some() {
            self.edit_node(name.as_str(), |node| {
                for link in 0..=LINK_MAX {
                    node.unset(&ring_key(link));
                }
                node.unset("quorum_votes");
                fill(node);
            });
        } else {
            let root = self.document.root_mut();
            // If there are several lists, people look at the last one.
            match root.named_mut("nodelist").last() {
                Some(list) => list.add_section("node", fill),
                None => root.add_section("nodelist", |list| list.add_section("node", fill)),
            }
        }
        self.fit_device();
        self.raise_version();
    }

    /// Removes all votes of a node, in a configuration that was not written yet: the version stays
    /// the same.
    pub(crate) fn set_probation(&mut self, node: &str) {
        self.edit_node(node, |section| section.set("quorum_votes", "0"));
        self.fit_device();
    }

    /// Sets or removes `two_node`, with which one vote is enough in a cluster of two. For a
    /// configuration that was not written yet: the version stays the same. Unless configured
    /// otherwise, the nodes wait for each other after a start.
    pub(crate) fn set_two_node(&mut self, is_enough: bool) {
        let root = self.document.root_mut();
        for quorum in root.named_mut("quorum") {
            quorum.unset("two_node");
        }
        if is_enough {
            match root.named_mut("quorum").last() {
                Some(quorum) => quorum.set("two_node", "1"),
                None => root.add_section("quorum", |quorum| quorum.set("two_node", "1")),
            }
        }
    }

    /// Sets the votes of a node; with 0, the key is omitted, as for a node that is added without
    /// votes.
    ///
    /// # Errors
    /// If there is no such node; nothing was changed then.
    pub(crate) fn set_votes(&mut self, node: &str, votes: u32) -> Result<(), EditError> {
        if self.node(node).is_none() {
            return Err(EditError::UnknownNode(node.to_owned()));
        }
        self.edit_node(node, |section| {
            if votes == 0 {
                section.unset("quorum_votes");
            } else {
                section.set("quorum_votes", &votes.to_string());
            }
        });
        self.fit_device();
        self.raise_version();
        Ok(())
    }

    /// Removes a node.
    ///
    /// # Errors
    /// If there is no such node; nothing was changed then.
    pub(crate) fn remove_node(&mut self, name: &str) -> Result<(), EditError> {
        let lists = self.document.root_mut().named_mut("nodelist");
        let is_it = |part: &Section| part.name() == "node" && entry(part).name == name;
        let removed: usize = lists.map(|list| list.remove_sections(is_it)).sum();
        if removed == 0 {
            return Err(EditError::UnknownNode(name.to_owned()));
        }
        self.fit_device();
        self.raise_version();
        Ok(())
    }

    /// Adds a link with the address of each node on it.
    ///
    /// # Errors
    /// If the link exists, or an address is missing; nothing was changed then.
    pub(crate) fn add_link(
        &mut self,
        link: u8,
        addresses: &BTreeMap<String, String>,
        priority: u8,
    ) -> Result<(), EditError> {
        if self.links().contains(&link) {
            return Err(EditError::LinkExists(link));
        }
        let nodes = self.nodes();
        if let Some(node) = nodes
            .iter()
            .find(|node| !addresses.contains_key(&node.name))
        {
            let node = node.name.clone();
            return Err(EditError::MissingAddress { link, node });
        }
        let known = |name: &&String| !nodes.iter().any(|node| node.name == **name);
        if let Some(unknown) = addresses.keys().find(known) {
            return Err(EditError::UnknownNode(unknown.clone()));
        }
        for (name, address) in addresses {
            self.edit_node(name, |node| node.set(&ring_key(link), address));
        }
        if priority != 0 || !self.interfaces().is_empty() {
            self.edit_interface(link, |section| set_priority(section, priority));
        }
        self.raise_version();
        Ok(())
    }

    /// Removes a link.
    ///
    /// # Errors
    /// If there is no such link, or it is the last one; nothing was changed then.
    pub(crate) fn remove_link(&mut self, link: u8) -> Result<(), EditError> {
        match self.links().as_slice() {
            links if !links.contains(&link) => return Err(EditError::UnknownLink(link)),
            [_] => return Err(EditError::LastLink(link)),
            _ => {}
        }
        for node in self.nodes() {
            self.edit_node(&node.name, |section| {
                section.unset(&ring_key(link));
            });
        }
        for totem in self.document.root_mut().named_mut("totem") {
            totem.remove_sections(|section| {
                section.name() == "interface" && interface_number(section) == Some(link)
            });
        }
        self.raise_version();
        Ok(())
    }

    /// Changes the address of a node on an existing link.
    ///
    /// # Errors
    /// If there is no such node or link; nothing was changed then.
    pub(crate) fn set_address(
        &mut self,
        node: &str,
        link: u8,
        address: &str,
    ) -> Result<(), EditError> {
        let found = self.node(node);
        let found = found.ok_or_else(|| EditError::UnknownNode(node.to_owned()))?;
        if !found.addresses.contains_key(&link) {
            return Err(EditError::UnknownLink(link));
        }
        self.edit_node(node, |section| section.set(&ring_key(link), address));
        self.raise_version();
        Ok(())
    }

    /// Renames a node; its node ID, votes and addresses stay the same.
    ///
    /// # Errors
    /// If there is no such node, or the new name is taken; nothing was changed then.
    pub(crate) fn rename_node(&mut self, old: &str, new: &NodeName) -> Result<(), EditError> {
        if self.node(old).is_none() {
            return Err(EditError::UnknownNode(old.to_owned()));
        }
        if self.node(new.as_str()).is_some() {
            return Err(EditError::NameTaken(new.to_string()));
        }
        self.edit_node(old, |section| section.set("name", new.as_str()));
        self.raise_version();
        Ok(())
    }

    /// Sets the priority of a link; the link with the highest one carries the traffic.
    ///
    /// # Errors
    /// If there is no such link; nothing was changed then.
    pub(crate) fn set_priority(&mut self, link: u8, priority: u8) -> Result<(), EditError> {
        if !self.links().contains(&link) {
            return Err(EditError::UnknownLink(link));
        }
        self.edit_interface(link, |section| set_priority(section, priority));
        self.raise_version();
        Ok(())
    }

    /// Sets or removes a key of the section `totem`.
    pub(crate) fn set_totem(&mut self, key: &str, value: Option<&str>) {
        let root = self.document.root_mut();
        let mut sections: Vec<_> = root.named_mut("totem").collect();
        match (value, sections.last_mut()) {
            (Some(value), Some(last)) => last.set(key, value),
            _ => {
                for section in sections {
                    section.unset(key);
                }
            }
        }
        self.raise_version();
    }

    /// Raises the version above that of another configuration, which this one replaces.
    pub(crate) fn raise_above(&mut self, other: &Self) {
        let next = self.version().max(other.version()).saturating_add(1);
        self.set_version(next);
    }

    /// Addresses of a joining node, in the form used by its entry.
    #[must_use]
    pub(crate) fn addresses(links: &BTreeMap<u8, Link>) -> BTreeMap<u8, String> {
        let address = |(link, at): (&u8, &Link)| (*link, at.address.clone());
        links.iter().map(address).collect()
    }

    fn edit_node(&mut self, name: &str, edit: impl Fn(&mut Section)) {
        let lists = self.document.root_mut().named_mut("nodelist");
        let nodes = lists.flat_map(|list| list.named_mut("node"));
        nodes.filter(|node| entry(node).name == name).for_each(edit);
    }

    /// Edits the section of a link, and creates it if necessary. If one link has a section, all of
    /// them must.
    fn edit_interface(&mut self, link: u8, edit: impl Fn(&mut Section)) {
        if self.interfaces().is_empty() {
            for other in self.links().into_iter().filter(|other| *other != link) {
                self.make_interface(other, |_| {});
            }
        }
        let root = self.document.root_mut();
        let sections = root
            .named_mut("totem")
            .flat_map(|totem| totem.named_mut("interface"));
        let mut found = false;
        for section in sections.filter(|section| interface_number(section) == Some(link)) {
            found = true;
            edit(section);
        }
        if !found {
            self.make_interface(link, edit);
        }
    }

    fn make_interface(&mut self, link: u8, edit: impl Fn(&mut Section)) {
        let root = self.document.root_mut();
        let make = |totem: &mut Section| {
            totem.add_section("interface", |section| {
                section.set("linknumber", &link.to_string());
                edit(section);
            });
        };
        match root.named_mut("totem").last() {
            Some(totem) => make(totem),
            None => root.add_section("totem", make),
        }
    }

    pub(super) fn raise_version(&mut self) {
        self.set_version(self.version().saturating_add(1));
    }

    pub(crate) fn set_version(&mut self, version: u64) {
        let next = version.to_string();
        let root = self.document.root_mut();
        // If the key is repeated, the last one counts.
        match root
            .named_mut("totem")
            .filter(|totem| totem.value("config_version").is_some())
            .last()
        {
            Some(totem) => totem.set("config_version", &next),
            None => root.add_section("totem", |totem| totem.set("config_version", &next)),
        }
    }
}

fn set_priority(section: &mut Section, priority: u8) {
    if priority == 0 {
        section.unset("knet_link_priority");
    } else {
        section.set("knet_link_priority", &priority.to_string());
    }
}
