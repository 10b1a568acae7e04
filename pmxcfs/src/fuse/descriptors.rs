//! Determines whether copies of a closed descriptor remain.
//!
//! The kernel reports every `close` of a descriptor, including copies made by `dup` and `fork`. A
//! shell that redirects output opens the file, copies the descriptor and closes the original before
//! anything is written: publishing at that point would show an empty file to the whole cluster. So
//! the descriptors of the processes involved are checked in `/proc`.
//!
//! An append leaves nothing to publish, so its close needs no search.
//!
//! A wrong "remains" delays the operation until the kernel releases the file, right after the close
//! has returned. A wrong "none remains" publishes too early: another node may see a partly written
//! file. So every descriptor is checked, and a search that fails counts as "remains". And if the
//! closing process did not write, as is the case when a new process closes its inherited copies, any
//! descriptor of the writer that may be a copy counts as one.
//!
//! `/proc` does not show to which handle a descriptor belongs. If the file has other handles with the
//! same flags, the position of a descriptor and the handles that its process has opened decide.
//!
//! A process outside the daemon's PID namespace cannot be searched. Its close publishes what was
//! written, so that errors reach it, but not an empty file.
//!
//! A file that would be left empty also waits for the children of the processes involved. If there
//! are more than 64, it waits only for the children that have started since it was opened.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ffi::OsString,
    fs::{self, File},
    io::{self, ErrorKind, Read},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    fcntl::{OFlag, openat},
    sys::stat::Mode,
};

use super::table::{self, Mount};
use crate::fs::{FlushProbe, Fs, FsError, Lookalike};

/// Enough bytes for the relevant lines of a descriptor.
const INFO_BYTES: usize = 256;

/// How often a search is made if the file is opened for writing meanwhile, which looks like a copy, or
/// gets another inode number, which hides one.
const SEARCHES_MAX: usize = 16;

/// Of so many children, each is searched. Of more, only those that can have inherited the descriptor.
const CHILDREN_MAX: usize = 64;

/// The unit of times in `/proc`: `USER_HZ` is 100 on amd64 and arm64, whatever the kernel's own tick.
const TICK: Duration = Duration::from_millis(10);

/// Finds copies of descriptors of one mount.
#[derive(Debug)]
pub(super) struct Copies {
    /// The ID of the daemon's own mount. No other mount gets it, since the daemon ends with this one.
    mount: u64,
    /// Device number in the mount table, `major:minor`.
    device: String,
    /// Whether `/proc` numbers the processes as the kernel's requests do.
    has_own_proc: bool,
}

/// The open file that is searched for.
struct Wanted<'a> {
    probe: &'a FlushProbe,
    /// The inode numbers that it may show.
    numbers: &'a [u64],
    mount: u64,
    device: &'a str,
    /// Where its last write ended.
    position: u64,
    /// When it was opened, since the boot.
    opened_at: Duration,
    others: &'a [Lookalike],
}

impl Copies {
    pub(super) fn new(mount: &Mount) -> Self {
        let own = fs::read_link("/proc/self");
        let has_own_proc = own.is_ok_and(|own| own == Path::new(&std::process::id().to_string()));
        Self {
            mount: mount.id,
            device: mount.device.clone(),
            has_own_proc,
        }
    }

    /// Whether the thread `pid` has closed the last descriptor of a handle with edits.
    pub(super) fn is_last(&self, fs: &Fs, handle: u64, pid: u32) -> Result<bool, FsError> {
        fs.note_flush(handle, pid);
        for _ in 0..SEARCHES_MAX {
            let (newest, numbers) = (fs.newest_writer(handle), fs.shown_as(handle));
            let Some(probe) = fs.flush_probe(handle)? else {
                return Ok(false);
            };
            if pid == 0 || !self.has_own_proc {
                return Ok(!probe.emptied);
            }
            let (position, others) = fs.position_and_others(handle);
            let wanted = Wanted {
                probe: &probe,
                numbers: &numbers,
                mount: self.mount,
                device: &self.device,
                position,
                opened_at: fs.opened_at(handle),
                others: &others,
            };
            match remains(&wanted, pid) {
                Ok(false) if fs.shown_as(handle) != numbers => {}
                Ok(false) => return Ok(true),
                Ok(true) if fs.newest_writer(handle) != newest => {}
                Ok(true) => break,
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    return Ok(!probe.emptied);
                }
                Err(error) => {
                    tracing::warn!(
                        "cannot search the descriptors of process {pid}, so a file is published \
                         after its close has returned: {error}"
                    );
                    break;
                }
            }
        }
        Ok(false)
    }
}

/// Whether another descriptor of the open file remains: in the closing thread `pid`, in the process
/// that opened or wrote it, in one from which it was inherited, or, if the file would be left empty,
/// in a descendant of these.
fn remains(wanted: &Wanted<'_>, pid: u32) -> io::Result<bool> {
    let probe = wanted.probe;
    if has_copy(wanted, pid)? {
        return Ok(true);
    }
    // What the daemon may not see of other processes does not hide the rest.
    let visible = |found: io::Result<bool>| match found {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
        found => found,
    };
    let writer = probe.writer;
    if !is_same_process(writer, pid) && visible(matching(wanted, writer).map(|it| !it.is_empty()))?
    {
        return Ok(true);
    }
    let mut checked = BTreeSet::from([0, pid]);
    let mut is_in = |pids: &[u32]| {
        for pid in pids.iter().filter(|pid| checked.insert(**pid)) {
            if visible(has_copy(wanted, *pid))? {
                return Ok(true);
            }
        }
        io::Result::Ok(false)
    };
    let involved = [pid, probe.opener, probe.writer];
    Ok(is_in(&involved)?
        || is_in(&ancestors(pid, probe.opener)?)?
        || probe.emptied && is_in(&descendants(&involved, wanted.opened_at)?)?)
}

/// Whether a process has a descriptor that the other handles do not explain.
fn has_copy(wanted: &Wanted<'_>, pid: u32) -> io::Result<bool> {
    let positions = matching(wanted, pid)?;
    let others = || wanted.others.iter();
    let is_opened_here = |other: &&Lookalike| match process(other.opener) {
        Some(opener) => process(pid) == Some(opener),
        // A thread that has ended leaves its descriptors open; a process closes them.
        None => other.opener != 0 && !other.was_flushed,
    };
    let is_at_other = |position: &&u64| others().any(|other| other.position == **position);
    let unexplained = positions.len() - positions.iter().filter(is_at_other).count();
    Ok(unexplained > others().count()
        || positions.contains(&wanted.position)
            && positions.len() > others().filter(is_opened_here).count())
}

/// Whether two threads share their descriptors. The kernel reports thread IDs.
pub(super) fn is_same_process(one: u32, other: u32) -> bool {
    one == other
        || process(one).is_some_and(|process_of_one| Some(process_of_one) == process(other))
}

fn process(thread: u32) -> Option<u32> {
    status(thread, "Tgid:").ok().flatten()
}

/// The ancestors of a thread, up to the process of `opener`; all of them if that thread has ended.
fn ancestors(pid: u32, opener: u32) -> io::Result<Vec<u32>> {
    let mut all = Vec::new();
    if pid == opener {
        return Ok(all);
    }
    let (last, mut next) = (process(opener), process(pid));
    while let Some(pid) = next.filter(|pid| *pid != 0 && Some(*pid) != last) {
        next = status(pid, "PPid:")?.filter(|parent| !all.contains(parent));
        all.extend(next);
    }
    Ok(all)
}

/// The descendants that may have a descriptor which was opened at that time.
fn descendants(pids: &[u32], opened_at: Duration) -> io::Result<Vec<u32>> {
    let mut open = Vec::from_iter(BTreeSet::from_iter(pids.iter().copied()));
    let mut found = BTreeSet::new();
    while let Some(pid) = open.pop() {
        for task in list(&of(pid, "task"))? {
            let children = unless_gone(fs::read_to_string(task.join("children")))?;
            let children = children
                .split_whitespace()
                .filter_map(|pid| pid.parse().ok());
            let mut children: Vec<u32> = children.collect();
            if children.len() > CHILDREN_MAX {
                children.retain(|child| started_at(*child).is_none_or(|at| at + TICK > opened_at));
            }
            open.extend(children.into_iter().filter(|child| found.insert(*child)));
        }
    }
    Ok(found.into_iter().collect())
}

/// When a process has started, since the boot and rounded down.
fn started_at(pid: u32) -> Option<Duration> {
    let mut stat = [0; 512];
    let len = File::open(of(pid, "stat"))
        .and_then(|mut file| file.read(&mut stat))
        .ok()?;
    // The name of the process, in parentheses, can contain anything.
    let fields = stat[..len].rsplit(|byte| *byte == b')').next()?;
    let ticks: u64 = str::from_utf8(fields)
        .ok()?
        .split_whitespace()
        .nth(19)?
        .parse()
        .ok()?;
    Some(TICK.mul_f64(ticks as f64))
}

/// The positions of the descriptors of a process that look like one of the probed open file.
///
/// The links in `fd` would show the path, but following them blocks while the process is in `execve`, and
/// that process may be waiting for this reply: it closes its close-on-exec descriptors then.
fn matching(wanted: &Wanted<'_>, pid: u32) -> io::Result<Vec<u64>> {
    let mut task = of(pid, "");
    let mut found = with_access(&task, wanted.probe.flags)?;
    if found.is_none() {
        // The first thread of a process may end before the others.
        let mut tasks = list(&of(pid, "task"))?.into_iter();
        while let Some(next) = tasks.next().filter(|_| found.is_none()) {
            (found, task) = (with_access(&next, wanted.probe.flags)?, next);
        }
    }
    // Only a bind mount or another namespace needs a mount table, which can have thousands of lines.
    let mut mounts = BTreeMap::from([(wanted.mount.to_string(), true)]);
    let mut positions = Vec::new();
    let names = found.unwrap_or_default();
    if names.is_empty() {
        return Ok(positions);
    }
    // Each directory on the way to a file in `/proc` costs a check of the process.
    let Some(infos) = unless_gone(File::open(task.join("fdinfo")).map(Some))? else {
        return Ok(positions);
    };
    for name in names {
        let (flags, mut start) = (OFlag::O_RDONLY | OFlag::O_CLOEXEC, [0; INFO_BYTES]);
        let info = openat(&infos, name.as_os_str(), flags, Mode::empty()).map_err(io::Error::from);
        let read = unless_gone(info.and_then(|info| File::from(info).read(&mut start)))?;
        let info = String::from_utf8_lossy(&start[..read]);
        let Some(mount) = field(&info, "mnt_id:").filter(|_| is_same(&info, wanted)) else {
            continue;
        };
        let is_ours = match mounts.entry(mount.to_owned()) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => *new.insert(is_mount_of(mount, pid, wanted.device)?),
        };
        let position = field(&info, "pos:").filter(|_| is_ours);
        positions.extend(position.and_then(|at| at.parse::<u64>().ok()));
    }
    Ok(positions)
}

/// The numbers of the descriptors of a thread that have the access mode of `flags`; `None` if it has no
/// descriptors. The mode of a link shows that, and is several times cheaper to get than its `fdinfo`.
fn with_access(task: &Path, flags: i32) -> io::Result<Option<Vec<OsString>>> {
    let wanted = match flags & libc::O_ACCMODE {
        libc::O_RDONLY => 0o400,
        libc::O_WRONLY => 0o200,
        _ => 0o600,
    };
    let mut found = None;
    let entries = unless_gone(fs::read_dir(task.join("fd")).map(Some))?;
    for entry in entries.into_iter().flatten() {
        let Some(entry) = unless_gone(entry.map(Some))? else {
            break;
        };
        let mode = unless_gone(entry.metadata().map(|link| link.mode()))?;
        let name = (mode & 0o600 == wanted).then(|| entry.file_name());
        found.get_or_insert_with(Vec::new).extend(name);
    }
    Ok(found)
}

fn of(pid: u32, name: &str) -> PathBuf {
    format!("/proc/{pid}/{name}").into()
}

fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    unless_gone(fs::read_dir(dir).and_then(|dir| dir.map(|entry| Ok(entry?.path())).collect()))
}

/// A process that has ended has nothing, and neither has a descriptor that was closed.
fn unless_gone<T: Default>(read: io::Result<T>) -> io::Result<T> {
    read.or_else(|error| match error.raw_os_error() {
        // `EINVAL` is for the mounts of a process that is ending.
        Some(libc::ENOENT | libc::ESRCH | libc::EINVAL) => Ok(T::default()),
        _ => Err(error),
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
    same_flags && ino.is_none_or(|ino| wanted.numbers.contains(&ino))
}

/// Whether a mount, in the namespace of a process or in this one, is of that device. Once the device
/// is unmounted, no table has the mounts of its open files.
fn is_mount_of(mount: &str, pid: u32, device: &str) -> io::Result<bool> {
    let mut mounts = Vec::new();
    for path in [of(pid, "mountinfo"), table::OWN.into()] {
        mounts = unless_gone(table::read(&path))?;
        if let Some(found) = mounts.iter().find(|it| mount.parse() == Ok(it.id)) {
            return Ok(found.device == device);
        }
    }
    Ok(!mounts.iter().any(|it| it.device == device))
}

/// The name of the program of a thread; empty if that is unknown.
pub(super) fn program(pid: u32) -> String {
    let name = fs::read_to_string(of(pid, "comm")).unwrap_or_default();
    name.trim_end().to_owned()
}

/// Whether a thread is ready to run, or waits for something brief in the kernel; true if that is unknown.
pub(super) fn is_running(thread: u32) -> bool {
    let is_busy = |state: &str| state.starts_with(['R', 'D']);
    let status = unless_gone(fs::read(of(thread, "status")));
    status.map_or(true, |it| {
        field(&String::from_utf8_lossy(&it), "State:").is_some_and(is_busy)
    })
}

/// Reads a number from the status of a process.
fn status(pid: u32, key: &str) -> io::Result<Option<u32>> {
    // The name of a process need not be UTF-8.
    let status = unless_gone(fs::read(of(pid, "status")))?;
    Ok(field(&String::from_utf8_lossy(&status), key).and_then(|number| number.parse().ok()))
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead as _, BufReader, Write as _},
        os::{fd::AsRawFd as _, unix::fs::MetadataExt},
        process::{Command, Stdio},
    };

    use super::*;
    use pmxcfs_client::clock;

    fn remains(wanted: &Wanted<'_>, pid: u32) -> bool {
        super::remains(wanted, pid).unwrap()
    }

    #[test]
    fn copies_of_descriptor_are_counted() {
        skip::own_process!();
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join("copied")).unwrap();
        let (metadata, me) = (file.metadata().unwrap(), std::process::id());
        let probe = FlushProbe {
            ino: metadata.ino(),
            flags: libc::O_WRONLY,
            opener: 0,
            writer: 0,
            emptied: true,
        };
        let number = metadata.dev();
        let device = format!("{}:{}", libc::major(number), libc::minor(number));
        let alone = Wanted {
            probe: &probe,
            numbers: &[probe.ino],
            mount: u64::MAX,
            device: &device,
            position: 0,
            opened_at: Duration::ZERO,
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
    fn copy_in_own_mount_is_found_without_a_mount_table() {
        skip::own_process!();
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join("copied")).unwrap();
        let number = |path: &str, key| -> u64 {
            let text = fs::read_to_string(path).unwrap();
            field(&text, key).unwrap().parse().unwrap()
        };
        let probe = FlushProbe {
            ino: file.metadata().unwrap().ino(),
            flags: libc::O_WRONLY,
            opener: 0,
            writer: 0,
            emptied: true,
        };
        let wanted = Wanted {
            probe: &probe,
            numbers: &[probe.ino],
            mount: number(
                &format!("/proc/self/fdinfo/{}", file.as_raw_fd()),
                "mnt_id:",
            ),
            device: "",
            position: 0,
            opened_at: Duration::ZERO,
            others: &[],
        };
        let table = fs::read(table::OWN).unwrap().len() as u64;
        let before = number("/proc/thread-self/io", "rchar:");
        assert!(remains(&wanted, std::process::id()));
        let read = number("/proc/thread-self/io", "rchar:") - before;
        assert!(read < table, "{read} bytes, and a table of {table}");
    }

    #[test]
    fn of_many_children_only_the_later_ones_count() {
        let script = "read first; for i in $(seq $first); do sleep 600 & done; echo; read go; \
                      sleep 600 & echo $!; read end; kill $(jobs -p)";
        for (earlier, expected) in [(3, 4), (CHILDREN_MAX + 1, 1)] {
            let mut shell = Command::new("bash");
            shell
                .args(["-c", script])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped());
            let mut shell = shell.spawn().unwrap();
            let mut lines = BufReader::new(shell.stdout.take().unwrap()).lines();
            let mut input = shell.stdin.take().unwrap();
            writeln!(input, "{earlier}").unwrap();
            lines.next().unwrap().unwrap();
            clock::pause(TICK);
            let opened_at = clock::since_boot();
            writeln!(input).unwrap();
            let later: u32 = lines.next().unwrap().unwrap().parse().unwrap();
            let found = descendants(&[shell.id()], opened_at).unwrap();
            drop(input);
            shell.wait().unwrap();
            assert_eq!((found.len(), found.contains(&later)), (expected, true));
        }
    }

    #[test]
    fn descriptors_differ_by_open_flags() {
        let probe = FlushProbe {
            ino: 5,
            flags: libc::O_WRONLY | libc::O_APPEND,
            opener: 0,
            writer: 0,
            emptied: false,
        };
        let probe = Wanted {
            probe: &probe,
            numbers: &[5, 7],
            mount: 0,
            device: "",
            position: 0,
            opened_at: Duration::ZERO,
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
