//! The network of a machine.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use ipnet::IpNet;

use super::{Machine as _, ThisMachine};
use crate::cluster::value::Fingerprint;
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::network::reach::{self, Reach};
use crate::host::network::{local_addresses, local_networks, packets, resolve};
use crate::host::remote::client::{Client, Target};

/// Lists addresses, resolves names, and probes other hosts.
pub(crate) trait Network {
    /// The address with which this node joins a cluster, unless it is given links.
    ///
    /// # Errors
    /// If there is none.
    fn own_address(&self, host: &Host) -> CommandResult<IpAddr>;

    /// Addresses of the interfaces.
    ///
    /// # Errors
    /// Any error of the kernel.
    fn addresses(&self) -> CommandResult<Vec<IpAddr>>;

    /// Networks of the interfaces, as far as known.
    fn networks(&self) -> Vec<IpNet>;

    /// Addresses that a name resolves to.
    fn resolve(&self, name: &str) -> Vec<IpAddr>;

    /// Whether a UDP port is free.
    fn is_free(&self, at: SocketAddr) -> bool;

    /// Whether the second address of each pair is reachable from the first.
    fn reach(&self, pairs: &[(IpAddr, IpAddr)]) -> Vec<Reach>;

    /// For each pair, the packet size that does not get from the first address to the second, if
    /// shorter packets do.
    fn too_large(&self, pairs: &[(IpAddr, IpAddr)]) -> Vec<Option<usize>>;

    /// The certificate that a TLS server shows, if it responds.
    fn certificate_at(&self, _server: SocketAddr) -> Option<Fingerprint> {
        None
    }
}

impl Network for ThisMachine {
    fn own_address(&self, host: &Host) -> CommandResult<IpAddr> {
        // A node that joins again may have lost the link address in its old configuration.
        let alone = pmxcfs_client::address::address(host.name.as_str(), None);
        alone.map_or_else(|_| host.address(), |(address, _)| Ok(address))
    }

    fn addresses(&self) -> CommandResult<Vec<IpAddr>> {
        local_addresses()
    }

    fn networks(&self) -> Vec<IpNet> {
        local_networks().unwrap_or_default()
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        resolve(name).unwrap_or_default()
    }

    fn is_free(&self, at: SocketAddr) -> bool {
        // Only a port that is in use counts here; other checks find a wrong address.
        !matches!(UdpSocket::bind(at), Err(error) if error.kind() == ErrorKind::AddrInUse)
    }

    fn reach(&self, pairs: &[(IpAddr, IpAddr)]) -> Vec<Reach> {
        reach::all(pairs, &|| self.is_interrupted())
    }

    fn too_large(&self, pairs: &[(IpAddr, IpAddr)]) -> Vec<Option<usize>> {
        packets::too_large(pairs)
    }

    fn certificate_at(&self, server: SocketAddr) -> Option<Fingerprint> {
        let target = Target::new(&server.ip().to_string(), server.port());
        Client::new(target, &|| self.is_interrupted())
            .ok()?
            .certificate()
            .ok()
    }
}
