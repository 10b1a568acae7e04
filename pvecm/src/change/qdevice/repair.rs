//! `qdevice repair`: gives this node the certificate and service of the cluster's QDevice. A node that
//! joins gets them in the same way.

use std::time::Duration;

use super::nodes::Devices;
use super::{DryRun, VOTE};
use crate::change::step::{Change, Node, Step, print_plan, run_on_node};
use crate::change::{self, need_root};
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::qdevice::{self, Rejection};
use crate::host::system::{Machine as _, ThisMachine, online_nodes, poll_for};
use crate::host::terminal::output::waiting;
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, clusterconf, pve};

/// How long a server that does not respond is waited for.
const RESTART: Duration = Duration::from_secs(5);

/// Repairs the QDevice on this node.
///
/// # Errors
/// If there is none, no other node has the certificate, or the service does not start; this node is
/// then restored to its previous state. If the service gets no connection; the repair then stays.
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
    let mut repair = Repair {
        node,
        conf: conf.clone(),
    };
    run_on_node(node, "pvecm qdevice repair", &mut repair)?;
    machine.report("this node has the certificate and service of the QDevice");
    await_connection(node, &conf)
}

/// Waits until the service of this node is connected to the server.
fn await_connection(Node { host, machine }: Node<'_>, conf: &ClusterConf) -> CommandResult {
    let is_connected = || qdevice::report(&host.paths).filter(qdevice::is_connected);
    let Some(device) = conf.device().filter(|_| is_connected().is_none()) else {
        return Ok(());
    };
    let (server, cluster) = (&device.host, conf.cluster_name().unwrap_or_default());
    let _waiting = waiting("the connection to the QNetd server");
    // One that does not respond may be restarting.
    let shown = qdevice::certificate(&device, cluster);
    let timeout = if shown.is_ok() { VOTE } else { RESTART };
    if poll_for(machine, timeout, is_connected)?.is_some() {
        return Ok(());
    }
    Err(CommandError::failed(match shown {
        Ok(shown) => rejected(server, Rejection::of(&host.paths, &shown)),
        Err(error) => format!(
            "cannot connect to {server}: {error}; check 'systemctl status corosync-qnetd' there, and TCP \
             port {}",
            device.port
        ),
    }))
}

/// This node has the certificates of a node with the vote by now, if there is one.
fn rejected(server: &str, rejection: Rejection) -> String {
    format!("{server} {}; {}", rejection.what(), rejection.remedy(false))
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
/// If the package is missing, no other node has a certificate for the server's CA, or the service does not start.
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
    let cluster = conf.cluster_name().unwrap_or_default();
    if let Some(device) = conf.device()
        && let Some(rejection) = Rejection::foreseen(&node.host.paths, &device, cluster)
    {
        return Err(CommandError::failed(rejected(&device.host, rejection)));
    }
    devices.start(transaction, own)?;
    devices.forget_old(own)
}

/// Another node that is in reach, and has the certificate. One with the vote comes first, since its certificate works.
fn node_with_certificate(
    node: Node<'_>,
    devices: &Devices<'_>,
    conf: &ClusterConf,
) -> CommandResult<String> {
    let mut last = CommandError::refused("no other node is online: its certificate is needed");
    let (mut others, voting) = (
        online_nodes(node.machine, conf)?,
        node.machine.ring().with_device_vote(),
    );
    others.sort_by_key(|other| !other.id.is_some_and(|id| voting.contains(&id)));
    for other in others
        .into_iter()
        .filter(|other| other.name != node.host.name.as_str())
    {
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
