//! A change as a list of steps, each with its description, its action and how it is undone.
//!
//! The same list is read in five ways:
//!
//! | reading | where |
//! |---|---|
//! | dry run | [`print_plan`] prints the description of each |
//! | execution, with progress | [`run`] makes the steps in order, and reports them |
//! | rollback after an error or a signal | [`run`] undoes them, the last one first |
//! | rollback after a kill | `begin` undoes them from the journal |
//! | `pvecm undo` | shows and undoes what is in the journal |
//!
//! A step changes this node through the [`Transaction`], which first writes to the journal how that
//! is undone. What the journal cannot hold, such as a session with another node, needs
//! [`Step::undone_by`].

use std::fmt;

use corosync_os::cli::colour;

use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::keys::ssh::sshd;
use crate::host::keys::updatecerts::{UpdateOptions, own_files};
use crate::host::lock::LockGuard;
use crate::host::services::{FILE_SYSTEM, MESSAGING, SERVE, Verb};
use crate::host::system::{Machine, wait_for_writable};
use crate::host::terminal::output::{notice, show_coloured};
use crate::host::undo::transaction::Transaction;
use crate::host::undo::{journal, rollback};

/// The node that a change works on.
#[derive(Clone, Copy)]
pub(crate) struct Node<'a> {
    /// Its name and files.
    pub host: &'a Host,
    /// Everything else of it.
    pub machine: &'a dyn Machine,
}

impl fmt::Debug for Node<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut node = f.debug_struct("Node");
        node.field("host", self.host).finish_non_exhaustive()
    }
}

impl<'a> Node<'a> {
    pub(super) fn new(host: &'a Host, machine: &'a dyn Machine) -> Self {
        Self { host, machine }
    }

    /// Runs `verb` on services; the rollback runs `undo` on them.
    ///
    /// # Errors
    /// Any error of the service manager.
    pub(crate) fn services(
        self,
        transaction: &mut Transaction,
        verb: Verb,
        units: &[&str],
        undo: Verb,
    ) -> CommandResult {
        let control = |verb: &str, units: &[&str]| self.machine.services().control(verb, units);
        transaction.services(&control, verb, units, undo)
    }

    /// The step that prepares SSH with `action`; a plain host has none.
    pub(super) fn prepare_ssh<C>(
        self,
        action: impl FnOnce(&mut C, &mut Transaction) -> CommandResult + 'a,
    ) -> Option<Step<'a, C>> {
        if !self.host.may_use_ssh() {
            return None;
        }
        let description = match self.machine.services().changes_sshd_config(self.host) {
            true => "prepare root's SSH key on this node, and set 'PermitRootLogin yes'",
            false => "prepare root's SSH key on this node",
        };
        Some(Step::new(description, action))
    }

    /// The step that takes back what that one has added to sshd's settings, if anything.
    pub(super) fn restore_sshd<C>(self) -> Option<Step<'a, C>> {
        let what = "'PermitRootLogin yes', which pvecm has added, from the settings of sshd";
        let step = Step::new(format!("remove {what}"), move |_: &mut C, transaction| {
            sshd::remove_own_lines(self.host, transaction);
            Ok(())
        });
        sshd::has_own_lines(self.host).then(|| step.reports(format!("removing {what}")))
    }

    /// The step that starts or stops the API, which a plain host serves only as a member. A cluster works without it.
    pub(super) fn switch_api<C>(self, verb: Verb, undo: Verb) -> Option<Step<'a, C>> {
        let description = format!("{} {SERVE}", verb.word());
        let step = Step::new(description, move |_: &mut C, transaction| {
            if let Err(failure) = self.services(transaction, verb, &[SERVE], undo) {
                self.machine.report(&format!("warning: {failure}"));
            }
            Ok(())
        });
        self.host.is_plain().then_some(step)
    }

    /// Creates or renews this node's certificate and its other files in the cluster.
    pub(super) fn update_files(self) -> CommandResult {
        self.machine
            .services()
            .cluster_files(self.host, UpdateOptions::default())
    }

    /// Like [`update_files`](Self::update_files); a rollback restores the node's backup schedule.
    pub(super) fn update_files_in(self, transaction: &mut Transaction) -> CommandResult {
        self.save_own_files(transaction)?;
        self.update_files()
    }

    /// Lets a rollback restore what an update of its files changes on this node's own disk.
    pub(super) fn save_own_files(self, transaction: &mut Transaction) -> CommandResult {
        if !self.host.may_use_cron() {
            return Ok(());
        }
        let files = own_files(&self.host.paths);
        files.iter().try_for_each(|file| transaction.save(file))
    }

    /// Stops the cluster file system, and Corosync if it runs: one that has exited, as it does when
    /// its node is removed, would not start again in a rollback.
    pub(super) fn stop_cluster(self, transaction: &mut Transaction) -> CommandResult {
        let mut units = vec![FILE_SYSTEM];
        if self.machine.ring().corosync_runs() {
            units.push(MESSAGING);
        }
        self.services(transaction, Verb::Stop, &units, Verb::Start)
    }

    /// Starts the cluster file system, and waits until it is writable.
    ///
    /// # Errors
    /// If it does not start, or stays read-only.
    pub(crate) fn start_file_system(self, transaction: &mut Transaction) -> CommandResult {
        self.services(transaction, Verb::Start, &[FILE_SYSTEM], Verb::Stop)?;
        wait_for_writable(self.host, self.machine)
    }
}

/// A change of a node or its cluster.
pub(crate) trait Change<'a>: Sized {
    /// Its steps, in order.
    fn steps(&self) -> Vec<Step<'a, Self>>;
}

/// A step of a change.
pub(crate) struct Step<'a, C> {
    description: String,
    reports: Option<String>,
    action: Action<'a, C>,
    undo: Option<Undo<C>>,
    is_final: bool,
}

impl<C> fmt::Debug for Step<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut step = f.debug_struct("Step");
        step.field("description", &self.description)
            .finish_non_exhaustive()
    }
}

/// Undoes what a step has done outside the journal.
type Undo<C> = fn(&mut C);
type Journaled<'a, C> = dyn FnOnce(&mut C, &mut Transaction) -> CommandResult + 'a;

enum Action<'a, C> {
    Journaled(Box<Journaled<'a, C>>),
    Repeatable(Box<dyn FnOnce(&mut C) -> CommandResult + 'a>),
}

impl<'a, C> Step<'a, C> {
    /// A step that changes this node, and only through the transaction. `description` completes the
    /// sentence "this would ...".
    pub(crate) fn new(
        description: impl Into<String>,
        action: impl FnOnce(&mut C, &mut Transaction) -> CommandResult + 'a,
    ) -> Self {
        Self::from_action(description.into(), Action::Journaled(Box::new(action)))
    }

    /// A step that leaves nothing in the journal: after a kill, the user runs the command again.
    pub(crate) fn repeatable(
        description: impl Into<String>,
        action: impl FnOnce(&mut C) -> CommandResult + 'a,
    ) -> Self {
        Self::from_action(description.into(), Action::Repeatable(Box::new(action)))
    }

    fn from_action(description: String, action: Action<'a, C>) -> Self {
        Self {
            description,
            reports: None,
            action,
            undo: None,
            is_final: false,
        }
    }

    /// Reports this line when the step starts.
    #[must_use]
    pub(crate) fn reports(mut self, line: impl Into<String>) -> Self {
        self.reports = Some(line.into());
        self
    }

    /// Calls `undo` if the step has started and is rolled back, before its changes in the journal
    /// are.
    #[must_use]
    pub(crate) fn undone_by(mut self, undo: Undo<C>) -> Self {
        self.undo = Some(undo);
        self
    }

    /// From this step on, nothing is undone, and no signal stops the change.
    #[must_use]
    pub(crate) fn irreversible(mut self) -> Self {
        self.is_final = true;
        self
    }
}

/// A failed change.
#[derive(Debug)]
pub(crate) struct FailedChange {
    /// The cause.
    pub failure: CommandError,
    /// What could not be rolled back; nothing if no rollback was necessary.
    pub left: Option<Vec<String>>,
    /// Still held, so that the nodes apply the old configuration before there is another one.
    pub lock: Option<LockGuard>,
}

impl From<CommandError> for FailedChange {
    fn from(failure: CommandError) -> Self {
        Self {
            failure,
            left: None,
            lock: None,
        }
    }
}

impl FailedChange {
    /// Whether something could not be rolled back.
    #[must_use]
    pub(crate) fn is_incomplete(&self) -> bool {
        self.left.as_ref().is_some_and(|left| !left.is_empty())
    }

    /// Converts it to the error of a cluster change.
    #[must_use]
    pub(crate) fn context(self, host: &Host, what: &str) -> CommandError {
        let failure = self.failure.context(what);
        match self.left {
            Some(left) if !left.is_empty() => CommandError::failed(format!(
                "{failure}; and {}",
                rollback::incomplete(host, &left)
            )),
            _ => failure,
        }
    }
}

/// Prints what the steps would do.
///
/// # Errors
/// If the output is closed.
pub(crate) fn print_plan<'a, C: Change<'a>>(change: &C) -> CommandResult {
    show_plan(&plan(change))
}

/// The description of each step.
pub(crate) fn plan<'a, C: Change<'a>>(change: &C) -> Vec<String> {
    let steps = change.steps().into_iter();
    steps.map(|step| step.description).collect()
}

/// Prints planned steps in order.
///
/// # Errors
/// If the output is closed.
pub(crate) fn show_plan(steps: &[String]) -> CommandResult {
    let lines: Vec<String> = steps.iter().map(|step| format!("would {step}\n")).collect();
    show_coloured(&lines.concat(), colour::of_diff)
}

/// Makes the steps of the user's `command`. If one fails, or the command is interrupted, they are
/// undone. `lock` is held until the changes in the journal are kept or rolled back.
///
/// # Errors
/// The error of the step, and what could not be rolled back.
pub(crate) fn run<'a, C: Change<'a>>(
    node: Node<'a>,
    command: &str,
    change: &mut C,
    lock: Option<LockGuard>,
) -> Result<(), FailedChange> {
    run_with(node, command, change, lock, |_| {})
}

/// Like [`run`], for a change of this node; reports the rollback to the user.
///
/// # Errors
/// As for [`run`].
pub(crate) fn run_on_node<'a, C: Change<'a>>(
    node: Node<'a>,
    command: &str,
    change: &mut C,
) -> CommandResult {
    let on_rollback = |failure: &CommandError| {
        notice(&failure.to_string());
        notice("rolling back the changes");
    };
    let ended = run_with(node, command, change, None, on_rollback);
    ended.map_err(|undone| match undone.left {
        None => undone.failure,
        Some(left) if left.is_empty() => CommandError::failed(format!(
            "'{command}' failed; this node was restored to its previous state"
        )),
        Some(left) => {
            let rest = rollback::incomplete(node.host, &left);
            CommandError::failed(format!("'{command}' failed, and {rest}"))
        }
    })
}

/// Like [`run`]; `on_rollback` is called before a rollback.
///
/// # Errors
/// As for [`run`].
pub(crate) fn run_with<'a, C: Change<'a>>(
    node: Node<'a>,
    command: &str,
    change: &mut C,
    lock: Option<LockGuard>,
    on_rollback: impl FnOnce(&CommandError),
) -> Result<(), FailedChange> {
    let mut work = Work {
        node,
        command,
        lock,
        transaction: None,
        undo: Vec::new(),
        is_final: false,
    };
    let mut steps = change.steps().into_iter();
    let worked = steps.try_for_each(|step| work.make(change, step));
    let ended = match worked.and_then(|()| work.pass()) {
        Ok(()) => work.commit().map_err(FailedChange::from),
        Err(failure) => Err(work.roll_back(change, failure, on_rollback)),
    };
    // Only now, so that they find the files that stay.
    node.machine
        .services()
        .resume_dependents(node.host, ended.is_ok());
    ended
}

/// A change that is being made.
struct Work<'a, 'b, C> {
    node: Node<'a>,
    command: &'b str,
    /// Held by the transaction once there is one.
    lock: Option<LockGuard>,
    transaction: Option<Transaction>,
    /// How to undo the steps, each with the number of changes in the journal after it.
    undo: Vec<(usize, Undo<C>)>,
    is_final: bool,
}

impl<'a, C: Change<'a>> Work<'a, '_, C> {
    fn make(&mut self, change: &mut C, step: Step<'a, C>) -> CommandResult {
        self.pass()?;
        if step.is_final && !self.is_final {
            // If the journal stays, the next command undoes everything.
            self.undo.clear();
            self.commit()?;
            self.is_final = true;
        }
        if let Some(line) = &step.reports {
            self.node.machine.report(line);
        }
        let done = match step.action {
            Action::Repeatable(action) => action(change),
            Action::Journaled(action) => action(change, self.transaction()?),
        };
        let changes = self.transaction.as_ref().map_or(0, Transaction::changes);
        self.undo.extend(step.undo.map(|undo| (changes, undo)));
        done
    }

    /// Ends an interrupted change here.
    fn pass(&self) -> CommandResult {
        match self.is_final {
            true => Ok(()),
            false => self.node.machine.checkpoint(),
        }
    }

    /// The transaction; it begins with the first change in the journal.
    fn transaction(&mut self) -> CommandResult<&mut Transaction> {
        match &mut self.transaction {
            Some(begun) => Ok(begun),
            none => {
                let directory = journal::directory(&self.node.host.paths);
                let mut begun = Transaction::begin(&directory, self.command)?;
                begun.note_keys(&self.node.host.paths.ssh("authorized_keys"));
                begun.hold(self.lock.take());
                Ok(none.insert(begun))
            }
        }
    }

    fn commit(&mut self) -> CommandResult {
        self.transaction.take().map_or(Ok(()), Transaction::commit)
    }

    fn roll_back(
        mut self,
        change: &mut C,
        failure: CommandError,
        on_rollback: impl FnOnce(&CommandError),
    ) -> FailedChange {
        if self.transaction.is_none() && self.undo.is_empty() {
            return failure.into();
        }
        on_rollback(&failure);
        let machine = self.node.machine;
        let mut undo = |changes: usize| {
            while let Some((_, undo)) = self.undo.pop_if(|(after, _)| *after >= changes) {
                undo(change);
            }
        };
        let Some(mut transaction) = self.transaction else {
            undo(0);
            return FailedChange {
                left: Some(Vec::new()),
                lock: self.lock,
                failure,
            };
        };
        let lock = transaction.release();
        let control =
            |verb: &str, units: &[&str]| machine.services().control_uninterrupted(verb, units);
        let left = transaction.rollback(&control, &mut undo);
        FailedChange {
            failure,
            left: Some(left),
            lock,
        }
    }
}
