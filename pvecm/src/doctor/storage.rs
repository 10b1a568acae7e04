//! Reports storages that this node still uses after it has left the cluster that shares them.

use corosync_os::text::ShellCommand;
use pmxcfs_core::layout::FORMER_STORAGES;

use super::facts::Facts;
use super::{Check, Finding};
use crate::host::Host;
use crate::host::storage::of_former_cluster;

pub(super) fn check(host: &Host, facts: &Facts) -> Vec<Finding> {
    // Only a mount that responds has given these facts.
    let names = facts
        .files
        .as_ref()
        .and_then(|_| of_former_cluster(host).ok());
    let finding = |name: &String| {
        Check::new("storage", name).warn(
            "the cluster that this node has left uses it too: a guest that is created or destroyed \
             here can destroy the disks of one there with the same VMID",
            format!(
                "{}; or, if only this node uses it, delete its line from \
                 /etc/pve/{FORMER_STORAGES}",
                ShellCommand::new("pvesm set")
                    .arg(name)
                    .words("--disable 1")
            ),
        )
    };
    names.iter().flatten().map(finding).collect()
}
