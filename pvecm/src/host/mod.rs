//! The node on which the command runs, and what it reaches from there.
//!
//! | module | owns |
//! |---|---|
//! | `system` | what a change needs besides files; tests replace it |
//! | `health` | the verdict on the cluster |
//! | [`remote`] | other nodes, over HTTPS and SSH; join information |
//! | [`keys`] | certificates, SSH keys, join tokens |
//! | `public_keys`, `storage` | lines with SSH keys; shared storages |
//! | `clusterconf`, `pve` | the cluster configuration; the cluster file system's state |
//! | `daemon_report`, `replication` | what the daemon reports; local mode, conflicts, and what limits the guarantees |
//! | `plain` | whether a host leaves out what only Proxmox VE needs |
//! | `marks` | nodes that sleep, or only vote |
//! | `database`, `vmid` | backups of the database; free, used and reserved VMIDs |
//! | `undo` | reversible changes, and their rollback |
//! | `corosync` | the running Corosync: ring, quorum, QDevice |
//! | `network` | interfaces, names, ports, and whether others are reachable |
//! | `command`, `services`, [`task`] | programs, services and background tasks |
//! | `paths`, `files`, `changes` | paths; atomic writes; writes only if something must change |
//! | `lock`, `lock_file` | one change at a time; lock files that other users cannot hold |
//! | `terminal`, [`name`] | messages to the user, and answers; this program's name in them |
//! | `advice` | the commands in advice, as data |
//! | `stop`, [`wait`], `parallel` | signals; polling for conditions; many blocking calls at once |

pub(crate) mod advice;
pub(crate) mod changes;
pub(crate) mod clusterconf;
pub(crate) mod command;
pub(crate) mod corosync;
pub(crate) mod daemon_report;
pub(crate) mod database;
pub(crate) mod files;
pub(crate) mod health;
pub mod keys;
pub(crate) mod lock;
mod lock_file;
pub(crate) mod marks;
pub(crate) mod memory;
pub mod name;
pub(crate) mod network;
pub(crate) mod parallel;
mod paths;
pub(crate) mod plain;
pub(crate) mod public_keys;
pub(crate) mod pve;
pub mod remote;
pub(crate) mod replication;
pub(crate) mod services;
pub(crate) mod stop;
pub(crate) mod storage;
pub(crate) mod system;
pub mod task;
pub(crate) mod terminal;
#[cfg(test)]
pub(crate) mod test_node;
pub(crate) mod undo;
pub(crate) mod vmid;
pub mod wait;

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use pmxcfs_client::address::address;

pub use paths::Paths;

use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};

/// The node: its name and where its files are.
#[derive(Clone, Debug)]
pub struct Host {
    /// Paths of its files.
    pub paths: Paths,
    /// Host name up to the first dot.
    pub name: NodeName,
}

impl Host {
    /// The local node.
    ///
    /// # Errors
    /// If the host name is not a valid node name.
    pub(crate) fn this() -> CommandResult<Self> {
        let name = nix::unistd::gethostname();
        let name = name.map_err(|error| CommandError::failed(format!("no host name: {error}")))?;
        let name = name.to_string_lossy();
        let label = name.split('.').next().unwrap_or_default();
        let name = label.parse().map_err(|error| {
            CommandError::refused(format!(
                "the host name of this machine is not a valid node name: \
                {error}"
            ))
        })?;
        Ok(Self {
            paths: Paths::default(),
            name,
        })
    }

    /// Whether Proxmox VE is installed.
    pub(crate) fn has_proxmox_ve(&self) -> bool {
        self.paths.at("usr/bin/pveproxy").exists()
    }

    /// The address by which other nodes know this one, as the cluster file system determines and
    /// announces it.
    ///
    /// # Errors
    /// If there is none, or it is ambiguous.
    pub(crate) fn address(&self) -> CommandResult<IpAddr> {
        let conf = files::read(&self.paths.cluster_conf())?;
        let found = address(self.name.as_str(), conf.as_deref());
        found
            .map(|(address, _)| address)
            .map_err(CommandError::refused)
    }
}

/// Time since 1970.
#[must_use]
pub fn unix_time() -> Duration {
    corosync_os::clock::since_1970()
}

/// Asks the cluster file system to release the lock `path` if it has expired.
///
/// # Errors
/// If the lock does not exist or is still held; the request may be granted a moment later.
pub(crate) fn ask_for_release(path: &Path) -> io::Result<()> {
    let zero = std::fs::FileTimes::new()
        .set_accessed(UNIX_EPOCH)
        .set_modified(UNIX_EPOCH);
    std::fs::File::open(path)?.set_times(zero)
}
