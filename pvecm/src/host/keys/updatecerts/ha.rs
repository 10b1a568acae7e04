//! Keeps Proxmox VE's HA manager from choosing a node that cannot run guests.
//!
//! The manager takes every online member for a node with a local resource manager (LRM), unless the
//! status file of that says otherwise. A node without Proxmox VE has no guests, so it is the first
//! choice, and nothing ever starts them there.

use pmxcfs_core::layout::node::LRM_STATUS;
use serde_json::{Value, json};

use crate::error::CommandResult;
use crate::host::changes::Changes;
use crate::host::files::{self, PUBLIC};
use crate::host::unix_time;

/// The mode of a node that is to get no guests.
const MODE: &str = "maintenance";

/// Writes the status file of a node without an LRM. An LRM that is installed later replaces it.
pub(super) fn decline_guests(changes: &mut Changes<'_>) -> CommandResult {
    let host = changes.host();
    if host.has_proxmox_ve() || host.paths.at("usr/sbin/pve-ha-lrm").exists() {
        return Ok(());
    }
    let path = host.paths.node(host.name.as_str(), LRM_STATUS);
    let found = files::read(&path)?.unwrap_or_default();
    if serde_json::from_slice::<Value>(&found).is_ok_and(|status| status["mode"] == MODE) {
        return Ok(());
    }
    let status = json!({
        "mode": MODE,
        "results": {},
        "state": "wait_for_agent_lock",
        "timestamp": unix_time().as_secs(),
    });
    changes.file(&path, status.to_string().as_bytes(), PUBLIC)
}
