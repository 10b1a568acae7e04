//! What the API service of a node does for each task.

use std::collections::BTreeSet;
use std::sync::Mutex;

use corosync_os::locks::Unpoisoned as _;
use nix::unistd::{AccessFlags, access};
use pmxcfs_core::layout;

use super::nodes::{KeyState, Outcome, Task};
use super::ring_key;
use crate::change::certs::under_locks;
use crate::change::step::Node;
use crate::change::{apply_conf, node_lock, proxmox_ve};
use crate::cluster::value::{NodeName, listed};
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::ring;
use crate::host::keys::cert::{self, authkey, rollover};
use crate::host::keys::token::Tokens;
use crate::host::keys::{rotated, rotation, ssh};
use crate::host::services::START_MESSAGING;
use crate::host::system::ThisMachine;
use crate::host::undo::journal;
use crate::host::{Host, clusterconf, files, pve};

/// Held while a task runs that is not quick. One of a killed command ends before those of the next run begin.
static TURN: Mutex<()> = Mutex::new(());

/// Runs a task for a member; returns the text of the answer.
pub(crate) fn answer(host: &Host, task: Task, input: &str) -> CommandResult<String> {
    let _turn = (!task.is_quick()).then(|| TURN.lock().unpoisoned());
    let machine = ThisMachine::leaving_signals_alone();
    let done = run(Node::new(host, &machine), task, input);
    let outcome: Outcome = done.map_err(|failure| failure.to_string());
    serde_json::to_string(&outcome).map_err(CommandError::failed)
}

pub(super) fn run(node: Node<'_>, task: Task, input: &str) -> CommandResult<String> {
    let host = node.host;
    match task {
        Task::Inspect => {
            return serde_json::to_string(&inspect(host)?).map_err(CommandError::failed);
        }
        // Each command takes its own lock first, so of two that begin at once, at least one sees the other.
        Task::Idle if input == host.name.as_str() => {}
        Task::Idle => drop(node_lock(host)?),
        Task::Check => {
            check(node)?;
            if ssh::root_key_is_exposed(host)? {
                return Ok(host.name.to_string());
            }
        }
        Task::Begin => {
            rotation::begin(&host.paths)?;
            rotated::retire(host)?;
        }
        Task::Purge => return purge(host),
        Task::RootKey => return Ok(ssh::renew_root_key(host)?.join("\n")),
        Task::Logins => {
            pve::need_quorum(&host.paths)?;
            // In this order, no old ticket can create a token that stays.
            authkey::replace(host)?;
            Tokens::new(&host.paths).withdraw(None)?;
        }
        Task::Stage => ring_key::stage(host, input)?,
        Task::Switch => ring_key::switch(node, input)?,
        Task::Install => ring_key::install(host, input)?,
        Task::Reload => ring::reload()?,
        Task::Discard => ring_key::discard(host)?,
        Task::Authority => under_locks(host, vec![cert::new_ca_key()?], |changes| {
            rollover::start_anew(changes, &cert::Circumstances::new(host))
        })?,
        Task::Certify => certify(node)?,
        Task::Finish => finish(node)?,
    }
    Ok(String::new())
}

fn inspect(host: &Host) -> CommandResult<KeyState> {
    let members = pve::members(&host.paths)?;
    let are_online = members.nodelist.keys().all(|it| members.is_online(it));
    let programs = corosync_client::host::programs().to_string();
    Ok(KeyState {
        key_steps: ring_key::key_steps(),
        is_lite: programs.contains("corosync-lite"),
        sees_all: are_online && pve::is_quorate(&host.paths),
        root_keys: Vec::from_iter(ssh::keys::fingerprints(&ssh::root_key(host)?)),
        ..ring_key::stored(host)?
    })
}

fn check(Node { host, machine }: Node<'_>) -> CommandResult {
    let refused = |text: &str| Err(CommandError::refused(text));
    if !machine.ring().corosync_runs() {
        return refused(&format!(
            "Corosync does not run: run {START_MESSAGING} there"
        ));
    }
    pve::need_quorum(&host.paths)?;
    if ring_key::key_steps().is_none() {
        return refused(
            "its Corosync cannot change the key while it runs: upgrade it to 3.1 or later",
        );
    }
    if let Some(broken) = journal::interrupted(&journal::directory(&host.paths))? {
        let command = broken.command;
        return refused(&format!(
            "'{command}' was interrupted: run 'pvecm undo' there"
        ));
    }
    // A Corosync that refuses to reload its file would keep the old key.
    let need_applied = || {
        let conf = clusterconf::read(host)?;
        if clusterconf::read_local(host)? != conf
            || machine.ring().active_version() != Some(conf.version())
        {
            return refused(
                "its Corosync does not have the cluster's corosync.conf: run 'pvecm doctor' there",
            );
        }
        Ok(())
    };
    // A reload may still be pending, such as one that an interrupted run has caused.
    apply_conf::await_applied(machine, || {
        Vec::from_iter(need_applied().err().map(|it| it.to_string()))
    })?;
    let directory = host.paths.corosync("");
    let writable = access(&directory, AccessFlags::W_OK);
    writable.map_err(|error| files::failed("write to", &directory, &error.into()))?;
    // Its certificate has to name one.
    host.address().map(drop)
}

/// The removed nodes that have left a directory, or whose keys `delnode` has noted.
pub(super) fn removed_nodes(host: &Host) -> CommandResult<Vec<NodeName>> {
    let mut names = BTreeSet::from_iter(clusterconf::removed_nodes(&host.paths));
    names.extend(ssh::removed::unpurged(host)?.into_keys());
    Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
}

fn purge(host: &Host) -> CommandResult<String> {
    let mut said = String::new();
    for name in removed_nodes(host)? {
        let lines = ssh::purge(host, &name)?.into_iter();
        said.extend(lines.map(|line| format!("removed: {line}\n")));
    }
    Ok(said)
}

fn certify(node: Node<'_>) -> CommandResult {
    let host = node.host;
    if cert::can_issue(host, host.name.as_str())? {
        under_locks(host, vec![cert::new_node_key()?], |changes| {
            cert::replace_key(changes, &cert::Circumstances::new(host))
        })?;
    }
    // Our own service follows the files.
    if host.has_proxmox_ve() {
        proxmox_ve::reload(node);
    }
    Ok(())
}

fn finish(node: Node<'_>) -> CommandResult {
    let host = node.host;
    if rotation::saved(&host.paths)?.is_some() {
        let _lock = clusterconf::lock(host)?;
        ring_key::put_back(node)?;
    }
    let exposed = ssh::exposed_members(host)?;
    if !exposed.is_empty() {
        return Err(CommandError::failed(format!(
            "a removed node still has root's SSH key of {}",
            listed(exposed)
        )));
    }
    if rollover::is_possible(host)? {
        under_locks(host, Vec::new(), |changes| {
            rollover::step(
                changes,
                &cert::Circumstances::new(host),
                rollover::Step::Finish,
            )
        })?;
    }
    // The next node of that name would get a certificate for the old key.
    for name in clusterconf::removed_nodes(&host.paths) {
        if cert::can_issue(host, &name)? {
            files::remove(&host.paths.node(&name, layout::node::KEY))?;
            files::remove(&host.paths.node(&name, layout::node::CERTIFICATE))?;
        }
    }
    rotated::retire(host)?;
    rotation::end(&host.paths)
}
