//! Directories and virtual files.

use super::*;

#[test]
fn virtual_files_are_read_only_snapshots() {
    let (backend, fs) = setup();
    let file = open(&fs, ".version", libc::O_RDWR);
    let text = read(&fs, file);
    backend.remote_write("f", b"x");
    assert_eq!(read(&fs, file), text);
    assert_ne!(read(&fs, open(&fs, ".version", libc::O_RDONLY)), text);
    assert_eq!(errno(try_write(&fs, file, 0, b"x")), libc::EIO);
    assert_eq!(errno(unlink(&fs, ".version")), libc::EACCES);
    assert_eq!(errno(mkdir(&fs, ROOT_INO, "local")), libc::EEXIST);
    let debug = open(&fs, ".debug", libc::O_WRONLY | libc::O_TRUNC);
    assert_eq!(try_write(&fs, debug, 0, b"1\nrest"), Ok(2));
    assert_eq!(read(&fs, open(&fs, ".debug", libc::O_RDONLY)), "1\n");
    assert_eq!(errno(try_write(&fs, debug, 2, b"0\n")), libc::EIO);
}

#[test]
fn listings_hide_entries_behind_virtual_files() {
    let (backend, fs) = setup();
    backend.remote(op::create("local"));
    backend.remote(op::create("zz"));
    let handle = fs.opendir(ROOT_INO).unwrap();
    let names = list(&fs, handle, 0, usize::MAX);
    assert_eq!(names.iter().filter(|(name, _)| name == "local").count(), 1);
    assert_eq!(names.len(), 2 + Virtual::ALL.len() + 1);
    assert_eq!(list(&fs, handle, 1000, 1), []);
}

/// Lists at most `max` names from a position on, each with the position after it.
fn list(fs: &Fs, handle: u64, position: u64, max: usize) -> Vec<(String, u64)> {
    let mut names = Vec::new();
    let read = fs.read_dir(handle, position, |line| {
        let fits = names.len() < max;
        if fits {
            names.push((String::from_utf8(line.name.to_vec()).unwrap(), line.next));
        }
        fits
    });
    read.unwrap();
    names
}

#[test]
fn listing_is_refreshed_after_rewind() {
    let (backend, fs) = setup();
    mkdir(&fs, ROOT_INO, "d").unwrap();
    for name in ["a", "b", "c", "d", "e"] {
        backend.remote_write(&format!("d/{name}"), b"");
    }
    let handle = fs.opendir(ino(&fs, "d")).unwrap();
    let pieces = |start: u64| {
        let (mut names, mut at) = (String::new(), start);
        while let Some((name, next)) = list(&fs, handle, at, 2).last().cloned() {
            let first = &list(&fs, handle, at, 1)[0].0;
            names += if *first == name { "" } else { first };
            names += &name;
            at = next;
        }
        names
    };
    assert_eq!(pieces(0), "...abcde");
    // New names only appear after a restart from the beginning; removed ones disappear immediately.
    backend.remote_write("d/aa", b"");
    backend.remote(op::delete("d/c"));
    assert_eq!(pieces(3), "bde");
    assert_eq!(pieces(0), "...aaabde");
}
