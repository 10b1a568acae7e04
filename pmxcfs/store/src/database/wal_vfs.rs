//! The write-ahead log, written with one call per transaction.
//!
//! SQLite writes each page to the log with two system calls, which cost more than everything else
//! when a file of many pages is stored. This layer between SQLite and the file buffers what a
//! commit appends, and writes it when the last header of the transaction arrives. That is before
//! SQLite shows the transaction to any process, and early enough for a failure to fail the commit.
//!
//! SQLite documents the format of the log, but not that each page comes in two writes, its header
//! last. So the library's version is pinned, and a test of the store checks these writes.
//!
//! The layer also leaves out syncs that protect nothing: see [`on_new_files`].
//!
//! Invariants:
//! * data that ends a transaction is never left in the buffer, and any other operation on the file
//!   sees all previous writes;
//! * what a failed commit left in the buffer is never written: by then, its place in the file may
//!   belong to another process.
//!
//! Without this layer, creating, replacing and appending to a file were measured to take 7 to 28 % longer.

#![expect(
    unsafe_code,
    reason = "SQLite calls a layer below it through tables of C functions"
)]

use std::{
    cell::Cell,
    ffi::{CStr, c_int, c_void},
    mem::size_of,
    ptr::{null, null_mut},
    slice,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use libsqlite3_sys::{
    SQLITE_IOERR, SQLITE_OK, SQLITE_OPEN_WAL, sqlite3_file, sqlite3_io_methods, sqlite3_vfs,
    sqlite3_vfs_find, sqlite3_vfs_register,
};

/// Bytes of the header of the log.
const LOG_HEADER: i64 = 32;

/// Bytes in front of each page in the log.
const FRAME_HEADER: usize = 24;

/// Most bytes to buffer: the layer below takes no more in one call.
const GATHER_MAX: usize = (128 << 10) - 1;

/// Buffer capacity kept between transactions.
const KEEP_MAX: usize = 16 << 10;

/// Number of the last commit; 0 means none.
static COMMITS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The commit that this thread is running.
    static COMMIT: Cell<u64> = const { Cell::new(0) };
    /// Whether this thread is in [`on_new_files`].
    static ARE_FILES_NEW: Cell<bool> = const { Cell::new(false) };
}

/// Runs `write` without the syncs that only protect what a file held before:
/// * that of the log's header, which keeps frames of the previous log from being applied after a power
///   failure. So the log must never have had any;
/// * those of a database that is opened meanwhile, and of its journal. The caller syncs or discards it.
pub(super) fn on_new_files<T>(write: impl FnOnce() -> T) -> T {
    ARE_FILES_NEW.set(true);
    let result = write();
    ARE_FILES_NEW.set(false);
    result
}

/// Runs a commit and writes what it appends to the log with one call.
pub(super) fn in_one_piece<T>(commit: impl FnOnce() -> T) -> T {
    COMMIT.set(COMMITS.fetch_add(1, Ordering::Relaxed) + 1);
    let result = commit();
    COMMIT.set(0);
    result
}

const NAME: &CStr = c"pmxcfs-log";

/// What was appended to the log and is not yet in the file.
#[derive(Debug, Default)]
struct Gathered {
    /// Offset of the bytes in the file.
    start: i64,
    bytes: Vec<u8>,
    /// End of everything written since the log was restarted, buffered bytes included.
    end: i64,
    /// Where the bytes have room for the header of their last page, which has not arrived yet.
    gap: Option<usize>,
    /// The commit to which the bytes belong.
    commit: u64,
    /// The last commit that has ended its transaction. It may still pad the log.
    ended: u64,
}

impl Gathered {
    /// Buffers data, and writes with `put` what must be in the file now.
    fn write(&mut self, data: &[u8], at: i64, put: &mut dyn FnMut(&[u8], i64) -> c_int) -> c_int {
        self.drop_leftovers();
        let (commit, end) = (COMMIT.get(), at + offset(data.len()));
        self.end = if at == 0 { end } else { end.max(self.end) };
        let is_header = data.len() == FRAME_HEADER;
        // A header has the size of the database after the transaction, or 0 if more pages follow.
        if is_header && data[4..8] != [0; 4] {
            self.ended = commit;
        }
        let may_gather = commit != 0 && commit != self.ended;
        if is_header && let Some(gap) = self.gap.take_if(|gap| self.start + offset(*gap) == at) {
            self.bytes[gap..][..FRAME_HEADER].copy_from_slice(data);
            return if may_gather {
                SQLITE_OK
            } else {
                self.flush(put)
            };
        }

        let (is_gathered, frame) = (
            may_gather && !is_header && at > 0,
            at - offset(FRAME_HEADER),
        );
        let follows = self.gap.is_none()
            && frame == self.start + offset(self.bytes.len())
            && self.bytes.len() + FRAME_HEADER + data.len() <= GATHER_MAX;
        if !(is_gathered && follows) {
            let done = self.flush(put);
            if done != SQLITE_OK {
                return done;
            }
        }
        if !is_gathered {
            return put(data, at);
        }
        if self.bytes.is_empty() {
            (self.start, self.commit) = (frame, commit);
        }
        self.gap = Some(self.bytes.len());
        self.bytes.extend_from_slice(&[0; FRAME_HEADER]);
        self.bytes.extend_from_slice(data);
        SQLITE_OK
    }

    /// Drops bytes of any commit but the current one.
    fn drop_leftovers(&mut self) {
        if self.commit != COMMIT.get() {
            self.bytes.clear();
            self.gap = None;
        }
    }

    /// Writes the buffer. If that fails, the bytes are dropped: their transaction fails.
    fn flush(&mut self, put: &mut dyn FnMut(&[u8], i64) -> c_int) -> c_int {
        self.drop_leftovers();
        // A page that gets no header replaces one whose header is in the file already.
        let len = self.bytes.len();
        let gap = (self.gap.take()).map_or(len..len, |gap| gap..gap + FRAME_HEADER);
        let done = [0..gap.start, gap.end..len]
            .into_iter()
            .filter(|part| !part.is_empty())
            .map(|part| put(&self.bytes[part.clone()], self.start + offset(part.start)))
            .find(|done| *done != SQLITE_OK);
        self.bytes.clear();
        self.bytes.shrink_to(KEEP_MAX);
        done.unwrap_or(SQLITE_OK)
    }
}

fn offset(len: usize) -> i64 {
    i64::try_from(len).expect("SQLite writes at most a page at a time")
}

/// Name of the VFS to open a database with; `None` if it is unavailable.
pub(super) fn layer() -> Option<&'static CStr> {
    static REGISTERED: OnceLock<bool> = OnceLock::new();
    REGISTERED.get_or_init(register).then_some(NAME)
}

fn register() -> bool {
    // SAFETY: the default VFS, if there is one, is never changed or freed while the process lives;
    // ours is leaked and stays as well.
    unsafe {
        let default = sqlite3_vfs_find(null());
        if default.is_null() {
            return false;
        }
        let mut layer = *default;
        let Ok(size) = c_int::try_from(size_of::<LogFile>()) else {
            return false;
        };
        layer.szOsFile += size;
        layer.pNext = null_mut();
        layer.zName = NAME.as_ptr();
        // Only our `xOpen` uses this field; the default `xOpen` is called with the default VFS.
        layer.pAppData = default.cast();
        layer.xOpen = Some(open);
        sqlite3_vfs_register(Box::leak(Box::new(layer)), 0) == SQLITE_OK
    }
}

/// An open log, or a file of [`on_new_files`]; the file of the default VFS follows in the same memory.
#[repr(C)]
struct LogFile {
    head: sqlite3_file,
    gathered: *mut Gathered,
    is_log: bool,
}

/// Opens a file: a log or a new file through this layer, anything else with the default VFS.
///
/// # Safety
/// Called by SQLite, with a VFS that `register` made and memory of its `szOsFile`.
unsafe extern "C" fn open(
    layer: *mut sqlite3_vfs,
    name: *const std::ffi::c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: as the function's contract says; `below` lies within the memory of `file`, and is
    // aligned because `LogFile` is aligned like a pointer.
    unsafe {
        let default: *mut sqlite3_vfs = (*layer).pAppData.cast();
        let Some(open_below) = (*default).xOpen else {
            return SQLITE_IOERR;
        };
        let is_log = flags & SQLITE_OPEN_WAL != 0;
        if !is_log && !ARE_FILES_NEW.get() {
            return open_below(default, name, file, flags, out_flags);
        }
        let log: *mut LogFile = file.cast();
        (*log).head.pMethods = null();
        let opened = open_below(default, name, below(file), flags, out_flags);
        if opened == SQLITE_OK {
            (*log).gathered = Box::into_raw(Box::default());
            (*log).is_log = is_log;
            (*log).head.pMethods = &raw const METHODS;
        }
        opened
    }
}

/// The file of the default VFS behind a log.
fn below(file: *mut sqlite3_file) -> *mut sqlite3_file {
    file.cast::<LogFile>().wrapping_add(1).cast()
}

/// Calls a method of the file below: `call_below!(file, xSync, flags)`.
macro_rules! call_below {
    ($file:expr, $method:ident $(, $argument:expr)*) => {{
        let below = below($file);
        match (*(*below).pMethods).$method {
            Some(method) => method(below $(, $argument)*),
            None => SQLITE_IOERR,
        }
    }};
}

/// Writes the buffer of a log.
///
/// # Safety
/// `file` is a log that `open` opened.
unsafe fn flush(file: *mut sqlite3_file) -> c_int {
    // SAFETY: the buffer belongs to the open log, which one thread uses at a time.
    unsafe { (*(*file.cast::<LogFile>()).gathered).flush(&mut |data, at| put(file, data, at)) }
}

/// Writes to the file below.
///
/// # Safety
/// As for [`flush`].
unsafe fn put(file: *mut sqlite3_file, data: &[u8], at: i64) -> c_int {
    let Ok(len) = c_int::try_from(data.len()) else {
        return SQLITE_IOERR;
    };
    // SAFETY: the file below is open as long as the log is.
    unsafe { call_below!(file, xWrite, data.as_ptr().cast(), len, at) }
}

/// Defines a method that writes the buffer first.
macro_rules! after_flush {
    ($name:ident, $method:ident $(, $argument:ident: $kind:ty)*) => {
        /// # Safety
        /// Called by SQLite, with a log that `open` opened.
        unsafe extern "C" fn $name(file: *mut sqlite3_file $(, $argument: $kind)*) -> c_int {
            // SAFETY: as the function's contract says.
            unsafe {
                let done = flush(file);
                if done != SQLITE_OK {
                    return done;
                }
                call_below!(file, $method $(, $argument)*)
            }
        }
    };
}

after_flush!(read, xRead, to: *mut c_void, len: c_int, at: i64);
after_flush!(truncate, xTruncate, size: i64);
after_flush!(flush_and_sync, xSync, flags: c_int);
after_flush!(file_size, xFileSize, size: *mut i64);
after_flush!(lock, xLock, level: c_int);
after_flush!(unlock, xUnlock, level: c_int);
after_flush!(check_reserved, xCheckReservedLock, result: *mut c_int);
after_flush!(control, xFileControl, op: c_int, argument: *mut c_void);

/// # Safety
/// Called by SQLite, with a log that `open` opened.
unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: as the function's contract says.
    unsafe {
        let log = file.cast::<LogFile>();
        let has_frames = (*log).is_log && (*(*log).gathered).end != LOG_HEADER;
        if ARE_FILES_NEW.get() && !has_frames {
            return flush(file);
        }
        flush_and_sync(file, flags)
    }
}

/// # Safety
/// Called by SQLite, with a log that `open` opened.
unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    data: *const c_void,
    len: c_int,
    at: i64,
) -> c_int {
    let Ok(len) = usize::try_from(len) else {
        return SQLITE_IOERR;
    };
    // SAFETY: as the function's contract says; SQLite gives `len` bytes at `data`.
    unsafe {
        let data = slice::from_raw_parts(data.cast::<u8>(), len);
        (*(*file.cast::<LogFile>()).gathered).write(data, at, &mut |data, at| put(file, data, at))
    }
}

/// # Safety
/// Called by SQLite, with a log that `open` opened, and not used again.
unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: as the function's contract says; the box is the one that `open` created.
    unsafe {
        let flushed = flush(file);
        drop(Box::from_raw((*file.cast::<LogFile>()).gathered));
        let closed = call_below!(file, xClose);
        if closed == SQLITE_OK { flushed } else { closed }
    }
}

/// # Safety
/// Called by SQLite, with a log that `open` opened.
unsafe extern "C" fn sector_size(file: *mut sqlite3_file) -> c_int {
    // SAFETY: as the function's contract says.
    unsafe { call_below!(file, xSectorSize) }
}

/// # Safety
/// Called by SQLite, with a log that `open` opened.
unsafe extern "C" fn characteristics(file: *mut sqlite3_file) -> c_int {
    // SAFETY: as the function's contract says.
    unsafe { call_below!(file, xDeviceCharacteristics) }
}

/// SQLite needs shared memory only for a database in WAL mode, which a new one is not.
static METHODS: sqlite3_io_methods = sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(sync),
    xFileSize: Some(file_size),
    xLock: Some(lock),
    xUnlock: Some(unlock),
    xCheckReservedLock: Some(check_reserved),
    xFileControl: Some(control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

#[cfg(test)]
mod tests {
    use super::*;

    /// A file that records each write, and can fail.
    #[derive(Default)]
    struct Disk {
        writes: Vec<(i64, usize)>,
        bytes: Vec<u8>,
        fails: bool,
    }

    impl Disk {
        fn put(&mut self, data: &[u8], at: i64) -> c_int {
            if self.fails {
                return SQLITE_IOERR;
            }
            self.writes.push((at, data.len()));
            let at = usize::try_from(at).unwrap();
            let end = self.bytes.len().max(at + data.len());
            self.bytes.resize(end, 0);
            self.bytes[at..at + data.len()].copy_from_slice(data);
            SQLITE_OK
        }
    }

    const PAGE: i64 = 512;
    const FRAME: i64 = 24 + PAGE;

    fn frame(log: &mut Gathered, disk: &mut Disk, number: i64, ends: bool) -> c_int {
        let at = 32 + number * FRAME;
        let mut header = [1; FRAME_HEADER];
        header[4..8].copy_from_slice(&u32::from(ends).to_be_bytes());
        let page = [u8::try_from(number % 256).unwrap(); 512];
        let mut done = log.write(&page, at + 24, &mut |data, at| disk.put(data, at));
        if done == SQLITE_OK {
            done = log.write(&header, at, &mut |data, at| disk.put(data, at));
        }
        if ends {
            // What follows belongs to the next commit.
            COMMIT.set(COMMIT.get().saturating_sub(1));
        }
        done
    }

    /// State inside a running commit.
    fn setup() -> (Gathered, Disk) {
        COMMIT.set(u64::MAX);
        (Gathered::default(), Disk::default())
    }

    #[test]
    fn transaction_is_written_at_once() {
        let (mut log, mut disk) = setup();
        let head = [0; 32];
        log.write(&head, 0, &mut |data, at| disk.put(data, at));
        assert_eq!(frame(&mut log, &mut disk, 0, false), SQLITE_OK);
        assert_eq!(frame(&mut log, &mut disk, 1, false), SQLITE_OK);
        assert_eq!(disk.writes, [(0, 32)]);
        assert_eq!(frame(&mut log, &mut disk, 2, true), SQLITE_OK);
        assert_eq!(disk.writes[1..], [(32, 3 * 536)]);
        assert_eq!(frame(&mut log, &mut disk, 3, true), SQLITE_OK);
        assert_eq!(disk.writes[2..], [(32 + 3 * FRAME, 536)]);
    }

    #[test]
    fn earlier_pages_are_changed_in_place() {
        let (mut log, mut disk) = setup();
        frame(&mut log, &mut disk, 0, false);
        frame(&mut log, &mut disk, 1, true);
        let mut header = [7; FRAME_HEADER];
        header[4..8].fill(0);
        let at = 32 + FRAME;
        log.write(&header, at, &mut |data, at| disk.put(data, at));
        assert_eq!(disk.writes.last(), Some(&(at, 24)));
        // The same with data in the buffer, which is written first.
        frame(&mut log, &mut disk, 2, false);
        log.write(&header, 32, &mut |data, at| disk.put(data, at));
        assert_eq!(disk.writes[2..], [(32 + 2 * FRAME, 536), (32, 24)]);
        // The log is restarted.
        log.write(&[0; 32], 0, &mut |data, at| disk.put(data, at));
        frame(&mut log, &mut disk, 0, false);
        assert_eq!(disk.writes.len(), 5);
        frame(&mut log, &mut disk, 1, true);
        assert_eq!(disk.writes.last(), Some(&(32, 2 * 536)));
    }

    #[test]
    fn replaced_page_keeps_its_header() {
        let (mut log, mut disk) = setup();
        frame(&mut log, &mut disk, 0, false);
        log.write(&[9; 512], 56, &mut |data, at| disk.put(data, at));
        frame(&mut log, &mut disk, 1, true);
        assert_eq!((disk.bytes[32], disk.bytes[56], disk.bytes[568]), (1, 9, 1));
    }

    #[test]
    fn padding_after_a_transaction_is_not_buffered() {
        let (mut log, mut disk) = setup();
        log.write(&[1; 24], 32, &mut |data, at| disk.put(data, at));
        log.write(&[1; 512], 56, &mut |data, at| disk.put(data, at));
        assert_eq!(disk.writes, [(32, 24), (56, 512)]);
    }

    #[test]
    fn failed_write_surfaces_at_last_page() {
        let (mut log, mut disk) = setup();
        disk.fails = true;
        assert_eq!(frame(&mut log, &mut disk, 0, false), SQLITE_OK);
        assert_eq!(frame(&mut log, &mut disk, 1, true), SQLITE_IOERR);
        disk.fails = false;
        frame(&mut log, &mut disk, 0, false);
        assert_eq!(frame(&mut log, &mut disk, 1, true), SQLITE_OK);
        assert_eq!(disk.writes, [(32, 2 * 536)]);
    }

    #[test]
    fn pages_of_failed_commit_are_dropped() {
        let (mut log, mut disk) = setup();
        in_one_piece(|| frame(&mut log, &mut disk, 0, false));
        assert_eq!(log.flush(&mut |data, at| disk.put(data, at)), SQLITE_OK);
        assert!(disk.writes.is_empty());
        in_one_piece(|| frame(&mut log, &mut disk, 0, false));
        in_one_piece(|| frame(&mut log, &mut disk, 0, true));
        assert_eq!(disk.writes, [(32, 536)]);
    }

    #[test]
    fn writes_outside_commits_are_not_buffered() {
        let (mut log, mut disk) = setup();
        COMMIT.set(0);
        log.write(&[0; 24], 32, &mut |data, at| disk.put(data, at));
        log.write(&[0; 512], 56, &mut |data, at| disk.put(data, at));
        assert_eq!(disk.writes, [(32, 24), (56, 512)]);
    }

    #[test]
    fn writes_are_split_for_lower_layer() {
        let (mut log, mut disk) = setup();
        for number in 0..700 {
            assert_eq!(frame(&mut log, &mut disk, number, number == 699), SQLITE_OK);
        }
        assert!(log.bytes.is_empty());
        assert_eq!(
            disk.writes.iter().map(|(_, len)| len).sum::<usize>(),
            700 * 536
        );
        let longest = disk.writes.iter().map(|(_, len)| *len).max().unwrap();
        assert!(
            longest <= GATHER_MAX && longest > GATHER_MAX - 600,
            "{longest}"
        );
    }

    #[test]
    fn last_header_writes_pages_of_any_size() {
        for page in [512, 60_000, 65_536] {
            let (mut log, mut disk) = setup();
            let mut put = |data: &[u8], at| disk.put(data, at);
            let mut header = [0; FRAME_HEADER];
            let pages = vec![0; page];
            let mut at = 32;
            for number in 0..10 {
                header[4] = u8::from(number == 9);
                log.write(&pages, at + 24, &mut put);
                log.write(&header, at, &mut put);
                at += 24 + i64::try_from(page).unwrap();
            }
            assert!(log.bytes.is_empty());
            assert_eq!(i64::try_from(disk.bytes.len()), Ok(at));
        }
    }
}
