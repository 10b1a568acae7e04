//! Checks of the nodes, before anything changes.

use std::net::IpAddr;

use ipnet::IpNet;

use super::nodes::Devices;
use super::task::Task;
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::error::{CommandError, CommandResult};
use crate::host::system::{Machine, online_nodes};

/// What there is on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// Name of the node.
    pub(super) name: String,
    /// The programs are not installed.
    pub(super) lacks_package: bool,
    /// There are certificates of a QDevice.
    pub(super) has_store: bool,
    /// The service is running.
    pub(super) runs: bool,
    /// The server does not accept connections from here.
    pub(super) is_cut_off: bool,
    /// Address from which the node reaches the server.
    pub(super) source_address: Option<IpAddr>,
}

/// All nodes, if they are online.
///
/// # Errors
/// The first node that is offline.
pub(super) fn all_online(
    machine: &dyn Machine,
    conf: &ClusterConf,
) -> CommandResult<Vec<NodeEntry>> {
    let there = online_nodes(machine, conf)?;
    let nodes = conf.nodes();
    match nodes.iter().find(|node| !there.contains(node)) {
        None => Ok(nodes),
        Some(node) => Err(CommandError::refused(format!(
            "All nodes must be online! Node {} is offline, aborting.",
            node.name
        ))),
    }
}

/// Looks at a node, and at its way to the server.
pub(super) fn inspect(devices: &Devices<'_>, name: &str, server: IpAddr) -> CommandResult<Found> {
    let answer = devices.run(name, Task::Inspect(server))?;
    let has = |word: &str| answer.lines().any(|line| line == word);
    let mut words = answer.split_whitespace();
    let source = words.find(|word| *word == "src").and_then(|_| words.next());
    Ok(Found {
        name: name.to_owned(),
        lacks_package: has("package"),
        has_store: has("store"),
        runs: has("runs"),
        is_cut_off: has("cut off"),
        source_address: source.and_then(|source| source.parse().ok()),
    })
}

impl Found {
    /// What prevents the node from having the vote of the server, each with its fix.
    pub(super) fn faults(&self, server: IpAddr, network: Option<IpNet>) -> Vec<String> {
        let name = &self.name;
        let mut faults = Vec::new();
        if self.lacks_package {
            faults.push(format!(
                "node '{name}' has no QDevice: run 'apt install corosync-qdevice' there"
            ));
        }
        if self.is_cut_off {
            faults.push(format!(
                "node '{name}' cannot reach the server at {server}, TCP port 5403: check the \
                 firewalls, and 'systemctl status corosync-qnetd' on the server"
            ));
        }
        if let (Some(network), Some(source)) = (network, self.source_address)
            && !network.contains(&source)
        {
            faults.push(format!(
                "node '{name}' reaches the server from {source}, which is not in --network: check \
                 its addresses and routes"
            ));
        }
        faults
    }
}
