//! A reader gets a whole version, however late another thread takes the size of an older one to the kernel.

use std::{
    fs::{self, File, Permissions},
    hint::spin_loop,
    io::Read,
    os::{
        fd::AsRawFd,
        unix::fs::{OpenOptionsExt, PermissionsExt},
    },
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread,
};

use nix::{
    sched::{CpuSet, sched_getaffinity, sched_setaffinity},
    unistd::Pid,
};
use pmxcfs::fs::testing::Moment;
use rustix::fs::{AtFlags, StatxFlags, statx};

use super::{difference, repeatedly};
use crate::common::{Mounted, TIMEOUT};

/// Holds up one request until it is dropped.
pub(super) struct Gate {
    reached: Receiver<()>,
    _release: Sender<()>,
}

impl Gate {
    /// For the next request that comes to this moment.
    pub(super) fn at(mounted: &Mounted, moment: Moment) -> Self {
        let ((reach, reached), (_release, released)) = (channel(), channel());
        let once = Mutex::new(Some((reach, released)));
        mounted.backend.intercept(move |now| {
            let taken = once.lock().unwrap().take_if(|_| now == moment);
            if let Some((reach, released)) = taken {
                reach.send(()).unwrap();
                released.recv().unwrap_err();
            }
        });
        Self { reached, _release }
    }

    pub(super) fn reached(self) -> Self {
        self.reached.recv_timeout(TIMEOUT).unwrap();
        self
    }
}

fn text(byte: u8, len: usize) -> Vec<u8> {
    vec![byte; len]
}

/// Holds the inode of a path without opening the file.
fn look_up(path: &Path) -> File {
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_PATH);
    options.open(path).unwrap()
}

/// Reads with one call, while another node changes the file before each request of the kernel.
fn read_during_changes(mounted: &Mounted, mut file: &File) -> Vec<u8> {
    let backend = Arc::downgrade(&mounted.backend);
    mounted.backend.intercept(move |moment| {
        if let Some(backend) = backend.upgrade().filter(|_| moment == Moment::Request) {
            backend.remote_write("f", b"later");
            backend.remote_write("f", b"later still");
        }
    });
    let mut read = vec![0; 1 << 16];
    let len = file.read(&mut read).unwrap();
    read.truncate(len);
    read
}

/// A call gets the size of one version, and takes it to the kernel only when a reader has asked for the
/// next one. The kernel then discards the reader's answer. `answers` is how many the call gets before the late one.
fn reader_is_whole_after(answers: usize, call: fn(&Path)) {
    for (old, new) in [(5_000, 9_000), (9_000, 5_000)] {
        let mounted = &Mounted::new();
        let (path, new) = (&mounted.path("f"), text(b'n', new));
        mounted.backend.remote_write("f", b"first");
        fs::metadata(path).unwrap();
        let next_answer = |held: Gate| {
            let next = Gate::at(mounted, Moment::Answer);
            drop(held);
            next.reached()
        };
        let file = thread::scope(|scope| {
            let lookup = Gate::at(mounted, Moment::Request);
            let reader = scope.spawn(|| File::open(path).unwrap());
            let lookup = lookup.reached();
            mounted.backend.remote_write("f", &text(b'o', old));
            let late = Gate::at(mounted, Moment::Answer);
            let other = scope.spawn(|| call(path));
            let late = (0..answers).fold(late.reached(), |held, _| next_answer(held));
            mounted.backend.remote_write("f", &new);
            let permission = next_answer(next_answer(lookup));
            drop(late);
            other.join().unwrap();
            drop(permission);
            reader.join().unwrap()
        });
        let read = read_during_changes(mounted, &file);
        assert!(read == new, "{}", difference(&read, &new));
    }
}

#[test]
fn late_lookup_does_not_cut_a_read() {
    reader_is_whole_after(0, |path| drop(look_up(path)));
}

#[test]
fn late_stat_does_not_cut_a_read() {
    reader_is_whole_after(1, |path| assert!(path.is_file()));
}

/// The kernel takes the size in this answer even after a notification.
#[test]
fn late_chmod_does_not_cut_a_read() {
    let mounted = &Mounted::new();
    let (path, new) = (&mounted.path("f"), text(b'n', 9_000));
    mounted.backend.remote_write("f", &text(b'o', 5_000));
    let held = look_up(path);
    let inode = format!("/proc/self/fd/{}", held.as_raw_fd());
    let file = thread::scope(|scope| {
        let late = Gate::at(mounted, Moment::Answer);
        scope.spawn(|| fs::set_permissions(inode, Permissions::from_mode(0o640)).unwrap());
        let _late = late.reached();
        mounted.backend.remote_write("f", &new);
        File::open(path).unwrap()
    });
    let read = read_during_changes(mounted, &file);
    assert!(read == new, "{}", difference(&read, &new));
}

/// Opens `f` with the attributes in the kernel's cache, and has another node write it as the request arrives.
fn open_across_change(mounted: &Mounted, text: Vec<u8>) -> File {
    let path = mounted.path("f");
    fs::read(&path).unwrap();
    let (backend, is_found) = (Arc::downgrade(&mounted.backend), AtomicBool::new(false));
    let text = Mutex::new(Some(text));
    mounted.backend.intercept(move |moment| {
        if is_found.swap(moment == Moment::Answer, Ordering::SeqCst)
            && let Some((backend, text)) = backend.upgrade().zip(text.lock().unwrap().take())
        {
            backend.remote_write("f", &text);
        }
    });
    File::open(path).unwrap()
}

/// Keeps this thread, and those that it starts, on the first or the second of the `allowed` cores.
fn pin(allowed: &CpuSet, nth: usize) {
    let mut cores = (0..CpuSet::count()).filter(|core| allowed.is_set(*core).unwrap());
    let mut chosen = CpuSet::new();
    chosen.set(cores.nth(nth).expect("two cores")).unwrap();
    sched_setaffinity(Pid::from_raw(0), &chosen).unwrap();
}

/// While the kernel stores an answer, the old size passes for valid for some nanoseconds. Nothing can hold the kernel
/// there, so each round aims an `fstat` at that moment, and corrects its aim by the size that the kernel had just before.
#[test]
#[ignore = "keeps two cores busy for a minute"]
fn size_of_open_file_is_right_while_kernel_stores_an_answer() {
    let allowed = sched_getaffinity(Pid::from_raw(0)).unwrap();
    pin(&allowed, 1);
    let mounted = &Mounted::new();
    let path = &mounted.path("f");
    mounted.backend.remote_write("f", b"first");
    thread::scope(|scope| {
        let ((ask, asked), (answer, answered)) = (channel(), channel());
        scope.spawn(move || asked.iter().try_for_each(|()| answer.send(look_up(path))));
        pin(&allowed, 0);
        let mut delay: usize = 100;
        for round in repeatedly(10_000) {
            let len = 10 + round % 100;
            let mut file = open_across_change(mounted, text(b'x', len));
            let is_answered = Arc::new(AtomicBool::new(false));
            let signal = Arc::clone(&is_answered);
            mounted.backend.intercept(move |moment| {
                signal.fetch_or(moment == Moment::Answer, Ordering::SeqCst);
            });
            let size = |flags| statx(&file, c"", AtFlags::EMPTY_PATH | flags, StatxFlags::SIZE);
            ask.send(()).unwrap();
            while !is_answered.load(Ordering::SeqCst) {
                spin_loop();
            }
            (0..delay).for_each(|_| spin_loop());
            let sizes = [size(AtFlags::STATX_DONT_SYNC), size(AtFlags::empty())];
            let [cached, size] = sizes.map(|it| usize::try_from(it.unwrap().stx_size).unwrap());
            delay = match cached == len {
                true => delay.saturating_sub(1),
                false => delay + 1,
            };
            let read = file.read_to_end(&mut Vec::new()).unwrap();
            assert_eq!(size, read, "round {round}");
            answered.recv().unwrap();
        }
    });
}
