//! The files of the log. Each is named by the time at which it was begun, and only the last one grows.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, BufReader, Read as _},
    ops::Range,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use nix::sys::statvfs::fstatvfs;
use pmxcfs_client::files;

use super::{
    edge::{Edge, Log},
    record::{Head, frame_after},
};

/// The log is pruned whenever it has grown or aged by its limit divided by this.
const STEPS: u64 = 16;
/// A segment is closed at this size, in bytes. Every reader reads the last one as a whole.
const SEGMENT_MAX: u64 = 256 << 10;
/// The approximate number of bytes that are read at once, unless the whole log is needed.
pub(super) const BATCH: u64 = 4 << 20;
/// This much space, in bytes, is left to the database.
const ROOM_MIN: u64 = 64 << 20;
/// Records are written when so many bytes are waiting, or at the end of a batch.
const BUFFER_MAX: usize = 1 << 20;

/// How much of the history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Size of all files of the log together, in bytes.
    pub size: u64,
    /// Age in seconds.
    pub age: u64,
}

impl Limits {
    /// The bytes by which the log grows before it is pruned again.
    pub(super) fn step(self) -> u64 {
        (self.size / STEPS).max(1).min(self.size)
    }

    /// The seconds after which it is pruned again.
    pub(super) fn period(self) -> u64 {
        (self.age / STEPS).max(1)
    }

    /// The time of the oldest change that is kept. A change relies on the records of its period for the version that it
    /// has replaced, so there is one period more.
    pub(super) fn oldest(self, now: u32) -> u32 {
        let span = u32::try_from(self.age.saturating_add(self.period()));
        span.map_or(0, |span| now.saturating_sub(span))
    }

    /// Whether a log of this size has no room for another segment.
    pub(super) fn is_full(self, size: u64) -> bool {
        size.saturating_add(self.segment()) > self.size
    }

    fn segment(self) -> u64 {
        self.joined().min(SEGMENT_MAX)
    }

    /// Closed segments are joined up to this size. Readers check each segment, so a larger log must not have more.
    pub(super) fn joined(self) -> u64 {
        (self.step() / 4).max(1)
    }
}

/// The metadata of a segment's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stat {
    pub(super) number: u64,
    pub(super) len: u64,
    /// In nanoseconds since 1970.
    pub(super) modified: i64,
}

#[derive(Debug)]
struct Segment {
    file: File,
    len: u64,
    /// Where its last edge begins, if a later one will replace that.
    open_at: Option<u64>,
}

/// The writer of the segments.
#[derive(Debug)]
pub(super) struct Segments {
    dir: PathBuf,
    limits: Limits,
    current: Option<Segment>,
    buffer: Vec<u8>,
    /// By how many bytes the log has grown.
    pub(super) written: u64,
}

/// Creates the directory of the log, which only root can read.
pub(super) fn create_directory(dir: &Path) -> io::Result<()> {
    unless_exists(DirBuilder::new().mode(0o700).create(dir))
}

/// The result of creating a file, which may exist already.
pub(super) fn unless_exists(created: io::Result<()>) -> io::Result<()> {
    match created {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Numbers of the existing segments, oldest first. Each is the time, in seconds since 1970, at which
/// the segment was begun.
pub(super) fn numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for item in fs::read_dir(dir)? {
        let name = item?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(SUFFIX));
        numbers.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn stat(dir: &Path, number: u64) -> io::Result<Stat> {
    let file = path(dir, number).metadata()?;
    let seconds = file.mtime().saturating_mul(1_000_000_000);
    Ok(Stat {
        number,
        len: file.len(),
        modified: seconds.saturating_add(file.mtime_nsec()),
    })
}

/// The existing segments, oldest first. The daemon may delete one while they are listed.
pub(super) fn list(dir: &Path) -> io::Result<Vec<Stat>> {
    let existing = |number| if_found(stat(dir, number)).transpose();
    numbers(dir)?.into_iter().filter_map(existing).collect()
}

/// `None` if there is no such file.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Whether segments are still as they were, except that the last one may have grown.
pub(super) fn are_intact(dir: &Path, files: &[Stat]) -> io::Result<bool> {
    let (found, Some((last, closed))) = (list(dir)?, files.split_last()) else {
        return Ok(true);
    };
    let next = found.get(closed.len()).map(|it| it.number);
    Ok(found.starts_with(closed) && next == Some(last.number))
}

/// The content of a segment; empty if it was deleted.
pub(super) fn content(dir: &Path, number: u64) -> io::Result<Bytes> {
    let content = if_found(fs::read(path(dir, number)))?;
    Ok(content.unwrap_or_default().into())
}

pub(super) fn read(dir: &Path, files: &[Stat]) -> io::Result<Log> {
    let mut log = Log::default();
    for file in files {
        log.read(content(dir, file.number)?);
    }
    Ok(log)
}

/// Divides a segment into pieces of about `most` bytes, each of which ends after an edge.
pub(super) fn pieces(dir: &Path, file: Stat, most: u64) -> io::Result<Vec<Range<u64>>> {
    let (mut pieces, mut start, mut end) = (Vec::new(), 0, 0);
    if file.len > most {
        let mut reader = BufReader::new(File::open(path(dir, file.number))?);
        let mut head = Head::default();
        // All that follows a damaged head is one piece.
        while reader.read_exact(&mut head).is_ok()
            && let Some((len, is_edge)) = frame_after(&head)
        {
            reader.seek_relative(len.into())?;
            end += head.len() as u64 + u64::from(len);
            if is_edge && end - start >= most && end < file.len {
                pieces.push(std::mem::replace(&mut start, end)..end);
            }
        }
    }
    pieces.push(start..file.len);
    Ok(pieces)
}

pub(super) fn piece(dir: &Path, number: u64, piece: &Range<u64>) -> io::Result<Bytes> {
    let len = usize::try_from(piece.end - piece.start).map_err(io::Error::other)?;
    let mut bytes = vec![0; len];
    File::open(path(dir, number))?.read_exact_at(&mut bytes, piece.start)?;
    Ok(bytes.into())
}

/// The piece of the log with the last state that this node has recorded.
pub(super) fn read_end(dir: &Path) -> io::Result<Log> {
    for file in list(dir)?.into_iter().rev() {
        for range in pieces(dir, file, BATCH)?.iter().rev() {
            let mut log = Log::default();
            log.read(piece(dir, file.number, range)?);
            if log.tip().is_some() {
                return Ok(log);
            }
        }
    }
    Ok(Log::default())
}

pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number}{SUFFIX}"))
}

/// Fails if the file system of a file has only the space that is reserved for the database.
pub(super) fn check_room(file: &File) -> io::Result<()> {
    match files::free_bytes(fstatvfs(file)?) < ROOM_MIN {
        true => Err(io::ErrorKind::StorageFull.into()),
        false => Ok(()),
    }
}

/// Removes the temporary files of a daemon that ended while it replaced a segment.
pub(super) fn remove_leftovers(dir: &Path) -> io::Result<()> {
    for item in fs::read_dir(dir)? {
        let (name, suffix) = (item?.file_name(), format!("{SUFFIX}."));
        let parts = name.to_str().and_then(|name| name.split_once(&suffix));
        if parts.is_some_and(|(number, random)| {
            number.parse::<u64>().is_ok()
                && random.len() == 8
                && u32::from_str_radix(random, 16).is_ok()
        }) {
            fs::remove_file(dir.join(name))?;
        }
    }
    Ok(())
}

/// Replaces neighbouring segments with one, or with none if there is no content. After a crash, edges can be in two
/// segments, but none is lost.
pub(super) fn replace(dir: &Path, run: &[Stat], content: &[u8]) -> io::Result<Option<Stat>> {
    let mut numbers = run.iter().map(|file| file.number).peekable();
    let first = numbers.next_if(|_| !content.is_empty());
    if let Some(first) = first {
        files::replace(&path(dir, first), content, FILE_MODE)?;
    }
    numbers.try_for_each(|number| fs::remove_file(path(dir, number)))?;
    first.map(|first| stat(dir, first)).transpose()
}

impl Segments {
    pub(super) fn new(dir: PathBuf, limits: Limits) -> Self {
        Self {
            dir,
            limits,
            current: None,
            buffer: Vec::new(),
            written: 0,
        }
    }

    /// Appends an edge; `now` is in seconds since 1970. Returns the number of the segment if it has opened one.
    pub(super) fn append(&mut self, edge: &Edge, now: u64) -> io::Result<Option<u64>> {
        let begun = match &self.current {
            Some(current) if !self.is_full(current) => None,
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

    /// Writes what was appended. Its last `len` bytes are a provisional edge, which [`Segments::reopen`] discards.
    pub(super) fn flush_open(&mut self, len: u64) -> io::Result<()> {
        self.flush()?;
        if let Some(current) = &mut self.current {
            current.open_at = current.len.checked_sub(len);
        }
        Ok(())
    }

    /// Makes the next edge overwrite the open one, so that a busy file does not fill the log.
    pub(super) fn reopen(&mut self) {
        if let Some(current) = &mut self.current {
            let len = current.open_at.take().unwrap_or(current.len);
            self.written -= current.len - len;
            current.len = len;
        }
    }

    /// Writes what was appended. If that fails, it is lost.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffer);
        let Some(current) = self.current.as_mut().filter(|_| !buffer.is_empty()) else {
            return Ok(());
        };
        check_room(&current.file)?;
        if let Err(error) = current.file.write_all_at(&buffer, current.len) {
            // A part that stays is skipped by readers.
            drop(current.file.set_len(current.len));
            return Err(error);
        }
        current.len += buffer.len() as u64;
        self.written += buffer.len() as u64;
        Ok(())
    }

    /// Changes all segments, and drops whatever is damaged; durable on return.
    pub(super) fn rewrite(&mut self, change: impl Fn(&mut Log)) -> io::Result<()> {
        self.current = None;
        remove_leftovers(&self.dir)?;
        for number in numbers(&self.dir)? {
            let (content, mut log) = (content(&self.dir, number)?, Log::default());
            log.read(content.clone());
            change(&mut log);
            let kept = log.encode();
            if kept != content {
                files::replace(&path(&self.dir, number), &kept, FILE_MODE)?;
            }
        }
        File::open(&self.dir)?.sync_all()
    }

    /// Bytes of all segments.
    pub(super) fn size(&self) -> u64 {
        list(&self.dir).iter().flatten().map(|file| file.len).sum()
    }

    /// Keeps a log that cannot be pruned from growing forever, by deleting its first segments.
    pub(super) fn delete_excess(&self) -> io::Result<()> {
        let (mut files, mut size) = (list(&self.dir)?, self.size());
        files.pop();
        for file in files {
            if size > self.limits.size.saturating_add(self.limits.step()) {
                fs::remove_file(path(&self.dir, file.number))?;
                size = size.saturating_sub(file.len);
            }
        }
        Ok(())
    }

    pub(super) fn is_last_full(&self) -> io::Result<bool> {
        let last = list(&self.dir)?.pop();
        Ok(last.is_some_and(|last| last.len >= self.limits.segment()))
    }

    /// Begins another segment, unless the last one is empty.
    pub(super) fn seal(&mut self, now: u64) -> io::Result<()> {
        self.flush()?;
        match list(&self.dir)?.pop().filter(|last| last.len > 0) {
            Some(last) => self.open(successor(last.number, now)).map(drop),
            None => Ok(()),
        }
    }

    fn is_full(&self, current: &Segment) -> bool {
        // Users may delete the history at any time.
        let is_deleted = || current.file.metadata().is_ok_and(|file| file.nlink() == 0);
        self.buffer.is_empty() && is_deleted()
            || current.len + self.buffer.len() as u64 >= self.limits.segment()
    }

    /// Continues the last segment, or begins one. Returns its number.
    fn begin(&mut self, now: u64) -> io::Result<u64> {
        self.flush()?;
        create_directory(&self.dir)?;
        self.open(match list(&self.dir)?.pop() {
            Some(last) if self.current.is_none() && last.len < self.limits.segment() => last.number,
            Some(last) => successor(last.number, now),
            None => now,
        })
    }

    fn open(&mut self, number: u64) -> io::Result<u64> {
        let mut options = OpenOptions::new();
        let options = options.create(true).write(true).mode(FILE_MODE);
        let file = options.open(path(&self.dir, number))?;
        let (len, open_at) = (file.metadata()?.len(), None);
        self.current = Some(Segment { file, len, open_at });
        Ok(number)
    }
}

/// The number of the next segment. The clock may have been set back.
fn successor(last: u64, now: u64) -> u64 {
    now.max(last.saturating_add(1))
}

/// Only root may read the log.
pub(super) const FILE_MODE: u32 = 0o600;
const SUFFIX: &str = ".log";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::record::{Entry, Event, Kind, Record};

    const LIMITS: Limits = Limits {
        size: 640_000,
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
        let log = read(dir, &list(dir).unwrap()).unwrap();
        let versions = log.entries().filter(|entry| entry.kind != Kind::Gap);
        versions.map(|entry| entry.record.version).collect()
    }

    #[test]
    fn log_without_index_loses_first_segments() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Segments::new(dir.path().into(), LIMITS);
        for version in 1..=1000 {
            log.append(&record(version), 7).unwrap();
        }
        log.flush().unwrap();
        log.delete_excess().unwrap();
        assert!((LIMITS.size..=LIMITS.size + LIMITS.step()).contains(&log.size()));
        let left = versions(dir.path());
        assert_eq!(left, Vec::from_iter(1001 - left.len() as u64..=1000));
    }

    #[test]
    fn large_segment_is_read_in_pieces() {
        let (dir, mut whole) = (tempfile::tempdir().unwrap(), Log::default());
        whole.edges.extend((1..=5000).map(record));
        let mut bytes = whole.encode();
        let middle = bytes.len() / 2;
        for (is_damaged, count) in [(false, 3), (true, 2)] {
            bytes[middle] ^= u8::from(is_damaged);
            fs::write(path(dir.path(), 7), &bytes).unwrap();
            let (files, mut log) = (list(dir.path()).unwrap(), Log::default());
            let ranges = pieces(dir.path(), files[0], 2 << 20).unwrap();
            for range in &ranges {
                log.read(piece(dir.path(), 7, range).unwrap());
            }
            assert!(log == read(dir.path(), &files).unwrap());
            assert_eq!(ranges.len(), count);
            let end = read_end(dir.path()).unwrap();
            assert!(end.tip() == whole.tip());
            assert_eq!(end.edges.len() < 2000, !is_damaged);
        }
    }

    #[test]
    fn rewrite_removes_unfinished_copy() {
        let dir = tempfile::tempdir().unwrap();
        let [copy, other] = ["7.log.0badcafe", "7.log.saved"].map(|name| dir.path().join(name));
        fs::write(&copy, "secret")
            .and(fs::write(&other, ""))
            .unwrap();
        let mut log = Segments::new(dir.path().into(), LIMITS);
        log.rewrite(|_| {}).unwrap();
        assert_eq!((copy.exists(), other.exists()), (false, true));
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
            assert_eq!(begun, Some(101));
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
        assert_eq!(log.append(&record(2), 7).unwrap(), Some(7));
        log.flush().unwrap();
        assert_eq!(versions(&path), [2]);
    }
}
