//! A ring buffer of chunks from one writer to one reader, in two files that both processes map.
//!
//! The header file contains the indexes, the paths of both files, the number of attached sides, a
//! semaphore that counts unread chunks, and the flow control word. The data file contains the
//! chunks: length, state, message. Indexes count four-byte words and wrap around at the end of the
//! data. libqb maps the data twice in a row, so that a chunk that wraps around is contiguous; here
//! it is mapped once and copied in two steps, with the same result.
//!
//! Invariant: this side keeps its indexes in private memory, and all values from shared memory are
//! checked before use. Invalid data from the peer causes a [`RingError`] and nothing else.
//!
//! # Layout
//!
//! Each client has a directory `/dev/shm/qb-SERVER-CLIENT-NUMBER-XXXXXX`, mode 0770, with two files for each of
//! `request`, `response` and `event`: `qb-KIND-SERVICE-header` and `-data`. The header file has:
//!
//! ```text
//!    0  u32   write index, in words of 4 bytes
//!    4  u32   read index
//!    8  u32   size of the data in words
//!   12  4096  path of the header file
//! 4108  4096  path of the data file
//! 8204  u32   number of attached sides
//! 8208  32    semaphore that counts unread chunks
//! 8240  u32   flow control
//! ```
//!
//! A chunk in the data file is a length (u32), a state (u32: 0xA110CED0 being written, 0xA1A1A1A1 complete, 0xD0D0D0D0
//! read) and its bytes. Chunks wrap at the end of the data.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nix::fcntl::{FallocateFlags, fallocate};

use super::shm::{Shared, page_size};

/// Length of the header file when it is created.
const HEADER_LEN: u64 = 8252;
/// The part that both sides can map: the client truncates two of the three header files to this.
const HEADER_MAPPED: usize = 8248;
const PATH_LEN: usize = 4096;

const WRITE_INDEX: usize = 0;
const READ_INDEX: usize = 4;
const WORD_COUNT: usize = 8;
const HEADER_PATH: usize = 12;
const DATA_PATH: usize = 4108;
const ATTACHED: usize = 8204;
const SEMAPHORE: usize = 8208;
const SHARED_SEMAPHORE: usize = 8216;
const FLOW_CONTROL: usize = 8240;

const WORD: usize = 4;
/// Length of a chunk's header in words.
const CHUNK_HEAD: u32 = 2;
/// Bytes that a chunk needs in addition to its message.
const CHUNK_EXTRA: usize = 12;
/// Size of the data file in addition to the largest message, before rounding up to pages.
const DATA_EXTRA: usize = 13;

const COMMITTED: u32 = 0xA1A1_A1A1;
const BEING_WRITTEN: u32 = 0xA110_CED0;
const READ: u32 = 0xD0D0_D0D0;

/// Why a ring has become unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RingError {
    /// An invalid index, length or state.
    #[error("the peer wrote invalid data to shared memory")]
    Corrupt,
    /// The peer truncated a file.
    #[error("the peer truncated the shared memory")]
    Lost,
}

/// What the data of a new ring needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Memory {
    /// Allocated at once, as a shortage could not be reported later.
    Reserved,
    /// None, as nothing will be written.
    Unused,
}

/// One side of a ring, either the writer or the reader.
#[derive(Debug)]
pub(super) struct Ring {
    header: Shared,
    data: Shared,
    words: u32,
    /// The next chunk that this side writes or reads.
    index: u32,
}

impl Ring {
    /// Creates the files `<base>-header` and `<base>-data` and attaches to them.
    ///
    /// # Errors
    /// If a file cannot be created, for example for lack of memory.
    pub(super) fn create(base: &Path, max_message: u32, memory: Memory) -> io::Result<Self> {
        let (header_path, data_path) = paths(base);
        let length = data_length(max_message)?;
        let header_file = make(&header_path, HEADER_LEN, Memory::Reserved)?;
        let data_len = u64::try_from(length).map_err(io::Error::other)?;
        let data_file = make(&data_path, data_len, memory)?;
        let header = Shared::map(&header_file, HEADER_MAPPED)?;
        let data = Shared::map(&data_file, length)?;
        let words = words_of(length)?;
        for (offset, path) in [(HEADER_PATH, header_path), (DATA_PATH, data_path)] {
            let path = path.as_os_str().as_encoded_bytes();
            if path.len() >= PATH_LEN {
                return Err(io::ErrorKind::InvalidFilename.into());
            }
            header.write(offset, path);
        }
        header.word(WORD_COUNT).store(words, Ordering::Relaxed);
        header.word(SHARED_SEMAPHORE).store(0x80, Ordering::Relaxed);
        header.word(ATTACHED).store(1, Ordering::Release);
        Ok(Self {
            header,
            data,
            words,
            index: 0,
        })
    }

    /// Attaches to a ring created by another process.
    ///
    /// # Errors
    /// If the files cannot be opened.
    pub(super) fn open(base: &Path, max_message: u32) -> io::Result<Self> {
        let (header_path, data_path) = paths(base);
        let open = |path: &Path| OpenOptions::new().read(true).write(true).open(path);
        let length = data_length(max_message)?;
        let header = Shared::map(&open(&header_path)?, HEADER_MAPPED)?;
        let data = Shared::map(&open(&data_path)?, length)?;
        header.word(ATTACHED).fetch_add(1, Ordering::AcqRel);
        Ok(Self {
            header,
            data,
            words: words_of(length)?,
            index: 0,
        })
    }

    /// Writes one message, given in parts. Returns false if there is currently no room.
    ///
    /// # Errors
    /// If the ring is unusable.
    pub(super) fn put(&mut self, parts: &[&[u8]]) -> Result<bool, RingError> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let free = usize::try_from(self.free_words()?).unwrap_or(0);
        let need = length.checked_add(CHUNK_EXTRA);
        let Some(next) = need
            .filter(|need| *need <= free * WORD)
            .and_then(|_| self.after(length))
        else {
            return Ok(false);
        };
        let stated = u32::try_from(length).map_err(|_| RingError::Corrupt)?;
        let (first, second) = (self.word(self.index), self.word(self.wrap(self.index, 1)));
        first.store(0, Ordering::Relaxed);
        second.store(BEING_WRITTEN, Ordering::Relaxed);
        let mut offset = self.body(self.index);
        for part in parts {
            offset = self.copy_in(offset, part);
        }
        first.store(stated, Ordering::Relaxed);
        self.header.word(WRITE_INDEX).store(next, Ordering::Relaxed);
        second.store(COMMITTED, Ordering::Release);
        self.index = next;
        self.post();
        self.usable().map(|()| true)
    }

    /// Reads the next message into `message`. Returns false if there is none.
    ///
    /// # Errors
    /// If the ring is unusable.
    pub(super) fn take(&mut self, message: &mut Vec<u8>) -> Result<bool, RingError> {
        if !self.try_wait() {
            return self.usable().map(|()| false);
        }
        let (first, second) = (self.word(self.index), self.word(self.wrap(self.index, 1)));
        if second.load(Ordering::Acquire) != COMMITTED {
            return Err(self.usable().err().unwrap_or(RingError::Corrupt));
        }
        let stated = usize::try_from(first.load(Ordering::Relaxed)).ok();
        let fits = |length: &usize| *length + CHUNK_EXTRA <= self.data.len();
        let length = stated.filter(fits).ok_or(RingError::Corrupt)?;
        let next = self.after(length).ok_or(RingError::Corrupt)?;
        message.resize(length, 0);
        self.copy_out(self.body(self.index), message);
        first.store(0, Ordering::Relaxed);
        second.store(READ, Ordering::Relaxed);
        // The data must be copied before the writer may reuse the space.
        self.header.word(READ_INDEX).store(next, Ordering::Release);
        self.index = next;
        self.usable().map(|()| true)
    }

    /// Number of unread messages according to the shared semaphore.
    pub(super) fn unread(&self) -> u32 {
        self.header.word(SEMAPHORE).load(Ordering::Acquire)
    }

    /// Sleeps until there is a message, at most for `timeout`; may also wake without one.
    pub(super) fn wait(&self, timeout: Duration) {
        /// The upper half of the semaphore counts sleepers.
        const SLEEPER: u64 = 1 << 32;
        let value = self.header.double_word(SEMAPHORE);
        value.fetch_add(SLEEPER, Ordering::AcqRel);
        // Returns at once if a message has arrived in the meantime.
        self.header.sleep(SEMAPHORE, 0, timeout);
        value.fetch_sub(SLEEPER, Ordering::AcqRel);
    }

    /// Tells the client whether it may send requests.
    pub(super) fn set_flow_control(&self, value: u32) {
        self.header
            .word(FLOW_CONTROL)
            .store(value, Ordering::Release);
    }

    /// The value set by the server.
    pub(super) fn flow_control(&self) -> u32 {
        self.header.word(FLOW_CONTROL).load(Ordering::Acquire)
    }

    /// Number of attached sides.
    pub(super) fn attached(&self) -> u32 {
        self.header.word(ATTACHED).load(Ordering::Acquire)
    }

    /// The ring's memory, for tests that simulate a hostile client.
    #[cfg(test)]
    pub(super) fn memory(&self) -> (&Shared, &Shared) {
        (&self.header, &self.data)
    }

    fn usable(&self) -> Result<(), RingError> {
        if self.header.is_lost() || self.data.is_lost() {
            return Err(RingError::Lost);
        }
        Ok(())
    }

    fn free_words(&self) -> Result<u32, RingError> {
        let read = self.header.word(READ_INDEX).load(Ordering::Acquire);
        if read >= self.words {
            return Err(self.usable().err().unwrap_or(RingError::Corrupt));
        }
        Ok(match self.index.checked_sub(read) {
            None => read - self.index - 1,
            Some(0) if self.unread() > 0 => 0,
            Some(0) => self.words,
            Some(used) => self.words - used - 1,
        })
    }

    /// Index of the chunk after one of `length` bytes at the current position.
    fn after(&self, length: usize) -> Option<u32> {
        let words = u32::try_from(length.div_ceil(WORD)).ok()?;
        let end = u64::from(self.index) + u64::from(CHUNK_HEAD) + u64::from(words);
        u32::try_from(end % u64::from(self.words)).ok()
    }

    fn wrap(&self, index: u32, add: u32) -> u32 {
        (index + add) % self.words
    }

    fn word(&self, index: u32) -> &AtomicU32 {
        self.data.word(byte_offset(index))
    }

    /// Byte offset of the message in the chunk at `index`.
    fn body(&self, index: u32) -> usize {
        byte_offset(self.wrap(index, CHUNK_HEAD))
    }

    /// Copies `bytes` to `offset`, wrapping around at the end; returns the offset after them.
    fn copy_in(&self, offset: usize, bytes: &[u8]) -> usize {
        let room = self.data.len() - offset;
        let (here, rest) = bytes.split_at(bytes.len().min(room));
        self.data.write(offset, here);
        self.data.write(0, rest);
        (offset + bytes.len()) % self.data.len()
    }

    fn copy_out(&self, offset: usize, bytes: &mut [u8]) {
        let room = self.data.len() - offset;
        let (here, rest) = bytes.split_at_mut(bytes.len().min(room));
        self.data.read(offset, here);
        self.data.read(0, rest);
    }

    /// Increments the semaphore, in glibc's format: count in the lower half, sleepers in the upper.
    fn post(&self) {
        let before = self
            .header
            .double_word(SEMAPHORE)
            .fetch_add(1, Ordering::Release);
        if before >> 32 != 0 {
            self.header.wake_one(SEMAPHORE);
        }
    }

    /// Decrements the semaphore unless it is zero.
    fn try_wait(&self) -> bool {
        let (done, failed) = (Ordering::Acquire, Ordering::Relaxed);
        let less = |value: u64| (value & u64::from(u32::MAX) != 0).then(|| value - 1);
        self.header
            .double_word(SEMAPHORE)
            .try_update(done, failed, less)
            .is_ok()
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.header.word(ATTACHED).fetch_sub(1, Ordering::AcqRel);
    }
}

fn byte_offset(index: u32) -> usize {
    // A ring has fewer words than memory has bytes; the accessors check the result anyway.
    usize::try_from(index).map_or(usize::MAX, |index| index.saturating_mul(WORD))
}

/// Length of the data file. Both sides calculate it and must get the same result.
fn data_length(max_message: u32) -> io::Result<usize> {
    let bytes = usize::try_from(max_message).map_err(io::Error::other)?;
    Ok((bytes + DATA_EXTRA).next_multiple_of(page_size()))
}

fn words_of(length: usize) -> io::Result<u32> {
    u32::try_from(length / WORD).map_err(io::Error::other)
}

/// The paths of a ring's two files.
pub(super) fn paths(base: &Path) -> (PathBuf, PathBuf) {
    let with = |end: &str| {
        let mut path = base.as_os_str().to_owned();
        path.push(end);
        PathBuf::from(path)
    };
    (with("-header"), with("-data"))
}

/// Creates a file of that length.
fn make(path: &Path, length: u64, memory: Memory) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file = options
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    if memory == Memory::Unused {
        file.set_len(length)?;
        return Ok(file);
    }
    let length = i64::try_from(length).map_err(io::Error::other)?;
    fallocate(&file, FallocateFlags::empty(), 0, length)?;
    Ok(file)
}

#[cfg(test)]
mod tests;
