//! Control of the node's services through systemd.

use std::io;
use std::path::Path;
use std::time::Duration;

use pmxcfs_admin::Dependents;
use pmxcfs_client::systemctl::{PATIENT, PROMPT, Systemctl};

use super::Paths;
use super::command::{PATH, printed, program};
use super::terminal::output::{notice, waiting};
use crate::cluster::conf::ClusterConf;
use crate::cluster::value::listed;
use crate::error::{CommandError, CommandResult};

/// Corosync's unit; corosync-lite uses the same name.
pub(crate) const MESSAGING: &str = "corosync.service";
/// The cluster file system's unit.
pub(crate) const FILE_SYSTEM: &str = "pve-cluster.service";
/// The unit of the API and the web page.
pub(crate) const SERVE: &str = "pvecm-serve.service";
/// The unit that shares root's keys.
pub(crate) const SSH_KEYS: &str = "pvecm-ssh-keys.service";
// Advice for a service that may have used up its restarts: systemd then refuses to start it.
pub(crate) const START_FILE_SYSTEM: &str =
    "'systemctl reset-failed pve-cluster', then 'systemctl start pve-cluster'";
pub(crate) const RESTART_FILE_SYSTEM: &str =
    "'systemctl reset-failed pve-cluster', then 'systemctl restart pve-cluster'";
pub(crate) const START_MESSAGING: &str =
    "'systemctl reset-failed corosync', then 'systemctl start corosync'";
/// For a daemon that hangs: starting a service that runs does nothing.
pub(crate) const RESTART_MESSAGING: &str =
    "'systemctl reset-failed corosync', then 'systemctl restart corosync'";

/// Services that use the node's certificate and name.
const API: [&str; 3] = ["pvedaemon.service", "pveproxy.service", SERVE];

/// An action on services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// Starts services that are not running.
    Start,
    /// Stops running services.
    Stop,
    /// Stops and starts services.
    Restart,
}

impl Verb {
    /// The verb of `systemctl`.
    #[must_use]
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
        }
    }
}

/// Runs a verb of `systemctl` on services, and waits until it is done.
///
/// # Errors
/// Any error of the service manager.
pub(crate) fn control(word: &str, units: &[&str]) -> CommandResult {
    note_dependents(word, units);
    run(systemctl(word, units))
}

/// Like [`control`], but for a rollback: a second Ctrl-C does not interrupt it.
///
/// # Errors
/// Any error of the service manager.
pub(crate) fn control_uninterrupted(word: &str, units: &[&str]) -> CommandResult {
    note_dependents(word, units);
    run(systemctl(word, units).apart())
}

/// Before a stop, notes the units that it takes along. A failure must not stop a rollback.
fn note_dependents(word: &str, units: &[&str]) {
    if word == Verb::Stop.word()
        && let Err(error) = Dependents::new(Path::new("/")).note(units)
    {
        notice(&format!(
            "warning: units that require {} may stay stopped: {error:#}",
            listed(units)
        ));
    }
}

/// Starts those units again, as [`Dependents::resume`] does.
pub(crate) fn resume_dependents(paths: &Paths, is_complete: bool) {
    for line in Dependents::new(&paths.at("")).resume(is_complete) {
        notice(&line);
    }
}

fn run(mut command: Systemctl) -> CommandResult {
    let _waiting = waiting(&command.to_string());
    let output = command.output();
    printed(&command, output, |output| output.status.success()).map(drop)
}

/// Checks that the services of a cluster can be started; a rollback needs them too.
pub(crate) fn need_units() -> CommandResult {
    [FILE_SYSTEM, MESSAGING].into_iter().try_for_each(|unit| {
        let state = show(&["--property=LoadState", unit], PROMPT);
        missing(unit, state).map_or(Ok(()), |why| Err(CommandError::refused(why)))
    })
}

/// Why a unit cannot be started, by what systemd says about it.
fn missing(unit: &str, state: CommandResult<String>) -> Option<String> {
    match state.as_deref().map(str::trim) {
        Ok("LoadState=not-found") => Some(format!(
            "systemd has no unit '{unit}': install the packages, or run 'systemd/install.sh' in the \
             sources; if corosync-lite is installed, 'systemctl enable corosync-lite'"
        )),
        Ok("LoadState=masked") => Some(format!(
            "the unit '{unit}' is masked: run 'systemctl unmask {unit}'"
        )),
        Ok(_) => None,
        Err(failure) => Some(format!(
            "cannot look for the unit '{unit}' in systemd: {failure}"
        )),
    }
}

/// Whether a service that should run has exited. If the service manager does not say, the answer is
/// no.
#[must_use]
pub(crate) fn has_ended(unit: &str) -> bool {
    is_in(unit, &["inactive", "failed"])
}

/// The unit of the running SSH server: `ssh` on Debian, `sshd` elsewhere. A socket-activated server
/// may not be running; it reads its settings at the next connection.
#[must_use]
pub(crate) fn ssh_server() -> Option<&'static str> {
    let mut units = ["ssh.service", "sshd.service"].into_iter();
    units.find(|unit| is_in(unit, &["active", "reloading"]))
}

pub(crate) fn is_in(unit: &str, states: &[&str]) -> bool {
    // The exit code is the same for a service that is just starting.
    let state = show(&["--property=ActiveState", unit], PROMPT);
    let state = state.unwrap_or_default();
    let state = state.trim().strip_prefix("ActiveState=");
    state.is_some_and(|state| states.contains(&state))
}

/// Starts the service of a configured QDevice, which ends with Corosync. If it does not start, the verdict
/// on health says so.
pub(crate) fn start_device(conf: &ClusterConf, control: &dyn Fn(&str, &[&str]) -> CommandResult) {
    if conf.has_device() {
        drop(control(Verb::Start.word(), &["corosync-qdevice.service"]));
    }
}

/// The services that [`reload_api`] finds on a node, for messages.
pub(crate) fn api_names(has_proxmox_ve: bool) -> &'static str {
    match has_proxmox_ve {
        true => "pveproxy and pvedaemon services",
        false => "pvecm-serve",
    }
}

/// Reloads the services that use the node's certificate and name, through `control`. Returns what
/// failed; not every node has all of these services.
pub(crate) fn reload_api(control: &dyn Fn(&str, &[&str]) -> CommandResult) -> Vec<CommandError> {
    reload(&API, control)
}

/// Reloads those of these services that run; returns what failed.
pub(crate) fn reload(
    units: &[&str],
    control: &dyn Fn(&str, &[&str]) -> CommandResult,
) -> Vec<CommandError> {
    let reload = |unit: &&str| {
        // This command may have been started by one of them, so it must not wait.
        let failure = control("try-reload-or-restart", &["--no-block", unit]).err()?;
        let text = failure.to_string();
        let is_there = !text.contains("not found") && !text.contains("not loaded");
        is_there.then_some(failure)
    };
    units.iter().filter_map(reload).collect()
}

/// A command line prefix that keeps a program running when the service or session that started it
/// ends: it moves the process to its own control group. The PID stays the same. Empty if the
/// service manager does not support that; the user is warned then.
#[must_use]
pub(crate) fn scope_prefix(paths: &Paths, what: &str) -> Vec<String> {
    if !paths.at("run/systemd/system").is_dir() {
        return Vec::new();
    }
    let words = scope(what);
    let (name, args) = ("systemd-run", words.iter().skip(1).map(String::as_str));
    // `true` is only a test whether the prefix works.
    match program(name, args.chain(["true"])).apart().output() {
        Ok(_) => words,
        Err(failure) => {
            tracing::warn!(
                "{what} may be killed together with the service that started it: \
                {failure}"
            );
            Vec::new()
        }
    }
}

fn scope(what: &str) -> Vec<String> {
    let description = format!("--description={what}");
    let words = ["systemd-run", "--scope", "--quiet", "--collect"];
    let words = words.into_iter().chain([description.as_str(), "--"]);
    words.map(str::to_owned).collect()
}

fn systemctl(word: &str, units: &[&str]) -> Systemctl {
    Systemctl::new([word].iter().chain(units), PATIENT).found_in(PATH)
}

/// What `systemctl show` prints with these arguments.
///
/// # Errors
/// If it fails, or systemd does not answer within `limit`.
pub(crate) fn show(args: &[&str], limit: Duration) -> CommandResult<String> {
    let mut command = Systemctl::new(["show"].iter().chain(args), limit).found_in(PATH);
    match command.output() {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            Err(CommandError::failed("systemd does not answer"))
        }
        output => printed(&command, output, |output| output.status.success()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_unit_is_named_with_its_source() {
        let said = |state: &str| missing(MESSAGING, Ok(format!("LoadState={state}\n")));
        assert_eq!(said("loaded"), None);
        assert!(said("not-found").unwrap().contains("systemd/install.sh"));
        assert!(said("masked").unwrap().contains("unmask corosync.service"));
    }
}
