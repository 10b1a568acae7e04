//! The member that adds this node, independent of the transport.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::cluster::value::{Link, NodeName};
use crate::cluster::version::Version;
use crate::error::CommandResult;
use crate::host::remote::info::Admitted;

/// A member of the cluster, as seen by the joining node.
pub(crate) trait Peer {
    /// Its name as given by the user.
    fn name(&self) -> String;

    /// Reconnects after this node's keys have changed.
    ///
    /// # Errors
    /// If the member no longer lets this node log in.
    fn reopen(&mut self) -> CommandResult {
        Ok(())
    }

    /// Queries the state of the cluster; changes nothing.
    ///
    /// # Errors
    /// If the member does not respond.
    fn cluster_state(&mut self) -> CommandResult<ClusterState>;

    /// Which of these VMIDs are not free in the cluster, and which guests have them, if known.
    ///
    /// # Errors
    /// If the member does not say.
    fn taken(&mut self, ids: &[u32]) -> CommandResult<BTreeMap<u32, VmidOwner>>;

    /// The cluster's files that decide what a join does to root's SSH keys, by path; nothing if the member does not say.
    fn key_files(&mut self) -> Option<BTreeMap<String, String>>;

    /// The member's words, if it cannot look up revoked SSH keys in its history. `name` is that of this node.
    fn history_fault(&mut self, name: &NodeName) -> Option<String>;

    /// Requests the addition of this node.
    ///
    /// # Errors
    /// If the member refuses, or does not respond; in the latter case, the cluster may have
    /// changed.
    fn admit(&mut self, request: &Request) -> Result<Admitted, NotAdmitted>;

    /// Requests the removal of a node. Succeeds if the node is not in the cluster.
    ///
    /// # Errors
    /// If the member does not remove it.
    fn withdraw(&mut self, name: &NodeName) -> CommandResult;
}

/// Why a VMID is not free in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum VmidOwner {
    /// The guest is known.
    Guest(ClusterGuest),
    /// The guest is unknown; the member's message, which may be empty.
    Unknown(String),
    /// No guest has it, but the option `next-id` forbids it for this reason.
    Rejected(String),
}

/// The guest of the cluster that has a VMID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterGuest {
    /// Its node.
    pub node: String,
    /// Directory of its kind in the node's directory.
    pub folder: String,
    /// Its configuration.
    pub conf: Vec<u8>,
}

/// The state of the cluster. What the member did not report is `None` or empty; it runs its own
/// checks anyway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterState {
    /// Version of the join API.
    pub api_version: u32,
    /// Version of its programs.
    pub version: Option<Version>,
    /// Name of the cluster; `None` if the member is in none.
    pub cluster: Option<String>,
    /// Whether the cluster is quorate.
    pub quorate: Option<bool>,
    /// Configured nodes.
    pub nodes: Vec<ClusterNode>,
    /// Links in use.
    pub links: Vec<u8>,
    /// The names of the nodes that are plain hosts.
    pub plain: Vec<String>,
    /// Whether a QDevice votes.
    pub has_device: bool,
    /// Seconds by which the member's clock is ahead of this node's.
    pub ahead: Option<i64>,
}

/// A node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterNode {
    /// Its name.
    pub name: String,
    /// Node ID.
    pub id: Option<u32>,
    /// Its votes, if it counts already.
    pub votes: Option<u32>,
    /// Addresses or host names by link.
    pub addresses: BTreeMap<u8, String>,
    /// Whether the node is online.
    pub online: Option<bool>,
}

/// The request of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    /// Its name.
    pub name: NodeName,
    /// Addresses by link.
    pub links: BTreeMap<u8, Link>,
    /// Address to use if `links` is empty.
    pub fallback: Option<IpAddr>,
    /// Requested node ID.
    pub id: Option<u32>,
    /// Requested votes.
    pub votes: Option<u32>,
    /// Whether an existing entry of this name may be replaced.
    pub force: bool,
    /// Whether the member is to add this node even if it cannot look up revoked SSH keys. Only the API can say that.
    pub is_history_optional: bool,
}

impl Request {
    /// Parameters of the API call. With `probation`, the entry has no votes until the node is
    /// online. A member that does not support that rejects the request without changing anything.
    #[must_use]
    pub(crate) fn parameters(&self, probation: bool) -> Vec<(String, String)> {
        let mut list = Vec::new();
        let mut add = |name: &str, value: String| list.push((name.to_owned(), value));
        if self.force {
            add("force", "1".to_owned());
        }
        if let Some(id) = self.id {
            add("nodeid", id.to_string());
        }
        if let Some(votes) = self.votes {
            add("votes", votes.to_string());
        }
        for (link, at) in &self.links {
            add(&format!("link{link}"), at.to_string());
        }
        if let Some(address) = self.fallback.filter(|_| self.links.is_empty()) {
            add("new_node_ip", address.to_string());
        }
        add(
            "apiversion",
            crate::cluster::version::API_VERSION.to_string(),
        );
        if probation {
            add("probation", "1".to_owned());
        }
        list
    }
}

/// Why a node was not added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotAdmitted {
    /// The member refused; the cluster is unchanged.
    Refused(String),
    /// No response: this node may be in the cluster's configuration now.
    Unknown(String),
}
