//! `qdevice remove`: takes the server's vote away.

use super::DryRun;
use super::checks::all_online;
use super::nodes::Devices;
use crate::change::diff::version_change;
use crate::change::step::{self, Change, Node, Step, print_plan};
use crate::change::{self, apply_conf, need_root};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::two_node;
use crate::error::{CommandError, CommandResult};
use crate::host::system::{Machine, ThisMachine, online_nodes};
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, clusterconf, pve};

/// Removes the QDevice.
///
/// # Errors
/// If there is none, a node is offline although quorum is not forced, or a step fails; all changes are then rolled back.
pub(crate) fn remove(host: &Host, args: DryRun) -> CommandResult {
    need_root()?;
    if args.dry_run {
        change::warn_interrupted(host);
        return print_plan(&Removal::prepare(
            host,
            &ThisMachine::leaving_signals_alone(),
        )?);
    }
    make(host, &ThisMachine::catching_signals()?)
}

/// [`remove`] on any machine.
pub(crate) fn make(host: &Host, machine: &dyn Machine) -> CommandResult {
    let _node_lock = change::begin(host)?;
    let mut removal = Removal::prepare(host, machine)?;
    let told = |_: &CommandError| machine.report("the removal failed; rolling back the changes");
    let command = "pvecm qdevice remove";
    step::run_with(removal.node, command, &mut removal, None, told)
        .map_err(|undone| undone.context(host, "the QDevice was not removed"))?;
    machine.report("Removed Qdevice.");
    let mut offline = removal.old.nodes();
    offline.retain(|node| removal.old.has_device() && !removal.nodes.contains(node));
    for node in offline {
        machine.report(&format!(
            "node '{}' is offline: when it is back, run 'pvecm qdevice remove' again for what is \
             left there",
            node.name
        ));
    }
    if let Some(hint) = two_node::hint(&removal.new) {
        machine.report(&hint);
    }
    Ok(())
}

struct Removal<'a> {
    node: Node<'a>,
    devices: Devices<'a>,
    old: ClusterConf,
    new: ClusterConf,
    nodes: Vec<NodeEntry>,
}

impl<'a> Removal<'a> {
    fn prepare(host: &'a Host, machine: &'a dyn Machine) -> CommandResult<Self> {
        pve::need_quorum(&host.paths)?;
        let old = clusterconf::read(host)?;
        let mut new = old.clone();
        let mut nodes = online_nodes(machine, &old)?;
        // Quorum with so few nodes was forced: the others are known to be off.
        if 2 * NodeEntry::votes_of(&nodes) > NodeEntry::votes_of(&old.nodes())
            || !machine.ring().with_device_vote().is_empty()
        {
            nodes = all_online(machine, &old)?;
        }
        let node = Node { host, machine };
        let devices = Devices::new(node);
        // This also refuses if a node is out of reach.
        let has = nodes.iter().map(|node| devices.has_store(&node.name));
        let has: Vec<bool> = has.collect::<CommandResult<_>>()?;
        if old.has_device() {
            new.remove_device();
        } else {
            // An interrupted removal may have left something.
            let mut has = has.into_iter();
            nodes.retain(|_| has.next().unwrap_or_default());
            if nodes.is_empty() {
                return Err(CommandError::refused("No QDevice configured!"));
            }
        }
        Ok(Self {
            node,
            devices,
            old,
            new,
            nodes,
        })
    }

    fn configure(&mut self, transaction: &mut Transaction) -> CommandResult {
        apply_conf::write_and_wait(self.node, transaction, &self.old, &self.new, &self.nodes)
    }
}

impl<'a> Change<'a> for Removal<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let stop = |node: &NodeEntry| {
            let name = node.name.clone();
            let description = format!("stop and disable corosync-qdevice on node '{name}'");
            Step::new(description.clone(), move |it: &mut Self, transaction| {
                it.devices.restart_later(transaction, &name)?;
                it.devices.stop(&name)
            })
            .reports(description)
        };
        let remove = |node: &NodeEntry| {
            let name = node.name.clone();
            let description = format!("delete the key and certificates on node '{name}'");
            Step::repeatable(description, move |it: &mut Self| it.devices.remove(&name))
                .irreversible()
        };
        let mut steps: Vec<Step<'a, Self>> = self.nodes.iter().map(stop).collect();
        if self.old.has_device() {
            let description = format!("write {}", version_change(&self.old, &self.new));
            steps.push(Step::new(description.clone(), Self::configure).reports(description));
        }
        steps.extend(self.nodes.iter().map(remove));
        steps
    }
}
