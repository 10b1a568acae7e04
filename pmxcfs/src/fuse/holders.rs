//! Finds out from `/proc` whether a file is part of a mount, locked or watched, or is still open from an earlier
//! mount. The kernel does not tell the daemon.

use std::{collections::BTreeSet, fs, os::unix::ffi::OsStrExt as _, path::Path};

use corosync_os::file_locks;
use nix::sys::stat::makedev;

use super::table::{self, Mount};
use crate::fs::Contested;

/// Whether more than its readers hangs on the inode of a file in the mount with that device number. Takes
/// milliseconds.
pub(super) fn is_held(device: &str, file: &Contested) -> bool {
    let number = |(major, minor): (&str, &str)| major.parse().ok().zip(minor.parse().ok());
    let number = device.split_once(':').and_then(number);
    number.is_some_and(|number| is_locked(number, file) || is_watched(number, file))
        || is_mounted(device, &file.path)
}

/// The paths that the descriptors of all processes would have in the tree, if they were those of an earlier mount.
/// A descriptor shows its path from the root of a detached mount, and in full where the broken mount is still in place.
pub(super) fn open_paths(mountpoint: &Path) -> impl Iterator<Item = Vec<u8>> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let lists = processes.flat_map(|process| fs::read_dir(process.path().join("fd")));
    lists.flatten().flatten().filter_map(move |descriptor| {
        let link = fs::read_link(descriptor.path()).ok()?;
        let below = link.strip_prefix(mountpoint).or(link.strip_prefix("/"));
        let path = below.ok()?.as_os_str().as_bytes();
        Some(path.strip_suffix(b" (deleted)").unwrap_or(path).to_vec())
    })
}

fn is_locked((major, minor): (u32, u32), file: &Contested) -> bool {
    let device = makedev(major.into(), minor.into());
    let mut locks = file_locks::all().unwrap_or_default().into_iter();
    locks.any(|lock| lock.device == device && file.numbers.contains(&lock.inode))
}

/// Whether a reader has an inotify watch on it, as `tail -f` has.
fn is_watched((major, minor): (u32, u32), file: &Contested) -> bool {
    let device = major << 20 | minor;
    let name = |ino| format!(" ino:{ino:x} sdev:{device:x} ");
    let names = Vec::from_iter(file.numbers.iter().map(name));
    let is_watch =
        |line: &str| line.starts_with("inotify") && names.iter().any(|name| line.contains(name));
    let lists = file
        .readers
        .iter()
        .map(|pid| fs::read_dir(format!("/proc/{pid}/fdinfo")));
    let mut descriptors = lists.flatten().flatten().flatten();
    descriptors.any(|it| fs::read_to_string(it.path()).is_ok_and(|info| info.lines().any(is_watch)))
}

/// Whether it is bind-mounted or mounted on, in any mount namespace.
fn is_mounted(device: &str, path: &[u8]) -> bool {
    let path = table::path_of([b"/", path].concat());
    let mut namespaces = BTreeSet::new();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.map(|process| process.path()).any(|process| {
        let namespace = fs::read_link(process.join("ns/mnt"));
        namespace.is_ok_and(|namespace| namespaces.insert(namespace))
            && table::read(&process.join("mountinfo"))
                .is_ok_and(|mounts| is_in_mount(&mounts, device, &path))
    })
}

fn is_in_mount(mounts: &[Mount], device: &str, path: &Path) -> bool {
    let mut ours = mounts.iter().filter(|mount| mount.device == device);
    ours.any(|ours| {
        path.strip_prefix(&ours.root).is_ok_and(|below| {
            let covers = |it: &Mount| it.parent == ours.id && it.at == ours.at.join(below);
            path == ours.root || mounts.iter().any(covers)
        })
    })
}
