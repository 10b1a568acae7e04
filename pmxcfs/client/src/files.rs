//! Helpers for the files of the host, as opposed to those in the tree.

use std::{
    fs::Permissions,
    io::{self, Write as _},
    os::unix::fs::{PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

pub use corosync_os::file::directory_of;
use corosync_os::file::{self, Durability};
use nix::{sys::statvfs::Statvfs, unistd::geteuid};

/// Path of a file that belongs to another one: its name with a suffix.
pub fn sidecar(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Whether a name on the command line means standard input or output. `./-` is a file.
pub fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Whether the content of a file includes a private key in the PEM format.
pub fn has_private_key(content: &[u8]) -> bool {
    let mut lines = content.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    lines.any(|line| {
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
        line.starts_with(b"-----BEGIN") && line.ends_with(b"PRIVATE KEY-----")
    })
}

/// Free space of a file system.
pub fn free_bytes(disk: Statvfs) -> u64 {
    disk.blocks_available().saturating_mul(disk.fragment_size())
}

/// Replaces a file as a whole; durable on return. After a crash, it has the old or the new content.
///
/// # Errors
/// Names the step that has failed.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let random = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
    let new = sidecar(path, &format!(".{random:08x}"));
    let mut step = "creating a temporary file next to it";
    let replaced = file::replace_exclusively(path, &new, mode, Durability::Synced, |file| {
        step = "writing";
        file.write_all(content)?;
        step = "setting its owner and mode";
        if geteuid().is_root() {
            fchown(&*file, Some(0), Some(0))?;
        }
        file.set_permissions(Permissions::from_mode(mode))?;
        step = "syncing or renaming";
        Ok(())
    });
    replaced.map_err(|error| io::Error::new(error.kind(), format!("{step}: {error}")))
}
