//! Lists the user's files in the tree: those that `pvecm` and the file system do not maintain.

use std::path::{Path, PathBuf};

use pmxcfs_core::memdb::VIRTUAL_NAMES;

use crate::host::storage::OF_FORMER_CLUSTER;
use crate::host::{Paths, files, plain};

/// What `pvecm` and the file system maintain, each also with any extension.
const MAINTAINED: [&str; 20] = [
    "authkey.pub",
    "corosync.conf",
    "priv/.merged",
    "priv/.pmxcfs-access",
    "priv/authkey",
    "priv/authorized_keys",
    "priv/conflicts",
    "priv/forget",
    "priv/join-tokens",
    "priv/known_hosts",
    "priv/lock",
    "priv/pmxcfs-rollouts",
    "priv/pmxcfs-runs",
    "priv/pve-root-ca",
    "priv/pve-root-ca-next",
    "priv/retired-keys",
    "priv/rotate-keys",
    "pve-root-ca.pem",
    "pve-www.key",
    OF_FORMER_CLUSTER,
];
/// The same in the directory of each node.
const OF_NODE: [&str; 4] = [plain::MARK, "pve-ssl", "ssh_known_hosts", "ssh_root_keys"];

/// The paths of those files within the tree, sorted.
pub(super) fn list(paths: &Paths) -> Vec<PathBuf> {
    let (mut waiting, mut found) = (vec![PathBuf::new()], Vec::new());
    while let Some(directory) = waiting.pop() {
        // Another node may remove anything in the meantime.
        let names = files::names(&paths.pve(&directory)).unwrap_or_default();
        let entries = names.iter().map(|name| directory.join(name));
        for path in entries.filter(|path| !is_maintained(path)) {
            match paths.pve(&path).symlink_metadata() {
                Ok(kind) if kind.is_dir() => waiting.push(path),
                Ok(kind) if kind.is_file() => found.push(path),
                _ => {}
            }
        }
    }
    found.sort();
    found
}

fn is_maintained(path: &Path) -> bool {
    let path = path.to_string_lossy();
    let in_node = path
        .strip_prefix("nodes/")
        .and_then(|it| it.split_once('/'));
    let (name, known) = match in_node {
        Some((_, name)) => (name, &OF_NODE[..]),
        None => (&*path, &MAINTAINED[..]),
    };
    let mut ends = known.iter().filter_map(|it| name.strip_prefix(it));
    VIRTUAL_NAMES.contains(&path.as_bytes())
        || ends.any(|end| end.is_empty() || end.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("contents", |path| {
            let node = TestNode::new("n1", &[]);
            node.write(&format!("etc/pve/{path}"), "text");
            words(&[("maintained", list(&node.paths).is_empty())])
        });
    }
}
