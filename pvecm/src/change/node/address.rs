//! `node set-address`: changes the address of this node.
//!
//! The ring is changed first, while the cluster file system still announces the old address. An
//! interrupted command can so find out again which links must change.

use std::net::IpAddr;

use corosync_os::text::ShellCommand;
use pmxcfs_client::members::Members;

use super::{Ring, named, restart};
use crate::change::apply_conf::Rollout;
use crate::change::dependents;
use crate::change::link::{NewAddress, moved, refuse_taken};
use crate::change::proxmox_ve::{self, Firewall};
use crate::change::step::{self, Change, Node, Step};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::value::{NodeName, listed};
use crate::error::{CommandError, CommandResult};
use crate::host::lock::LockGuard;
use crate::host::services::FILE_SYSTEM;
use crate::host::system::Machine;
use crate::host::{clusterconf, pve};

/// The move of this node to another address.
pub(super) struct Move<'a> {
    node: Node<'a>,
    conf: ClusterConf,
    ring: &'a Ring,
    /// The address by which the cluster knows this node, if it is different.
    old: Option<IpAddr>,
    new: IpAddr,
    /// Whether the cluster file system announces another address and must restart.
    restarts: bool,
    /// Links on which the address must change.
    links: Vec<u8>,
    confs: Vec<ClusterConf>,
    lock: Option<LockGuard>,
    /// Whether the links are at the new address, so that errors no longer mean that nothing was
    /// changed.
    has_moved: bool,
}

/// Advice for a node whose address was changed too early.
pub(crate) fn out_of_reach(node: &NodeName, address: IpAddr) -> String {
    format!(
        "if this node has lost its old address already, give it back for a while and run this again; or \
         run {} on a member, copy its /etc/pve/corosync.conf to /etc/corosync/corosync.conf here, and \
         restart corosync; if all nodes have lost theirs, see 'pvecm help renumber'",
        ShellCommand::new("pvecm link set-address 0")
            .arg(node)
            .arg(address.to_string())
    )
}

impl<'a> Move<'a> {
    /// Runs all possible checks before anything changes.
    pub(super) fn prepare(
        at: Node<'a>,
        ring: &'a Ring,
        node: &NodeName,
        new: IpAddr,
        from: Option<IpAddr>,
    ) -> CommandResult<Self> {
        let Node { host, machine } = at;
        if *node != host.name {
            return Err(CommandError::refused(format!(
                "this is node '{}': run the command on '{node}', whose services and certificate change; \
                 'pvecm link set-address' changes a link from anywhere",
                host.name
            )));
        }
        let conf = clusterconf::read(host)?;
        let name = node.as_str();
        let own = conf.node(name).ok_or_else(|| {
            CommandError::refused(format!(
                "node '{name}' is not in the cluster's configuration"
            ))
        })?;
        let all: Vec<u8> = own.addresses.keys().copied().collect();
        refuse_taken(&conf, name, &all, &new.to_string())?;
        let members = pve::members(&host.paths)?;
        let told = members.address(name);
        let old = from.or(told).filter(|old| *old != new);
        // Before the admin is asked to prepare the host.
        let mentions = old.map(|old| dependents::of_address(host, old, new));
        for line in mentions.transpose()?.unwrap_or_default() {
            machine.report(&line);
        }
        named(host, name, new, machine)?;
        let places = places(&own, ring, machine)?;
        let behind = places.iter().filter(|place| place.has_to_move(old, new));
        let links: Vec<u8> = behind.map(|place| place.link).collect();
        let confs = match links.is_empty() {
            true if old.is_none() && !places.iter().any(|place| place.is_at(new)) => {
                return Err(CommandError::refused(format!(
                    "the cluster file system announces '{new}' already, but no link of '{name}' \
                     uses it: {}; name the old address with '--from OLD' to change the links that \
                     use it",
                    words(&places)
                )));
            }
            true => Vec::new(),
            false => {
                let moving = NewAddress {
                    node: name,
                    links: &links,
                    address: &new.to_string(),
                    is_own: true,
                    local: &machine.network().addresses()?,
                };
                moved(&conf, &moving)?
            }
        };
        let restarts = told.is_some_and(|told| told != new);
        Ok(Self {
            node: at,
            conf,
            ring,
            old,
            new,
            restarts,
            links,
            has_moved: restarts && confs.is_empty(),
            confs,
            lock: None,
        })
    }

    /// Runs the steps.
    pub(super) fn run(mut self, lock: Option<LockGuard>) -> CommandResult {
        self.lock = lock;
        let ended = step::run(self.node, "pvecm node set-address", &mut self, None);
        ended.map_err(|undone| match self.has_moved {
            true => undone.failure.after_changes(),
            false => undone.failure,
        })
    }
}

impl<'a> Change<'a> for Move<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let mut steps = Vec::new();
        if let Some(last) = self.confs.last() {
            let description = format!(
                "move link {} to '{}' in {} steps: versions {} to {} of '{}'",
                listed(&self.links),
                self.new,
                self.confs.len(),
                self.conf.version() + 1,
                last.version(),
                self.node.host.paths.cluster_conf().display()
            );
            steps.push(Step::repeatable(description, Self::move_links));
        }
        if self.restarts {
            let description = format!(
                "restart {FILE_SYSTEM}, which announces '{}' to the other nodes",
                self.new
            );
            steps.push(Step::repeatable(description, Self::restart));
        }
        steps.extend([
            Step::repeatable(
                "issue a certificate with the new address, unless the current one has it",
                |it: &mut Self| it.node.update_files(),
            ),
            Step::repeatable("have the API services take the certificate", Self::finish)
                .irreversible(),
        ]);
        steps
    }
}

impl Move<'_> {
    fn move_links(&mut self) -> CommandResult {
        let rollout = Rollout {
            node: self.node,
            old: &self.conf,
            confs: &self.confs,
            online: &self.ring.there,
        };
        rollout.run(self.lock.take())?;
        self.has_moved = true;
        let mut places = self.places()?;
        let is_late = |place: &Place| self.links.contains(&place.link) && !place.is_at(self.new);
        places.retain(is_late);
        if places.is_empty() {
            return Ok(());
        }
        Err(CommandError::failed(format!(
            "not all links have come to '{}': {}; see 'pvecm status', and run the command again",
            self.new,
            words(&places)
        )))
    }

    fn restart(&mut self) -> CommandResult {
        let name = self.node.host.name.as_str();
        let tells = |members: &Members| members.address(name) == Some(self.new);
        let _firewall = Firewall::hold(self.node.host)?;
        restart(self.node, &tells)
    }

    fn finish(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let name = host.name.as_str();
        proxmox_ve::reload(self.node);
        let places = self.places()?;
        machine.report(&match places.iter().any(|place| place.is_at(self.new)) {
            true => format!("node '{name}' is at '{}'", self.new),
            false => format!(
                "node '{name}' has the address '{}', its links stay: {}",
                self.new,
                words(&places)
            ),
        });
        let Some(old) = self.old else {
            return Ok(());
        };
        let mentions = dependents::of_address(host, old, self.new)?;
        mentions.iter().for_each(|line| machine.report(line));
        let when = match mentions.is_empty() {
            true => "",
            false => ", but only when those lines are changed and applied",
        };
        machine.report(&format!(
            "on the other nodes: replace '{old}' with '{}' in /etc/hosts; here{when}: remove \
             '{old}' from the settings of its interface (but not from the running interface: the \
             kernel may remove other addresses of that network with it, unless \
             net.ipv4.conf.all.promote_secondaries is 1)",
            self.new
        ));
        Ok(())
    }

    /// The places of this node on all links.
    fn places(&self) -> CommandResult<Vec<Place>> {
        let Node { host, machine } = self.node;
        let conf = clusterconf::read(host)?;
        match conf.node(host.name.as_str()) {
            Some(own) => places(&own, self.ring, machine),
            None => Ok(Vec::new()),
        }
    }
}

/// The address of this node on a link.
struct Place {
    link: u8,
    /// As configured.
    text: String,
    configured: Vec<IpAddr>,
    /// In the running ring, which resolves host names only once.
    running: Option<IpAddr>,
}

impl Place {
    fn is_at(&self, address: IpAddr) -> bool {
        let runs_there = self.running.is_none_or(|running| running == address);
        self.configured.contains(&address) && runs_there
    }

    fn has_to_move(&self, old: Option<IpAddr>, new: IpAddr) -> bool {
        let is_old = old.is_some_and(|old| {
            self.configured.contains(&old) && self.configured != [new] || self.running == Some(old)
        });
        is_old || self.configured.contains(&new) && !self.is_at(new)
    }
}

fn places(own: &NodeEntry, ring: &Ring, machine: &dyn Machine) -> CommandResult<Vec<Place>> {
    let running = ring.running(machine)?;
    let place = |(link, text): (&u8, &String)| Place {
        link: *link,
        text: text.clone(),
        configured: match text.parse() {
            Ok(address) => vec![address],
            Err(_) => machine.network().resolve(text),
        },
        running: running.get(link).copied(),
    };
    Ok(own.addresses.iter().map(place).collect())
}

fn words(places: &[Place]) -> String {
    let word = |place: &Place| match place.running {
        Some(running) if place.text.parse() != Ok(running) => {
            format!("link {} is at '{}' ({running})", place.link, place.text)
        }
        _ => format!("link {} is at '{}'", place.link, place.text),
    };
    listed(places.iter().map(word))
}
