//! Socket options, and the addresses of this host.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, SockaddrStorage, bind,
    recv, socket,
};

pub use crate::sys::set_option;

/// Disables fragmentation and the kernel's cached path MTU for this socket, as the caller measures
/// paths itself.
///
/// # Errors
/// The kernel's error.
pub fn set_mtu_probe(socket: BorrowedFd<'_>, v4: bool) -> io::Result<()> {
    let (level, option, value) = if v4 {
        (
            libc::IPPROTO_IP,
            libc::IP_MTU_DISCOVER,
            libc::IP_PMTUDISC_PROBE,
        )
    } else {
        (
            libc::IPPROTO_IPV6,
            libc::IPV6_MTU_DISCOVER,
            libc::IPV6_PMTUDISC_PROBE,
        )
    };
    set_option(socket, level, option, value)
}

/// All addresses of the host.
///
/// # Errors
/// If the kernel does not return them.
pub fn addresses() -> io::Result<Vec<IpAddr>> {
    let address = |storage: Option<_>| Some(socket_address(&storage?)?.ip());
    Ok(getifaddrs()?
        .filter_map(|interface| address(interface.address))
        .collect())
}

/// An IP address and port; `None` for other families.
pub fn socket_address(storage: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = storage.as_sockaddr_in();
    let v6 = storage.as_sockaddr_in6();
    v4.map(|found| SocketAddr::from((found.ip(), found.port())))
        .or_else(|| v6.map(|found| SocketAddr::from((found.ip(), found.port()))))
}

/// Reports when the addresses of the host may have changed.
#[derive(Debug)]
pub struct AddressWatch(OwnedFd);

impl AddressWatch {
    /// Starts watching.
    ///
    /// # Errors
    /// If the kernel does not support it; addresses must then be polled.
    pub fn new() -> io::Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let route = SockProtocol::NetlinkRoute;
        let fd = socket(AddressFamily::Netlink, SockType::Raw, flags, route)?;
        let groups = libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
        let groups = u32::try_from(groups).map_err(io::Error::other)?;
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        Ok(Self(fd))
    }

    /// Whether anything happened since the last call. The caller must query the host for the
    /// details.
    pub fn has_changed(&self) -> bool {
        let mut changed = false;
        let mut message = [0; 4096];
        loop {
            match recv(self.0.as_raw_fd(), &mut message, MsgFlags::MSG_DONTWAIT) {
                Err(Errno::EINTR) => {}
                // The kernel has dropped events.
                Ok(_) | Err(Errno::ENOBUFS) => changed = true,
                Err(_) => return changed,
            }
        }
    }
}

impl AsFd for AddressWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
