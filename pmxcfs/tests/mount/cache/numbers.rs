//! A program that keeps a file open can tell by the inode number of the name whether it still reads that file.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{Read, Write},
    os::unix::fs::{DirEntryExt, FileExt, MetadataExt},
};

use crate::common::{Mounted, eventually, ops::rename};

/// The number of `f`, on which `stat` and the listing must agree.
#[track_caller]
fn number(mounted: &Mounted) -> u64 {
    let number = fs::metadata(mounted.path("f")).unwrap().ino();
    let mut entries = fs::read_dir(mounted.root()).unwrap().map(Result::unwrap);
    let listed = entries.find(|entry| entry.file_name() == "f").unwrap();
    assert_eq!(listed.ino(), number);
    number
}

/// Opens `f`, which must show the number of its name.
#[track_caller]
fn open(mounted: &Mounted) -> (File, u64) {
    let file = File::open(mounted.path("f")).unwrap();
    let own = file.metadata().unwrap().ino();
    assert_eq!(own, number(mounted));
    (file, own)
}

fn content(file: &File) -> String {
    let mut text = [0; 100];
    let len = file.read_at(&mut text, 0).unwrap();
    String::from_utf8(text[..len].to_vec()).unwrap()
}

fn with_file() -> Mounted {
    let mounted = Mounted::new();
    mounted.backend.remote_write("f", b"old");
    mounted
}

/// Opens each version of `f` and keeps it open, while another node overwrites and replaces it.
fn each_version_gets_a_number(mounted: &Mounted) {
    let (mut old, mut numbers, mut readers) = ("old", BTreeSet::new(), Vec::new());
    for (round, new) in ["two", "much longer", "renamed", "s", "old"]
        .into_iter()
        .enumerate()
    {
        let (reader, own) = open(mounted);
        numbers.insert(own);
        if round == 2 {
            mounted.backend.remote_write("tmp", new.as_bytes());
            mounted.backend.remote(rename("tmp", "f"));
        } else {
            mounted.backend.remote_write("f", new.as_bytes());
        }
        assert!(!numbers.contains(&number(mounted)), "{new}");
        assert_eq!(content(&reader), old);
        readers.push(reader);
        old = new;
    }
    let (_reader, last) = open(mounted);
    drop(readers);
    assert_eq!(mounted.read("f"), old.as_bytes());
    assert_eq!(number(mounted), last);
}

#[test]
fn name_gets_a_number_that_no_reader_has_had() {
    each_version_gets_a_number(&with_file());
}

#[test]
fn locked_file_gets_new_numbers_and_stays_locked() {
    skip::own_process!();
    let mounted = &with_file();
    let (holder, _) = open(mounted);
    holder.lock().unwrap();
    for _ in 0..3 {
        each_version_gets_a_number(mounted);
        assert!(open(mounted).0.try_lock().is_err());
    }
}

#[test]
fn reader_beside_a_writer_can_tell_too() {
    let mounted = &with_file();
    let _writer = mounted.open("f");
    let (reader, own) = open(mounted);
    mounted.backend.remote_write("f", b"new");
    assert_ne!(number(mounted), own);
    assert_eq!(content(&reader), "old");
}

#[test]
fn outdated_descriptor_keeps_its_number() {
    let mounted = &with_file();
    for text in ["one", "two"] {
        let (reader, own) = open(mounted);
        mounted.backend.remote_write("f", text.as_bytes());
        assert_ne!(number(mounted), own);
        assert_eq!(reader.metadata().unwrap().ino(), own);
    }
}

#[test]
fn appends_keep_the_number_until_any_node_overwrites() {
    let mounted = &with_file();
    let remote = || mounted.backend.remote_write("f", b"theirs");
    let local = || fs::write(mounted.path("f"), "ours").unwrap();
    for overwrite in [&remote as &dyn Fn(), &local, &remote] {
        let ((mut reader, own), mut read) = (open(mounted), String::new());
        mounted.backend.remote_append("f", b" a");
        assert_eq!(number(mounted), own);
        mounted.sh("printf ' b' >> f");
        assert_eq!(number(mounted), own);
        eventually("the appends", || {
            reader.read_to_string(&mut read).unwrap();
            read.ends_with(" a b")
        });
        overwrite();
        assert_ne!(number(mounted), own);
        assert_eq!(content(&reader), read);
    }
}

/// `cp` and editors refuse a file whose number changes between their `stat` and their `open`.
#[test]
fn number_stays_unless_a_descriptor_is_left_behind() {
    skip::own_process!();
    for mounted in &[Mounted::new(), Mounted::standalone()] {
        fs::write(mounted.path("f"), "old").unwrap();
        let (reader, own) = open(mounted);
        fs::write(mounted.path("f"), "from here").unwrap();
        assert_eq!(
            (content(&reader), number(mounted)),
            ("from here".into(), own)
        );
    }
    let mounted = &with_file();
    let own = number(mounted);
    mounted.backend.remote_write("f", b"no reader");
    assert_eq!(number(mounted), own);
    let writer = mounted.open("f");
    mounted.backend.remote_write("f", b"a writer");
    assert_eq!(number(mounted), own);
    drop(writer);
}

#[test]
fn rename_keeps_a_new_number() {
    let mounted = &with_file();
    let _reader = open(mounted);
    mounted.backend.remote_write("f", b"new");
    let own = number(mounted);
    mounted.sh("mv f g");
    mounted.backend.remote(rename("g", "f"));
    assert_eq!(number(mounted), own);
}

/// The daemon recognizes the copies of a descriptor by their inode number.
#[test]
fn copy_of_a_descriptor_is_found_under_any_number() {
    skip::own_process!();
    let mounted = &with_file();
    let mut writer = mounted.open("f");
    for text in ["one", "two", "six"] {
        let _reader = open(mounted);
        mounted.backend.remote_write("f", text.as_bytes());
        writer.write_all(b"x").unwrap();
        for _ in 0..2 {
            drop(writer.try_clone().unwrap());
            assert_eq!(mounted.backend.content("f").unwrap(), text);
            number(mounted);
        }
    }
    drop(writer);
    assert_eq!(mounted.backend.content("f").unwrap(), "xxx");
}
