//! A report belongs to one installation of a node. A host that joins or is restored under a known name must not inherit
//! it, so after each start of the daemon, a host withdraws what it cannot have said.

use anyhow::Result;

use crate::{
    cluster::{locks::watch_unit, take_lock},
    host::Host,
    records::Records,
};

/// Waits until this node is writable, and removes what it is said to report about services that it does not share.
pub(crate) fn withdraw_inherited(host: &Host) -> Result<()> {
    let cluster = &*host.cluster;
    cluster.await_writable();
    for name in Records::services(cluster)? {
        if is_inherited(host, &name)? {
            // `pmxcfs share` may be holding it.
            let _locks = take_lock(cluster, &name)?;
            if is_inherited(host, &name)? {
                Records::new(&name).withdraw(cluster, &host.node)?;
            }
        }
    }
    Ok(())
}

fn is_inherited(host: &Host, name: &str) -> Result<bool> {
    let report = Records::new(name).report(&host.node).read(&*host.cluster)?;
    if report.is_none() || host.disk.names()?.contains(name) {
        return Ok(false);
    }
    // A watch without a copy has no settings.
    let watch = host.systemd.unit(&watch_unit(name))?;
    Ok(watch.get("UnitFileState") != "enabled" && !watch.runs_or_returns())
}
