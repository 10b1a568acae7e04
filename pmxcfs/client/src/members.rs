//! The content of the virtual file `.members`.

use std::{collections::BTreeMap, net::IpAddr};

use serde::{Deserialize, Deserializer};

/// Content of `.members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Members {
    /// Name of this node.
    #[serde(default)]
    pub nodename: String,
    /// Incremented by each change.
    #[serde(default)]
    pub version: u64,
    /// The cluster, if this node is in one.
    pub cluster: Option<Cluster>,
    /// Configured nodes by name; none on a standalone node, and in local mode.
    #[serde(default)]
    pub nodelist: BTreeMap<String, ListedNode>,
}

impl Members {
    /// Whether the daemon is a member of a cluster, and not standalone or in local mode.
    #[must_use]
    pub fn is_clustered(&self) -> bool {
        self.cluster.is_some()
    }

    /// The names of the configured nodes.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.nodelist.keys().map(String::as_str)
    }

    /// Whether this node is in a cluster that has quorum.
    #[must_use]
    pub fn is_quorate(&self) -> bool {
        self.cluster.as_ref().is_some_and(|it| it.quorate == 1)
    }

    /// The address that a node has announced.
    #[must_use]
    pub fn address(&self, node: &str) -> Option<IpAddr> {
        self.nodelist.get(node)?.ip
    }

    /// Whether a node is online.
    #[must_use]
    pub fn is_online(&self, node: &str) -> bool {
        self.nodelist.get(node).is_some_and(|it| it.online == 1)
    }
}

/// The cluster in `.members`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Cluster {
    /// Name of the cluster.
    pub name: String,
    /// Active `config_version`.
    pub version: u64,
    /// Number of configured nodes.
    pub nodes: u32,
    /// 1 if the cluster is quorate.
    pub quorate: u8,
}

/// A node in `.members`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ListedNode {
    /// Node ID.
    pub id: u32,
    /// 1 if the node is online.
    pub online: u8,
    /// IP address, if the node has announced one.
    #[serde(default, deserialize_with = "valid_address")]
    pub ip: Option<IpAddr>,
}

/// The address is whatever another node has announced. A bad one must not hide all members.
fn valid_address<'de, D: Deserializer<'de>>(text: D) -> Result<Option<IpAddr>, D::Error> {
    Ok(Option::<String>::deserialize(text)?.and_then(|text| text.parse().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_address_hides_no_member() {
        let text = r#"{"nodename": "n1", "nodelist": {
            "n1": {"id": 1, "online": 1, "ip": "10.0.0.1"},
            "n2": {"id": 2, "online": 1, "ip": "nowhere"},
            "n3": {"id": 3, "online": 0}}}"#;
        let members: Members = serde_json::from_str(text).unwrap();
        let addresses = Vec::from_iter(members.names().map(|name| members.address(name)));
        assert_eq!(addresses, ["10.0.0.1".parse().ok(), None, None]);
        assert!(members.is_online("n2") && !members.is_online("n3"));
    }
}
