//! Keeps a full disk from killing the daemon through SQLite's index of the log.
//!
//! SQLite writes to that index through a shared mapping. On a copy-on-write file system, the first
//! write to a page after each writeback needs new space, and without any the process gets `SIGBUS`.
//! So the pages are made writable before a transaction, by a call that returns an error instead. If
//! they are written back during the transaction, the fault waits for space, like a disk that hangs.

#![expect(
    unsafe_code,
    reason = "the mapping belongs to SQLite, and a signal handler has no safe form"
)]

use std::{
    ffi::{c_int, c_void},
    io,
    ptr::null_mut,
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
};

use libsqlite3_sys::{SQLITE_FCNTL_FILE_POINTER, SQLITE_OK, sqlite3_file, sqlite3_file_control};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use rusqlite::Connection;

/// Size of one part of the index, which is part of SQLite's file format.
const REGION: c_int = 32 << 10;

/// How long a fault waits before it is repeated, in milliseconds, and how often.
const PAUSE: c_int = 100;
const FAULTS_MAX: u32 = 600;

/// Faults since the pages were last made writable.
static FAULTS: AtomicU32 = AtomicU32::new(0);

/// The action for `SIGBUS` before ours.
static BEFORE: OnceLock<Option<SigAction>> = OnceLock::new();

/// Makes all pages of the index writable.
///
/// # Errors
/// If the disk has no space for them.
pub(super) fn prepare(conn: &Connection) -> io::Result<()> {
    BEFORE.get_or_init(|| {
        let handler = SigHandler::SigAction(wait_for_space);
        let action = SigAction::new(handler, SaFlags::SA_ONSTACK, SigSet::empty());
        // SAFETY: the handler makes only calls that are allowed in one.
        unsafe { sigaction(Signal::SIGBUS, &action) }.ok()
    });
    for region in (0..).map_while(|number| region(conn, number)) {
        // SAFETY: SQLite keeps the region mapped while it is connected, and no byte changes.
        let done = unsafe { libc::madvise(region, REGION as usize, libc::MADV_POPULATE_WRITE) };
        // Before Linux 5.14 the call is unknown, which leaves it to the handler.
        if done != 0 && io::Error::last_os_error().raw_os_error() == Some(libc::EFAULT) {
            return Err(io::ErrorKind::StorageFull.into());
        }
    }
    FAULTS.store(0, Ordering::Relaxed);
    Ok(())
}

/// Where a part of the index is mapped, if it exists.
fn region(conn: &Connection, number: c_int) -> Option<*mut c_void> {
    let (mut file, mut region) = (null_mut::<sqlite3_file>(), null_mut());
    // SAFETY: no other thread uses the connection. It returns its open database, whose method is
    // called as SQLite calls it, and is told not to extend the index.
    let done = unsafe {
        let (name, out) = (c"main".as_ptr(), (&raw mut file).cast());
        sqlite3_file_control(conn.handle(), name, SQLITE_FCNTL_FILE_POINTER, out);
        let methods = file.as_ref()?.pMethods.as_ref()?;
        let map = methods.xShmMap.filter(|_| methods.iVersion >= 2)?;
        map(file, number, REGION, 0, &raw mut region)
    };
    Some(region).filter(|region| done == SQLITE_OK && !region.is_null())
}

/// Returning repeats the fault. Any other signal, and a fault that stays, get the earlier action.
extern "C" fn wait_for_space(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    let errno = nix::errno::Errno::last_raw();
    // SAFETY: the kernel passes a valid `info`; `poll`, `sigaction` and `raise` may be called here.
    unsafe {
        if (*info).si_code == libc::BUS_ADRERR
            && FAULTS.fetch_add(1, Ordering::Relaxed) < FAULTS_MAX
        {
            libc::poll(null_mut(), 0, PAUSE);
        } else {
            let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
            let before = BEFORE.get().copied().flatten();
            sigaction(Signal::SIGBUS, &before.unwrap_or(default)).ok();
            libc::raise(signal);
        }
    }
    nix::errno::Errno::set_raw(errno);
}
