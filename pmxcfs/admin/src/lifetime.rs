//! How long the files in a directory last, for backups that are meant to stay there.

use std::{
    fs::{self, File},
    os::fd::AsRawFd as _,
    path::Path,
};

use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};

/// What ends the files in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    /// Nothing that is known.
    Lasting,
    /// They are in memory.
    UntilReboot,
    /// They are in the `/tmp` or `/var/tmp` of a unit with `PrivateTmp=`.
    UntilUnitStops,
}

impl Lifetime {
    pub(super) fn of(directory: &Path) -> Self {
        let Ok(directory) = File::open(directory) else {
            return Self::Lasting;
        };
        if mounted_from(&directory).is_some_and(|it| it.contains("/systemd-private-")) {
            Self::UntilUnitStops
        } else if fstatfs(&directory).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC) {
            Self::UntilReboot
        } else {
            Self::Lasting
        }
    }
}

/// The directory of its file system that the mount of a file shows.
fn mounted_from(file: &File) -> Option<String> {
    let about = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    let id = about.lines().find_map(|it| it.strip_prefix("mnt_id:"))?;
    let table = fs::read("/proc/self/mountinfo").ok()?;
    String::from_utf8_lossy(&table).lines().find_map(|line| {
        let mut fields = line.split(' ');
        let is_own = fields.next() == Some(id.trim());
        fields.nth(2).filter(|_| is_own).map(str::to_owned)
    })
}
