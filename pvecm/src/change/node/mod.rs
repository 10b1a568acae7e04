//! `node`: changes the address or the name of a node in the running cluster.
//!
//! | module | owns |
//! |---|---|
//! | `address` | `node set-address` |
//! | `rename` | `node rename` |
//! | `references` | settings that have the old name |
//!
//! Both run on the node itself, after its administrator has changed the address or name of the
//! system, which is only checked here. The shared configuration follows in steps that can be rolled
//! back or repeated, so an interrupted command can simply be run again.

mod address;
mod references;
mod rename;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use clap::Subcommand;
use pmxcfs_client::members::Members;
use pmxcfs_client::mount::State;

use super::apply_conf::report_offline;
use super::step::{self, Node, show_plan};
use crate::change::{self, need_root};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};
use crate::host::network::hosts;
use crate::host::services::{FILE_SYSTEM, Verb};
use crate::host::system::{Machine, ThisMachine, online_nodes, poll_for_writable};
use crate::host::{Host, clusterconf, files, pve};

/// Changes of a node.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NodeChange {
    /// Change the address of this node.
    ///
    /// First add the new address to an interface, next to the old one, and to this node's line in /etc/hosts
    /// (or the DNS). The command then moves each link from the old address to the new one, without
    /// interruption even for a single link, announces the address to the other nodes, and issues a new
    /// certificate. A link that does not come up is rolled back. Can be repeated.
    SetAddress {
        /// Name of this node
        node: NodeName,
        /// New address
        address: IpAddr,
        /// Old address, if the other nodes already know the new one
        #[arg(long, value_name = "OLD")]
        from: Option<IpAddr>,
    },
    /// Rename this node.
    ///
    /// Run it with --dry-run to see what stands in the way. Then rename the machine ('hostnamectl set-hostname NEW'), and change the name in this node's line in
    /// /etc/hosts (or the DNS). The command then moves the guests and all other files to the new directory,
    /// creates certificate and keys, changes the configuration, and removes what is left of the old name.
    /// On Proxmox VE, the services and the lists of nodes in its settings follow. Running guests are not
    /// affected. A failure rolls the changes back. Can be repeated.
    Rename {
        /// Name of this node in the cluster
        old: NodeName,
        /// New name
        new: NodeName,
    },
}

/// How long the cluster file system may take to restart and report this node correctly.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Changes this node.
///
/// # Errors
/// If a check or a step fails; the error says what to do.
pub(crate) fn run(host: &Host, action: &NodeChange, dry_run: bool) -> CommandResult {
    need_root()?;
    pve::need_quorum(&host.paths).map_err(|failure| match action {
        NodeChange::SetAddress { node, address, .. } => {
            failure.context(address::out_of_reach(node, *address))
        }
        NodeChange::Rename { .. } => failure,
    })?;
    if dry_run {
        change::warn_interrupted(host);
        return show_plan(&plan(host, action, &ThisMachine::leaving_signals_alone())?);
    }
    let machine = ThisMachine::catching_signals()?;
    let _node_lock = change::begin(host)?;
    perform(host, action, &machine)
}

/// The cluster that is to know the change: its configuration, and the nodes that are online. A
/// standalone node has none, but can be renamed.
struct Ring {
    conf: Option<ClusterConf>,
    there: Vec<NodeEntry>,
}

impl Ring {
    fn read(host: &Host, machine: &dyn Machine) -> CommandResult<Self> {
        if !host.paths.has_cluster() {
            let (conf, there) = (None, Vec::new());
            return Ok(Self { conf, there });
        }
        let conf = clusterconf::read(host)?;
        let there = online_nodes(machine, &conf)?;
        let conf = Some(conf);
        Ok(Self { conf, there })
    }

    /// Addresses of this node in the ring by link, as far as known.
    fn running(&self, machine: &dyn Machine) -> CommandResult<BTreeMap<u8, IpAddr>> {
        let own = machine.ring().own_id()?;
        let mut running = BTreeMap::new();
        let Some(conf) = &self.conf else {
            return Ok(running);
        };
        for node in conf.nodes() {
            let mut there = self.there.iter().filter_map(|node| node.id);
            let Some(id) = node.id.filter(|id| *id != own && there.any(|it| it == *id)) else {
                continue;
            };
            running.extend(
                machine
                    .ring()
                    .own_addresses(id, &clusterconf::resolved(conf, node.addresses)?)?,
            );
        }
        Ok(running)
    }
}

fn plan(host: &Host, action: &NodeChange, machine: &dyn Machine) -> CommandResult<Vec<String>> {
    let ring = Ring::read(host, machine)?;
    let node = Node { host, machine };
    Ok(match action {
        NodeChange::SetAddress {
            node: name,
            address,
            from,
        } => step::plan(&address::Move::prepare(node, &ring, name, *address, *from)?),
        NodeChange::Rename { old, new } => {
            step::plan(&rename::Rename::prepare(node, &ring, old, new)?)
        }
    })
}

pub(super) fn perform(host: &Host, action: &NodeChange, machine: &dyn Machine) -> CommandResult {
    let ring = Ring::read(host, machine)?;
    let node = Node { host, machine };
    let lock = clusterconf::lock(host)?;
    match action {
        NodeChange::SetAddress {
            node: name,
            address,
            from,
        } => address::Move::prepare(node, &ring, name, *address, *from)?.run(lock)?,
        NodeChange::Rename { old, new } => {
            rename::Rename::prepare(node, &ring, old, new)?.run(lock)?;
        }
    }
    if let Some(conf) = &ring.conf {
        report_offline(conf, &ring.there);
    }
    Ok(())
}

/// Restarts the cluster file system; waits until it is writable and `is_it` accepts what it
/// reports.
fn restart(node: Node<'_>, is_it: &dyn Fn(&Members) -> bool) -> CommandResult {
    let Node { host, machine } = node;
    machine.checkpoint()?;
    machine.report(&format!("restart {FILE_SYSTEM}"));
    machine
        .services()
        .control(Verb::Restart.word(), &[FILE_SYSTEM])?;
    let settled = || {
        let is_writable = pve::state(&host.paths) == State::Writable;
        let members = pve::members(&host.paths).ok().filter(|_| is_writable)?;
        is_it(&members).then_some(())
    };
    poll_for_writable(host, machine, TIMEOUT, settled)?.ok_or_else(|| {
        CommandError::failed(format!(
            "the cluster file system was restarted, but is not in the expected state after {} \
             seconds: see 'journalctl -u pve-cluster', and run the command again",
            TIMEOUT.as_secs()
        ))
    })
}

/// Checks that this node has an address and its name resolves to it.
fn named(host: &Host, name: &str, address: IpAddr, machine: &dyn Machine) -> CommandResult {
    if !machine.network().addresses()?.contains(&address) {
        return Err(CommandError::refused(format!(
            "'{address}' is not an address of this node: add it to an interface first, next to the \
             old one"
        )));
    }
    let found = machine.network().resolve(name);
    if found.iter().find(|ip| !ip.is_loopback()) == Some(&address) {
        return Ok(());
    }
    let text = files::read(&host.paths.at("etc/hosts"))?.unwrap_or_default();
    Err(CommandError::refused(format!(
        "the name '{name}' does not resolve to '{address}' on this node: {}",
        hosts::advice(&text, name, address)
    )))
}
