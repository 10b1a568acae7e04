//! The locks on files that the kernel lists in `/proc/locks`.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use nix::sys::stat::makedev;

/// Half of the smallest page.
const STEP: usize = 2048;

/// A lock or lease that a process holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileLock {
    /// Whether it was taken with `flock`, rather than `fcntl`.
    pub is_flock: bool,
    /// The process that took it, which may have passed it to a child and exited. An OFD lock has none.
    pub pid: Option<u32>,
    /// The device of the file, as in `stat`.
    pub device: u64,
    /// The inode of the file.
    pub inode: u64,
}

impl FileLock {
    /// Reads a line such as `1: FLOCK  ADVISORY  WRITE 1234 fe:00:5678 0 EOF`.
    fn parse(line: &str) -> Option<Self> {
        let words = Vec::from_iter(line.split_whitespace());
        // The line of a process that only waits has an arrow as a further word.
        let [number, kind, _, _, pid, file, _, _] = words[..] else {
            return None;
        };
        // A read can begin within a line.
        number.strip_suffix(':')?;
        let [major, minor, inode] = Vec::from_iter(file.split(':'))[..] else {
            return None;
        };
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        Some(Self {
            is_flock: kind == "FLOCK",
            pid: pid.parse().ok(),
            device: makedev(number(major)?, number(minor)?),
            inode: inode.parse().ok()?,
        })
    }
}

/// All locks and leases that are held on this host.
///
/// # Errors
/// If `/proc/locks` cannot be read.
pub fn all() -> io::Result<Vec<FileLock>> {
    // The kernel lists one page for each read, and continues by position. So a lock that is released between two reads
    // makes the second one skip another, unless the reads overlap.
    let list = File::open("/proc/locks")?;
    let mut buffer = vec![0; 4 * STEP];
    let (mut locks, mut offset) = (BTreeSet::new(), 0);
    loop {
        let length = list.read_at(&mut buffer, offset)?;
        if length == 0 {
            return Ok(Vec::from_iter(locks));
        }
        let text = String::from_utf8_lossy(&buffer[..length]);
        locks.extend(text.lines().filter_map(FileLock::parse));
        offset += length.min(STEP) as u64;
    }
}

/// The processes that have taken the `flock`s that are held on a file.
///
/// # Errors
/// If `/proc/locks` cannot be read.
pub fn flock_holders(file: &Metadata) -> io::Result<Vec<u32>> {
    let is_on_file = |lock: &FileLock| (lock.device, lock.inode) == (file.dev(), file.ino());
    let locks = all()?
        .into_iter()
        .filter(|it| it.is_flock && is_on_file(it));
    Ok(locks.filter_map(|lock| lock.pid).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_of_all_kinds_are_read_without_their_waiters() {
        let text = "1: FLOCK  ADVISORY  WRITE 1234 fe:00:5678 0 EOF\n\
                    1: -> FLOCK  ADVISORY  WRITE 1235 fe:00:5678 0 EOF\n\
                    -> FLOCK  ADVISORY  WRITE 1236 fe:00:5678 0 EOF\n\
                    2: POSIX  ADVISORY  READ 7 103:1a:9 128 128\n\
                    3: OFDLCK ADVISORY  WRITE -1 00:12c:10 0 EOF\n\
                    4: LEASE  ACTIVE    READ 8 08:01:11 0 EOF\n\
                    5: POSIX  *NOINODE* WRITE 9 <none>:0 0 EOF\n";
        let locks = text.lines().filter_map(FileLock::parse);
        assert_eq!(
            Vec::from_iter(locks.map(|it| (it.is_flock, it.pid, it.device, it.inode))),
            [
                (true, Some(1234), makedev(254, 0), 5678),
                (false, Some(7), makedev(259, 26), 9),
                (false, None, makedev(0, 300), 10),
                (false, Some(8), makedev(8, 1), 11),
            ]
        );
    }

    #[test]
    fn holder_of_a_flock_is_found() {
        let file = tempfile::tempfile_in("/dev/shm").unwrap();
        let holders = || flock_holders(&file.metadata().unwrap()).unwrap();
        assert_eq!(holders(), []);
        file.lock().unwrap();
        assert_eq!(holders(), [std::process::id()]);
    }

    #[test]
    fn no_lock_is_missed_while_others_come_and_go() {
        let new_files = |count| (0..count).map(|_| tempfile::tempfile_in("/dev/shm").unwrap());
        let lock_all = |files: &[File]| files.iter().for_each(|it| it.lock().unwrap());
        // These fill several pages of the list.
        let held = Vec::from_iter(new_files(300));
        lock_all(&held);
        let held = Vec::from_iter(held.iter().map(|it| it.metadata().unwrap()));
        let others = Vec::from_iter(new_files(8));
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| {
                for _ in 0..100 {
                    let found = all().unwrap().into_iter();
                    let found = BTreeSet::from_iter(found.map(|it| (it.device, it.inode)));
                    assert!(held.iter().all(|it| found.contains(&(it.dev(), it.ino()))));
                }
            });
            while !reader.is_finished() {
                lock_all(&others);
                others.iter().for_each(|it| it.unlock().unwrap());
            }
        });
    }
}
