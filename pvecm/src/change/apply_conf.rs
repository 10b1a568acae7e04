//! Rolls new configurations out to the running cluster.
//!
//! Each is written as a new version and watched until every online node has applied it and is
//! reachable on all of its links. If that does not happen in time, the old configuration is written
//! again as an even newer version; a changed address goes back through the same steps.

use std::collections::BTreeMap;
use std::time::Duration;

use corosync_os::cli::PATIENCE;

use super::diff::version_change;
use super::step::{self, Change, FailedChange, Node, Step};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::value::ip;
use crate::error::{CommandError, CommandResult};
use crate::host::lock::LockGuard;
use crate::host::system::{Machine, poll_for};
use crate::host::terminal::output::{notice, waiting};
use crate::host::undo::transaction::Transaction;
use crate::host::{clusterconf, wait};

/// How long the nodes may take to apply a version.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a new link may take to come up on all nodes.
const SETTLING: Duration = Duration::from_secs(10);

/// A change of the running cluster through one or more configurations.
pub(super) struct Rollout<'a> {
    pub(super) node: Node<'a>,
    pub(super) old: &'a ClusterConf,
    /// The configurations, in order.
    pub(super) confs: &'a [ClusterConf],
    /// Nodes that are online.
    pub(super) online: &'a [NodeEntry],
}

impl Rollout<'_> {
    /// Activates the configurations one at a time.
    pub(super) fn run(mut self, lock: Option<LockGuard>) -> CommandResult {
        self.need_links()?;
        let ended = step::run(self.node, "pvecm link", &mut self, lock);
        ended.map_err(|undone| match undone.is_incomplete() {
            true => undone.context(self.node.host, "the change was not made"),
            false => self.await_rollback(undone),
        })
    }

    /// Rejects the change while links are down. The links that it does not touch must carry the ring
    /// in the meantime; if the ring breaks, there is no quorum to restore the old configuration.
    fn need_links(&self) -> CommandResult {
        let Some(first) = self.confs.first() else {
            return Ok(());
        };
        let mut down = Vec::new();
        let _waiting = waiting("the links that stay to come up");
        let all_up = poll_for(self.node.machine, SETTLING, || {
            let found = self.staying_down(first);
            let is_decided = found.as_ref().map_or(true, Vec::is_empty);
            let found = found.map(|found| down = found);
            is_decided.then_some(found)
        })?;
        if let Some(found) = all_up {
            return found;
        }
        Err(CommandError::refused(format!(
            "{}\nthe unchanged links must carry the cluster during the change, so nothing was changed: \
             fix them first ('pvecm status' shows all links), or remove such a link with 'pvecm link \
             remove' while another one works",
            down.join("\n")
        )))
    }

    /// Nodes that are unreachable on a link that is the same in the first new configuration.
    fn staying_down(&self, first: &ClusterConf) -> CommandResult<Vec<String>> {
        let machine = self.node.machine;
        let own = machine.ring().own_id()?;
        let (before, after) = (self.old.nodes(), first.nodes());
        let mut down = Vec::new();
        for node in self.online {
            let Some(id) = node.id.filter(|id| *id != own) else {
                continue;
            };
            let is_same = |(link, address): &(u8, String)| {
                let found = after.iter().find(|it| it.id == Some(id));
                let stays = found.is_some_and(|it| it.addresses.get(link) == Some(address));
                // Includes this node, as its own end of the link may be what changes.
                let ours = |nodes: &[NodeEntry]| {
                    let own = nodes.iter().find(|it| it.id == Some(own));
                    own.and_then(|own| own.addresses.get(link).cloned())
                };
                stays && ours(&before) == ours(&after)
            };
            let staying = node.addresses.clone().into_iter().filter(is_same).collect();
            let addresses = clusterconf::resolved(self.old, staying)?;
            down.extend(unreachable(machine, &node.name, id, &addresses)?);
        }
        Ok(down)
    }

    /// Waits until the nodes have applied the old configuration again.
    fn await_rollback(&self, undone: FailedChange) -> CommandError {
        // Its lock is held until the end.
        let FailedChange {
            failure,
            lock: _lock,
            ..
        } = undone;
        let Node { host, machine } = self.node;
        let back = match clusterconf::read(host) {
            Ok(back) => back,
            Err(failure) => return failure,
        };
        if back.version() == self.old.version() {
            return CommandError::failed(format!("{failure}; nothing was changed"));
        }
        let mut as_before = self.old.clone();
        as_before.set_version(back.version());
        if back.text() != as_before.text() {
            return CommandError::failed(format!(
                "{failure}\nversion {} is neither the old configuration nor the new one: it was modified \
                 concurrently, and was kept; check it, then run the command again",
                back.version()
            ));
        }
        notice("not all nodes have applied the change; rolling back");
        let mut missing = Vec::new();
        // An interrupted user must still learn how it ended.
        let _waiting = waiting("all nodes to apply the old configuration");
        let applied = wait::until(machine.time_limit(TIMEOUT), || {
            missing = pending(machine, &back, self.online);
            missing.is_empty().then_some(())
        });
        match applied {
            Some(()) => CommandError::failed(format!(
                "{failure}\nthe change was rolled back; version {} is as version {} was",
                back.version(),
                self.old.version()
            )),
            None => CommandError::failed(format!(
                "{failure}\nthe change was rolled back with version {}, but not all nodes have applied that: {}; \
                 see 'pvecm status' and 'journalctl -u corosync -u corosync-lite' there",
                back.version(),
                missing.join("\n")
            )),
        }
    }
}

impl<'a> Change<'a> for Rollout<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let mut last = self.old;
        let step = |conf: &'a ClusterConf| {
            let before = std::mem::replace(&mut last, conf);
            let shown = version_change(before, conf);
            Step::new(format!("write {shown}"), |it: &mut Self, transaction| {
                write(it.node, transaction, before, conf)?;
                await_applied(it.node.machine, || {
                    pending(it.node.machine, conf, it.online)
                })
            })
            .reports(shown)
        };
        self.confs.iter().map(step).collect()
    }
}

/// Writes a configuration, unless the one before it was modified concurrently.
pub(super) fn write(
    node: Node<'_>,
    transaction: &mut Transaction,
    before: &ClusterConf,
    conf: &ClusterConf,
) -> CommandResult {
    clusterconf::unchanged(node.host, before)?;
    transaction.write_conf(node.host, &conf.text())
}

/// Writes a configuration that does not touch the links, and waits until these nodes have applied it.
/// The lock is only taken here: after a kill before this, no other change has to wait until it
/// expires.
///
/// # Errors
/// If it was modified concurrently, or a node does not apply it.
pub(super) fn write_and_wait(
    node: Node<'_>,
    transaction: &mut Transaction,
    before: &ClusterConf,
    conf: &ClusterConf,
    nodes: &[NodeEntry],
) -> CommandResult {
    transaction.hold(clusterconf::lock(node.host)?);
    write(node, transaction, before, conf)?;
    await_version_on(node.machine, conf, nodes)
}

/// Waits until these nodes have applied a configuration.
pub(super) fn await_version_on(
    machine: &dyn Machine,
    conf: &ClusterConf,
    nodes: &[NodeEntry],
) -> CommandResult {
    await_applied(machine, || {
        outdated(machine, conf, nodes).unwrap_or_else(as_lines)
    })
}

/// Waits until no node is `pending` any more.
///
/// # Errors
/// Those that still are; or if the command is interrupted.
pub(super) fn await_applied(
    machine: &dyn Machine,
    mut pending: impl FnMut() -> Vec<String>,
) -> CommandResult {
    let (start, mut missing, mut reported) = (wait::now(), Vec::new(), Vec::new());
    let applied = poll_for(machine, TIMEOUT, || {
        missing = pending();
        let waited = wait::now() - start;
        if waited >= PATIENCE && !missing.is_empty() && missing != reported {
            let left = TIMEOUT.saturating_sub(waited).as_secs();
            notice(&format!("waiting up to {left} s: {}", missing.join("; ")));
            reported.clone_from(&missing);
        }
        missing.is_empty().then_some(())
    })?;
    applied.ok_or_else(|| CommandError::failed(missing.join("\n")))
}

/// Nodes that have not applied the configuration, or are unreachable on one of its links.
pub(super) fn pending(
    machine: &dyn Machine,
    conf: &ClusterConf,
    online: &[NodeEntry],
) -> Vec<String> {
    let all = || {
        let mut missing = outdated(machine, conf, online)?;
        if missing.is_empty() {
            let own = machine.ring().own_id()?;
            let entry = conf.nodes().into_iter().find(|it| it.id == Some(own));
            let listed = entry.iter().flat_map(|it| it.addresses.values());
            let listed = Vec::from_iter(listed.map(|text| ip(text)));
            for node in online {
                let Some(id) = node.id.filter(|id| *id != own) else {
                    continue;
                };
                // By node ID, as the name may be what changes.
                let found = conf.nodes().into_iter().find(|it| it.id == Some(id));
                let addresses = found.unwrap_or_else(|| node.clone()).addresses;
                let addresses = clusterconf::resolved(conf, addresses)?;
                missing.extend(unreachable(machine, &node.name, id, &addresses)?);
                // corosync-lite keeps this node's old address on a link until the new one works.
                for (link, at) in machine.ring().own_addresses(id, &addresses)? {
                    if listed.iter().all(|it| it.is_some_and(|it| it != at)) {
                        missing.push(format!(
                            "node '{}' still reaches this node at '{at}' on link {link}",
                            node.name
                        ));
                    }
                }
            }
        }
        Ok(missing)
    };
    all().unwrap_or_else(as_lines)
}

fn as_lines(failure: CommandError) -> Vec<String> {
    vec![failure.to_string()]
}

/// Nodes whose Corosync has an older configuration.
fn outdated(
    machine: &dyn Machine,
    conf: &ClusterConf,
    nodes: &[NodeEntry],
) -> CommandResult<Vec<String>> {
    let ids: Vec<u32> = nodes.iter().filter_map(|node| node.id).collect();
    let versions = machine.ring().versions(&ids)?;
    let outdated = nodes.iter().filter_map(|node| {
        let (name, wanted) = (&node.name, conf.version());
        match node.id.and_then(|id| versions.get(&id)) {
            None => Some(format!("node '{name}' has left the ring")),
            Some(version) if *version < wanted => Some(format!(
                "node '{name}' has version {version}, not {wanted}: see 'journalctl -u corosync -u \
                 corosync-lite' there"
            )),
            Some(_) => None,
        }
    });
    Ok(outdated.collect())
}

/// The links on which a node is unreachable, one line each.
fn unreachable(
    machine: &dyn Machine,
    name: &str,
    id: u32,
    addresses: &BTreeMap<u8, String>,
) -> CommandResult<Vec<String>> {
    let down = machine.ring().links_down(id, addresses)?.into_iter();
    let line = |link| format!("node '{name}' is unreachable on link {link}");
    Ok(down.map(line).collect())
}

/// Reports which nodes are offline.
pub(super) fn report_offline(conf: &ClusterConf, online: &[NodeEntry]) {
    for node in conf.nodes().iter().filter(|node| !online.contains(node)) {
        notice(&format!(
            "node '{}' is offline: if it does not rejoin when it is back, run 'pvecm catch-up' there",
            node.name
        ));
    }
}
