//! The files of the log. Each is named by the time of its first record, so that old records are
//! deleted with their file; only a request to forget a path rewrites any.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use nix::sys::statvfs::fstatvfs;

use super::{
    edge::{Edge, Log},
    record::Entry,
};
use crate::files;

/// Number of files that share the limits.
const SEGMENTS: u64 = 8;
/// This much space, in bytes, is left to the database.
const ROOM_MIN: u64 = 64 << 20;
/// Records are written when so many bytes are waiting, or at the end of a round.
const BUFFER_MAX: usize = 1 << 20;

/// How much of the history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Size of all files together, in bytes.
    pub size: u64,
    /// Age in seconds.
    pub age: u64,
}

#[derive(Debug)]
struct Segment {
    number: u64,
    file: File,
    len: u64,
    /// Where its last edge begins, if a later one will replace that.
    open_at: Option<u64>,
}

/// Appends records, and deletes old files.
#[derive(Debug)]
pub(super) struct Segments {
    dir: PathBuf,
    limits: Limits,
    current: Option<Segment>,
    buffer: Vec<u8>,
}

/// Creates the directory of the log, which only root can read.
pub(super) fn create_directory(dir: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Numbers of the existing segments, oldest first. Each is the time, in seconds since 1970, at which
/// the segment was begun.
fn numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for item in fs::read_dir(dir)? {
        let name = item?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(SUFFIX));
        numbers.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// The whole log.
pub(super) fn read(dir: &Path) -> io::Result<Log> {
    let mut log = Log::default();
    for number in numbers(dir)? {
        match fs::read(path(dir, number)) {
            // The daemon has just deleted it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            content => log.read(content?.into()),
        }
    }
    Ok(log)
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number}{SUFFIX}"))
}

impl Segments {
    pub(super) fn new(dir: PathBuf, limits: Limits) -> Self {
        Self {
            dir,
            limits,
            current: None,
            buffer: Vec::new(),
        }
    }

    /// Appends an edge; `now` is in seconds since 1970. Returns the numbers of the segment and of
    /// the oldest one if a new segment was begun.
    pub(super) fn append(&mut self, edge: &Edge, now: u64) -> io::Result<Option<(u64, u64)>> {
        let begun = match &self.current {
            Some(current) if !self.is_full(current, now) => None,
            _ => Some(self.begin(now)?),
        };
        if let Some(current) = &mut self.current {
            current.open_at = None;
        }
        edge.encode(&mut self.buffer);
        if self.buffer.len() >= BUFFER_MAX {
            self.flush()?;
        }
        Ok(begun)
    }

    /// Writes what was appended. Its last `len` bytes are an edge that [`Segments::reopen`] takes back.
    pub(super) fn flush_open(&mut self, len: u64) -> io::Result<()> {
        self.flush()?;
        if let Some(current) = &mut self.current {
            current.open_at = current.len.checked_sub(len);
        }
        Ok(())
    }

    /// Has the next edge written over the open one, so that a busy file does not fill the log.
    pub(super) fn reopen(&mut self) {
        if let Some(current) = &mut self.current {
            current.len = current.open_at.take().unwrap_or(current.len);
        }
    }

    /// Writes what was appended. If that fails, it is lost.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffer);
        let Some(current) = self.current.as_mut().filter(|_| !buffer.is_empty()) else {
            return Ok(());
        };
        if files::free_bytes(fstatvfs(&current.file)?) < ROOM_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if let Err(error) = current.file.write_all_at(&buffer, current.len) {
            // A part that stays is skipped by readers.
            drop(current.file.set_len(current.len));
            return Err(error);
        }
        current.len += buffer.len() as u64;
        Ok(())
    }

    /// Changes all segments, and drops whatever is damaged; durable on return.
    pub(super) fn rewrite(&mut self, change: impl Fn(&mut Log)) -> io::Result<()> {
        self.current = None;
        for number in numbers(&self.dir)? {
            let target = path(&self.dir, number);
            let (content, mut log) = (Bytes::from(fs::read(&target)?), Log::default());
            log.read(content.clone());
            change(&mut log);
            let kept = log.encode();
            if kept != content {
                files::replace(&target, &kept, FILE_MODE)?;
            }
        }
        File::open(&self.dir)?.sync_all()
    }

    /// Bytes of all segments.
    pub(super) fn size(&self) -> u64 {
        let numbers = numbers(&self.dir).unwrap_or_default().into_iter();
        let files = numbers.filter_map(|number| path(&self.dir, number).metadata().ok());
        files.map(|file| file.len()).sum()
    }

    fn is_full(&self, current: &Segment, now: u64) -> bool {
        // Users may delete the history at any time.
        let is_deleted = || current.file.metadata().is_ok_and(|file| file.nlink() == 0);
        self.buffer.is_empty() && is_deleted()
            || current.len + self.buffer.len() as u64 >= self.limits.size / SEGMENTS
            || now.saturating_sub(current.number) >= self.limits.age / SEGMENTS
    }

    /// Continues the last segment, or begins one.
    fn begin(&mut self, now: u64) -> io::Result<(u64, u64)> {
        self.flush()?;
        create_directory(&self.dir)?;
        let last = numbers(&self.dir)?.last().copied();
        if let Some(last) = last.filter(|_| self.current.is_none()) {
            let segment = self.open(last)?;
            if !self.is_full(&segment, now) {
                self.current = Some(segment);
                return Ok((last, self.delete_old(now)?));
            }
        }
        // The clock may have been set back.
        let number = last.map_or(now, |last| now.max(last.saturating_add(1)));
        self.current = Some(self.open(number)?);
        Ok((number, self.delete_old(now)?))
    }

    fn open(&self, number: u64) -> io::Result<Segment> {
        let mut options = OpenOptions::new();
        let options = options.create(true).write(true).mode(FILE_MODE);
        let file = options.open(path(&self.dir, number))?;
        let len = file.metadata()?.len();
        Ok(Segment {
            number,
            file,
            len,
            open_at: None,
        })
    }

    /// Deletes segments beyond the limits, and returns the number of the oldest that is left.
    fn delete_old(&mut self, now: u64) -> io::Result<u64> {
        let numbers = numbers(&self.dir)?;
        let sizes: Vec<u64> = numbers
            .iter()
            .map(|number| Ok(path(&self.dir, *number).metadata()?.len()))
            .collect::<io::Result<_>>()?;
        // The last segment may still grow to its full size.
        let mut total = sizes.iter().sum::<u64>() + self.limits.size / SEGMENTS;
        let limit = now.saturating_sub(self.limits.age);
        for (at, next) in numbers.iter().skip(1).enumerate() {
            if total <= self.limits.size && *next > limit {
                return Ok(numbers[at]);
            }
            fs::remove_file(path(&self.dir, numbers[at]))?;
            total -= sizes[at];
            // A segment has the number of a later second if several were begun in one.
            let end = u32::try_from(now.min(*next)).unwrap_or(u32::MAX);
            Entry::gap_until(end).encode(false, &mut self.buffer);
        }
        Ok(numbers.last().copied().unwrap_or_default())
    }
}

/// Only root may read the log.
const FILE_MODE: u32 = 0o600;
const SUFFIX: &str = ".log";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::record::{Event, Kind, Record};

    const LIMITS: Limits = Limits {
        size: 80_000,
        age: 8000,
    };

    fn record(version: u64) -> Edge {
        let record = Record {
            path: Bytes::from_static(b"f"),
            version,
            time: 0,
            node: 0,
            author: None,
            event: Event::Written {
                data: vec![b'x'; 1000].into(),
                from: None,
            },
        };
        Edge {
            entries: vec![Entry::new(record, Kind::Version)],
            ..Edge::default()
        }
    }

    fn versions(dir: &Path) -> Vec<u64> {
        let log = read(dir).unwrap();
        let versions = log.entries().filter(|entry| entry.kind != Kind::Gap);
        versions.map(|entry| entry.record.version).collect()
    }

    #[test]
    fn oldest_records_leave_at_size_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Segments::new(dir.path().into(), LIMITS);
        for version in 1..=500 {
            log.append(&record(version), 7).unwrap();
            log.flush().unwrap();
            let files = fs::read_dir(dir.path()).unwrap();
            let size: u64 = files.map(|it| it.unwrap().metadata().unwrap().len()).sum();
            assert!(size <= LIMITS.size + 1200, "{size}");
        }
        let left = versions(dir.path());
        assert!(left.len() > 55, "{}", left.len());
        let wanted = 501 - left.len() as u64..=500;
        assert_eq!(left, wanted.collect::<Vec<_>>());
    }

    #[test]
    fn open_edge_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Segments::new(dir.path().into(), LIMITS);
        log.append(&record(1), 7).unwrap();
        for version in 2..500 {
            let mut encoded = Vec::new();
            record(version).encode(&mut encoded);
            log.reopen();
            log.append(&record(version), 7).unwrap();
            log.flush_open(encoded.len() as u64).unwrap();
        }
        assert_eq!(versions(dir.path()), [1, 499]);
    }

    #[test]
    fn restart_continues_last_segment() {
        let dir = tempfile::tempdir().unwrap();
        for version in 1..=3 {
            let mut log = Segments::new(dir.path().into(), LIMITS);
            let begun = log.append(&record(version), 100 + version).unwrap();
            assert_eq!(begun, Some((101, 101)));
            log.flush().unwrap();
        }
        assert_eq!(versions(dir.path()), [1, 2, 3]);
    }

    #[test]
    fn highest_segment_number_does_not_overflow() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(path(dir.path(), u64::MAX), [0; 20_000]).unwrap();
        let mut log = Segments::new(dir.path().into(), LIMITS);
        log.append(&record(1), 7).unwrap();
        log.flush().unwrap();
        assert_eq!(versions(dir.path()), [1]);
    }

    #[test]
    fn deleted_log_is_begun_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        let mut log = Segments::new(path.clone(), LIMITS);
        log.append(&record(1), 7).unwrap();
        log.flush().unwrap();
        fs::remove_dir_all(&path).unwrap();
        assert_eq!(log.append(&record(2), 7).unwrap(), Some((7, 7)));
        log.flush().unwrap();
        assert_eq!(versions(&path), [2]);
    }

    #[test]
    fn oldest_records_leave_at_age_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Segments::new(dir.path().into(), LIMITS);
        for day in 1..=20 {
            log.append(&record(day), day * 1000).unwrap();
            log.flush().unwrap();
        }
        assert_eq!(versions(dir.path()), (12..=20).collect::<Vec<_>>());
        let gap = read(dir.path()).unwrap().loose.pop();
        assert_eq!(gap, Some(Entry::gap_until(12_000)));
    }
}
