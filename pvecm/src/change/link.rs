//! `link`: adds, removes, changes and prioritizes links of the running cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;

use clap::Subcommand;

use super::apply_conf::{Rollout, report_offline};
use super::ceph::Fate;
use super::step::{Node, print_plan};
use crate::change::{self, dependents, need_root};
use crate::cluster::conf::ClusterConf;
use crate::cluster::value::{NodeName, ip, is_address};
use crate::doctor;
use crate::error::{CommandError, CommandResult};
use crate::host::lock::LockGuard;
use crate::host::network::local_addresses;
use crate::host::system::{ThisMachine, online_nodes};
use crate::host::terminal::output::{progress, show};
use crate::host::{Host, clusterconf, pve};

/// Changes of links.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum LinkChange {
    /// Add a link with the address of each node on it.
    Add {
        /// Link number
        #[arg(value_parser = clap::value_parser!(u8).range(0..=7))]
        number: u8,
        /// Address of each node on the link, for example n1=10.1.0.11 n2=10.1.0.12
        #[arg(required = true, value_name = "NODE=ADDRESS")]
        addresses: Vec<String>,
        /// Priority; the link with the highest one carries the traffic
        #[arg(long, default_value_t = 0)]
        priority: u8,
    },
    /// Remove a link.
    Remove {
        /// Link number
        #[arg(value_parser = clap::value_parser!(u8).range(0..=7))]
        number: u8,
        /// Allow the remaining links to be on a storage network
        #[arg(long)]
        allow_storage_network: bool,
    },
    /// Change the address of a node on a link.
    SetAddress {
        /// Link number
        #[arg(value_parser = clap::value_parser!(u8).range(0..=7))]
        number: u8,
        /// Name of the node
        node: NodeName,
        /// New address
        address: String,
    },
    /// Set the priority of a link.
    SetPriority {
        /// Link number
        #[arg(value_parser = clap::value_parser!(u8).range(0..=7))]
        number: u8,
        /// Priority; the link with the highest one carries the traffic
        priority: u8,
    },
}

impl LinkChange {
    /// The last line of a change that has succeeded.
    fn done(&self) -> String {
        let what = match self {
            Self::Add { number, .. } => format!("link {number} is added"),
            Self::Remove { number, .. } => format!("link {number} is removed"),
            Self::SetAddress {
                number,
                node,
                address,
            } => {
                format!("'{node}' has the address {address} on link {number}")
            }
            Self::SetPriority { number, priority } => {
                format!("link {number} has the priority {priority}")
            }
        };
        format!("{what}; all online nodes have applied that, and are reachable on all links")
    }
}

/// The answer if there is nothing to change.
const NOTHING: &str = "already configured: nothing to do\n";

/// Changes links.
///
/// # Errors
/// If a check fails, or the nodes do not apply the change; the old configuration is then active
/// again.
pub(crate) fn run(host: &Host, action: &LinkChange, dry_run: bool) -> CommandResult {
    need_root()?;
    pve::need_quorum(&host.paths)?;
    let rollout = |machine: &ThisMachine, lock: Option<LockGuard>| {
        let conf = clusterconf::read(host)?;
        let confs = steps(host, &conf, action)?;
        if confs.is_empty() {
            return show(NOTHING);
        }
        let found = dependents::of_links(host, &conf, confs.last().unwrap_or(&conf), |moves| {
            Fate::Moved(moves)
        })?;
        found.iter().for_each(|line| progress(line));
        let online = online_nodes(machine, &conf)?;
        let rollout = Rollout {
            node: Node { host, machine },
            old: &conf,
            confs: &confs,
            online: &online,
        };
        if dry_run {
            return print_plan(&rollout);
        }
        rollout.run(lock)?;
        progress(&action.done());
        report_offline(&conf, &online);
        Ok(())
    };
    if dry_run {
        change::warn_interrupted(host);
        return rollout(&ThisMachine::leaving_signals_alone(), None);
    }
    let machine = ThisMachine::catching_signals()?;
    let _node_lock = change::begin(host)?;
    rollout(&machine, clusterconf::lock(host)?)
}

/// The configurations that lead to the requested one, in order.
pub(crate) fn steps(
    host: &Host,
    conf: &ClusterConf,
    action: &LinkChange,
) -> CommandResult<Vec<ClusterConf>> {
    validate_active(conf)?;
    let mut new = conf.clone();
    match action {
        LinkChange::Add {
            number,
            addresses,
            priority,
        } => {
            let addresses = by_node(host, conf, addresses)?;
            let added = new.add_link(*number, &addresses, *priority);
            added.map_err(CommandError::refused)?;
        }
        LinkChange::Remove {
            number,
            allow_storage_network,
        } => {
            new.remove_link(*number).map_err(CommandError::refused)?;
            let own = new.node(host.name.as_str());
            let at = own.iter().flat_map(|own| own.addresses.values());
            let at: Vec<IpAddr> = at.filter_map(|text| ip(text)).collect();
            if !allow_storage_network {
                doctor::refuse_storage_network(host, &at)?;
            }
        }
        LinkChange::SetPriority { number, priority } => {
            if conf.priority(*number) == Some(*priority) {
                return Ok(Vec::new());
            }
            let set = new.set_priority(*number, *priority);
            set.map_err(CommandError::refused)?;
        }
        LinkChange::SetAddress {
            number,
            node,
            address,
        } => {
            let new = NewAddress {
                node: node.as_str(),
                links: &[*number],
                address,
                is_own: *node == host.name,
                local: &local_addresses()?,
            };
            let at = conf
                .node(node.as_str())
                .and_then(|it| it.addresses.get(number).cloned());
            return match at.is_some_and(|at| new.checked(conf) == Ok(at)) {
                true => Ok(Vec::new()),
                false => moved(conf, &new),
            };
        }
    }
    validate_new(&new)?;
    Ok(vec![new])
}

/// Rejects a new configuration that has faults.
fn validate_new(new: &ClusterConf) -> CommandResult {
    let fault = clusterconf::verify(new);
    match fault.errors.is_empty() {
        true => Ok(()),
        false => Err(CommandError::refused(fault.errors.join("\n"))),
    }
}

fn validate_active(conf: &ClusterConf) -> CommandResult {
    let fault = clusterconf::verify(conf);
    if fault.errors.is_empty() {
        return Ok(());
    }
    Err(CommandError::refused(format!(
        "the active configuration has errors, fix them first: {}",
        fault.errors.join("; ")
    )))
}

/// A new address of a node.
pub(crate) struct NewAddress<'a> {
    pub(crate) node: &'a str,
    /// Links of the node that get the new address.
    pub(crate) links: &'a [u8],
    pub(crate) address: &'a str,
    /// Whether the node is this one.
    pub(crate) is_own: bool,
    /// Addresses of this node's interfaces.
    pub(crate) local: &'a [IpAddr],
}

/// The configurations that move a node to another address, in order.
///
/// # Errors
/// If the node cannot use that address, or the configuration is invalid.
pub(crate) fn moved(conf: &ClusterConf, new: &NewAddress<'_>) -> CommandResult<Vec<ClusterConf>> {
    validate_active(conf)?;
    let moves = conf.address_change_steps(new.node, new.links, &new.checked(conf)?);
    let moves = moves.map_err(CommandError::refused)?;
    moves.iter().try_for_each(validate_new)?;
    Ok(moves)
}

/// Parses `NODE=ADDRESS` for each node.
fn by_node(
    host: &Host,
    conf: &ClusterConf,
    given: &[String],
) -> CommandResult<BTreeMap<String, String>> {
    let local = local_addresses()?;
    let mut addresses = BTreeMap::new();
    for text in given {
        let (node, address) = text.split_once('=').ok_or_else(|| {
            CommandError::usage(format!("invalid '{text}': use NODE=ADDRESS for each node"))
        })?;
        let new = NewAddress {
            node,
            links: &[],
            address,
            is_own: node == host.name.as_str(),
            local: &local,
        };
        let address = new.checked(conf)?;
        if let Some((other, _)) = addresses.iter().find(|(_, used)| **used == address) {
            return Err(CommandError::refused(format!(
                "address '{address}' is given for both '{other}' and '{node}'"
            )));
        }
        if addresses.insert(node.to_owned(), address).is_some() {
            return Err(CommandError::usage(format!("node '{node}' is given twice")));
        }
    }
    Ok(addresses)
}

/// Rejects an address that is in use, except by this node on these links.
pub(crate) fn refuse_taken(
    conf: &ClusterConf,
    node: &str,
    links: &[u8],
    address: &str,
) -> CommandResult {
    for other in conf.nodes() {
        let stays = |link: &u8| other.name != node || !links.contains(link);
        let mut at = other.addresses.iter();
        let used = at.find(|(link, used)| **used == *address && stays(link));
        if let Some((link, _)) = used {
            return Err(CommandError::refused(format!(
                "'{address}' is used already on link {link} by node '{}'",
                other.name
            )));
        }
    }
    Ok(())
}

impl NewAddress<'_> {
    /// Returns the resolved address if the node can use it: no other node has it, nor an unchanged
    /// link of this node. For the local node, it must also be on one of its interfaces.
    fn checked(&self, conf: &ClusterConf) -> CommandResult<String> {
        if !is_address(self.address) {
            return Err(CommandError::usage(format!(
                "'{}' is neither an IP address nor a host name",
                self.address
            )));
        }
        let one = clusterconf::resolved(conf, [(0, self.address.to_owned())].into())?;
        let address = one.into_values().next().unwrap_or_default();
        refuse_taken(conf, self.node, self.links, &address)?;
        let is_local = ip(&address).is_some_and(|ip| self.local.contains(&ip));
        match (self.is_own, is_local) {
            (true, false) => Err(CommandError::refused(format!(
                "'{address}' is not an address of this node: give it to an interface first"
            ))),
            (false, true) => Err(CommandError::refused(format!(
                "'{address}' is an address of this node, and cannot be used for '{}'",
                self.node
            ))),
            _ => Ok(address),
        }
    }
}
