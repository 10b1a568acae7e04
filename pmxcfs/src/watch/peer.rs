//! The groups of the process at the other end of a socket.

#![expect(unsafe_code, reason = "SO_PEERGROUPS has no safe wrapper")]

use std::os::{fd::AsRawFd as _, unix::net::UnixStream};

/// Most supplementary groups that are read.
const GROUPS_MAX: usize = 4096;

/// The supplementary groups that the peer had when it connected; none if they cannot be read.
pub(super) fn supplementary_groups(stream: &UnixStream) -> Vec<u32> {
    let mut groups: [libc::gid_t; GROUPS_MAX] = [0; GROUPS_MAX];
    let mut len = libc::socklen_t::try_from(size_of_val(&groups)).unwrap_or(0);
    // SAFETY: the kernel writes at most `len` bytes, which is the size of the array, and both outlive the call.
    let result = unsafe {
        libc::getsockopt(
            stream.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_PEERGROUPS,
            groups.as_mut_ptr().cast(),
            &raw mut len,
        )
    };
    let count = if result == 0 { len as usize } else { 0 } / size_of::<libc::gid_t>();
    groups.into_iter().take(count).collect()
}
