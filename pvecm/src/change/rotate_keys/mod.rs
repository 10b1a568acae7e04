//! `rotate-keys`: replaces the keys that a removed node knows.
//!
//! | module | owns |
//! |---|---|
//! | `nodes` | the tasks, and how they get to the nodes |
//! | `work` | what a node does for each task |
//! | `ring_key` | the change of Corosync's key |
//! | `remains` | what only the administrator can replace |
//!
//! The order matters in two ways. A root key, a ticket or a join token could fetch Corosync's new key, so these go
//! first. And Corosync's old key decrypts whatever is written to `/etc/pve`, so its new key travels over TLS, and the
//! other keys are written, or written once more, when all nodes send with that.
//!
//! Invariants: the command only gives orders, and the API services make the changes, so a kill leaves no lock and
//! no half step. The next run takes no new key for granted, since a node that knows it may have been removed in
//! between: it completes a change of Corosync's key that has begun, and then replaces all keys.

mod nodes;
mod remains;
mod ring_key;
#[cfg(test)]
mod tests;
mod work;

use clap::Args;

use self::nodes::{KeyState, Nodes, Task};
pub(crate) use self::work::answer;
use super::step::{self, Change, Node, Step, print_plan};
use super::{begin_unless, need_root, show_plan, task};
use crate::cluster::conf::ClusterConf;
use crate::cluster::value::listed;
use crate::error::{CommandError, CommandResult};
use crate::host::keys::cert::{self, rollover};
use crate::host::keys::{rotation, ssh};
use crate::host::system::{Machine as _, ThisMachine};
use crate::host::terminal::output::notice;
use crate::host::{Host, clusterconf, pve, unix_time};

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct RotateKeys {
    /// Print the steps without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Be the task that the command starts
    #[arg(long, hide = true, conflicts_with = "dry_run")]
    as_task: bool,
}

const INTERRUPTED: &str = "the interrupted change of Corosync's key";

pub(crate) fn run(host: &Host, args: RotateKeys) -> CommandResult {
    need_root()?;
    pve::need_mount(&host.paths)?;
    if !host.paths.cluster_conf().exists() {
        return Err(CommandError::refused(
            "this node is not in a cluster, so it shares no keys",
        ));
    }
    let machine = ThisMachine::catching_signals()?;
    if args.as_task {
        return task::without_terminal(host, "rotatekeys", || rotate(host, &machine));
    }
    let lock = begin_unless(args.dry_run, host)?;
    let conf = clusterconf::read(host)?;
    let nodes = Nodes::new(host, &conf);
    if interrupted_change(&nodes, &conf)?.is_none() {
        let rotation = Rotation::prepare(Node::new(host, &machine), &nodes, &conf)?;
        if args.dry_run {
            print_plan(&rotation)?;
            notice(&remains::text(
                host,
                &conf,
                &rotation.members,
                &rotation.leftovers,
            )?);
            return Ok(());
        }
    } else if args.dry_run {
        return show_plan(&[format!("complete {INTERRUPTED}, and then replace all keys")]);
    }
    drop(lock);
    // The end of all logins hangs up the shell of Proxmox VE's web interface.
    task::detach(host, &machine, &["rotate-keys", "--as-task"])
}

/// The task. It checks everything again, since it has only now taken the lock.
fn rotate(host: &Host, machine: &ThisMachine) -> CommandResult {
    let _lock = begin_unless(false, host)?;
    let conf = clusterconf::read(host)?;
    let nodes = Nodes::new(host, &conf);
    if let Some(key) = interrupted_change(&nodes, &conf)? {
        machine.report(&format!("completing {INTERRUPTED}"));
        ring_key::switch_to(&nodes, &key).map_err(CommandError::after_changes)?;
    }
    let node = Node::new(host, machine);
    let mut rotation = Rotation::prepare(node, &nodes, &conf)?;
    let ended = step::run(node, "pvecm rotate-keys", &mut rotation, None);
    ended.map_err(|undone| {
        let failure = undone.failure.context("not all keys were replaced");
        failure.after_changes()
    })?;
    machine.report("the cluster has new keys; all users must log in again");
    notice(&remains::text(host, &conf, &rotation.members, &[])?);
    Ok(())
}

/// Checks that all nodes respond and are idle. Returns the digest of a key of Corosync that is half installed.
fn interrupted_change(nodes: &Nodes<'_>, conf: &ClusterConf) -> CommandResult<Option<String>> {
    let host = nodes.host;
    ring_key::need_usual_file(conf)?;
    // An interrupted run may have split the ring, which only this command repairs.
    if !rotation::is_unfinished(&host.paths) {
        need_all_online(host, conf)?;
    }
    nodes.inspect().map_err(cannot_take_part)?;
    let idle = nodes.on_all(Task::Idle, host.name.as_str());
    idle.map_err(cannot_take_part)?;
    Ok(ring_key::half_installed(&nodes.inspect()?))
}

fn need_all_online(host: &Host, conf: &ClusterConf) -> CommandResult {
    pve::need_quorum(&host.paths)?;
    let members = pve::members(&host.paths)?;
    let mut offline = conf.nodes();
    offline.retain(|node| !members.is_online(&node.name));
    if offline.is_empty() {
        return Ok(());
    }
    Err(CommandError::refused(format!(
        "cannot replace the keys: they would lock out the offline nodes ({}); start corosync and pve-cluster \
         there, or remove these nodes with 'pvecm delnode'",
        listed(offline.iter().map(|node| &node.name))
    )))
}

fn cannot_take_part(failure: CommandError) -> CommandError {
    CommandError::refused(format!(
        "cannot replace the keys, because not all nodes can take part:\n{failure}"
    ))
}

struct Rotation<'a> {
    node: Node<'a>,
    nodes: &'a Nodes<'a>,
    members: Vec<KeyState>,
    /// What removed nodes have left in the files of SSH, one line each.
    leftovers: Vec<String>,
    /// The nodes whose root key a removed node has too.
    exposed: Vec<&'a str>,
    /// Whether the cluster has created its CA.
    has_own_ca: bool,
    /// The nodes whose certificate the cluster can issue.
    certified: Vec<&'a str>,
}

impl<'a> Rotation<'a> {
    fn prepare(node: Node<'a>, nodes: &'a Nodes<'a>, conf: &ClusterConf) -> CommandResult<Self> {
        let (host, mut leftovers, mut certified) = (node.host, Vec::new(), Vec::new());
        need_all_online(host, conf)?;
        let valid = cert::need_valid_authority(host, unix_time());
        valid.map_err(|failure| failure.context("cannot replace the keys"))?;
        let exposed = nodes.on_all(Task::Check, "").map_err(cannot_take_part)?;
        let members = nodes.inspect()?;
        ring_key::need_one_key(&members)?;
        for name in work::removed_nodes(host)? {
            leftovers.extend(ssh::leftovers(host, &name)?);
        }
        for name in nodes.names() {
            if cert::can_issue(host, name)? {
                certified.push(name);
            }
        }
        Ok(Self {
            has_own_ca: rollover::is_possible(host)?,
            exposed: nodes
                .names()
                .filter(|name| exposed.iter().any(|it| it == name))
                .collect(),
            node,
            nodes,
            members,
            leftovers,
            certified,
        })
    }

    /// A step that has one node do a task, and reports what that says.
    fn task(description: impl Into<String>, name: &'a str, task: Task) -> Step<'a, Self> {
        Self::step(description.into(), move |it| {
            let said = it.nodes.on(name, task, "")?;
            said.lines().for_each(|line| it.node.machine.report(line));
            Ok(())
        })
    }

    fn step(
        description: String,
        work: impl FnOnce(&mut Self) -> CommandResult + 'a,
    ) -> Step<'a, Self> {
        let title = description
            .split(":\n")
            .next()
            .unwrap_or_default()
            .to_owned();
        Step::repeatable(description, work).reports(title)
    }
}

impl<'a> Change<'a> for Rotation<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let own = self.node.host.name.as_str();
        let mut steps = vec![Self::task("stop admitting new nodes", own, Task::Begin)];
        if !self.leftovers.is_empty() {
            let lines = self.leftovers.join("\n");
            let description = format!("remove the SSH keys of removed nodes:\n{lines}");
            steps.push(Self::task(description, own, Task::Purge));
        }
        for name in &self.exposed {
            let description =
                format!("replace root's SSH key on '{name}', which a removed node has too");
            steps.push(Self::task(description, name, Task::RootKey));
        }
        steps.extend([
            Self::task(
                "revoke all join tokens, and replace the keys of login tickets and CSRF tokens",
                own,
                Task::Logins,
            ),
            Self::step("replace Corosync's key on all nodes".to_owned(), |it| {
                ring_key::replace(it.nodes)
            }),
            Self::task(
                "replace the keys of logins again, since Corosync's old key could decrypt them",
                own,
                Task::Logins,
            ),
        ]);
        if self.has_own_ca {
            steps.push(Self::task("create a new cluster CA", own, Task::Authority));
        }
        for name in self.nodes.names() {
            steps.push(match self.certified.contains(&name) {
                true => Self::task(
                    format!("replace the TLS key and certificate of '{name}'"),
                    name,
                    Task::Certify,
                ),
                false => Self::task(
                    format!("load the new keys on '{name}', which keeps its certificate"),
                    name,
                    Task::Certify,
                ),
            });
        }
        let check = "check that all nodes respond with their new keys".to_owned();
        steps.push(Self::step(check, |it| it.nodes.inspect().map(drop)));
        let finish = match self.has_own_ca {
            true => "stop trusting the old CA, and admit new nodes again",
            false => "admit new nodes again",
        };
        steps.push(Self::task(finish, own, Task::Finish));
        steps
    }
}
