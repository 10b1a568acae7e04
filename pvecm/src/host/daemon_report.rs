//! The file in which the daemon of the cluster file system reports its state.

use corosync_os::text::one_line;
use pmxcfs_client::report::Report;

use super::Paths;

/// Written by the daemon; that of Proxmox VE does not write it.
pub(crate) const FILE: &str = "run/pve-cluster/replication.json";

/// The report, if its daemon is still running.
pub(crate) fn read(paths: &Paths) -> Option<Report> {
    let report = Report::read(&paths.at(FILE))?;
    let is_running = paths.at(format!("proc/{}", report.pid)).exists();
    is_running.then_some(report)
}

/// If this node is read-only because it may have missed changes: whom it waits for, and what to do. Corosync reports
/// quorum meanwhile, so advice on votes would be wrong.
pub(crate) fn wait(paths: &Paths) -> Option<String> {
    let report = read(paths).filter(|report| !report.waits_for.is_empty())?;
    Some(one_line(&report.read_only?).into_owned())
}
