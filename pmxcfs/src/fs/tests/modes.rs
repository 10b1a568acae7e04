//! Modes requested by programs, and hard links.

use super::*;

fn set_mode(fs: &Arc<Fs>, ino: u64, mode: u32, pid: u32) -> Result<u16, FsError> {
    let set = SetAttr {
        mode: Some(mode),
        pid,
        ..SetAttr::default()
    };
    let set = fs.setattr(ino, None, &set)?;
    assert_eq!(set.mode, fs.getattr(ino).unwrap().mode);
    Ok(set.mode)
}

/// Creates a file like `mkstemp`.
fn reserve(fs: &Arc<Fs>, name: &str, pid: u32) -> Opened {
    let request = OpenRequest {
        flags: libc::O_CREAT | libc::O_EXCL | libc::O_RDWR,
        pid,
        mode: 0o600,
    };
    wait(|done| fs.create_then(ROOT_INO, name.as_bytes(), request, done))
        .unwrap()
        .1
}

#[test]
fn new_file_is_private_until_published() {
    let (_, fs) = setup();
    let file = create(&fs, "f");
    let f = ino(&fs, "f");
    assert_eq!(set_mode(&fs, f, 0o700, 1), Err(FsError::NotPermitted));
    assert_eq!(set_mode(&fs, f, 0o700, 0), Ok(0o600));
    write(&fs, file, 0, b"secret");
    assert_eq!(set_mode(&fs, f, 0o600, 1), Ok(0o600));
    assert!(!fs.getattr(f).unwrap().lasting);
    assert_eq!(set_mode(&fs, f, 0o644, 1), Ok(0o640));
    assert_eq!(set_mode(&fs, f, 0o600, 1), Ok(0o600));
    flush(&fs, file).unwrap();
    assert_eq!(fs.getattr(f).unwrap().mode, 0o640);
    assert_eq!(set_mode(&fs, f, 0o600, 1), Err(FsError::NotPermitted));
    release(&fs, file);
    assert_eq!(set_mode(&fs, f, 0o600, 1), Err(FsError::NotPermitted));
}

#[test]
fn lasting_private_mode_is_rejected() {
    let (_, fs) = setup();
    let file = create(&fs, "f");
    write(&fs, file, 0, b"secret");
    // Programs that copy files set the owner first.
    let set = SetAttr {
        gid: Some(0),
        ..SetAttr::default()
    };
    fs.setattr(ino(&fs, "f"), None, &set).unwrap();
    let refused = set_mode(&fs, ino(&fs, "f"), 0o600, 1);
    assert_eq!(refused, Err(FsError::NotPermitted));
    assert_eq!(set_mode(&fs, ino(&fs, "f"), 0o644, 1), Ok(0o640));
}

#[test]
fn rewritten_content_can_be_private() {
    let (_, fs) = with_file("f", b"old");
    let file = open(&fs, "f", libc::O_WRONLY);
    let f = ino(&fs, "f");
    assert_eq!(set_mode(&fs, f, 0o600, 1), Err(FsError::NotPermitted));
    write(&fs, file, 0, b"new");
    assert_eq!(set_mode(&fs, f, 0o600, 1), Ok(0o600));
    release(&fs, file);
    assert_eq!(fs.getattr(f).unwrap().mode, 0o640);
}

#[test]
fn reserved_name_accepts_any_mode() {
    let (_, fs) = setup();
    let file = reserve(&fs, "t", 7);
    release(&fs, file);
    let t = ino(&fs, "t");
    let file = open(&fs, "t", libc::O_WRONLY | libc::O_TRUNC);
    write(&fs, file, 0, b"moved here");
    release(&fs, file);
    assert_eq!(set_mode(&fs, t, 0o600, 7), Ok(0o640));
    assert_eq!(set_mode(&fs, t, 0o600, 8), Err(FsError::NotPermitted));
    rename(&fs, "t", "f").unwrap();
    assert_eq!(set_mode(&fs, t, 0o600, 7), Err(FsError::NotPermitted));

    let file = reserve(&fs, "secret", 7);
    write(&fs, file, 0, b"secret");
    release(&fs, file);
    let refused = set_mode(&fs, ino(&fs, "secret"), 0o600, 7);
    assert_eq!(refused, Err(FsError::NotPermitted));
}

#[test]
fn directory_accepts_temporary_mode_once() {
    let (_, fs) = setup();
    let d = mkdir(&fs, ROOT_INO, "d").unwrap();
    let set = |mode, is_passing| {
        let set = SetAttr {
            mode: Some(mode),
            pid: 7,
            is_passing,
            ..SetAttr::default()
        };
        fs.setattr(d, None, &set).map(|attr| attr.mode)
    };
    assert_eq!(set(0o700, false), Err(FsError::NotPermitted));
    assert_eq!(set(0o700, true), Ok(0o755));
    assert_eq!(set(0o700, true), Err(FsError::NotPermitted));
    assert_eq!(set(0o755, false), Ok(0o755));
}

fn link(fs: &Arc<Fs>, old: &str, new: &str) -> Result<Attr, FsError> {
    let old = ino(fs, old);
    wait(|done| fs.link_then(old, ROOT_INO, new.as_bytes(), done))
}

#[test]
fn hard_link_is_copy() {
    let (backend, fs) = with_file("f", b"old");
    let copy = link(&fs, "f", "f.old").unwrap();
    assert_eq!((copy.size, copy.nlink), (3, 1));
    assert_ne!(copy.ino, ino(&fs, "f"));
    put(&fs, &backend, "f", b"new");
    assert_eq!(backend.content("f.old").unwrap(), "old");
    assert_eq!(link(&fs, "f", "f.old"), Err(FsError::Exists));
    put(&fs, &backend, "empty", b"");
    assert_eq!(link(&fs, "empty", "empty~").unwrap().size, 0);
}

#[test]
fn misleading_hard_link_is_rejected() {
    let (backend, fs) = with_file("f", b"old");
    let file = open(&fs, "f", libc::O_WRONLY);
    assert_eq!(link(&fs, "f", "f~"), Err(FsError::NotPermitted));
    release(&fs, file);
    assert_eq!(link(&fs, "f", "g"), Err(FsError::NotPermitted));
    assert_eq!(
        link(&fs, ".version", ".version~"),
        Err(FsError::NotPermitted)
    );
    let dir = mkdir(&fs, ROOT_INO, "d").unwrap();
    let elsewhere = wait(|done| fs.link_then(ino(&fs, "f"), dir, b"f~", done));
    assert_eq!(elsewhere, Err(FsError::NotPermitted));
    // A failed link leaves nothing behind.
    backend.fail_second(ProposeError::NoSpace("full".into()));
    assert_eq!(errno(link(&fs, "f", "f~")), libc::ENOSPC);
    assert_eq!(backend.content("f~"), None);
}
