//! Finds the place of a directory whose row is lost, from older copies or from its content.

use std::collections::BTreeMap;

use pmxcfs_core::{
    layout,
    memdb::{GuestKind, GuestPath, Inode, Name, OBSERVED_PATHS, TreeEntry, split},
};
use pmxcfs_store::database::StoredRow;

use super::work::{QUARANTINE, Work, data};

/// Rows of older copies of a database, newest first: parent and name by inode.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known(Vec<BTreeMap<Inode, (Inode, Name)>>);

impl Known {
    /// Adds a copy that is older than the others.
    pub(crate) fn add(&mut self, rows: &[StoredRow]) {
        let place = |row: &StoredRow| (row.inode, (row.parent, row.name.clone()));
        self.0.push(rows.iter().map(place).collect());
    }

    /// Path of a directory in the newest copy that has it with at least one of its present children:
    /// in a database of another time, the same inode can be a different directory. For that reason,
    /// too, its parent is known by path and not by inode.
    fn find(&self, work: &Work, dir: Inode) -> Option<Vec<&[u8]>> {
        self.0.iter().find_map(|copy| {
            let is_child = |entry: &TreeEntry| {
                let known = copy.get(&entry.inode);
                known.is_some_and(|(parent, name)| *parent == dir && *name == entry.name)
            };
            work.child_entries(dir).find(|entry| is_child(entry))?;
            let (mut path, mut at) = (Vec::new(), dir);
            while at != Inode::ROOT {
                let (parent, name) = copy.get(&at).filter(|_| path.len() < copy.len())?;
                path.push(&**name);
                at = *parent;
            }
            path.reverse();
            // An earlier repair did not know the place either.
            (!path.starts_with(&QUARANTINE)).then_some(path)
        })
    }
}

/// Parent and name for the directory `dir`, whose row is missing or wrong.
///
/// `name`: its present name, if it has one. `node`: name of this node. Missing parent directories
/// are created.
pub(super) fn place_of(
    work: &mut Work,
    known: &Known,
    node: &str,
    dir: Inode,
    name: Option<&Name>,
) -> Option<(Inode, Name)> {
    if let Some(path) = known.find(work, dir)
        && let Some((old_name, above)) = path.split_last()
    {
        let parent = work.make_dirs(above);
        if !is_below(work, parent, dir) {
            return Some((
                parent,
                name.cloned().unwrap_or_else(|| Name::from(*old_name)),
            ));
        }
    }
    let kind = match name {
        Some(name) => GuestKind::ALL
            .into_iter()
            .find(|kind| kind.folder().as_bytes() == &**name),
        None => guests_in(work, dir),
    };
    if let Some(kind) = kind {
        let parent = node_without(work, node, dir, kind);
        return Some((parent, Name::from(kind.folder().as_bytes())));
    }
    let holds_guests = |work: &Work, dir: Inode| {
        let is_folder = |kind: GuestKind| work.dir(dir, kind.folder().as_bytes()).is_some();
        GuestKind::ALL.into_iter().any(is_folder)
    };
    if holds_guests(work, dir) {
        let nodes = work.make_dirs(&[b"nodes"]);
        let free = |name: &[u8]| work.dir(nodes, name).is_none_or(|other| other == dir);
        let name = match name {
            Some(name) => name.clone(),
            None if free(node.as_bytes()) => Name::from(node.as_bytes()),
            None => Name::from(format!("recovered-{dir}").as_bytes()),
        };
        return (nodes != dir).then_some((nodes, name));
    }
    let subdirs = work.children(dir);
    if subdirs.iter().any(|below| holds_guests(work, *below)) {
        return Some((Inode::ROOT, Name::from(&b"nodes"[..])));
    }
    let (parent, own) = split(usual_directory(work, dir)?);
    (parent.is_empty() && name.is_none_or(|name| **name == *own))
        .then(|| (Inode::ROOT, Name::from(own)))
}

fn is_below(work: &Work, inode: Inode, dir: Inode) -> bool {
    let mut at = inode;
    for _ in 0..=work.entries.len() {
        if at == dir {
            return true;
        }
        match work.entries.get(&at) {
            Some(entry) => at = entry.parent,
            None => return false,
        }
    }
    true
}

/// Type of the guests whose configurations are in a directory.
fn guests_in(work: &Work, dir: Inode) -> Option<GuestKind> {
    let of_guest = |entry: &&TreeEntry| {
        let path = [b"nodes/n/lxc/", &*entry.name].concat();
        !entry.is_dir() && GuestPath::parse(&path).is_some()
    };
    let guest = work.child_entries(dir).find(of_guest)?;
    let data = data(guest);
    let has = |start: &[u8]| {
        data.split(|&byte| byte == b'\n')
            .any(|line| line.starts_with(start))
    };
    Some(if has(b"rootfs:") {
        GuestKind::Lxc
    } else if has(b"OSTEMPLATE=") || has(b"VE_PRIVATE=") {
        GuestKind::Openvz
    } else {
        GuestKind::Qemu
    })
}

/// Directory of the node that lacks a directory for guests of that type. The directories of a node
/// are created together, so the inode shows which node it belonged to.
fn node_without(work: &mut Work, node: &str, dir: Inode, kind: GuestKind) -> Inode {
    let nodes = work.make_dirs(&[b"nodes"]);
    let lacks = |inode: Inode| {
        let folder = work.dir(inode, kind.folder().as_bytes());
        folder.is_none_or(|folder| folder == dir)
    };
    let candidates = work.child_entries(nodes).filter(|entry| entry.is_dir());
    let candidates = candidates.filter(|entry| entry.inode != dir);
    let rank = |inode: Inode| {
        (
            lacks(inode),
            inode < dir,
            std::cmp::Reverse(inode.0.abs_diff(dir.0)),
        )
    };
    let best = candidates
        .map(|entry| entry.inode)
        .max_by_key(|inode| rank(*inode));
    best.unwrap_or_else(|| work.make_dirs(&[b"nodes", node.as_bytes()]))
}

/// The directory that usually contains most of the names in `dir`.
fn usual_directory(work: &Work, dir: Inode) -> Option<&'static [u8]> {
    let mut votes: BTreeMap<&'static [u8], usize> = BTreeMap::new();
    for entry in work.child_entries(dir) {
        let paths = OBSERVED_PATHS.into_iter().chain(PRIVATE).map(str::as_bytes);
        for (parent, name) in paths.map(split) {
            if !parent.is_empty() && *name == *entry.name {
                *votes.entry(parent).or_default() += 1;
            }
        }
    }
    votes
        .into_iter()
        .max_by_key(|(_, count)| *count)
        .map(|(dir, _)| dir)
}

/// Other files that every node has.
const PRIVATE: [&str; 6] = [
    layout::AUTHORIZED,
    layout::TICKET_KEY,
    layout::KNOWN_HOSTS,
    layout::LOCKS,
    layout::CA_KEY,
    layout::CA_SERIAL,
];

#[cfg(test)]
mod tests {
    use corosync_client::testing::answers::{check_paths, words};

    use super::*;

    #[test]
    fn paths_have_their_recorded_answers() {
        check_paths("repair", |path| {
            words(&[("private", PRIVATE.contains(&path))])
        });
    }
}
