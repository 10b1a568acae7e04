//! What the kernel must forget after a change.

use std::{sync::Mutex, time::Duration};

use super::*;

/// Records inodes whose attributes are dropped, and knows the threads that are running and how long attributes last.
#[derive(Clone, Debug, Default)]
struct Notified(Arc<Mutex<Vec<u64>>>, Arc<Mutex<Vec<u32>>>, Duration);

impl Notified {
    fn attached_to(fs: &Fs) -> Self {
        let kernel = Self::default();
        fs.attach(Some(Arc::new(kernel.clone())));
        kernel.take();
        kernel
    }

    fn take(&self) -> Vec<u64> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

impl Kernel for Notified {
    fn drop_attributes(&self, ino: u64) {
        self.0.lock().unwrap().push(ino);
    }

    fn drop_pages(&self, ino: u64) {
        self.drop_attributes(ino);
    }

    fn is_running(&self, thread: u32) -> bool {
        self.1.lock().unwrap().contains(&thread)
    }

    fn keeps_attributes(&self) -> Duration {
        self.2
    }
}

fn name_lasts(fs: &Fs, name: &str) -> bool {
    fs.lookup_name(ROOT_INO, name.as_bytes(), THREAD)
        .unwrap()
        .unwrap()
        .1
}

/// Opens a file for reading as the kernel does.
fn open_by_name(fs: &Fs, name: &str) -> (u64, Opened) {
    let found = fs.lookup_name(ROOT_INO, name.as_bytes(), THREAD);
    let ino = found.unwrap().unwrap().0.ino;
    fs.stat(ino, THREAD, |_| false).unwrap();
    (ino, open_inode(fs, ino).unwrap())
}

/// Whether a reader that comes by name uses the kernel's pages.
fn is_cached(fs: &Arc<Fs>, name: &str) -> bool {
    let (_, file) = open_by_name(fs, name);
    release(fs, file);
    !file.uncached
}

fn open_inode(fs: &Fs, ino: u64) -> Result<Opened, Halt> {
    let request = request(libc::O_RDONLY);
    fs.open_latest(
        ino,
        OpenRequest {
            pid: THREAD,
            ..request
        },
    )
}

#[test]
fn changed_file_keeps_its_inode_and_is_cached_again() {
    let (backend, fs) = setup();
    backend.remote_write("f", b"1");
    let (before, first) = open_by_name(&fs, "f");
    backend.remote_write("f", b"22");
    assert_eq!(open_inode(&fs, before), Err(Halt::Contested(before)));
    release(&fs, first);
    // Without a lookup, the kernel may still have the old size.
    let early = open_inode(&fs, before).unwrap();
    assert!(early.uncached);
    let (after, second) = open_by_name(&fs, "f");
    assert!(after == before && !second.uncached && !fs.keeps_pages(after));
    release(&fs, second);
    assert!(fs.keeps_pages(after) && !name_lasts(&fs, "f"));
}

#[test]
fn open_waits_for_old_size_to_expire_unless_kernel_has_replaced_it() {
    let (backend, fs) = setup();
    let kernel = Notified(Arc::default(), Arc::default(), Duration::from_secs(3600));
    fs.attach(Some(Arc::new(kernel)));
    backend.remote_write("f", b"1");
    let (file, first) = open_by_name(&fs, "f");
    release(&fs, first);
    let waits = || matches!(open_inode(&fs, file), Err(Halt::OldSize(_)));
    backend.remote_write("f", b"22");
    assert!(waits());
    // A change cancels the answers before it, and the request that crosses it.
    for _ in 0..2 {
        fs.stat(file, THREAD, |_| false).unwrap();
    }
    backend.remote_write("f", b"333");
    for _ in 0..2 {
        assert!(waits());
        fs.stat(file, THREAD, |_| false).unwrap();
    }
    assert!(!waits());
}

#[test]
fn pages_are_bypassed_while_a_thread_may_cut_them_at_an_old_size() {
    let (backend, fs) = setup();
    let kernel = Notified::attached_to(&fs);
    backend.remote_write("f", b"1");
    let file = ino(&fs, "f");
    backend.remote_write("f", b"22");
    fs.stat(file, THREAD + 1, |_| false).unwrap();
    kernel.1.lock().unwrap().push(THREAD + 1);
    assert!(is_cached(&fs, "f"), "it has the right size");
    backend.remote_write("f", b"333");
    assert!(!is_cached(&fs, "f") && !is_cached(&fs, "f"));
    kernel.1.lock().unwrap().clear();
    assert!(is_cached(&fs, "f"));
}

#[test]
fn pages_are_used_again_after_any_number_of_finished_threads() {
    let (backend, fs) = setup();
    backend.remote_write("f", b"1");
    let file = ino(&fs, "f");
    backend.remote_write("f", b"22");
    for thread in 100..1000 {
        fs.stat(file, thread, |_| false).unwrap();
    }
    assert!(is_cached(&fs, "f"));
}

#[test]
fn pages_are_bypassed_after_an_answer_to_an_unknown_thread() {
    let (backend, fs) = setup();
    backend.remote_write("f", b"1");
    let file = ino(&fs, "f");
    backend.remote_write("f", b"22");
    fs.stat(file, 0, |_| false).unwrap();
    backend.remote_write("f", b"333");
    assert!(!is_cached(&fs, "f"));
}

#[test]
fn slow_reader_is_not_disturbed_by_a_reused_number() {
    let (backend, fs) = setup();
    backend.remote_write("f", b"first");
    let (number, slow) = open_by_name(&fs, "f");
    // After an append, the number can be used again.
    backend.remote_write("f", b"first!");
    fs.decide(number, |_| false);
    assert_eq!(open_inode(&fs, number), Err(FsError::Stale.into()));
    release(&fs, slow);
    fs.forget(number, 1);
    // The thread that was sent back finds the number again, and is late once more.
    let found = fs.lookup_name(ROOT_INO, b"f", THREAD).unwrap().unwrap();
    assert_eq!(found.0.ino, number);
    let _slow = open(&fs, "f", libc::O_RDONLY);
    backend.remote_write("f", b"the third");
    fs.decide(number, |_| false);
    open_inode(&fs, number).unwrap();
    assert_eq!(fs.getattr(number).unwrap().size, 6);
}

#[test]
fn inode_of_slow_reader_is_only_taken_by_who_comes_without_a_name() {
    let (backend, fs) = setup();
    backend.remote_write("f", b"old");
    let (old, slow) = open_by_name(&fs, "f");
    backend.remote_write("f", b"newer");
    fs.decide(old, |_| false);
    assert_eq!(open_inode(&fs, old), Err(FsError::Stale.into()));
    let (new, by_name) = open_by_name(&fs, "f");
    assert!(new != old && read(&fs, by_name) == "newer" && read(&fs, slow) == "old");
    assert_eq!(open_inode(&fs, old), Err(FsError::Stale.into()));
    assert_eq!(read(&fs, open_inode(&fs, old).unwrap()), "newer");
}

#[test]
fn name_that_exists_again_is_not_dropped() {
    let (backend, fs) = setup();
    assert_eq!(fs.directory_to_notify(ROOT_INO, b"d"), Some(ROOT_INO));
    backend.remote(op::mkdir("d"));
    assert_eq!(fs.directory_to_notify(ROOT_INO, b"d"), None);
}

#[test]
fn name_of_old_empty_directory_is_cached_unless_it_is_a_lock() {
    let (backend, fs) = setup();
    let priv_dir = mkdir(&fs, ROOT_INO, "priv").unwrap();
    let locks = mkdir(&fs, priv_dir, "lock").unwrap();
    for path in ["firewall", "priv/lock/held"] {
        backend.remote(op::mkdir(path));
        backend.remote(op::touch(path, NOW - 600));
    }
    assert!(name_lasts(&fs, "firewall"));
    let (_, lasts) = fs.lookup_name(locks, b"held", THREAD).unwrap().unwrap();
    assert!(!lasts);
    backend.remote(op::touch("firewall", NOW - 599));
    assert!(!name_lasts(&fs, "firewall"));
}

#[test]
fn removed_directory_is_stale_if_its_name_was_cached() {
    let (backend, fs) = setup();
    let [empty, full] = ["empty", "full"].map(|name| mkdir(&fs, ROOT_INO, name).unwrap());
    backend.remote(op::touch("empty", NOW));
    let kernel = Notified::attached_to(&fs);
    backend.remote_write("full/f", b"");
    assert!(name_lasts(&fs, "full") && !name_lasts(&fs, "empty"));
    for path in ["full/f", "full", "empty"] {
        backend.remote(op::delete(path));
    }
    assert_eq!(kernel.take(), [ROOT_INO, full, empty]);
    assert_eq!(fs.getattr(full), Err(FsError::Stale));
    assert_eq!(fs.getattr(empty), Err(FsError::NotFound));
}

#[test]
fn moved_file_gets_another_inode() {
    let (backend, fs) = setup();
    backend.remote_write("a", b"x");
    let before = ino(&fs, "a");
    backend.remote(op::rename("a", "b"));
    let after = ino(&fs, "b");
    assert_ne!(before, after);
    assert_eq!(fs.getattr(after).unwrap().ino, before);
    let names = fs.invalidations().next_names().unwrap().names;
    assert_eq!(names, [(ROOT_INO, Name::from(&b"a"[..]))].into());
}

#[test]
fn moved_file_gets_another_inode_while_it_is_written() {
    let (backend, fs) = setup();
    let (file, before) = (create(&fs, "a"), ino(&fs, "a"));
    backend.remote(op::rename("a", "b"));
    let after = ino(&fs, "b");
    assert_ne!(before, after);
    assert!(!fs.getattr(before).unwrap().lasting && !fs.getattr(after).unwrap().lasting);
    write(&fs, file, 0, b"text");
    assert_eq!(fs.getattr(after).unwrap().size, 4);
    release(&fs, file);
    assert_eq!(backend.content("b").unwrap(), "text");
}

#[test]
fn moved_directory_gets_another_inode_and_keeps_the_old_one() {
    let (backend, fs) = setup();
    let before = mkdir(&fs, ROOT_INO, "a").unwrap();
    backend.remote(op::rename("a", "b"));
    assert_ne!(before, ino(&fs, "b"));
    mkdir(&fs, before, "inner").unwrap();
    assert!(fs.snapshot().find(b"b/inner").is_some());
}

#[test]
fn replaced_file_can_be_read_until_it_is_forgotten() {
    let (backend, fs) = with_file("f", b"old");
    put(&fs, &backend, "tmp", b"newer");
    let found = ino(&fs, "f");
    rename(&fs, "tmp", "f").unwrap();
    assert_eq!(fs.getattr(found).unwrap().size, 3);
    assert_eq!(fs.open(found, request(libc::O_WRONLY)), Err(FsError::Stale));
    let file = fs.open(found, request(libc::O_RDONLY)).unwrap();
    assert_eq!(read(&fs, file), "old");
    release(&fs, file);
    fs.forget(found, 2);
    assert_eq!(fs.getattr(found), Err(FsError::Stale));
}

#[test]
fn writer_that_found_old_version_writes_to_new_one() {
    let (backend, fs) = setup();
    let kernel = Notified::attached_to(&fs);
    backend.remote_write("f", b"old");
    let (found, slow) = open_by_name(&fs, "f");
    backend.remote_write("f", b"newer");
    let current = ino(&fs, "f");
    kernel.take();
    let writer = fs.open(found, request(libc::O_RDWR)).unwrap();
    assert_eq!(kernel.take(), [found, current]);
    write(&fs, writer, 0, b"N");
    let reader = open(&fs, "f", libc::O_RDONLY);
    assert!(reader.uncached && !fs.keeps_pages(found));
    assert_eq!(read(&fs, reader), "Newer");
    release(&fs, writer);
    release(&fs, reader);
    release(&fs, slow);
    assert!(!open_by_name(&fs, "f").1.uncached);
}

/// Invalidating pages waits for writes, and cannot be interrupted by a kill.
#[test]
fn pages_are_invalidated_only_for_their_readers() {
    for (flags, expected) in [
        (libc::O_WRONLY, Invalidation::Attributes),
        (libc::O_RDWR, Invalidation::Content),
    ] {
        let (backend, fs) = setup();
        backend.remote_write("f", b"old");
        open(&fs, "f", flags);
        backend.remote_write("f", b"new");
        let sent = Mutex::new(Vec::new());
        for (ino, stale) in fs.invalidations().next_inodes().unwrap().inodes {
            fs.invalidate(ino, stale, |_, stale| sent.lock().unwrap().push(stale));
        }
        assert_eq!(sent.into_inner().unwrap(), [expected]);
    }
}

#[test]
fn reader_that_found_old_version_keeps_it() {
    let (backend, fs) = setup();
    backend.remote_write("f", b"first");
    let writer = open(&fs, "f", libc::O_WRONLY);
    backend.remote_write("f", b"second");
    let found = ino(&fs, "f");
    let _slow = open(&fs, "f", libc::O_RDONLY);
    release(&fs, writer);
    backend.remote_write("f", b"third, and longer");
    let reader = fs.open(found, request(libc::O_RDONLY)).unwrap();
    assert!(reader.uncached);
    assert_eq!(read(&fs, reader), "second");
    backend.remote_write("f", b"fourth");
    assert_eq!(read(&fs, reader), "second");
}
