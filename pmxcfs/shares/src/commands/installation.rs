//! A report belongs to one installation of a node. A host that joins under a known name must not inherit it.

use std::path::Path;

use anyhow::Result;

use crate::{
    cluster::{Cluster, Mounted},
    host::settings::Disk,
    records::Records,
};

/// Removes what an earlier host named `node` has said about services that this one does not share.
///
/// # Errors
/// If the tree is mounted, but cannot be read or written.
pub fn forget_earlier_installation(mountpoint: &Path, node: &str) -> Result<()> {
    let cluster = Mounted::new(mountpoint);
    match cluster.check_mounted() {
        Ok(()) => forget(&cluster, &Disk::usual(), node),
        Err(_) => Ok(()),
    }
}

/// A watch without a copy has no settings, but writes its report again at once.
pub(crate) fn forget(cluster: &dyn Cluster, disk: &Disk, node: &str) -> Result<()> {
    for name in Records::services(cluster)?.difference(&disk.names()?) {
        let records = Records::new(name);
        records.report(node).remove(cluster)?;
        // The holder of the lock is about to replace these records.
        if !cluster.is_locked(name) {
            records.clear_if(cluster, |record, _| record.node == node)?;
        }
    }
    Ok(())
}
