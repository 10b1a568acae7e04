//! A published change is seen by the very next call, and readers get whole versions.

use std::{
    fs::{self, File, OpenOptions},
    io::{ErrorKind, Read, Write},
    os::unix::fs::MetadataExt,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use pmxcfs_core::dcdb::ProposeError;

use super::{
    common::{
        Mounted, eventually,
        ops::{delete, mkdir, rename, touch},
    },
    difference, repeatedly, while_blocked,
};

/// Checks a path by `stat` and by reading it, often enough for the kernel to cache all it may.
#[track_caller]
fn expect(mounted: &Mounted, name: &str, content: Option<&str>) {
    let path = mounted.path(name);
    for _ in 0..5 {
        let size = fs::metadata(&path).map(|found| found.len());
        let expected = content.ok_or(ErrorKind::NotFound);
        let length = expected.map(|content| content.len() as u64);
        assert_eq!(size.map_err(|error| error.kind()), length, "{name}");
        let text = fs::read_to_string(&path).map_err(|error| error.kind());
        assert_eq!(text, expected.map(str::to_owned), "{name}");
    }
}

#[test]
fn next_call_sees_change() {
    let mounted = &Mounted::new();
    let remote = &mounted.backend;
    mounted.sh("mkdir a b");
    for round in 0..60 {
        // With the file open for reading, for writing, or not at all.
        let hold = |name: &str| {
            let mut options = OpenOptions::new();
            let options = options.read(true).write(round % 3 == 1);
            (round % 3 > 0).then(|| options.open(mounted.path(name)).unwrap())
        };
        expect(mounted, "a/f", None);
        remote.remote_write("a/f", b"one");
        expect(mounted, "a/f", Some("one"));
        let _held = hold("a/f");
        for text in ["two", "longer", "longer still", "s"] {
            remote.remote_write("a/f", text.as_bytes());
            expect(mounted, "a/f", Some(text));
        }
        remote.remote(touch("a/f", 77));
        assert_eq!(fs::metadata(mounted.path("a/f")).unwrap().mtime(), 77);
        expect(mounted, "b/f", None);
        remote.remote(rename("a/f", "b/f"));
        expect(mounted, "a/f", None);
        expect(mounted, "b/f", Some("s"));
        let _held = hold("b/f");
        remote.remote_write("b/tmp", b"new");
        remote.remote(rename("b/tmp", "b/f"));
        expect(mounted, "b/f", Some("new"));
        let _held = hold("b/f");
        remote.remote(delete("b/f"));
        expect(mounted, "b/f", None);
    }
}

/// The kernel refuses to write or unlink a directory without asking.
#[test]
fn name_of_directory_is_free_at_once() {
    let mounted = &Mounted::new();
    let remote = &mounted.backend;
    remote.remote(mkdir("sub"));
    for round in 0..40 {
        let name = &format!("{}d{round}", ["", "sub/"][round % 2]);
        let (path, file) = (mounted.path(name), &format!("{name}/f"));
        remote.remote(mkdir(name));
        // The names of old directories are cached, and of those with files.
        if round % 8 < 4 {
            remote.remote(touch(name, 77));
            assert!(path.is_dir());
        } else {
            remote.remote_write(file, b"x");
            assert!(path.is_dir());
            remote.remote(delete(file));
        }
        match round % 4 < 2 {
            true => remote.remote(delete(name)),
            false => remote.remote(rename(name, &format!("{name}.moved"))),
        };
        if round % 5 == 0 {
            remote.remote_write(name, b"theirs");
            fs::remove_file(&path).unwrap();
        }
        fs::write(&path, "file").unwrap();
    }
}

/// The kernel holds the lock of the directory all the time, so no name in it can be invalidated.
#[test]
fn change_is_seen_while_own_change_waits() {
    let mounted = &Mounted::new();
    let remote = &mounted.backend;
    mounted.sh("mkdir d d/full d/lock; echo -n x | tee d/f d/g d/full/f");
    for name in ["d/f", "d/g", "d/full/f"] {
        expect(mounted, name, Some("x"));
    }
    expect(mounted, "d/new", None);
    assert!(mounted.path("d/lock").exists());
    thread::scope(|scope| {
        let create = || drop(File::create(mounted.path("d/own")).unwrap());
        while_blocked(mounted, create, || {
            remote.remote_write("d/new", b"new");
            remote.remote(rename("d/g", "d/f2"));
            for path in ["d/f", "d/full/f", "d/full", "d/lock"] {
                remote.remote(delete(path));
            }
            // These may wait for the lock, but must not answer from the cache meanwhile.
            let asking = [("d/new", Some("new")), ("d/f2", Some("x"))]
                .into_iter()
                .chain(["d/f", "d/g", "d/full", "d/lock"].map(|name| (name, None)));
            for (name, content) in asking {
                let (sender, id) = std::sync::mpsc::channel();
                let asks = scope.spawn(move || {
                    sender.send(nix::unistd::gettid()).unwrap();
                    expect(mounted, name, content);
                });
                let stat = format!("/proc/self/task/{}/stat", id.recv().unwrap());
                eventually("an answer or the wait for the lock", || {
                    let state = fs::read_to_string(&stat).unwrap_or_default();
                    asks.is_finished() || state.contains(") D ")
                });
            }
        });
    });
}

#[test]
fn renamed_directory_is_gone_at_once() {
    let mounted = &Mounted::new();
    for round in 0..50 {
        let [from, to] = ["from", "to"].map(|name| format!("{name}{round}"));
        let (remote, file) = (&mounted.backend, format!("{from}/f"));
        remote.remote(mkdir(&from));
        remote.remote_write(&file, b"x");
        expect(mounted, &file, Some("x"));
        remote.remote(delete(&file));
        remote.remote(rename(&from, &to));
        expect(mounted, &from, None);
        fs::write(mounted.path(&to).join("g"), "y").unwrap();
    }
}

#[test]
fn change_that_was_made_despite_ebusy_is_seen() {
    let mounted = &Mounted::new();
    mounted.sh("mkdir d; echo -n text | tee f d/f");
    let busy = |script: &str| {
        mounted
            .backend
            .before_answer(None, Some(ProposeError::Busy));
        assert!(!mounted.try_sh(script).status.success(), "{script}");
    };
    expect(mounted, "f", Some("text"));
    busy("perl -e 'truncate(q(f), 2) or die'");
    expect(mounted, "f", Some("te"));
    busy("mv f g");
    expect(mounted, "f", None);
    expect(mounted, "g", Some("te"));
    expect(mounted, "d/f", Some("text"));
    busy("rm d/f");
    expect(mounted, "d/f", None);
    busy("mv d e");
    expect(mounted, "d", None);
}

#[test]
fn creation_succeeds_if_removed_before_its_answer() {
    let mounted = &Mounted::new();
    let remove = || mounted.backend.before_answer(Some(delete("x")), None);
    remove();
    fs::create_dir(mounted.path("x")).unwrap();
    expect(mounted, "x", None);
    remove();
    nix::unistd::close(File::create_new(mounted.path("x")).unwrap()).unwrap();
    expect(mounted, "x", None);
}

fn version(number: usize) -> String {
    format!("{number:06}\n").repeat(1 + number % 7 * 500)
}

#[test]
fn reader_keeps_its_version() {
    let mounted = &Mounted::new();
    for (old, new, is_written) in [(3, 5, false), (5, 1, false), (3, 5, true), (5, 1, true)] {
        mounted.backend.remote_write("f", version(old).as_bytes());
        let path = mounted.path("f");
        let _writer = is_written.then(|| File::options().append(true).open(&path).unwrap());
        let mut reader = File::open(&path).unwrap();
        let mut text = vec![0; 10];
        reader.read_exact(&mut text).unwrap();
        mounted.backend.remote_write("f", version(new).as_bytes());
        expect(mounted, "f", Some(&version(new)));
        reader.read_to_end(&mut text).unwrap();
        assert!(text == version(old).as_bytes(), "{old} {new} {is_written}");
    }
}

#[test]
fn reader_sees_what_is_appended() {
    let mounted = &Mounted::new();
    let mut all = String::from("first\n");
    mounted.backend.remote_write("log", all.as_bytes());
    let mut reader = File::open(mounted.path("log")).unwrap();
    let mut read = String::new();
    for round in 0..20 {
        all.push_str("line\n");
        if round % 3 == 2 {
            mounted.sh("echo line >> log");
        } else {
            mounted.backend.remote_write("log", all.as_bytes());
        }
        eventually("the line", || {
            reader.read_to_string(&mut read).unwrap();
            assert!(all.starts_with(&read), "{read:?}");
            read == all
        });
    }
}

/// Reads `f` in three ways while `replace` makes one version after the other.
fn read_while_replaced(mounted: &Mounted, replace: impl Fn(&[u8]) + Sync) {
    const READS: usize = 1500;
    replace(version(0).as_bytes());
    let (end, done) = (AtomicBool::new(false), AtomicUsize::new(0));
    let read = |way: usize| {
        let least = done.load(Ordering::SeqCst);
        let mut file = File::open(mounted.path("f")).unwrap();
        let mut text = Vec::new();
        match way {
            0 => drop(file.read_to_end(&mut text).unwrap()),
            1 => while (&file).take(3000).read_to_end(&mut text).unwrap() > 0 {},
            _ => {
                text.resize(file.metadata().unwrap().len().try_into().unwrap(), 0);
                file.read_exact(&mut text).unwrap();
            }
        }
        let number: usize = std::str::from_utf8(&text[..6]).unwrap().parse().unwrap();
        assert!(number >= least, "version {number} after {least}");
        let whole = version(number).into_bytes();
        assert!(text == whole, "way {way}: {}", difference(&text, &whole));
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            for number in (1..1_000_000).take_while(|_| !end.load(Ordering::Relaxed)) {
                replace(version(number).as_bytes());
                done.store(number, Ordering::SeqCst);
                thread::yield_now();
            }
        });
        let readers =
            [0, 1, 2].map(|way| scope.spawn(move || repeatedly(READS).for_each(|_| read(way))));
        let results = readers.map(|reader| reader.join().is_ok());
        end.store(true, Ordering::Relaxed);
        assert_eq!(results, [true; 3]);
    });
}

#[test]
fn reads_are_whole_while_other_node_overwrites() {
    let mounted = &Mounted::new();
    read_while_replaced(mounted, |text| mounted.backend.remote_write("f", text));
}

#[test]
fn reads_are_whole_while_other_node_renames() {
    let mounted = &Mounted::new();
    read_while_replaced(mounted, |text| {
        mounted.backend.remote_write("tmp", text);
        mounted.backend.remote(rename("tmp", "f"));
    });
}

#[test]
fn reads_are_whole_while_this_node_renames() {
    let test = |mounted: &Mounted| {
        read_while_replaced(mounted, |text| {
            fs::write(mounted.path("tmp"), text).unwrap();
            fs::rename(mounted.path("tmp"), mounted.path("f")).unwrap();
            mounted.backend.take_log();
        });
    };
    test(&Mounted::new());
    test(&Mounted::standalone());
}

#[test]
fn appends_of_all_nodes_arrive() {
    const LINES: usize = 300;
    let mounted = &Mounted::new();
    mounted.sh("touch log");
    let append = |line: String| {
        let mut log = mounted.open_with("log", File::options().append(true));
        log.write_all(line.as_bytes()).unwrap();
        nix::unistd::close(log).unwrap();
        let text = fs::read_to_string(mounted.path("log")).unwrap();
        assert!(text.contains(&line) && !text.contains('\0'), "{line}");
    };
    thread::scope(|scope| {
        scope.spawn(|| (0..LINES).for_each(|line| append(format!("own {line}\n"))));
        for line in 0..LINES {
            mounted
                .backend
                .remote_append("log", format!("other {line}\n").as_bytes());
            // At the pace of the mount.
            mounted.read("log");
        }
    });
    let text = fs::read_to_string(mounted.path("log")).unwrap();
    assert_eq!(text.lines().count(), 2 * LINES);
    assert_eq!(text, mounted.backend.content("log").unwrap());
}

#[test]
fn append_lands_behind_one_that_overtook_it() {
    let mounted = &Mounted::new();
    mounted.sh("echo one > log");
    expect(mounted, "log", Some("one\n"));
    let append = || drop(mounted.sh("echo own >> log"));
    while_blocked(mounted, append, || {
        mounted.backend.remote_append("log", b"other\n");
    });
    expect(mounted, "log", Some("one\nother\nown\n"));
}
