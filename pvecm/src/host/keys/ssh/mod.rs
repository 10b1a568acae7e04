//! SSH between nodes, as root.
//!
//! | module | owns |
//! |---|---|
//! | `root` | root's own key and client settings |
//! | `authorized` | authorized keys: one file for all nodes |
//! | `list` | which keys may enter that file |
//! | `copy` | root's copy of that file |
//! | `edits` | combining versions of it |
//! | `late`, `writers` | edits of the copy that arrive after it was replaced; whether a program is writing it |
//! | `ledger` | which keys were revoked |
//! | `former` | those of them that only the history knows |
//! | `nodes` | the keys with which the nodes log in |
//! | `removed`, `exposed` | those of removed nodes; replacing one that a member has too |
//! | `hosts` | host keys: stored by each node, and the shared file of older clusters |
//! | `sshd` | the server's settings |
//! | `sharing` | ending and resuming all this on one host |
//! | `members` | revoking the keys of a node that leaves the node list |
//! | `purge` | removal of a former node's keys |
//!
//! Each node keeps two files in its directory of the cluster file system: `ssh_known_hosts` has the
//! keys of its SSH server, and `ssh_root_keys` the keys that it has added to `authorized_keys`.
//!
//! Invariant: after a merge, the cluster's file has all keys that were in the file of any node,
//! except for those that were revoked, and those of nodes that have a new key or were removed.

mod authorized;
mod copy;
mod edits;
mod exposed;
pub(crate) mod former;
pub(crate) mod hosts;
mod late;
mod ledger;
mod list;
mod members;
mod nodes;
mod purge;
pub(crate) mod removed;
mod root;
pub(crate) mod sharing;
pub(crate) mod sshd;
#[cfg(test)]
mod tests;
mod writers;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use authorized::carry_over;
pub(crate) use authorized::{
    HISTORY_FIELD, JOIN_FILES, join_files, keep_ledger, keep_own_key, keys_of_others,
    leave_cluster, preview_join, preview_merge,
};
pub(crate) use copy::{KeyFiles, REVOKE, returned_path};
pub(crate) use exposed::{exposed_members, renew_root_key, root_key_is_exposed};
pub(crate) use former::NO_HISTORY;
pub(crate) use hosts::unmerge;
pub(crate) use members::{Revocation, is_listed_again, revoke_dropped};
pub(crate) use purge::{disown, leftovers, purge};
pub(crate) use purge::{note_removal, preview_leave, purge_own, revoke_again};
pub(crate) use root::{fault as root_key_fault, public as root_key};
pub(crate) use sshd::permit_root_login;

use pmxcfs_core::layout;

use crate::error::CommandResult;
use crate::host::changes::Changes;
use crate::host::lock::NodeLock;
pub(crate) use crate::host::public_keys as keys;
use crate::host::{Host, Paths};

/// Root's keys from before a join, until they are merged; only where root's file is a link.
const BACKUP: &str = "authorized_keys.org";
/// File with the host keys of a node, in its directory.
const PINS: &str = layout::node::HOST_KEYS;
/// File with the keys of a node's root, in its directory.
const ROOT_KEYS: &str = layout::node::ROOT_KEYS;
/// The same for the keys that it had before it became plain.
const FORMER_KEYS: &str = layout::node::FORMER_ROOT_KEYS;

/// Creates root's key and client settings on this node.
///
/// # Errors
/// If they cannot be created.
pub(crate) fn prepare(changes: &mut Changes<'_>, silent: bool) -> CommandResult {
    root::key(changes, silent)?;
    root::config(changes)
}

/// Merges the keys of this node's root into the cluster's file, and makes root's file follow it.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn merge(changes: &mut Changes<'_>) -> CommandResult {
    authorized::merge(changes)
}

/// Stores the host keys of this node.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn pin(changes: &mut Changes<'_>, address: Option<IpAddr>) -> CommandResult {
    hosts::pin(changes)?;
    hosts::refresh(changes, address)
}

/// Local files that the SSH setup may change.
#[must_use]
pub(crate) fn local_files(host: &Host) -> Vec<PathBuf> {
    let root = ["id_rsa", "id_rsa.pub", "config", "authorized_keys"];
    let mut files: Vec<_> = root.map(|name| host.paths.ssh(name)).into();
    files.push(copy::record_path(&host.paths));
    files.push(memory_path(host));
    files.push(host.paths.ssh(BACKUP));
    files.push(host.paths.at("etc/ssh/sshd_config"));
    files.push(host.paths.at("etc/ssh/ssh_known_hosts"));
    files
}

/// Path of the lock of this node for changes of its certificates and keys.
pub(super) fn lock_path(paths: &Paths) -> PathBuf {
    paths.at("var/lock/pvecm-updatecerts.lock")
}

/// How long a command waits for that lock. The services hold it while they generate keys, which is slow on a small or
/// busy host.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(80);

/// Takes that lock for a command.
pub(crate) fn lock_keys(paths: &Paths) -> CommandResult<NodeLock> {
    NodeLock::take_within(&lock_path(paths), LOCK_TIMEOUT)
}

/// The text of the ledger of root's keys: the cluster's if it is mounted, and what this node remembers.
pub(crate) fn ledger_text(host: &Host) -> CommandResult<String> {
    let found = KeyFiles::read(host)?;
    Ok(found.ledger.joined(&found.memory.ledger).text())
}

/// The file in which this node remembers where its keys came from.
pub(crate) fn memory_path(host: &Host) -> PathBuf {
    ledger::Memory::path(&host.paths)
}

/// The command line prefix that runs a command as root on another node. It never prompts, waits only
/// briefly for a node that is unreachable, and only accepts the host key that the node has stored.
#[must_use]
pub fn command_line(host: &Host, node: &str, ip: IpAddr) -> Vec<String> {
    let line = "/usr/bin/ssh -o ConnectTimeout=10 -e none -o BatchMode=yes -o";
    let mut line: Vec<String> = line.split(' ').map(str::to_owned).collect();
    line.push(format!("HostKeyAlias={node}"));
    let pins = host.paths.node(node, PINS);
    if pins.exists() {
        line.push("-o".to_owned());
        line.push(format!("UserKnownHostsFile={}", pins.display()));
        line.push("-o".to_owned());
        line.push("GlobalKnownHostsFile=none".to_owned());
    }
    line.push(format!("root@{ip}"));
    line.push("--".to_owned());
    line
}
