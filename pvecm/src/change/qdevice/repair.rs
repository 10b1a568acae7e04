//! `qdevice repair`: gives this node the certificate and service of the cluster's QDevice. A node that
//! joins gets them in the same way.

use super::DryRun;
use super::nodes::Devices;
use crate::change::step::{Change, Node, Step, print_plan, run_on_node};
use crate::change::{self, need_root};
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::system::{Machine as _, ThisMachine, online_nodes};
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, clusterconf, pve};

/// Repairs the QDevice on this node.
///
/// # Errors
/// If there is none, no other node has the certificate, or the service does not start; this node is
/// then restored to its previous state.
pub(crate) fn repair(host: &Host, args: DryRun) -> CommandResult {
    need_root()?;
    pve::need_mount(&host.paths)?;
    let conf = clusterconf::read(host)?;
    if !conf.has_device() {
        return Err(CommandError::refused("No QDevice configured!"));
    }
    if args.dry_run {
        change::warn_interrupted(host);
        let machine = ThisMachine::leaving_signals_alone();
        let node = Node::new(host, &machine);
        return print_plan(&Repair { node, conf });
    }
    let machine = ThisMachine::catching_signals()?;
    let _lock = change::begin(host)?;
    let node = Node::new(host, &machine);
    node_with_certificate(node, &Devices::new(node), &conf)?;
    run_on_node(node, "pvecm qdevice repair", &mut Repair { node, conf })?;
    machine.report("this node has the certificate and service of the QDevice");
    Ok(())
}

struct Repair<'a> {
    node: Node<'a>,
    conf: ClusterConf,
}

impl<'a> Change<'a> for Repair<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        vec![Step::new(
            "copy the QDevice's key and certificate from another node, and start corosync-qdevice",
            |it: &mut Self, transaction| install(it.node, transaction, &it.conf),
        )]
    }
}

/// Copies the certificate from another node, and starts the service.
///
/// # Errors
/// If the package is missing, no other node has the certificate, or the service does not start.
pub(crate) fn install(
    node: Node<'_>,
    transaction: &mut Transaction,
    conf: &ClusterConf,
) -> CommandResult {
    let own = node.host.name.as_str();
    let devices = Devices::new(node);
    if !node.machine.services().has_program("corosync-qdevice") {
        return Err(CommandError::refused(
            "this node has no QDevice: run 'apt install corosync-qdevice'",
        ));
    }
    let other = node_with_certificate(node, &devices, conf)?;
    devices.make_room(transaction, own)?;
    devices.copy(&other, own)?;
    devices.start(transaction, own)?;
    devices.forget_old(own)
}

/// Another node that is in reach, and has the certificate.
fn node_with_certificate(
    node: Node<'_>,
    devices: &Devices<'_>,
    conf: &ClusterConf,
) -> CommandResult<String> {
    let mut last = CommandError::refused("no other node is online: its certificate is needed");
    let others = online_nodes(node.machine, conf)?.into_iter();
    for other in others.filter(|other| other.name != node.host.name.as_str()) {
        last = match devices.has_store(&other.name) {
            Ok(true) => return Ok(other.name),
            Ok(false) => CommandError::refused(format!(
                "node '{}' has no certificate of the QDevice: run 'pvecm qdevice setup --force'",
                other.name
            )),
            Err(failure) => failure,
        };
    }
    Err(last)
}
