//! `delnode`: removes a node from the cluster, whether it is online or not.
//!
//! The configuration is changed first, then the node's Corosync is stopped. If the write fails,
//! nothing has happened. In the opposite order, the stopped node would still count for the expected
//! votes, and a cluster of two would lose the quorum that the write needs. A node that is online
//! receives the new configuration like all others, so its Corosync does not start with the old one
//! again.

use clap::Args;
use std::time::Duration;

use corosync_os::text::ShellCommand;

use super::apply_conf;
use super::leftovers::Leftovers;
use super::step::{self, Change, Node, Step, print_plan};
use crate::change::qdevice::DepartingNode;
use crate::change::{self, dependents, need_root, probation};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::two_node;
use crate::cluster::value::{NodeName, listed};
use crate::error::{CommandError, CommandResult, code};
use crate::host::keys::ssh::{self, Revocation};
use crate::host::keys::token::Tokens;
use crate::host::system::{Machine, ThisMachine, await_version, online_nodes};
use crate::host::terminal::output::{notice, progress, waiting};
use crate::host::{Host, clusterconf, pve, wait};

/// `delnode`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Delnode {
    /// Name of the node
    pub node: NodeName,
    /// Also remove the node's SSH host keys and its directory; on Proxmox VE, a directory with guests is kept
    #[arg(long)]
    pub purge: bool,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// How long a killed node may take to leave the ring.
const TIMEOUT: Duration = Duration::from_secs(30);

/// What was done, and what is left of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Removed {
    /// What was done, one line each.
    pub done: Vec<String>,
    /// What the user must know or do, one line each.
    pub remains: Vec<String>,
    /// A requested step failed.
    pub is_incomplete: bool,
}

/// Removes a node.
///
/// # Errors
/// If the node is unknown or is this one, if there is no quorum, or if a step fails.
pub(crate) fn run(host: &Host, args: &Delnode) -> CommandResult {
    need_root()?;
    if args.dry_run {
        change::warn_interrupted(host);
        let machine = ThisMachine::leaving_signals_alone();
        let mut removal = Removal::prepare(host, &machine, args)?;
        let found = Leftovers::find(host, &args.node)?;
        removal.removed.remains = found.after(&removal.revocation).report(host)?;
        return print_plan(&removal);
    }
    let removed = remove(host, &ThisMachine::catching_signals()?, args)?;
    for line in &removed.done {
        progress(line);
    }
    for line in &removed.remains {
        notice(line);
    }
    match removed.is_incomplete {
        true => Err(CommandError::quiet(code::FAILED)),
        false => Ok(()),
    }
}

/// Removes a node.
///
/// # Errors
/// If the node is unknown or is this one, if there is no quorum, or if a step fails.
pub(crate) fn remove(host: &Host, machine: &dyn Machine, args: &Delnode) -> CommandResult<Removed> {
    refuse_self(host, args)?;
    pve::need_quorum(&host.paths)?;
    let _node_lock = change::begin(host)?;
    let conf_lock = clusterconf::lock(host)?;
    let mut removal = Removal::prepare(host, machine, args)?;
    let command = ShellCommand::new("pvecm delnode").arg(&args.node);
    step::run(removal.node, command.as_str(), &mut removal, conf_lock)
        .map_err(|undone| undone.context(host, &format!("node '{}' was not removed", args.node)))?;
    Ok(removal.removed)
}

/// The removal of a node.
struct Removal<'a> {
    node: Node<'a>,
    args: &'a Delnode,
    /// Nothing if the node was removed before, and only its leftovers are to be purged.
    entry: Option<Entry>,
    /// Whether the node has created join tokens that still exist.
    has_tokens: bool,
    /// What the revocation of root's keys will take away, or has.
    revocation: Revocation,
    /// Node ID of the removed node if its Corosync must be stopped, or why that is unknown.
    running: CommandResult<Option<u32>>,
    /// How to reach the node, if the cluster has a QDevice.
    leaver: Option<CommandResult<DepartingNode>>,
    removed: Removed,
}

/// The entry of the node in the cluster configuration.
struct Entry {
    node: NodeEntry,
    /// The configuration before the removal.
    before: ClusterConf,
    /// The configuration without it.
    conf: ClusterConf,
}

impl<'a> Removal<'a> {
    /// Runs all checks before anything changes.
    fn prepare(host: &'a Host, machine: &'a dyn Machine, args: &'a Delnode) -> CommandResult<Self> {
        refuse_self(host, args)?;
        pve::need_quorum(&host.paths)?;
        let entry = match is_leftover(host, args)? {
            true => None,
            false => {
                let (mut conf, node) = check(host, args)?;
                for line in dependents::of_node(host, &node)? {
                    machine.report(&line);
                }
                let before = conf.clone();
                conf.remove_node(&node.name)
                    .map_err(CommandError::refused)?;
                if args.purge {
                    need_quorum_without(machine, &node, &conf)?;
                }
                Some(Entry { node, before, conf })
            }
        };
        let revocation = match &entry {
            Some(entry) => planned_revocation(host, &args.node, &entry.before)?,
            None => Revocation::default(),
        };
        let node = Node { host, machine };
        let entry_with_device = entry.as_ref().filter(|entry| entry.conf.has_device());
        Ok(Self {
            node,
            args,
            leaver: entry_with_device.map(|entry| DepartingNode::find(node, &entry.node.name)),
            entry,
            has_tokens: !Tokens::new(&host.paths).files(Some(&args.node))?.is_empty(),
            revocation,
            running: Ok(None),
            removed: Removed::default(),
        })
    }

    /// What is left of the node. Only a dry run shows this, and has searched for it.
    fn leftovers(&self) -> String {
        let name = &self.args.node;
        let verb = if self.args.purge { "remove" } else { "leave" };
        let lines = &self.removed.remains;
        match lines.is_empty() {
            true => format!("find no leftovers of '{name}'"),
            false => format!("{verb} the leftovers of '{name}':\n{}", lines.join("\n")),
        }
    }
}

impl<'a> Change<'a> for Removal<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let mut steps = Vec::new();
        // First, as the removal may end quorum.
        if self.has_tokens {
            let tokens = format!("the join tokens that '{}' has created", self.args.node);
            steps.push(Step::repeatable(
                format!("revoke {tokens}"),
                move |it: &mut Self| {
                    Tokens::new(&it.node.host.paths).withdraw(Some(&it.args.node))?;
                    it.removed.done.push(format!("revoked {tokens}"));
                    Ok(())
                },
            ));
        }
        if !self.revocation.keys.is_empty() || self.revocation.has_records() {
            let description = match &self.revocation.keys[..] {
                [] => format!("note which SSH keys '{}' has", self.args.node),
                keys => format!("revoke these SSH keys of root:\n{}", keys.join("\n")),
            };
            steps.push(
                Step::repeatable(description, Self::revoke_keys).undone_by(Self::restore_keys),
            );
        }
        if let Some(Entry { before, conf, .. }) = &self.entry {
            let path = self.node.host.paths.cluster_conf();
            let (before, conf) = (before.clone(), conf.clone());
            let shown = String::from_utf8_lossy(&conf.text()).into_owned();
            steps.extend([
                Step::new(
                    format!("write '{}':\n{shown}", path.display()),
                    move |it: &mut Self, transaction| {
                        // Before the removal, which may end quorum.
                        ssh::note_removal(it.node.host, &it.args.node)?;
                        apply_conf::write(it.node, transaction, &before, &conf)
                    },
                ),
                Step::new("wait until its votes are not needed", |it: &mut Self, _| {
                    it.wait_until_unneeded()
                }),
                Step::repeatable("stop its Corosync, if that runs", Self::kill_node).irreversible(),
            ]);
        }
        steps.push(
            Step::repeatable(self.leftovers(), |it: &mut Self| {
                clean_up(it.node.host, it.args, &mut it.removed);
                Ok(())
            })
            .irreversible(),
        );
        steps
    }
}

impl Removal<'_> {
    /// A failure does not stop the removal: the node may be dead, and have left the lock behind.
    #[expect(clippy::unnecessary_wraps, reason = "it is a step")]
    fn revoke_keys(&mut self) -> CommandResult {
        let (name, removed) = (&self.args.node, &mut self.removed);
        self.revocation = Revocation::run(self.node.host, name).unwrap_or_else(|failure| {
            // A purge tries again, and reports its own result.
            if !self.args.purge {
                removed.is_incomplete = true;
                removed.remains.push(format!(
                    "cannot revoke the SSH keys of '{name}': {failure}; run {}",
                    ShellCommand::new("pvecm delnode")
                        .arg(name)
                        .words("--purge")
                ));
            }
            Revocation::default()
        });
        let keys = self.revocation.keys.iter();
        removed
            .done
            .extend(keys.map(|key| format!("removed: {key}")));
        Ok(())
    }

    fn restore_keys(&mut self) {
        if let Err(failure) = self.revocation.undo(self.node.host) {
            self.node.machine.report(&format!(
                "warning: cannot authorize the SSH key of '{}' again: {failure}; run 'pvecm updatecerts' there",
                self.args.node
            ));
        }
    }

    /// Finds out whether the removed node's Corosync must be stopped.
    ///
    /// # Errors
    /// If the command is interrupted.
    fn wait_until_unneeded(&mut self) -> CommandResult {
        let machine = self.node.machine;
        if let Some(Entry { node, before, conf }) = &self.entry {
            self.running = running_id(machine, conf, node, &before.nodes());
        }
        // The interruption may have caused the failure.
        machine.checkpoint()
    }

    /// Stops the Corosync of the node. The node is removed already, so errors do not fail the
    /// change.
    fn kill_node(&mut self) -> CommandResult {
        let Some(Entry { node, before, conf }) = &self.entry else {
            return Ok(());
        };
        let (name, removed) = (&node.name, &mut self.removed);
        removed
            .done
            .push(format!("node '{name}' was removed from the configuration"));
        removed.remains.push(known_to(name));
        removed.remains.extend(two_node::hint(conf));
        removed.remains.extend(conf.device_risk());
        let running = self.running.clone();
        let leaver = self
            .leaver
            .take()
            .filter(|_| matches!(running, Ok(Some(_))));
        let machine = self.node.machine;
        match running.and_then(|id| id.map_or(Ok(Vec::new()), |id| kill_node(machine, id))) {
            Ok(lines) => removed.done.extend(lines),
            Err(failure) => {
                removed.is_incomplete = true;
                removed.remains.push(format!(
                    "{failure}; stop corosync on '{name}' before it is used again"
                ));
            }
        }
        if let Err(failure) = settle(self.node, &before.nodes(), conf) {
            removed.remains.push(format!("warning: {failure}"));
        }
        // Without its Corosync, the service of the QDevice ends at once.
        let cleaned = leaver.map_or(Ok(()), |leaver| leaver.and_then(|leaver| leaver.clean()));
        let left = cleaned.err().map(|failure| failure.to_string());
        removed.remains.extend(left);
        Ok(())
    }
}

/// Nothing for a node whose join has failed: if its key is authorized, an admin has done that, and the next attempt needs it.
fn planned_revocation(
    host: &Host,
    name: &NodeName,
    conf: &ClusterConf,
) -> CommandResult<Revocation> {
    let found = Revocation::preview(host, name)?;
    let was_member = found.has_records() || !probation::is_on_probation(conf, name.as_str());
    Ok(if was_member {
        found
    } else {
        Revocation::default()
    })
}

/// Waits until the remaining nodes accept changes: the lock has to be released, and the caller may write
/// next.
///
/// If Corosync counts the new expected votes while the node is still a member, it raises them again, and
/// the last node of two would stay without quorum.
fn settle(
    Node { host, machine }: Node<'_>,
    before: &[NodeEntry],
    conf: &ClusterConf,
) -> CommandResult {
    let old = NodeEntry::votes_of(before);
    let new = NodeEntry::votes_of(&conf.nodes());
    if new < old && !conf.has_device() {
        await_version(machine, conf.version(), TIMEOUT)?;
        machine.ring().lower_expected(old, new)?;
    }
    pve::await_accepted_change(&host.paths, machine.time_limit(TIMEOUT))
}

/// Whether the node is already removed, and only its leftovers are to be purged.
fn is_leftover(host: &Host, args: &Delnode) -> CommandResult<bool> {
    let name = args.node.as_str();
    let is_known = || clusterconf::read(host).map(|conf| conf.node(name).is_some());
    let is_left =
        host.paths.node(name, "").is_dir() || ssh::removed::unpurged(host)?.contains_key(name);
    Ok(args.purge && is_left && !is_known()?)
}

/// Purges what is left of the node, if requested, and reports the rest.
fn clean_up(host: &Host, args: &Delnode, removed: &mut Removed) {
    let purged = if args.purge {
        Leftovers::find(host, &args.node).and_then(|found| found.purge(host))
    } else {
        Ok(Vec::new())
    };
    // The node is removed already, so errors here do not fail the command.
    let left = purged.and_then(|done| {
        removed.done.extend(done);
        let left = Leftovers::find(host, &args.node)?;
        removed.is_incomplete |= args.purge && !left.is_purged();
        left.report(host)
    });
    match left {
        Ok(lines) => removed.remains.extend(lines),
        Err(failure) => {
            removed.is_incomplete = true;
            removed.remains.push(failure.to_string());
        }
    }
}

/// No key is changed with a removal: a node that is offline would not get the new one, and could not come back.
pub(super) fn known_to(name: &str) -> String {
    format!(
        "'{name}' still knows the cluster's keys: if you do not trust it, run 'pvecm rotate-keys' on a member"
    )
}

/// Whether the nodes in `online` keep quorum once `conf` applies.
pub(super) fn keep_quorum(machine: &dyn Machine, conf: &ClusterConf, online: &[NodeEntry]) -> bool {
    let device = conf.device_votes();
    let has_device_vote = device > 0 && !machine.ring().with_device_vote().is_empty();
    conf.is_majority(NodeEntry::votes_of(online) + if has_device_vote { device } else { 0 })
}

/// Refuses to purge a node whose vote the others need, since they could not delete anything afterwards. `conf` is
/// the configuration without it.
fn need_quorum_without(
    machine: &dyn Machine,
    node: &NodeEntry,
    conf: &ClusterConf,
) -> CommandResult {
    let is_online = node
        .id
        .map_or(Ok(false), |id| machine.ring().is_joined(id))?;
    let online = online_nodes(machine, conf)?;
    if !is_online || node.votes == 0 || keep_quorum(machine, conf, &online) {
        return Ok(());
    }
    let offline = conf.nodes().into_iter().filter(|it| !online.contains(it));
    let offline = listed(offline.map(|it| it.name));
    let remedy = match offline.is_empty() {
        true => "see 'pvecm status' for the missing votes".to_owned(),
        false => {
            format!("first start the offline nodes ({offline}), or remove them if they are gone")
        }
    };
    Err(CommandError::refused(format!(
        "cannot purge '{}': the other nodes would lose quorum without its vote; {remedy}",
        node.name
    )))
}

fn refuse_self(host: &Host, args: &Delnode) -> CommandResult {
    if args.node == host.name {
        return Err(CommandError::refused(
            "Cannot delete myself from cluster! Use 'pvecm leave' here, or 'pvecm delnode' on another \
             node",
        ));
    }
    Ok(())
}

fn check(host: &Host, args: &Delnode) -> CommandResult<(ClusterConf, NodeEntry)> {
    let conf = clusterconf::read(host)?;
    let name = args.node.as_str();
    let node = conf.node(name).ok_or_else(|| {
        CommandError::refused(format!(
            "Node/IP: {name} is not a known host of the cluster."
        ))
    })?;
    Ok((conf, node))
}

/// Returns the node ID of the removed node if it is in the ring, once its vote is no longer needed.
fn running_id(
    machine: &dyn Machine,
    conf: &ClusterConf,
    node: &NodeEntry,
    before: &[NodeEntry],
) -> CommandResult<Option<u32>> {
    let Some(id) = node.id else {
        return Ok(None);
    };
    if !machine.ring().is_joined(id)? {
        // Until then, it could return with its old configuration.
        if let Err(failure) = await_version(machine, conf.version(), TIMEOUT) {
            machine.report(&format!("warning: {failure}"));
        }
        return Ok(None);
    }
    let shares = before
        .iter()
        .find(|other| other.name != node.name && other.id == Some(id));
    if let Some(other) = shares {
        return Err(CommandError::failed(format!(
            "node id {id} also belongs to '{}', so nothing was removed from the ring",
            other.name
        )));
    }
    // Its vote may be needed until all nodes have applied the new configuration.
    let expected = NodeEntry::votes_of(before);
    let present = NodeEntry::votes_of(&online_nodes(machine, conf)?);
    if present <= expected / 2 {
        await_version(machine, conf.version(), TIMEOUT)?;
    }
    Ok(Some(id))
}

/// Stops the Corosync of a node.
fn kill_node(machine: &dyn Machine, id: u32) -> CommandResult<Vec<String>> {
    machine.ring().kill(id)?;
    let _waiting = waiting(&format!("node {id} to leave the ring"));
    let gone = || (!machine.ring().is_joined(id).unwrap_or(true)).then_some(());
    wait::until(machine.time_limit(TIMEOUT), gone).ok_or_else(|| {
        CommandError::failed(format!("node {id} is still in the ring of this node"))
    })?;
    Ok(vec![format!("Killing node {id}")])
}
