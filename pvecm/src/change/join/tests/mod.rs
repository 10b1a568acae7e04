//! Tests of joins in a temporary directory, with fake members.

mod again;
mod api;
mod checks;
mod import;

mod member;
mod own_files;
mod ssh;
mod steps;

use std::collections::BTreeMap;
use std::time::Duration;

use super::Plan;
use crate::change::tests::fake::{ADDRESS, Break, Fake};
use crate::cluster::version::{OWN, Version};
use crate::host::remote::peer::{ClusterNode, ClusterState, Request};

/// Configuration of the one-node cluster to join.
pub(crate) const CONF: &str = "totem {
  cluster_name: lab
  config_version: 1
  interface {
    linknumber: 0
  }
  secauth: on
  version: 2
}

nodelist {
  node {
    name: n1
    nodeid: 1
    quorum_votes: 1
    ring0_addr: 10.77.0.1
  }
}

";

/// The steps of a join, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Prepared = 1,
    Admitted,
    Stopped,
    Configured,
    BackedUp,
    MovedAway,
    Started,
    Quorate,
    Voting,
    Certified,
    Imported,
}

impl Step {
    /// A machine whose join breaks after this step.
    pub(crate) fn then(self, way: fn(usize) -> Break) -> Fake {
        let machine = Fake::joining();
        machine.break_at(way(self as usize));
        machine
    }
}

/// A machine with all signs of being in a cluster.
pub(crate) fn in_cluster() -> Fake {
    let machine = Fake::joining();
    machine.ring.runs.set(true);
    machine.host.write("etc/corosync/authkey", "key");
    machine.host.write("etc/pve/corosync.conf", "");
    machine
}

/// An entry that has the name of the joining node, but not its address.
pub(crate) fn named_entry(is_online: bool) -> ClusterNode {
    ClusterNode {
        name: "n2".to_owned(),
        id: Some(2),
        online: Some(is_online),
        ..ClusterNode::default()
    }
}

/// An entry that the cluster has for the joining node.
pub(crate) fn own_entry(is_online: bool) -> ClusterNode {
    ClusterNode {
        votes: Some(1),
        addresses: BTreeMap::from([(0, ADDRESS.to_owned())]),
        ..named_entry(is_online)
    }
}

pub(crate) fn plan() -> Plan {
    Plan {
        request: Request {
            name: "n2".parse().unwrap(),
            links: BTreeMap::new(),
            fallback: Some(ADDRESS.parse().unwrap()),
            id: None,
            votes: None,
            force: false,
            is_history_optional: false,
        },
        replaces_leftover: false,
        again: false,
        leaves: false,
        force: false,
        timeout: Duration::from_millis(300),
        import: None,
        replaces_files: true,
        may_open: false,
    }
}

/// The plan of a node that may replace its old entry.
pub(crate) fn again() -> Plan {
    Plan {
        again: true,
        ..plan()
    }
}

pub(crate) fn cluster_state() -> ClusterState {
    ClusterState {
        api_version: 1,
        version: Some(Version::Own(OWN.to_owned())),
        cluster: Some("lab".to_owned()),
        quorate: Some(true),
        nodes: vec![ClusterNode {
            name: "n1".to_owned(),
            id: Some(1),
            votes: Some(1),
            addresses: BTreeMap::from([(0, "10.77.0.1".to_owned())]),
            online: Some(true),
        }],
        links: vec![0],
        plain: Vec::new(),
        has_device: false,
        ahead: Some(0),
    }
}
