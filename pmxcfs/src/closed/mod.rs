//! What an admin has closed stays closed: the one check for all that writes old content into a tree. Does no I/O.
//!
//! `replace`, `import`, `history restore`, `conflicts` and the merge pass their changes to `check`, and follow its
//! amendments. `pvecm` keeps the records that it reads.

pub(crate) mod access;
pub mod keys;

use anyhow::Result;
use bytes::Bytes;

pub(crate) use crate::merge::Amendment;
use crate::{
    access_rules::{LAST_RULES, RULES},
    memdb::Tree,
    merge::record::Version,
};

/// What a tree has at a path.
pub(crate) type Lookup<'a> = &'a dyn Fn(&[u8]) -> Result<Version>;

/// Where old content comes from and goes to.
pub(crate) struct Return<'a> {
    /// The tree in service.
    pub(crate) now: Lookup<'a>,
    /// The tree from which the content comes. It lacks what is unknown: for a conflict, everything.
    pub(crate) then: Lookup<'a>,
    /// Whether the changes are edits of a node that was away, and not a way back.
    pub(crate) is_merge: bool,
    /// The paths that the admin has named.
    pub(crate) named: &'a [&'a [u8]],
    /// Whether the admin has passed `--with-retired-keys`.
    pub(crate) with_retired_keys: bool,
}

/// How these changes must be amended. Each rule has its own paths.
pub(crate) fn check(back: &Return<'_>, changes: &[(Bytes, Version)]) -> Result<Vec<Amendment>> {
    let mut amendments = Vec::new();
    amendments.extend(access::check(back, changes)?);
    amendments.extend(keys::check(back, changes)?);
    Ok(amendments)
}

/// Whether a file records what is closed, and so stays if a restore lacks it.
pub(crate) fn is_lasting(path: &[u8]) -> bool {
    keys::is_lasting(path) || [RULES, LAST_RULES].map(str::as_bytes).contains(&path)
}

/// The [`Lookup`] of a tree in memory.
pub(crate) fn in_tree(tree: &Tree) -> impl Fn(&[u8]) -> Result<Version> {
    |path| Ok(Version::new(tree.find(path).map(|entry| &**entry)))
}

/// The check of a merge.
pub(crate) fn review(own: &Tree, cluster: &Tree, changes: &[(Bytes, Version)]) -> Vec<Amendment> {
    let back = Return {
        now: &in_tree(cluster),
        then: &in_tree(own),
        is_merge: true,
        named: &[],
        with_retired_keys: false,
    };
    // Only a lookup can fail, and these do not.
    check(&back, changes).unwrap_or_default()
}
