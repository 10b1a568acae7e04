//! The locks with which readers wait while the log lags behind the tree.
//!
//! The daemon records changes in numbered batches. Until a batch is in the log, it holds a record lock on the byte of the
//! history's directory that has this number. A reader waits only for the batches that are locked when it begins, since a busy
//! daemon always has another. Readers only test for the locks: if they took one, the daemon could fail to get it, and the next
//! reader would miss a change.
//!
//! During long work, the daemon touches the directory, and readers wait for as long as its time changes.

use std::{
    fs::File,
    io,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use nix::{
    fcntl::{AT_FDCWD, FcntlArg, fcntl},
    sys::{
        stat::{UtimensatFlags, utimensat},
        time::TimeSpec,
    },
};
use pmxcfs_client::clock;

use super::log_failure;

/// How long a reader waits for the log or its index while the daemon makes no progress.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);

/// Counts the batches since the daemon has started.
pub(super) type BatchNumber = libc::off_t;

/// A byte range, as start and length. A length of 0 means unbounded, as for `fcntl`.
type ByteRange = (libc::off_t, libc::off_t);

fn lock(kind: libc::c_int, (first, count): ByteRange) -> libc::flock {
    libc::flock {
        l_type: kind.try_into().unwrap_or_default(),
        l_whence: 0,
        l_start: first,
        l_len: count,
        l_pid: 0,
    }
}

/// Takes or releases a record lock. It is released too when the file is closed.
pub(super) fn set_lock(file: &File, bytes: ByteRange, is_held: bool) -> nix::Result<()> {
    let kind = match is_held {
        true => libc::F_RDLCK,
        false => libc::F_UNLCK,
    };
    fcntl(file, FcntlArg::F_OFD_SETLK(&lock(kind, bytes))).map(drop)
}

/// A record lock that overlaps this range. The kernel joins adjacent locks into one.
pub(super) fn find_lock(file: &File, bytes: ByteRange) -> io::Result<Option<ByteRange>> {
    let mut found = lock(libc::F_WRLCK, bytes);
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut found))?;
    let is_locked = libc::c_int::from(found.l_type) != libc::F_UNLCK;
    Ok(is_locked.then_some((found.l_start, found.l_len)))
}

/// Tells readers whether the log in this directory lacks a batch.
pub(super) fn announce(dir: &File, batch: BatchNumber, is_behind: bool) {
    // On a file system without locks, readers do not wait.
    log_failure("have readers wait", set_lock(dir, (batch, 1), is_behind));
}

/// Tells the readers that wait for the log in this directory that the daemon makes progress.
pub(super) fn report_progress(dir: &Path) {
    let (now, flags) = (TimeSpec::UTIME_NOW, UtimensatFlags::FollowSymlink);
    log_failure("show progress", utimensat(AT_FDCWD, dir, &now, &now, flags));
}

/// A timeout that is reset whenever the daemon reports progress.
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

/// Waits until the log has all changes that were made before this call, or until the timeout.
pub(super) fn wait(dir: &File, mut timeout: Timeout<'_>) -> io::Result<()> {
    let Some(batches) = find_lock(dir, (0, 0))? else {
        return Ok(());
    };
    while find_lock(dir, batches)?.is_some() && !timeout.has_expired(clock::monotonic()) {
        // The kernel cannot wait for a lock without taking it.
        clock::pause(POLL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, thread};

    use super::*;
    use crate::history::queue::Queue;
    use pmxcfs_core::dcdb::{Observer as _, Step};

    fn publish(queue: &Queue) {
        queue.published(&Arc::default(), &Arc::default(), Step::Replaced);
    }

    fn take(queue: &Queue) {
        queue.take(Some(Duration::ZERO)).unwrap();
    }

    #[test]
    fn reader_waits_for_each_earlier_change() {
        let dir = tempfile::tempdir().unwrap();
        let open = || File::open(&dir).unwrap();
        let (queue, reader) = (Queue::new(open()), open());
        assert_eq!(find_lock(&reader, (0, 0)).unwrap(), None);
        // One change is being recorded, and the other is still in the queue.
        publish(&queue);
        take(&queue);
        publish(&queue);
        let batches = find_lock(&reader, (0, 0)).unwrap().unwrap();
        queue.recorded();
        take(&queue);
        assert!(find_lock(&reader, batches).unwrap().is_some());
        queue.recorded();
        assert_eq!(find_lock(&reader, (0, 0)).unwrap(), None);
    }

    #[test]
    fn reader_does_not_wait_for_later_changes() {
        let dir = tempfile::tempdir().unwrap();
        let open = || File::open(&dir).unwrap();
        let queue = Queue::new(open());
        publish(&queue);
        let (reader, path) = (open(), dir.path().to_owned());
        let forever = Duration::from_secs(86_400);
        let reader = thread::spawn(move || wait(&reader, Timeout::new(&path, forever)));
        let end = clock::monotonic() + Duration::from_secs(60);
        // The next change always comes before the last one is recorded.
        while !reader.is_finished() {
            assert!(clock::monotonic() < end, "the reader still waits");
            take(&queue);
            publish(&queue);
            queue.recorded();
            thread::yield_now();
        }
        reader.join().unwrap().unwrap();
    }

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
