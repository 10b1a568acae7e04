//! Returns free memory to the system.
//!
//! The allocator keeps freed memory for later use: after large files or many pending writes are
//! gone, that can be most of the process.

#![expect(
    unsafe_code,
    reason = "the allocator of the C library is asked directly"
)]

use std::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

/// Free memory is worth returning if it is half of the peak, within these limits in bytes.
const WORTH_IT: (u64, u64) = (4 << 20, 16 << 20);

const STACK_BYTES: usize = 64 << 10;

/// Blocks of this size, in bytes, are returned as soon as they are freed.
#[cfg(target_env = "gnu")]
const BLOCK_MAX: libc::c_int = 1 << 20;

/// The highest memory use since memory was last returned.
#[derive(Debug, Default)]
pub struct Peak(AtomicU64);

impl Peak {
    /// Records that `used` bytes are in use. If that is much less than the peak, returns free
    /// memory to the system from a separate thread.
    pub fn observe(&self, used: u64) {
        let peak = self.0.fetch_max(used, Ordering::Relaxed);
        let is_worth_it = used + (peak / 2).clamp(WORTH_IT.0, WORTH_IT.1) <= peak;
        let change = (peak, used, Ordering::Relaxed, Ordering::Relaxed);
        if is_worth_it
            && self
                .0
                .compare_exchange(change.0, change.1, change.2, change.3)
                .is_ok()
        {
            let thread = thread::Builder::new().name("pmxcfs-memory".to_owned());
            if let Err(error) = thread.stack_size(STACK_BYTES).spawn(give_back) {
                tracing::debug!(%error, "free memory is kept");
            }
        }
    }
}

/// Limits the free memory that the allocator keeps. By default it adapts to the largest block that
/// was freed, which would be a buffer of 16 MiB for requests of the kernel.
#[cfg(target_env = "gnu")]
pub fn limit_free() {
    // SAFETY: `mallopt` takes the locks of the allocator and only sets its parameters.
    let is_set = unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, BLOCK_MAX) == 1
            && libc::mallopt(libc::M_TRIM_THRESHOLD, BLOCK_MAX) == 1
    };
    if !is_set {
        tracing::debug!("the allocator keeps its limits");
    }
}

/// Other C libraries return free memory anyway.
#[cfg(not(target_env = "gnu"))]
pub(crate) fn limit_free() {}

#[cfg(target_env = "gnu")]
fn give_back() {
    // SAFETY: `malloc_trim` takes the locks of the allocator and only touches free memory.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(not(target_env = "gnu"))]
fn give_back() {}
