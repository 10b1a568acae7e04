//! Finds the addresses at which storages cause traffic.

use std::path::Path;

use super::facts::{Interface, Storage};
use crate::cluster::formats::{ceph, sections};
use crate::error::CommandResult;
use crate::host::network::resolve_all;
use crate::host::{Paths, files};

/// The storages, with the cluster's own Ceph; and why others may be missing.
pub(super) fn find(paths: &Paths, own: &[Interface]) -> (Vec<Storage>, Vec<String>) {
    let mut gaps = Vec::new();
    let [storages, ceph] = ["storage.cfg", "ceph.conf"].map(|file| {
        let text = read(&paths.pve(file)).inspect_err(|failure| gaps.push(failure.to_string()));
        text.unwrap_or_default()
    });
    let servers = [of_storages(&storages), of_ceph(&ceph, own)].concat();
    let resolved = resolve_all(servers.iter().map(|(_, host)| host.as_str()));
    let mut found = Vec::new();
    for (name, host) in servers {
        let addresses = resolved.get(&host).cloned().unwrap_or_default();
        if addresses.is_empty() {
            gaps.push(format!(
                "cannot resolve '{host}', the server of storage '{name}'"
            ));
        }
        found.extend(addresses.into_iter().map(|address| Storage {
            name: name.clone(),
            address,
        }));
    }
    (found, gaps)
}

/// The storages whose server is given by address.
pub(super) fn by_address(paths: &Paths) -> Vec<Storage> {
    let text = read(&paths.pve("storage.cfg")).unwrap_or_default();
    let storage = |(name, host): (String, String)| {
        Some(Storage {
            name,
            address: host.parse().ok()?,
        })
    };
    of_storages(&text).into_iter().filter_map(storage).collect()
}

fn read(path: &Path) -> CommandResult<String> {
    Ok(String::from_utf8_lossy(&files::read(path)?.unwrap_or_default()).into_owned())
}

/// Names and servers in `storage.cfg`.
pub(super) fn of_storages(text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for storage in sections::parse(text.as_bytes()) {
        let servers = storage.lines.iter().flat_map(sections::Line::servers);
        found.extend(servers.map(|server| (storage.name.to_owned(), server)));
    }
    found
}

/// The same for `ceph.conf`: the monitors, and this node's addresses in Ceph's networks.
fn of_ceph(text: &str, own: &[Interface]) -> Vec<(String, String)> {
    let mut hosts = Vec::new();
    for entry in ceph::parse(text) {
        match entry.key.as_str() {
            "public_network" | "cluster_network" => {
                for network in entry.networks() {
                    let inside = own.iter().filter(|it| network.contains(&it.address));
                    hosts.extend(inside.map(|it| it.address.to_string()));
                }
            }
            "mon_host" | "public_addr" | "cluster_addr" => hosts.extend(entry.hosts()),
            _ => {}
        }
    }
    hosts
        .into_iter()
        .map(|host| ("Ceph".to_owned(), host))
        .collect()
}
