//! The state of the cluster file system, read from its virtual files.

use std::collections::BTreeMap;
use std::fs::File;
use std::time::{Duration, UNIX_EPOCH};

use pmxcfs_client::access::Rules;
use pmxcfs_client::guests::{self, Guest};
use pmxcfs_client::members::Members;
use pmxcfs_client::mount::State;

use super::services::START_FILE_SYSTEM;
use super::terminal::output::{notice, waiting};
use super::{Paths, daemon_report, files, unix_time, wait};
use crate::cluster::datacenter::Datacenter;
use crate::cluster::formats::settings;
use crate::error::{CommandError, CommandResult};
use crate::host::undo::journal;

/// State of the mount at `/etc/pve`.
#[must_use]
pub(crate) fn state(paths: &Paths) -> State {
    State::of(&paths.pve(""))
}

/// Like [`state`], but waits for the daemon: the kernel answers that from its cache, also while the
/// daemon hangs.
pub(crate) fn asked_state(paths: &Paths) -> State {
    nix::sys::statvfs::statvfs(&paths.pve("")).ok();
    state(paths)
}

/// What became of a request to the mount that had a time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Answers,
    Stopped,
    Hangs,
}

/// Whether the cluster file system is writable as part of a quorate cluster.
pub(crate) fn is_quorate(paths: &Paths) -> bool {
    state(paths) == State::Writable && members(paths).is_ok_and(|members| members.is_quorate())
}

/// Checks that the cluster file system is mounted.
///
/// # Errors
/// If it is not mounted; the error says what to do.
pub(crate) fn need_mount(paths: &Paths) -> CommandResult {
    match state(paths) {
        State::Unmounted => Err(CommandError::refused(format!(
            "pve configuration filesystem (pmxcfs) not mounted on '{}': {}",
            paths.pve("").display(),
            match journal::interrupted(&journal::directory(paths)) {
                // Probably the cause: an interrupted command had stopped the service.
                Ok(Some(broken)) => format!(
                    "'{}' is running, or was interrupted {}; 'pvecm undo' rolls back its changes",
                    broken.command, broken.when
                ),
                _ => format!(
                    "run {START_FILE_SYSTEM}, and see 'journalctl -u pve-cluster' if that fails"
                ),
            }
        ))),
        State::ReadOnly | State::Writable => Ok(()),
    }
}

/// Checks that the cluster can be changed.
///
/// # Errors
/// If there is no quorum, or the cluster file system is not mounted.
pub(crate) fn need_quorum(paths: &Paths) -> CommandResult {
    need_mount(paths)?;
    match state(paths) {
        State::Writable => Ok(()),
        State::Unmounted | State::ReadOnly => Err(CommandError::no_quorum(format!(
            "cluster not ready - no quorum? {}",
            why_read_only(paths)
        ))),
    }
}

/// What to tell an admin who finds the mount read-only.
pub(crate) fn why_read_only(paths: &Paths) -> String {
    let wait = daemon_report::wait(paths);
    wait.unwrap_or_else(|| "'pvecm status' shows which nodes are offline".to_owned())
}

/// Repeats a change while the mount refuses it for lack of quorum. The modes of its files do
/// not help here: they change a moment after the first refusal.
///
/// # Errors
/// Any other error of `change` at once; a refusal after `timeout`.
pub(crate) fn when_writable<T>(
    timeout: Duration,
    mut change: impl FnMut() -> CommandResult<T>,
) -> CommandResult<T> {
    let is_refusal =
        |done: &CommandResult<T>| done.as_ref().is_err_and(CommandError::is_unwritable);
    let _waiting = waiting("/etc/pve to accept the change");
    wait::until(timeout, || Some(change()).filter(|done| !is_refusal(done))).unwrap_or_else(change)
}

/// Waits until the cluster accepts a change that leaves all files as they are. Such a change is ordered
/// after the membership that Corosync has shown before.
///
/// # Errors
/// If the mount is still read-only after `timeout`.
pub(crate) fn await_accepted_change(paths: &Paths, timeout: Duration) -> CommandResult {
    let locks = paths.locks();
    when_writable(timeout, || {
        let touched = File::open(&locks).and_then(|it| it.set_modified(UNIX_EPOCH + unix_time()));
        touched.map_err(|error| files::failed("change", &locks, &error))
    })
}

/// Reads `.members`.
///
/// # Errors
/// If the file does not exist or is malformed.
pub(crate) fn members(paths: &Paths) -> CommandResult<Members> {
    let path = paths.pve(".members");
    let text = files::read(&path)?.unwrap_or_default();
    serde_json::from_slice(&text)
        .map_err(|error| CommandError::failed(format!("cannot read '{}': {error}", path.display())))
}

/// The error for a VMID that this guest has, in the words of Proxmox VE.
#[must_use]
pub(crate) fn taken_by(guest: &Guest, paths: &Paths, id: u32) -> String {
    let conf = files::read(&paths.pve(guest.path(id))).ok().flatten();
    let name = conf.and_then(|conf| name_of_guest(&conf));
    let whose = described(&guest.kind, name.as_deref(), &guest.node);
    format!("VM {id} already exists ({whose})")
}

/// Describes a guest for messages.
#[must_use]
pub(crate) fn described(kind: &str, name: Option<&str>, node: &str) -> String {
    let name = name.map_or_else(String::new, |name| format!(" '{name}'"));
    format!("{kind}{name} on node '{node}'")
}

/// The name in a guest's configuration; the sections of snapshots are ignored.
#[must_use]
pub(crate) fn name_of_guest(conf: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(conf);
    let name = settings::value(&text, "name").or_else(|| settings::value(&text, "hostname"))?;
    let shown = name.chars().filter(|ch| !ch.is_control());
    Some(shown.take(253).collect())
}

/// Sorted names of the node directories; empty if they cannot be listed.
#[must_use]
pub(crate) fn node_directories(paths: &Paths) -> Vec<String> {
    let names = files::names(&paths.pve("nodes")).unwrap_or_default();
    let mut names: Vec<String> = names
        .into_iter()
        .filter_map(|name| name.into_string().ok())
        .collect();
    names.sort();
    names
}

/// The rules of `pmxcfs access`.
pub(crate) fn access_rules(paths: &Paths) -> CommandResult<Rules> {
    let failed = |error| CommandError::failed(format!("cannot read the access rules: {error}"));
    Rules::read(&paths.pve("")).map_err(failed)
}

/// All guests in `.vmlist` by VMID.
///
/// # Errors
/// If the file does not exist or is malformed.
pub(crate) fn guests(paths: &Paths) -> CommandResult<BTreeMap<u32, Guest>> {
    let path = paths.pve(".vmlist");
    let text = files::read(&path)?.unwrap_or_default();
    guests::parse(&text)
        .map_err(|error| CommandError::failed(format!("cannot read '{}': {error}", path.display())))
}

/// Reads `datacenter.cfg`, and warns of what is invalid in it; without the file, all options have
/// their defaults.
///
/// # Errors
/// If the file exists but cannot be read.
pub(crate) fn datacenter(paths: &Paths) -> CommandResult<Datacenter> {
    let content = files::read(&paths.pve("datacenter.cfg"))?.unwrap_or_default();
    let options = Datacenter::parse(&String::from_utf8_lossy(&content));
    for warning in &options.warnings {
        notice(&format!("warning: {warning}"));
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use std::io::Error;

    use super::*;
    use crate::host::undo::transaction::Transaction;
    use crate::test_support::{AssertResult as _, AssertText as _};

    #[test]
    fn only_refused_change_is_repeated() {
        let run = |errors: &[i32], timeout| {
            let mut errors = errors.iter().copied().map(Error::from_raw_os_error);
            let fail = |error| Err(files::failed("remove", "f".as_ref(), &error));
            when_writable(timeout, || errors.next().map_or(Ok(()), fail))
                .map_err(|it| it.to_string())
        };
        let long = Duration::from_secs(600);
        run(&[libc::EBUSY, libc::EACCES, libc::EACCES], long).unwrap();
        run(&[libc::EACCES, libc::ENOSPC], long).assert_fails("No space");
        assert!(run(&[libc::EACCES; 9], Duration::ZERO).is_err());
    }

    #[test]
    fn missing_mount_names_interrupted_command() {
        let root = tempfile::tempdir().unwrap();
        let paths = Paths::below(root.path());
        let said = || need_mount(&paths).unwrap_err().to_string();
        said().assert_contains("'systemctl start pve-cluster'");
        let killed = Transaction::begin(&journal::directory(&paths), "pvecm add n1").unwrap();
        std::mem::forget(killed);
        let said = said();
        said.assert_contains("'pvecm add n1'");
        said.assert_contains("'pvecm undo'");
    }
}
