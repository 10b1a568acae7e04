//! Name, address and group ID of the host.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs as _};

use anyhow::{Context as _, Result, bail};
use corosync_client::config::Document;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use nix::unistd::{Gid, Group};

/// Name of this node: the host name up to its first dot.
///
/// # Errors
/// If the host has no usable name.
pub fn node_name() -> Result<String> {
    let uname = nix::sys::utsname::uname().context("cannot read the host name")?;
    let host = uname
        .nodename()
        .to_str()
        .context("the host name is not valid UTF-8")?;
    let name = host.split('.').next().unwrap_or_default();
    if name.is_empty() {
        bail!("this host has no name: set one with 'hostnamectl set-hostname NAME'");
    }
    Ok(name.to_owned())
}

/// How the address of this node was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The node name resolves to it.
    Name,
    /// It is the only address of this host.
    Only,
    /// It is in the cluster configuration.
    Configuration,
}

/// Why no address was found.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "Unable to resolve node name '{name}' to a non-loopback IP address - missing entry in '/etc/hosts' or \
     DNS?{}",
    hint(name, found)
)]
pub struct NoAddress {
    name: String,
    /// Addresses of this host, if there are several to choose from.
    found: Vec<IpAddr>,
}

impl NoAddress {
    /// Whether the network may still be starting.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        self.found.is_empty()
    }
}

fn hint(name: &str, found: &[IpAddr]) -> String {
    if found.is_empty() {
        return String::new();
    }
    let found: Vec<String> = found.iter().map(IpAddr::to_string).collect();
    format!(
        " This host has {}: write the one that other nodes reach into '/etc/hosts', as 'ADDRESS {name}'",
        found.join(" and ")
    )
}

/// The address at which other nodes know this one, as shown in `.members`.
///
/// It is the first non-loopback address that the name resolves to, as on every Proxmox VE node. If
/// there is none (Debian's installer maps the name to `127.0.1.1`), it is a link address of the node in
/// `conf`, the cluster configuration: the first that the host has, or else the first of all. Without
/// such a link, it is the only address of this host.
///
/// # Errors
/// If there is no address, or no way to choose among several.
pub fn address(name: &str, conf: Option<&[u8]>) -> Result<(IpAddr, Source), NoAddress> {
    let resolved = (name, 0).to_socket_addrs().into_iter().flatten();
    let resolved: Vec<IpAddr> = resolved.map(|address| address.ip()).collect();
    choose(name, &resolved, &host_addresses(), conf)
}

/// Like [`address`], for given addresses of the name and of the host's [connected](is_connected)
/// interfaces.
///
/// # Errors
/// As for [`address`].
pub fn choose(
    name: &str,
    resolved: &[IpAddr],
    host: &[IpAddr],
    conf: Option<&[u8]>,
) -> Result<(IpAddr, Source), NoAddress> {
    if let Some(ip) = resolved.iter().find(|ip| !ip.is_loopback()) {
        return Ok((*ip, Source::Name));
    }
    // The host may get that address later than others, such as that of Docker's bridge.
    let links = conf.map_or_else(Vec::new, |conf| links(name, conf));
    if let Some(ip) = links.iter().find(|ip| host.contains(ip)).or(links.first()) {
        return Ok((*ip, Source::Configuration));
    }
    let of_host = |is_wanted: fn(&IpAddr) -> bool| -> BTreeSet<IpAddr> {
        host.iter().copied().filter(is_wanted).collect()
    };
    let mut found =
        of_host(|ip| matches!(ip, IpAddr::V4(ip) if !ip.is_loopback() && !ip.is_link_local()));
    if found.is_empty() {
        // In addition to an IPv4 address, a host may have any number of IPv6 addresses that come
        // and go.
        found = of_host(
            |ip| matches!(ip, IpAddr::V6(ip) if !ip.is_loopback() && !ip.is_unicast_link_local()),
        );
    }
    match (found.first(), found.len()) {
        (Some(ip), 1) => Ok((*ip, Source::Only)),
        _ => Err(NoAddress {
            name: name.to_owned(),
            found: found.into_iter().collect(),
        }),
    }
}

/// Addresses of a node's links in the cluster configuration.
fn links(name: &str, conf: &[u8]) -> Vec<IpAddr> {
    let Ok(conf) = Document::parse(conf) else {
        return Vec::new();
    };
    let nodes = conf
        .root()
        .named("nodelist")
        .flat_map(|list| list.named("node"));
    let mut own = nodes.filter(|node| node.value("name") == Some(name));
    let addresses = own.next().into_iter().flat_map(|node| {
        (0..8).filter_map(|link| node.value(&format!("ring{link}_addr"))?.parse().ok())
    });
    addresses.filter(|ip: &IpAddr| !ip.is_loopback()).collect()
}

/// Whether other hosts can reach an interface with these flags; not a bridge without a connected
/// port.
#[must_use]
pub fn is_connected(flags: InterfaceFlags) -> bool {
    flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING)
        && !flags.contains(InterfaceFlags::IFF_LOOPBACK)
}

/// Addresses at which other hosts can reach this one.
pub fn host_addresses() -> Vec<IpAddr> {
    let interfaces = getifaddrs().into_iter().flatten();
    let connected = interfaces.filter(|interface| is_connected(interface.flags));
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|at| IpAddr::V4(at.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|at| IpAddr::V6(at.ip())))
    };
    connected
        .filter_map(|interface| ip(interface.address?))
        .collect()
}

/// ID of the group that owns the files.
///
/// # Errors
/// If the group does not exist.
pub fn group_id(name: &str) -> Result<Gid> {
    let group = Group::from_name(name).with_context(|| format!("cannot look up group {name}"))?;
    let group = group.with_context(|| {
        format!("Unable to get {name} group ID - make it with 'groupadd --system {name}'")
    })?;
    Ok(group.gid)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONF: &[u8] =
        b"nodelist {\n  node {\n    name: n2\n    ring0_addr: 10.2.0.2\n  }\n  node {\n    \
                          name: n1\n    ring0_addr: n1.ring\n    ring1_addr: 10.1.0.1\n  }\n}\n";

    fn chosen(resolved: &[&str], host: &[&str], conf: Option<&[u8]>) -> Result<String, String> {
        let parse = |all: &[&str]| -> Vec<IpAddr> {
            all.iter().map(|text| text.parse().unwrap()).collect()
        };
        let chosen = choose("n1", &parse(resolved), &parse(host), conf);
        chosen
            .map(|(ip, source)| format!("{ip} {source:?}"))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn resolved_name_comes_first() {
        let found = chosen(&["127.0.1.1", "192.0.2.1", "10.0.0.1"], &["10.0.0.1"], None);
        assert_eq!(found.unwrap(), "192.0.2.1 Name");
    }

    #[test]
    fn loopback_name_gives_only_address() {
        let debian = &["127.0.1.1"][..];
        let one = [
            "fe80::1",
            "2001:db8::7",
            "2001:db8::8",
            "10.0.0.1",
            "10.0.0.1",
        ];
        assert_eq!(chosen(debian, &one, None).unwrap(), "10.0.0.1 Only");
        assert_eq!(chosen(&[], &one, None).unwrap(), "10.0.0.1 Only");
        let six = ["169.254.1.1", "fe80::1", "2001:db8::7"];
        assert_eq!(chosen(debian, &six, None).unwrap(), "2001:db8::7 Only");
    }

    #[test]
    fn link_address_comes_before_any_guess() {
        let hosts: [&[&str]; 5] = [
            &["10.0.0.1", "10.1.0.1"],
            // Before the lease.
            &[],
            &["172.17.0.1"],
            &["2001:db8::7"],
            &["2001:db8::7", "2001:db8::8"],
        ];
        for host in hosts {
            let found = chosen(&["127.0.1.1"], host, Some(CONF));
            assert_eq!(found.unwrap(), "10.1.0.1 Configuration", "{host:?}");
        }
        let six = String::from_utf8_lossy(CONF).replace("n1.ring", "fd00::1");
        for (host, wanted) in [
            (["172.17.0.1", "fd00::1"], "fd00::1 Configuration"),
            (["172.17.0.1", "10.1.0.1"], "10.1.0.1 Configuration"),
        ] {
            let found = chosen(&["127.0.1.1"], &host, Some(six.as_bytes()));
            assert_eq!(found.unwrap(), wanted);
        }
    }

    #[test]
    fn ambiguous_addresses_are_explained() {
        let two = ["10.0.0.1", "10.1.0.1"];
        let text = chosen(&["127.0.1.1"], &two, None).unwrap_err();
        let fixed = "Unable to resolve node name 'n1' to a non-loopback IP address - missing entry in \
                     '/etc/hosts' or DNS?";
        assert!(text.starts_with(fixed), "{text}");
        assert!(
            text.contains("This host has 10.0.0.1 and 10.1.0.1"),
            "{text}"
        );
        assert_eq!(chosen(&["::1"], &["127.0.0.1"], None).unwrap_err(), fixed);
    }
}
