//! Paths as users type them, resolved as the mount does.

use std::{
    env,
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use pmxcfs_core::memdb::{components, join, split, through_links};

use super::mount::{USUAL, is_mounted};

/// The path in the tree for what a user has typed on `node`.
///
/// A relative path starts in the current directory if it leads into a mount from there, and otherwise
/// in the root of the tree; so does one that only `exists` there.
pub fn tree_path(typed: &OsStr, node: &str, exists: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let from_root = resolve(typed.as_bytes(), node);
    // The current directory may be the one that was deleted.
    let current = env::current_dir()
        .ok()
        .or_else(|| env::var_os("PWD").map(PathBuf::from));
    let absolute = current.unwrap_or_default().join(typed);
    let in_mount = in_mount(&absolute).filter(|_| !typed.is_empty());
    match in_mount.map(|path| resolve(path.as_os_str().as_bytes(), node)) {
        Some(path) if exists(&path) || from_root.is_empty() || !exists(&from_root) => path,
        _ => from_root,
    }
}

/// The path in the tree for an absolute one, if that leads into a mount.
pub fn in_mount(path: &Path) -> Option<&Path> {
    path.strip_prefix(USUAL).ok().or_else(|| {
        let is_root = |dir: &&Path| is_mounted(dir) && dir.join(".members").exists();
        path.strip_prefix(path.ancestors().find(is_root)?).ok()
    })
}

fn resolve(path: &[u8], node: &str) -> Vec<u8> {
    components(path).fold(Vec::new(), |dir, name| match name {
        b"." => dir,
        b".." => split(&dir).0.to_vec(),
        name if dir.is_empty() => through_links(name, node.as_bytes()),
        name => join(&dir, name),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_may_be_those_of_mount() {
        for (given, path) in [
            ("/etc/pve/nodes/n1", "nodes/n1"),
            ("./nodes//n1/", "nodes/n1"),
            ("/etc/pve", ""),
            ("/etc/pvex", "etc/pvex"),
            (
                "/etc/pve/qemu-server/100.conf",
                "nodes/n7/qemu-server/100.conf",
            ),
            ("local/../n2/lxc", "nodes/n2/lxc"),
            ("priv/local", "priv/local"),
        ] {
            let found = tree_path(OsStr::new(given), "n7", |_| false);
            assert_eq!(found, path.as_bytes(), "{given}");
        }
    }
}
