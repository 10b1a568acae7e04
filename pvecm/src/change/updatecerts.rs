//! `updatecerts`: creates and repairs certificates, keys and directories of this node.

use clap::Args;

use super::need_root;
use super::proxmox_ve::following_certificate;
use super::step::Node;
use crate::error::CommandResult;
use crate::host::keys::updatecerts::{Stop, UpdateOptions, update_node};
use crate::host::system::ThisMachine;
use crate::host::terminal::output::notice;
use crate::host::{Host, wait};

/// `updatecerts`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Updatecerts {
    /// Issue a new certificate for this node
    #[arg(long)]
    pub force: bool,
    /// Print no progress, and succeed without quorum
    #[arg(long)]
    pub silent: bool,
    /// Replace the link to the cluster's known SSH hosts with a copy
    #[arg(long)]
    pub unmerge_known_hosts: bool,
    /// Seconds to wait for quorum
    #[arg(long, default_value_t = 80)]
    pub timeout: u64,
    /// Print the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Runs the command.
///
/// # Errors
/// If the cluster file system is not mounted, there is no quorum in time (unless silent), or
/// something cannot be created.
pub(crate) fn run(host: &Host, args: &Updatecerts) -> CommandResult {
    need_root()?;
    let options = UpdateOptions {
        force: args.force,
        silent: args.silent,
        unmerge_known_hosts: args.unmerge_known_hosts,
        dry_run: args.dry_run,
        timeout: wait::limit(args.timeout),
    };
    let machine = ThisMachine::leaving_signals_alone();
    match following_certificate(Node::new(host, &machine), || update_node(host, options)) {
        Err(Stop::Late(failure)) if args.silent => {
            notice(&failure.to_string());
            Ok(())
        }
        Err(Stop::Late(failure) | Stop::Failed(failure)) => Err(failure),
        Ok(()) => Ok(()),
    }
}
