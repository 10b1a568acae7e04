//! Sends a large file to the disk in small parts.
//!
//! One sync would queue all of it at once, and the syncs of changes would wait behind that.

#![expect(unsafe_code, reason = "sync_file_range has no safe form")]

use std::{fs::File, io, os::fd::AsRawFd as _};

use nix::errno::Errno;

const PART: i64 = 1 << 20;

/// Writes the cached pages of a file, and waits for each part. Only a sync makes them durable.
///
/// # Errors
/// If the disk fails, which a later sync would not report again.
pub(super) fn write_out(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    let (mut start, len) = (0, file.metadata()?.len().cast_signed());
    while start < len {
        // SAFETY: the descriptor is open, and the call touches no memory.
        let result = unsafe { libc::sync_file_range(file.as_raw_fd(), start, PART, flags) };
        match Errno::result(result) {
            // Some sandboxes lack the call, and leave it all to the sync.
            Err(Errno::ENOSYS | Errno::EPERM) => break,
            result => result?,
        };
        start += PART;
    }
    Ok(())
}
