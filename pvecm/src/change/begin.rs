//! What comes before each change: the node's lock, and the rollback of interrupted changes.
//!
//! Invariant: only one change runs on a node at a time. It never starts on top of an interrupted
//! one, unless the user has decided what to do with that.

use std::collections::BTreeSet;
use std::path::PathBuf;

use nix::unistd::geteuid;
use pmxcfs_client::restore_rules::keys::revoked;
use pmxcfs_core::layout::AUTHORIZED;

use super::unfinished::give_back_votes;
use crate::error::{CommandError, CommandResult};
use crate::host::keys::ssh::keys::{gained, lost};
use crate::host::keys::ssh::{self, REVOKE};
use crate::host::lock::NodeLock;
use crate::host::terminal::output::notice;
use crate::host::undo::journal::{self, InterruptedCommand};
use crate::host::undo::rollback::{self, Control, Recovered};
use crate::host::{Host, files, services};

/// Checks that the caller is root.
///
/// # Errors
/// If the caller is not root.
pub(crate) fn need_root() -> CommandResult {
    if geteuid().is_root() {
        Ok(())
    } else {
        Err(CommandError::refused("please run as root"))
    }
}

/// Takes this node's lock, and nothing else.
///
/// # Errors
/// If another command is running.
pub(crate) fn node_lock(host: &Host) -> CommandResult<NodeLock> {
    NodeLock::take(&host.paths.at("var/lock/pvecm.lock")).map(NodeLock::signed)
}

/// Takes this node's lock, and rolls back what a killed command has left.
///
/// # Errors
/// If another command is running, if something cannot be rolled back, or if the rollback might
/// overwrite newer changes.
pub(crate) fn begin(host: &Host) -> CommandResult<NodeLock> {
    let lock = node_lock(host)?;
    let directory = journal::directory(&host.paths);
    match journal::interrupted(&directory)? {
        Some(broken) if broken.is_stale => return Err(CommandError::refused(stale(&broken))),
        Some(_) => roll_back(host, &services::control_uninterrupted)?,
        None => {}
    }
    Ok(lock)
}

/// Like [`begin`], but a dry run locks nothing and rolls nothing back.
///
/// # Errors
/// As for [`begin`].
pub(crate) fn begin_unless(dry_run: bool, host: &Host) -> CommandResult<Option<NodeLock>> {
    if dry_run {
        warn_interrupted(host);
        return Ok(None);
    }
    begin(host).map(Some)
}

/// Rolls back an interrupted command, and reports that.
///
/// # Errors
/// If the rollback was incomplete.
pub(crate) fn roll_back(host: &Host, control: Control<'_>) -> CommandResult {
    give_back_votes(host);
    let recover = || rollback::recover(&journal::directory(&host.paths), control);
    let recovered = if host.may_use_ssh() {
        keeping_keys_revoked(host, recover)?
    } else {
        recover()?
    };
    services::resume_dependents(&host.paths, false);
    recovered.map_or(Ok(()), |recovered| report(host, &recovered))
}

/// Runs a rollback, revokes root's keys again that it has brought back, and names those whose access has changed.
fn keeping_keys_revoked(
    host: &Host,
    recover: impl FnOnce() -> CommandResult<Option<Recovered>>,
) -> CommandResult<Option<Recovered>> {
    let read = |path: PathBuf| files::read(&path).ok().flatten();
    let own = || read(host.paths.ssh("authorized_keys"));
    let shared = || read(host.paths.pve(AUTHORIZED));
    let (before, ledger) = (
        own().unwrap_or_default(),
        ssh::ledger_text(host).unwrap_or_default(),
    );
    let recovered = recover()?;
    let old = [own(), shared()]
        .map(Option::unwrap_or_default)
        .join(&b'\n');
    let keys = revoked(&old, &before, ledger.as_bytes());
    // Without root's file, it is unknown what was authorized.
    let is_known = !before.is_empty() && !keys.is_empty();
    if is_known
        && recovered
            .as_ref()
            .is_some_and(|it| !journal::is_join(&it.command))
    {
        match ssh::revoke_again(host, &keys) {
            Ok(None) => {}
            Ok(Some(keys)) => notice(&format!(
                "these SSH keys stay revoked: {keys}; to authorize one, add it again"
            )),
            Err(failure) => notice(&format!("warning: {failure}")),
        }
    }
    // A restored database has keys that are about to be copied.
    let after = [own(), shared()];
    let mut lines = BTreeSet::new();
    for after in after.iter().flatten() {
        let (back, gone) = (gained(&before, after), lost(&before, after));
        lines.extend(
            back.map(|keys| format!("these SSH keys log in as root again: {keys}; {REVOKE}")),
        );
        lines.extend(
            gone.map(|keys| format!("these SSH keys lose access as root on this node: {keys}")),
        );
    }
    for line in lines {
        notice(&format!("warning: {line}"));
    }
    Ok(recovered)
}

fn report(host: &Host, recovered: &Recovered) -> CommandResult {
    let command = &recovered.command;
    if recovered.failures.is_empty() {
        notice(&format!(
            "'{command}' was interrupted earlier; its changes were rolled back"
        ));
        return Ok(());
    }
    Err(CommandError::failed(format!(
        "'{command}' was interrupted earlier, and {}; 'pvecm undo --forget' keeps the current state",
        rollback::incomplete(host, &recovered.failures)
    )))
}

/// Warns the user of a dry run about an interrupted command that must be rolled back first.
pub(crate) fn warn_interrupted(host: &Host) {
    match journal::interrupted(&journal::directory(&host.paths)) {
        Ok(None) => {}
        Ok(Some(broken)) if broken.is_stale => notice(&stale(&broken)),
        Ok(Some(broken)) => notice(&format!(
            "'{}' is running, or was interrupted {}; in that case, its changes would be rolled \
             back first",
            broken.command, broken.when
        )),
        Err(failure) => notice(&failure.to_string()),
    }
}

fn stale(broken: &InterruptedCommand) -> String {
    format!(
        "'{}' was interrupted {}. A rollback might overwrite newer changes, so you must decide: \
         'pvecm undo --dry-run' shows what would be rolled back, 'pvecm undo' rolls it back, \
         'pvecm undo --forget' keeps the current state",
        broken.command, broken.when
    )
}
