//! A program's own temporary file.

use std::time::Duration;

use super::*;

const PID: u32 = 4711;
const TEMPORARY: &str = "f.tmp.4711";
const EXCLUSIVE: i32 = libc::O_CREAT | libc::O_EXCL | libc::O_RDWR;

fn create_as(
    fs: &Arc<Fs>,
    dir: u64,
    name: &str,
    flags: i32,
    pid: u32,
) -> Result<(Attr, Opened), FsError> {
    let request = OpenRequest {
        pid,
        ..request(flags)
    };
    wait(|done| fs.create_then(dir, name.as_bytes(), request, done))
}

/// Creates the temporary file, writes it, and closes it. The kernel has yet to release it.
fn fill(fs: &Arc<Fs>) -> (Attr, Opened) {
    let (attr, file) = create_as(fs, ROOT_INO, TEMPORARY, EXCLUSIVE, PID).unwrap();
    write(fs, file, 0, b"new");
    flush(fs, file).unwrap();
    (attr, file)
}

fn names(fs: &Fs) -> Vec<String> {
    let (dir, mut names) = (fs.opendir(ROOT_INO).unwrap(), Vec::new());
    fs.read_dir(dir, 0, |it| {
        names.extend(
            it.name
                .starts_with(b"f")
                .then(|| it.name.escape_ascii().to_string()),
        );
        true
    })
    .unwrap();
    names
}

fn published(backend: &MemBackend) -> Vec<String> {
    let tree = backend.snapshot();
    let files = tree.entries().values();
    let mut files = Vec::from_iter(
        files.map(|it| format!("{}={}", it.name.escape_ascii(), it.data().escape_ascii())),
    );
    files.sort();
    files
}

#[test]
fn save_is_one_operation() {
    let (backend, fs) = with_file("f", b"old");
    let reader = open(&fs, "f", libc::O_RDONLY);
    let (attr, file) = fill(&fs);
    backend.remote_write("f2", b"other");
    assert_eq!(names(&fs), ["f", TEMPORARY, "f2"]);
    assert_eq!(read(&fs, open(&fs, TEMPORARY, libc::O_RDONLY)), "new");
    assert_eq!(
        errno(create_as(&fs, ROOT_INO, TEMPORARY, EXCLUSIVE, PID)),
        libc::EEXIST
    );
    let number = fs.getattr(attr.ino).unwrap().ino;
    rename(&fs, TEMPORARY, "f").unwrap();
    assert_eq!(backend.take_log(), [op::save("f", "new")]);
    assert_eq!(names(&fs), ["f", "f2"]);
    assert_eq!(ino(&fs, "f"), attr.ino);
    assert_eq!(fs.getattr(attr.ino).unwrap().ino, number);
    assert_eq!(read(&fs, reader), "old");
    write(&fs, file, 3, b"er");
    release(&fs, file);
    assert_eq!(published(&backend), ["f2=other", "f=newer"]);
}

#[test]
fn other_files_are_created_at_once() {
    let (backend, fs) = setup();
    let private = mkdir(&fs, ROOT_INO, "priv").unwrap();
    for (dir, name, flags, pid) in [
        (ROOT_INO, "a.tmp.4711", libc::O_CREAT, PID),
        (ROOT_INO, "b.tmp.4711", EXCLUSIVE, 711),
        (ROOT_INO, "c.tmp.0", EXCLUSIVE, 0),
        (ROOT_INO, "d.tmp.8", EXCLUSIVE, 8),
        (ROOT_INO, "corosync.conf.tmp.4711", EXCLUSIVE, PID),
        (private, "pmxcfs-access.conf.tmp.4711", EXCLUSIVE, PID),
    ] {
        backend.take_log();
        create_as(&fs, dir, name, flags, pid).unwrap();
        assert_eq!(backend.take_log().len(), 1, "{name}");
    }
    backend.add_older_member();
    fill(&fs);
    assert_eq!(backend.take_log()[0], op::create(TEMPORARY));
    assert_eq!(backend.content(TEMPORARY).unwrap(), "new");
}

#[test]
fn deleted_file_leaves_nothing() {
    let (backend, fs) = setup();
    let (_, file) = fill(&fs);
    backend.refuse(Some(ProposeError::NoQuorum));
    unlink(&fs, TEMPORARY).unwrap();
    assert_eq!(read(&fs, file), "new");
    backend.refuse(None);
    fs.end_temporaries(Duration::ZERO);
    assert!(names(&fs).is_empty() && backend.take_log().is_empty());
}

#[test]
fn quorum_and_size_are_checked_at_once() {
    let (backend, fs) = setup();
    let (_, file) = create_as(&fs, ROOT_INO, TEMPORARY, EXCLUSIVE, PID).unwrap();
    assert_eq!(
        errno(try_write(&fs, file, MAX_FILE_SIZE.into(), b"x")),
        libc::EFBIG
    );
    let (_, file) = create_as(&fs, ROOT_INO, "g.tmp.4711", EXCLUSIVE, PID).unwrap();
    write(&fs, file, 0, b"new");
    backend.refuse(Some(ProposeError::NoQuorum));
    assert_eq!(errno(flush(&fs, file)), libc::EACCES);
    assert_eq!(
        errno(create_as(&fs, ROOT_INO, "h.tmp.4711", EXCLUSIVE, PID)),
        libc::EACCES
    );
}

#[test]
fn other_calls_publish_it_whole() {
    type Call = fn(&Arc<Fs>, Attr, Opened);
    let calls: [(Call, &str); 4] = [
        (|fs, _, file| fs.fsync(file.handle).unwrap(), TEMPORARY),
        (|fs, _, _| rename(fs, TEMPORARY, "g").unwrap(), "g"),
        (|fs, _, _| fs.end_temporaries(Duration::ZERO), TEMPORARY),
        (
            |fs, attr, _| {
                let set = SetAttr {
                    mtime: Some(TimeChange::At(5)),
                    ..SetAttr::default()
                };
                fs.setattr(attr.ino, None, &set).unwrap();
            },
            TEMPORARY,
        ),
    ];
    for ((call, name), has_older_member) in
        calls.into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let (backend, fs) = setup();
        let (attr, file) = fill(&fs);
        has_older_member.then(|| backend.add_older_member());
        call(&fs, attr, file);
        assert_eq!(published(&backend), [format!("{name}=new")]);
        assert!(!backend.take_log().contains(&op::create(TEMPORARY)));
        assert_eq!(ino(&fs, name), attr.ino);
        rename(&fs, name, "f").unwrap();
        assert_eq!(backend.take_log(), [op::rename(name, "f")]);
    }
}

#[test]
fn rename_next_to_older_member_takes_three_steps() {
    for fails in [false, true] {
        let (backend, fs) = with_file("f", b"old");
        let (attr, _) = fill(&fs);
        backend.add_older_member();
        if fails {
            backend.fail_second(ProposeError::Busy);
            assert_eq!(errno(rename(&fs, TEMPORARY, "f")), libc::EBUSY);
            assert_eq!(published(&backend), ["f=old"]);
            backend.take_log();
        }
        rename(&fs, TEMPORARY, "f").unwrap();
        assert_eq!(backend.take_log().len(), 3);
        assert_eq!(published(&backend), ["f=new"]);
        assert_eq!(
            (names(&fs), ino(&fs, "f")),
            (vec!["f".to_owned()], attr.ino)
        );
    }
}

#[test]
fn failed_rename_keeps_both_files() {
    let (backend, fs) = with_file("f", b"old");
    fill(&fs);
    backend.fail_next(OpError::GuestExists.into());
    assert_eq!(errno(rename(&fs, TEMPORARY, "f")), libc::EEXIST);
    assert_eq!(published(&backend), ["f=old"]);
    assert_eq!(read(&fs, open(&fs, TEMPORARY, libc::O_RDONLY)), "new");
}

#[test]
fn file_that_cannot_be_published_is_reported_and_not_renamed() {
    let (backend, status, fs) = setup_with_status();
    put(&fs, &backend, "f", b"old");
    fill(&fs);
    backend.add_older_member();
    backend.fail_second(ProposeError::Busy);
    fs.end_temporaries(Duration::ZERO);
    assert!(status.take_losses().concat().contains(TEMPORARY));
    assert_eq!(errno(rename(&fs, TEMPORARY, "f")), libc::ENOENT);
    assert_eq!(published(&backend), ["f=old"]);
}

#[test]
fn namesake_on_another_node_is_neither_replaced_nor_renamed() {
    let (backend, fs) = setup();
    let (_, file) = fill(&fs);
    backend.remote_write(TEMPORARY, b"theirs");
    assert_eq!(errno(fs.fsync(file.handle)), libc::EEXIST);
    rename(&fs, TEMPORARY, "f").unwrap();
    assert_eq!(published(&backend), ["f.tmp.4711=theirs", "f=new"]);
}

#[test]
fn directory_is_not_empty_here_only() {
    for is_remote in [false, true] {
        let (backend, fs) = setup();
        let dir = mkdir(&fs, ROOT_INO, "d").unwrap();
        let (_, file) = create_as(&fs, dir, TEMPORARY, EXCLUSIVE, PID).unwrap();
        write(&fs, file, 0, b"new");
        if is_remote {
            backend.remote(op::delete("d"));
            backend.remote(op::mkdir("d"));
            assert_eq!(flush(&fs, file), Err(FsError::Removed));
            assert_eq!(lookup(&fs, ino(&fs, "d"), TEMPORARY), None);
        } else {
            assert_eq!(
                errno(wait(|done| fs.rmdir_then(ROOT_INO, b"d", done))),
                libc::ENOTEMPTY
            );
            flush(&fs, file).unwrap();
            assert_eq!(backend.content("d/f.tmp.4711").unwrap(), "new");
        }
    }
}

#[test]
fn changes_wait_for_a_publication_and_readers_do_not() {
    let (backend, fs) = with_file("f", b"old");
    let (attr, file) = fill(&fs);
    backend.block();
    fs.end_temporaries(Duration::ZERO);
    backend.wait_blocked(1);
    let (from, to) = ((ROOT_INO, TEMPORARY.as_bytes()), (ROOT_INO, &b"f"[..]));
    let renamed = wait(|done| {
        run(fs.rename_then(from, to, done));
        assert_eq!(
            (ino(&fs, TEMPORARY), read(&fs, file)),
            (attr.ino, bytes("new"))
        );
        backend.unblock();
    });
    assert_eq!(
        (renamed, published(&backend)),
        (Ok(()), vec!["f=new".to_owned()])
    );
}

#[test]
fn file_outlasts_a_replaced_tree() {
    let (backend, fs) = with_file("f", b"old");
    fill(&fs);
    backend.replace(|tree| drop(apply_all(tree, stamp(2, 1), &[op::delete("f")])));
    rename(&fs, TEMPORARY, "f").unwrap();
    assert_eq!(published(&backend), ["f=new"]);
}
