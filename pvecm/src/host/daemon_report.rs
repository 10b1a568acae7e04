//! The file in which the daemon of the cluster file system reports its state.

use std::fs;

use corosync_os::text::one_line;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Paths;

/// Written by the daemon; that of Proxmox VE does not write it.
pub(crate) const FILE: &str = "run/pve-cluster/replication.json";

/// The report, if its daemon is still running.
pub(crate) fn read<T: DeserializeOwned>(paths: &Paths) -> Option<T> {
    let report: Value = serde_json::from_slice(&fs::read(paths.at(FILE)).ok()?).ok()?;
    let is_running = paths.at(format!("proc/{}", report["pid"])).exists();
    serde_json::from_value(report).ok().filter(|_| is_running)
}

/// If this node is read-only because it may have missed changes: whom it waits for, and what to do. Corosync reports
/// quorum meanwhile, so advice on votes would be wrong.
pub(crate) fn wait(paths: &Paths) -> Option<String> {
    let report: Value = read(paths)?;
    report["waits_for"].get(0)?;
    Some(one_line(report["read_only"].as_str()?).into_owned())
}
