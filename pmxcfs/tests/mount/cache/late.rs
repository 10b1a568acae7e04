//! A reader gets a whole version, however late another thread takes the size of an older one to the kernel.

use std::{
    fs::{self, File, Permissions},
    io::Read,
    os::{
        fd::AsRawFd,
        unix::fs::{OpenOptionsExt, PermissionsExt},
    },
    path::Path,
    sync::{
        Arc, Mutex,
        mpsc::{Receiver, Sender, channel},
    },
    thread,
};

use pmxcfs::fs::testing::Moment;

use super::difference;
use crate::common::{Mounted, TIMEOUT};

/// Holds up one request until it is dropped.
struct Gate {
    reached: Receiver<()>,
    _release: Sender<()>,
}

impl Gate {
    /// For the next request that comes to this moment.
    fn at(mounted: &Mounted, moment: Moment) -> Self {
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

    fn reached(self) -> Self {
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
