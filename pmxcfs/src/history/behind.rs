//! Lets readers wait while the log is behind the tree.
//!
//! While the log is behind, the daemon holds a record lock on the history's directory. Readers only test for the lock.
//! If they waited by taking it, the daemon could fail to get it, and the next reader would miss a change.
//!
//! During long work, the daemon sets the time of the directory, and readers wait for as long as that changes.

use std::{
    fs::File,
    io,
    path::Path,
    thread,
    time::{Duration, Instant, SystemTime},
};

use nix::{
    fcntl::{AT_FDCWD, FcntlArg, fcntl},
    sys::{
        stat::{UtimensatFlags, utimensat},
        time::TimeSpec,
    },
};

use crate::clock;

/// How long a reader waits for the log or its index while the daemon makes no progress.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);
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

/// Tells the readers that wait for the log in this directory that the daemon makes progress.
pub(super) fn report_progress(dir: &Path) {
    let (now, flags) = (TimeSpec::UTIME_NOW, UtimensatFlags::FollowSymlink);
    utimensat(AT_FDCWD, dir, &now, &now, flags).unwrap_or_default();
}

/// A time limit that begins again whenever the daemon reports progress.
pub(super) struct Timeout<'a> {
    dir: &'a Path,
    limit: Duration,
    progress: (Option<SystemTime>, Instant),
}

impl<'a> Timeout<'a> {
    pub(super) fn new(dir: &'a Path, limit: Duration) -> Self {
        let progress = (None, clock::monotonic());
        Self {
            dir,
            limit,
            progress,
        }
    }

    pub(super) fn has_expired(&mut self, now: Instant) -> bool {
        let modified = self.dir.metadata().and_then(|dir| dir.modified()).ok();
        if modified != self.progress.0 {
            self.progress = (modified, now);
        }
        now >= self.progress.1 + self.limit
    }
}

/// Waits until the log is not behind, or until the timeout.
pub(super) fn wait(dir: &File, mut timeout: Timeout<'_>) -> io::Result<()> {
    loop {
        let mut lock = whole_file(libc::F_WRLCK);
        fcntl(dir, FcntlArg::F_OFD_GETLK(&mut lock))?;
        if libc::c_int::from(lock.l_type) == libc::F_UNLCK
            || timeout.has_expired(clock::monotonic())
        {
            return Ok(());
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "the kernel cannot wait for a lock without taking it"
        )]
        thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_restarts_timeout() {
        let (dir, start) = (tempfile::tempdir().unwrap(), clock::monotonic());
        let at = |seconds| start + Duration::from_secs(seconds);
        File::open(&dir)
            .unwrap()
            .set_modified(SystemTime::UNIX_EPOCH)
            .unwrap();
        let mut timeout = Timeout::new(dir.path(), Duration::from_secs(10));
        assert!(!timeout.has_expired(at(0)));
        report_progress(dir.path());
        assert_eq!(
            [9, 18, 19].map(|it| timeout.has_expired(at(it))),
            [false, false, true]
        );
    }
}
