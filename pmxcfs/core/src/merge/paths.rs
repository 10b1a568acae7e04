//! Paths that the merge treats specially.
//!
//! These answers are part of the protocol: all members of a cluster must give the same.

use bytes::Bytes;

use crate::layout::{self, Role, role};
use crate::memdb::{GuestPath, Tree, TreeEntry, components};
use crate::numbers::TreeVersion;

/// The cluster configuration.
pub const CONF: &[u8] = layout::CONF.as_bytes();

/// The receipts of merges.
pub(crate) const RECEIPTS: &[u8] = layout::RECEIPTS.as_bytes();

/// The files and the lock of the HA manager.
pub(super) const HA_STATUS: &[u8] = layout::HA_STATUS.as_bytes();
pub(super) const HA_COMMANDS: &[u8] = layout::HA_COMMANDS.as_bytes();
pub(super) const HA_LOCK: &[u8] = layout::HA_LOCK.as_bytes();

/// How the merge treats a path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Lock,
    Status,
    /// A daemon has made it, so it is no work, and its change is never listed.
    Generated,
    /// A change that cannot be applied is listed as a conflict.
    Lasting,
}

fn class(path: &[u8]) -> Class {
    match role(path) {
        Role::LockDirectory | Role::Lock => Class::Lock,
        Role::HaStatus | Role::HaCommands | Role::LrmStatus | Role::Receipts => Class::Status,
        Role::ClusterId => Class::Generated,
        Role::Data
        | Role::UsedIds
        | Role::Setting
        | Role::Members
        | Role::AccessRules
        | Role::LastAccessRules
        | Role::FormerStorages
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
        | Role::RootKeyRecord => Class::Lasting,
    }
}

/// Whether a path is a lock, or the directory of locks.
pub fn is_lock(path: &[u8]) -> bool {
    class(path) == Class::Lock
}

/// Whether services keep their state in a file, or it is the temporary file of a write.
pub fn is_status(path: &[u8]) -> bool {
    is_temporary(path) || class(path) == Class::Status
}

/// Whether a change of a path is dropped, rather than listed, if it cannot be applied. Such a change is no work of an admin.
pub(crate) fn is_volatile(path: &[u8]) -> bool {
    is_temporary(path) || class(path) != Class::Lasting
}

/// Whether a file is named as those that Proxmox VE writes and then renames.
pub fn is_temporary(path: &[u8]) -> bool {
    let digits = path.iter().rev().take_while(|b| b.is_ascii_digit()).count();
    digits > 0 && path[..path.len() - digits].ends_with(b".tmp.")
}

/// `nodes/NAME`, if the path is that directory or in it.
pub(super) fn node_dir(path: &[u8]) -> Option<&[u8]> {
    let name = components(path.strip_prefix(b"nodes/")?).next()?;
    path.get(..b"nodes/".len() + name.len())
}

/// The directories that lead to a path, outermost first, without the root.
pub(super) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let slashes = (0..path.len()).filter(|at| path[*at] == b'/');
    slashes.map(|at| &path[..at])
}

pub(crate) fn is_alike(one: &TreeEntry, other: &TreeEntry) -> bool {
    one.is_dir() == other.is_dir() && one.data() == other.data()
}

pub(crate) fn find<'a>(tree: &'a Tree, path: &[u8]) -> Option<&'a TreeEntry> {
    tree.find(path).map(|entry| &**entry)
}

/// The version of the entry at a path; `ABSENT` if there is none.
pub(super) fn version_at(tree: &Tree, path: &[u8]) -> TreeVersion {
    find(tree, path).map_or(TreeVersion::ABSENT, TreeEntry::changed)
}

/// Where a tree has the guest that `path` configures, if that is another path.
pub(crate) fn guest_elsewhere(tree: &Tree, path: &[u8]) -> Option<Bytes> {
    guest_path(tree, GuestPath::parse(path)?.id).filter(|found| found != path)
}

/// Where a tree has the guest with this VMID.
#[must_use]
pub fn guest_path(tree: &Tree, id: u32) -> Option<Bytes> {
    let guest = tree.guests().get(id)?;
    Some(format!("nodes/{}/{}/{id}.conf", guest.node, guest.kind.folder()).into())
}

/// The selected entries of a tree with their paths, except locks.
pub(crate) fn listed(
    tree: &Tree,
    is_selected: impl Fn(&TreeEntry) -> bool,
) -> impl Iterator<Item = (Bytes, &TreeEntry)> {
    let selected = tree.entries().values().filter(move |e| is_selected(e));
    selected
        .filter_map(|entry| Some((Bytes::from(tree.path_of(entry.inode)?), &**entry)))
        .filter(|(path, _)| !is_lock(path))
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("merge", |path| {
            let path = path.as_bytes();
            words(&[
                ("lock", is_lock(path)),
                ("status", is_status(path)),
                ("temporary", is_temporary(path)),
                ("volatile", is_volatile(path)),
            ])
        });
    }
}
