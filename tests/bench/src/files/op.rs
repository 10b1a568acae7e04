//! The measured operations.

use std::fs::{self, File, OpenOptions};
use std::hint::black_box;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Barrier;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde::Serialize;

use super::target::{LIST_ENTRIES, READ_FILES, READ_SIZE};
use lab::files;
use lab::threads::in_parallel;
use lab::wait::now;

/// Size of a typical small configuration file.
const SMALL: usize = 400;
/// How many times as large a file such as the `user.cfg` of a large installation is.
const LARGER: usize = 150;
/// One appended line.
const LINE: usize = 64;
/// Size of the big file, and of each write to it.
const BIG: usize = 512 * 1024;
const PIECE: usize = 4096;
/// Number of concurrent writers.
const WRITERS: u32 = 16;
/// Number of other operations for each big one.
const OPS_PER_BIG: u32 = 50;

/// The variable with the directories of Proxmox VE's Perl modules.
const PERL_MODULES: &str = "PMXCFS_PVE_PERL";

/// Saves the [`content`] so many times, and prints the seconds of each save.
const SAVES: &str = r##"
use PVE::File; use Time::HiRes qw(clock_gettime CLOCK_MONOTONIC);
my ($path, $count, $size) = @ARGV;
for (0 .. $count - 1) {
    my $text = substr("# change $_\n" . "c" x $size, 0, $size);
    my $start = clock_gettime(CLOCK_MONOTONIC);
    PVE::File::file_set_contents($path, $text);
    printf "%.9f\n", clock_gettime(CLOCK_MONOTONIC) - $start;
}
"##;

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Op {
    /// Create a file of 400 bytes.
    Create,
    /// Write 400 bytes to a temporary file and rename it over an existing one, as Proxmox VE does.
    Replace,
    /// The same with 60 kB.
    Larger,
    /// The same with 400 bytes, under a lock.
    Update,
    /// Replace it with Proxmox VE's file_set_contents, from the directories in PMXCFS_PVE_PERL.
    Perl,
    /// Append 64 bytes to a file.
    Append,
    /// Open, read and close a file of 4 KiB.
    Read,
    /// Read the attributes of a file.
    Stat,
    /// List a directory of 100 entries.
    Readdir,
    /// Create a directory and remove it.
    Mkdir,
    /// Write 512 KiB to a file, 4 KiB at a time.
    Big,
    /// Sixteen writers, each rewriting its own file (open, truncate, write, close).
    Parallel,
    /// Sixteen writers, each replacing its own file by tmp+rename, all in one directory.
    Replacers,
    /// Replace the 400 bytes of a file (open, truncate, write, close); a put for etcd.
    Overwrite,
    /// The same with fsync; also a put for etcd.
    Fsync,
}

impl Op {
    /// All kinds that need no other program, in the order in which they are measured.
    pub const ALL: [Self; 14] = [
        Self::Create,
        Self::Replace,
        Self::Larger,
        Self::Update,
        Self::Append,
        Self::Overwrite,
        Self::Fsync,
        Self::Read,
        Self::Stat,
        Self::Readdir,
        Self::Mkdir,
        Self::Big,
        Self::Parallel,
        Self::Replacers,
    ];

    /// Name in reports.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Replace => "replace",
            Self::Larger => "replace 60K",
            Self::Update => "locked update",
            Self::Perl => "from Perl",
            Self::Append => "append",
            Self::Overwrite => "overwrite",
            Self::Fsync => "with fsync",
            Self::Read => "read",
            Self::Stat => "stat",
            Self::Readdir => "readdir",
            Self::Mkdir => "mkdir+rmdir",
            Self::Big => "512K by 4K",
            Self::Parallel => "16 writers",
            Self::Replacers => "16 replacers",
        }
    }

    /// Whether it changes the tree.
    #[must_use]
    pub(crate) fn is_change(self) -> bool {
        !matches!(self, Self::Read | Self::Stat | Self::Readdir)
    }

    /// How many operations of this kind are in a round of `ops`.
    pub(super) fn count(self, ops: u32) -> u32 {
        match self {
            Self::Big => ops.div_ceil(OPS_PER_BIG),
            Self::Parallel | Self::Replacers => ops.next_multiple_of(WRITERS),
            _ => ops,
        }
    }

    /// Creates what the operation needs.
    pub(super) fn prepare(self, work: &Path) -> Result<()> {
        match self {
            Self::Replace
            | Self::Larger
            | Self::Update
            | Self::Perl
            | Self::Overwrite
            | Self::Fsync => fs::write(file(work, 0), b"old")?,
            Self::Append => fs::write(file(work, 0), b"")?,
            Self::Parallel | Self::Replacers => {
                for writer in 0..WRITERS {
                    fs::write(file(work, writer), b"old")?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Performs the operation `count` times and returns the duration of each.
    pub(super) fn run(self, work: &Path, count: u32) -> Result<Vec<Duration>> {
        match self {
            Self::Parallel => return parallel(work, count / WRITERS, rewrite),
            Self::Replacers => return parallel(work, count / WRITERS, replace),
            Self::Perl => return from_perl(&file(work, 0), count),
            _ => {}
        }
        (0..count).map(|i| timed(|| self.once(work, i))).collect()
    }

    fn once(self, work: &Path, i: u32) -> Result<()> {
        match self {
            Self::Create => Ok(files::create_with(&file(work, i), &content(i))?),
            Self::Replace | Self::Replacers | Self::Perl => replace(&file(work, 0), &content(i)),
            Self::Larger => replace(&file(work, 0), &content(i).repeat(LARGER)),
            Self::Update => {
                let lock = work.join("write/lock");
                fs::create_dir(&lock)?;
                replace(&file(work, 0), &content(i))?;
                Ok(fs::remove_dir(&lock)?)
            }
            Self::Overwrite | Self::Parallel => rewrite(&file(work, 0), &content(i)),
            Self::Fsync => rewrite_synced(&file(work, 0), &content(i)),
            Self::Append => Ok(files::append(&file(work, 0), &line(i))?),
            Self::Read => read(&work.join(format!("read/{}", i % READ_FILES))),
            Self::Stat => stat(&work.join(format!("read/{}", i % READ_FILES))),
            Self::Readdir => list(&work.join("list")),
            Self::Mkdir => {
                let dir = work.join("write/d");
                fs::create_dir(&dir)?;
                Ok(fs::remove_dir(&dir)?)
            }
            Self::Big => big(&file(work, i)),
        }
    }

    /// Checks the result: a benchmark of lost writes would be worthless.
    pub(super) fn check(self, work: &Path, count: u32) -> Result<()> {
        let last = count.saturating_sub(1);
        match self {
            Self::Create => same(&file(work, last), &content(last)),
            Self::Replace | Self::Update | Self::Perl | Self::Overwrite | Self::Fsync => {
                same(&file(work, 0), &content(last))
            }
            Self::Larger => same(&file(work, 0), &content(last).repeat(LARGER)),
            Self::Append => {
                let lines: Vec<u8> = (0..count).flat_map(line).collect();
                same(&file(work, 0), &lines)
            }
            Self::Big => same(&file(work, last), &vec![b'b'; BIG]),
            Self::Parallel | Self::Replacers => {
                let last = content(count / WRITERS - 1);
                (0..WRITERS).try_for_each(|writer| same(&file(work, writer), &last))
            }
            Self::Read | Self::Stat | Self::Readdir | Self::Mkdir => Ok(()),
        }
    }

    /// Removes what the operation left behind.
    pub(super) fn tidy(self, work: &Path) -> Result<()> {
        if !self.is_change() {
            return Ok(());
        }
        for entry in fs::read_dir(work.join("write"))? {
            fs::remove_file(entry?.path())?;
        }
        Ok(())
    }
}

pub(super) fn timed(operation: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let start = now();
    operation()?;
    Ok(start.elapsed())
}

fn parallel(
    work: &Path,
    each: u32,
    change: fn(&Path, &[u8]) -> Result<()>,
) -> Result<Vec<Duration>> {
    let barrier = Barrier::new(usize::try_from(WRITERS)?);
    let one = |writer: u32| -> Result<Vec<Duration>> {
        let path = file(work, writer);
        barrier.wait();
        (0..each)
            .map(|i| timed(|| change(&path, &content(i))))
            .collect()
    };
    let times: Result<Vec<_>> = in_parallel(0..WRITERS, one).into_iter().collect();
    Ok(times?.concat())
}

fn file(work: &Path, i: u32) -> PathBuf {
    work.join(format!("write/{i}"))
}

/// Content that differs for each operation, so that each one is a change.
pub(super) fn content(i: u32) -> Vec<u8> {
    let mut text = format!("# change {i}\n").into_bytes();
    text.resize(SMALL, b'c');
    text
}

fn line(i: u32) -> Vec<u8> {
    let mut text = format!("line {i}").into_bytes();
    text.resize(LINE - 1, b' ');
    text.push(b'\n');
    text
}

fn replace(path: &Path, data: &[u8]) -> Result<()> {
    Ok(files::save(path, data)?)
}

fn from_perl(path: &Path, count: u32) -> Result<Vec<Duration>> {
    let modules = std::env::var_os(PERL_MODULES).with_context(|| format!("set {PERL_MODULES}"))?;
    let mut perl = Command::new("perl");
    perl.env("PERL5LIB", modules).args(["-e", SAVES]).arg(path);
    let output = perl.args([count.to_string(), SMALL.to_string()]).output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let seconds = |line: &str| Ok(Duration::from_secs_f64(line.parse()?));
    str::from_utf8(&output.stdout)?
        .lines()
        .map(seconds)
        .collect()
}

fn rewrite(path: &Path, data: &[u8]) -> Result<()> {
    Ok(files::rewrite(path, data)?)
}

fn rewrite_synced(path: &Path, data: &[u8]) -> Result<()> {
    let mut file = OpenOptions::new().write(true).truncate(true).open(path)?;
    file.write_all(data)?;
    file.sync_all()?;
    Ok(files::close(file)?)
}

fn read(path: &Path) -> Result<()> {
    let mut buffer = [0; READ_SIZE];
    File::open(path)?.read_exact(&mut buffer)?;
    black_box(buffer);
    Ok(())
}

fn stat(path: &Path) -> Result<()> {
    black_box(fs::symlink_metadata(path)?);
    Ok(())
}

fn list(path: &Path) -> Result<()> {
    let count = fs::read_dir(path)?.count();
    ensure!(
        Ok(count) == usize::try_from(LIST_ENTRIES),
        "{count} entries listed"
    );
    Ok(())
}

fn big(path: &Path) -> Result<()> {
    let mut file = File::create(path)?;
    for _ in 0..BIG / PIECE {
        file.write_all(&[b'b'; PIECE])?;
    }
    Ok(())
}

fn same(path: &Path, expected: &[u8]) -> Result<()> {
    let found = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(
        found == expected,
        "{} does not hold what was written",
        path.display()
    );
    Ok(())
}
