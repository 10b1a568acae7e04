//! Validation of a configuration and of joining nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{ClusterConf, NodeEntry, ring_key};
use crate::cluster::value::{NodeName, ip};

/// Highest node ID that knet supports.
const KNET_ID_MAX: u32 = 65535;

/// The faults of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fault {
    /// Errors: the configuration must not be changed further.
    pub errors: Vec<String>,
    /// Warnings about problems that do not prevent its use.
    pub warnings: Vec<String>,
}

/// A node that asks to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Joiner {
    /// Its name.
    pub name: NodeName,
    /// Requested node ID; none for the lowest free one.
    pub id: Option<u32>,
    /// Requested votes; 1 by default.
    pub votes: Option<u32>,
    /// Addresses by link.
    pub links: BTreeMap<u8, String>,
    /// The address to use if `links` is empty.
    pub fallback: Option<IpAddr>,
    /// Version of the join API that it uses.
    pub api_version: u32,
    /// Whether an existing entry of this name may be replaced.
    pub force: bool,
}

/// The entry of an admitted node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Admission {
    /// Node ID.
    pub id: u32,
    /// Votes; with 0, the key is omitted.
    pub votes: u32,
    /// Addresses by link.
    pub links: BTreeMap<u8, String>,
    /// Whether it replaces an existing entry.
    pub replaces: bool,
}

/// Why a node is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JoinRefused {
    /// An address is used by another node.
    #[error("corosync: address '{address}' already used on link {} by node \
             '{node}'", ring_key(*link))]
    AddressTaken {
        /// The address.
        address: String,
        /// The link that uses it.
        link: u8,
        /// The node that uses it.
        node: String,
    },
    /// An address for a link of the cluster is missing.
    #[error("corosync: link {0} exists in cluster config but wasn't specified for new node")]
    LinkMissing(u8),
    /// The cluster does not have that link.
    #[error("corosync: link {0} specified for new node doesn't exist in cluster config")]
    LinkUnknown(u8),
    /// No address was given.
    #[error("no links and no fallback ip (new_node_ip) given, cannot join cluster")]
    NoLinks,
    /// A single address is not enough for several links.
    #[error(
        "no links given but multiple links found on other nodes, fallback only supported on single-link clusters"
    )]
    FallbackNotEnough,
    /// The name is taken by a member.
    #[error("can't add existing node '{0}'")]
    NameTaken(NodeName),
    /// The node ID is taken.
    #[error("node id {id} belongs to node '{node}'; choose another one, or none")]
    IdTaken {
        /// The node ID.
        id: u32,
        /// The node that has it.
        node: String,
    },
    /// The node ID does not fit into knet's headers.
    #[error(
        "node id {0} is too large for the transport of this cluster, knet: choose one up to {KNET_ID_MAX}, or none"
    )]
    IdTooLarge(u32),
    /// IPv4 and IPv6 cannot be mixed on a link.
    #[error(
        "cannot use address '{address}' on link {link}, where node '{node}' has '{other}': both \
         must be IPv4 or both IPv6"
    )]
    OtherFamily {
        /// The address.
        address: String,
        /// The link.
        link: u8,
        /// Another node on the link.
        node: String,
        /// The address of that node.
        other: String,
    },
    /// Two links use the same address.
    #[error("address '{0}' is given for two links of the new node: give each link its own address")]
    AddressTwice(String),
}

/// Checks for settings that would break the communication between the nodes. `resolve_all` returns the
/// addresses of host names; an IP address resolves to itself.
pub(crate) fn verify(
    conf: &ClusterConf,
    resolve_all: impl FnOnce(&[&str]) -> BTreeMap<String, Vec<IpAddr>>,
) -> Fault {
    let mut fault = Fault::default();
    let nodes = conf.nodes();
    if nodes.is_empty() {
        fault.errors.push("no nodes found".to_owned());
    }
    if conf.document.root().named("totem").next().is_none() {
        fault.errors.push("no totem found".to_owned());
        return fault;
    }
    fault.errors.extend(uneven_links(conf, &nodes));
    let is_encrypted = conf.setting("totem", "secauth") == Some("on")
        || conf
            .setting("totem", "crypto_cipher")
            .is_some_and(|cipher| cipher != "none");
    if !is_encrypted {
        let text = "warning: authentication/encryption is not explicitly enabled (secauth / crypto_cipher / crypto_hash)";
        fault.warnings.push(text.to_owned());
    }
    let addresses = || nodes.iter().flat_map(|node| &node.addresses);
    let names: Vec<&str> = addresses().map(|(_, address)| address.as_str()).collect();
    let known = resolve_all(&names);
    let doubtful = addresses().filter_map(|(link, address)| {
        let known = known.get(address).map_or(&[][..], Vec::as_slice);
        doubtful(conf, *link, address, known)
    });
    fault.warnings.extend(doubtful);
    fault
}

fn uneven_links(conf: &ClusterConf, nodes: &[NodeEntry]) -> Vec<String> {
    // A link needs no section of its own.
    let wanted: BTreeSet<u8> = conf.interfaces().into_keys().chain(conf.links()).collect();
    let mut errors = Vec::new();
    for node in nodes {
        let name = &node.name;
        for link in wanted
            .iter()
            .filter(|link| !node.addresses.contains_key(link))
        {
            errors.push(format!("node '{name}' is missing address for link {link}"));
        }
    }
    errors
}

fn doubtful(conf: &ClusterConf, link: u8, address: &str, known: &[IpAddr]) -> Option<String> {
    let key = ring_key(link);
    match conf.ip_version().choose(known) {
        None => Some(format!(
            "{key}: unable to resolve '{address}' to an IP address according to corosync's resolve strategy - cluster could fail on restart!"
        )),
        Some(found) if found.is_loopback() => Some(format!(
            "{key}: '{address}' resolves to '{found}', which leads every node to itself: correct its line in \
             /etc/hosts, or write the IP address that the others reach"
        )),
        Some(found) if ip(address).is_none() => Some(format!(
            "{key}: '{address}' resolves to '{found}'; consider replacing it with the currently resolved IP address for stability"
        )),
        Some(_) => None,
    }
}

impl ClusterConf {
    /// Whether a node may join, and with which entry.
    ///
    /// # Errors
    /// The first rule that is violated.
    pub(crate) fn admit(&self, joiner: &Joiner) -> Result<Admission, JoinRefused> {
        let nodes = self.nodes();
        let others = || {
            nodes
                .iter()
                .filter(|node| node.name != joiner.name.as_str())
        };
        for address in joiner.links.values() {
            let used = others().find_map(|node| {
                let mut at = node.addresses.iter();
                at.find(|(_, used)| is_same(used, address))
                    .map(|(link, _)| (*link, node))
            });
            if let Some((link, node)) = used {
                let (address, node) = (address.clone(), node.name.clone());
                return Err(JoinRefused::AddressTaken {
                    address,
                    link,
                    node,
                });
            }
        }
        different(&joiner.links)?;
        let links = self.links_of(joiner, others().next().is_some())?;
        others().try_for_each(|node| same_families(&links, node))?;
        let votes = joiner.votes.unwrap_or(super::VOTES);
        let known = self.node(joiner.name.as_str());
        if let Some(known) = known {
            let same = joiner.id.is_none_or(|id| known.id == Some(id))
                // Without votes, it has never been online since it was added.
                && joiner
                    .votes
                    .is_none_or(|votes| known.votes == votes || known.votes == 0);
            return match known.id {
                Some(id) if joiner.force && same => Ok(Admission {
                    id,
                    votes: joiner.votes.unwrap_or(known.votes),
                    links,
                    replaces: true,
                }),
                _ => Err(JoinRefused::NameTaken(joiner.name.clone())),
            };
        }
        let is_knet = self.setting("totem", "transport").unwrap_or("knet") == "knet";
        if let Some(id) = joiner.id.filter(|id| is_knet && *id > KNET_ID_MAX) {
            return Err(JoinRefused::IdTooLarge(id));
        }
        let owner = |id: u32| others().find(|node| node.id == Some(id));
        let id = match joiner.id {
            Some(id) => match owner(id) {
                Some(node) => {
                    let node = node.name.clone();
                    return Err(JoinRefused::IdTaken { id, node });
                }
                None => id,
            },
            None => (1..).find(|id| owner(*id).is_none()).unwrap_or(u32::MAX),
        };
        Ok(Admission {
            id,
            votes,
            links,
            replaces: false,
        })
    }

    /// Links of a joining node; they must match those of the cluster.
    fn links_of(
        &self,
        joiner: &Joiner,
        has_others: bool,
    ) -> Result<BTreeMap<u8, String>, JoinRefused> {
        let mut given = joiner.links.clone();
        let mut fallback = joiner.fallback.map(|address| address.to_string());
        // Version 0 of the join API had no fallback; a single link serves as one.
        if joiner.api_version == 0 && fallback.is_none() && given.len() == 1 {
            fallback = given.pop_first().map(|(_, address)| address);
        }
        let wanted = self.links();
        if given.is_empty() {
            let address = fallback.ok_or(JoinRefused::NoLinks)?;
            return match wanted.as_slice() {
                [link] => Ok([(*link, address)].into()),
                _ => Err(JoinRefused::FallbackNotEnough),
            };
        }
        if has_others {
            let mut missing = wanted.iter().filter(|link| !given.contains_key(link));
            if let Some(link) = missing.next() {
                return Err(JoinRefused::LinkMissing(*link));
            }
            let mut unknown = given.keys().filter(|link| !wanted.contains(link));
            if let Some(link) = unknown.next() {
                return Err(JoinRefused::LinkUnknown(*link));
            }
        }
        Ok(given)
    }
}

/// Rejects links with the same address.
fn different(links: &BTreeMap<u8, String>) -> Result<(), JoinRefused> {
    let mut given = links.values();
    while let Some(address) = given.next() {
        if given.clone().any(|other| is_same(other, address)) {
            return Err(JoinRefused::AddressTwice(address.clone()));
        }
    }
    Ok(())
}

/// Rejects links that would mix IPv4 and IPv6 with this node. Host names are not resolved.
fn same_families(links: &BTreeMap<u8, String>, node: &NodeEntry) -> Result<(), JoinRefused> {
    for (link, address) in links {
        let other = node.addresses.get(link).map_or("", String::as_str);
        if let (Some(one), Some(two)) = (ip(address), ip(other))
            && one.is_ipv4() != two.is_ipv4()
        {
            return Err(JoinRefused::OtherFamily {
                address: address.clone(),
                link: *link,
                node: node.name.clone(),
                other: other.to_owned(),
            });
        }
    }
    Ok(())
}

/// Whether two addresses are equal, regardless of notation.
fn is_same(one: &str, other: &str) -> bool {
    match (ip(one), ip(other)) {
        (Some(one), Some(other)) => one == other,
        _ => one.eq_ignore_ascii_case(other),
    }
}
