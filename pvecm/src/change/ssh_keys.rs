//! `ssh-keys`: keeps root's authorized keys equal to those of the cluster.

use std::time::Duration;

use clap::Args;

use super::need_root;
use crate::error::{CommandError, CommandResult};
use crate::host::changes::{Changes, Mode};
use crate::host::keys::ssh::KeyFiles;
use crate::host::keys::updatecerts::sync_keys;
use crate::host::terminal::output::{notice, show};
use crate::host::{Host, wait};

/// How long the files must stay unchanged, so that none is read while it is being written.
const SETTLE: Duration = Duration::from_millis(100);

/// `ssh-keys`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct SshKeys {
    /// Continue until stopped, as the service 'pvecm-ssh-keys' does
    #[arg(long)]
    pub watch: bool,
    /// Print the steps without changing anything
    #[arg(long, conflicts_with = "watch")]
    pub dry_run: bool,
}

/// Runs the command.
///
/// # Errors
/// On a node of Proxmox VE; without `--watch` also if a file cannot be read or written.
pub(crate) fn run(host: &Host, args: SshKeys) -> CommandResult {
    need_root()?;
    if host.has_proxmox_ve() {
        return Err(CommandError::refused(
            "Proxmox VE keeps root's keys in /etc/pve on this node: use 'pvecm updatecerts'",
        ));
    }
    need_sharing(host)?;
    if args.dry_run {
        return dry_run(host);
    }
    if !args.watch {
        return sync_keys(host);
    }
    let mut last = sync_keys(host).err();
    last.iter().for_each(warn);
    // 'updatecerts' may start: it finds the copy, and makes no link.
    drop(sd_notify::notify(&[sd_notify::NotifyState::Ready]));
    let mut done = None;
    loop {
        wait::pause(KeyFiles::INTERVAL);
        need_sharing(host)?;
        let failure = look(host, &mut done).err();
        if failure != last {
            failure.iter().for_each(warn);
        }
        last = failure;
    }
}

fn need_sharing(host: &Host) -> CommandResult {
    if !host.may_use_ssh() {
        return Err(CommandError::refused(
            "this host is plain, so it does not share root's keys; 'pvecm plain off' changes that",
        ));
    }
    Ok(())
}

fn warn(failure: &CommandError) {
    notice(&format!("warning: {failure}"));
}

/// Synchronizes if the files or the state of the mount have changed since it was last `done`.
fn look(host: &Host, done: &mut Option<KeyFiles>) -> CommandResult {
    let found = KeyFiles::read(host)?;
    if !found.is_due() {
        *done = None;
    } else if done.as_ref() != Some(&found) {
        wait::pause(SETTLE);
        if KeyFiles::read(host)? == found {
            sync_keys(host)?;
            *done = (KeyFiles::read(host)? == found).then_some(found);
        }
    }
    Ok(())
}

fn dry_run(host: &Host) -> CommandResult {
    let mut changes = Changes::new(host, Mode::DryRun, false);
    let found = KeyFiles::read(host)?;
    found.follow(&mut changes)?;
    if found.can_give() {
        crate::host::keys::ssh::merge(&mut changes)?;
    }
    if changes.found().is_empty() {
        show("nothing to do\n")?;
    }
    Ok(())
}
