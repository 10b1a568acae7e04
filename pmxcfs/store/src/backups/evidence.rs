//! What shows that a directory of an archive is `/etc/pve`, and that it is all of it.

use std::collections::BTreeSet;

use corosync_os::text::counted;
use pmxcfs_core::{
    layout::{ClusterKey, Role, node, role},
    memdb::{GuestKind, GuestPath, OBSERVED_PATHS, components, inside, join, printable, split},
};

use super::{
    inventory::Inventory,
    members::{Body, Members, below},
};

/// A host has files of these names in other directories too.
const OF_HOST: [&str; 5] = [
    "ceph.conf",
    "corosync.conf",
    "corosync.conf.new",
    "vzdump.conf",
    "vzdump.cron",
];
/// Files in the directory of a node.
const OF_NODE: [&str; 3] = [node::LRM_STATUS, node::KEY, node::CERTIFICATE];
/// Virtual files that only the root of a mount has.
const OF_MOUNT: [&str; 2] = [".members", ".vmlist"];
/// Most components in the path of a file that is evidence: those of a guest.
const SIGN_DEPTH: usize = 4;
/// Proxmox VE has no lower VMID, and other programs number their files from 0.
const VMID_MIN: u32 = 100;

/// How much of `/etc/pve` a directory is known to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    Whole,
    /// Its files are in their places; what shows that others may be missing.
    Part(String),
    /// Nothing shows that its files are in their places, or something shows that they are not.
    Unknown(String),
}

/// Whether `pmxcfs export` has written an archive. Its tree may have any files.
pub(super) fn is_export(members: &Members) -> bool {
    !members.is_empty() && members.values().all(|member| member.is_exported)
}

/// Whether a directory has the name of the mount point.
pub(super) fn is_usual(dir: &[u8]) -> bool {
    dir == b"etc/pve" || dir.ends_with(b"/etc/pve")
}

/// The directories that have the name of the mount point, and nothing in them.
pub(super) fn empty_mounts(members: &Members) -> impl Iterator<Item = &[u8]> {
    let is_empty = |dir: &&[u8]| below(members, dir).all(|(_, it)| it.body == Body::Directory);
    let paths = members.keys().map(Vec::as_slice);
    paths.filter(|dir| is_usual(dir)).filter(is_empty)
}

/// Whether a directory was copied from a mount with its virtual files.
pub(super) fn is_mount(members: &Members, dir: &[u8]) -> bool {
    let mut names = OF_MOUNT.iter();
    names.all(|name| members.contains_key(&join(dir, name.as_bytes())))
}

/// The directories in `scope` that have files of `/etc/pve`.
pub(super) fn roots<'a>(members: &'a Members, scope: &'a [u8]) -> BTreeSet<&'a [u8]> {
    let is_node = |name: &&str| members.contains_key(&join(scope, name.as_bytes()));
    let is_node = OF_NODE.iter().any(is_node);
    let mut roots = BTreeSet::new();
    for (path, member) in below(members, scope) {
        if member.body == Body::Directory || is_litter(path) {
            continue;
        }
        let dirs = std::iter::successors(Some(&path[..]), |dir| Some(split(dir).0)).skip(1);
        for (depth, dir) in dirs.take(components(path).count()).enumerate() {
            let rest = inside(path, dir).unwrap_or_default();
            let is_root = is_usual(dir)
                || depth < SIGN_DEPTH && is_sign(rest, &member.body)
                || dir == scope && !is_node && is_weak_sign(rest);
            roots.extend((is_root && dir.len() >= scope.len()).then_some(dir));
        }
    }
    roots
}

/// What macOS adds to an archive.
fn is_litter(path: &[u8]) -> bool {
    let is_added =
        |name: &[u8]| name.starts_with(b"._") || matches!(name, b"__MACOSX" | b".DS_Store");
    components(path).any(is_added)
}

fn is_among(names: &[&str], path: &[u8]) -> bool {
    names.iter().any(|name| name.as_bytes() == path)
}

/// Whether Proxmox VE has a file of that path, outside of `nodes`. The ID shows nothing, since even an empty tree has it.
fn is_shared(path: &[u8]) -> bool {
    is_among(&OBSERVED_PATHS, path) && role(path) != Role::ClusterId || is_usual_key(role(path))
}

/// Whether a file has one of the keys that each host with Proxmox VE has.
fn is_usual_key(role: Role) -> bool {
    match role {
        Role::ClusterKey(key) => match key {
            ClusterKey::Ticket
            | ClusterKey::TicketPublic
            | ClusterKey::Csrf
            | ClusterKey::CaCertificate
            | ClusterKey::Ca => true,
            ClusterKey::OldTicketPublic | ClusterKey::NextCa => false,
        },
        Role::RootKeys => true,
        Role::Data
        | Role::Setting
        | Role::Members
        | Role::ClusterId
        | Role::UsedIds
        | Role::AccessRules
        | Role::LastAccessRules
        | Role::FormerStorages
        | Role::LockDirectory
        | Role::Lock
        | Role::HaStatus
        | Role::HaCommands
        | Role::LrmStatus
        | Role::Receipts
        | Role::Progress
        | Role::NodeRecord
        | Role::NodeRootKeys
        | Role::NodeKey
        | Role::ClusterRecord
        | Role::RetiredKeys
        | Role::TokenDirectory
        | Role::Token
        | Role::RootKeyRecord => false,
    }
}

/// Whether only `/etc/pve` has a member of that path.
fn is_sign(path: &[u8], body: &Body) -> bool {
    let (dir, name) = split(path);
    is_shared(path) && !is_among(&OF_HOST, path)
        || is_among(&OF_MOUNT, path)
        || GuestPath::parse(path).is_some()
        || split(dir).0 == b"nodes" && is_among(&OF_NODE, name)
        || path == b"local" && matches!(body, Body::Link(to) if to.starts_with(b"nodes/"))
}

/// Whether a path at the top of an archive looks like one that was named from within `/etc/pve`.
fn is_weak_sign(path: &[u8]) -> bool {
    let (dir, name) = split(path);
    let is_guests = |kind: &GuestKind| kind.folder().as_bytes() == dir;
    is_shared(path)
        || path.starts_with(b"priv/")
        || path.starts_with(b"nodes/") && dir != b"nodes"
        || dir == b"local" && is_among(&OF_NODE, name)
        || dir == b"firewall" && name.ends_with(b".fw")
        || GuestKind::ALL.iter().any(is_guests) && vmid(name).is_some()
}

fn vmid(name: &[u8]) -> Option<u32> {
    let id = str::from_utf8(name.strip_suffix(b".conf")?).ok()?;
    id.parse()
        .ok()
        .filter(|id| *id >= VMID_MIN && name[0] != b'0')
}

/// `root` is one of the [`roots`] in `scope`, and `inventory` has its files.
pub(super) fn extent(
    members: &Members,
    scope: &[u8],
    root: &[u8],
    inventory: &Inventory,
) -> Extent {
    let lack = match is_mount(members, root) {
        true => lacks_listed_guests(members, root, inventory),
        false => lacks_structure(members, root),
    };
    let is_stray = |path: &&Vec<u8>| {
        vmid(split(path).1).is_some_and(|id| !inventory.guests.contains(&id)) && !is_litter(path)
    };
    let is_certain = match lack {
        None => is_mount(members, root) || !inventory.guests.is_empty(),
        Some(_) => is_usual(root),
    };
    let mut paths = below(members, scope).map(|(path, _)| path);
    match (paths.find(is_stray).filter(|_| !is_certain), lack) {
        (Some(stray), _) => Extent::Unknown(format!("'{}' would not be a guest", printable(stray))),
        (None, Some(lack)) => Extent::Part(lack),
        (None, None) => Extent::Whole,
    }
}

/// `.vmlist` has the guests that there were when the copy was made.
fn lacks_listed_guests(members: &Members, root: &[u8], inventory: &Inventory) -> Option<String> {
    let Body::File(text) = &members.get(&join(root, b".vmlist"))?.body else {
        return None;
    };
    let ids = pmxcfs_client::guests::parse(text).ok()?.into_keys();
    let missing = ids.filter(|id| !inventory.guests.contains(id)).count();
    (missing > 0).then(|| format!("it lacks {} of its '.vmlist'", counted(missing, "guest")))
}

fn lacks_structure(members: &Members, root: &[u8]) -> Option<String> {
    let files = below(members, root).filter(|(_, member)| member.body != Body::Directory);
    let files: Vec<_> = files.filter_map(|(path, _)| inside(path, root)).collect();
    let has = |name: &[u8]| below(members, &join(root, name)).next().is_some();
    // The directory of the mount has these, unless a filter such as `tar --newer` took them away.
    let is_filtered = members
        .get(root)
        .is_some_and(|it| it.access.has_group_of_mount())
        && ![&b"local"[..], b".members"].into_iter().any(has);
    let is_of_node = |path: &&[u8]| path.starts_with(b"nodes/") && components(path).count() > 2;
    let lack = if !files.iter().any(is_of_node) {
        "it has no file in 'nodes'"
    } else if !files
        .iter()
        .any(|it| is_shared(it) || it.starts_with(b"priv/"))
    {
        "it has neither 'storage.cfg' nor a file in 'priv'"
    } else if is_filtered {
        "it lacks 'local' and '.members', so files were left out"
    } else {
        return None;
    };
    Some(lack.to_owned())
}

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("evidence", |path| {
            let path = path.as_bytes();
            words(&[
                ("shared", is_shared(path)),
                ("sign", is_sign(path, &Body::Directory)),
                ("weak-sign", is_weak_sign(path)),
            ])
        });
    }
}
