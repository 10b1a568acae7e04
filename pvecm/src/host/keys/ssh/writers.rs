//! Whether any program has a file open for writing.
#![expect(unsafe_code, reason = "leases have no safe form")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

use nix::sys::statfs::{FsType, NFS_SUPER_MAGIC, fstatfs};

/// The crate `libc` lacks it.
const F_SETSIG: libc::c_int = 10;
/// NFS, SMB 1 and later versions of SMB. They also refuse a lease if the server has not delegated the file.
const REMOTE: [FsType; 3] = [NFS_SUPER_MAGIC, FsType(0xff53_4d42), FsType(0xfe53_4d42)];

/// Linux refuses a lease on such a file, even if it has no name any more. `file` must be open only for reading. Returns false
/// on a network file system, and on one without leases.
pub(super) fn has_writer(file: &File) -> bool {
    if fstatfs(file).is_ok_and(|it| REMOTE.contains(&it.filesystem_type())) {
        return false;
    }
    // SAFETY: the descriptor is open, and these commands take a number.
    let control = |command, number: libc::c_int| unsafe {
        libc::fcntl(file.as_raw_fd(), command, number) == 0
    };
    // A writer that comes during the lease is announced by a signal. SIGIO would end this process.
    if !control(F_SETSIG, libc::SIGURG) {
        return false;
    }
    if control(libc::F_SETLEASE, libc::F_RDLCK) {
        control(libc::F_SETLEASE, libc::F_UNLCK);
        return false;
    }
    io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock
}
