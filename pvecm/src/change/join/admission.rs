//! Validation of the key and the configuration that a member sends when it admits this node.

use super::Plan;
use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};
use crate::host::Host;
use crate::host::remote::info::Admitted;

/// Key sizes that Corosync accepts.
const KEY_SIZES: std::ops::RangeInclusive<usize> = 128..=4096;

/// Returns the configuration, if it has this node at the planned addresses.
pub(super) fn validate(
    host: &Host,
    plan: &Plan,
    admitted: &Admitted,
) -> CommandResult<ClusterConf> {
    if !KEY_SIZES.contains(&admitted.authkey.len()) {
        return Err(CommandError::failed(format!(
            "the key that the member sent has {} bytes: corosync takes {} to {}",
            admitted.authkey.len(),
            KEY_SIZES.start(),
            KEY_SIZES.end()
        )));
    }
    let conf = ClusterConf::parse(&admitted.conf).map_err(|error| {
        CommandError::failed(format!("the configuration that the member sent: {error}"))
    })?;
    let own = host.name.as_str();
    let entry = conf.node(own).ok_or_else(|| {
        CommandError::failed(format!(
            "the configuration that the member sent has no node '{own}'"
        ))
    })?;
    let is_own = |address: &String| {
        let address = address.parse();
        address.is_ok_and(|address| plan.own_addresses().contains(&address))
    };
    if entry.addresses.is_empty() || !entry.addresses.values().all(is_own) {
        return Err(CommandError::failed(format!(
            "the configuration that the member sent has node '{own}' at other addresses than asked for"
        )));
    }
    Ok(conf)
}
