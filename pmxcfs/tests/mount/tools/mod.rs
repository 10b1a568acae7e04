//! Common programs on a real mount.
//!
//! Most of it is a tour of programs that are used on `/etc/pve`, each in a separate directory. A
//! stop passes if the program reports no failure, the files are as expected, and nothing else is
//! left. The programs in `tests/scripts/setup.sh` must be installed; `tests/tour.sh` installs the heavier
//! ones and requires all of them.

mod stops;

use std::{
    collections::BTreeMap,
    env, fs,
    path::Path,
    process::{Command, Output, Stdio},
};

use crate::common::{Mounted, is_installed, run, text};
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

/// Whether a program that is not installed makes the test fail.
fn requires(stop: &Stop) -> bool {
    let is_set = |name| env::var_os(name).is_some_and(|value| value == "1");
    is_set("PMXCFS_TOUR_ALL") || !stop.is_heavy && is_set("PMXCFS_TEST_ALL")
}

struct Tour {
    mounted: Mounted,
    outside: tempfile::TempDir,
}

impl Tour {
    fn new() -> Self {
        let outside = tempfile::tempdir().unwrap();
        fs::create_dir(outside.path().join("src")).unwrap();
        let src = outside.path().join("src");
        run(Command::new("bash").args(["-ec", SOURCES]).current_dir(src));
        Self {
            mounted: Mounted::new(),
            outside,
        }
    }

    /// Runs a stop; returns what went wrong.
    fn visit(&self, stop: &Stop) -> Result<(), String> {
        let name: String = stop
            .name
            .chars()
            .map(|c| if c.is_ascii_alphanumeric() { c } else { '_' })
            .collect();
        let dir = self.mounted.path(&name);
        fs::create_dir(&dir).map_err(|error| error.to_string())?;
        let output = self.run(stop, &dir);
        let said = text(&output);
        if !output.status.success() {
            return Err(format!("{}\n{said}", output.status));
        }
        if said.contains("ermitted") || said.contains("not supported") {
            return Err(format!("it complains:\n{said}"));
        }
        let found = self.files(&name);
        let expected: BTreeMap<String, String> = stop
            .files
            .iter()
            .map(|(path, data)| ((*path).to_owned(), (*data).to_owned()))
            .collect();
        if stop.files.is_empty() || found == expected {
            return Ok(());
        }
        Err(format!("found {found:?}\n instead of {expected:?}\n{said}"))
    }

    fn run(&self, stop: &Stop, dir: &Path) -> Output {
        let outside = self.outside.path();
        Command::new("bash")
            .args(["-ec", stop.script])
            .current_dir(dir)
            .env("SRC", outside.join("src"))
            .env("TMP", outside.join("tmp"))
            .env("HOME", outside.join("home"))
            .env("TYPE", TYPE)
            .env("TERM", "xterm")
            .env("LC_ALL", "C.UTF-8")
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }

    /// Published files in a directory, with their content.
    fn files(&self, dir: &str) -> BTreeMap<String, String> {
        let tree = pmxcfs::dcdb::Backend::snapshot(&*self.mounted.backend);
        let files = tree.entries().iter().filter(|(_, entry)| !entry.is_dir());
        files
            .filter_map(|(inode, entry)| {
                let path = String::from_utf8(tree.path_of(*inode)?).ok()?;
                let path = path.strip_prefix(dir)?.strip_prefix('/')?.to_owned();
                Some((path, String::from_utf8_lossy(&entry.data()).into_owned()))
            })
            .collect()
    }
}

#[test]
fn common_programs_write_without_errors() {
    let tour = Tour::new();
    let (mut failed, mut left_out) = (Vec::new(), Vec::new());
    for stop in STOPS {
        let missing: Vec<_> = stop
            .needs
            .iter()
            .filter(|program| !is_installed(program))
            .collect();
        if !missing.is_empty() {
            if requires(stop) {
                failed.push(format!("{}: {missing:?} is not installed", stop.name));
            }
            left_out.push(stop.name);
        } else if let Err(error) = tour.visit(stop) {
            failed.push(format!("{}: {error}", stop.name));
        }
    }
    eprintln!(
        "{} of {} stops visited; left out, not installed: {left_out:?}",
        STOPS.len() - left_out.len(),
        STOPS.len()
    );
    assert!(
        failed.is_empty(),
        "{} failed\n{}",
        failed.len(),
        failed.join("\n")
    );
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
