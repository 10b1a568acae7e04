//! Memory-mapped files shared with an untrusted process.
//!
//! The only file in this module tree with `unsafe` code. Its interface is safe: every access is
//! checked against the length of the mapping, words are atomics, and bytes are copied out before
//! they are used.
//!
//! The other process owns the file and can truncate it, after which the next access to the mapping
//! raises SIGBUS. A process-wide handler then maps an empty page at that address and marks the
//! mapping as lost ([`Shared::is_lost`]); faults elsewhere are passed to the previous handler. The
//! table of mappings has a fixed size and is lock-free, so that the handler can read it at any
//! time.

#![expect(
    unsafe_code,
    reason = "shared memory, futex and SIGBUS have no safe interface"
)]

use std::fs::File;
use std::io;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use memmap2::{MmapOptions, MmapRaw};
use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::sys::time::TimeSpec;
use nix::unistd::{SysconfVar, sysconf};

/// A file mapped for reading and writing.
#[derive(Debug)]
pub(super) struct Shared {
    map: MmapRaw,
    /// Index in the table of mappings; freed before the mapping.
    slot: usize,
}

impl Shared {
    /// Maps the first `length` bytes of `file`, which must be at least that long.
    ///
    /// # Errors
    /// If the system call fails; `ENFILE` if the table of mappings is full.
    pub(super) fn map(file: &File, length: usize) -> io::Result<Self> {
        install_guard()?;
        let map = MmapOptions::new().len(length).map_raw(file)?;
        let start = map.as_ptr().addr();
        match claim_slot(start, start + length) {
            Some(slot) => Ok(Self { map, slot }),
            None => Err(Errno::ENFILE.into()),
        }
    }

    /// Length of the mapping.
    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    /// Whether the other side truncated the file. Data read since then may be zeros.
    pub(super) fn is_lost(&self) -> bool {
        SLOTS[self.slot].lost.load(Ordering::Acquire)
    }

    /// The aligned 32-bit word at a byte offset.
    ///
    /// # Panics
    /// If the word is not aligned or not within the mapping.
    pub(super) fn word(&self, offset: usize) -> &AtomicU32 {
        assert!(offset.is_multiple_of(4) && self.within(offset, 4));
        // SAFETY: the four bytes are within the mapping, which lives as long as `self`, and
        // aligned, as mappings start at a page boundary; this process accesses them only as
        // atomics.
        unsafe { AtomicU32::from_ptr(self.at(offset).cast()) }
    }

    /// The aligned 64-bit word at a byte offset.
    ///
    /// # Panics
    /// If the word is not aligned or not within the mapping.
    pub(super) fn double_word(&self, offset: usize) -> &AtomicU64 {
        assert!(offset.is_multiple_of(8) && self.within(offset, 8));
        // SAFETY: as in `word`.
        unsafe { AtomicU64::from_ptr(self.at(offset).cast()) }
    }

    /// Copies bytes out of the mapping.
    ///
    /// # Panics
    /// If they are not within the mapping.
    pub(super) fn read(&self, offset: usize, target: &mut [u8]) {
        assert!(self.within(offset, target.len()));
        // SAFETY: source and target are valid for that many bytes and do not overlap, as no
        // reference into the mapping is ever handed out. The other process may write at the same
        // time; the copy then contains arbitrary bytes, which callers must expect anyway.
        unsafe {
            ptr::copy_nonoverlapping(self.at(offset), target.as_mut_ptr(), target.len());
        }
    }

    /// Copies bytes into the mapping.
    ///
    /// # Panics
    /// If they do not fit in the mapping.
    pub(super) fn write(&self, offset: usize, source: &[u8]) {
        assert!(self.within(offset, source.len()));
        // SAFETY: as in `read`, in the other direction.
        unsafe { ptr::copy_nonoverlapping(source.as_ptr(), self.at(offset), source.len()) }
    }

    /// Wakes one thread, in any process, that sleeps on the word at `offset`.
    pub(super) fn wake_one(&self, offset: usize) {
        let word = self.word(offset).as_ptr();
        // SAFETY: the address is that of a mapped word; the kernel does not write to it. If the
        // call fails, no thread is woken, which harms only the client that shares this memory.
        unsafe { libc::syscall(libc::SYS_futex, word, libc::FUTEX_WAKE, 1) };
    }

    /// Sleeps while the word at `offset` equals `value`, until woken, at most for `timeout`; may
    /// also wake spuriously.
    pub(super) fn sleep(&self, offset: usize, value: u32, timeout: Duration) {
        let word = self.word(offset).as_ptr();
        let timeout = TimeSpec::from(timeout);
        let limit: *const libc::timespec = timeout.as_ref();
        // SAFETY: the address is that of a mapped word, which the kernel only reads, and the
        // timeout is valid for the call. Whatever it returns, the caller checks the word again.
        unsafe { libc::syscall(libc::SYS_futex, word, libc::FUTEX_WAIT, value, limit) };
    }

    fn within(&self, offset: usize, length: usize) -> bool {
        offset
            .checked_add(length)
            .is_some_and(|end| end <= self.len())
    }

    fn at(&self, offset: usize) -> *mut u8 {
        self.map.as_mut_ptr().wrapping_add(offset)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        SLOTS[self.slot].start.store(FREE, Ordering::Release);
    }
}

/// Size of a memory page.
pub(super) fn page_size() -> usize {
    static PAGE: OnceLock<usize> = OnceLock::new();
    *PAGE.get_or_init(|| {
        let size = sysconf(SysconfVar::PAGE_SIZE).ok().flatten();
        size.and_then(|size| usize::try_from(size).ok())
            .unwrap_or(4096)
    })
}

/// A mapping, as seen by the signal handler.
struct Slot {
    /// Start address; [`FREE`] and [`CLAIMED`] mark unused slots.
    start: AtomicUsize,
    /// End address (exclusive).
    end: AtomicUsize,
    lost: AtomicBool,
}

const FREE: usize = 0;
const CLAIMED: usize = 1;
/// Each connection needs six.
const SLOT_COUNT: usize = 16_384;

static SLOTS: [Slot; SLOT_COUNT] = [const {
    Slot {
        start: AtomicUsize::new(FREE),
        end: AtomicUsize::new(0),
        lost: AtomicBool::new(false),
    }
}; SLOT_COUNT];
/// Highest slot ever used plus one, to keep searches short.
static USED: AtomicUsize = AtomicUsize::new(0);
/// The previous SIGBUS handler.
static PREVIOUS: OnceLock<SigAction> = OnceLock::new();

fn claim_slot(start: usize, end: usize) -> Option<usize> {
    let (order, failed) = (Ordering::AcqRel, Ordering::Relaxed);
    let index = SLOTS.iter().position(|slot| {
        slot.start
            .compare_exchange(FREE, CLAIMED, order, failed)
            .is_ok()
    })?;
    let slot = &SLOTS[index];
    slot.end.store(end, Ordering::Relaxed);
    slot.lost.store(false, Ordering::Relaxed);
    USED.fetch_max(index + 1, Ordering::AcqRel);
    slot.start.store(start, Ordering::Release);
    Some(index)
}

fn install_guard() -> io::Result<()> {
    static INSTALLED: OnceLock<Result<(), Errno>> = OnceLock::new();
    page_size();
    let result = INSTALLED.get_or_init(|| {
        let flags = SaFlags::SA_SIGINFO | SaFlags::SA_ONSTACK | SaFlags::SA_NODEFER;
        let action = SigAction::new(SigHandler::SigAction(on_bus_error), flags, SigSet::empty());
        // SAFETY: the handler only reads atomics and makes async-signal-safe system calls.
        let previous = unsafe { sigaction(Signal::SIGBUS, &action) }?;
        // No file is mapped before this completes, so the handler always finds it.
        PREVIOUS.set(previous).map_err(|_| Errno::EALREADY)
    });
    Ok((*result)?)
}

extern "C" fn on_bus_error(
    _signal: libc::c_int,
    info: *mut libc::siginfo_t,
    _context: *mut libc::c_void,
) {
    // SAFETY: the kernel passes a valid `info` to a handler with SA_SIGINFO.
    let address = unsafe { (*info).si_addr() }.addr();
    if !map_zero_page(address) {
        // Not our mapping: the instruction runs again with the previous handler.
        let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
        let previous = PREVIOUS.get().unwrap_or(&default);
        // SAFETY: this is the previously installed handler, or the default one. If this fails, the
        // same fault returns here until it succeeds.
        unsafe { sigaction(Signal::SIGBUS, previous) }.ok();
    }
}

/// Maps an empty page at `address` if it lies in one of the mappings. Returns whether it did.
fn map_zero_page(address: usize) -> bool {
    let used = USED.load(Ordering::Acquire).min(SLOT_COUNT);
    let Some(slot) = SLOTS[..used].iter().find(|slot| {
        let start = slot.start.load(Ordering::Acquire);
        start > CLAIMED && start <= address && address < slot.end.load(Ordering::Relaxed)
    }) else {
        return false;
    };
    slot.lost.store(true, Ordering::Release);
    let page = page_size();
    let target = ptr::without_provenance_mut::<libc::c_void>(address & !(page - 1));
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
    let errno = Errno::last_raw();
    // SAFETY: the page lies in a mapping that this module owns and that its owner is using right
    // now, so it cannot disappear; the only references into it are to atomics.
    let mapped = unsafe { libc::mmap(target, page, protection, flags, -1, 0) };
    Errno::set_raw(errno);
    mapped != libc::MAP_FAILED
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    fn file(length: u64) -> File {
        let file = tempfile::tempfile_in("/dev/shm").unwrap();
        file.set_len(length).unwrap();
        file
    }

    fn map(file: &File, length: usize) -> Shared {
        Shared::map(file, length).unwrap()
    }

    #[test]
    fn mappings_of_one_file_share_bytes() {
        let file = file(8192);
        let (one, two) = (map(&file, 8192), map(&file, 8192));
        one.write(4090, b"0123456789");
        let mut bytes = [0; 10];
        two.read(4090, &mut bytes);
        assert_eq!(&bytes, b"0123456789");
        one.word(8).store(7, Ordering::Release);
        assert_eq!(two.double_word(8).load(Ordering::Acquire), 7);
        assert_eq!(one.len(), 8192);
    }

    #[test]
    fn truncated_memory_is_detected() {
        let page = page_size();
        let file = file(4 * page as u64);
        let (cut, whole) = (map(&file, 4 * page), map(&file, page));
        cut.write(0, &vec![1; 4 * page]);
        file.set_len(page as u64).unwrap();
        let mut bytes = [7; 12];
        cut.read(2 * page - 4, &mut bytes);
        assert_eq!(bytes, [0; 12]);
        assert!(cut.is_lost() && !whole.is_lost());
        cut.word(3 * page).store(1, Ordering::Relaxed);
        assert_eq!(cut.word(3 * page).load(Ordering::Relaxed), 1);
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert_eq!(bytes, [1; 12]);
    }

    #[test]
    fn slots_are_used_again() {
        let file = file(4096);
        for _ in 0..=SLOT_COUNT {
            drop(map(&file, 4096));
        }
    }

    #[test]
    #[should_panic(expected = "within")]
    fn access_past_end_is_rejected() {
        map(&file(4096), 4096).write(4090, b"0123456789");
    }
}
