//! The formats of Proxmox VE's files, each with one reader.
//!
//! | module | reads |
//! |---|---|
//! | [`sections`] | `TYPE: NAME`, then indented `KEY VALUE`: storages, jobs, HA, SDN, mappings |
//! | [`settings`] | `KEY: VALUE`: `datacenter.cfg`, guests, the options of the firewall |
//! | [`ceph`] | `[NAME]`, then `KEY = VALUE`: `ceph.conf` |
//! | [`schedule`] | a crontab: `vzdump.cron` |
//!
//! Invariant: no content is an error. What Proxmox VE ignores is ignored.

pub(crate) mod ceph;
pub(crate) mod schedule;
pub(crate) mod sections;
pub(crate) mod settings;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};

/// What separates the items of a list.
pub(crate) const SEPARATORS: [char; 4] = [',', ';', ' ', '\t'];

/// The items of a list.
pub(crate) fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(SEPARATORS).filter(|item| !item.is_empty())
}

/// A server without its port, and without what Ceph adds in `[v2:ADDRESS:PORT/0,v1:ADDRESS:PORT/0]`.
pub(crate) fn host_of(word: &str) -> String {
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
