//! Lists and reads the user's files in the tree: those that `pvecm` and the file system do not maintain.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use pmxcfs_client::mount::State;
use pmxcfs_core::layout::{self, Role, role};
use pmxcfs_core::memdb::{Tree, VIRTUAL_NAMES};
use pmxcfs_store::database;

use crate::error::CommandResult;
use crate::host::{Paths, files, pve};

/// These are also maintained under any other extension than their own.
const WITH_ANY_EXTENSION: [&str; 5] = [
    layout::TICKET_KEY,
    layout::CA_KEY,
    layout::NEXT_CA_KEY,
    layout::ROTATION,
    layout::LAST_RULES,
];

/// The paths of those files within the tree, sorted.
pub(super) fn list(paths: &Paths) -> Vec<PathBuf> {
    let (mut waiting, mut found) = (vec![PathBuf::new()], Vec::new());
    while let Some(directory) = waiting.pop() {
        // Another node may remove anything in the meantime.
        let entries = fs::read_dir(paths.pve(&directory)).into_iter().flatten();
        for entry in entries.map_while(Result::ok) {
            let path = directory.join(entry.file_name());
            // The listing has the type, while each `stat` is a request to the daemon.
            match entry.file_type() {
                _ if is_maintained(&path) => {}
                Ok(kind) if kind.is_dir() => waiting.push(path),
                Ok(kind) if kind.is_file() => found.push(path),
                _ => {}
            }
        }
    }
    found.sort();
    found
}

/// Calls `look` with the path and the content of each of those files, in the order of [`list`].
///
/// # Errors
/// If a file cannot be read.
pub(super) fn each(paths: &Paths, mut look: impl FnMut(&Path, &[u8])) -> CommandResult {
    let Some(tree) = served_tree(paths) else {
        for file in list(paths) {
            // It may be gone by now.
            if let Some(content) = files::read_listed(&paths.pve(&file))? {
                look(&file, &content);
            }
        }
        return Ok(());
    };
    let all = tree.entries().values().filter(|it| !it.is_dir());
    let mut all = Vec::from_iter(all.filter_map(|entry| {
        let path = PathBuf::from(OsString::from_vec(tree.path_of(entry.inode)?));
        (!path.ancestors().any(is_maintained)).then_some((path, entry))
    }));
    all.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    for (path, entry) in all {
        look(&path, &entry.data());
    }
    Ok(())
}

/// The mounted tree from its database: through the mount, each file costs several requests to the daemon. A daemon that
/// accepts no changes may be one that cannot store them.
fn served_tree(paths: &Paths) -> Option<Tree> {
    if !database::is_served(&paths.database("")) || pve::state(paths) != State::Writable {
        return None;
    }
    Some(database::check(&paths.database("config.db")).ok()?.tree)
}

/// Whether a program maintains a file, so that no admin has saved it. That includes its copies, which have further extensions.
fn is_maintained(path: &Path) -> bool {
    let path = path.as_os_str().as_encoded_bytes();
    let dots = (0..path.len()).filter(|at| path[*at] == b'.');
    let mut stems = dots.map(|at| &path[..at]).chain([path]);
    VIRTUAL_NAMES.contains(&path)
        || stems.any(|stem| is_maintained_role(role(stem)) || lacks_its_extension(stem))
}

fn is_maintained_role(role: Role) -> bool {
    match role {
        Role::Data
        | Role::Setting
        | Role::AccessRules
        | Role::HaStatus
        | Role::HaCommands
        | Role::LrmStatus => false,
        Role::Members
        | Role::ClusterId
        | Role::UsedIds
        | Role::LastAccessRules
        | Role::FormerStorages
        | Role::LockDirectory
        | Role::Lock
        | Role::Receipts
        | Role::Progress
        | Role::NodeRecord
        | Role::NodeRootKeys
        | Role::NodeKey
        | Role::ClusterKey(_)
        | Role::ClusterRecord
        | Role::RetiredKeys
        | Role::TokenDirectory
        | Role::Token
        | Role::RootKeys
        | Role::RootKeyRecord => true,
    }
}

/// Whether a path is that of a node's key, or one of [`WITH_ANY_EXTENSION`], without the extension.
fn lacks_its_extension(path: &[u8]) -> bool {
    let is_stem = |name: &[u8], file: &str| {
        file.rsplit_once('.')
            .is_some_and(|(stem, _)| stem.as_bytes() == name)
    };
    match layout::in_node(path) {
        Some(name) => is_stem(name, layout::node::KEY),
        None => WITH_ANY_EXTENSION.iter().any(|file| is_stem(path, file)),
    }
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;
    use crate::host::test_node::TestNode;

    #[test]
    fn listed_file_may_have_been_replaced() {
        let node = TestNode::new("n1", &[]);
        for path in ["a", "directory", "file/inner", "gone", "z"] {
            node.write(&format!("etc/pve/{path}"), "text");
        }
        let (path, mut seen) = (|name: &str| node.paths.pve(name), Vec::new());
        let look = |file: &Path, _: &[u8]| {
            if seen.is_empty() {
                fs::remove_file(path("gone")).unwrap();
                fs::remove_file(path("directory")).unwrap();
                fs::create_dir(path("directory")).unwrap();
                fs::remove_dir_all(path("file")).unwrap();
                fs::write(path("file"), "").unwrap();
            }
            seen.push(file.to_owned());
        };
        each(&node.paths, look).unwrap();
        assert_eq!(seen, ["a", "z"].map(PathBuf::from));
    }

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("contents", |path| {
            let node = TestNode::new("n1", &[]);
            node.write(&format!("etc/pve/{path}"), "text");
            words(&[("maintained", list(&node.paths).is_empty())])
        });
    }
}
