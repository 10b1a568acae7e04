//! The files of hosts in the user namespace of an ordinary user, as `tests/demo.sh` creates it.
//!
//! That user is root there, and no other user or group exists. An overlay could not copy the files of
//! the real root, so a host gets directories of its own, into which the machine's entries are mounted.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Result;

use crate::namespaces::bind;

/// What hosts and their daemons write, and so do not take from the machine.
const OWN: [&str; 8] = [
    "/etc/corosync",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/pve",
    "/var/lib/corosync",
    "/var/lib/pve-cluster",
    "/var/lib/rrdcached",
];

/// Whether this process is in a user namespace with a single user.
#[must_use]
pub fn is_active() -> bool {
    let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    map.split_whitespace().skip(2).eq(["1"])
}

/// Replaces these directories with ones in `store` that show the same, and accept new entries.
pub(super) fn mount_views(dirs: &[&str], store: &Path) -> Result<()> {
    for dir in dirs {
        let view = store.join(dir.trim_start_matches('/'));
        fs::create_dir_all(&view)?;
        // One that the user cannot read stays empty.
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            if !OWN.map(Path::new).contains(&&*entry.path()) {
                show(&entry.path(), &view.join(entry.file_name()))?;
            }
        }
        bind(&view, dir.as_ref())?;
    }
    // pmxcfs gives its files to www-data.
    Ok(fs::write("/etc/group", "www-data:x:0:\nroot:x:0:\n")?)
}

fn show(entry: &Path, at: &Path) -> Result<()> {
    match fs::read_link(entry) {
        // It is left from the last boot.
        Ok(_) if at.is_symlink() => return Ok(()),
        Ok(target) => return Ok(symlink(target, at)?),
        Err(_) if entry.is_dir() => fs::create_dir_all(at)?,
        Err(_) => fs::write(at, "")?,
    }
    bind(entry, at)
}
