//! Finds out from `/proc` whether a file is locked or part of a mount. The kernel handles both
//! without telling the daemon.

use std::{collections::BTreeSet, fs, path::Path};

use super::{
    descriptors,
    table::{self, Mount},
};
use crate::fs::Contested;

/// Whether a file of the mount with that device number is bind-mounted or mounted on, in any mount
/// namespace, or is locked while no reader is in the middle of it. Takes milliseconds.
pub(super) fn is_held(device: &str, file: &Contested) -> bool {
    let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
    let is_reading = |pid: &u32| {
        let positions = descriptors::read_positions(device, &file.numbers, *pid);
        positions.map_or(true, |all| all.iter().any(|at| (1..file.len).contains(at)))
    };
    if is_locked(&locks, device, &file.numbers) && !file.readers.iter().any(is_reading) {
        return true;
    }
    let path = table::path_of([b"/", &file.path[..]].concat());
    let mut namespaces = BTreeSet::new();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.map(|process| process.path()).any(|process| {
        let namespace = fs::read_link(process.join("ns/mnt"));
        namespace.is_ok_and(|namespace| namespaces.insert(namespace))
            && table::read(&process.join("mountinfo"))
                .is_ok_and(|mounts| is_in_mount(&mounts, device, &path))
    })
}

fn is_locked(locks: &str, device: &str, numbers: &[u64]) -> bool {
    let parts = device.split(':').filter_map(|it| it.parse::<u32>().ok());
    let device: String = parts.map(|part| format!("{part:02x}:")).collect();
    let files = locks.split(' ').filter_map(|it| it.strip_prefix(&device));
    files
        .filter_map(|number| number.parse().ok())
        .any(|number| numbers.contains(&number))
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
