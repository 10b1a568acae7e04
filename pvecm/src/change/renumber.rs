//! `renumber`: brings a cluster back whose hosts all have other addresses.
//!
//! It needs no other node: each makes the same configuration from the one that it has. Every step can be
//! repeated, so an interrupted command is run again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use pmxcfs_client::mount::State;

use super::ceph::Fate;
use super::diff::version_change;
use super::proxmox_ve::{self, Firewall};
use super::step::{self, Change, Node, Step, print_plan};
use crate::change::{self, need_root};
use crate::cluster::conf::ClusterConf;
use crate::cluster::renumbering::{Move, Renumbering};
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::conf_file;
use crate::host::daemon_report;
use crate::host::files::{self, PUBLIC};
use crate::host::pve;
use crate::host::services::{self, FILE_SYSTEM, MESSAGING, Verb};
use crate::host::system::{ThisMachine, online_nodes, poll_for};
use crate::host::terminal::output::waiting;
use crate::host::{Host, clusterconf};

/// How long to wait for the nodes that have moved already.
const QUORUM: Duration = Duration::from_secs(15);

/// `renumber`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Renumber {
    /// Two networks, such as 10.0.0.0/24=10.1.0.0/24, or two addresses
    #[arg(value_name = "OLD=NEW", required = true)]
    moves: Vec<Move>,
    /// Print the steps without changing anything
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
pub(crate) fn run(host: &Host, args: &Renumber) -> CommandResult {
    need_root()?;
    let moves = Renumbering::new(&args.moves).map_err(CommandError::refused)?;
    let machine = &ThisMachine::catching_signals()?;
    let _lock = change::begin_unless(args.dry_run, host)?;
    let mut it = Renumbered::prepare(Node { host, machine }, moves)?;
    if args.dry_run {
        return print_plan(&it);
    }
    step::run(it.node, "pvecm renumber", &mut it, None).map_err(|undone| {
        CommandError::failed(format!(
            "{}; fix that, and run the command again",
            undone.failure
        ))
    })
}

struct Renumbered<'a> {
    node: Node<'a>,
    moves: Renumbering,
    old: ClusterConf,
    new: ClusterConf,
    /// Whether the node is back in its cluster already.
    is_back: bool,
    firewall: Option<Firewall>,
}

impl<'a> Renumbered<'a> {
    fn prepare(node: Node<'a>, moves: Renumbering) -> CommandResult<Self> {
        let Node { host, machine } = node;
        let old = newest_conf(host)?;
        let new = moves.conf(&old).map_err(CommandError::refused)?;
        let has_others = online_nodes(machine, &old).is_ok_and(|online| online.len() > 1);
        if has_others && new != old {
            return Err(CommandError::refused(
                "this node reaches others at their old addresses: move them one by one, with 'pvecm node \
                 set-address'",
            ));
        }
        for line in super::dependents::of_links(host, &old, &new, |moves| Fate::Renumbered(moves))?
        {
            machine.report(&line);
        }
        check_addresses(node, &moves, &new)?;
        let is_back = has_others && pve::state(&host.paths) == State::Writable;
        Ok(Self {
            node,
            moves,
            old,
            new,
            is_back,
            firewall: None,
        })
    }

    fn control(&self, verb: Verb) -> CommandResult {
        self.node
            .machine
            .services()
            .control(verb.word(), &[FILE_SYSTEM, MESSAGING])
    }

    fn write_hosts(&mut self) -> CommandResult {
        let path = self.node.host.paths.at("etc/hosts");
        let old = files::read(&path)?.unwrap_or_default();
        let new = self.moves.hosts(&old);
        if new == old {
            return Ok(());
        }
        files::replace(&path.with_extension("before-renumber"), &old, PUBLIC)?;
        // In place: in a container, the file is a mount point.
        std::fs::write(&path, new).map_err(|error| files::failed("write", &path, &error))
    }

    /// The host's file comes first: with it, a repeated command does not raise the version again.
    fn write_conf(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let text = self.new.text();
        files::replace(&host.paths.local_conf(), &text, PUBLIC)?;
        let mut write = || match files::read(&host.paths.cluster_conf())? {
            Some(found) if found == text => Ok(()),
            _ => clusterconf::write(host, &text),
        };
        machine.services().in_local_mode(host, &mut write)
    }

    fn finish(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let is_quorate = || machine.ring().is_quorate(host).then_some(());
        let quorum = waiting("quorum");
        let found = poll_for(machine, QUORUM, is_quorate)?;
        drop(quorum);
        if found.is_some() {
            self.node.update_files()?;
            machine.report(
                "this node has quorum again; run the same command on the nodes that are offline",
            );
        } else {
            machine.report(
                "this node has moved; it has quorum again when the same command has run on most \
                 nodes",
            );
            if let Some(why) = daemon_report::wait(&host.paths) {
                machine.report(&why);
            }
            if host.has_proxmox_ve() {
                machine.report("then run it here again, for a certificate with the new address");
            }
        }
        // pvecm-serve renews the certificate once there is quorum.
        proxmox_ve::reload(self.node);
        let device = self.new.device().and_then(|it| it.host.parse().ok());
        if let Some(server) = device.and_then(|it| self.moves.moved(it)) {
            machine.report(&format!(
                "if the server of the QDevice has moved too: when all nodes are back, run 'pvecm \
                 qdevice remove' and 'pvecm qdevice setup {server}'"
            ));
        }
        Ok(())
    }
}

impl<'a> Change<'a> for Renumbered<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let write = match self.new == self.old {
            true => format!("keep version {} of corosync.conf", self.new.version()),
            false => format!("write {}", version_change(&self.old, &self.new)),
        };
        let finish = Step::repeatable(
            "with quorum, issue a certificate for the new address",
            Self::finish,
        );
        let hosts = Step::repeatable("change the addresses in /etc/hosts", Self::write_hosts);
        if self.is_back {
            return vec![hosts, finish];
        }
        let start = |it: &mut Self| {
            it.control(Verb::Start)?;
            // The ring needs rules for the new addresses.
            it.firewall = None;
            services::start_device(&it.new, &|verb, units| {
                it.node.machine.services().control(verb, units)
            });
            Ok(())
        };
        vec![
            hosts.irreversible(),
            Step::repeatable("stop pve-cluster and corosync", |it: &mut Self| {
                it.firewall = Some(Firewall::hold(it.node.host)?);
                it.control(Verb::Stop)
            }),
            Step::repeatable(write.clone(), Self::write_conf).reports(write),
            Step::repeatable("start them again", start),
            finish,
        ]
    }
}

/// The configuration of the tree, or that of Corosync if it is newer.
fn newest_conf(host: &Host) -> CommandResult<ClusterConf> {
    let paths = [host.paths.local_conf(), host.paths.cluster_conf()];
    let confs = paths.iter().filter_map(|path| conf_file::read(path).ok()?);
    confs.max_by_key(ClusterConf::version).ok_or_else(|| {
        CommandError::refused(
            "this node has no usable corosync.conf; a standalone node only needs its line in \
             /etc/hosts",
        )
    })
}

/// Checks the addresses that the nodes will have.
fn check_addresses(node: Node<'_>, moves: &Renumbering, new: &ClusterConf) -> CommandResult {
    let Node { host, machine } = node;
    let local = machine.network().addresses()?;
    let mut taken = BTreeSet::<(u8, IpAddr)>::new();
    for entry in new.nodes() {
        for (link, text) in &entry.addresses {
            let found = text
                .parse()
                .ok()
                .or_else(|| new.ip_version().choose(&machine.network().resolve(text)));
            let Some(address) = found.map(|it| moves.moved(it).unwrap_or(it)) else {
                continue;
            };
            if entry.name == host.name.as_str() && !local.contains(&address) {
                return Err(CommandError::refused(format!(
                    "this node would have {address} on link {link}, which is on none of its interfaces: \
                     compare with 'ip address'"
                )));
            }
            if !taken.insert((*link, address)) {
                return Err(CommandError::refused(format!(
                    "two nodes would have {address}"
                )));
            }
        }
    }
    match taken.iter().any(|(_, address)| moves.is_new(*address)) {
        true => Ok(()),
        false => Err(CommandError::refused(
            "no node has one of these addresses in corosync.conf",
        )),
    }
}
