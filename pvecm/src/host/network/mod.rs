//! The network as this node sees it: its interfaces, and the way to others.
//!
//! | module | owns |
//! |---|---|
//! | `listen` | listening sockets |
//! | `names` | name resolution, several at a time |
//! | [`hosts`] | advice on `/etc/hosts` |
//! | [`packets`] | packet sizes that do not get through |
//! | [`ports`] | free ports for migrations |
//! | [`reach`] | whether other nodes are reachable |
//! | `sys` | functions of the C library that have no safe wrapper |

pub(crate) mod hosts;
mod listen;
mod names;
pub(crate) mod packets;
pub(crate) mod ports;
pub(crate) mod reach;
mod sys;

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use nix::ifaddrs::InterfaceAddress;
use nix::net::if_::InterfaceFlags;

pub(crate) use listen::listen;
pub(crate) use names::{resolve, resolve_all};
pub(crate) use sys::interface_mtu;
pub(crate) use sys::name_of;

use crate::error::{CommandError, CommandResult};

/// Port of the API on each node.
pub(crate) const API_PORT: u16 = 8006;
/// Port of this program's API on a node of Proxmox VE, whose own has the usual one.
pub(crate) const PAGE_PORT: u16 = 8016;

/// Addresses of this node's interfaces.
///
/// # Errors
/// Any error of the kernel.
pub(crate) fn local_addresses() -> CommandResult<Vec<IpAddr>> {
    interface_addresses(InterfaceFlags::empty()).map_err(|error| {
        CommandError::failed(format!("cannot list the addresses of this node: {error}"))
    })
}

/// Addresses of the interfaces that have all these flags.
///
/// # Errors
/// Any error of the kernel.
pub(crate) fn interface_addresses(flags: InterfaceFlags) -> io::Result<Vec<IpAddr>> {
    let interfaces = nix::ifaddrs::getifaddrs()?;
    let interfaces = interfaces.filter(|interface| interface.flags.contains(flags));
    let addresses = interfaces.filter_map(|interface| interface.address);
    Ok(addresses.filter_map(|address| ip(&address)).collect())
}

/// Networks of this node's interfaces.
///
/// # Errors
/// Any error of the kernel.
pub(crate) fn local_networks() -> io::Result<Vec<IpNet>> {
    let interfaces = nix::ifaddrs::getifaddrs()?;
    let network = |interface: InterfaceAddress| {
        let (address, mask) = (interface.address?, interface.netmask?);
        IpNet::with_netmask(ip(&address)?, ip(&mask)?).ok()
    };
    Ok(interfaces.filter_map(network).collect())
}

/// The IP address in a socket address, if there is one.
#[must_use]
pub(crate) fn ip(address: &nix::sys::socket::SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|at| IpAddr::V4(at.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|at| IpAddr::V6(at.ip())))
}
