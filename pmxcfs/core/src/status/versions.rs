//! The versions of Proxmox VE that the nodes announce, and the stand-in that a node without it announces.
//!
//! Proxmox VE refuses some settings until every configured node has announced a version that keeps them. A node without
//! Proxmox VE never rewrites those files, so it repeats the lowest version of the connected nodes that have it.
//!
//! Invariant: a stand-in decides no check, since the node that it repeats is checked too. A node with Proxmox VE that is
//! off or silent thus still blocks those settings, and Proxmox VE names it as the reason.

use bytes::Bytes;
use serde_json::{Value, json};

use super::{Outgoing, Status};
use crate::wire::slice_until_nul;

/// The key that `pvestatd` sets, to a JSON object with the version of `pve-manager`.
const KEY: &[u8] = b"kv/version-info";
/// The property that distinguishes a stand-in from the version of a node with Proxmox VE, which ignores it.
const MARK: &str = "pmxcfs-stand-in";

/// The numbers by which Proxmox VE orders its versions, such as `9.3.1~2` or `7.4-3`. A missing third one is 0.
#[must_use]
pub fn numbers(version: &str) -> Option<[u32; 3]> {
    fn number(text: &str) -> Option<(u32, &str)> {
        let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
        Some((text.strip_suffix(rest)?.parse().ok()?, rest))
    }
    let (major, rest) = number(version)?;
    let (minor, rest) = number(rest.strip_prefix('.')?)?;
    let third = rest.strip_prefix(['.', '-']).and_then(number);
    Some([major, minor, third.map_or(0, |(third, _)| third)])
}

fn parse(value: &[u8]) -> Value {
    serde_json::from_slice(slice_until_nul(value)).unwrap_or_default()
}

/// Whether a key is a stand-in. It is valid only while its daemon is connected and keeps it up to date.
pub(super) fn is_stand_in(key: &[u8], value: &[u8]) -> bool {
    key == KEY && parse(value).get(MARK).is_some()
}

impl Status {
    /// The version of Proxmox VE that a node has last announced as its own.
    #[must_use]
    pub fn proxmox_ve_version(&self, node: &str) -> Option<String> {
        let info = parse(&self.value(node, KEY)?);
        let version = info["version"].as_str()?;
        info.get(MARK).is_none().then(|| version.to_owned())
    }

    /// Sets, changes or removes the stand-in of this node, which has no Proxmox VE. Returns the message for the others,
    /// if anything has changed. A value that a client has set stays.
    pub fn update_stand_in(&mut self, now: u32) -> Option<Outgoing> {
        let present = self.value("", KEY).unwrap_or_default();
        if !present.is_empty() && !is_stand_in(KEY, &present) {
            return None;
        }
        let nodes = self.cluster.iter().flat_map(|cluster| &cluster.nodes);
        let lowest = nodes
            .filter(|node| self.is_online(node.id))
            .filter_map(|node| self.proxmox_ve_version(&node.name))
            .filter_map(|version| Some((numbers(&version)?, version)))
            .min();
        let value =
            lowest.map(|(_, version)| format!("{}\0", json!({"version": version, MARK: 1})));
        let value = Bytes::from(value.unwrap_or_default());
        if value == present {
            return None;
        }
        self.set(now, KEY, value).ok()
    }

    /// Drops the stand-ins of absent nodes, which would not follow an upgrade. A node that returns sends its keys again.
    pub(super) fn drop_outdated_stand_ins(&mut self) {
        for node in self.cluster.iter().flat_map(|cluster| &cluster.nodes) {
            let row = self.kv.peer(node.id).and_then(|keys| keys.row(KEY));
            if !self.is_online(node.id) && row.is_some_and(|row| is_stand_in(KEY, &row.value)) {
                self.kv.remove_of_peer(node.id, KEY);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        status::{ClusterConfig, NodeInfo},
        wire::MemberId,
    };

    fn member(node: u32) -> MemberId {
        MemberId { node, pid: 1 }
    }

    fn config(ids: &[u32]) -> ClusterConfig {
        let node = |&id: &u32| NodeInfo {
            id,
            name: format!("n{id}"),
            votes: None,
        };
        ClusterConfig {
            nodes: ids.iter().map(node).collect(),
            ..ClusterConfig::default()
        }
    }

    /// Four connected nodes, of which n1 and n2 have no Proxmox VE.
    struct Nodes([Status; 4]);

    impl Nodes {
        fn new() -> Self {
            let mut nodes = Self([1, 2, 3, 4].map(|id| {
                let mut status = Status::new(0, member(id), &format!("n{id}"), None);
                status.set_cluster(config(&[1, 2, 3, 4]));
                status
            }));
            nodes.connect(&[1, 2, 3, 4]);
            nodes
        }

        fn connect(&mut self, ids: &[u32]) {
            let members = Vec::from_iter(ids.iter().copied().map(member));
            self.0.iter_mut().for_each(|it| it.confchg(&members));
        }

        fn send(&mut self, from: usize, message: &Outgoing) {
            let from = self.0[from - 1].own;
            for status in self.0.iter_mut().filter(|it| it.own != from) {
                let payload = message.payload.clone();
                status.deliver(0, from, message.subtype, payload).unwrap();
            }
        }

        fn announce(&mut self, node: usize, version: &str) {
            let value = format!("{}\0", json!({"version": version, "release": "9"}));
            let message = self.0[node - 1].set(0, KEY, value.into()).unwrap();
            self.send(node, &message);
        }

        /// What Proxmox VE on n3 reads about n1 once the stand-ins are up to date.
        fn stand_in(&mut self) -> Value {
            for node in [1, 2] {
                if let Some(message) = self.0[node - 1].update_stand_in(0) {
                    self.send(node, &message);
                }
            }
            assert_eq!(self.0[0].update_stand_in(0), None);
            parse(&self.0[2].value("n1", KEY).unwrap_or_default())["version"].clone()
        }
    }

    #[test]
    fn stand_in_follows_lowest_real_version() {
        let mut nodes = Nodes::new();
        assert_eq!(nodes.stand_in(), Value::Null);
        nodes.announce(3, "9.2.10");
        assert_eq!(nodes.stand_in(), "9.2.10");
        nodes.announce(4, "9.2.9");
        assert_eq!(nodes.stand_in(), "9.2.9");
        // The two stand-ins do not hold each other back.
        nodes.announce(4, "9.3.1");
        assert_eq!(nodes.stand_in(), "9.2.10");
        nodes.announce(3, "junk");
        assert_eq!(nodes.stand_in(), "9.3.1");
        let real = ["n1", "n2", "n4"].map(|node| nodes.0[2].proxmox_ve_version(node));
        assert_eq!(real, [None, None, Some("9.3.1".to_owned())]);
    }

    #[test]
    fn stand_in_ignores_absent_nodes() {
        let mut nodes = Nodes::new();
        nodes.announce(3, "9.3.1");
        nodes.announce(4, "8.4.1");
        assert_eq!(nodes.stand_in(), "8.4.1");
        nodes.connect(&[1, 2, 3]);
        assert_eq!(nodes.stand_in(), "9.3.1");
        nodes.connect(&[1, 2, 3, 4]);
        assert_eq!(nodes.stand_in(), "8.4.1");
        nodes.0[0].set_cluster(config(&[1, 2]));
        assert_eq!(nodes.stand_in(), Value::Null);
    }

    #[test]
    fn stand_in_ends_with_its_daemon() {
        let mut nodes = Nodes::new();
        nodes.announce(4, "9.1.1");
        assert_eq!(nodes.stand_in(), "9.1.1");
        assert_eq!(nodes.0[0].saved_keys(), "");
        assert_ne!(nodes.0[3].saved_keys(), "");
        nodes.connect(&[2, 3]);
        let kept = ["n1", "n2", "n4"].map(|node| nodes.0[2].value(node, KEY).is_some());
        assert_eq!(kept, [false, true, true]);
    }

    #[test]
    fn own_version_is_not_replaced() {
        let mut nodes = Nodes::new();
        nodes.announce(3, "9.1.1");
        nodes.announce(1, "9.3.1");
        assert_eq!(nodes.stand_in(), "9.3.1");
    }

    #[test]
    fn versions_have_three_numbers() {
        for (text, expected) in [
            ("9.1.17", Some([9, 1, 17])),
            ("9.3.0~22", Some([9, 3, 0])),
            ("7.4-3", Some([7, 4, 3])),
            ("9.3", Some([9, 3, 0])),
            ("9.3~1", Some([9, 3, 0])),
            ("9", None),
            ("v9.3", None),
            ("", None),
        ] {
            assert_eq!(numbers(text), expected, "{text}");
        }
    }
}
