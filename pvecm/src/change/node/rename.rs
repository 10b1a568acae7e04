//! `node rename`: changes the name of this node.
//!
//! The cluster file system uses the host name from the time when it started. It is therefore
//! restarted first, and again at the end to announce the address under the new name. In between,
//! everything in the node's old directory is moved to the new one. The configuration is changed
//! last; then the old name is unknown. An error or signal before that moves everything back,
//! including what an earlier run has moved. After that, only the remains of the old name are left
//! to remove.
//!
//! Proxmox VE's HA services stay stopped after an error: they could only start under the new name, and a
//! manager on a node that the cluster does not know keeps its lock and does nothing.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use corosync_os::text::ShellCommand;
use pmxcfs_client::members::Members;
use pmxcfs_core::layout;

use super::{Ring, named, references, restart};
use crate::change::apply_conf::{await_applied, pending};
use crate::change::leftovers::{Leftovers, READ_ONLY_MAX};
use crate::change::proxmox_ve::Firewall;
use crate::change::step::{self, Change, Node, Step};
use crate::change::{dependents, ha};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};
use crate::host::files::{self, failed};
use crate::host::keys::ssh;
use crate::host::keys::updatecerts::own_files;
use crate::host::lock::LockGuard;
use crate::host::network::hosts;
use crate::host::services::{FILE_SYSTEM, Verb};
use crate::host::system::Machine;
use crate::host::{Host, clusterconf, pve};

/// Files that are created again under the new name instead of moved.
const MADE_ANEW: [&str; 4] = [
    layout::node::KEY,
    layout::node::CERTIFICATE,
    layout::node::HOST_KEYS,
    layout::node::ROOT_KEYS,
];

/// The renaming of this node.
pub(super) struct Rename<'a> {
    node: Node<'a>,
    ring: &'a Ring,
    old: NodeName,
    new: NodeName,
    entry: Entry,
    /// Whether the cluster file system uses another name and must restart.
    restarts: bool,
    lock: Option<LockGuard>,
    ha: ha::Services,
    /// Whether `ha` may be stopped.
    is_ha_stopped: bool,
    firewall: Option<Firewall>,
    /// What became of the moved files after an error; nothing if they were not moved back.
    back: Option<String>,
}

/// This node's entry in the cluster configuration.
enum Entry {
    /// It has the old name.
    Old {
        before: Box<ClusterConf>,
        after: Box<ClusterConf>,
    },
    /// It has the new name already, from an interrupted run.
    New,
    /// This node is not in a cluster; its database has the host name of the machine that wrote it.
    None,
}

impl<'a> Rename<'a> {
    /// Runs all possible checks before anything changes.
    pub(super) fn prepare(
        node: Node<'a>,
        ring: &'a Ring,
        old: &NodeName,
        new: &NodeName,
    ) -> CommandResult<Self> {
        let Node { host, machine } = node;
        if old == new {
            return Err(CommandError::usage("the two names are the same"));
        }
        for line in dependents::of_name(host, old.as_str())? {
            machine.report(&line);
        }
        // No guest starts once the host has another name, so all that can refuse comes first.
        if host.name == *old {
            refuse_early(host, old, new)?;
        }
        refuse_hostname(node, new)?;
        let served = pve::members(&host.paths)?.nodename;
        let found = |entry| Self {
            node,
            ring,
            old: old.clone(),
            new: new.clone(),
            entry,
            restarts: served != new.as_str(),
            lock: None,
            ha: ha::Services::running_or_enabled(host),
            is_ha_stopped: false,
            firewall: None,
            back: None,
        };
        if !host.paths.has_cluster() {
            if !host.paths.node(old.as_str(), "").is_dir() {
                return Err(CommandError::refused(format!(
                    "this node is not in a cluster, and its database has no files of a node '{old}'"
                )));
            }
            // Elsewhere, such settings are only left in the database of another machine.
            if host.has_proxmox_ve() {
                refuse_bound(host, old, new)?;
            }
            return Ok(found(Entry::None));
        }
        let conf = clusterconf::read(host)?;
        let (before, after) = (conf.node(old.as_str()), conf.node(new.as_str()));
        let own = match (&before, &after) {
            (Some(_), Some(_)) => return Err(taken(new)),
            (Some(own), None) | (None, Some(own)) => own,
            (None, None) => {
                return Err(CommandError::refused(format!(
                    "Node/IP: {old} is not a known host of the cluster."
                )));
            }
        };
        let id = machine.ring().own_id()?;
        if own.id != Some(id) {
            return Err(CommandError::refused(format!(
                "this machine is node {id} of the cluster, and '{}' is another one: run the command there",
                own.name
            )));
        }
        named(host, new.as_str(), address(new, machine)?, machine)?;
        if before.is_none() {
            return Ok(found(Entry::New));
        }
        refuse_own_name(own, old)?;
        refuse_bound(host, old, new)?;
        let mut renamed = conf.clone();
        let changed = renamed.rename_node(old.as_str(), new);
        changed.map_err(CommandError::refused)?;
        Ok(found(Entry::Old {
            before: Box::new(conf),
            after: Box::new(renamed),
        }))
    }

    /// Runs the steps.
    pub(super) fn run(mut self, lock: Option<LockGuard>) -> CommandResult {
        self.lock = lock;
        self.firewall = Some(Firewall::hold(self.node.host)?);
        let Err(undone) = step::run(self.node, "pvecm node rename", &mut self, None) else {
            return Ok(());
        };
        if self.is_ha_stopped {
            self.node.machine.report(
                "the HA services of this node stay stopped until the command has succeeded, or the \
                 node has its old name back and is rebooted",
            );
        }
        let failure = match undone.is_incomplete() {
            true => undone.context(self.node.host, "the rename failed"),
            false => undone.failure,
        };
        Err(match self.back {
            Some(back) => CommandError::failed(format!("{failure}\n{back}")),
            None => failure.after_changes(),
        })
    }

    fn is_alone(&self) -> bool {
        matches!(self.entry, Entry::None)
    }
}

impl<'a> Change<'a> for Rename<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let Self { old, new, .. } = self;
        let mut steps = Vec::new();
        if !self.ha.is_empty() {
            steps.push(Step::repeatable(
                self.ha.describe(Verb::Stop),
                Self::stop_ha,
            ));
        }
        if self.restarts {
            let description = format!("restart {FILE_SYSTEM}, which serves as '{new}' then");
            steps.push(Step::repeatable(description, |it: &mut Self| {
                let serves = |members: &Members| members.nodename == it.new.as_str();
                restart(it.node, &serves)
            }));
        }
        let description = format!("make directories, certificate and keys of node '{new}'");
        let [schedule, _] = own_files(&self.node.host.paths);
        // Without a journal, a killed command can be repeated however late.
        let make_files = match schedule.is_symlink() {
            true => Step::repeatable(description, |it: &mut Self| it.node.update_files()),
            false => Step::new(description, |it: &mut Self, transaction| {
                it.node.update_files_in(transaction)
            }),
        };
        steps.extend([
            make_files.undone_by(Self::move_back),
            Step::repeatable(
                format!("move guests and other files from nodes/{old} to nodes/{new}"),
                Self::move_files,
            ),
        ]);
        if let Entry::Old { after, .. } = &self.entry {
            let description = format!(
                "write version {} of '{}' with the new name",
                after.version(),
                self.node.host.paths.cluster_conf().display()
            );
            steps.push(Step::repeatable(description, Self::write_conf));
        }
        if !self.is_alone() {
            let description = format!(
                "restart {FILE_SYSTEM}, which announces the address of '{new}' to the other nodes"
            );
            steps.push(Step::repeatable(description, |it: &mut Self| it.announce()).irreversible());
        }
        let description =
            format!("have the services, and the lists of nodes in /etc/pve, use '{new}'");
        steps.push(Step::repeatable(description, Self::follow).irreversible());
        let description =
            format!("remove what is left of '{old}', and keep a copy of its directory");
        steps.push(Step::repeatable(description, Self::finish).irreversible());
        steps.extend(self.ha.start(self.node));
        steps
    }
}

impl Rename<'_> {
    fn stop_ha(&mut self) -> CommandResult {
        self.is_ha_stopped = true;
        self.ha.control(self.node, Verb::Stop)?;
        match self.entry {
            Entry::New => Ok(()),
            // HA may have brought a guest since the checks.
            _ => refuse_bound(self.node.host, &self.old, &self.new),
        }
    }

    fn follow(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let followed = references::follow(host, self.old.as_str(), self.new.as_str());
        if let Some(firewall) = self.firewall.take() {
            firewall.release_renamed(self.node);
        }
        for file in followed? {
            machine.report(&format!("'{file}' has the new name"));
        }
        Ok(())
    }

    /// Writes the configuration with the new name, and waits until all nodes have applied it.
    fn write_conf(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let Entry::Old { before, after } = &self.entry else {
            return Ok(());
        };
        clusterconf::unchanged(host, before)?;
        if let Some(lock) = &self.lock {
            lock.renew()?;
        }
        clusterconf::write(host, &after.text())?;
        let applied = await_applied(machine, || pending(machine, after, &self.ring.there));
        applied.map_err(|failure| {
            failure.context(format!(
                "the new name is in the configuration, but not all nodes have that: run the \
                 command again when they are there ('{}' is not completely removed yet)",
                self.old
            ))
        })
    }

    /// The last step, after the configuration has the new name.
    fn finish(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let Self { old, new, .. } = &*self;
        for line in purge_name(host, old)? {
            machine.report(&line);
        }
        machine.report(&format!("node '{old}' is called '{new}' now"));
        for line in Leftovers::find(host, old)?.report(host)? {
            machine.report(&line);
        }
        if !self.is_alone() {
            machine.report(&format!(
                "on the other nodes: replace '{old}' with '{new}' in /etc/hosts"
            ));
        }
        if !host.has_proxmox_ve() {
            machine.report(
                "services of this node that started under the old name have to start again, a \
                 reboot does that",
            );
        }
        Ok(())
    }

    /// Announces the address under the new name to the other nodes: addresses are stored by name
    /// and sent at startup. This node knows its own address immediately, so its state proves
    /// nothing.
    fn announce(&self) -> CommandResult {
        let is_told = |members: &Members| members.address(self.new.as_str()).is_some();
        restart(self.node, &is_told)
    }

    /// Moves everything into the new directory.
    fn move_files(&mut self) -> CommandResult {
        let machine = self.node.machine;
        let (from, to) = self.directories();
        let moved = move_files(&from, &to, &|| machine.checkpoint())?;
        machine.report(&format!("moved {moved} files to '{}'", to.display()));
        Ok(())
    }

    fn directories(&self) -> (PathBuf, PathBuf) {
        let paths = &self.node.host.paths;
        let (old, new) = (self.old.as_str(), self.new.as_str());
        (paths.node(old, ""), paths.node(new, ""))
    }

    /// Moves everything back, including files moved by earlier runs, and removes what was created.
    /// Not done if the configuration has the new name, or may have it.
    fn move_back(&mut self) {
        let Self { old, new, .. } = &*self;
        let host = self.node.host;
        let keeps_name = || {
            let now = clusterconf::read(host);
            now.is_ok_and(|now| now.node(new.as_str()).is_none())
        };
        if !self.is_alone() && !keeps_name() {
            return;
        }
        let (from, to) = self.directories();
        let moved = move_files(&to, &from, &|| Ok(()));
        let mut left = Vec::from_iter(moved.err().map(|failure| failure.to_string()));
        let still_there = |file: &PathBuf| format!("'{}' is still there", file.display());
        match remaining(&to) {
            Ok(files) => left.extend(files.iter().map(still_there)),
            Err(failure) => left.push(failure.to_string()),
        }
        if left.is_empty() {
            let purged = purge_name(host, new);
            left.extend(purged.err().map(|failure| failure.to_string()));
        }
        self.back = Some(if left.is_empty() {
            format!(
                "the cluster's files were restored: fix the problem and run the command again, or \
                 give this machine its old name back ({}) and restart pve-cluster",
                hostname(old)
            )
        } else {
            format!(
                "some files could not be moved back: {}; run the command again",
                left.join("; ")
            )
        });
    }
}

/// Removes what is left of a name that this node does not have in the cluster. Returns what was done.
fn purge_name(host: &Host, name: &NodeName) -> CommandResult<Vec<String>> {
    pve::when_writable(READ_ONLY_MAX, || ssh::disown(host, name))?;
    Leftovers::find(host, name)?.purge(host)
}

/// Rejects a rename that HA or another part of Proxmox VE cannot follow.
fn refuse_bound(host: &Host, old: &NodeName, new: &NodeName) -> CommandResult {
    ha::refuse_managed(host, &[old, new], "run this again, and then add it again")?;
    references::refuse_bound(host, old)
}

/// The checks that do not need the new host name.
fn refuse_early(host: &Host, old: &NodeName, new: &NodeName) -> CommandResult {
    if host.paths.has_cluster() {
        let conf = clusterconf::read(host)?;
        if conf.node(new.as_str()).is_some() {
            return Err(taken(new));
        }
        conf.node(old.as_str())
            .map_or(Ok(()), |own| refuse_own_name(&own, old))?;
    } else if !host.has_proxmox_ve() {
        return Ok(());
    }
    refuse_bound(host, old, new)
}

fn taken(name: &NodeName) -> CommandError {
    CommandError::refused(format!("the cluster has a node '{name}' already"))
}

/// Rejects a machine that does not have the new name yet.
fn refuse_hostname(node: Node<'_>, new: &NodeName) -> CommandResult {
    let Node { host, machine } = node;
    if host.name != *new {
        let text = files::read(&host.paths.at("etc/hosts"))?.unwrap_or_default();
        let known = machine.network().resolve(host.name.as_str());
        let at = known.into_iter().find(|ip| !ip.is_loopback());
        let line = at.map_or_else(String::new, |at| hosts::advice(&text, new.as_str(), at));
        return Err(CommandError::refused(format!(
            "this machine is called '{}': give it its new name first ({}, and {line}), then run this on \
             it again at once: no guest starts in between",
            host.name,
            hostname(new)
        )));
    }
    Ok(())
}

/// The command that sets the host name.
fn hostname(name: &NodeName) -> ShellCommand {
    ShellCommand::new("hostnamectl set-hostname").arg(name)
}

/// Rejects a rename if the ring finds the node by its old name.
fn refuse_own_name(own: &NodeEntry, old: &NodeName) -> CommandResult {
    let is_name = |text: &str| {
        let label = text.split('.').next().unwrap_or_default();
        text.parse::<IpAddr>().is_err() && label.eq_ignore_ascii_case(old.as_str())
    };
    let named = own.addresses.iter().find(|(_, text)| is_name(text));
    let Some((link, text)) = named else {
        return Ok(());
    };
    Err(CommandError::refused(format!(
        "the ring finds this node by its old name: link {link} is at '{text}'; run {} with its IP \
         address on another node first",
        ShellCommand::new("pvecm link set-address")
            .arg(link.to_string())
            .arg(old)
            .words("ADDRESS")
    )))
}

/// The address that the new name resolves to.
fn address(new: &NodeName, machine: &dyn Machine) -> CommandResult<IpAddr> {
    let found = machine.network().resolve(new.as_str());
    let found = found.into_iter().find(|ip| !ip.is_loopback());
    found.ok_or_else(|| {
        CommandError::refused(format!(
            "the name '{new}' does not resolve to an address that other nodes can reach: add a \
             line 'ADDRESS {new}' to /etc/hosts"
        ))
    })
}

/// Moves files from one directory to another, except those that exist there or are created again.
/// Returns the number of moved files.
fn move_files(from: &Path, to: &Path, step: &dyn Fn() -> CommandResult) -> CommandResult<usize> {
    let mut moved = 0;
    for entry in entries(from)? {
        let (path, target) = (from.join(&entry), to.join(&entry));
        if path.is_dir() {
            moved += move_files(&path, &target, step)?;
        } else if !is_made_anew(&entry) && !target.exists() {
            step()?;
            files::make_directory(to)?;
            fs::rename(&path, &target).map_err(|error| failed("move", &path, &error))?;
            moved += 1;
        }
    }
    Ok(moved)
}

/// Files in a directory tree that must not be lost: those of guests, and others that are not
/// created again.
fn remaining(directory: &Path) -> CommandResult<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in entries(directory)? {
        let path = directory.join(&entry);
        if path.is_dir() {
            found.extend(remaining(&path)?);
        } else if !is_made_anew(&entry) && entry != layout::node::LRM_STATUS {
            // HA's status is moved too, but HA and `updatecerts` may write it under both names.
            found.push(path);
        }
    }
    Ok(found)
}

fn is_made_anew(file: &OsStr) -> bool {
    MADE_ANEW.iter().any(|name| file == *name)
}

/// Entries of a directory; empty if it does not exist.
fn entries(directory: &Path) -> CommandResult<Vec<OsString>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    files::names(directory)
}
