//! Protects the guests that Proxmox VE's HA manager would start a second time.

use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};
use crate::host::{Host, files, pve};

/// Rejects a change after which HA would miss a node with these names, and start its guests elsewhere.
/// `afterwards`: the end of the advice.
pub(super) fn refuse_managed(host: &Host, names: &[&NodeName], afterwards: &str) -> CommandResult {
    let text = files::read(&host.paths.pve("ha/resources.cfg"))?.unwrap_or_default();
    let guests = pve::guests(&host.paths)?;
    let is_here = |id: &str| {
        let guest = id.parse().ok().and_then(|id: u32| guests.get(&id));
        guest.is_some_and(|guest| names.iter().any(|name| guest.node == name.as_str()))
    };
    let text = String::from_utf8_lossy(&text);
    let managed: Vec<String> = text
        .lines()
        .filter_map(|line| line.split_once(':'))
        .filter(|(kind, id)| ["vm", "ct"].contains(kind) && is_here(id.trim()))
        .map(|(kind, id)| format!("{kind}:{}", id.trim()))
        .collect();
    if managed.is_empty() {
        return Ok(());
    }
    Err(CommandError::refused(format!(
        "guests of this node are managed by HA, which would see the node gone and start them on another one: \
         {}; take each out ('ha-manager remove ID'), {afterwards}",
        managed.join(", ")
    )))
}
