//! How writes are published, and who sees them.

use super::*;

#[test]
fn close_merges_writes_into_one_operation() {
    let (backend, fs) = setup();
    let file = create(&fs, "f");
    write(&fs, file, 0, b"abc");
    write(&fs, file, 3, b"def");
    assert_eq!(backend.content("f").unwrap(), "", "nothing before close");
    assert_eq!(read(&fs, file), "abcdef");
    assert_eq!(fs.getattr(ino(&fs, "f")).unwrap().size, 6);
    assert_eq!(backend.take_log(), [op::create("f")]);
    flush(&fs, file).unwrap();
    assert_eq!(backend.take_log(), [op::put("f", "abcdef")]);
    release(&fs, file);
    assert_eq!(backend.take_log(), []);
}

#[test]
fn rewrite_is_atomic_replacement() {
    let (backend, fs) = with_file("f", b"old content");
    let file = open(&fs, "f", libc::O_WRONLY | libc::O_TRUNC);
    assert_eq!(backend.content("f").unwrap(), "old content");
    assert_eq!(fs.getattr(ino(&fs, "f")).unwrap().size, 0);
    write(&fs, file, 0, b"new");
    release(&fs, file);
    assert_eq!(backend.take_log(), [op::put("f", "new")]);
}

#[test]
fn rewrite_of_same_content_sends_only_the_time() {
    let (backend, fs) = with_file("f", b"same");
    let rewrite = || {
        let file = open(&fs, "f", libc::O_WRONLY | libc::O_TRUNC);
        write(&fs, file, 0, b"same");
        flush(&fs, file).map(|()| backend.take_log())
    };
    backend.fail_next(ProposeError::NoQuorum);
    assert_eq!(errno(rewrite()), libc::EACCES);
    backend.take_log();
    assert_eq!(rewrite().unwrap(), [op::touch("f", NOW)]);
    assert_eq!(rewrite().unwrap(), []);
}

#[test]
fn small_edit_sends_only_changed_range() {
    let (backend, fs) = with_file("f", b"0123456789");
    let file = open(&fs, "f", libc::O_RDWR);
    write(&fs, file, 4, b"xy");
    flush(&fs, file).unwrap();
    assert_eq!(backend.take_log(), [op::write_at("f", 4, "xy", false)]);
    assert_eq!(backend.content("f").unwrap(), "0123xy6789");
}

#[test]
fn edits_without_truncation_keep_a_simultaneous_append() {
    for (edits, wanted) in [
        (&[(1, "a"), (3, "b")][..], "0a2b4 remote"),
        (&[(0, "abcde")], "abcde remote"),
    ] {
        let (backend, fs) = with_file("f", b"01234");
        let file = open(&fs, "f", libc::O_RDWR);
        for (offset, text) in edits {
            write(&fs, file, *offset, text.as_bytes());
        }
        backend.remote_first(op::write_at("f", 5, " remote", false));
        flush(&fs, file).unwrap();
        assert_eq!(backend.take_log().len(), 1);
        assert_eq!(backend.content("f").unwrap(), wanted);
    }
}

#[test]
fn edit_keeps_what_another_node_writes_between_its_writes() {
    for (by_flush, is_cut, wanted) in [
        (true, false, "0aXb4"),
        (false, false, "0aXb4"),
        (true, true, "0aXb"),
    ] {
        let (backend, fs) = with_file("f", b"01234");
        let file = open(&fs, "f", libc::O_RDWR);
        write(&fs, file, 1, b"a");
        write(&fs, file, 3, b"b");
        if is_cut {
            let set = SetAttr {
                size: Some(4),
                ..SetAttr::default()
            };
            fs.setattr(ino(&fs, "f"), Some(file.handle), &set).unwrap();
        }
        backend.remote_first(op::write_at("f", 2, "X", false));
        if by_flush {
            flush(&fs, file).unwrap();
        } else {
            fs.fsync(file.handle).unwrap();
        }
        assert_eq!(backend.content("f").unwrap(), wanted);
    }
}

#[test]
fn edit_keeps_the_length_of_a_file_without_data() {
    let (backend, fs) = with_file("f", b"");
    backend.remote(op::write_at("f", 4, "", true));
    let file = open(&fs, "f", libc::O_RDWR);
    write(&fs, file, 1, b"a");
    release(&fs, file);
    assert_eq!(backend.content("f").unwrap(), "\0a\0\0");
}

#[test]
fn overwritten_configuration_is_not_mixed_with_another_nodes() {
    let (backend, fs) = with_file("corosync.conf", b"old");
    let file = open(&fs, "corosync.conf", libc::O_RDWR);
    write(&fs, file, 0, b"own");
    backend.remote_first(op::put("corosync.conf", "another node's"));
    flush(&fs, file).unwrap();
    assert_eq!(backend.content("corosync.conf").unwrap(), "own");
}

#[test]
fn appends_go_to_current_end() {
    let (backend, fs) = with_file("log", b"one\n");
    let file = open(&fs, "log", libc::O_WRONLY | libc::O_APPEND);
    backend.remote_first(op::write_at("log", 4, "remote\n", false));
    append(&fs, file, b"two\n").unwrap();
    assert_eq!(read(&fs, file), "one\nremote\ntwo\n");
    release(&fs, file);
    assert_eq!(backend.content("log").unwrap(), "one\nremote\ntwo\n");
}

#[test]
fn writers_of_one_file_see_each_other() {
    let (backend, fs) = with_file("f", b"..........");
    let a = open(&fs, "f", libc::O_RDWR);
    let b = open(&fs, "f", libc::O_RDWR);
    write(&fs, a, 0, b"AAA");
    write(&fs, b, 5, b"BBB");
    for file in [a, b] {
        assert_eq!(read(&fs, file), "AAA..BBB..");
    }
    release(&fs, b);
    assert_eq!(backend.content("f").unwrap(), "AAA..BBB..");
    assert_eq!(read(&fs, a), "AAA..BBB..");
    release(&fs, a);
    assert_eq!(backend.content("f").unwrap(), "AAA..BBB..");
}

#[test]
fn unlinked_file_stays_for_open_handles() {
    let (backend, fs) = with_file("f", b"kept");
    let file = open(&fs, "f", libc::O_RDWR);
    let number = ino(&fs, "f");
    unlink(&fs, "f").unwrap();
    assert_eq!(read(&fs, file), "kept");
    write(&fs, file, 4, b"!");
    assert_eq!(read(&fs, file), "kept!");
    let attr = fs.getattr(number).unwrap();
    assert_eq!((attr.nlink, attr.size, attr.lasting), (0, 5, false));
    backend.take_log();
    flush(&fs, file).unwrap();
    assert_eq!(read(&fs, file), "kept!");
    release(&fs, file);
    assert_eq!(backend.take_log(), []);
    fs.forget(number, u64::MAX);
    assert_eq!(fs.getattr(number), Err(FsError::Stale));
}

#[test]
fn remote_replacement_keeps_readers_fails_writers() {
    let (backend, fs) = with_file("f", b"old");
    let reader = open(&fs, "f", libc::O_RDONLY);
    let writer = open(&fs, "f", libc::O_WRONLY);
    write(&fs, writer, 0, b"mine");
    backend.remote_write("tmp", b"theirs");
    backend.remote(op::rename("tmp", "f"));
    assert_eq!(flush(&fs, writer), Err(FsError::Removed));
    assert_eq!(read(&fs, reader), "old");
    assert_eq!(read(&fs, open(&fs, "f", libc::O_RDONLY)), "theirs");
}

#[test]
fn reader_of_an_overwritten_file_sees_no_link() {
    let (backend, fs) = with_file("f", b"old");
    let (number, _reader) = (ino(&fs, "f"), open(&fs, "f", libc::O_RDONLY));
    backend.remote(op::write_at("f", 3, "er", false));
    assert_eq!(fs.getattr(number).unwrap().nlink, 1);
    backend.remote(op::put("f", "new"));
    assert_eq!(fs.getattr(number).unwrap().nlink, 0);
}

#[test]
fn replaced_tree_keeps_open_files() {
    let (backend, fs) = with_file("f", b"old");
    let file = open(&fs, "f", libc::O_RDONLY);
    backend.replace(|tree| *tree = Tree::new());
    assert_eq!(read(&fs, file), "old");
}

#[test]
fn reused_inode_rejects_old_writes() {
    let (backend, fs) = with_file("common", b"same");
    put(&fs, &backend, "unchanged", b"");
    let before = (*backend.snapshot()).clone();
    put(&fs, &backend, "mine", b"mine");
    let [kept, lost] = ["common", "mine"].map(|name| open(&fs, name, libc::O_RDWR));
    let number = ino(&fs, "mine");
    write(&fs, kept, 4, b" and more");
    write(&fs, lost, 0, b"MINE");
    // Another node continued from the same tree.
    backend.replace(|tree| {
        let counters = tree.clone();
        *tree = before;
        apply_all(tree, stamp(2, 9), &op::new_file("other", "other"));
        apply_all(tree, stamp(2, 9), &[op::put("common", "SAME")]);
        tree.continue_counters(&counters);
    });
    let other = lookup(&fs, ROOT_INO, "other").unwrap();
    assert_ne!(other.ino, number);
    assert_eq!(fs.getattr(other.ino).unwrap().ino, number);
    let new = open(&fs, "other", libc::O_RDWR);
    assert_eq!([read(&fs, lost), read(&fs, new)], ["MINE", "other"]);
    assert_eq!(flush(&fs, lost), Err(FsError::Removed));
    release(&fs, lost);
    write(&fs, new, 0, b"OTHER");
    release(&fs, new);
    release(&fs, kept);
    assert_eq!(backend.content("other").unwrap(), "OTHER");
    assert_eq!(backend.content("common").unwrap(), "SAME and more");
}

#[test]
fn open_file_follows_rename() {
    let (backend, fs) = with_file("a", b"x");
    let file = open(&fs, "a", libc::O_WRONLY | libc::O_TRUNC);
    write(&fs, file, 0, b"new");
    rename(&fs, "a", "b").unwrap();
    release(&fs, file);
    assert_eq!(backend.content("b").unwrap(), "new");
}

#[test]
fn failed_close_drops_writes_fsync_keeps_them() {
    let (backend, fs) = with_file("f", b"old");
    let file = open(&fs, "f", libc::O_RDWR);
    write(&fs, file, 0, b"new");
    backend.fail_next(ProposeError::Busy);
    assert_eq!(errno(fs.fsync(file.handle)), libc::EBUSY);
    assert_eq!(read(&fs, file), "new");
    backend.fail_next(ProposeError::Busy);
    assert_eq!(errno(flush(&fs, file)), libc::EBUSY);
    assert_eq!(read(&fs, file), "old");
    let invalidations = fs.invalidations().next_inodes().unwrap();
    assert_eq!(invalidations.inodes[&ino(&fs, "f")], Invalidation::Content);
    let file = open(&fs, "f", libc::O_RDWR);
    write(&fs, file, 0, b"NEW");
    fs.fsync(file.handle).unwrap();
    assert_eq!(backend.content("f").unwrap(), "NEW");
    assert_eq!(backend.syncs(), 1);
}

#[test]
fn nothing_is_published_after_failed_close() {
    let (backend, fs) = with_file("f", b"the old text");
    let file = open(&fs, "f", libc::O_WRONLY | libc::O_TRUNC);
    write(&fs, file, 0, b"one");
    let error = ProposeError::InvalidContent("half".to_owned());
    backend.fail_next(error.clone());
    let failed = Err(FsError::from(error));
    assert_eq!(flush(&fs, file), failed);
    assert_eq!(try_write(&fs, file, 3, b"two").map(drop), failed);
    assert_eq!(fs.fsync(file.handle), failed);
    assert_eq!(flush(&fs, file), failed);
    assert_eq!(backend.content("f").unwrap(), "the old text");
}

#[test]
fn append_of_unknown_outcome_is_not_sent_again() {
    for follows_edit in [false, true] {
        let (backend, fs) = with_file("corosync.conf", b"one\n");
        let file = open(&fs, "corosync.conf", libc::O_WRONLY | libc::O_APPEND);
        if follows_edit {
            write(&fs, file, 0, b"O");
        }
        append(&fs, file, b"two\n").unwrap();
        backend.fail_next(ProposeError::Busy);
        assert_eq!(errno(fs.fsync(file.handle)), libc::EBUSY);
        assert_eq!(errno(flush(&fs, file)), libc::EBUSY);
        assert_eq!(backend.take_log(), []);
    }
}

#[test]
fn oversized_file_is_rejected_completely() {
    let (backend, fs) = with_file("f", b"old");
    let file = open(&fs, "f", libc::O_WRONLY | libc::O_TRUNC);
    write(&fs, file, 0, &vec![1; MAX_FILE_SIZE as usize]);
    let error = try_write(&fs, file, u64::from(MAX_FILE_SIZE), b"x");
    assert_eq!(error, Err(FsError::TooLarge));
    assert_eq!(flush(&fs, file), Err(FsError::TooLarge));
    assert_eq!(backend.content("f").unwrap(), "old");
    let far = try_write(&fs, file, u64::MAX, b"x");
    assert_eq!(far, Err(FsError::TooLarge));
}

#[test]
fn changes_without_quorum_are_not_sent() {
    let (backend, fs) = with_file("f", b"old");
    backend.refuse(Some(ProposeError::NoQuorum));
    let number = ino(&fs, "f");
    let file = open(&fs, "f", libc::O_RDWR);
    let errnos = [
        errno(fs.open(number, request(libc::O_WRONLY | libc::O_TRUNC))),
        errno(try_write(&fs, file, 0, b"x")),
        errno(mkdir(&fs, ROOT_INO, "d")),
        errno(unlink(&fs, "f")),
    ];
    assert_eq!(errnos, [libc::EACCES; 4]);
    assert_eq!(unlink(&fs, "none"), Err(FsError::NotFound));
    assert_eq!(mkdir(&fs, ROOT_INO, "f"), Err(FsError::Exists));
    assert_eq!(try_write(&fs, file, 0, b""), Ok(0));
    assert_eq!(fs.getattr(number).unwrap().mode, 0o440);
    assert_eq!(fs.getattr(Virtual::Local.ino()).unwrap().mode, 0o555);
    assert!(fs.invalidations().next_inodes().unwrap().all_attributes);
    assert_eq!(backend.take_log(), []);
}

#[test]
fn file_is_not_published_without_a_refused_write() {
    let (backend, fs) = with_file("f", b"old");
    for start in [&b""[..], b"start"] {
        let file = open(&fs, "f", libc::O_WRONLY | libc::O_TRUNC);
        write(&fs, file, 0, start);
        backend.refuse(Some(ProposeError::NoQuorum));
        let refused = try_write(&fs, file, start.len() as u64, b"rest");
        backend.refuse(None);
        assert_eq!(errno(refused), libc::EACCES);
        assert_eq!(errno(flush(&fs, file)), libc::EACCES);
        release(&fs, file);
        assert_eq!(backend.content("f").unwrap(), "old");
    }
}

#[test]
fn refused_edit_counts_until_it_is_cut_off() {
    let (backend, fs) = setup();
    let too_large = u64::from(MAX_FILE_SIZE) + 1;
    // A write is refused at offset 3 or not; then the file gets a size.
    for (is_refused, size, expected) in [
        (false, too_large, "old"),
        (true, 4, "old"),
        (true, 3, "new"),
    ] {
        put(&fs, &backend, "f", b"old");
        let file = open(&fs, "f", libc::O_WRONLY | libc::O_TRUNC);
        write(&fs, file, 0, b"new");
        if is_refused {
            backend.refuse(Some(ProposeError::NoQuorum));
            try_write(&fs, file, 3, b"!").unwrap_err();
            backend.refuse(None);
        }
        let set = SetAttr {
            size: Some(size),
            ..SetAttr::default()
        };
        let resized = fs.setattr(ino(&fs, "f"), Some(file.handle), &set);
        assert_eq!(resized.is_ok(), size != too_large);
        assert_eq!(flush(&fs, file).is_ok(), expected == "new", "{size}");
        release(&fs, file);
        assert_eq!(backend.content("f").unwrap(), expected);
    }
}

#[test]
fn release_reports_lost_writes() {
    let (backend, status, fs) = setup_with_status();
    put(&fs, &backend, "f", b"old");
    let file = open(&fs, "f", libc::O_RDWR);
    write(&fs, file, 0, b"new");
    release(&fs, file);
    assert_eq!(status.take_losses(), [""; 0]);

    let file = open(&fs, "f", libc::O_RDWR);
    write(&fs, file, 0, b"lost");
    backend.fail_next(ProposeError::Busy);
    release(&fs, file);
    let [text] = status.take_losses().try_into().unwrap();
    assert!(text.contains("'f'") && text.contains("in time"), "{text}");
    assert_eq!(backend.content("f").unwrap(), "new");

    let file = open(&fs, "f", libc::O_RDWR);
    write(&fs, file, 0, b"lost");
    backend.remote(op::delete("f"));
    release(&fs, file);
    let [text] = status.take_losses().try_into().unwrap();
    assert!(text.contains("'f'") && text.contains("removed"), "{text}");
}

#[test]
fn append_follows_text_of_replaced_tree() {
    let (backend, fs) = setup();
    backend.remote_write("log", b"one\n");
    let file = open(&fs, "log", libc::O_WRONLY | libc::O_APPEND);
    backend.replace_first(op::put("log", "a longer text\n"));
    append(&fs, file, b"more\n").unwrap();
    assert_eq!(backend.content("log").unwrap(), "a longer text\nmore\n");
}

#[test]
fn lost_create_race_opens_existing_file() {
    let (backend, fs) = setup();
    backend.remote_first(op::create("f"));
    let flags = libc::O_CREAT | libc::O_WRONLY;
    assert!(create_with(&fs, "f", flags).is_ok());
    backend.remote_first(op::create("g"));
    let lost = create_with(&fs, "g", flags | libc::O_EXCL);
    assert_eq!(errno(lost), libc::EEXIST);
}
