//! Control of the node's services through systemd.

use super::Paths;
use super::command::{Program, program};
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};

#[doc(hidden)]
pub use crate::released::in_services::*;

/// Corosync's unit; corosync-lite uses the same name.
pub const MESSAGING: &str = "corosync.service";
/// The cluster file system's unit.
pub const FILE_SYSTEM: &str = "pve-cluster.service";
/// Services that use the node's certificate and name.
const API: [&str; 3] = [
    "pvedaemon.service",
    "pveproxy.service",
    "pvecm-serve.service",
];

/// An action on services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Starts services that are not running.
    Start,
    /// Stops running services.
    Stop,
    /// Stops and starts services.
    Restart,
    /// Reloads the settings; restarts services that cannot reload.
    Reload,
}

impl Verb {
    /// The verb of `systemctl`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Reload => "reload-or-restart",
        }
    }
}

/// Runs a verb of `systemctl` on services, and waits until it is done.
///
/// # Errors
/// Any error of the service manager.
pub fn control(word: &str, units: &[&str]) -> CommandResult {
    systemctl(word, units).output().map(drop)
}

/// Like [`control`], but for a rollback: a second Ctrl-C does not interrupt it.
///
/// # Errors
/// Any error of the service manager.
pub fn control_uninterrupted(word: &str, units: &[&str]) -> CommandResult {
    systemctl(word, units).apart().output().map(drop)
}

/// Whether a service that should run has exited. If the service manager does not say, the answer is
/// no.
#[must_use]
pub fn has_ended(unit: &str) -> bool {
    is_in(unit, &["inactive", "failed"])
}

/// The unit of the running SSH server: `ssh` on Debian, `sshd` elsewhere. A socket-activated server
/// may not be running; it reads its settings at the next connection.
#[must_use]
pub fn ssh_server() -> Option<&'static str> {
    let mut units = ["ssh.service", "sshd.service"].into_iter();
    units.find(|unit| is_in(unit, &["active", "reloading"]))
}

fn is_in(unit: &str, states: &[&str]) -> bool {
    // The exit code is the same for a service that is just starting.
    let state = systemctl("show", &["--property=ActiveState", unit]).output();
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
pub fn reload_api(control: &dyn Fn(&str, &[&str]) -> CommandResult) -> Vec<CommandError> {
    let reload = |unit: &&str| {
        // This command may have been started by one of them, so it must not wait.
        let failure = control("try-reload-or-restart", &["--no-block", unit]).err()?;
        let text = failure.to_string();
        let is_there = !text.contains("not found") && !text.contains("not loaded");
        is_there.then_some(failure)
    };
    API.iter().filter_map(reload).collect()
}

/// A command line prefix that keeps a program running when the service or session that started it
/// ends: it moves the process to its own control group. The PID stays the same. Empty if the
/// service manager does not support that; the user is warned then.
#[must_use]
pub fn scope_prefix(paths: &Paths, what: &str) -> Vec<String> {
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

fn systemctl(word: &str, units: &[&str]) -> Program {
    let args = std::iter::once(word).chain(units.iter().copied());
    program("systemctl", args)
}
