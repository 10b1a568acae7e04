//! What an admin has closed stays closed, and the cluster's records stay true: the one check for all that writes old
//! content into a tree. Does no I/O.
//!
//! `replace`, `import`, `history restore`, `conflicts` and the merge pass their changes to `check`, and follow its
//! amendments. `state` says what happens to which file. `replaced` judges keys by the trees and the history, and `keys`
//! by the records that `pvecm` keeps.

pub mod access;
mod deploys;
mod guests;
pub mod keys;
pub mod ledger;
mod pem;
mod records;
mod replaced;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use pmxcfs_core::{
    access_rules::MountGroups,
    layout::{Role, role},
    memdb::{Tree, inside},
    merge::{paths::guest_path, record::Version},
};

pub use self::deploys::is_pointer;
pub use self::state::is_own_state;
pub use self::state::{Treatment, Way, treatment};
pub use pmxcfs_core::merge::Amendment;

/// What a tree has at a path.
pub type Lookup<'a> = &'a dyn Fn(&[u8]) -> Result<Version>;

/// The contents that a file has had in the past of a tree, oldest first, as far as they are known.
pub type Earlier<'a> = &'a dyn Fn(&[u8]) -> Vec<Bytes>;

/// Where old content comes from and goes to.
pub struct Restore<'a> {
    /// The kind of operation that writes it.
    pub way: Way,
    /// The tree in service.
    pub current: Lookup<'a>,
    /// The paths of its guests, by VMID.
    pub guests: &'a dyn Fn() -> Result<BTreeMap<u32, Vec<u8>>>,
    /// The tree from which the content comes. It lacks what is unknown: for a conflict, all but the access rules.
    /// Only the paths that [`is_consulted`] accepts are looked up, and the revision of a deploy, which has no history.
    pub source: Lookup<'a>,
    /// The history of the tree in service. It is asked only about keys that the tree has lost.
    pub history: Earlier<'a>,
    /// Whether a directory without a rule in `source` had none. An archive of some files does not show that.
    pub knows_rules: bool,
    /// Who reads the files that have no rule.
    pub groups: &'a MountGroups,
    /// The name of this node.
    pub own_node: &'a str,
    /// The paths that the admin has named.
    pub named: &'a [&'a [u8]],
    /// Whether the admin has passed `--with-retired-keys`.
    pub with_retired_keys: bool,
}

impl std::fmt::Debug for Restore<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Restore").finish_non_exhaustive()
    }
}

impl Restore<'_> {
    fn is_named(&self, path: &[u8]) -> bool {
        self.named.contains(&path)
    }
}

/// How these changes must be amended: at most once for each path.
///
/// # Errors
/// If one of the trees cannot be read.
pub fn check(restore: &Restore<'_>, changes: &[(Bytes, Version)]) -> Result<Vec<Amendment>> {
    let mut amendments = records::check_permanent(restore, changes)?;
    if restore.way == Way::Whole {
        return Ok(amendments);
    }
    amendments.extend(records::check(restore, changes)?);
    for amendment in keys::check(restore, changes)? {
        if amendments.iter().all(|other| other.path != amendment.path) {
            amendments.push(amendment);
        }
    }
    // A merge keeps the stricter rules and the guests' identities in its own steps, and deletes no directory that has files.
    if restore.way != Way::Merge {
        amendments.extend(deploys::check(restore, changes)?);
        amendments.extend(guests::check(restore, changes)?);
        amendments.extend(access::check(restore, changes)?);
        amendments.extend(staying_directories(changes, &amendments));
    }
    Ok(amendments)
}

/// A directory is not deleted if something in it stays.
fn staying_directories(changes: &[(Bytes, Version)], amendments: &[Amendment]) -> Vec<Amendment> {
    let has_file = |dir: &Bytes| {
        amendments
            .iter()
            .any(|file| inside(&file.path, dir).is_some())
    };
    let is_amended = |dir: &Bytes| amendments.iter().any(|other| other.path == dir);
    let deleted = changes
        .iter()
        .filter(|(_, wanted)| *wanted == Version::Absent);
    deleted
        .filter(|(dir, _)| has_file(dir) && !is_amended(dir))
        .map(|(dir, _)| Amendment {
            path: dir.clone(),
            instead: None,
            why: None,
        })
        .collect()
}

/// Whether the check needs a file of the tree from which old content comes.
pub fn is_consulted(path: &[u8]) -> bool {
    use Role::{AccessRules, ClusterKey, LastAccessRules, NodeKey, RetiredKeys, RootKeyRecord};
    matches!(
        role(path),
        AccessRules | LastAccessRules | ClusterKey(_) | NodeKey | RetiredKeys | RootKeyRecord
    )
}

/// Whether no undo deletes this file.
pub fn is_lasting(path: &[u8]) -> bool {
    use Treatment::{Fixed, Growing, Joined, Kept, Needed, Skipped, Stricter};
    matches!(
        treatment(path, Way::Undo),
        Skipped | Fixed | Needed | Kept | Joined | Growing | Stricter
    ) || keys::is_use(path)
}

/// The [`Lookup`] of a tree in memory.
pub fn in_tree(tree: &Tree) -> impl Fn(&[u8]) -> Result<Version> {
    |path| Ok(Version::new(tree.find(path).map(|entry| &**entry)))
}

/// The paths of the guests of a tree in memory, by VMID.
#[must_use]
pub fn guests_in(tree: &Tree) -> BTreeMap<u32, Vec<u8>> {
    let guests = tree.guests().iter();
    let paths = guests.filter_map(|(id, _)| Some((id, guest_path(tree, id)?.into())));
    paths.collect()
}

/// The check of a merge.
pub fn review(own: &Tree, cluster: &Tree, changes: &[(Bytes, Version)]) -> Vec<Amendment> {
    let restore = Restore {
        way: Way::Merge,
        current: &in_tree(cluster),
        guests: &|| Ok(guests_in(cluster)),
        source: &in_tree(own),
        history: &|_| Vec::new(),
        knows_rules: true,
        groups: &MountGroups::of(cluster),
        own_node: "",
        named: &[],
        with_retired_keys: false,
    };
    // Only a lookup can fail, and these do not.
    check(&restore, changes).unwrap_or_default()
}
