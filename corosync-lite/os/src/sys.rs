//! System calls without a safe wrapper.
#![expect(unsafe_code, reason = "fork and some socket options have no safe form")]

use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::{io, ptr};

use nix::unistd::{ForkResult, Pid};

/// Forks; returns the child's ID in the parent.
pub(crate) fn fork() -> io::Result<Option<Pid>> {
    // SAFETY: the caller ensures that the process has one thread, so no other thread can hold a
    // lock, and the child may use everything that the parent could.
    match unsafe { nix::unistd::fork() }? {
        ForkResult::Parent { child } => Ok(Some(child)),
        ForkResult::Child => Ok(None),
    }
}

/// Sets an option whose value is a number or four bytes.
///
/// # Errors
/// The kernel's error.
pub fn set_option<T: Copy + Into<i64>>(
    socket: BorrowedFd<'_>,
    level: libc::c_int,
    option: libc::c_int,
    value: T,
) -> io::Result<()> {
    // SAFETY: the kernel reads as many bytes as the value has, and the value is valid for the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            level,
            option,
            ptr::from_ref(&value).cast(),
            libc::socklen_t::try_from(size_of::<T>()).unwrap_or(0),
        )
    };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
