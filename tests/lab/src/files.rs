//! File operations that report all errors.
//!
//! The daemon stores a file when it is closed, so the result of `close(2)` is part of the result of
//! a change; the standard library ignores it. The functions here return it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::{panic, thread};

use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;

/// Runs `work` on a thread whose open files no program inherits.
///
/// A program started by another thread has copies of all other open files until it runs. The daemon
/// on a test host cannot see who closes them, so it publishes a file that was truncated or partly
/// written at that moment.
///
/// # Panics
/// If `work` panics, or the kernel is older than Linux 5.9.
#[expect(unsafe_code, reason = "close_range has no safe form")]
pub fn unshared<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let alone = || {
        let flags = libc::CLOSE_RANGE_UNSHARE.cast_signed();
        // SAFETY: the thread has just started and owns no descriptors. It gets a table of its own,
        // without those of the other threads, which keep theirs.
        let result = unsafe { libc::close_range(3, libc::c_uint::MAX, flags) };
        Errno::result(result).expect("the kernel supports close_range");
        work()
    };
    thread::scope(|scope| scope.spawn(alone).join())
        .unwrap_or_else(|cause| panic::resume_unwind(cause))
}

/// Closes a file and returns the result.
///
/// # Errors
/// Error of the file system.
pub fn close(file: File) -> io::Result<()> {
    Ok(nix::unistd::close(file)?)
}

/// Creates an empty file, which must not exist.
///
/// # Errors
/// Error of the file system.
pub fn create_new(path: &Path) -> io::Result<()> {
    close(OpenOptions::new().write(true).create_new(true).open(path)?)
}

/// Creates a file with this content; it must not exist.
///
/// # Errors
/// Error of the file system.
pub fn create_with(path: &Path, data: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.write_all(data)?;
    close(file)
}

/// Creates a file or replaces its content, like `echo > FILE`.
///
/// # Errors
/// Error of the file system.
pub fn replace(path: &Path, data: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(data)?;
    close(file)
}

/// The name of this thread's temporary file for `path`. The daemon recognizes it only in its own PID namespace.
#[must_use]
pub fn own_temporary(path: &Path) -> PathBuf {
    path.with_added_extension(format!("tmp.{}", nix::unistd::gettid()))
}

/// Replaces a file as Proxmox VE does.
///
/// # Errors
/// Error of the file system.
pub fn save(path: &Path, data: &[u8]) -> io::Result<()> {
    let temporary = own_temporary(path);
    create_with(&temporary, data)
        .and_then(|()| fs::rename(&temporary, path))
        .inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Replaces the content of an existing file.
///
/// # Errors
/// Error of the file system.
pub fn rewrite(path: &Path, data: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).truncate(true).open(path)?;
    file.write_all(data)?;
    close(file)
}

/// Appends to an existing file.
///
/// # Errors
/// Error of the file system.
pub fn append(path: &Path, data: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).open(path)?;
    file.write_all(data)?;
    close(file)
}

/// Writes at an offset of an existing file.
///
/// # Errors
/// Error of the file system.
pub fn write_at(path: &Path, offset: u64, data: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    file.write_all_at(data, offset)?;
    close(file)
}

/// Truncates or extends a file.
///
/// # Errors
/// Error of the file system.
pub fn truncate(path: &Path, size: i64) -> io::Result<()> {
    Ok(nix::unistd::truncate(path, size)?)
}

/// Sets access and modification time of an entry.
///
/// # Errors
/// Error of the file system.
pub fn set_time(path: &Path, seconds: i64) -> io::Result<()> {
    let time = TimeSpec::new(seconds, 0);
    Ok(utimensat(
        AT_FDCWD,
        path,
        &time,
        &time,
        UtimensatFlags::NoFollowSymlink,
    )?)
}

/// The errno of a call that must fail.
///
/// # Panics
/// If it succeeded.
pub fn errno<T>(result: io::Result<T>) -> Errno {
    match result {
        Ok(_) => panic!("the call succeeded, an error was expected"),
        Err(error) => Errno::from_raw(error.raw_os_error().unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unshared_file_is_not_inherited() {
        let dir = tempfile::tempdir().unwrap();
        let shared = File::create(dir.path().join("shared")).unwrap();
        let is_inherited = |name: &str| {
            let path = dir.path().join(name);
            let files = fs::read_dir("/proc/self/fd").unwrap().flatten();
            let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
            targets.any(|target| target == path)
        };
        let own = dir.path().join("own");
        unshared(|| {
            let file = File::create(&own).unwrap();
            assert!(!is_inherited("own"));
            close(file).unwrap();
        });
        assert!(is_inherited("shared"));
        close(shared).unwrap();
    }
}
