//! The kernel's cache is never stale, and invalidating it never causes a deadlock.

mod held;
mod late;
mod numbers;
mod orders;
mod racing;
mod seen;

use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    sync::{
        Barrier,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use pmxcfs_client::clock;
use pmxcfs_core::dcdb::ProposeError;

use crate::common::{self, Mounted, TIMEOUT, eventually, ops::*};

#[test]
fn remote_changes_invalidate_all_caches() {
    let mounted = Mounted::new();
    mounted.backend.remote(mkdir("d"));
    let path = mounted.path("d/f");
    let list = || fs::read_dir(mounted.path("d")).unwrap().count();

    assert!(!path.exists(), "the absence is cached from here on");
    mounted.backend.remote_write("d/f", b"one");
    eventually("created", || path.exists());
    assert_eq!((fs::read(&path).unwrap(), list()), (b"one".to_vec(), 1));
    let open = mounted.open("d/f");
    for content in ["two", "longer", "s", ""] {
        mounted.backend.remote_write("d/f", content.as_bytes());
        mounted.await_content("d/f", content);
        eventually("size", || {
            fs::metadata(&path).unwrap().len() == content.len() as u64
        });
        eventually("writable descriptor", || {
            let mut buffer = [0; 10];
            let read = open.read_at(&mut buffer, 0).unwrap();
            &buffer[..read] == content.as_bytes()
        });
    }
    mounted.backend.remote(touch("d/f", 77));
    eventually("time", || fs::metadata(&path).unwrap().mtime() == 77);
    mounted.backend.remote(rename("d/f", "g"));
    eventually("name gone", || !path.exists());
    eventually("name there", || mounted.path("g").exists());
    assert_eq!(list(), 0);
    mounted.backend.remote_write("tmp", b"replacement");
    mounted.backend.remote(rename("tmp", "g"));
    mounted.await_content("g", "replacement");
    mounted.backend.remote(delete("g"));
    eventually("deleted", || !mounted.path("g").exists());
}

#[test]
fn replaced_tree_is_visible_at_once() {
    let mounted = Mounted::new();
    mounted.sh("mkdir d; echo a > d/f; echo b > g; cat d/f g; ! cat none");
    let ops = [create("g"), create("none"), put("g", "new")];
    let new = built(stamp(9, 9), &ops);
    mounted.backend.replace(|tree| *tree = new);
    eventually("directory gone", || !mounted.path("d").exists());
    eventually("new content", || {
        fs::read(mounted.path("g")).is_ok_and(|text| text == b"new")
    });
    eventually("new name", || mounted.path("none").exists());
}

#[test]
fn modes_show_loss_of_quorum() {
    let mounted = Mounted::new();
    mounted.sh("mkdir d; echo x > d/f");
    let modes =
        || ["d", "d/f"].map(|path| fs::metadata(mounted.path(path)).unwrap().mode() & 0o777);
    assert_eq!(modes(), [0o755, 0o640]);
    mounted.backend.refuse(Some(ProposeError::NoQuorum));
    eventually("read-only", || modes() == [0o555, 0o440]);
    mounted.backend.refuse(None);
    eventually("writable", || modes() == [0o755, 0o640]);
}

#[test]
fn writable_mapping_shows_file_and_its_changes() {
    let mounted = Mounted::new();
    mounted.sh("printf old > f");
    let script = "import mmap,sys
f=open('f','r+b'); m=mmap.mmap(f.fileno(),0,prot=mmap.PROT_READ,flags=mmap.MAP_SHARED)
print(m[:3].decode(),flush=True)
while m[:3]!=b'new': pass
print('seen',flush=True)";
    let mut child = std::process::Command::new("python3")
        .args(["-c", script])
        .current_dir(mounted.root())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()));
    assert_eq!(lines.next().unwrap().unwrap(), "old");
    mounted.backend.remote_write("f", b"new");
    assert_eq!(lines.next().unwrap().unwrap(), "seen");
    assert!(child.wait().unwrap().success());
    // The same for a reader that opens the file afterwards.
    let script = script.replace("r+b", "rb");
    let shown = mounted.sh(&format!("python3 -c \"{script}\" < /dev/null"));
    assert_eq!(shown, "new\nseen\n");
}

#[test]
fn appends_follow_change_of_other_node() {
    let mounted = Mounted::new();
    mounted.sh("echo one > log");
    let mut log = mounted.open_with("log", File::options().append(true));
    mounted
        .backend
        .remote(write_at("log", 4, "remote\n", false));
    log.write_all(b"two\n").unwrap();
    nix::unistd::close(log).unwrap();
    let expected = b"one\nremote\ntwo\n";
    assert_eq!(mounted.backend.content("log").unwrap(), &expected[..]);
    mounted.await_content("log", expected);
}

/// Counts the rounds of a stress test. `tests/arm64.sh` sets a time limit, since it would take half an hour there.
fn repeatedly(rounds: usize) -> impl Iterator<Item = usize> {
    let limit = std::env::var("PMXCFS_STRESS_SECONDS").ok();
    let end = limit.map(|secs| clock::monotonic() + Duration::from_secs(secs.parse().unwrap()));
    (0..rounds).take_while(move |_| end.is_none_or(|end| clock::monotonic() < end))
}

/// Describes how a text that was read differs from the whole version.
fn difference(text: &[u8], whole: &[u8]) -> String {
    let same = text.iter().zip(whole).take_while(|(a, b)| a == b).count();
    let zeros = text.iter().filter(|byte| **byte == 0).count();
    let (read, len) = (text.len(), whole.len());
    format!("{read} bytes of {len}; the first {same} are right, and {zeros} are zero")
}

/// Runs `change` on a thread until the backend blocks it, and then `meanwhile`.
fn while_blocked(mounted: &Mounted, change: impl FnOnce() + Send, meanwhile: impl FnOnce()) {
    thread::scope(|scope| {
        mounted.backend.block();
        let blocked = scope.spawn(change);
        mounted.backend.wait_blocked(1);
        meanwhile();
        mounted.backend.unblock();
        blocked.join().unwrap();
    });
}

#[test]
fn invalidation_beside_blocked_change_cannot_deadlock() {
    let mounted = Mounted::standalone();
    mounted
        .sh("mkdir d e; echo x > d/f; echo x > d/r; echo x > e/f; cat d/* e/*; ! ls d/none e/none");
    let (backend, path) = (&mounted.backend, |name: &str| mounted.path(name));
    let create = || drop(File::create(path("d/new")).unwrap());
    let rename = || fs::rename(path("d/r"), path("d/s")).unwrap();
    let unlink = || fs::remove_file(path("d/s")).unwrap();
    let changes: [(&str, &(dyn Fn() + Sync)); 3] = [
        ("create", &create),
        ("rename", &rename),
        ("unlink", &unlink),
    ];
    let open = mounted.open("d/f");
    for (what, change) in changes {
        while_blocked(&mounted, change, || {
            // In the blocked directory, invalidating names waits for the change, invalidating
            // content does not.
            backend.remote_write(&format!("d/{what}"), b"remote");
            backend.remote_write("d/f", what.as_bytes());
            eventually("content in the blocked directory", || {
                let mut buffer = [0; 10];
                let read = open.read_at(&mut buffer, 0).unwrap();
                &buffer[..read] == what.as_bytes()
            });
            // Other directories are not affected.
            backend.remote_write(&format!("e/{what}"), b"remote");
            backend.remote_write("e/f", what.as_bytes());
            eventually("name elsewhere", || path(&format!("e/{what}")).exists());
            mounted.await_content("e/f", what);
        });
        eventually("name afterwards", || path(&format!("d/{what}")).exists());
    }
}

#[test]
fn blocked_writers_do_not_delay_readers() {
    let mounted = Mounted::with_threads(4);
    mounted.sh("mkdir w; echo x > f; cat f .version");
    mounted.backend.block();
    thread::scope(|scope| {
        for writer in 0..40 {
            let path = mounted.path(format!("w/{writer}"));
            let other = mounted.path("f");
            scope.spawn(move || {
                if writer % 2 == 0 {
                    // The kernel lets only one of these through at a time. It holds the lock of
                    // their directory, for which lookups of names not in the cache must wait.
                    fs::write(path, "x").unwrap();
                } else {
                    fs::write(other, format!("{writer}")).unwrap();
                }
            });
        }
        mounted.backend.wait_blocked(2);
        // This ends only if no reader waits for them.
        for _ in 0..200 {
            assert!(mounted.read("f").len() <= 2);
            mounted.read(".version");
            fs::metadata(mounted.path("f")).unwrap();
        }
        mounted.backend.unblock();
    });
}

#[test]
fn waiting_releases_do_not_delay_readers() {
    const RELEASES: usize = 20;
    let mounted = Mounted::new();
    let large = vec![b'x'; 1 << 20];
    mounted.backend.remote_write("large", &large);
    for number in 0..RELEASES {
        mounted.backend.remote_write(&number.to_string(), b"old");
    }
    mounted.backend.block();
    // What is written through a mapping after the close is published by the release, for which nobody waits.
    let script = "import ctypes, mmap, os
libc = ctypes.CDLL(None); libc.mmap.restype = ctypes.c_void_p
maps = []
for name in filter(str.isdigit, os.listdir()):
    file = os.open(name, os.O_RDWR)
    maps.append(libc.mmap(None, 3, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file, 0))
    os.close(file)
for at in maps: ctypes.memmove(at, b'new', 3)";
    thread::scope(|scope| {
        scope.spawn(|| mounted.sh(&format!("python3 -c \"{script}\"")));
        mounted.backend.wait_blocked(RELEASES);
        assert_eq!(mounted.read("large"), large);
        mounted.backend.unblock();
    });
    eventually("the last release", || {
        let has_it = |number: usize| mounted.backend.content(&number.to_string()).unwrap() == "new";
        (0..RELEASES).all(has_it)
    });
}

#[test]
fn slow_disk_does_not_stop_readers() {
    let mounted = Mounted::new();
    mounted.sh("echo x > f");
    for _ in 0..3 {
        mounted.backend.hold_disk();
        // The thread that stores next is blocked, and another one must take over.
        mounted.read(".version");
        mounted.backend.wait_blocked(1);
        for _ in 0..50 {
            mounted.read(".version");
            File::open(mounted.path("f")).unwrap();
        }
        mounted.backend.release_disk();
        mounted.read(".version");
    }
}

#[test]
fn invalidations_under_load_complete() {
    let mounted = Mounted::new();
    mounted.sh("mkdir d; for i in 0 1 2 3; do echo $i > d/$i; done");
    let stop = AtomicBool::new(false);
    let start = Barrier::new(7);
    thread::scope(|scope| {
        for user in 0..6 {
            let (mounted, stop, start) = (&mounted, &stop, &start);
            scope.spawn(move || {
                start.wait();
                let dir = mounted.path("d");
                for round in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let path = dir.join(format!("{}", (user + round) % 4));
                    // Any error is fine, but no deadlock: files come and go.
                    let _any = match user % 3 {
                        0 => fs::read(&path).map(|_| ()),
                        1 => fs::write(&path, format!("{round}")),
                        _ => fs::rename(&path, dir.join("x")).and(fs::rename(dir.join("x"), &path)),
                    };
                    let _held = File::open(&path).and_then(|file| file.metadata());
                }
            });
        }
        start.wait();
        for round in 0..2000 {
            // Other threads move the files around, so some of these operations fail.
            for op in [
                put(&format!("d/{}", round % 4), format!("remote {round}")),
                create("d/tmp"),
                put("d/tmp", "t"),
                rename("d/tmp", &format!("d/n{}", round % 7)),
            ] {
                let _refused = mounted.backend.try_remote(&op);
            }
        }
        stop.store(true, Ordering::Relaxed);
    });
    for entry in fs::read_dir(mounted.path("d")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.strip_prefix(mounted.root()).unwrap().to_str().unwrap();
        let content = mounted.backend.content(name).unwrap();
        eventually(&format!("size of {name}"), || {
            fs::metadata(&path).is_ok_and(|found| found.len() == content.len() as u64)
        });
        eventually(&format!("content of {name}"), || {
            fs::read(&path).is_ok_and(|found| found == content)
        });
    }
}

#[test]
fn busy_mount_is_unmounted_cleanly() {
    let mut mounted = Mounted::new();
    mounted.sh("mkdir d; echo x > d/f");
    let open = mounted.open("d/f");
    open.write_at(b"unpublished", 0).unwrap();
    let mut user = std::process::Command::new("sleep")
        .arg("1000")
        .current_dir(mounted.path("d"))
        .spawn()
        .unwrap();
    let start = clock::monotonic();
    mounted.session.take().unwrap().unmount();
    assert!(start.elapsed() < TIMEOUT / 10, "{:?}", start.elapsed());
    assert_eq!(mounted.losses.load(Ordering::SeqCst), 0);
    assert_eq!(
        open.read_at(&mut [0], 0).unwrap_err().raw_os_error(),
        Some(libc::ENOTCONN)
    );
    assert_eq!(mounted.backend.content("d/f").unwrap(), "x\n");
    assert_eq!(fs::read_dir(mounted.root()).unwrap().count(), 0);
    user.kill().unwrap();
    user.wait().unwrap();
}

#[test]
fn copy_closed_after_unmount_publishes_nothing() {
    let mounted = Mounted::new();
    mounted.sh("echo old > f");
    let open = File::create(mounted.path("f")).unwrap();
    open.write_at(b"half", 0).unwrap();
    let copy = open.try_clone().unwrap();
    nix::mount::umount2(mounted.root(), nix::mount::MntFlags::MNT_DETACH).unwrap();
    drop(copy);
    assert_eq!(mounted.backend.content("f").unwrap(), "old\n");
    open.write_at(b" and whole", 4).unwrap();
    drop(open);
    assert_eq!(mounted.backend.content("f").unwrap(), "half and whole");
}

#[test]
fn external_unmount_is_detected() {
    for lazily in [false, true] {
        let mounted = Mounted::new();
        let held = lazily.then(|| File::open(mounted.root()).unwrap());
        let mut umount = std::process::Command::new("umount");
        if lazily {
            umount.arg("--lazy");
        }
        assert!(umount.arg(mounted.root()).status().unwrap().success());
        eventually("loss", || mounted.losses.load(Ordering::SeqCst) == 1);
        drop(held);
        eventually("end", || mounted.session.as_ref().unwrap().has_ended());
    }
}

/// A text of several pages, each line of which has its number.
fn numbered(number: usize) -> Vec<u8> {
    let line = format!("{number:06}\n");
    line.repeat(5_000 + number % 7 * 900).into_bytes()
}

/// Checks that a text is a whole [`numbered`] version, and not one before `least`. The error describes the text.
fn check_version(text: &[u8], least: usize) -> Result<(), String> {
    let first = text.split(|byte| *byte == b'\n').next().unwrap();
    let Ok(number) = String::from_utf8_lossy(first).parse() else {
        let start = text[..text.len().min(16)].escape_ascii();
        return Err(format!("{} bytes that begin with '{start}'", text.len()));
    };
    let whole = numbered(number);
    if text != whole {
        let end = text[text.len().saturating_sub(16)..].escape_ascii();
        let difference = difference(text, &whole);
        return Err(format!("version {number}: {difference}; ends with '{end}'"));
    }
    if number < least {
        return Err(format!("version {number} after {least}"));
    }
    Ok(())
}

/// Opens a file and reads it with one call, which asks for more than any [`numbered`] version has.
fn read_once(path: &Path) -> Vec<u8> {
    let mut text = vec![0; 1 << 17];
    let len = File::open(path).unwrap().read(&mut text).unwrap();
    text.truncate(len);
    text
}

#[test]
fn bad_reads_are_described() {
    let (old, new) = (numbered(7), numbered(14));
    let mixed = [&old[..4096], &new[4096..]].concat();
    for (text, least, expected) in [
        (&old[..], 8, "version 7 after 8"),
        (&old[..700], 0, "version 7: 700 bytes of 35000"),
        (&mixed, 0, "the first 4099 are right"),
        (&[0; 9], 0, r"9 bytes that begin with '\x00"),
    ] {
        let found = check_version(text, least).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
    for number in [0, 999_999, 1_000_000, 123_456_789] {
        assert_eq!(check_version(&numbered(number), number), Ok(()));
    }
}

/// Each read of a file that another node changes constantly returns a single version.
#[test]
fn read_during_remote_changes_is_consistent() {
    const READS: usize = 20_000;
    let mounted = Mounted::new();
    mounted.backend.remote_write("f", &numbered(0));
    let path = mounted.path("f");
    let (end, done) = (AtomicBool::new(false), AtomicUsize::new(0));
    let bad = thread::scope(|scope| {
        scope.spawn(|| {
            for number in (1..).take_while(|_| !end.load(Ordering::Relaxed)) {
                mounted.backend.remote_write("f", &numbered(number));
                done.store(number, Ordering::SeqCst);
                thread::yield_now();
            }
        });
        let reads = repeatedly(READS).filter_map(|read| {
            let least = done.load(Ordering::SeqCst);
            let error = check_version(&read_once(&path), least).err()?;
            Some(format!("read {read}: {error}"))
        });
        let reader = scope.spawn(|| Vec::from_iter(reads)).join();
        end.store(true, Ordering::Relaxed);
        reader.unwrap()
    });
    if let Some(last) = bad.last() {
        let (count, first) = (bad.len(), bad[..bad.len().min(10)].join("\n"));
        panic!("{count} of {READS} reads were bad. The first:\n{first}\nThe last:\n{last}");
    }
}
