//! When the last successful run of a job with `--once-per` began. Only the holder of the job's lock reads and writes it.

use std::{
    ffi::OsStr,
    fs::File,
    io::{Read as _, Write as _},
    path::Path,
    time::Duration,
};

use anyhow::Result;
use jiff::Timestamp;
use nix::{
    errno::Errno,
    fcntl::{OFlag, openat},
    sys::stat::Mode,
    unistd::close,
};
use pmxcfs_client::{
    address::node_name,
    lock::place::{Place, errno, make_dirs},
};
use pmxcfs_core::{layout::JOB_RUNS, memdb::printable};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) began: u32,
    pub(super) node: String,
}

impl Run {
    fn parse(text: &[u8]) -> Option<Self> {
        let (time, node) = str::from_utf8(text).ok()?.trim().split_once(' ')?;
        Some(Self {
            began: time
                .parse::<Timestamp>()
                .ok()?
                .as_second()
                .try_into()
                .ok()?,
            node: printable(node.as_bytes()),
        })
    }

    /// The other node's clock may be a little ahead. One that is far ahead must not stop the job for that long.
    pub(super) fn is_within(&self, period: Duration, now: u32) -> bool {
        Duration::from_secs(now.abs_diff(self.began).into()) < period
    }
}

pub(super) struct LastRun {
    place: Place,
    own_node: String,
}

impl LastRun {
    pub(super) fn new(mountpoint: &Path, lock: &OsStr) -> Result<Self> {
        Ok(Self {
            place: Place::new(mountpoint, JOB_RUNS, lock),
            own_node: node_name()?,
        })
    }

    /// The root of the mount. Calls on it fail once this daemon has stopped, also if another has taken its place.
    pub(super) fn mount(&self) -> Result<File, Errno> {
        self.place.root()
    }

    /// A file without a time, as a failed first write leaves it, is no run.
    pub(super) fn read(&self) -> Result<Option<Run>, Errno> {
        let root = self.place.root()?;
        let mut file = match openat(root, &self.place.path, OFlag::O_CLOEXEC, Mode::empty()) {
            Err(Errno::ENOENT) => return Ok(None),
            opened => File::from(opened?),
        };
        let mut text = Vec::new();
        file.read_to_end(&mut text).map_err(errno)?;
        Ok(Run::parse(&text))
    }

    pub(super) fn write(&self, began: u32) -> Result<(), Errno> {
        let root = self.place.root()?;
        make_dirs(&root, &[JOB_RUNS])?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_TRUNC | OFlag::O_CLOEXEC;
        let mode = Mode::S_IRUSR | Mode::S_IWUSR;
        let mut file = File::from(openat(root, &self.place.path, flags, mode)?);
        let time = Timestamp::from_second(began.into()).unwrap_or_default();
        let line = format!("{time} {}\n", self.own_node);
        file.write_all(line.as_bytes()).map_err(errno)?;
        close(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_counts_for_one_period_whatever_clock() {
        let run = Run::parse(b"1970-01-01T00:16:40Z n2\n").unwrap();
        assert_eq!((run.began, &*run.node), (1000, "n2"));
        let counts = |now| run.is_within(Duration::from_secs(60), now);
        assert_eq!([1000, 1059, 990].map(counts), [true; 3]);
        assert_eq!([1060, 940, 0].map(counts), [false; 3]);
        assert_eq!(Run::parse(b""), None);
    }
}
