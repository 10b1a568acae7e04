//! What holds a file or directory without looking it up is not disturbed by changes of other nodes.

use std::{
    env,
    fs::{self, File, TryLockError},
    io::{BufRead, BufReader, Read},
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use nix::{
    sched::{CloneFlags, unshare},
    sys::inotify::{AddWatchFlags, InitFlags, Inotify},
};

use crate::common::{
    Mounted,
    ops::{built, create, mkdir, put, rename, stamp},
};

/// A process in its own mount namespace, like a service or a container.
struct Service(Child);

impl Service {
    fn start(mounted: &Mounted, script: &str) -> Self {
        let mut child = Command::new("unshare")
            .args(["--mount", "sh", "-ec"])
            .arg(format!("{script}; echo ready; read -r _ || :"))
            .current_dir(mounted.root())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "ready");
        Self(child)
    }

    /// A path as the service sees it.
    fn path(&self, path: &Path) -> PathBuf {
        format!("/proc/{}/root{}", self.0.id(), path.display()).into()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.0.wait().unwrap();
    }
}

/// Another node overwrites `f`, and replaces it; `check` gets the content after each change. If
/// `is_read`, a reader has the file open during the changes.
fn change_elsewhere(mounted: &Mounted, is_read: bool, mut check: impl FnMut(&str)) {
    let texts = ["one", "two", "much longer", "s", "replaced", "again", "x"];
    for (round, text) in texts.into_iter().enumerate() {
        for _ in 0..6 {
            mounted.read("f");
        }
        let _reader = is_read.then(|| File::open(mounted.path("f")).unwrap());
        if matches!(round, 4 | 5) {
            mounted.backend.remote_write("tmp", text.as_bytes());
            mounted.backend.remote(rename("tmp", "f"));
        } else {
            mounted.backend.remote_write("f", text.as_bytes());
        }
        check(text);
    }
}

fn with_file() -> Mounted {
    let mounted = Mounted::new();
    mounted.backend.remote_write("f", b"old");
    mounted
}

#[track_caller]
fn expect(path: &Path, text: &str) {
    assert_eq!(fs::read_to_string(path).unwrap(), text);
    assert_eq!(fs::metadata(path).unwrap().len(), text.len() as u64);
}

#[test]
fn bind_mount_shows_every_change() {
    skip::own_process!();
    for is_read in [false, true] {
        let (mounted, target) = (with_file(), tempfile::NamedTempFile::new().unwrap());
        let bind = format!("mount --bind f {}", target.path().display());
        let service = Service::start(&mounted, &bind);
        let path = service.path(target.path());
        change_elsewhere(&mounted, is_read, |text| {
            // Another process: one that has just opened the file may be asking for its own version.
            let size = mounted.sh(&format!("stat -c %s {}", path.display()));
            assert_eq!(size.trim(), text.len().to_string());
            expect(&path, text);
        });
        fs::write(mounted.path("f"), "from here").unwrap();
        expect(&path, "from here");
    }
}

#[test]
fn path_descriptor_shows_every_change() {
    skip::own_process!();
    let mounted = with_file();
    let mut options = File::options();
    let held = mounted.open_with("f", options.read(true).custom_flags(libc::O_PATH));
    let path = PathBuf::from(format!("/proc/self/fd/{}", held.as_raw_fd()));
    change_elsewhere(&mounted, false, |text| expect(&path, text));
    // The name gets another inode, since a reader stays.
    let _reader = File::open(&path).unwrap();
    mounted.backend.remote_write("f", b"beside a reader");
    expect(&mounted.path("f"), "beside a reader");
    expect(&path, "beside a reader");
    fs::write(mounted.path("f"), "from here").unwrap();
    expect(&path, "from here");
    fs::write(&path, "back").unwrap();
    expect(&mounted.path("f"), "back");
}

#[test]
fn masks_stay() {
    skip::own_process!();
    for is_read in [false, true] {
        let mounted = with_file();
        mounted.sh("mkdir priv; echo secret > priv/key");
        let script = "mount -t tmpfs none priv; mount --bind /dev/null f";
        let service = Service::start(&mounted, script);
        let check = |_: &str| {
            mounted.read("f");
            assert!(!service.path(&mounted.path("priv/key")).exists());
            expect(&service.path(&mounted.path("f")), "");
        };
        change_elsewhere(&mounted, is_read, check);
        // In the tree of another node, the same paths have other inodes.
        let ops = [
            create("f"),
            put("f", "new"),
            create("other"),
            mkdir("priv"),
            create("priv/key"),
        ];
        let other = built(
            stamp(9, 9),
            &[&[create("first"), mkdir("second")], &ops[..]].concat(),
        );
        mounted.backend.replace(|tree| *tree = other);
        expect(&mounted.path("f"), "new");
        expect(&mounted.path("priv/key"), "");
        check("");
    }
}

#[test]
fn working_directory_keeps_its_path() {
    skip::own_process!();
    let mounted = with_file();
    mounted.sh("mkdir -p a/b");
    let (dir, is_done) = (mounted.path("a/b"), AtomicBool::new(false));
    thread::scope(|scope| {
        let working = scope.spawn(|| {
            unshare(CloneFlags::CLONE_FS).unwrap();
            env::set_current_dir(&dir).unwrap();
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(env::current_dir().unwrap(), dir);
                thread::yield_now();
            }
        });
        for _ in 0..20 {
            change_elsewhere(&mounted, false, |_| assert!(dir.exists()));
        }
        is_done.store(true, Ordering::Relaxed);
        working.join().unwrap();
    });
}

#[test]
fn lock_of_writer_excludes_across_changes() {
    skip::own_process!();
    let mounted = with_file();
    let holder = mounted.open_with("f", File::options().read(true).write(true));
    holder.lock().unwrap();
    for text in ["one", "much longer", "s"] {
        mounted.backend.remote_write("f", text.as_bytes());
        expect_locked(&mounted, text);
    }
}

#[test]
fn lock_of_reader_excludes_across_changes() {
    skip::own_process!();
    let mounted = with_file();
    let holder = File::open(mounted.path("f")).unwrap();
    holder.lock().unwrap();
    change_elsewhere(&mounted, false, |text| expect_locked(&mounted, text));
}

#[track_caller]
fn expect_locked(mounted: &Mounted, text: &str) {
    let other = File::open(mounted.path("f")).unwrap();
    assert!(
        matches!(other.try_lock(), Err(TryLockError::WouldBlock)),
        "{text}"
    );
    expect(&mounted.path("f"), text);
}

/// Texts of several pages; the first is as long as another, and between the other two.
fn versions() -> [String; 4] {
    [("a", 20_000), ("b", 20_000), ("c", 5_000), ("d", 50_000)].map(|(it, len)| it.repeat(len))
}

#[test]
fn slow_reader_of_bind_mount_keeps_its_version() {
    skip::own_process!();
    let [old, others @ ..] = versions();
    for new in others {
        let (mounted, target) = (with_file(), tempfile::NamedTempFile::new().unwrap());
        mounted.backend.remote_write("f", old.as_bytes());
        let bind = format!("mount --bind f {}", target.path().display());
        let service = Service::start(&mounted, &bind);
        let path = service.path(target.path());
        let (reader, mut read) = (File::open(&path).unwrap(), String::new());
        (&reader).take(10).read_to_string(&mut read).unwrap();
        mounted.backend.remote_write("f", new.as_bytes());
        loop {
            assert!(
                fs::read_to_string(&path).unwrap() == new && mounted.read("f") == new.as_bytes()
            );
            if (&reader).take(3000).read_to_string(&mut read).unwrap() == 0 {
                break;
            }
        }
        assert!(read == old, "{} bytes beside {}", read.len(), new.len());
        // What the reader has left in the kernel's pages must not reach a writer.
        let mut writer = mounted.open_with("f", File::options().read(true).write(true));
        reader.read_at(&mut [0; 100], 0).unwrap();
        read.clear();
        writer.read_to_string(&mut read).unwrap();
        assert!(read == new);
    }
}

#[test]
fn reader_with_lock_keeps_its_version() {
    skip::own_process!();
    let [old, others @ ..] = versions();
    for (new, first) in others
        .iter()
        .flat_map(|it| [0, 10, 20_000].map(|n| (it, n)))
    {
        let mounted = with_file();
        mounted.backend.remote_write("f", old.as_bytes());
        let (holder, mut read) = (File::open(mounted.path("f")).unwrap(), String::new());
        holder.lock().unwrap();
        (&holder).take(first).read_to_string(&mut read).unwrap();
        mounted.backend.remote_write("f", new.as_bytes());
        assert!(mounted.read("f") == new.as_bytes());
        (&holder).read_to_string(&mut read).unwrap();
        assert!(
            read == old,
            "{first} of {} beside {}",
            read.len(),
            new.len()
        );
    }
}

#[test]
fn watch_reports_local_writes_after_changes() {
    skip::own_process!();
    for is_read in [false, true] {
        let mounted = with_file();
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).unwrap();
        let path = mounted.path("f");
        inotify.add_watch(&path, AddWatchFlags::IN_MODIFY).unwrap();
        change_elsewhere(&mounted, is_read, |_| {
            fs::write(&path, "from here").unwrap();
            assert_eq!(
                inotify.read_events().unwrap()[0].mask,
                AddWatchFlags::IN_MODIFY
            );
        });
    }
}
