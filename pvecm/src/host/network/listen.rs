//! Listening sockets for the services of this node.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsRawFd as _;

use nix::errno::Errno;
use nix::sys::socket::sockopt::{Ipv6V6Only, ReuseAddr};
use nix::sys::socket::{
    self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, setsockopt,
};

/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 128;

/// Opens a listening socket. `[::]` stands for all addresses, those of IPv4 too, whatever
/// `net.ipv6.bindv6only` says, and also on a host without IPv6.
pub(crate) fn listen(at: SocketAddr) -> io::Result<TcpListener> {
    Ok(match open(at) {
        Err(Errno::EAFNOSUPPORT | Errno::EADDRNOTAVAIL) if at.ip().is_unspecified() => {
            open((Ipv4Addr::UNSPECIFIED, at.port()).into())
        }
        opened => opened,
    }?)
}

fn open(at: SocketAddr) -> nix::Result<TcpListener> {
    let family = match at {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let socket = socket::socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&socket, ReuseAddr, &true)?;
    if at.is_ipv6() {
        setsockopt(&socket, Ipv6V6Only, &false)?;
    }
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(at))?;
    socket::listen(&socket, Backlog::new(BACKLOG)?)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::{fs, thread};

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    fn wildcard_takes_ipv4_despite_bindv6only() {
        let in_own_network = || {
            if unshare(CloneFlags::CLONE_NEWNET).is_err() {
                return skip::report("network namespaces need root");
            }
            // Fails without IPv6, which must work as well.
            fs::write("/proc/sys/net/ipv6/bindv6only", "1").ok();
            let _listener = listen("[::]:9106".parse().unwrap()).unwrap();
            let second = TcpListener::bind("0.0.0.0:9106").unwrap_err();
            assert_eq!(second.kind(), io::ErrorKind::AddrInUse);
        };
        thread::spawn(in_own_network).join().unwrap();
    }
}
