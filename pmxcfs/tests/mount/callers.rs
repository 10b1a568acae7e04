//! Non-root callers, file watches, and other requests of the kernel on a real mount.

use std::{
    fs::{self, File},
    os::fd::AsFd,
    os::unix::fs::MetadataExt,
    process::Command,
};

use crate::common::{GID, Mounted, eventually, ops::delete, run};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, poll},
    sys::{
        inotify::{AddWatchFlags, InitFlags, Inotify},
        statvfs,
    },
};
use pmxcfs_core::memdb::{MAX_ENTRIES, MAX_TOTAL_BYTES};

/// Debian's Python: others may be in directories that only root can access.
const PYTHON: &str = "/usr/bin/python3";

/// The calling user.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Caller {
    /// A user whose primary group is that of the mount.
    Group,
    /// A user with that group as a supplementary group.
    ExtraGroup,
    /// Any other user.
    Other,
}

/// Runs Python as that user in the root of the mount and returns its output.
fn python(mounted: &Mounted, caller: Caller, script: &str) -> String {
    let (gid, groups) = match caller {
        Caller::Group => (GID, "--clear-groups".to_owned()),
        Caller::ExtraGroup => (4321, format!("--groups=4322,{GID}")),
        Caller::Other => (4321, "--clear-groups".to_owned()),
    };
    run(Command::new("setpriv")
        .args(["--reuid=4321", &format!("--regid={gid}"), &groups])
        .args([PYTHON, "-c", script])
        .current_dir(mounted.root()))
}

/// Runs Python expressions as that user, and compares the errno of each; `ok` for success.
fn expect(mounted: &Mounted, caller: Caller, calls: &[(&str, &str)]) {
    let list: String = calls
        .iter()
        .map(|(call, _)| format!("  ({call:?}, lambda: {call}),\n"))
        .collect();
    let script = format!(
        "import errno, os, socket
calls = [
{list}]
for text, call in calls:
    try:
        call()
        print(text, 'ok', sep='\\t')
    except OSError as error:
        print(text, errno.errorcode[error.errno], sep='\\t')
"
    );
    let printed = python(mounted, caller, &script);
    let lines = printed.lines().map(|line| line.split_once('\t').unwrap());
    assert_eq!(lines.collect::<Vec<_>>(), calls, "{caller:?}");
}

/// A tree with all kinds of paths that differ in mode.
fn populated() -> Mounted {
    let mounted = Mounted::new();
    mounted.status.set("text");
    mounted.sh(
        "mkdir -p d priv/lock nodes/n1/priv nodes/n1/qemu-server sub/priv
         echo x | tee f d/f priv/f nodes/n1/priv/f nodes/n1/qemu-server/100.conf sub/priv/f vps.mount > /dev/null",
    );
    mounted
}

#[test]
fn modes_and_owners_depend_on_path() {
    let mounted = populated();
    let kind_and_mode = |path: &str| {
        let meta = fs::symlink_metadata(mounted.path(path)).unwrap();
        assert_eq!((meta.uid(), meta.gid()), (0, GID), "{path}");
        meta.mode() & 0o7777
    };
    for (path, quorate, not_quorate) in [
        ("", 0o755, 0o755),
        ("d", 0o755, 0o555),
        ("f", 0o640, 0o440),
        ("vps.mount", 0o740, 0o540),
        ("priv", 0o700, 0o500),
        ("priv/lock", 0o700, 0o500),
        ("priv/f", 0o600, 0o400),
        ("nodes/n1/priv", 0o700, 0o500),
        ("nodes/n1/priv/f", 0o600, 0o400),
        ("sub/priv", 0o755, 0o555),
        ("sub/priv/f", 0o640, 0o440),
        ("local", 0o755, 0o555),
        (".version", 0o440, 0o440),
        (".debug", 0o640, 0o640),
    ] {
        assert_eq!(kind_and_mode(path), quorate, "{path}");
        let refused = pmxcfs_core::dcdb::ProposeError::NoQuorum;
        mounted.backend.refuse(Some(refused));
        eventually(path, || kind_and_mode(path) == not_quorate);
        mounted.backend.refuse(None);
        eventually(path, || kind_and_mode(path) == quorate);
    }
}

#[test]
fn group_can_read_non_private_files() {
    let mounted = populated();
    for caller in [Caller::Group, Caller::ExtraGroup, Caller::Other] {
        let read = if caller == Caller::Other {
            "EACCES"
        } else {
            "ok"
        };
        expect(
            &mounted,
            caller,
            &[
                ("os.listdir('.')", "ok"),
                ("os.listdir('d')", "ok"),
                ("os.listdir('sub/priv')", "ok"),
                ("os.stat('f')", "ok"),
                ("os.readlink('local')", "ok"),
                ("os.listdir('local/qemu-server')", "ok"),
                ("os.statvfs('.')", "ok"),
                ("open('f').read()", read),
                ("open('d/f').read()", read),
                ("open('sub/priv/f').read()", read),
                ("open('local/qemu-server/100.conf').read()", read),
                ("open('.members').read()", read),
                ("open('.debug').read()", read),
                ("os.stat('priv')", "ok"),
                ("os.listdir('priv')", "EACCES"),
                ("os.stat('priv/f')", "EACCES"),
                ("open('priv/f').read()", "EACCES"),
                ("os.stat('priv/none')", "EACCES"),
                ("open('nodes/n1/priv/f').read()", "EACCES"),
                ("os.stat('none')", "ENOENT"),
            ],
        );
    }
}

#[test]
fn changes_require_root() {
    let mounted = populated();
    mounted.backend.take_log();
    for caller in [Caller::Group, Caller::ExtraGroup, Caller::Other] {
        expect(
            &mounted,
            caller,
            &[
                ("open('f', 'r+')", "EACCES"),
                ("open('f', 'w')", "EACCES"),
                ("open('f', 'a')", "EACCES"),
                ("open('new', 'w')", "EACCES"),
                ("open('d/new', 'x')", "EACCES"),
                ("open('f', 'x')", "EEXIST"),
                ("open('.debug', 'w')", "EACCES"),
                ("os.truncate('f', 0)", "EACCES"),
                ("os.mkdir('new')", "EACCES"),
                ("os.mkdir('d')", "EEXIST"),
                ("os.mkdir('priv/lock/x')", "EACCES"),
                ("os.unlink('f')", "EACCES"),
                ("os.rmdir('d')", "EACCES"),
                ("os.rename('f', 'g')", "EACCES"),
                ("os.rename('f', 'd/f')", "EACCES"),
                ("os.symlink('f', 'new')", "EACCES"),
                ("os.mknod('new')", "EACCES"),
                ("os.mkfifo('new')", "EACCES"),
                ("os.link('f', 'new')", "EPERM"),
                ("os.utime('f')", "EACCES"),
                ("os.utime('f', (1, 1))", "EPERM"),
                ("os.chmod('f', 0o640)", "EPERM"),
                ("os.chmod('f', 0o666)", "EPERM"),
                ("os.chown('f', 4321, -1)", "EPERM"),
                ("os.chown('f', -1, 4321)", "EPERM"),
                ("os.setxattr('f', 'user.a', b'')", "EACCES"),
            ],
        );
    }
    assert_eq!(mounted.backend.take_log(), []);
    assert_eq!(mounted.read("f"), b"x\n");
}

#[test]
fn descriptor_of_root_works_for_others() {
    let mounted = populated();
    let file = mounted.open_with("f", File::options().append(true));
    run(Command::new("setpriv")
        .args(["--reuid=4321", "--regid=4321", "--clear-groups"])
        .args(["echo", "y"])
        .stdout(file));
    mounted.await_content("f", "x\ny\n");
}

#[test]
fn statfs_shows_limits_and_free_space() {
    let mounted = Mounted::new();
    let of = |mounted: &Mounted| statvfs::statvfs(mounted.root()).unwrap();
    let empty = of(&mounted);
    let blocks = MAX_TOTAL_BYTES / 4096;
    assert_eq!((empty.block_size(), empty.fragment_size()), (4096, 4096));
    assert_eq!((empty.blocks(), empty.files()), (32768, 262_144));
    assert_eq!((blocks, MAX_ENTRIES), (32768, 262_144));
    assert_eq!(empty.name_max(), 256);
    assert_eq!(empty.blocks_free(), empty.blocks_available());
    fs::create_dir(mounted.path("d")).unwrap();
    fs::write(mounted.path("d/f"), vec![1; 10 * 4096]).unwrap();
    let filled = of(&mounted);
    assert_eq!(empty.files_free() - filled.files_free(), 2);
    assert_eq!(empty.blocks_free() - filled.blocks_free(), 10);
    assert_eq!(of(&mounted).blocks(), 32768);
}

#[test]
fn extended_attributes_are_unsupported() {
    let mounted = populated();
    let script = "import errno, os
for path in ['f', 'd', '.', '.version', 'priv/f']:
    for call in [
        lambda: os.setxattr(path, 'user.a', b'b'),
        lambda: os.setxattr(path, 'trusted.a', b'b'),
        lambda: os.getxattr(path, 'user.a'),
        lambda: os.getxattr(path, 'security.selinux'),
        lambda: os.listxattr(path),
        lambda: os.removexattr(path, 'user.a'),
    ]:
        try:
            call()
            print('ok')
        except OSError as error:
            print(error.errno == errno.EOPNOTSUPP or error)
";
    let mut python = Command::new(PYTHON);
    let text = run(python.args(["-c", script]).current_dir(mounted.root()));
    assert_eq!(text, "True\n".repeat(5 * 6));
}

/// Waits for the expected events, with equal consecutive ones merged.
fn events(inotify: &Inotify, expected: &[(AddWatchFlags, &str)]) {
    let mut found: Vec<(AddWatchFlags, String)> = Vec::new();
    while found.len() < expected.len() {
        let mut fds = [PollFd::new(inotify.as_fd(), PollFlags::POLLIN)];
        let timeout = u16::try_from(crate::common::TIMEOUT.as_millis()).unwrap();
        let ready = poll(&mut fds, timeout).unwrap();
        assert!(ready > 0, "{found:?}, not {expected:?}");
        found.extend(read_events(inotify));
        found.dedup();
    }
    let found: Vec<_> = found
        .iter()
        .map(|(mask, name)| (*mask, name.as_str()))
        .collect();
    assert_eq!(found, expected);
}

fn read_events(inotify: &Inotify) -> Vec<(AddWatchFlags, String)> {
    let events = match inotify.read_events() {
        Err(Errno::EAGAIN) => Vec::new(),
        events => events.unwrap(),
    };
    let plain = |mask: AddWatchFlags| mask & !AddWatchFlags::IN_ISDIR;
    events
        .into_iter()
        .map(|event| {
            let name = event.name.map(|name| name.into_string().unwrap());
            (plain(event.mask), name.unwrap_or_default())
        })
        .collect()
}

const ATTRIB: AddWatchFlags = AddWatchFlags::IN_ATTRIB;
const CLOSE_WRITE: AddWatchFlags = AddWatchFlags::IN_CLOSE_WRITE;
const CREATE: AddWatchFlags = AddWatchFlags::IN_CREATE;
const DELETE: AddWatchFlags = AddWatchFlags::IN_DELETE;
const MODIFY: AddWatchFlags = AddWatchFlags::IN_MODIFY;
const MOVED_FROM: AddWatchFlags = AddWatchFlags::IN_MOVED_FROM;
const MOVED_TO: AddWatchFlags = AddWatchFlags::IN_MOVED_TO;

fn watch(mounted: &Mounted, path: &str) -> Inotify {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).unwrap();
    let names = CREATE | DELETE | MOVED_FROM | MOVED_TO | AddWatchFlags::IN_DELETE_SELF;
    let watched = names | MODIFY | CLOSE_WRITE | ATTRIB;
    inotify.add_watch(&mounted.path(path), watched).unwrap();
    inotify
}

#[test]
fn inotify_reports_local_changes() {
    let mounted = Mounted::new();
    mounted.sh("mkdir d");
    let dir = watch(&mounted, "d");
    mounted.sh("echo x > d/f");
    events(&dir, &[(CREATE, "f"), (MODIFY, "f"), (CLOSE_WRITE, "f")]);
    let file = watch(&mounted, "d/f");
    mounted.sh("echo y > d/f");
    events(&dir, &[(MODIFY, "f"), (CLOSE_WRITE, "f")]);
    mounted.sh("touch -d @5 d/f");
    events(&dir, &[(ATTRIB, "f"), (CLOSE_WRITE, "f")]);
    events(
        &file,
        &[
            (MODIFY, ""),
            (CLOSE_WRITE, ""),
            (ATTRIB, ""),
            (CLOSE_WRITE, ""),
        ],
    );
    // The way in which programs replace files.
    mounted.sh("echo z > d/f.tmp; mv d/f.tmp d/f");
    events(
        &dir,
        &[
            (CREATE, "f.tmp"),
            (MODIFY, "f.tmp"),
            (CLOSE_WRITE, "f.tmp"),
            (MOVED_FROM, "f.tmp"),
            (MOVED_TO, "f"),
        ],
    );
    mounted.sh("rm d/f; mkdir d/e; rmdir d/e");
    events(&dir, &[(DELETE, "f"), (CREATE, "e"), (DELETE, "e")]);
}

#[test]
fn inotify_misses_remote_changes() {
    let mounted = Mounted::new();
    mounted.sh("mkdir d; echo x > d/f; cat d/f; ls d");
    let (dir, file) = (watch(&mounted, "d"), watch(&mounted, "d/f"));
    mounted.backend.remote_write("d/f", b"other");
    mounted.await_content("d/f", "other");
    mounted.backend.remote_write("d/new", b"new");
    eventually("the new file", || mounted.path("d/new").exists());
    mounted.backend.remote(delete("d/f"));
    eventually("its end", || !mounted.path("d/f").exists());
    // If there had been earlier events, they would arrive before that of this node's change.
    mounted.sh("mkdir d/mark");
    events(&dir, &[(CREATE, "mark")]);
    assert_eq!(read_events(&file), []);
}
