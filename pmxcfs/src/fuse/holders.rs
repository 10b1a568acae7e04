//! Finds out from `/proc` whether a file is part of a mount. The kernel does not tell the daemon.

use std::{collections::BTreeSet, fs, path::Path};

use super::table::{self, Mount};

/// Whether a file of the mount with that device number is bind-mounted or mounted on, in any mount
/// namespace. Takes milliseconds.
pub(super) fn is_held(device: &str, path: &[u8]) -> bool {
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
