//! An appending write is one change, whole, by the time it returns.

use std::{
    fs::File,
    io::{IoSlice, Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    thread,
};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use pmxcfs_core::dcdb::ProposeError;

use crate::common::Mounted;

#[test]
fn append_across_pages_is_one_change() {
    let mounted = Mounted::new();
    let (short, long) = (vec![b's'; 200], vec![b'l'; 300_000]);
    for (can_read, is_added_later) in [(false, false), (true, false), (false, true)] {
        mounted.backend.remote_write("f", &[b'.'; 4000]);
        let mut options = File::options();
        options.read(can_read).write(true).append(!is_added_later);
        let mut file = mounted.open_with("f", &options);
        fcntl(&file, FcntlArg::F_SETFL(OFlag::O_APPEND)).unwrap();
        file.write_all(&short).unwrap();
        assert!(mounted.writes_of("f") == [&short[..]], "{options:?}");
        let parts = [&short, &long].map(|part| IoSlice::new(part));
        let both = [&short[..], &long].concat();
        assert_eq!(file.write_vectored(&parts).unwrap(), both.len());
        assert!(mounted.writes_of("f") == [both], "{options:?}");
    }
}

#[test]
fn synchronous_write_is_published_before_it_returns() {
    let mounted = Mounted::new();
    mounted.backend.remote_write("f", b"old");
    let mut options = File::options();
    let mut file = mounted.open_with("f", options.write(true).custom_flags(libc::O_DSYNC));
    file.write_all(b"new").unwrap();
    assert_eq!(mounted.backend.content("f").unwrap(), "new");
    mounted.backend.fail_next(ProposeError::Busy);
    let failed = file.write_all(b"er").unwrap_err();
    assert_eq!(failed.raw_os_error(), Some(libc::EBUSY));
}

/// The kernel fills the last page with zeros, and an append bypasses that page.
#[test]
fn readers_of_pages_follow_appends() {
    const LINES: usize = 1000;
    for mounted in [Mounted::standalone(), Mounted::new()] {
        mounted.sh("touch log");
        let readers = [(); 2].map(|()| File::open(mounted.path("log")).unwrap());
        let mut log = mounted.open_with("log", File::options().append(true));
        thread::scope(|scope| {
            for mut reader in readers {
                scope.spawn(move || {
                    let (mut text, mut buffer) = (Vec::<u8>::new(), [0; 100]);
                    while text.len() < 5 * LINES {
                        let count = reader.read(&mut buffer).unwrap();
                        text.extend(&buffer[..count]);
                        thread::yield_now();
                    }
                    let zeros = text.iter().filter(|byte| **byte == 0).count();
                    assert!(text == b"line\n".repeat(LINES), "{zeros} zeros");
                });
            }
            (0..LINES).for_each(|_| log.write_all(b"line\n").unwrap());
        });
    }
}
