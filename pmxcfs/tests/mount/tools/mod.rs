//! Common programs on a real mount.
//!
//! Most of it is a tour of programs that are used on `/etc/pve`, each in a separate directory. A
//! stop passes if the program reports no failure, and leaves the same files as in a plain directory.
//! The heavy programs run only under `tests/tour.sh`, which installs them.

mod stops;

use std::{
    collections::BTreeMap,
    env, fs,
    path::Path,
    process::{Command, Stdio},
    thread,
};

use crate::common::{Mounted, is_installed, run, skip, text};
use stops::{STOPS, Stop};

/// Creates source files outside the mount.
const SOURCES: &str =
    "umask 022; mkdir sub; echo hello > f; echo group > g; chmod 640 g; echo deep > sub/h
    printf '#!/bin/sh\\necho ran\\n' > x; chmod 755 x; mkdir ../tmp ../home";

/// Types keys into a program that runs in a terminal.
const TYPE: &str = concat!(
    "python3 ",
    env!("CARGO_MANIFEST_DIR"),
    "/tests/mount/tools/type.py"
);

/// Contents by path.
type Files = BTreeMap<String, String>;

/// Runs a stop in a new directory; returns what went wrong.
fn run_in(dir: &Path, stop: &Stop) -> Result<(), String> {
    let outside = tempfile::tempdir().unwrap();
    let src = outside.path().join("src");
    fs::create_dir(&src).unwrap();
    fs::create_dir(dir).unwrap();
    run(Command::new("bash")
        .args(["-ec", SOURCES])
        .current_dir(&src));
    let output = Command::new("bash")
        .args(["-ec", stop.script])
        .current_dir(dir)
        .env("SRC", src)
        .env("TMP", outside.path().join("tmp"))
        .env("HOME", outside.path().join("home"))
        .env("TYPE", TYPE)
        .env("TERM", "xterm")
        .env("LC_ALL", "C.UTF-8")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let said = text(&output);
    if !output.status.success() {
        return Err(format!("{}\n{said}", output.status));
    }
    if said.contains("ermitted") || said.contains("not supported") {
        return Err(format!("it complains:\n{said}"));
    }
    Ok(())
}

/// The files that a stop publishes.
fn on_mount(mounted: &Mounted, stop: &Stop) -> Result<Files, String> {
    let dir = stop.name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    run_in(&mounted.path(&dir), stop)?;
    let tree = pmxcfs_core::dcdb::Backend::snapshot(&*mounted.backend);
    let files = tree.entries().iter().filter(|(_, entry)| !entry.is_dir());
    let files = files.filter_map(|(inode, entry)| {
        let path = String::from_utf8(tree.path_of(*inode)?).ok()?;
        let path = path.strip_prefix(&dir)?.strip_prefix('/')?.to_owned();
        Some((path, String::from_utf8_lossy(&entry.data()).into_owned()))
    });
    Ok(files.collect())
}

/// The files that a stop leaves on an ordinary file system.
fn in_plain_directory(stop: &Stop) -> Result<Files, String> {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("plain");
    run_in(&dir, stop)?;
    let paths = run(Command::new("find")
        .arg(&dir)
        .args(["-type", "f", "-printf", "%P\n"]));
    let read = |path: &str| (path.to_owned(), fs::read_to_string(dir.join(path)).unwrap());
    let files: Files = paths.lines().map(read).collect();
    // Two runs of a script that does nothing would be equal too.
    let found = files.iter().map(|(path, data)| (&**path, data.trim_end()));
    let meant = stop
        .files
        .iter()
        .map(|(path, data)| (*path, data.trim_end()));
    if BTreeMap::from_iter(found) != BTreeMap::from_iter(meant) {
        return Err(format!("found {files:?}\n instead of {:?}", stop.files));
    }
    Ok(files)
}

fn visit(mounted: &Mounted, stop: &Stop) -> Result<(), String> {
    if stop.files.is_empty() {
        return on_mount(mounted, stop).map(drop);
    }
    let (found, plain) = thread::scope(|scope| {
        let plain = scope.spawn(|| in_plain_directory(stop));
        (on_mount(mounted, stop), plain.join().unwrap())
    });
    let plain = plain.map_err(|error| format!("in a plain directory: {error}"))?;
    match found? {
        found if found == plain => Ok(()),
        found => Err(format!("found {found:?}\n instead of {plain:?}")),
    }
}

#[test]
fn common_programs_write_without_errors() {
    let mounted = Mounted::new();
    let with_heavy = env::var_os("PMXCFS_TOUR_ALL").is_some();
    let (mut failed, mut missing) = (Vec::new(), Vec::new());
    for stop in STOPS.iter().filter(|stop| with_heavy || !stop.is_heavy) {
        if let Some(program) = stop.needs.iter().find(|it| !is_installed(it)) {
            missing.push(*program);
        } else if let Err(error) = visit(&mounted, stop) {
            failed.push(format!("{}: {error}", stop.name));
        }
    }
    assert!(
        failed.is_empty(),
        "{} failed\n{}",
        failed.len(),
        failed.join("\n")
    );
    if !missing.is_empty() {
        missing.dedup();
        skip(&missing.join(", "));
    }
}

#[test]
fn directory_listing_is_refreshed_after_rewind() {
    let mounted = Mounted::new();
    mounted.sh("mkdir d; touch d/a
        python3 -c 'import os
fd = os.open(\"d\", os.O_RDONLY)
assert os.listdir(fd) == [\"a\"]
os.mkdir(\"d/b\"); os.unlink(\"d/a\")
assert os.listdir(fd) == [\"b\"]'");
}

#[test]
fn parallel_appends_lose_nothing() {
    let mounted = Mounted::new();
    mounted
        .sh("for i in $(seq 20); do (for j in $(seq 10); do echo $i.$j >> log; done) & done; wait");
    let log = mounted.backend.content("log").unwrap();
    let mut lines: Vec<_> = log
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty())
        .collect();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!(lines.len(), 200);
}
