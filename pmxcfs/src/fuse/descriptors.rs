//! Determines whether copies of a closed descriptor remain.
//!
//! The kernel reports every `close` of a descriptor, including copies made by `dup` and `fork`. A
//! shell that redirects output opens the file, copies the descriptor and closes the original before
//! anything is written: publishing at that point would show an empty file to the whole cluster. So
//! the descriptors of the processes involved are checked in `/proc`.
//!
//! A wrong "remains" only delays the operation until the kernel releases the file, right
//! afterwards. A wrong "none remains" publishes too early: another node may see a partly written
//! file. So if the closing process did not write, as is the case when a new process closes its
//! inherited copies, any descriptor of the writer that may be a copy counts as one.
//!
//! `/proc` does not show to which handle a descriptor belongs. If the file has other handles with the
//! same flags, the position of a descriptor and the handles that its process has opened decide.
//!
//! Limitation: processes outside the daemon's PID namespace have no ID here and are treated as one
//! process. If the daemon runs in a container and a file is written from outside, a new process
//! there that closes a copy while another one is still writing publishes the file too early.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Read,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::{
    clock,
    fs::{FlushProbe, Fs, FsError, Lookalike},
};

/// How many descriptors of a process are checked, lowest first: shells redirect low ones, and each
/// check takes some microseconds.
const DESCRIPTORS_MAX: usize = 128;

/// The same limit for the writer if another process closes, and before an empty file is published:
/// these cases are rare and worth the effort.
const DESCRIPTORS_MAX_CAREFUL: usize = 4096;

/// Enough bytes for the relevant lines of a descriptor.
const INFO_BYTES: usize = 256;

/// How many generations of ancestors of the closing process are checked.
const ANCESTORS_MAX: usize = 4;

/// How many processes are checked before an empty file is published.
const RELATIVES_MAX: usize = 64;

/// How long the descriptors of a thread are not searched after it has opened, written and closed a
/// file without copying one. A search takes about as long as the rest of a write, and shells, which
/// are the ones to copy, never get here: they do it for every file.
const TRUSTED_FOR: Duration = Duration::from_secs(1);

/// How often a search is made if the file is opened meanwhile, which looks like a copy.
const SEARCHES_MAX: usize = 3;

/// Finds copies of descriptors of one mount.
#[derive(Debug)]
pub(super) struct Copies {
    /// Device number in the mount table, `major:minor`.
    device: String,
    /// Threads that need no search, each with the time of its last one.
    trusted: Mutex<BTreeMap<u32, Instant>>,
}

/// The open file that is searched for.
struct Wanted<'a> {
    probe: &'a FlushProbe,
    /// The number by which the kernel knows it; it may show that instead of the inode number.
    known_as: u64,
    device: &'a str,
    /// Where its last write ended.
    position: u64,
    others: &'a [Lookalike],
}

impl Copies {
    pub(super) fn new(device: String) -> Self {
        let trusted = Mutex::default();
        Self { device, trusted }
    }

    /// Whether the thread `pid` has closed the last descriptor of a handle with edits.
    pub(super) fn is_last(&self, fs: &Fs, handle: u64, pid: u32) -> Result<bool, FsError> {
        let is_first = fs.note_flush(handle);
        for _ in 0..SEARCHES_MAX {
            let before = fs.inode_and_newest(handle);
            let (Some(probe), Some((known_as, _))) = (fs.flush_probe(handle)?, before) else {
                return Ok(false);
            };
            let is_plain = is_first && !probe.emptied && [probe.opener, probe.writer] == [pid; 2];
            let is_recent = |since: &Instant| clock::monotonic() - *since < TRUSTED_FOR;
            if is_plain && self.trusted().get(&pid).is_some_and(is_recent) {
                return Ok(true);
            }
            let (position, others) = fs.position_and_others(handle);
            let wanted = Wanted {
                probe: &probe,
                known_as,
                device: &self.device,
                position,
                others: &others,
            };
            if !remains(&wanted, pid) {
                if is_plain {
                    let mut trusted = self.trusted();
                    trusted.retain(|_, since| is_recent(since));
                    trusted.insert(pid, clock::monotonic());
                }
                return Ok(true);
            }
            self.trusted().remove(&pid);
            if fs.inode_and_newest(handle) == before {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn trusted(&self) -> MutexGuard<'_, BTreeMap<u32, Instant>> {
        self.trusted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether another descriptor of the open file remains in the closing process `pid`, in the process
/// that opened or wrote it, or, if the file would be left empty, in a relative of these.
fn remains(wanted: &Wanted<'_>, pid: u32) -> bool {
    let probe = wanted.probe;
    let editor = if probe.writer == 0 {
        probe.opener
    } else {
        probe.writer
    };
    if editor != 0 && !is_same_process(editor, pid) {
        let held = matching(wanted, editor, DESCRIPTORS_MAX_CAREFUL).next();
        if held.is_some() {
            return true;
        }
    }
    let max = if probe.emptied {
        DESCRIPTORS_MAX_CAREFUL
    } else {
        DESCRIPTORS_MAX
    };
    let pids = vec![pid, probe.opener, probe.writer];
    let mut checked = BTreeSet::from([0]);
    let mut is_in = |pids: &[u32]| {
        let mut new = pids.iter().filter(|pid| checked.insert(**pid));
        new.any(|pid| has_copy(wanted, *pid, max))
    };
    is_in(&pids) || probe.emptied && is_in(&relatives(pids))
}

/// Whether a process has a descriptor, among its first `max`, that the other handles do not explain.
fn has_copy(wanted: &Wanted<'_>, pid: u32, max: usize) -> bool {
    let positions: Vec<u64> = matching(wanted, pid, max).collect();
    let others = || wanted.others.iter();
    let is_opened_here = |other: &&Lookalike| match process(other.opener) {
        Some(opener) => process(pid) == Some(opener),
        // A thread that has ended leaves its descriptors open; a process closes them.
        None => other.opener != 0 && !other.was_flushed,
    };
    let is_at_other = |position: &&u64| others().any(|other| other.position == **position);
    let unexplained = positions.len() - positions.iter().filter(is_at_other).count();
    unexplained > others().count()
        || positions.contains(&wanted.position)
            && positions.len() > others().filter(is_opened_here).count()
}

/// Whether two threads share their descriptors. The kernel reports thread IDs.
pub(super) fn is_same_process(one: u32, other: u32) -> bool {
    one == other
        || process(one).is_some_and(|process_of_one| Some(process_of_one) == process(other))
}

fn process(thread: u32) -> Option<u32> {
    status(thread, "Tgid:")
}

/// Ancestors and descendants of processes, as far as descriptors are usually inherited.
fn relatives(pids: Vec<u32>) -> Vec<u32> {
    let mut all = pids;
    let mut next = all.first().copied();
    for _ in 0..ANCESTORS_MAX {
        next = next.and_then(parent).filter(|pid| *pid > 1);
        all.extend(next);
    }
    let mut at = 0;
    while at < all.len().min(RELATIVES_MAX) {
        let children = children(all[at]);
        let new = children.into_iter().filter(|pid| !all.contains(pid));
        all.extend(new.collect::<Vec<_>>());
        at += 1;
    }
    all.truncate(RELATIVES_MAX);
    all
}

/// The positions of the descriptors of a process, among its first `max`, that look like one of the
/// probed open file.
///
/// Only `fdinfo` is read. The links in `fd` would show the path, but following them blocks while
/// the process is in `execve`, and that process may be waiting for this reply: it closes its
/// close-on-exec descriptors then.
fn matching(wanted: &Wanted<'_>, pid: u32, max: usize) -> impl Iterator<Item = u64> {
    let infos = Path::new("/proc").join(pid.to_string()).join("fdinfo");
    let infos = fs::read_dir(infos).into_iter().flatten().flatten();
    infos.take(max).filter_map(move |info| {
        let mut start = [0; INFO_BYTES];
        let read = File::open(info.path()).and_then(|mut info| info.read(&mut start));
        let info = String::from_utf8_lossy(&start[..read.unwrap_or(0)]);
        let is_like = is_same(&info, wanted)
            && field(&info, "mnt_id:").is_some_and(|mount| is_mount_of(mount, pid, wanted.device));
        field(&info, "pos:").filter(|_| is_like)?.parse().ok()
    })
}

fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut lines = text.lines();
    lines.find_map(|line| line.strip_prefix(key).map(str::trim))
}

/// Compares the `flags` (octal) and `ino` lines of a descriptor.
fn is_same(info: &str, wanted: &Wanted<'_>) -> bool {
    let flags = field(info, "flags:").and_then(|flags| i32::from_str_radix(flags, 8).ok());
    let same_flags = flags.is_some_and(|flags| {
        let kept = flags & (libc::O_ACCMODE | libc::O_APPEND);
        kept == wanted.probe.flags
    });
    // Kernels before 5.14 do not report the inode; there, each such file in the mount causes a delay.
    let ino = field(info, "ino:").and_then(|ino| ino.parse::<u64>().ok());
    same_flags && ino.is_none_or(|ino| ino == wanted.probe.ino || ino == wanted.known_as)
}

/// Whether a mount, in the namespace of a process or in this one, is of that device. Once the device
/// is unmounted, no table has the mounts of its open files.
fn is_mount_of(mount: &str, pid: u32, device: &str) -> bool {
    let is_of_device = |rest: &str| rest.split(' ').nth(1) == Some(device);
    let mut table = String::new();
    for process in [&pid.to_string(), "self"] {
        let read = fs::read(Path::new("/proc").join(process).join("mountinfo"));
        table = String::from_utf8_lossy(&read.unwrap_or_default()).into_owned();
        if let Some(rest) = field(&table, &format!("{mount} ")) {
            return is_of_device(rest);
        }
    }
    let mut lines = table.lines().filter_map(|line| line.split_once(' '));
    !lines.any(|(_, rest)| is_of_device(rest))
}

/// Whether a process is a common program that copies files. Such programs remove permissions of a
/// directory before they change its owner, and set the final ones right afterwards.
pub(super) fn is_copying(pid: u32) -> bool {
    let name = fs::read(Path::new("/proc").join(pid.to_string()).join("comm"));
    name.is_ok_and(|name| matches!(&name[..], b"cp\n" | b"mv\n"))
}

fn parent(pid: u32) -> Option<u32> {
    status(pid, "PPid:")
}

/// Reads a number from the status of a process.
fn status(pid: u32, key: &str) -> Option<u32> {
    let status = Path::new("/proc").join(pid.to_string()).join("status");
    let status = fs::read_to_string(status).ok()?;
    field(&status, key)?.parse().ok()
}

fn children(pid: u32) -> Vec<u32> {
    let tasks = Path::new("/proc").join(pid.to_string()).join("task");
    let tasks = fs::read_dir(tasks).into_iter().flatten().flatten();
    let lists = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok());
    lists
        .flat_map(|list| {
            let pids = list.split_whitespace().filter_map(|pid| pid.parse().ok());
            pids.collect::<Vec<u32>>()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn copies_of_descriptor_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join("copied")).unwrap();
        let (metadata, me) = (file.metadata().unwrap(), std::process::id());
        let probe = FlushProbe {
            ino: metadata.ino(),
            flags: libc::O_WRONLY,
            opener: 0,
            writer: 0,
            others: 0,
            emptied: true,
        };
        let number = metadata.dev();
        let device = format!("{}:{}", libc::major(number), libc::minor(number));
        let alone = Wanted {
            probe: &probe,
            known_as: probe.ino,
            device: &device,
            position: 0,
            others: &[],
        };
        let device = "0:0";
        assert!(!remains(&Wanted { device, ..alone }, me));
        assert!(remains(&alone, me) && !remains(&alone, 0));
        // The descriptors are at position 0. The other handle has an opener and a position.
        let beside = |position, (opener, at)| {
            let others = &[Lookalike {
                opener,
                position: at,
                was_flushed: false,
            }];
            remains(
                &Wanted {
                    position,
                    others,
                    ..alone
                },
                me,
            )
        };
        let ended = u32::MAX;
        assert!(!beside(0, (me, 0)) && !beside(0, (ended, 0)));
        assert!(beside(0, (1, 0)) && beside(0, (0, 0)));
        assert!(!beside(5, (1, 0)) && !beside(5, (1, 9)));
        let copy = file.try_clone().unwrap();
        assert!(beside(0, (me, 0)) && beside(5, (1, 9)) && !beside(5, (1, 0)));
        drop((copy, file));
        assert!(!remains(&alone, me));
    }

    #[test]
    fn descriptors_differ_by_open_flags() {
        let probe = FlushProbe {
            ino: 5,
            flags: libc::O_WRONLY | libc::O_APPEND,
            opener: 0,
            writer: 0,
            others: 0,
            emptied: false,
        };
        let probe = Wanted {
            probe: &probe,
            known_as: 7,
            device: "",
            position: 0,
            others: &[],
        };
        for (info, same) in [
            ("flags:\t02001\nino:\t7\n", true),
            ("pos:\t0\nflags:\t02102001\nmnt_id:\t5\nino:\t5\n", true),
            ("pos:\t0\nflags:\t0100001\nmnt_id:\t5\nino:\t5\n", false),
            ("pos:\t0\nflags:\t02102001\nmnt_id:\t5\nino:\t6\n", false),
            ("pos:\t0\nflags:\t02102001\n", true),
        ] {
            assert_eq!(is_same(info, &probe), same, "{info:?}");
        }
    }
}
