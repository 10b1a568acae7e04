//! The file system on a real mount: errno of each operation, and typical use by programs.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek, SeekFrom, Write},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, symlink},
    process::{Child, Command},
    time::UNIX_EPOCH,
};

use nix::{fcntl::OFlag, sys::stat::Mode};
use pmxcfs_core::dcdb::ProposeError;

use crate::common::{
    GID, Mounted,
    ops::{bytes, mkdir, rename},
};

fn errno<T>(result: io::Result<T>) -> i32 {
    match result {
        Ok(_) => 0,
        Err(error) => error.raw_os_error().unwrap(),
    }
}

#[test]
fn cluster_id_cannot_be_changed() {
    let mounted = Mounted::new();
    let (id, other) = (&mounted.path("cluster-id"), &mounted.path("other"));
    let open = |flags| {
        let (flags, mode) = (OFlag::from_bits_retain(flags), Mode::S_IRWXU);
        nix::fcntl::open(id, flags, mode).map_err(io::Error::from)
    };
    fs::write(other, "other").unwrap();
    assert_eq!(errno(open(libc::O_CREAT)), libc::EACCES);
    assert_eq!(errno(fs::create_dir(id)), libc::EACCES);
    assert_eq!(errno(fs::rename(other, id)), libc::EACCES);
    assert_eq!(errno(fs::hard_link(other, id)), libc::EACCES);
    // An older daemon can have made a directory.
    mounted.backend.remote(mkdir("cluster-id"));
    fs::remove_dir(id).unwrap();

    mounted.backend.remote_write("cluster-id", b"id\n");
    mounted.await_content("cluster-id", "id\n");
    assert_eq!(id.metadata().unwrap().mode() & 0o7777, 0o440);
    assert_eq!(errno(open(libc::O_CREAT)), 0);
    assert_eq!(errno(open(libc::O_CREAT | libc::O_EXCL)), libc::EEXIST);
    assert_eq!(errno(fs::create_dir(id)), libc::EEXIST);
    for flags in [libc::O_WRONLY, libc::O_RDWR, libc::O_TRUNC, libc::O_APPEND] {
        assert_eq!(errno(open(flags)), libc::EACCES, "{flags}");
    }
    let touched = File::open(id).unwrap().set_modified(UNIX_EPOCH);
    assert_eq!(errno(touched), libc::EACCES);
    assert_eq!(nix::unistd::truncate(id, 0), Err(nix::Error::EACCES));
    assert_eq!(errno(fs::rename(other, id)), libc::EACCES);
    assert_eq!(errno(fs::rename(id, other)), libc::EACCES);
    assert_eq!(errno(fs::remove_file(id)), libc::EACCES);
    mounted.sh("chmod 640 cluster-id && chown 0:33 cluster-id");
    assert_eq!(id.metadata().unwrap().mode() & 0o7777, 0o440);
    assert_eq!(mounted.read("cluster-id"), b"id\n");
    mounted.sh("mkdir a && echo 1 | tee a/cluster-id cluster-id.tmp && rm -r a cluster-id.tmp");
}

#[test]
fn mount_options_match_upstream() {
    let mounted = Mounted::new();
    let table = fs::read_to_string("/proc/mounts").unwrap();
    let root = mounted.root().to_str().unwrap();
    let line = table
        .lines()
        .find(|line| line.split(' ').nth(1) == Some(root));
    assert_eq!(
        line.unwrap(),
        format!(
            "/dev/fuse {root} fuse rw,nosuid,nodev,relatime,user_id=0,group_id=0,\
             default_permissions,allow_other 0 0"
        )
    );
}

#[test]
fn errno_by_operation_with_and_without_quorum() {
    let mounted = Mounted::new();
    mounted.sh("mkdir d e d/sub; echo x > f; echo y > g; echo z > h");
    let path = |name: &str| mounted.path(name);
    let create_new = |name: &str| File::create_new(path(name));
    let truncating = |name: &str| File::options().write(true).truncate(true).open(path(name));
    for quorate in [true, false] {
        let (source, target) = if quorate { ("e", "e2") } else { ("g", "g2") };
        let writable = |errno| if quorate { errno } else { libc::EACCES };
        let if_made = if quorate { 0 } else { libc::ENOENT };
        mounted
            .backend
            .refuse((!quorate).then_some(ProposeError::NoQuorum));
        let file = mounted.open("f");
        assert_eq!(errno(truncating("g")), writable(0));
        assert_eq!(errno(create_new("f")), libc::EEXIST);
        assert_eq!(errno(file.write_at(b"z", 0)), writable(0));
        assert_eq!(errno(file.write_at(b"", 0)), 0);
        assert_eq!(errno(file.write_at(b"z", 1 << 20)), writable(libc::EFBIG));
        assert_eq!(errno(file.set_len((1 << 20) + 1)), writable(libc::EFBIG));
        assert_eq!(errno(file.set_len(1 << 32)), writable(libc::EFBIG));
        assert_eq!(errno(fs::create_dir(path("d"))), libc::EEXIST);
        assert_eq!(errno(fs::create_dir(path("none/d"))), libc::ENOENT);
        assert_eq!(errno(fs::remove_file(path("none"))), libc::ENOENT);
        assert_eq!(errno(fs::rename(path("none"), path("n2"))), libc::ENOENT);
        assert_eq!(errno(fs::remove_dir(path("d"))), writable(libc::ENOTEMPTY));
        assert_eq!(errno(fs::create_dir(path("made"))), writable(0));
        assert_eq!(errno(fs::hard_link(path("f"), path("l"))), libc::EPERM);
        assert_eq!(
            errno(fs::hard_link(path("h"), path(&format!("h.{quorate}")))),
            writable(0)
        );
        assert_eq!(errno(create_new("new")), writable(0));
        assert_eq!(errno(fs::remove_file(path("new"))), if_made);
        assert_eq!(errno(fs::remove_dir(path("made"))), if_made);
        assert_eq!(errno(fs::rename(path(source), path(target))), writable(0));
        check_what_quorum_does_not_decide(&mounted, quorate);
    }
}

fn check_what_quorum_does_not_decide(mounted: &Mounted, quorate: bool) {
    let path = |name: &str| mounted.path(name);
    assert_eq!(errno(symlink("x", path("s"))), libc::ENOSYS);
    assert_eq!(errno(fs::rename(path("f"), path("d"))), libc::EISDIR);
    assert_eq!(errno(fs::rename(path("d"), path("f"))), libc::ENOTDIR);
    assert_eq!(
        errno(OpenOptions::new().write(true).open(path("d"))),
        libc::EISDIR
    );
    let set = |bits| fs::set_permissions(path("h"), fs::Permissions::from_mode(bits));
    assert_eq!(
        [0o640, 0o644, 0o600, 0o4640].map(|bits| errno(set(bits))),
        [0, 0, libc::EPERM, libc::EPERM]
    );
    let owners = [
        (None, Some(GID)),
        (Some(0), None),
        (Some(1), None),
        (None, Some(1)),
        (None, Some(0)),
    ];
    let owners = owners.map(|(uid, gid)| errno(chown(path("h"), uid, gid)));
    assert_eq!(owners, [0, 0, libc::EPERM, libc::EPERM, libc::EPERM]);
    assert_eq!(
        fs::symlink_metadata(path("local")).unwrap().mode() & 0o200 != 0,
        quorate
    );
    assert_eq!(
        fs::metadata(path("f")).unwrap().mode() & 0o777,
        if quorate { 0o640 } else { 0o440 }
    );
    assert_eq!(fs::metadata(mounted.root()).unwrap().mode() & 0o777, 0o755);
}

#[test]
fn kernel_answered_calls_keep_errno() {
    use nix::{errno::Errno, fcntl};
    let mounted = Mounted::new();
    mounted.sh("echo x > f; mkdir d");
    let file = mounted.open("f");
    let fallocate = fcntl::fallocate(&file, fcntl::FallocateFlags::empty(), 0, 100);
    assert_eq!(fallocate, Err(Errno::EOPNOTSUPP));
    let fifo = nix::unistd::mkfifo(&mounted.path("p"), Mode::S_IRWXU);
    assert_eq!(fifo, Err(Errno::ENOSYS));
    let temporary = OpenOptions::new()
        .write(true)
        .custom_flags(libc::O_TMPFILE)
        .open(mounted.root());
    assert_eq!(errno(temporary), libc::EOPNOTSUPP);
    for (flags, expected) in [
        (fcntl::RenameFlags::RENAME_NOREPLACE, Errno::EINVAL),
        (fcntl::RenameFlags::RENAME_EXCHANGE, Errno::ENOENT),
    ] {
        let (from, to) = (mounted.path("f"), mounted.path("h"));
        let here = fcntl::AT_FDCWD;
        let renamed = fcntl::renameat2(here, &from, here, &to, flags);

        assert_eq!(renamed, Err(expected), "{flags:?}");
    }
    assert_eq!(
        errno(fs::rename(mounted.path("f"), "/dev/shm/x")),
        libc::EXDEV
    );
    let long = |len| mounted.path("n".repeat(len));
    assert_eq!(errno(File::create(long(1025))), libc::ENAMETOOLONG);
    let dir = File::open(mounted.path("d")).unwrap();
    dir.sync_all().unwrap();
}

#[test]
fn virtual_files_behave_like_upstream() {
    let mounted = Mounted::new();
    mounted.status.set("text");
    let path = |name: &str| mounted.path(name);
    for (link, target) in [("local", "nodes/n1"), ("lxc", "nodes/n1/lxc")] {
        assert_eq!(fs::read_link(path(link)).unwrap().to_str(), Some(target));
    }
    assert_eq!(fs::read(path(".members")).unwrap(), b"text");
    assert_eq!(fs::metadata(path(".members")).unwrap().len(), 4);
    mounted.status.set("longer text");
    assert_eq!(fs::read(path(".members")).unwrap(), b"longer text");
    assert_eq!(fs::metadata(path(".members")).unwrap().len(), 11);
    assert_eq!(errno(fs::write(path(".members"), "x")), libc::EIO);
    assert_eq!(errno(fs::remove_file(path(".version"))), libc::EACCES);
    assert_eq!(errno(fs::remove_file(path("local"))), libc::EACCES);
    assert_eq!(errno(fs::create_dir(path(".rrd"))), libc::EEXIST);
    assert_eq!(errno(fs::create_dir(path(".rrd/x"))), libc::ENOTDIR);
    mounted.sh("echo x > f; touch -c -d @5 f");
    assert_eq!(errno(fs::rename(path("f"), path(".rrd"))), libc::EACCES);
    assert_eq!(errno(fs::rename(path(".rrd"), path("f"))), libc::EACCES);
    assert!(!mounted.try_sh("touch .version").status.success());
    mounted.sh("echo 1 > .debug");
    assert_eq!(fs::read(path(".debug")).unwrap(), b"1\n");
    assert!(!mounted.try_sh("echo 0 >> .debug").status.success());
}

#[test]
fn shell_redirection_never_publishes_empty_file() {
    let mounted = Mounted::new();
    mounted.sh("echo old > f");
    mounted.backend.take_log();
    for script in [
        "echo one > f",
        "(echo two; echo three) > f",
        "cat > f <<< four",
        "{ echo five; cat <<< six; } > f",
        "bash -c 'echo seven; exec echo eight' > f",
        "exec 3> f; (sleep 0.05; echo nine >&3) & exec 3>&-; wait",
        "exec 3<> f; echo ten >&3; exec 3>&-",
        "printf 'eleven' | tee f",
        "perl -e 'open F, q(>), q(f); system(q(true)); print F qq(x\\n); close F' || echo p > f",
    ] {
        mounted.sh(script);
        crate::common::eventually(script, || !mounted.backend.content("f").unwrap().is_empty());
        let writes = mounted.writes_of("f");
        assert_eq!(writes.len(), 1, "{script}: {writes:?}");
        assert!(!writes[0].is_empty(), "{script}");
    }
    mounted.sh(": > f");
    crate::common::eventually("an empty file on purpose", || {
        mounted.backend.content("f").unwrap().is_empty()
    });
}

#[test]
fn shell_publishes_no_part_of_a_rewrite() {
    let mounted = Mounted::new();
    for shell in ["bash", "sh"] {
        for script in [
            "{ echo one; echo note >&2; echo two; } > f",
            "{ echo one; echo note > /dev/null; echo two; } > f",
            "exec 3> f; echo one >&3; echo two >&3; exec 3>&-",
            "echo x > g; exec 3> f; echo one >&3; echo two >&3",
        ] {
            mounted.backend.remote_write("f", b"old\n");
            mounted.sh(&format!("{shell} -c '{script}'"));
            assert_eq!(mounted.writes_of("f"), ["one\ntwo\n"], "{shell}: {script}");
        }
    }
}

#[test]
fn same_inode_in_other_mount_is_no_copy() {
    let [one, other] = [Mounted::new(), Mounted::new()];
    let _held = File::create(other.path("f")).unwrap();
    one.sh("echo x > f");
    one.backend.fail_next(ProposeError::Busy);
    let emptied = File::create(one.path("f")).unwrap();
    assert_eq!(nix::unistd::close(emptied), Err(nix::errno::Errno::EBUSY));
}

#[test]
fn writes_are_visible_locally_at_once() {
    let mounted = Mounted::new();
    mounted.sh("echo 0123456789 > f");
    mounted.backend.take_log();
    let mut file = mounted.open("f");
    assert_eq!(mounted.read("f"), b"0123456789\n");
    file.write_all(b"AB").unwrap();
    assert_eq!(mounted.read("f"), b"AB23456789\n");
    file.seek(SeekFrom::End(0)).unwrap();
    file.write_all(b"more").unwrap();
    assert_eq!(fs::metadata(mounted.path("f")).unwrap().len(), 15);
    assert_eq!(mounted.read("f"), b"AB23456789\nmore");
    let mut appender = mounted.open_with("f", File::options().append(true));
    assert_eq!(mounted.backend.take_log(), []);
    appender.write_all(b"!").unwrap();
    assert_eq!(mounted.writes_of("f"), ["AB23456789\nmore!"]);
    assert_eq!(mounted.read("f"), b"AB23456789\nmore!");
    file.set_len(3).unwrap();
    assert_eq!(mounted.read("f"), b"AB2");
    file.rewind().unwrap();
    assert_eq!(io::read_to_string(&file).unwrap(), "AB2");
    assert_eq!(mounted.backend.take_log(), []);
    drop((file, appender));
}

#[test]
fn large_write_is_one_operation() {
    let mounted = Mounted::new();
    let data = vec![7; 1 << 20];
    fs::write(mounted.path("f"), &data).unwrap();
    assert_eq!(mounted.writes_of("f").len(), 1);
    assert_eq!(mounted.read("f"), data);
    let too_large = vec![8; (1 << 20) + 1];
    assert_eq!(errno(fs::write(mounted.path("f"), &too_large)), libc::EFBIG);
    mounted.await_content("f", data);
    assert_eq!(mounted.writes_of("f").len(), 0);
}

#[test]
fn write_errors_surface_at_close_and_fsync() {
    let mounted = Mounted::new();
    mounted.sh("echo old > f");
    let mut file = mounted.open_with("f", File::options().write(true));
    file.write_all(b"new").unwrap();
    mounted.backend.fail_next(ProposeError::Busy);
    assert_eq!(errno(file.sync_all()), libc::EBUSY);
    file.sync_all().unwrap();
    assert_eq!(mounted.backend.content("f").unwrap(), "new\n");
    file.write_all(b"er").unwrap();
    mounted
        .backend
        .fail_next(ProposeError::Forbidden("no".to_owned()));
    let closed = nix::unistd::close(file);
    assert_eq!(closed, Err(nix::errno::Errno::EPERM));
    mounted.await_content("f", "new\n");
}

#[test]
fn removed_files_stay_readable_for_handles() {
    let mounted = Mounted::new();
    mounted.sh("echo kept > f; echo other > g");
    let mut file = mounted.open("f");
    fs::remove_file(mounted.path("f")).unwrap();
    file.seek(SeekFrom::End(0)).unwrap();
    file.write_all(b"more").unwrap();
    file.rewind().unwrap();
    assert_eq!(io::read_to_string(&file).unwrap(), "kept\nmore");
    assert_eq!(file.metadata().unwrap().nlink(), 0);
    nix::unistd::close(file).unwrap();
    let reader = File::open(mounted.path("g")).unwrap();
    let writer = mounted.open_with("g", File::options().write(true));
    writer.write_at(b"mine", 0).unwrap();
    mounted.backend.remote_write("tmp", b"theirs");
    mounted.backend.remote(rename("tmp", "g"));
    let closed = nix::unistd::close(writer);
    assert_eq!(closed, Err(nix::errno::Errno::ENOENT));
    assert_eq!(io::read_to_string(&reader).unwrap(), "other\n");
    mounted.await_content("g", "theirs");
    assert!(!mounted.sh("ls -a").contains("fuse_hidden"));
}

#[test]
fn times_can_be_set_with_stored_precision() {
    let mounted = Mounted::new();
    mounted.sh("echo x > f; touch -d @1000 f");
    let mtime = || fs::metadata(mounted.path("f")).unwrap().mtime();
    assert_eq!(mtime(), 1000);
    mounted.sh("touch -a f");
    assert_eq!(mtime(), 1000);
    mounted.sh("touch -m -d @2000 f");
    assert_eq!(mtime(), 2000);
    mounted.sh("touch -d @4294967297 f");
    assert_eq!(mtime(), 1);
    mounted.sh("touch -d @-9223372036854775808 f; touch -d @9223372036854775807 f");
    mounted.sh("mkdir -p priv/lock/x; touch -d @5 priv/lock/y 2>/dev/null; true");
    let release = mounted.try_sh("touch -d @0 priv/lock/x");
    assert!(!release.status.success());
    assert_eq!(mounted.backend.take_unlocks(), [bytes("priv/lock/x")]);
}

/// A process that keeps a descriptor open until this is dropped.
struct Holder(Child);

impl Holder {
    fn new(file: File) -> Self {
        let mut sleep = Command::new("sleep");
        Self(sleep.arg("1000").stdin(file).spawn().unwrap())
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn close_by_other_process_publishes_no_half() {
    let mounted = Mounted::new();
    // The lowest descriptors are in use, as in a server with many connections.
    let many: Vec<_> = (0..200).map(|_| File::open("/dev/null").unwrap()).collect();
    // Another process keeps an earlier descriptor of the file open long after it was closed here.
    let earlier = File::create(mounted.path("f")).unwrap();
    let _holder = Holder::new(earlier);
    mounted.backend.take_log();

    let mut file = File::create(mounted.path("f")).unwrap();
    file.write_all(b"half, ").unwrap();
    // A new process inherits copies of all descriptors, and closes them before its program starts.
    assert!(Command::new("true").status().unwrap().success());
    let early = mounted.writes_of("f");
    file.write_all(b"whole").unwrap();
    drop(file);
    let closed = mounted.writes_of("f");
    assert!(early.is_empty(), "{early:?}");
    assert_eq!(closed, ["half, whole"]);
    drop(many);
}

#[test]
fn no_ordinary_process_publishes_a_half() {
    let mounted = Mounted::new();
    let start = "import ctypes, os, resource, subprocess, threading, time
def many(count):
    resource.setrlimit(resource.RLIMIT_NOFILE, (count + 100,) * 2)
    for _ in range(count): os.open('/dev/null', os.O_RDONLY)
def begin():
    global file
    file = os.open('f', os.O_WRONLY | os.O_TRUNC)
    os.write(file, b'half, ')
def end():
    os.write(file, b'whole')
    os.close(file)
def child():
    subprocess.run('true')
def ended(run):
    thread = threading.Thread(target=run)
    thread.start()
    while os.path.exists(f'/proc/self/task/{thread.native_id}'): time.sleep(0.001)
def after_first_thread(run):
    def later():
        while os.listdir(f'/proc/{os.getpid()}/fdinfo'): time.sleep(0.001)
        run()
        os._exit(0)
    threading.Thread(target=later).start()
    ctypes.CDLL(None).pthread_exit(0)
";
    for script in [
        "many(200); begin(); os.close(os.dup(file)); end()",
        "many(10000); begin(); child(); end()",
        "ended(begin); child(); end()",
        "begin(); after_first_thread(lambda: (child(), end()))",
        "open('g', 'w').write('plain'); begin(); os.close(os.dup(file)); end()",
    ] {
        mounted.backend.remote_write("f", b"old");
        let mut python = Command::new("python3");
        python.args(["-c", &format!("{start}{script}")]);
        crate::common::run(python.current_dir(mounted.root()));
        assert_eq!(mounted.writes_of("f"), ["half, whole"], "{script}");
    }
    mounted.backend.remote_write("f", b"old");
    mounted.sh("unshare --pid --fork sh -c '{ /bin/echo one; /bin/echo two; } > f'");
    assert_eq!(mounted.writes_of("f"), ["one\ntwo\n"]);
}

/// Opens `f` for writing, and leaves it as it is.
fn idle_writer(mounted: &Mounted) -> File {
    mounted.backend.remote_write("f", b"old\n");
    mounted.open_with("f", OpenOptions::new().write(true))
}

#[test]
fn other_writer_hides_no_copy() {
    let mounted = Mounted::new();
    let _held = idle_writer(&mounted);
    for script in [
        "{ /bin/echo one; /bin/echo two; } > f",
        "{ echo one; echo note >&2; echo two; } > f",
        "printf 'one\\ntwo\\n' | dd of=f",
    ] {
        mounted.backend.remote_write("f", b"old\n");
        mounted.sh(script);
        assert_eq!(mounted.writes_of("f"), ["one\ntwo\n"], "{script}");
    }
}

#[test]
fn descriptors_of_other_writer_are_no_copies() {
    let mounted = Mounted::new();
    mounted.sh("echo new > g");
    // The writer inherits them from its parent, and from a distant ancestor.
    let distant = format!("{}cp g f{}", "( ".repeat(6), " || exit 1 )".repeat(6));
    for script in ["cp g f || exit 1", "exec 3<&0 4<&0; cp g f", &distant] {
        let held = idle_writer(&mounted);
        mounted.backend.fail_next(ProposeError::Busy);
        let mut shell = Command::new("bash");
        let shell = shell.args(["-c", script]).current_dir(mounted.root());
        let said = shell.stdin(held).output().unwrap().stderr;
        // Only a close that waits for the change can report its failure.
        let said = String::from_utf8_lossy(&said);
        assert!(said.contains("failed to close"), "{script}: {said}");
    }
}

/// The kernel releases a file some time after its last close. Here, a message in a socket delays that.
#[test]
fn closed_file_hides_no_copy_before_its_release() {
    let mounted = Mounted::new();
    let script = "import os, socket, sys
sender, receiver = socket.socketpair()
def close_unreleased(text):
    file = os.open('f', os.O_WRONLY)
    os.write(file, text)
    socket.send_fds(sender, [b'x'], [file])
    os.close(file)
if sys.argv[1] == 'same':
    close_unreleased(b'one\\n')
elif os.fork() == 0:
    close_unreleased(b'')
    os._exit(0)
else:
    os.wait()
file = os.open('f', os.O_WRONLY | os.O_TRUNC)
os.close(os.dup(file))
os.write(file, b'two\\n')
os.close(file)";
    for (process, writes) in [("same", &["one\n", "two\n"][..]), ("ended", &["two\n"])] {
        mounted.backend.remote_write("f", b"old\n");
        let mut python = Command::new("python3");
        crate::common::run(
            python
                .args(["-c", script, process])
                .current_dir(mounted.root()),
        );
        assert_eq!(mounted.writes_of("f"), writes, "{process} process");
    }
}
