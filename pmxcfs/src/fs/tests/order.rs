//! Appends, and the order of the writes of several handles.

use super::*;

const REWRITE: i32 = libc::O_WRONLY | libc::O_TRUNC;
const APPEND: i32 = libc::O_WRONLY | libc::O_APPEND;

/// A handle that has truncated `f` and written this text.
fn rewriting(fs: &Arc<Fs>, text: &str) -> Opened {
    let file = open(fs, "f", REWRITE);
    write(fs, file, 0, text.as_bytes());
    file
}

#[test]
fn append_takes_earlier_writes_along() {
    let (backend, fs) = with_file("f", b"old text");
    let (first, second) = (rewriting(&fs, "a"), open(&fs, "f", APPEND));
    append(&fs, second, b"b").unwrap();
    assert_eq!(backend.take_log(), [op::put("f", "ab")]);
    append(&fs, second, b"c").unwrap();
    assert_eq!(backend.take_log(), [op::write_at("f", 2, "c", false)]);
    for file in [second, first] {
        assert_eq!(fs.flush_probe(file.handle), Ok(None));
    }
}

#[test]
fn append_is_not_seen_before_it_is_applied() {
    let (backend, fs) = with_file("f", b"one ");
    let (file, reader) = (open(&fs, "f", APPEND), open(&fs, "f", libc::O_RDONLY));
    backend.block();
    std::thread::scope(|scope| {
        scope.spawn(|| append(&fs, file, b"own").unwrap());
        backend.wait_blocked(1);
        let early = read(&fs, reader);
        backend.remote_append("f", b"other ");
        backend.unblock();
        assert_eq!(early, "one ");
    });
    assert_eq!(read(&fs, reader), "one other own");
}

#[test]
fn greater_size_waits_until_the_old_pages_are_dropped() {
    let (_, fs) = with_file("f", b"one");
    let (reader, file) = (open(&fs, "f", libc::O_RDONLY), open(&fs, "f", APPEND));
    let number = ino(&fs, "f");
    let sizes = || {
        let by_name = fs.lookup_name(ROOT_INO, b"f", 0).map(|it| it.unwrap().0);
        let by_inode = fs.stat(number, 0, |_| false);
        [by_name, by_inode, fs.attr_for_read(number, reader.handle)].map(|it| it.map(|it| it.size))
    };
    fs.begin_direct_write(number);
    read(&fs, reader);
    assert_eq!(sizes(), [Ok(3), Ok(3), Ok(3)]);
    append(&fs, file, b"two").unwrap();
    assert_eq!(sizes(), [(); 3].map(|()| Err(Halt::Pages(number))));
    fs.drop_pages(number);
    read(&fs, reader);
    assert_eq!(sizes(), [Ok(6), Ok(6), Ok(6)]);
}

#[test]
fn close_leaves_later_writes_unpublished() {
    let (backend, fs) = with_file("f", b"old");
    let (first, second) = (rewriting(&fs, "first"), rewriting(&fs, "half"));
    fs.fsync(first.handle).unwrap();
    release(&fs, first);
    assert_eq!(backend.take_log(), [op::put("f", "first")]);
    assert_eq!(read(&fs, second), "half");
    write(&fs, second, 4, b" and whole");
    release(&fs, second);
    assert_eq!(backend.take_log(), [op::put("f", "half and whole")]);
}

#[test]
fn earlier_truncation_is_not_published_last() {
    let (backend, fs) = with_file("f", b"old");
    let (output, errors) = (open(&fs, "f", REWRITE), open(&fs, "f", REWRITE));
    write(&fs, output, 0, b"text");
    release(&fs, output);
    release(&fs, errors);
    assert_eq!(backend.take_log(), [op::put("f", "text")]);
}

#[test]
fn failed_append_leaves_the_writes_of_others_waiting() {
    for error in [ProposeError::NoQuorum, ProposeError::Busy] {
        let (backend, fs) = with_file("f", b"old");
        let (first, second) = (rewriting(&fs, "a"), open(&fs, "f", APPEND));
        backend.fail_next(error.clone());
        assert_eq!(append(&fs, second, b"lost"), Err(error.into()));
        assert_eq!(read(&fs, first), "a");
        append(&fs, second, b"b").unwrap();
        assert_eq!(flush(&fs, first), Ok(()));
        assert_eq!(backend.take_log(), [op::put("f", "ab")]);
    }
}

#[test]
fn failed_append_keeps_the_file_from_being_emptied() {
    let (backend, fs) = with_file("f", b"old");
    let file = open(&fs, "f", REWRITE | APPEND);
    backend.fail_next(ProposeError::NoQuorum);
    assert_eq!(errno(append(&fs, file, b"new")), libc::EACCES);
    assert_eq!(errno(flush(&fs, file)), libc::EACCES);
    assert_eq!(backend.content("f").unwrap(), "old");
}

#[test]
fn log_takes_a_line_after_one_that_is_too_long() {
    let (backend, fs) = with_file("f", b"one");
    let file = open(&fs, "f", APPEND);
    let long = vec![0; MAX_FILE_SIZE as usize];
    assert_eq!(append(&fs, file, &long), Err(FsError::TooLarge));
    append(&fs, file, b"two").unwrap();
    assert_eq!(backend.content("f").unwrap(), "onetwo");
}

#[test]
fn incomplete_rewrite_is_not_taken_along() {
    let (backend, fs) = with_file("f", b"old");
    let (broken, log) = (rewriting(&fs, "start"), open(&fs, "f", APPEND));
    try_write(&fs, broken, MAX_FILE_SIZE.into(), b"rest").unwrap_err();
    append(&fs, log, b" line").unwrap();
    assert_eq!(flush(&fs, broken), Err(FsError::TooLarge));
    assert_eq!(backend.content("f").unwrap(), "old line");
}

#[test]
fn handles_that_wrote_in_turns_fail_together() {
    for in_turns in [false, true] {
        let (backend, fs) = with_file("f", b"...");
        let [one, other] = [(); 2].map(|()| open(&fs, "f", libc::O_WRONLY));
        write(&fs, one, 0, b"a");
        write(&fs, other, 1, b"b");
        if in_turns {
            write(&fs, one, 2, b"c");
        }
        backend.fail_next(ProposeError::NoQuorum);
        assert_eq!(errno(flush(&fs, other)), libc::EACCES);
        assert_eq!(flush(&fs, one).is_err(), in_turns);
        let wanted = if in_turns { "..." } else { "a.." };
        assert_eq!(backend.content("f").unwrap(), wanted);
    }
}

#[test]
fn rename_moves_the_file_with_its_writes_or_fails() {
    let (backend, fs) = with_file("f", b"");
    put(&fs, &backend, "target", b"old");
    rewriting(&fs, "new");
    backend.fail_next(ProposeError::Busy);
    assert_eq!(errno(rename(&fs, "f", "target")), libc::EBUSY);
    assert_eq!(backend.content("target").unwrap(), "old");
    rename(&fs, "f", "target").unwrap();
    let wanted = [op::put("f", "new"), op::rename("f", "target")];
    assert_eq!(backend.take_log(), wanted);
}

#[test]
fn private_writes_are_not_published_outside_their_destination() {
    let (backend, fs) = with_file("f", b"");
    let private = mkdir(&fs, ROOT_INO, "priv").unwrap();
    let file = rewriting(&fs, "secret");
    let set = SetAttr {
        mode: Some(0o600),
        ..SetAttr::default()
    };
    fs.setattr(ino(&fs, "f"), None, &set).unwrap();
    backend.take_log();
    wait(|done| run(fs.rename_then((ROOT_INO, b"f"), (private, b"f"), done))).unwrap();
    release(&fs, file);
    let wanted = [op::rename("f", "priv/f"), op::put("priv/f", "secret")];
    assert_eq!(backend.take_log(), wanted);
}

#[test]
fn stores_are_published_by_any_handle_that_can_map() {
    let (backend, fs) = with_file("f", b"old");
    let [one, other] = [(); 2].map(|()| open(&fs, "f", libc::O_RDWR));
    write_as(&fs, other, (Placement::Mapped, 0), b"new").unwrap();
    release(&fs, open(&fs, "f", libc::O_WRONLY));
    assert_eq!(backend.content("f").unwrap(), "old");
    release(&fs, one);
    assert_eq!(backend.content("f").unwrap(), "new");
}

#[test]
fn page_of_a_mapping_does_not_undo_a_write_that_is_under_way() {
    let (_, fs) = with_file("f", b"abcdef");
    let (mapped, file) = (open(&fs, "f", libc::O_RDWR), open(&fs, "f", libc::O_WRONLY));
    write(&fs, file, 2, b"12");
    write_as(&fs, mapped, (Placement::Mapped, 0), b"AbcdeF").unwrap();
    assert_eq!(read(&fs, mapped), "Ab12eF");
    fs.end_direct_write(ino(&fs, "f"), file.handle);
    write_as(&fs, mapped, (Placement::Mapped, 0), b"AbCDeF").unwrap();
    assert_eq!(read(&fs, mapped), "AbCDeF");
}

#[test]
fn only_older_kernels_write_through_their_pages() {
    let (_, fs) = with_file("f", b"");
    let all = [libc::O_WRONLY, libc::O_RDWR | libc::O_APPEND, libc::O_RDWR];
    let are_direct = || all.map(|flags| open(&fs, "f", flags).uncached);
    assert_eq!(are_direct(), [true, true, false]);
    fs.allow_direct_mappings();
    assert_eq!(are_direct(), [true; 3]);
}
