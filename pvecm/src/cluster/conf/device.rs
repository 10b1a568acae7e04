//! The external vote: the section `device` in `quorum`.
//!
//! | nodes | algorithm | votes of the server |
//! |---|---|---|
//! | even | `ffsplit`: one half of a divided cluster continues | 1 |
//! | odd | `lms`: the last nodes continue, even a single one | those of all nodes but one |
//!
//! The algorithm stays the same when nodes are added or removed, as only a restart of the daemons on
//! all nodes at once could change it.

use std::net::IpAddr;

use corosync_client::config::Section;

use super::{ClusterConf, NodeEntry};

/// Default port of the server.
const PORT: u16 = 5403;
/// The algorithm for an odd number of nodes.
const LAST_NODES: &str = "lms";

/// The QDevice in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Device {
    /// Address or host name of the server.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// How it decides: `ffsplit`, `lms`, or an algorithm for tests.
    pub algorithm: String,
    /// Which half of a divided cluster it prefers: that with the `lowest` or `highest` node ID, or
    /// that with a given node ID.
    pub tie_breaker: String,
}

impl Device {
    /// Whether its votes keep even a single node quorate.
    #[must_use]
    pub(crate) fn is_for_last_nodes(&self) -> bool {
        self.algorithm == LAST_NODES
    }
}

impl ClusterConf {
    /// The QDevice, if there is one.
    #[must_use]
    pub(crate) fn device(&self) -> Option<Device> {
        let quorum = self.document.root().named("quorum");
        let device = quorum.flat_map(|quorum| quorum.named("device")).last()?;
        let net = |key| {
            device
                .named("net")
                .filter_map(|net| net.value(key))
                .next_back()
        };
        let text = |key, default: &str| net(key).unwrap_or(default).to_owned();
        Some(Device {
            host: text("host", ""),
            port: net("port")
                .and_then(|port| port.parse().ok())
                .unwrap_or(PORT),
            algorithm: text("algorithm", "ffsplit"),
            tie_breaker: text("tie_breaker", "lowest"),
        })
    }

    /// Adds a QDevice with this server, in place of an earlier one and of `two_node`, which excludes
    /// it.
    pub(crate) fn put_device(&mut self, server: IpAddr) {
        self.unset_device();
        self.set_two_node(false);
        let is_even = self.nodes().len().is_multiple_of(2);
        let fill = |device: &mut Section| {
            device.set("model", "net");
            device.add_section("net", |net| {
                net.set("algorithm", if is_even { "ffsplit" } else { LAST_NODES });
                net.set("host", &server.to_string());
                // With `on`, anyone on the way could turn the encryption off.
                net.set("tls", "required");
            });
            if is_even {
                device.set("votes", "1");
            }
        };
        let root = self.document.root_mut();
        match root.named_mut("quorum").last() {
            Some(quorum) => quorum.add_section("device", fill),
            None => root.add_section("quorum", |quorum| quorum.add_section("device", fill)),
        }
        self.raise_version();
    }

    /// The risk of a QDevice with this number of nodes, if it has one.
    #[must_use]
    pub(crate) fn device_risk(&self) -> Option<String> {
        let (device, nodes) = (self.device()?, self.nodes().len());
        if device.is_for_last_nodes() {
            return Some(
                "while the server is down, no node may fail, or all others become read-only"
                    .to_owned(),
            );
        }
        (!nodes.is_multiple_of(2)).then(|| {
            format!(
                "with {nodes} nodes, the server's vote does not help, and while the server is \
                 down, one node less may fail: add a node, or remove the vote with 'pvecm qdevice \
                 remove'"
            )
        })
    }

    /// The votes of the QDevice; 0 without one.
    pub(crate) fn device_votes(&self) -> u64 {
        match self.device() {
            Some(device) if device.is_for_last_nodes() => {
                NodeEntry::votes_of(&self.nodes()).saturating_sub(1)
            }
            device => device.is_some().into(),
        }
    }

    /// Whether `votes` are more than half of those of the nodes and the QDevice.
    pub(crate) fn is_majority(&self, votes: u64) -> bool {
        2 * votes > NodeEntry::votes_of(&self.nodes()) + self.device_votes()
    }

    /// Removes the QDevice.
    pub(crate) fn remove_device(&mut self) {
        self.unset_device();
        self.raise_version();
    }

    fn unset_device(&mut self) {
        for quorum in self.document.root_mut().named_mut("quorum") {
            quorum.remove_sections(|section| section.name() == "device");
        }
    }

    /// Adjusts the votes of a QDevice after a change of the nodes. They may only be omitted if each
    /// node has one vote, which a joining node does not have yet.
    pub(super) fn fit_device(&mut self) {
        if !self
            .device()
            .is_some_and(|device| device.is_for_last_nodes())
        {
            return;
        }
        let votes = self.device_votes();
        let quorum = self.document.root_mut().named_mut("quorum");
        for device in quorum.flat_map(|quorum| quorum.named_mut("device")) {
            device.set("votes", &votes.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::value::NodeName;
    use crate::test_support::{conf, text};

    #[test]
    fn device_replaces_two_node() {
        let before = conf(1..=2, "  two_node: 1\n");
        let mut with = before.clone();
        with.put_device("10.0.0.9".parse().unwrap());
        let expected = "quorum {\n  provider: corosync_votequorum\n  device {\n    model: net\n    votes: 1\n    \
                        net {\n      algorithm: ffsplit\n      host: 10.0.0.9\n      tls: required\n    }\n  \
                        }\n}\n";
        assert!(text(&with).ends_with(expected), "{}", text(&with));
        assert_eq!(with.version(), 5);
        let device = with.device().unwrap();
        assert_eq!((device.host.as_str(), device.port), ("10.0.0.9", 5403));
        with.put_device("10.0.0.8".parse().unwrap());
        assert_eq!(text(&with).matches("device {").count(), 1);
        with.remove_device();
        assert_eq!((with.device(), with.version()), (None, 7));
    }

    #[test]
    fn votes_follow_nodes() {
        let links = [(0, "10.0.0.8".to_owned())].into();
        let name: NodeName = "n8".parse().unwrap();
        let votes = |conf: &ClusterConf| {
            let text = text(conf);
            let line = text.lines().find(|line| line.starts_with("    votes: "));
            line.map(|line| line.trim().to_owned())
        };
        let mut odd = conf(1..=3, "  two_node: 1\n");
        odd.put_device("10.0.0.9".parse().unwrap());
        assert_eq!(votes(&odd), None);
        odd.put_node(&name, 8, 1, &links);
        odd.set_probation("n8");
        assert_eq!(votes(&odd).unwrap(), "votes: 2");
        odd.set_votes("n8", 1).unwrap();
        assert_eq!(votes(&odd).unwrap(), "votes: 3");
        odd.remove_node("n8").unwrap();
        odd.remove_node("n1").unwrap();
        assert_eq!(votes(&odd).unwrap(), "votes: 1");
        let mut even = conf(1..=2, "  two_node: 1\n");
        even.put_device("10.0.0.9".parse().unwrap());
        even.put_node(&name, 8, 1, &links);
        assert_eq!(votes(&even).unwrap(), "votes: 1");
    }
}
