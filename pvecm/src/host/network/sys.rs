//! Functions of the C library that have no safe wrapper.
#![expect(unsafe_code, reason = "getnameinfo and SIOCGIFMTU have no safe form")]

use std::ffi::CStr;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrLike as _, SockaddrStorage, socket,
};

/// Buffer size for a host name, including its NUL.
const NAME_ROOM: libc::socklen_t = 1025;

/// The host name of an address, or the address itself if there is none.
pub(crate) fn name_of(address: IpAddr) -> String {
    let target = SockaddrStorage::from(SocketAddr::new(address, 0));
    let mut name = [0_u8; NAME_ROOM as usize];
    // SAFETY: the address and the room for the name live until the call ends, and their lengths
    // are given. No service is asked for, so none is written.
    let failed = unsafe {
        libc::getnameinfo(
            target.as_ptr(),
            target.len(),
            name.as_mut_ptr().cast(),
            NAME_ROOM,
            std::ptr::null_mut(),
            0,
            0,
        )
    };
    let found = CStr::from_bytes_until_nul(&name).ok();
    let found = found.filter(|name| failed == 0 && !name.is_empty());
    found.map_or_else(
        || address.to_string(),
        |name| name.to_string_lossy().into_owned(),
    )
}

/// MTU of an interface. `/sys/class/net` may show those of another network namespace.
#[must_use]
pub(crate) fn interface_mtu(name: &str) -> Option<u32> {
    // SAFETY: all bytes zero is a valid value of this structure of numbers and a pointer.
    let mut request: libc::ifreq = unsafe { mem::zeroed() };
    // The name ends with a NUL.
    if name.len() >= request.ifr_name.len() {
        return None;
    }
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    let (family, kind) = (AddressFamily::Inet, SockType::Datagram);
    let socket = socket(family, kind, SockFlag::SOCK_CLOEXEC, None).ok()?;
    // SAFETY: the request lives until the call ends, and has the type that this call expects.
    let failed = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFMTU, &raw mut request) };
    // SAFETY: this call fills in the MTU, and any bytes are a valid number.
    let mtu = unsafe { request.ifr_ifru.ifru_mtu };
    u32::try_from(mtu).ok().filter(|_| failed == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_mtu_needs_interface() {
        assert!(interface_mtu("lo").is_some_and(|mtu| mtu >= 1280));
        assert_eq!(interface_mtu("none"), None);
        assert_eq!(interface_mtu(&"x".repeat(16)), None);
    }

    #[test]
    fn address_without_name_is_shown_itself() {
        let address: IpAddr = "192.0.2.77".parse().unwrap();
        assert_eq!(name_of(address), "192.0.2.77");
    }
}
