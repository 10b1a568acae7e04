//! The locks on files that the kernel lists in `/proc/locks`.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;

use nix::sys::stat::makedev;

/// A lock or lease that a process holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
        let [_, kind, _, _, pid, file, _, _] = words[..] else {
            return None;
        };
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
    let text = fs::read_to_string("/proc/locks")?;
    Ok(text.lines().filter_map(FileLock::parse).collect())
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
}
