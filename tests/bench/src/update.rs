//! An update as Proxmox VE makes it: it takes a lock, writes a temporary file, renames it, and releases
//! the lock.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};

use lab::files;
use lab::wait::now;

/// The file that is updated.
pub(super) const UPDATED: &str = "bench.cfg";
/// Size of a typical configuration file.
const SIZE: usize = 400;

/// Updates one file of a mount again and again.
pub(super) struct Updater {
    lock: PathBuf,
    file: PathBuf,
    /// How many updates it has begun.
    pub(super) count: usize,
    /// The longest system call so far.
    pub(super) longest_call: Duration,
}

impl Updater {
    pub(super) fn new(root: &Path) -> Result<Self> {
        fs::create_dir_all(root.join("priv/lock"))?;
        Ok(Self {
            lock: root.join("priv/lock/file-bench_cfg"),
            file: root.join(UPDATED),
            count: 0,
            longest_call: Duration::ZERO,
        })
    }

    /// Makes an update, and returns how long it took.
    pub(super) fn update(&mut self) -> io::Result<Duration> {
        self.count += 1;
        let temporary = files::own_temporary(&self.file);
        let (content, start) = (content(self.count), now());
        let longest = &mut self.longest_call;
        timed(longest, || fs::create_dir(&self.lock))?;
        let mut file = timed(longest, || File::create_new(&temporary))?;
        timed(longest, || file.write_all(&content))?;
        timed(longest, || files::close(file))?;
        timed(longest, || fs::rename(&temporary, &self.file))?;
        timed(longest, || fs::remove_dir(&self.lock))?;
        Ok(start.elapsed())
    }
}

/// Checks that a mount shows the last of so many updates: a benchmark of lost writes would be worthless.
pub(super) fn check(root: &Path, count: usize) -> Result<()> {
    ensure!(
        fs::read(root.join(UPDATED))? == content(count),
        "the last update is lost"
    );
    Ok(())
}

fn content(count: usize) -> Vec<u8> {
    let mut text = format!("# update {count}\n").into_bytes();
    text.resize(SIZE, b'c');
    text
}

fn timed<T>(longest: &mut Duration, call: impl FnOnce() -> T) -> T {
    let start = now();
    let result = call();
    *longest = start.elapsed().max(*longest);
    result
}
