//! Times, modes and owners that programs set.

use super::*;

fn mtime(time: TimeChange) -> SetAttr {
    SetAttr {
        mtime: Some(time),
        ..SetAttr::default()
    }
}

#[test]
fn setattr_accepts_only_current_values() {
    let (backend, fs) = with_file("f", b"x");
    mkdir(&fs, ROOT_INO, "d").unwrap();
    mkdir(&fs, ROOT_INO, "priv").unwrap();
    backend.take_log();
    let mode = |mode| SetAttr {
        mode: Some(mode),
        ..SetAttr::default()
    };
    let try_set = |name: &str, set: &SetAttr| fs.setattr(ino(&fs, name), None, set).is_ok();
    for (name, bits, ok) in [
        ("f", 0o640, true),
        ("f", 0o644, true),
        ("f", 0o600, false),
        ("f", 0o740, false),
        ("f", 0o751, false),
        ("f", 0o4640, false),
        ("d", 0o755, true),
        ("d", 0o640, true),
        ("d", 0o700, false),
        ("priv", 0o700, true),
        ("priv", 0o600, true),
        ("priv", 0o640, false),
        (".version", 0o640, true),
        (".version", 0o600, false),
    ] {
        assert_eq!(try_set(name, &mode(bits)), ok, "{name} {bits:o}");
    }
    let owner = |uid, gid| SetAttr {
        uid,
        gid,
        ..SetAttr::default()
    };
    assert!(try_set("f", &owner(Some(0), Some(GID))));
    assert!(!try_set("f", &owner(Some(0), Some(0))));
    for without_readers_of_the_group_alone in ["d", "priv"] {
        assert!(try_set(
            without_readers_of_the_group_alone,
            &owner(None, Some(0))
        ));
    }
    assert!(!try_set("f", &owner(None, Some(1))));
    assert!(!try_set("f", &owner(Some(1), None)));
    let same = fs.getattr(ino(&fs, "f")).unwrap().mtime;
    assert!(try_set("f", &mtime(TimeChange::At(same))));
    let atime = SetAttr {
        atime: Some(TimeChange::Now),
        ..SetAttr::default()
    };
    assert!(try_set("f", &atime));
    assert_eq!(backend.take_log(), []);
    assert!(try_set("f", &mtime(TimeChange::Now)));
    assert_eq!(fs.getattr(ino(&fs, "f")).unwrap().mtime, NOW);
    let root = fs.setattr(ROOT_INO, None, &mtime(TimeChange::Now));
    assert_eq!(root.unwrap().mtime, 0);
    assert!(!try_set(".version", &mtime(TimeChange::Now)));
}

#[test]
fn time_set_before_close_is_kept() {
    let (backend, fs) = setup();
    let file = create(&fs, "f");
    write(&fs, file, 0, b"x");
    let number = ino(&fs, "f");
    let set = fs.setattr(number, Some(file.handle), &mtime(TimeChange::At(77)));
    assert_eq!(set.unwrap().mtime, 77);
    assert_eq!(backend.content("f").unwrap(), "", "not a reason to publish");
    release(&fs, file);
    assert_eq!(fs.getattr(number).unwrap().mtime, 77);
    assert_eq!(backend.content("f").unwrap(), "x");
}

#[test]
fn published_append_is_not_repeated_if_its_time_cannot_be_set() {
    for (error, wanted) in [
        (ProposeError::NoQuorum, Some(libc::EBUSY)),
        (OpError::NotFound.into(), None),
    ] {
        let (backend, fs) = with_file("corosync.conf", b"one\n");
        let file = open(&fs, "corosync.conf", libc::O_WRONLY | libc::O_APPEND);
        append(&fs, file, b"two\n").unwrap();
        let time = mtime(TimeChange::At(77));
        fs.setattr(ino(&fs, "corosync.conf"), Some(file.handle), &time)
            .unwrap();
        backend.fail_second(error);
        assert_eq!(fs.fsync(file.handle).err().map(|it| it.errno()), wanted);
        release(&fs, file);
        assert_eq!(backend.content("corosync.conf").unwrap(), "one\ntwo\n");
    }
}

#[test]
fn lock_release_precedes_setting_time() {
    let (backend, fs) = setup();
    let private = mkdir(&fs, ROOT_INO, "priv").unwrap();
    let locks = mkdir(&fs, private, "lock").unwrap();
    let lock = mkdir(&fs, locks, "x").unwrap();
    backend.take_log();
    let zero = Some(TimeChange::At(0));
    let release = SetAttr {
        atime: zero,
        mtime: zero,
        ..SetAttr::default()
    };
    let held = fs.setattr(lock, None, &release).unwrap_err();
    assert_eq!(held, FsError::Change(ProposeError::Op(OpError::Access)));
    assert_eq!(backend.take_unlocks(), [bytes("priv/lock/x")]);
    let refresh = mtime(TimeChange::Now);
    fs.setattr(lock, None, &refresh).unwrap();
    backend.take_log();
    fs.setattr(lock, None, &refresh).unwrap();
    assert_eq!(backend.take_log().len(), 1, "each refresh counts");
    assert_eq!(backend.take_unlocks(), Vec::<Bytes>::new());
}
