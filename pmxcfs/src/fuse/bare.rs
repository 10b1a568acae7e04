//! The directory under the mount, which programs see while the daemon is stopped.
#![expect(
    unsafe_code,
    reason = "the ioctls for the flags of a file have no safe form"
)]

use std::{
    ffi::OsString,
    fs::{self, DirBuilder, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::DirBuilderExt as _},
    path::{Path, PathBuf},
};

use nix::errno::Errno;

use super::table;

/// `FS_IMMUTABLE_FL` of `linux/fs.h`.
const IMMUTABLE: libc::c_int = 0x10;

/// Whether a file system is mounted at this path, or that is unknown.
pub(crate) fn is_covered(path: &Path) -> bool {
    let mounts = table::read(Path::new(table::OWN)).ok();
    let path = path.canonicalize().ok();
    mounts
        .zip(path)
        .is_none_or(|(mounts, path)| mounts.iter().any(|it| it.at == path))
}

/// Moves what was written while nothing was mounted to a new directory `PATH.stray-TIME`, and logs that.
pub(crate) fn move_strays(path: &Path, time: u64) {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let names: Vec<OsString> = entries.map(|entry| entry.file_name()).collect();
    let Some(first) = names.first() else {
        return;
    };
    let mut aside = path.as_os_str().to_owned();
    aside.push(format!(".stray-{time}"));
    let aside = PathBuf::from(aside);
    // Without the right to do so, the flag is not set either, or the renames fail.
    set_immutable(path, false).ok();
    let moved = DirBuilder::new().mode(0o700).create(&aside).and_then(|()| {
        let mut names = names.iter();
        names.try_for_each(|name| fs::rename(path.join(name), aside.join(name)))
    });
    let found = format!(
        "'{}' had files that were written while it was not mounted, such as '{}'",
        path.display(),
        first.display()
    );
    match moved {
        Ok(()) => tracing::warn!("{found}: moved them to '{}'", aside.display()),
        Err(error) => {
            // This fails if some were moved.
            fs::remove_dir(&aside).ok();
            tracing::warn!(
                "{found}: cannot move them to '{}' ({error}), so the mount hides them",
                aside.display()
            );
        }
    }
}

/// Sets or clears the flag with which not even root can create files in a directory. It can still be
/// mounted on.
pub(crate) fn set_immutable(path: &Path, is_set: bool) -> io::Result<()> {
    let directory = File::open(path)?;
    let mut flags: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the kernel writes one `int`.
    Errno::result(unsafe {
        libc::ioctl(directory.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags)
    })?;
    if (flags & IMMUTABLE != 0) != is_set {
        flags ^= IMMUTABLE;
        // SAFETY: the descriptor is open, and the kernel reads one `int`.
        Errno::result(unsafe {
            libc::ioctl(
                directory.as_raw_fd(),
                libc::FS_IOC_SETFLAGS,
                &raw const flags,
            )
        })?;
    }
    Ok(())
}
