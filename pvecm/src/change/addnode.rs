//! `addnode`: a member adds the joining node to the cluster configuration.

use clap::Args;
use std::net::IpAddr;
use std::time::Duration;

use corosync_os::text::ShellCommand;

use super::apply_conf;
use super::step::{self, Change, Node, Step, print_plan};
use crate::change::stall::{STALL, in_line};
use crate::change::{self, need_root, probation};
use crate::cluster::conf::{Admission, ClusterConf, Joiner, NodeEntry};
use crate::cluster::two_node;
use crate::cluster::value::{Links, NodeName};
use crate::error::{CommandError, CommandResult};
use crate::host::command::program;
use crate::host::corosync::ring;
use crate::host::keys::ssh::former::{FormerKeys, PREVIEW_TIMEOUT};
use crate::host::keys::{rotation, ssh, updatecerts};
use crate::host::lock::{LockGuard, NodeLock};
use crate::host::remote::info::Admitted;
use crate::host::system::{Machine, ThisMachine, await_version, online_nodes, poll_for};
use crate::host::terminal::output::{notice, waiting};
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, clusterconf, files, pve, wait};

/// `addnode`.
#[derive(Args, Clone, Debug)]
pub struct Addnode {
    /// Name of the new node
    pub node: NodeName,
    /// Addresses of the new node by link.
    #[command(flatten)]
    pub links: Links,
    /// Node ID of the new node [default: the lowest free one]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub nodeid: Option<u32>,
    /// Votes of the new node
    #[arg(long)]
    pub votes: Option<u32>,
    /// Replace the entry of a node of that name
    #[arg(long)]
    pub force: bool,
    /// Address of the new node if no link is given
    #[arg(long = "new_node_ip", alias = "new-node-ip")]
    pub new_node_ip: Option<IpAddr>,
    /// Join API version of the new node
    #[arg(long, default_value_t = 0)]
    pub apiversion: u32,
    /// Add the node without votes until it reports that it is online
    #[arg(long)]
    pub probation: bool,
    /// Grant these votes once the node is online
    #[arg(long, hide = true)]
    pub settle: Option<u32>,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// How long an added node may take to come online, even if its files are copied by hand.
const ARRIVAL: Duration = Duration::from_secs(900);

/// How long another added node may take to come online before the next one is added.
const TURN: Duration = Duration::from_secs(25);
/// How long a join waits for the history of other nodes. After the check that comes before it, little is left to fetch, and
/// older nodes wait only a minute for the answer.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(50);

/// Adds a node.
///
/// # Errors
/// If the node is rejected.
pub(crate) fn run(host: &Host, args: &Addnode) -> CommandResult {
    need_root()?;
    if let Some(votes) = args.settle {
        return grant_votes(host, &args.node, votes);
    }
    let machine = ThisMachine::catching_signals()?;
    if args.dry_run {
        change::warn_interrupted(host);
        pve::need_quorum(&host.paths)?;
        // Before the request is looked at: a node that joins over SSH asks for this with a dry run.
        let former = former_keys(host, args, History::Required)?;
        let decision = decide(host, &machine, args, former)?;
        let keys = host.with_ssh(|| ssh::preview_merge(host))?;
        for warning in decision.warnings.iter().chain(&keys) {
            notice(warning);
        }
        return print_plan(&Addition {
            node: Node::new(host, &machine),
            name: &args.node,
            decision,
        });
    }
    let admitted = admit(host, &machine, args, History::Required)?;
    for warning in &admitted.warnings {
        notice(warning);
    }
    Ok(())
}

/// Whether a join needs the history, in which revoked SSH keys are looked up. `--force` makes it optional too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    /// The node is refused if the history cannot be read.
    Required,
    /// Only this node's history is searched, and the node is added with a warning if that cannot be read.
    Optional,
}

/// Adds a node, and returns what it needs to join.
///
/// # Errors
/// If the node is rejected; the cluster is then restored to its previous state.
pub(crate) fn admit(
    host: &Host,
    machine: &dyn Machine,
    args: &Addnode,
    history: History,
) -> CommandResult<Admitted> {
    pve::need_quorum(&host.paths)?;
    let (former, _node_lock, conf_lock) = take_turn(host, machine, args, history)?;
    let mut decision = decide(host, machine, args, former)?;
    let key = host.paths.corosync("authkey");
    let authkey = files::read(&key)?.ok_or_else(|| {
        CommandError::refused(format!(
            "cannot add a node: '{}' not found; no node can join without it",
            key.display()
        ))
    })?;
    if decision.admission.replaces {
        let text = format!("forcing overwrite of configured node '{}'", args.node);
        decision.warnings.push(text);
    }
    let node = Node { host, machine };
    let mut addition = Addition {
        node,
        name: &args.node,
        decision,
    };
    let command = ShellCommand::new("pvecm addnode").arg(&args.node);
    step::run(node, command.as_str(), &mut addition, conf_lock)
        .map_err(|undone| undone.context(host, "the node was not added"))?;
    let Addition { decision, .. } = addition;
    Ok(Admitted {
        authkey,
        conf: decision.new.text(),
        warnings: decision.warnings,
    })
}

/// The addition of a node to the cluster configuration.
struct Addition<'a> {
    node: Node<'a>,
    name: &'a NodeName,
    decision: Decision,
}

impl<'a> Change<'a> for Addition<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let name = self.name;
        let conf = self.node.host.paths.cluster_conf();
        let text = self.decision.new.text();
        let text = String::from_utf8_lossy(&text);
        let mut steps = vec![
            if self.node.host.may_use_ssh() {
                Step::repeatable(
                    "merge this node's SSH key into the list of the cluster",
                    Self::merge_keys,
                )
            } else {
                Step::repeatable("note which keys the cluster has revoked", Self::note_keys)
            },
            Step::new(
                format!("make the directories of node '{name}'"),
                Self::make_directories,
            ),
            Step::new(
                format!("write '{}':\n{text}", conf.display()),
                Self::write_conf,
            ),
        ];
        if self.decision.gets_votes_later {
            let description = format!("give '{name}' its votes once it is online");
            steps.push(Step::new(description, |it: &mut Self, _| {
                let votes = probation::counted(it.decision.admission.votes);
                let Node { host, machine } = it.node;
                machine
                    .services()
                    .grant_votes_later(host, it.name.as_str(), votes)
            }));
        }
        steps
    }
}

impl Addition<'_> {
    fn note_keys(&mut self) -> CommandResult {
        if let Err(failure) = self.decision.former_keys.note(self.node.host) {
            self.decision.warnings.push(format!(
                "cannot note the revoked SSH keys: {failure}; check the keys that the new node brings"
            ));
        }
        Ok(())
    }

    fn merge_keys(&mut self) -> CommandResult {
        self.note_keys()?;
        if let Err(failure) = updatecerts::merge_keys(self.node.host) {
            let text = format!("failed to merge SSH keys: {failure}");
            self.decision.warnings.push(text);
        }
        Ok(())
    }

    fn make_directories(&mut self, transaction: &mut Transaction) -> CommandResult {
        let directories = updatecerts::directories_of(&self.node.host.paths, self.name);
        directories
            .iter()
            .try_for_each(|directory| transaction.make_directory(directory))
    }

    /// Adds the node to the configuration, and waits until the ring has applied it.
    fn write_conf(&mut self, transaction: &mut Transaction) -> CommandResult {
        let Decision { old, new, .. } = &self.decision;
        apply_conf::write(self.node, transaction, old, new)?;
        await_version(self.node.machine, new.version(), STALL)
    }
}

/// Waits until previously added nodes are online, and keeps other commands from adding one.
///
/// Corosync exits when it joins a ring whose configuration is newer than its own, so the
/// configuration must not change while a node is joining (see
/// [`await_others`](probation::await_others) for the change that follows).
fn take_turn(
    host: &Host,
    machine: &dyn Machine,
    args: &Addnode,
    history: History,
) -> CommandResult<(FormerKeys, NodeLock, Option<LockGuard>)> {
    let is_turn = || {
        // Waiting does not repair an invalid configuration.
        let conf = clusterconf::read(host);
        conf.map_or(true, |conf| {
            probation::on_probation(&conf, args.node.as_str()).is_empty()
        })
    };
    let lock = || {
        // As late as possible, but not under the locks: it can take longer than other commands wait for them.
        let former = former_keys(host, args, history)?;
        let locks = || Ok((change::begin(host)?, clusterconf::lock(host)?));
        let (node_lock, conf_lock) = in_line(host, machine.time_limit(STALL), locks)?;
        Ok((former, node_lock, conf_lock))
    };
    in_turn(machine, machine.time_limit(TURN), is_turn, lock)
}

/// Takes the lock once no other node is joining, and checks that again under the lock. Waits no
/// longer than `timeout` for such nodes: one that never comes online does not block the others.
fn in_turn<L>(
    machine: &dyn Machine,
    timeout: Duration,
    mut is_turn: impl FnMut() -> bool,
    mut lock: impl FnMut() -> CommandResult<L>,
) -> CommandResult<L> {
    let _waiting = waiting("other nodes to finish joining");
    let mut left = timeout;
    loop {
        let begun = wait::now();
        poll_for(machine, left, || is_turn().then_some(()))?;
        left = left.saturating_sub(wait::now() - begun);
        let locked = lock()?;
        if is_turn() || left.is_zero() {
            return Ok(locked);
        }
    }
}

/// Gives a node its vote once it is online, or removes it if it never comes. Also logs to the
/// system log, as the output may go unread.
///
/// # Errors
/// If the configuration cannot be written for a long time.
pub(crate) fn grant_votes(host: &Host, name: &NodeName, votes: u32) -> CommandResult {
    let ring = VoteGrant {
        timeout: ARRIVAL,
        is_joined: &|id| ring::is_joined(id).unwrap_or(false),
        give: &ring::give_votes,
        log: &|line| {
            notice(line);
            // If the system log is unavailable, the message is lost.
            drop(program("logger", ["-t", "pvecm", line]).output());
        },
    };
    ring.run(host, name, votes)
}

/// What [`grant_votes`] needs of the ring.
struct VoteGrant<'a> {
    /// How long the node may take to come online, and then how long its votes may take.
    timeout: Duration,
    is_joined: &'a dyn Fn(u32) -> bool,
    give: &'a dyn Fn(u32, u32) -> CommandResult,
    log: &'a dyn Fn(&str),
}

impl VoteGrant<'_> {
    fn run(&self, host: &Host, name: &NodeName, votes: u32) -> CommandResult {
        let entry = clusterconf::read(host)?.node(name.as_str());
        let Some(entry) = entry else { return Ok(()) };
        let Some(id) = entry.id else { return Ok(()) };
        // Its daemons must be stable, too, before quorum depends on them.
        let there = || {
            let online = pve::members(&host.paths).ok()?.is_online(name.as_str());
            (online && (self.is_joined)(id)).then_some(())
        };
        wait::until(self.timeout, there);
        probation::await_others(host, name.as_str(), || false);
        let mut last = String::new();
        let settled = wait::until(self.timeout, || {
            let Err(failure) = self.once(host, &entry, votes, there().is_some()) else {
                return Some(());
            };
            if failure.text() != last {
                let what = "its vote is not granted yet, retrying";
                (self.log)(&format!("node '{name}': {failure}; {what}"));
                failure.text().clone_into(&mut last);
            }
            None
        });
        settled.ok_or_else(|| {
            let settle = ShellCommand::new("pvecm addnode").arg(name);
            let settle = settle.words("--settle").arg(votes.to_string());
            let text = format!("node '{name}' has no vote: {last}; run {settle}");
            (self.log)(&text);
            CommandError::failed(text)
        })
    }

    fn once(&self, host: &Host, entry: &NodeEntry, votes: u32, came: bool) -> CommandResult {
        let name = entry.name.as_str();
        let _node_lock = change::begin(host)?;
        // Another command may have changed the entry, or reused the name.
        let is_ours = |conf: &ClusterConf| {
            let now = conf.node(name).filter(|now| now.votes == 0);
            now.is_some_and(|now| now.id == entry.id && now.addresses == entry.addresses)
        };
        if !is_ours(&clusterconf::read(host)?) {
            return Ok(());
        }
        if came {
            return probation::confirm(host, name, votes, self.give).map(drop);
        }
        let _conf_lock = clusterconf::lock(host)?;
        let old = clusterconf::read(host)?;
        if !is_ours(&old) {
            return Ok(());
        }
        let mut conf = old.clone();
        conf.remove_node(name).map_err(CommandError::refused)?;
        clusterconf::replace(host, &old, &conf)
    }
}

/// The result of a request.
struct Decision {
    admission: Admission,
    /// It gets its vote once it is online, and does not confirm that itself.
    gets_votes_later: bool,
    old: ClusterConf,
    new: ClusterConf,
    former_keys: FormerKeys,
    warnings: Vec<String>,
}

/// Without these, the new node could bring back keys that the cluster has revoked.
fn former_keys(host: &Host, args: &Addnode, history: History) -> CommandResult<FormerKeys> {
    // The wait would be in vain.
    rotation::need_none(&host.paths)?;
    let _waiting = waiting("the history of root's SSH keys");
    let former = match (history, args.dry_run) {
        (History::Optional, _) => FormerKeys::search_here(host),
        (History::Required, true) => FormerKeys::search(host, PREVIEW_TIMEOUT),
        (History::Required, false) => FormerKeys::search(host, HISTORY_TIMEOUT),
    };
    match &former.fault {
        Some(fault) if history == History::Required && !args.force => {
            Err(CommandError::refused(format!(
                "{fault}; try again, or use --force and check the keys that the new node brings"
            )))
        }
        _ => Ok(former),
    }
}

fn decide(
    host: &Host,
    machine: &dyn Machine,
    args: &Addnode,
    former: FormerKeys,
) -> CommandResult<Decision> {
    rotation::need_none(&host.paths)?;
    let (old, mut warnings) = clusterconf::verified(host)?;
    let fault = former.fault.iter();
    warnings.extend(fault.map(|it| format!("{it}; check the keys that the new node brings")));
    let mut conf = old.clone();
    let links = clusterconf::resolved(&conf, ClusterConf::addresses(&args.links.given()))?;
    let present = online_nodes(machine, &conf)?;
    let joiner = Joiner {
        name: args.node.clone(),
        id: args.nodeid,
        votes: args.votes,
        links,
        fallback: args.new_node_ip,
        api_version: args.apiversion,
        force: args.force,
    };
    let admission = conf.admit(&joiner).map_err(CommandError::refused)?;
    let before = conf.nodes();
    conf.put_node(&args.node, admission.id, admission.votes, &admission.links);
    warnings.extend(two_node::leave_out(&mut conf, &before, &present)?);
    warnings.extend(conf.device_risk());
    // The others must stay quorate until it is online.
    let expected = NodeEntry::votes_of(&conf.nodes());
    let there = present
        .iter()
        .filter(|node| node.name != args.node.as_str());
    let there = NodeEntry::votes_of(there);
    let may_wait = !needs_votes_at_once(&conf, args, there)?;
    let would_cost_quorum = may_wait && there <= expected / 2;
    if would_cost_quorum || may_wait && args.probation {
        conf.set_probation(args.node.as_str());
    }
    Ok(Decision {
        gets_votes_later: would_cost_quorum && !args.probation,
        admission,
        old,
        new: conf,
        former_keys: former,
        warnings,
    })
}

/// Whether the other nodes, which have `present` votes, are only quorate with their QDevice. The new node gets
/// that vote after the join, so on probation it would never have quorum. The QDevice keeps the others quorate instead.
///
/// # Errors
/// If too few nodes are online for that.
fn needs_votes_at_once(conf: &ClusterConf, args: &Addnode, present: u64) -> CommandResult<bool> {
    let name = args.node.as_str();
    let mut waiting = conf.clone();
    waiting.set_probation(name);
    if !conf.has_device() || waiting.is_majority(present) {
        return Ok(false);
    }
    // An admin who joins a node by hand can give it the QDevice first.
    let gets_in =
        !args.probation || conf.is_majority(present + NodeEntry::votes_of(&conf.node(name)));
    if gets_in && conf.is_majority(present + conf.device_votes()) {
        return Ok(true);
    }
    Err(CommandError::refused(format!(
        "cannot add node '{name}': too few nodes are online for quorum during the join, even with the QDevice; \
         start the others, or remove them with 'pvecm delnode'"
    )))
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;
    use crate::host::test_node::TestNode;

    const CONF: &str = "totem {\n  config_version: 4\n}\nnodelist {\n  node {\n    name: n1\n    nodeid: \
                        1\n    ring0_addr: 10.0.0.1\n  }\n  node {\n    name: n3\n    nodeid: 3\n    \
                        quorum_votes: 0\n    ring0_addr: 10.0.0.3\n  }\n}\n";

    fn host() -> TestNode {
        let directories = ["etc/pve/priv/lock", "var/lock", "var/lib/pve-cluster"];
        let host = TestNode::new("n1", &directories);
        host.write("etc/pve/corosync.conf", CONF);
        let members = r#"{"nodename":"n1","version":1,"nodelist":{"n3":{"id":3,"online":1}}}"#;
        host.write("etc/pve/.members", members);
        host
    }

    #[test]
    fn grant_votes_retries_after_failure() {
        let host = host();
        let (tries, said) = (Cell::new(0), RefCell::new(Vec::new()));
        let grant = VoteGrant {
            timeout: Duration::from_secs(20),
            is_joined: &|_| true,
            give: &|_, _| {
                tries.set(tries.get() + 1);
                match tries.get() {
                    1 | 2 => Err(CommandError::failed("busy")),
                    _ => Ok(()),
                }
            },
            log: &|line| said.borrow_mut().push(line.to_owned()),
        };
        grant.run(&host, &"n3".parse().unwrap(), 1).unwrap();
        let conf = clusterconf::read(&host).unwrap();
        assert_eq!(conf.node("n3").unwrap().votes, 1);
        let said = said.take();
        assert!(said.len() == 1 && said[0].contains("busy"), "{said:?}");
    }

    #[test]
    fn turn_waits_for_concurrently_added_node() {
        let mut is_turn = [true, false, false, true, true].into_iter();
        let mut locked = 0;
        let lock = || {
            locked += 1;
            Ok(())
        };
        let timeout = Duration::from_secs(20);
        let machine = ThisMachine::leaving_signals_alone();
        in_turn(&machine, timeout, || is_turn.next().unwrap(), lock).unwrap();
        assert_eq!(locked, 2);
        // A node that never comes online is not waited for.
        in_turn(&machine, Duration::ZERO, || false, || Ok(())).unwrap();
    }

    #[test]
    fn slow_lock_does_not_shorten_wait_for_added_node() {
        let timeout = Duration::from_secs(1);
        let mut is_turn = [true, false, true, true].into_iter();
        let lock = || Ok(wait::until(timeout, || None::<()>));
        let machine = ThisMachine::leaving_signals_alone();
        in_turn(&machine, timeout, || is_turn.next().unwrap(), lock).unwrap();
        assert_eq!(is_turn.next(), None);
    }

    #[test]
    fn grant_votes_removes_only_absent_node() {
        for replaced in [false, true] {
            let host = host();
            let grant = VoteGrant {
                timeout: Duration::from_millis(1),
                is_joined: &|_| {
                    if replaced {
                        let other = CONF.replace("10.0.0.3", "10.0.0.7");
                        host.write("etc/pve/corosync.conf", other);
                    }
                    false
                },
                give: &|_, _| Ok(()),
                log: &|line| panic!("{line}"),
            };
            grant.run(&host, &"n3".parse().unwrap(), 1).unwrap();
            let conf = clusterconf::read(&host).unwrap();
            assert_eq!(conf.node("n3").is_some(), replaced);
        }
    }
}
