//! Finds out why the daemon has rejected a `corosync.conf`. The mount can only return an errno, and only the daemon has
//! all the facts, so the reason is taken from the cluster log.

use std::{fs, io, path::Path};

use pmxcfs_core::dcdb::guard::CONF_REJECTED;
use serde_json::Value;

use crate::clock;

/// Runs `save`, which writes the file in the mount.
///
/// # Errors
/// That of `save`. If the daemon has rejected the text, the kind is [`io::ErrorKind::InvalidInput`], and the message is
/// its reason.
pub fn with_reason(mountpoint: &Path, save: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    const UNKNOWN: &str = "the daemon has rejected it; 'journalctl -u pve-cluster' says why";
    let start = clock::unix_seconds();
    save().map_err(|error| match error.kind() {
        kind @ io::ErrorKind::InvalidInput => {
            let reason = last_reason(mountpoint, start);
            io::Error::new(kind, reason.as_deref().unwrap_or(UNKNOWN))
        }
        _ => error,
    })
}

/// The last one of this node, unless it is from before `start`.
fn last_reason(mountpoint: &Path, start: u64) -> Option<String> {
    let own = fs::read_link(mountpoint.join("local")).ok()?;
    let own = own.file_name()?.to_str()?;
    let log = fs::read(mountpoint.join(".clusterlog")).ok()?;
    let log: Value = serde_json::from_slice(&log).ok()?;
    let newest_first = log["data"].as_array()?.iter();
    newest_first
        .filter(|entry| entry["node"] == own && entry["time"].as_u64() >= Some(start))
        .find_map(|entry| entry["msg"].as_str()?.strip_prefix(CONF_REJECTED))
        .map(str::to_owned)
}
