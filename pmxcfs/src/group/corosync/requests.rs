//! Single requests about Corosync's configuration. Each opens its own connection, so any thread can make one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use corosync_client::client::cfg::Cfg;
use corosync_client::client::cmap::Map;
use pmxcfs_client::corosync::RESPONSE_TIMEOUT;
use pmxcfs_core::group::GroupError;

/// Makes Corosync on all nodes reload `corosync.conf`.
///
/// Blocks until the local Corosync has reloaded the file.
///
/// # Errors
/// If the local Corosync is unreachable or rejects the file.
pub fn reload_config() -> Result<(), GroupError> {
    Ok(Cfg::connect(RESPONSE_TIMEOUT)?.reload()?)
}

/// The addresses at which Corosync reaches other nodes, by node and by the own address of the link.
pub(crate) type PeerAddresses = BTreeMap<(u32, IpAddr), IpAddr>;

/// The addresses of this node's links, in the order of their numbers, and those of these nodes.
pub(crate) fn link_addresses(
    nodes: &BTreeSet<u32>,
) -> Result<(Vec<IpAddr>, PeerAddresses), GroupError> {
    let mut service = Cfg::connect(RESPONSE_TIMEOUT)?;
    let mut addresses = BTreeMap::new();
    for node in nodes {
        let links = match service.node_status(*node) {
            Ok(status) => status.links,
            // It has no address yet.
            Err(error) if error.status().is_some() && !error.is_busy() => continue,
            Err(error) => return Err(error.into()),
        };
        for link in links.iter().filter(|link| link.enabled) {
            if let (Ok(own), Ok(theirs)) = (link.source.parse(), link.destination.parse()) {
                addresses.entry((*node, own)).or_insert(theirs);
            }
        }
    }
    Ok((service.node_addresses(0)?, addresses))
}

/// Whether the local Corosync runs an older `corosync.conf` than this version, which other nodes run.
///
/// # Errors
/// If the local Corosync is unreachable.
pub fn missed_reload(version: u64) -> Result<bool, GroupError> {
    let mut map = Map::configuration(RESPONSE_TIMEOUT)?;
    if map.number("totem.config_version")? >= Some(version) {
        return Ok(false);
    }
    let is_version = |key: &str| key.ends_with(".config_version");
    let others = map.entries("runtime.members.", is_version)?;
    Ok(others.iter().any(|(_, it)| it.number() >= Some(version)))
}
