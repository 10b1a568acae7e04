//! Reads pages of a database file and of its write-ahead log without SQLite.
//!
//! For what SQLite does not do: reading what is left of a damaged file, and determining whether a
//! log belongs to the database next to it. No length, number or checksum is trusted before it is
//! checked. Formats: <https://sqlite.org/fileformat2.html>.

use std::{collections::BTreeMap, fs::File, io, os::unix::fs::FileExt as _, path::Path, sync::Arc};

/// Start of every database file.
pub(crate) const MAGIC: &[u8] = b"SQLite format 3\0";
/// Size of the database header, at the start of the first page.
pub(crate) const DATABASE_HEADER: usize = 100;
const LOG_HEADER: usize = 32;
const FRAME_HEADER: usize = 24;

/// A database file with its write-ahead log applied on top.
#[derive(Debug)]
pub(crate) struct Pages {
    file: Arc<File>,
    page_size: usize,
    /// Bytes at the end of each page that SQLite leaves unused.
    reserved: usize,
    /// Pages in the file.
    in_file: u32,
    pub(crate) log: Option<Log>,
}

impl Pages {
    /// Opens a database file as its header describes it. `page_size` overrides the header if that
    /// is damaged.
    pub(crate) fn open(path: &Path, page_size: Option<usize>) -> io::Result<Option<Self>> {
        Self::over(Arc::new(File::open(path)?), page_size)
    }

    /// Like [`Pages::open`], for an open file.
    pub(crate) fn over(file: Arc<File>, page_size: Option<usize>) -> io::Result<Option<Self>> {
        let mut header = [0; DATABASE_HEADER];
        let len = file.metadata()?.len();
        let has_header = len >= DATABASE_HEADER as u64;
        if has_header {
            file.read_exact_at(&mut header, 0)?;
        }
        let stored = match u16::from_be_bytes([header[16], header[17]]) {
            1 => 65536,
            size => usize::from(size),
        };
        let size = page_size.unwrap_or(stored);
        if !(512..=65536).contains(&size) || !size.is_power_of_two() {
            return Ok(None);
        }
        let reserved = if page_size.is_none() {
            usize::from(header[20])
        } else {
            0
        };
        Ok(Some(Self {
            file,
            page_size: size,
            reserved: if reserved <= size - 480 { reserved } else { 0 },
            in_file: u32::try_from(len.div_ceil(size as u64)).unwrap_or(u32::MAX),
            log: None,
        }))
    }

    /// Applies the committed part of a log, if it has the same page size. `with_ignored`: also what
    /// SQLite ignores.
    pub(crate) fn add_log(&mut self, log: File, with_ignored: bool) -> io::Result<()> {
        let mut log = Log::read(log, self.page_size)?;
        if with_ignored {
            for (number, places) in std::mem::take(&mut log.ignored) {
                log.frames.entry(number).or_default().extend(places);
            }
        }
        self.log = Some(log).filter(|log| log.page_size == self.page_size);
        Ok(())
    }

    /// Bytes of a page that SQLite uses.
    pub(crate) fn usable(&self) -> usize {
        self.page_size - self.reserved
    }

    /// Whether the header claims that SQLite leaves the end of each page unused.
    pub(crate) fn has_reserved(&self) -> bool {
        self.reserved > 0
    }

    /// Number of pages.
    pub(crate) fn count(&self) -> u32 {
        let logged = self.log.as_ref().and_then(|log| log.frames.keys().last());
        self.in_file.max(logged.copied().unwrap_or(0))
    }

    /// The newest state of a page; missing bytes are zero.
    pub(crate) fn page(&self, number: u32) -> io::Result<Vec<u8>> {
        let newest = self
            .log
            .as_ref()
            .and_then(|log| Some((log, *log.frames.get(&number)?.last()?)));
        match newest {
            Some((log, at)) => read_at(&log.file, at, self.page_size),
            None => self.page_in_file(number),
        }
    }

    /// A page as it is in the file, without the log.
    pub(crate) fn page_in_file(&self, number: u32) -> io::Result<Vec<u8>> {
        let at = u64::from(number.saturating_sub(1)) * self.page_size as u64;
        read_at(&self.file, at, self.page_size)
    }

    /// All states of a page in the log.
    pub(crate) fn logged(&self, number: u32) -> io::Result<Vec<Vec<u8>>> {
        let Some(log) = &self.log else {
            return Ok(Vec::new());
        };
        let frames = log.frames.get(&number).into_iter().flatten();
        frames
            .map(|at| read_at(&log.file, *at, self.page_size))
            .collect()
    }
}

/// Reads as much as exists; the rest is zero.
pub(crate) fn read_at(file: &File, at: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    let mut done = 0;
    while done < len {
        match file.read_at(&mut bytes[done..], at + done as u64) {
            Ok(0) => break,
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

/// The committed part of a write-ahead log.
#[derive(Debug)]
pub(crate) struct Log {
    file: File,
    page_size: usize,
    /// Offsets of each page in the file, oldest first.
    frames: BTreeMap<u32, Vec<u64>>,
    /// Like `frames`, for the transactions after a damaged part, which SQLite ignores.
    ignored: BTreeMap<u32, Vec<u64>>,
}

/// Identifies one use of a log file; SQLite changes it each time it restarts the log from the
/// beginning.
pub(crate) fn log_salt(log: &File) -> io::Result<Option<u64>> {
    let mut header = [0; LOG_HEADER];
    match log.read_exact_at(&mut header, 0) {
        Ok(()) => Ok(Some(u64::from_be_bytes(word(&header, 16)))),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}

impl Log {
    /// Reads a log up to its last commit, as SQLite does after a crash. `usual_size`: that of the
    /// database's pages.
    fn read(file: File, usual_size: usize) -> io::Result<Self> {
        let header = read_at(&file, 0, LOG_HEADER)?;
        let magic = u32::from_be_bytes(word(&header, 0));
        let is_big = magic & 1 == 1;
        let size = u32::from_be_bytes(word(&header, 8)) as usize;
        let mut sum = checksum(is_big, (0, 0), &header[..24]);
        let mut log = Self {
            file,
            page_size: size,
            frames: BTreeMap::new(),
            ignored: BTreeMap::new(),
        };
        if !(0x377f_0682..=0x377f_0683).contains(&magic)
            || !(512..=65536).contains(&size)
            || !size.is_power_of_two()
            || sum != stored_sum(&header, 24)
        {
            log.page_size = usual_size;
            let first = read_at(&log.file, LOG_HEADER as u64, FRAME_HEADER)?;
            let is_big = cfg!(target_endian = "big");
            log.read_after(LOG_HEADER as u64, is_big, word(&first, 8))?;
            return Ok(log);
        }
        let mut waiting = Vec::new();
        let mut at = LOG_HEADER as u64;
        let len = log.file.metadata()?.len();
        while at + (FRAME_HEADER + size) as u64 <= len {
            let frame = read_at(&log.file, at, FRAME_HEADER + size)?;
            sum = checksum(is_big, sum, &frame[..8]);
            sum = checksum(is_big, sum, &frame[FRAME_HEADER..]);
            let number = u32::from_be_bytes(word(&frame, 0));
            if frame[8..16] != header[16..24] || sum != stored_sum(&frame, 16) || number == 0 {
                log.read_after(at, is_big, word(&header, 16))?;
                break;
            }
            waiting.push((number, at + FRAME_HEADER as u64));
            if word::<4>(&frame, 4) != [0; 4] {
                for (number, at) in waiting.drain(..) {
                    log.frames.entry(number).or_default().push(at);
                }
            }
            at += (FRAME_HEADER + size) as u64;
        }
        Ok(log)
    }

    /// Reads the intact transactions after the invalid frame at `at`. Frames of an earlier use of the
    /// log have another salt, and what was rolled back has no end.
    fn read_after(&mut self, mut at: u64, is_big: bool, salt: [u8; 8]) -> io::Result<()> {
        let step = (FRAME_HEADER + self.page_size) as u64;
        let len = self.file.metadata()?.len();
        let mut before = read_at(&self.file, at, FRAME_HEADER)?;
        let mut waiting = Vec::new();
        at += step;
        while at + step <= len {
            let head = read_at(&self.file, at, FRAME_HEADER)?;
            let page_at = at + FRAME_HEADER as u64;
            if head[8..16] == salt {
                let page = read_at(&self.file, page_at, self.page_size)?;
                let sum = checksum(is_big, stored_sum(&before, 16), &head[..8]);
                if checksum(is_big, sum, &page) == stored_sum(&head, 16) {
                    waiting.push((u32::from_be_bytes(word(&head, 0)), page_at));
                    if head[4..8] != [0; 4] {
                        for (number, at) in waiting.drain(..) {
                            self.ignored.entry(number).or_default().push(at);
                        }
                    }
                }
            }
            before = head;
            at += step;
        }
        Ok(())
    }

    /// Whether SQLite finds nothing to apply.
    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Whether SQLite ignores transactions, because they follow a damaged part.
    pub(crate) fn is_damaged(&self) -> bool {
        !self.ignored.is_empty()
    }
}

/// The checksum stored at offset `at`.
fn stored_sum(bytes: &[u8], at: usize) -> (u32, u32) {
    let half = |at| u32::from_be_bytes(word(bytes, at));
    (half(at), half(at + 4))
}

/// Bytes of a number; zeros if they are out of range.
pub(crate) fn word<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let found = bytes.get(at..at + N).and_then(|part| part.try_into().ok());
    found.unwrap_or([0; N])
}

/// Continues the checksum of a log; the length of `bytes` is a multiple of eight.
fn checksum(is_big: bool, (mut first, mut second): (u32, u32), bytes: &[u8]) -> (u32, u32) {
    let number = |word: [u8; 4]| {
        if is_big {
            u32::from_be_bytes(word)
        } else {
            u32::from_le_bytes(word)
        }
    };
    let (words, _) = bytes.as_chunks::<8>();
    for &[a, b, c, d, e, f, g, h] in words {
        first = first
            .wrapping_add(number([a, b, c, d]))
            .wrapping_add(second);
        second = second
            .wrapping_add(number([e, f, g, h]))
            .wrapping_add(first);
    }
    (first, second)
}
