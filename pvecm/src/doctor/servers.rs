//! Finds the addresses at which storages cause traffic.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use ipnet::IpNet;

use super::facts::{Interface, Storage};
use crate::error::CommandResult;
use crate::host::network::resolve_all;
use crate::host::{Paths, files};

const SEPARATORS: [char; 4] = [' ', '\t', ',', ';'];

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
    let (mut name, mut found) = ("", Vec::new());
    for line in text.lines() {
        if !line.starts_with([' ', '\t', '#']) {
            name = line.split_once(':').map_or(name, |(_, name)| name.trim());
        }
        if let Some(("server" | "server2" | "portal" | "monhost", list)) =
            line.trim().split_once(SEPARATORS)
        {
            found.extend(words(list).map(|word| (name.to_owned(), host_of(word))));
        }
    }
    found
}

/// The same for `ceph.conf`: the monitors, and this node's addresses in Ceph's networks.
fn of_ceph(text: &str, own: &[Interface]) -> Vec<(String, String)> {
    let mut hosts = Vec::new();
    let lines = text
        .lines()
        .filter_map(|line| line.split(['#', ';']).next());
    for (key, list) in lines.filter_map(|line| line.split_once('=')) {
        match key.trim().replace([' ', '-'], "_").as_str() {
            "public_network" | "cluster_network" => {
                for network in words(list).filter_map(|word| word.parse::<IpNet>().ok()) {
                    let inside = own.iter().filter(|it| network.contains(&it.address));
                    hosts.extend(inside.map(|it| it.address.to_string()));
                }
            }
            "mon_host" | "public_addr" | "cluster_addr" => hosts.extend(words(list).map(host_of)),
            _ => {}
        }
    }
    hosts
        .into_iter()
        .map(|host| ("Ceph".to_owned(), host))
        .collect()
}

fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split(SEPARATORS).filter(|word| !word.is_empty())
}

/// A server without its port, and without what Ceph adds in `[v2:ADDRESS:PORT/0,v1:ADDRESS:PORT/0]`.
fn host_of(word: &str) -> String {
    let prefixes = ["[v1:", "[v2:", "v1:", "v2:"];
    let word = prefixes
        .iter()
        .find_map(|it| word.strip_prefix(it))
        .unwrap_or(word);
    let word = word.split('/').next().unwrap_or(word).trim_end_matches(']');
    let with_port = word.parse::<SocketAddr>().map(|it| it.ip());
    match with_port.or_else(|_| word.trim_start_matches('[').parse::<IpAddr>()) {
        Ok(address) => address.to_string(),
        Err(_) => word.split(':').next().unwrap_or(word).to_owned(),
    }
}
