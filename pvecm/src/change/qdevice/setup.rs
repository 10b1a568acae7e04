//! `qdevice setup`: gives the cluster the vote of a server.
//!
//! The certificates come first, the configuration after them, and the services last: until then, the
//! votes are counted as before. The setup is complete when every node has the server's vote.

use std::net::IpAddr;

use clap::Args;
use corosync_os::text::ShellCommand;
use ipnet::IpNet;

use super::VOTE;
use super::checks::{self, Found};
use super::nodes::Devices;
use super::server::Server;
use crate::change::diff::version_change;
use crate::change::step::{self, Change, Node, Step, print_plan};
use crate::change::{self, apply_conf, need_root};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::value::network;
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::qdevice;
use crate::host::remote::connection::{Run, ssh_program};
use crate::host::system::{Machine, ThisMachine, poll_for};
use crate::host::terminal::output::waiting;
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, clusterconf, pve};

/// `qdevice setup`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Setup {
    /// IP address of the server, a host outside the cluster with the package corosync-qnetd
    pub address: IpAddr,
    /// Network from which the nodes must reach the server
    #[arg(long, value_parser = network)]
    pub network: Option<IpNet>,
    /// Replace an existing QDevice or its certificates, or accept an odd number of nodes
    #[arg(long)]
    pub force: bool,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Sets up the QDevice.
///
/// # Errors
/// If a check fails; nothing was changed then. If a step fails, all changes are rolled back.
pub(crate) fn setup(host: &Host, args: &Setup) -> CommandResult {
    need_root()?;
    let shown = || ShellCommand::new("ssh").arg(args.address.to_string());
    let run = |name: &str, words: &[String]| ssh_program(name, words).shown_as(shown()).output();
    if args.dry_run {
        change::warn_interrupted(host);
        let machine = ThisMachine::leaving_signals_alone();
        return print_plan(&Work::prepare(host, &machine, args, &run)?);
    }
    make(host, &ThisMachine::catching_signals()?, args, &run)
}

/// [`setup`] on any machine.
pub(crate) fn make(
    host: &Host,
    machine: &dyn Machine,
    args: &Setup,
    run: Run<'_>,
) -> CommandResult {
    let _node_lock = change::begin(host)?;
    let mut work = Work::prepare(host, machine, args, run)?;
    let told = |_: &CommandError| machine.report("the setup failed; rolling back the changes");
    let command = ShellCommand::new("pvecm qdevice setup").arg(args.address.to_string());
    step::run_with(work.node, command.as_str(), &mut work, None, told)
        .map_err(|undone| undone.context(host, "the QDevice was not set up"))?;
    machine.report(&format!(
        "the cluster has the vote of {}: 'pvecm qdevice status' shows it",
        args.address
    ));
    Ok(())
}

/// The setup, after all checks have passed.
struct Work<'a> {
    node: Node<'a>,
    devices: Devices<'a>,
    server: Server<'a>,
    /// Certificate of the server's CA.
    ca: String,
    cluster: String,
    old: ClusterConf,
    new: ClusterConf,
    nodes: Vec<NodeEntry>,
    found: Vec<Found>,
    /// The certificate of the cluster: first the request, then the signed one.
    certificate: String,
}

impl<'a> Work<'a> {
    /// Runs all checks before anything changes.
    fn prepare(
        host: &'a Host,
        machine: &'a dyn Machine,
        args: &Setup,
        run: Run<'a>,
    ) -> CommandResult<Self> {
        pve::need_quorum(&host.paths)?;
        let old = clusterconf::read(host)?;
        let nodes = checks::all_online(machine, &old)?;
        check_conf(&old, &nodes, args)?;
        let mut new = old.clone();
        new.put_device(args.address);
        clusterconf::check(host, &new)?;
        let node = Node { host, machine };
        let devices = Devices::new(node);
        let mut server = Server::new(host, args.address, run);
        server.open()?;
        let cluster = old.cluster_name().unwrap_or_default().to_owned();
        let state = server.inspect(&cluster)?;
        let found = nodes
            .iter()
            .map(|node| checks::inspect(&devices, &node.name, args.address));
        let found: Vec<Found> = found.collect::<CommandResult<_>>()?;
        let mut faults = Vec::from_iter(state.fault);
        // The server's tool may be missing, or look for another socket, so only the nodes can tell.
        if faults.is_empty() && !state.is_running && found.iter().all(|it| it.is_cut_off) {
            faults.push(format!(
                "the QNetd server on '{}' is not running, or no node reaches its TCP port 5403: run \
                 'systemctl enable --now corosync-qnetd' there, and check the firewalls",
                args.address
            ));
        }
        if state.is_known && !old.has_device() && !args.force {
            faults.push(format!(
                "the server has another cluster with the name '{cluster}', and would take both for \
                 one: use another server, or --force if it is this one"
            ));
        }
        // Without its service, the server is unreachable for all nodes.
        let is_up = faults.is_empty();
        for mut found in found.iter().cloned() {
            found.is_cut_off &= is_up;
            faults.extend(found.faults(args.address, args.network));
            if found.has_store && !args.force {
                faults.push(format!(
                    "QDevice certificate store already initialised, set force to delete! (node \
                     '{}')",
                    found.name
                ));
            }
        }
        if !faults.is_empty() {
            return Err(CommandError::refused(faults.join("\n")));
        }
        Ok(Self {
            node,
            devices,
            server,
            ca: state.ca,
            cluster,
            old,
            new,
            nodes,
            found,
            certificate: String::new(),
        })
    }

    fn own(&self) -> &'a str {
        self.node.host.name.as_str()
    }

    /// Has the services start again after a rollback.
    fn note_running(&mut self, transaction: &mut Transaction) -> CommandResult {
        let mut running = self.found.iter().filter(|found| found.runs);
        running.try_for_each(|found| self.devices.restart_later(transaction, &found.name))
    }

    /// Creates the private key and the certificate request on this node.
    fn request(&mut self, transaction: &mut Transaction) -> CommandResult {
        self.devices.make_room(transaction, self.own())?;
        let request = self.devices.request(self.own(), &self.ca, &self.cluster)?;
        self.certificate = request;
        Ok(())
    }

    fn sign(&mut self) -> CommandResult {
        self.certificate = self.server.sign(&self.cluster, &self.certificate)?;
        Ok(())
    }

    fn import(&mut self) -> CommandResult {
        let (own, certificate) = (self.own(), &self.certificate);
        self.devices.import(own, certificate)
    }

    fn copy(&mut self, transaction: &mut Transaction, to: &str) -> CommandResult {
        self.devices.make_room(transaction, to)?;
        self.devices.copy(self.own(), to)
    }

    fn configure(&mut self, transaction: &mut Transaction) -> CommandResult {
        apply_conf::write_and_wait(self.node, transaction, &self.old, &self.new, &self.nodes)
    }

    /// Waits until every node has the vote.
    fn await_vote(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let without = || -> Vec<&str> {
            let with = machine.ring().with_device_vote();
            let has = |node: &&NodeEntry| node.id.is_some_and(|id| with.contains(&id));
            let without = self.nodes.iter().filter(|node| !has(node));
            without.map(|node| node.name.as_str()).collect()
        };
        let _waiting = waiting("the vote of the QDevice on all nodes");
        let voted = poll_for(machine, VOTE, || without().is_empty().then_some(()))?;
        voted.ok_or_else(|| {
            let state =
                qdevice::report(&host.paths).and_then(|report| report.get("State").cloned());
            CommandError::failed(format!(
                "{} gives no vote to {} within {} seconds (connection of this node: {}); see \
                 'journalctl -u corosync-qdevice' there, and 'journalctl -u corosync-qnetd' on the \
                 server",
                self.server.address,
                without().join(", "),
                VOTE.as_secs(),
                state.unwrap_or_else(|| "none".to_owned())
            ))
        })
    }

    /// Deletes what the rollback would have restored.
    fn forget_old(&mut self) -> CommandResult {
        for node in &self.nodes {
            if let Err(failure) = self.devices.forget_old(&node.name) {
                // The cluster works without that.
                self.node.machine.report(&format!("warning: {failure}"));
            }
        }
        Ok(())
    }
}

impl<'a> Change<'a> for Work<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let (own, server) = (self.own(), self.server.address);
        let mut steps = vec![
            Step::new(
                format!(
                    "create a key for cluster '{}' on node '{own}'",
                    self.cluster
                ),
                |it: &mut Self, transaction| {
                    it.note_running(transaction)?;
                    it.request(transaction)
                },
            )
            .reports("INFO: generating cert request"),
            Step::repeatable(format!("have {server} sign its certificate"), Self::sign)
                .reports("INFO: sign and export cluster cert"),
            Step::repeatable("import the certificate", Self::import)
                .reports("INFO: import certificate"),
        ];
        let others = self.nodes.iter().filter(|node| node.name != own);
        steps.extend(others.map(|node| {
            let name = node.name.clone();
            let description = format!("copy key and certificate to node '{name}'");
            let reports = format!("INFO: copy and import pk12 cert to node '{name}'");
            Step::new(description, move |it: &mut Self, transaction| {
                it.copy(transaction, &name)
            })
            .reports(reports)
        }));
        let version = version_change(&self.old, &self.new);
        steps.push(
            Step::new(format!("write {version}"), Self::configure)
                .reports("INFO: add QDevice to cluster configuration"),
        );
        steps.extend(self.nodes.iter().map(|node| {
            let name = node.name.clone();
            let description = format!("start and enable corosync-qdevice on node '{name}'");
            let reports =
                format!("INFO: start and enable corosync qdevice daemon on node '{name}'...");
            Step::new(description, move |it: &mut Self, transaction| {
                it.devices.start(transaction, &name)
            })
            .reports(reports)
        }));
        steps.push(Step::repeatable(
            format!("wait until all nodes have the vote of {server}"),
            Self::await_vote,
        ));
        if self.found.iter().any(|found| found.has_store) {
            let forget = Step::repeatable("delete the replaced certificates", Self::forget_old);
            steps.push(forget.irreversible());
        }
        steps
    }
}

/// Checks the configuration.
fn check_conf(conf: &ClusterConf, nodes: &[NodeEntry], args: &Setup) -> CommandResult {
    let refused = |text: String| Err(CommandError::refused(text));
    if conf.has_device() && !args.force {
        return refused(
            "QDevice already configured! 'pvecm qdevice status' shows it, --force replaces it"
                .to_owned(),
        );
    }
    if nodes.len() < 2 {
        return refused(
            "a cluster of one node has no use for another vote: add a node first".to_owned(),
        );
    }
    if !nodes.len().is_multiple_of(2) && !args.force {
        return refused(format!(
            "Clusters with an odd node count are not officially supported! Without a QDevice, {} of {} nodes \
             may fail; with one, all but one may, but none while the server is down: use --force to accept that",
            (nodes.len() - 1) / 2,
            nodes.len()
        ));
    }
    if let Some(node) = nodes.iter().find(|node| node.votes != 1) {
        return refused(format!(
            "node '{}' has {} votes, but a QDevice needs one vote on each node: set 'quorum_votes: 1' for it in \
             /etc/pve/corosync.conf, and increment config_version",
            node.name, node.votes
        ));
    }
    let at = args.address.to_string();
    match nodes
        .iter()
        .find(|node| node.addresses.values().any(|it| *it == at))
    {
        None => Ok(()),
        Some(node) => refused(format!(
            "{at} is node '{}', whose vote would be lost together with the server's: use a host outside the \
             cluster",
            node.name
        )),
    }
}
