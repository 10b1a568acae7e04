//! Removes this node from the configuration of its cluster, while it still has quorum.
//!
//! Another node does that best, as it can also delete what is left afterwards. If none accepts root over SSH, or
//! they would lose quorum before that, this node does it: it gives up its votes, and drops its entry when the others do without them.
//!
//! Invariant: unless this fails, the cluster does not count this node's votes any more.

use std::time::Duration;

use corosync_os::text::ShellCommand;

use super::step::Node;
use super::{apply_conf, delnode, probation};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::error::{CommandError, CommandResult};
use crate::host::command::program_line;
use crate::host::keys::ssh;
use crate::host::keys::token::Tokens;
use crate::host::name::BESIDE;
use crate::host::system::{Machine, online_nodes, poll_for};
use crate::host::terminal::output::{notice, progress, waiting};
use crate::host::{clusterconf, parallel, wait};

/// How long the ring may take to follow a change of the configuration.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Removes this node; `others` are online.
///
/// # Errors
/// If it is still a member.
pub(super) fn depart(node: Node<'_>, others: &[NodeEntry]) -> CommandResult {
    let host = node.host;
    // A helper of an older version would keep them.
    Tokens::new(&host.paths).withdraw(Some(&host.name))?;
    if host.with_ssh(|| ask_others(node, others))? {
        return Ok(());
    }
    remove_self(node).map_err(|failure| failure.context("cannot remove this node from its cluster"))
}

/// Asks over SSH. Returns whether one of the others has removed this node.
fn ask_others(Node { host, machine }: Node<'_>, others: &[NodeEntry]) -> CommandResult<bool> {
    let mut rest = clusterconf::read(host)?;
    let is_listed = rest.remove_node(host.name.as_str()).is_ok();
    let can_help = !is_listed || delnode::keep_quorum(machine, &rest, others);
    let others = if can_help { others } else { &[] };
    let line = |name: &str, command: &str| {
        let mut line = machine.services().shell_on(host, name)?;
        line.push(command.to_owned());
        CommandResult::Ok(line)
    };
    let logins = Vec::from_iter(
        others
            .iter()
            .map(|it| (it.name.as_str(), line(&it.name, "true"))),
    );
    let helpers = parallel::map(&logins, |(name, line)| {
        program_line(line.as_ref().ok()?)
            .output()
            .ok()
            .map(|_| *name)
    });
    let helpers = Vec::from_iter(helpers.into_iter().flatten().flatten());
    let run_on = |name: &str, command: &str| program_line(&line(name, command)?).output();
    request_removal(&helpers, host.name.as_str(), machine, &run_on)
}

fn remove_self(node: Node<'_>) -> CommandResult {
    let Node { host, machine } = node;
    let own = host.name.as_str();
    // A helper may have done it before its connection broke.
    let Some(entry) = clusterconf::read(host)?.node(own) else {
        return Ok(());
    };
    machine.report("this node removes itself from the cluster");
    let (new, others) = drop_entry(node).map_err(|failure| {
        let give = |id, votes| machine.ring().give_votes(id, votes);
        let voted = (entry.votes > 0).then(|| probation::confirm(host, own, entry.votes, &give));
        match voted.transpose().and_then(|_| node.update_files()) {
            Ok(()) => failure,
            Err(next) => CommandError::failed(format!(
                "{failure}; it may be left without votes or SSH key ({next}): run 'pvecm leave' \
                 again"
            )),
        }
    })?;
    // This node requests the reload. A node that has made it no longer talks to this one.
    let ids: Vec<u32> = others.iter().filter_map(|it| it.id).collect();
    let _waiting = waiting(&format!(
        "the other nodes to apply version {}",
        new.version()
    ));
    let applied = wait::until(machine.time_limit(TIMEOUT), || {
        let versions = machine.ring().versions(&ids).unwrap_or_default();
        versions
            .values()
            .all(|it| *it >= new.version())
            .then_some(())
    });
    if applied.is_none() {
        notice(&format!(
            "warning: not all other nodes have applied version {}, so they may still count the vote of this one: \
             check 'pvecm status' there",
            new.version()
        ));
    }
    machine.report(&format!("node '{own}' was removed from the configuration"));
    notice(&format!(
        "its directory remains in the cluster; to remove it, run {} on a member",
        ShellCommand::new("pvecm delnode").arg(own).words("--purge")
    ));
    Ok(())
}

/// Returns the configuration without this node, and the other nodes that are online.
fn drop_entry(Node { host, machine }: Node<'_>) -> CommandResult<(ClusterConf, Vec<NodeEntry>)> {
    let own = host.name.as_str();
    let _lock = clusterconf::lock(host)?;
    let old = clusterconf::read(host)?;
    let mut silent = old.clone();
    silent.set_votes(own, 0).map_err(CommandError::refused)?;
    silent.set_probation(own);
    let mut new = silent.clone();
    new.remove_node(own).map_err(CommandError::refused)?;
    clusterconf::check(host, &new)?;
    let mut others = online_nodes(machine, &old)?;
    others.retain(|it| it.name != own);

    // Afterwards this node cannot change the cluster's files.
    for line in ssh::purge_own(host)? {
        machine.report(&format!("removed: {line}"));
    }
    clusterconf::replace(host, &old, &silent)?;
    let (before, after) = (
        NodeEntry::votes_of(&old.nodes()),
        NodeEntry::votes_of(&new.nodes()),
    );
    // Otherwise this version could end quorum; a QDevice gives no vote while a node has none. The next one then
    // follows at once: the reload comes a second after the last change.
    if NodeEntry::votes_of(&others) > after / 2 && !old.has_device() {
        apply_conf::await_version_on(machine, &silent, &online_nodes(machine, &old)?)?;
        if after < before {
            lower_expected(machine, before, after)?;
        }
    }
    clusterconf::replace(host, &silent, &new)?;
    Ok((new, others))
}

/// Corosync raises the expected votes again if it counts them before this node's own.
fn lower_expected(machine: &dyn Machine, old: u64, new: u64) -> CommandResult {
    let lower = || machine.ring().lower_expected(old, new);
    poll_for(machine, TIMEOUT, || lower().ok())?.map_or_else(lower, Ok)
}

/// Asks the nodes one at a time. A connection may break after the removal; the next request
/// then finds that this node is already removed.
fn request_removal(
    helpers: &[&str],
    own: &str,
    machine: &dyn Machine,
    run_on: &dyn Fn(&str, &str) -> CommandResult<String>,
) -> CommandResult<bool> {
    let command = ShellCommand::new("pvecm delnode").arg(own).words("--purge");
    let unknown = format!("{own} is not a known host");
    for name in helpers {
        let mut told = String::new();
        for _ in 0..2 {
            machine.checkpoint()?;
            match remove_on(name, own, run_on) {
                Ok(said) => {
                    progress(said.trim_end());
                    return Ok(true);
                }
                Err(failure) if failure.text().contains(&unknown) => return Ok(true),
                Err(failure) if failure.text() == told => {}
                Err(failure) => {
                    notice(failure.text());
                    failure.text().clone_into(&mut told);
                }
            }
        }
        if is_removed_on(name, own, run_on) {
            notice(&format!(
                "'{name}' has removed this node, but not everything that belongs to it: run {} there once it \
                 has quorum",
                command
            ));
            return Ok(true);
        }
    }
    Ok(false)
}

/// Has another node remove this one. On Proxmox VE this program has another name; if it is missing,
/// Proxmox VE's own does what it can.
fn remove_on(
    name: &str,
    own: &str,
    run_on: &dyn Fn(&str, &str) -> CommandResult<String>,
) -> CommandResult<String> {
    let words = ShellCommand::new("delnode").arg(own);
    let command = format!("$(command -v {BESIDE} || echo pvecm) {}", words.as_str());
    match run_on(name, &format!("{command} --purge")) {
        Err(failure) if failure.text().contains("Unknown option: purge") => {
            let said = run_on(name, &command)?;
            Ok(format!(
                "{said}on '{name}', remove '/etc/pve/nodes/{own}', and the key of 'root@{own}' from \
                 '/etc/pve/priv/authorized_keys'"
            ))
        }
        ended => ended,
    }
}

/// Whether another node's configuration has no entry for this one. If the other nodes lose quorum
/// with the removal, its rest fails.
fn is_removed_on(
    name: &str,
    own: &str,
    run_on: &dyn Fn(&str, &str) -> CommandResult<String>,
) -> bool {
    let text = run_on(name, "cat /etc/pve/corosync.conf").unwrap_or_default();
    let conf = ClusterConf::parse(text.as_bytes());
    conf.is_ok_and(|conf| !conf.nodes().is_empty() && conf.node(own).is_none())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::host::system::ThisMachine;
    use crate::test_support;

    #[test]
    fn leave_succeeds_if_already_removed() {
        let asked = RefCell::new(Vec::new());
        let conf = RefCell::new(String::new());
        let ask = |answers: &[CommandResult<String>]| {
            asked.take();
            let run_on = |name: &str, command: &str| {
                if command.starts_with("cat ") {
                    return Ok(conf.borrow().clone());
                }
                asked.borrow_mut().push(name.to_owned());
                answers[asked.borrow().len() - 1].clone()
            };
            let machine = ThisMachine::leaving_signals_alone();
            request_removal(&["n2", "n3"], "n1", &machine, &run_on)
        };
        let fails = |text| Err(CommandError::failed(text));
        let broken = || fails("ssh: connection lost");
        let unknown = || fails("ssh: 2: Node/IP: n1 is not a known host of the cluster.");
        assert!(ask(&[broken(), unknown()]).unwrap());
        assert_eq!(*asked.borrow(), ["n2", "n2"]);
        assert!(ask(&[broken(), broken(), unknown()]).unwrap());
        assert_eq!(*asked.borrow(), ["n2", "n2", "n3"]);
        assert!(!ask(&[broken(), broken(), broken(), broken()]).unwrap());
        // Removed, but the command failed without quorum.
        conf.replace(test_support::text(&test_support::conf([2], "")));
        assert!(ask(&[broken(), broken()]).unwrap());
    }

    #[test]
    fn node_with_only_proxmox_ve_removes_without_purge() {
        let run_on = |_: &str, command: &str| match command.ends_with(" delnode n1") {
            true => Ok("Killing node 1\n".to_owned()),
            false => Err(CommandError::failed("ssh: 255: Unknown option: purge")),
        };
        let machine = ThisMachine::leaving_signals_alone();
        let is_removed = request_removal(&["n2", "n3"], "n1", &machine, &run_on);
        assert_eq!(is_removed, Ok(true));
    }
}
