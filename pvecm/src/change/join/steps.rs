//! The steps of a join on this node, and their rollback.
//!
//! Invariant: each change is in the journal before it is made. After an error, a signal or a kill
//! at any time, everything can be rolled back; after a kill, the next command does it.

use std::path::PathBuf;
use std::time::Duration;

use corosync_os::text::ShellCommand;

use super::guests::{self, Guest};
use super::own_files::OwnFiles;
use super::waits::{self, Waited};
use super::{Plan, admission, old_database};
use crate::change::step::{Change, FailedChange, Node, Step, run_with};
use crate::change::{ha, proxmox_ve, qdevice};
use crate::change::{probation, unfinished};
use crate::cluster::conf::ClusterConf;
use crate::cluster::value::listed;
use crate::error::{CommandError, CommandResult, code};
use crate::host::files::{KEY, PUBLIC};
use crate::host::keys::ssh;
use crate::host::keys::updatecerts::UpdateOptions;
use crate::host::remote::info::Admitted;
use crate::host::remote::peer::{ClusterState, NotAdmitted, Peer};
use crate::host::services::{self, FILE_SYSTEM, MESSAGING, Verb};
use crate::host::system::Machine;
use crate::host::terminal::output::waiting;
use crate::host::undo::rollback;
use crate::host::undo::transaction::Transaction;
use crate::host::wait::until;
use crate::host::{Host, database, vmid};

/// How long a member may take to notice that this node has left the ring.
const GONE_TIMEOUT: Duration = Duration::from_secs(15);

/// How often Corosync is started before its exit counts as an error.
const STARTS_MAX: usize = 3;

const TAKE_DEVICE: &str = "copy the key of the cluster's QDevice, and start corosync-qdevice";

/// The entry of this node in the cluster configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    None,
    /// It was created, or may have been.
    Made,
    /// It existed before.
    Replaced,
}

/// The join of this node, after all checks have passed.
pub(super) struct Join<'a> {
    node: Node<'a>,
    plan: &'a Plan,
    cluster_state: &'a ClusterState,
    peer: &'a mut dyn Peer,
    entry: Entry,
    /// Whether the services were started, so that other nodes may see this one.
    is_seen: bool,
    /// Whether the other nodes count this one for quorum, or may do so.
    has_votes: bool,
    /// Whether the entry of an interrupted join must be replaced.
    has_leftover: bool,
    /// What the member has sent, with its configuration.
    admitted: Option<(Admitted, ClusterConf)>,
    /// Guests to import, read after nothing can change them any more.
    guests: Option<Vec<Guest>>,
    /// Its other files, read at the same time.
    own_files: OwnFiles,
    /// The backup of the old database.
    backup: Option<PathBuf>,
    /// Imported files of guests.
    imported: Vec<PathBuf>,
    /// Imported files that could not be removed again.
    left: Vec<String>,
    /// The member's answer to the request to remove this node again.
    withdrawn: Option<CommandResult>,
}

/// Joins the cluster, after all checks have passed.
///
/// # Errors
/// If a step fails; includes what could not be rolled back.
pub(crate) fn run(
    host: &Host,
    plan: &Plan,
    cluster_state: &ClusterState,
    peer: &mut dyn Peer,
    machine: &dyn Machine,
) -> CommandResult {
    let mut join = Join::new(host, plan, cluster_state, peer, machine);
    let told = |_: &CommandError| machine.report("the join failed; rolling back the changes");
    let command = ShellCommand::new("pvecm add").arg(join.peer.name());
    let ended = run_with(join.node, command.as_str(), &mut join, None, told);
    ended.map_err(|undone| join.explain(undone))?;
    let advice = join
        .backup
        .map(|it| join.own_files.advice(&host.paths, &it));
    advice
        .iter()
        .flatten()
        .for_each(|line| machine.report(line));
    Ok(())
}

impl<'a> Change<'a> for Join<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let (paths, plan, peer) = (&self.node.host.paths, self.plan, self.peer.name());
        let name = &plan.request.name;
        let at = listed(plan.own_addresses());
        let key = paths.corosync("authkey");
        let backup = paths.database("backup");
        let mut steps = Vec::from_iter(self.node.prepare_ssh(Self::prepare_ssh));
        let ha = ha::Services::running(self.node.host);
        steps.extend(ha.stop(self.node));
        if plan.replaces_leftover {
            let description = format!("have '{peer}' remove the entry of the interrupted join");
            steps.push(Step::repeatable(description, Self::remove_leftover));
        }
        steps.extend([
            Step::repeatable(
                format!("have '{peer}' add node '{name}' at {at} to its cluster"),
                Self::ask,
            )
            .undone_by(Self::withdraw),
            Step::new("stop pve-cluster", Self::stop),
            Step::new(
                format!("write '{}', and 'corosync.conf' next to it", key.display()),
                Self::configure,
            ),
            Step::new(
                format!("back up the old database to '{}'", backup.display()),
                Self::back_up,
            ),
            Step::new("move the old database away", Self::move_away),
            Step::new("start corosync and pve-cluster", Self::start)
                .undone_by(Self::withdraw_votes),
            Step::new(
                format!(
                    "wait for quorum, {} seconds at most without progress",
                    plan.timeout.as_secs()
                ),
                Self::wait_for_quorum,
            )
            .reports("waiting for quorum..."),
            Step::new(
                format!("give node '{name}' its votes"),
                |it: &mut Self, _| it.vote(),
            ),
            Step::new(
                "create this node's certificate, directories and keys in the cluster",
                |it: &mut Self, transaction| {
                    it.certify(transaction)?;
                    // Proxmox VE announces a QDevice only while its service runs there.
                    match it.cluster_state.has_device {
                        true => Ok(()),
                        false => it.take_device(transaction),
                    }
                },
            ),
        ]);
        steps.extend(self.node.switch_api(Verb::Start, Verb::Stop));
        if self.cluster_state.has_device {
            steps.push(Step::new(TAKE_DEVICE, Self::take_device));
        }
        steps.extend(self.import_steps());
        let prune = Step::repeatable("delete old backups of the database", Self::prune);
        steps.push(prune.irreversible());
        steps.extend(ha.start(self.node));
        steps
    }
}

impl<'a> Join<'a> {
    pub(super) fn new(
        host: &'a Host,
        plan: &'a Plan,
        cluster_state: &'a ClusterState,
        peer: &'a mut dyn Peer,
        machine: &'a dyn Machine,
    ) -> Self {
        Self {
            node: Node { host, machine },
            plan,
            cluster_state,
            peer,
            entry: Entry::None,
            is_seen: false,
            has_votes: true,
            has_leftover: false,
            admitted: None,
            guests: plan.import.clone(),
            own_files: OwnFiles::default(),
            backup: None,
            imported: Vec::new(),
            left: Vec::new(),
            withdrawn: None,
        }
    }

    fn import_steps(&self) -> Vec<Step<'a, Self>> {
        let Some(guests) = self.plan.import.as_ref().filter(|all| !all.is_empty()) else {
            return Vec::new();
        };
        let ids = listed(guests.iter().map(|guest| guest.id));
        let import = Step::new(format!("import guest {ids}"), |it: &mut Self, _| {
            it.import()
        });
        // A VMID never leaves that list, and could be rejected if the join were repeated.
        let record = Step::repeatable("add their VMIDs to the list of used ones", Self::record);
        vec![import.undone_by(Self::remove_guests), record.irreversible()]
    }
}

impl Join<'_> {
    fn prepare_ssh(&mut self, transaction: &mut Transaction) -> CommandResult {
        let Node { host, machine } = self.node;
        machine.services().prepare(host, transaction)?;
        ssh::carry_over(host)
    }

    /// Some members can only replace the entry of the interrupted join, not remove it.
    fn remove_leftover(&mut self) -> CommandResult {
        self.has_leftover = self.peer.withdraw(&self.plan.request.name).is_err();
        Ok(())
    }

    fn ask(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let mut request = self.plan.request.clone();
        request.force |= self.has_leftover;
        unfinished::remember(host, self.cluster_state, request.votes)?;
        machine.report("Request addition of this node");
        self.entry = if self.plan.request.force {
            Entry::Replaced
        } else {
            Entry::Made
        };
        // A host without SSH brings no keys.
        request.is_history_optional = self.plan.force || !host.may_use_ssh();
        let mut answer = self.peer.admit(&request);
        // Over SSH, only `force` says that. It also permits replacing an entry.
        if request.is_history_optional
            && matches!(&answer, Err(NotAdmitted::Refused(text)) if text.contains(ssh::NO_HISTORY))
        {
            request.force = true;
            answer = self.peer.admit(&request);
        }
        let admitted = answer.map_err(|error| match error {
            NotAdmitted::Refused(text) => {
                self.entry = Entry::None;
                CommandError::refused(text)
            }
            NotAdmitted::Unknown(text) => CommandError::failed(format!(
                "'{}' was asked to add this node, but the result is unknown: {text}",
                self.peer.name()
            )),
        });
        if self.entry == Entry::None {
            unfinished::forget(host)?;
        }
        let admitted = admitted?;
        for warning in &admitted.warnings {
            machine.report(&format!("cluster: {warning}"));
        }
        let conf = admission::validate(host, self.plan, &admitted)?;
        self.has_votes = !probation::is_on_probation(&conf, host.name.as_str());
        self.admitted = Some((admitted, conf));
        machine.report("Join request OK, finishing setup locally");
        Ok(())
    }

    fn stop(&mut self, transaction: &mut Transaction) -> CommandResult {
        let Node { host, machine } = self.node;
        if let Some(seen) = self.guests.take() {
            self.guests = Some(guests::again(host, &seen)?);
        }
        self.own_files = OwnFiles::read(&host.paths, self.guests.as_deref().unwrap_or_default());
        for line in self.own_files.warning(&host.paths) {
            machine.report(&line);
        }
        // A first file may have been saved since the checks.
        if !self.plan.replaces_files
            && let Some(refusal) = self.own_files.refusal(host)
        {
            return Err(CommandError::failed(refusal));
        }
        machine.report("stopping pve-cluster service");
        self.node.stop_cluster(transaction)
    }

    fn configure(&mut self, transaction: &mut Transaction) -> CommandResult {
        let paths = &self.node.host.paths;
        transaction.make_directory(&paths.corosync(""))?;
        let Some((admitted, _)) = &self.admitted else {
            return Ok(());
        };
        transaction.replace(&paths.corosync("authkey"), &admitted.authkey, KEY)?;
        transaction.replace(&paths.local_conf(), &admitted.conf, PUBLIC)
    }

    fn back_up(&mut self, transaction: &mut Transaction) -> CommandResult {
        self.backup = old_database::back_up(self.node, transaction)?;
        Ok(())
    }

    fn move_away(&mut self, transaction: &mut Transaction) -> CommandResult {
        old_database::move_away(self.node.host, transaction)
    }

    fn start(&mut self, transaction: &mut Transaction) -> CommandResult {
        let units = [MESSAGING, FILE_SYSTEM];
        self.is_seen = true;
        let started = self
            .node
            .services(transaction, Verb::Start, &units, Verb::Stop);
        started.map_err(|failure| {
            failure.context(
                "corosync and pve-cluster do not start ('journalctl -u corosync -u corosync-lite \
                 -u pve-cluster' says why)",
            )
        })
    }

    fn wait_for_quorum(&mut self, transaction: &mut Transaction) -> CommandResult {
        for left in (0..STARTS_MAX).rev() {
            let Some((_, conf)) = &self.admitted else {
                break;
            };
            if waits::for_quorum(self.node, self.plan.timeout, conf, left > 0)? == Waited::Quorate {
                break;
            }
            self.restart_corosync(transaction)?;
        }
        Ok(())
    }

    /// Starts again with the current configuration of the cluster. Corosync exits when it joins a
    /// ring whose configuration is newer than its own, which happens if the cluster was changed
    /// while this node was joining.
    fn restart_corosync(&mut self, transaction: &mut Transaction) -> CommandResult {
        let Node { host, machine } = self.node;
        machine.report(
            "corosync has exited, as it does when the cluster's configuration changes during a \
             join; requesting the current one",
        );
        let mut request = self.plan.request.clone();
        request.force = true;
        let conf = self.admitted.as_ref().map(|(_, conf)| conf);
        let own = conf.and_then(|conf| conf.node(host.name.as_str()));
        request.id = own.and_then(|node| node.id).or(request.id);
        let admitted = self.peer.admit(&request).map_err(|refused| {
            let (NotAdmitted::Refused(text) | NotAdmitted::Unknown(text)) = refused;
            CommandError::failed(format!(
                "corosync ended on this node ('journalctl -u corosync -u corosync-lite' says why), \
                 and '{}' does not give this node the cluster's configuration again: {text}",
                self.peer.name()
            ))
        })?;
        let conf = admission::validate(host, self.plan, &admitted)?;
        let path = host.paths.local_conf();
        transaction.replace(&path, &admitted.conf, PUBLIC)?;
        machine
            .services()
            .control(Verb::Start.word(), &[MESSAGING])?;
        self.admitted = Some((admitted, conf));
        Ok(())
    }

    /// Ends the probation of this node, if the member has put it on probation.
    fn vote(&mut self) -> CommandResult {
        let votes = self.plan.request.votes.unwrap_or(1);
        let machine = self.node.machine;
        let give = move |id: u32, votes: u32| machine.ring().give_votes(id, votes);
        let own = self.node.host.name.as_str();
        probation::await_others(self.node.host, own, || self.node.machine.is_interrupted());
        self.has_votes = true;
        if let Some(version) = probation::confirm(self.node.host, own, votes, &give)? {
            self.node.machine.report(&format!(
                "this node is online and has its votes (configuration version {version})"
            ));
            waits::until_applied(self.node, version)?;
        }
        Ok(())
    }

    fn certify(&mut self, transaction: &mut Transaction) -> CommandResult {
        let Node { host, machine } = self.node;
        self.node.save_own_files(transaction)?;
        let options = UpdateOptions {
            force: true,
            unmerge_known_hosts: true,
            ..UpdateOptions::default()
        };
        machine.services().cluster_files(host, options)?;
        // The next steps may log in to members, which do not report when they have copied the key.
        if ssh::KeyFiles::read(host).is_ok_and(|keys| keys.is_copy()) {
            crate::host::wait::pause(2 * ssh::KeyFiles::INTERVAL);
        }
        Ok(())
    }

    /// Gives this node the service of the QDevice, if the configuration has one. Without it, the node has
    /// its own vote.
    fn take_device(&mut self, transaction: &mut Transaction) -> CommandResult {
        let conf = self.admitted.as_ref().map(|(_, conf)| conf);
        let Some(conf) = conf.filter(|conf| conf.has_device()) else {
            return Ok(());
        };
        self.node.machine.report(TAKE_DEVICE);
        if let Err(failure) = qdevice::install(self.node, transaction, conf) {
            self.node.machine.report(&format!(
                "warning: this node does not have the vote of the QDevice: {failure}; then run \
                 'pvecm qdevice repair'"
            ));
        }
        self.node.machine.checkpoint()
    }

    fn import(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let guests = self.guests.as_deref().unwrap_or_default();
        for line in guests::import(host, guests, &mut self.imported)? {
            machine.report(&line);
        }
        Ok(())
    }

    /// An error does little harm: Proxmox VE also adds a VMID when it destroys the guest.
    fn record(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        let ids = self.guests.iter().flatten().map(|guest| guest.id);
        if let Err(failure) = vmid::record(&host.paths, ids) {
            machine.report(&format!(
                "warning: cannot record the VMIDs as used: {failure}"
            ));
        }
        Ok(())
    }

    /// Removes the imported files while this node can still change the cluster.
    fn remove_guests(&mut self) {
        self.left = guests::remove(&self.imported);
    }

    fn prune(&mut self) -> CommandResult {
        let Node { host, machine } = self.node;
        // If the record stays, it is harmless: the next join finds this node in the cluster.
        drop(unfinished::forget(host));
        for old in database::prune(&host.paths.database("backup")) {
            machine.report(&format!("delete old backup '{}'", old.display()));
        }
        Ok(())
    }

    /// Has the member remove the entry of this node while it still runs, as the other nodes may need
    /// its vote for that. A join token does not permit that while this node is online; then this node
    /// gives its votes back, and the member is asked again later.
    fn withdraw_votes(&mut self) {
        if !self.has_votes {
            return;
        }
        let asked = self.ask_to_withdraw();
        let own = self.node.host.name.as_str();
        let conf = self.admitted.as_ref().map(|(_, conf)| conf);
        // If this fails, the user is told what to do without quorum.
        if asked.is_err()
            && conf.is_some_and(|conf| probation::is_on_probation(conf, own))
            && let Ok(version) = probation::revoke(self.node.host, own)
        {
            let _waiting = waiting(&format!("the cluster to apply version {version}"));
            until(GONE_TIMEOUT, || {
                waits::is_applied(self.node.host, version).then_some(())
            });
        }
        self.withdrawn = Some(asked);
    }

    /// Has the member remove the entry of this node, unless it has done so. This comes after the
    /// rollback, which must not wait for a response that may never come. If the member refuses
    /// because this node still looks online, it is asked again.
    fn withdraw(&mut self) {
        let asked = self.withdrawn.take();
        let mut withdrawn = asked.unwrap_or_else(|| self.ask_to_withdraw());
        if withdrawn.is_err() && self.entry == Entry::Made && self.is_seen {
            self.node.machine.report(&format!(
                "'{}' has not removed this node yet; retrying for {} seconds",
                self.peer.name(),
                GONE_TIMEOUT.as_secs()
            ));
            let name = &self.plan.request.name;
            let again = || self.peer.withdraw(name).ok();
            withdrawn = until(GONE_TIMEOUT, again).map_or(withdrawn, Ok);
        }
        self.withdrawn = Some(withdrawn);
    }

    fn ask_to_withdraw(&mut self) -> CommandResult {
        match self.entry {
            Entry::None => Ok(()),
            Entry::Replaced => Err(CommandError::failed(
                "the entry was there before, and stays",
            )),
            Entry::Made => self.peer.withdraw(&self.plan.request.name),
        }
    }

    /// Converts the error of the join, with what could not be rolled back.
    fn explain(&mut self, undone: FailedChange) -> CommandError {
        let FailedChange { failure, left, .. } = undone;
        let Some(in_journal) = left else {
            return failure;
        };
        let Node { host, machine } = self.node;
        let name = &self.plan.request.name;
        let mut left = std::mem::take(&mut self.left);
        left.extend(in_journal);
        let mut text = failure.to_string();
        let member = self.peer.name();
        match (self.entry, self.withdrawn.take().unwrap_or(Ok(()))) {
            (Entry::Made, Ok(())) => {
                drop(unfinished::forget(host));
                machine.report(&format!("'{member}' has removed this node again"));
            }
            (Entry::None, _) | (_, Ok(())) => {}
            (_, Err(why)) => {
                text += &format!(
                    "\nNode '{name}' is still in the configuration of the cluster: {why}\nRun {} \
                     on '{member}', after 'pvecm quorum --force-local' if the cluster has no quorum; or fix \
                     the problem and join again from here.",
                    ShellCommand::new("pvecm delnode").arg(name)
                );
            }
        }
        if left.is_empty() {
            text += "\nThis node was restored to its previous state.";
        } else {
            text += &format!(
                "\nThis node is not in its previous state: {}",
                rollback::incomplete(host, &left)
            );
        }
        if failure.code() == code::REFUSED && self.entry == Entry::None {
            CommandError::refused(text)
        } else {
            CommandError::failed(text)
        }
    }
}

/// The last steps after a successful join; their errors do not roll it back.
pub(crate) fn finish(host: &Host, machine: &dyn Machine) {
    let names = services::api_names(host.has_proxmox_ve());
    machine.report(&match host.has_proxmox_ve() {
        true => format!("generated new node certificate, restart {names}"),
        false => format!("generated new node certificate, which {names} loads automatically"),
    });
    machine.report(&format!(
        "successfully added node '{}' to cluster.",
        host.name
    ));
    proxmox_ve::reload(Node { host, machine });
}
