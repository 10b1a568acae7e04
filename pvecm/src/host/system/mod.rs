//! The machine that a change works on, except for its files, which are accessed directly.
//!
//! Invariant: no default method touches the host, so a test reaches only what its fake provides.

mod network;
mod ring;
mod services;

use std::time::Duration;

pub(crate) use network::Network;
pub(crate) use ring::Ring;
pub(crate) use services::Services;

use pmxcfs_client::mount::State;

use super::pve;
use super::stop::{Signals, interrupted};
use super::terminal::output::{progress, waiting};
use super::terminal::secret::Prompt;
use super::{Host, daemon_report, wait};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::error::{CommandError, CommandResult};

/// How long a cluster of one node may take to become writable.
const WRITABLE: Duration = Duration::from_secs(60);

/// The three parts of a machine, and the user who watches a change and may interrupt it.
pub(crate) trait Machine {
    /// Its services and programs.
    fn services(&self) -> &dyn Services;

    /// The ring of its Corosync.
    fn ring(&self) -> &dyn Ring;

    /// Its network.
    fn network(&self) -> &dyn Network;

    /// Reports progress. The change continues even if the output is closed.
    fn report(&self, line: &str);

    /// Asks the user to confirm. Returns nothing if there is no terminal.
    ///
    /// # Errors
    /// If the terminal fails, or the command is interrupted.
    fn agrees(&self, _question: &str) -> CommandResult<Option<bool>> {
        Ok(None)
    }

    /// Whether the command was interrupted.
    fn is_interrupted(&self) -> bool;

    /// Called between two changes; ends an interrupted command here.
    ///
    /// # Errors
    /// If the command was interrupted.
    fn checkpoint(&self) -> CommandResult {
        match self.is_interrupted() {
            true => Err(interrupted()),
            false => Ok(()),
        }
    }

    /// How long to wait for something that usually takes no longer than `usual`.
    fn time_limit(&self, usual: Duration) -> Duration {
        usual
    }
}

/// The node that the command runs on.
#[derive(Debug)]
pub(crate) struct ThisMachine {
    signals: Option<Signals>,
    permits_root_login: bool,
}

impl ThisMachine {
    /// For a command: signals interrupt it. Must be called before other threads start.
    ///
    /// # Errors
    /// Any error of the kernel.
    pub(crate) fn catching_signals() -> CommandResult<Self> {
        Signals::block().map(|signals| Self {
            signals: Some(signals),
            permits_root_login: false,
        })
    }

    /// Sets whether a change has the SSH server take root's password.
    pub(crate) fn permitting_root_login(mut self, is_permitted: bool) -> Self {
        self.permits_root_login = is_permitted;
        self
    }

    /// For a server, which handles signals itself, and for dry runs.
    #[must_use]
    pub(crate) fn leaving_signals_alone() -> Self {
        Self {
            signals: None,
            permits_root_login: false,
        }
    }

    /// The signals that interrupt it.
    #[must_use]
    pub(crate) fn signals(&self) -> Option<&Signals> {
        self.signals.as_ref()
    }
}

impl Machine for ThisMachine {
    fn services(&self) -> &dyn Services {
        self
    }

    fn ring(&self) -> &dyn Ring {
        self
    }

    fn network(&self) -> &dyn Network {
        self
    }

    fn report(&self, line: &str) {
        progress(line);
    }

    fn agrees(&self, question: &str) -> CommandResult<Option<bool>> {
        let ask = || Prompt::new(self.signals()).line(&format!("{question} (yes/no)? "));
        let answer = Prompt::is_terminal().then(ask).transpose()?;
        Ok(answer.map(|it| corosync_os::cli::is_yes(&it)))
    }

    fn is_interrupted(&self) -> bool {
        self.signals.as_ref().is_some_and(Signals::seen)
    }
}

/// Asks the user to confirm.
///
/// # Errors
/// If the user declines; or `unasked`, if there is no terminal.
pub(crate) fn confirm(machine: &dyn Machine, question: &str, unasked: &str) -> CommandResult {
    match machine.agrees(question)? {
        Some(true) => Ok(()),
        Some(false) => Err(CommandError::refused("nothing was changed")),
        None => Err(CommandError::refused(unasked)),
    }
}

/// Polls until there is a result, `timeout` has passed, or the command is interrupted.
///
/// # Errors
/// If the command is interrupted.
pub(crate) fn poll_for<T>(
    machine: &dyn Machine,
    timeout: Duration,
    mut look: impl FnMut() -> Option<T>,
) -> CommandResult<Option<T>> {
    let found = wait::until(machine.time_limit(timeout), || {
        match machine.is_interrupted() {
            true => Some(Err(interrupted())),
            false => look().map(Ok),
        }
    });
    found.transpose()
}

/// Like [`poll_for`], for a result that needs a writable mount. If this node waits for others, says so at once: the
/// admin can end that meanwhile.
///
/// # Errors
/// If the node still waits after `timeout`, or the command is interrupted.
pub(crate) fn poll_for_writable<T>(
    host: &Host,
    machine: &dyn Machine,
    timeout: Duration,
    mut look: impl FnMut() -> Option<T>,
) -> CommandResult<Option<T>> {
    let _waiting = waiting("/etc/pve to become writable");
    let mut told = None;
    let found = poll_for(machine, timeout, || {
        let found = look();
        if found.is_none() && told.is_none() {
            told = daemon_report::wait(&host.paths).inspect(|why| machine.report(why));
        }
        found
    })?;
    match daemon_report::wait(&host.paths).filter(|_| found.is_none()) {
        Some(why) => Err(CommandError::failed(why)),
        None => Ok(found),
    }
}

/// Waits until the cluster file system is writable.
///
/// # Errors
/// If that takes too long, or the command is interrupted.
pub(crate) fn wait_for_writable(host: &Host, machine: &dyn Machine) -> CommandResult {
    let writable = || (pve::state(&host.paths) == State::Writable).then_some(());
    poll_for_writable(host, machine, WRITABLE, writable)?.ok_or_else(|| {
        CommandError::failed(format!(
            "the cluster file system is still read-only after {} seconds: see 'journalctl -u \
             corosync -u pve-cluster'",
            WRITABLE.as_secs()
        ))
    })
}

/// Waits until this node's Corosync has applied this configuration version or a newer one.
///
/// # Errors
/// If that takes too long, or the command is interrupted.
pub(crate) fn await_version(
    machine: &dyn Machine,
    version: u64,
    timeout: Duration,
) -> CommandResult {
    let taken = || {
        let running = machine.ring().active_version();
        running
            .is_some_and(|running| running >= version)
            .then_some(())
    };
    let _waiting = waiting(&format!("Corosync to apply version {version}"));
    poll_for(machine, timeout, taken)?.ok_or_else(|| {
        CommandError::failed(format!(
            "corosync has not applied version {version} of the configuration within {} seconds: \
             see 'journalctl -u corosync -u corosync-lite'",
            timeout.as_secs()
        ))
    })
}

/// Reloads the services that use the node's certificate and name; returns what failed.
pub(crate) fn reload_api(machine: &dyn Machine) -> Vec<CommandError> {
    super::services::reload_api(&|verb, units| machine.services().control(verb, units))
}

/// Configured nodes that are online.
///
/// # Errors
/// If Corosync does not respond.
pub(crate) fn online_nodes(
    machine: &dyn Machine,
    conf: &ClusterConf,
) -> CommandResult<Vec<NodeEntry>> {
    let mut there = Vec::new();
    for node in conf.nodes() {
        if node
            .id
            .map_or(Ok(false), |id| machine.ring().is_joined(id))?
        {
            there.push(node);
        }
    }
    Ok(there)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::code;
    use crate::host::test_node::TestNode;
    use crate::test_support::assert_error;

    #[test]
    fn restart_explains_a_wait_for_other_nodes() {
        let host = TestNode::new("n2", &["run/pve-cluster", "proc/7"]);
        let machine = ThisMachine::leaving_signals_alone();
        let poll = |report: &str, found: Option<()>| {
            host.write(daemon_report::FILE, report);
            poll_for_writable(&host, &machine, Duration::ZERO, || found)
        };
        let waits =
            r#"{"pid":7,"waits_for":["n1"],"read_only":"until it has synchronized with n1"}"#;
        assert_error(
            &poll(waits, None).unwrap_err(),
            code::FAILED,
            "synchronized with n1",
        );
        assert_eq!(poll(waits, Some(())), Ok(Some(())));
        assert_eq!(poll(&waits.replace('7', "8"), None), Ok(None));
        assert_eq!(poll(&waits.replace(r#"["n1"]"#, "[]"), None), Ok(None));
    }
}
