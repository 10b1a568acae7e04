//! Client of the Corosync that runs on this node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use corosync_client::client::Error;
use corosync_client::client::cfg::Cfg;
use corosync_client::client::cmap::Map;
use corosync_client::client::votequorum::Votequorum;
use corosync_client::service::Status;
use corosync_client::service::cfg::LinkStatus;

use crate::cluster::conf::ClusterConf;
use crate::error::{CommandError, CommandResult};

/// The reason that a killed node logs.
const REASON: &str = "Killed by pvecm";
/// How long the daemon may take for one answer.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Whether Corosync responds.
#[must_use]
pub(crate) fn is_running() -> bool {
    Cfg::connect(TIMEOUT).is_ok()
}

/// Removes a member from the ring: its Corosync exits. It is not an error if the node is not a member.
///
/// # Errors
/// If the local Corosync does not do it.
pub(crate) fn kill(id: u32) -> CommandResult {
    match cfg()?.kill_node(id, REASON) {
        Err(error) if error.status() != Some(Status::NOT_EXIST) => {
            Err(unable(&format!("put node {id} out of the ring"), &error))
        }
        _ => Ok(()),
    }
}

/// Has all members of this node's ring read their configuration and key.
pub(crate) fn reload() -> CommandResult {
    cfg()?.reload().map_err(|error| unable("reload", &error))
}

/// A number from the cmap.
///
/// # Errors
/// If Corosync does not respond.
pub(crate) fn number(key: &str) -> CommandResult<Option<u64>> {
    read(key, |map| map.number(key))
}

/// Whether a node is a member of this node's ring.
///
/// # Errors
/// If Corosync does not respond.
pub(crate) fn is_joined(id: u32) -> CommandResult<bool> {
    let key = format!("runtime.members.{id}.status");
    let status = read(&key, |map| map.text(&key))?;
    Ok(status.as_deref() == Some("joined"))
}

/// Makes the running ring count the votes of a node before its configuration does.
///
/// # Errors
/// Any error of Corosync.
pub(crate) fn give_votes(id: u32, votes: u32) -> CommandResult {
    let given = Votequorum::connect(TIMEOUT).and_then(|mut service| service.set_votes(id, votes));
    given.map_err(|error| unable(&format!("count the votes of node {id}"), &error))
}

/// Node ID of this node.
///
/// # Errors
/// If Corosync does not respond.
pub(crate) fn own_id() -> CommandResult<u32> {
    let id = cfg()?.local_node();
    id.map_err(|error| unable("read the node ID of this node", &error))
}

/// Those of `links` on which a node is unreachable at its address.
///
/// # Errors
/// If Corosync does not respond.
pub(crate) fn links_down(id: u32, links: &BTreeMap<u8, String>) -> CommandResult<Vec<u8>> {
    let status = links_to(id)?;
    // The list has no gaps for unused link numbers, so links are matched by address.
    let is_down = |address: &str| {
        let mut links = status.iter();
        !links.any(|link| link.enabled && link.connected && is_at(&link.destination, address))
    };
    let down = links.iter().filter(|(_, address)| is_down(address));
    Ok(down.map(|(link, _)| *link).collect())
}

/// This node's address on each of `links` to another node, which has these addresses; unknown ones
/// are left out.
///
/// # Errors
/// If Corosync does not respond.
pub(crate) fn own_addresses(
    id: u32,
    links: &BTreeMap<u8, String>,
) -> CommandResult<BTreeMap<u8, IpAddr>> {
    let status = links_to(id)?;
    let own = |address: &String| {
        let mut links = status.iter();
        let found = links.find(|link| link.enabled && is_at(&link.destination, address))?;
        without_zone(&found.source).parse().ok()
    };
    let own = links
        .iter()
        .map(|(link, address)| Some((*link, own(address)?)));
    Ok(own.flatten().collect())
}

/// Whether the address that Corosync shows is this one. Corosync appends the interface to IPv6
/// addresses.
fn is_at(shown: &str, address: &str) -> bool {
    let ip = |text: &str| without_zone(text).parse::<IpAddr>().ok();
    shown == address || ip(shown).is_some_and(|shown| ip(address) == Some(shown))
}

pub(super) fn without_zone(address: &str) -> &str {
    address
        .split_once('%')
        .map_or(address, |(address, _)| address)
}

fn links_to(id: u32) -> CommandResult<Vec<LinkStatus>> {
    let status = cfg()?.node_status(id);
    let status = status.map_err(|error| unable(&format!("see the links to node {id}"), &error))?;
    Ok(status.links)
}

/// Other nodes and links that are currently connected, according to Corosync.
#[must_use]
pub(crate) fn connected_links(conf: &ClusterConf, own: &str) -> Vec<(String, u8)> {
    let Ok(mut map) = Map::statistics(TIMEOUT) else {
        return Vec::new();
    };
    let mut connected = Vec::new();
    for node in conf.nodes().into_iter().filter(|node| node.name != own) {
        for link in node.addresses.keys() {
            let key = format!(
                "stats.knet.node{}.link{link}.connected",
                node.id.unwrap_or(0)
            );
            if let Ok(Some(1)) = map.number(&key) {
                connected.push((node.name.clone(), *link));
            }
        }
    }
    connected
}

/// Active configuration version of each node in `ids`, where known.
///
/// # Errors
/// If the local Corosync does not respond.
pub(crate) fn versions(ids: &[u32]) -> CommandResult<BTreeMap<u32, u64>> {
    read("runtime.members", |map| {
        let mut versions = BTreeMap::new();
        for id in ids {
            let joined = map.text(&format!("runtime.members.{id}.status"))?;
            let version = map.number(&format!("runtime.members.{id}.config_version"))?;
            if let Some(version) = version.filter(|_| joined.as_deref() == Some("joined")) {
                versions.insert(*id, version);
            }
        }
        Ok(versions)
    })
}

fn cfg() -> CommandResult<Cfg> {
    Cfg::connect(TIMEOUT).map_err(|error| unable("connect", &error))
}

/// Reads from the configuration map of the daemon; `what` is named if that fails.
fn read<T>(what: &str, read: impl FnOnce(&mut Map) -> Result<T, Error>) -> CommandResult<T> {
    let value = Map::configuration(TIMEOUT).and_then(|mut map| read(&mut map));
    value.map_err(|error| unable(&format!("read '{what}'"), &error))
}

fn unable(what: &str, error: &Error) -> CommandError {
    CommandError::failed(format!(
        "corosync on this node: unable to {what}: {error}; see 'systemctl status corosync'"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_match_with_and_without_interface() {
        assert!(is_at("10.0.0.1", "10.0.0.1"));
        assert!(is_at("fd00:77::2%2", "fd00:77::2"));
        assert!(is_at("fd00:77::2%eth0", "fd00:77:0::2"));
        assert!(!is_at("fd00:77::2%2", "fd00:77::3"));
        assert!(!is_at("10.0.0.1", "10.0.0.11"));
        assert!(!is_at("", "n1"));
    }
}
