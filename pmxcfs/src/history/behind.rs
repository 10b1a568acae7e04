//! Lets readers wait while the log is behind the tree.
//!
//! While the log is behind, the daemon holds a record lock on the history's directory. Readers only test for the lock.
//! If they waited by taking it, the daemon could fail to get it, and the next reader would miss a change.

use std::{
    fs::File,
    io, thread,
    time::{Duration, Instant},
};

use nix::fcntl::{FcntlArg, fcntl};

use crate::clock;

const POLL: Duration = Duration::from_millis(10);

fn whole_file(kind: libc::c_int) -> libc::flock {
    libc::flock {
        l_type: kind.try_into().unwrap_or_default(),
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

/// Tells readers whether the log in this directory is behind the tree. The lock is released if the daemon ends.
pub(super) fn announce(dir: &File, is_behind: bool) {
    let kind = if is_behind {
        libc::F_RDLCK
    } else {
        libc::F_UNLCK
    };
    // On a file system without locks, readers do not wait.
    fcntl(dir, FcntlArg::F_OFD_SETLK(&whole_file(kind))).unwrap_or_default();
}

/// Waits until the log is not behind, or until the deadline.
pub(super) fn wait(dir: &File, deadline: Instant) -> io::Result<()> {
    loop {
        let mut lock = whole_file(libc::F_WRLCK);
        fcntl(dir, FcntlArg::F_OFD_GETLK(&mut lock))?;
        if libc::c_int::from(lock.l_type) == libc::F_UNLCK || clock::monotonic() >= deadline {
            return Ok(());
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "the kernel cannot wait for a lock without taking it"
        )]
        thread::sleep(POLL);
    }
}
