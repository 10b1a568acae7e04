//! Whether a new mode, owner or group changes who can read a path.
//!
//! The members of a group differ from host to host, so this tries each owner on the path, and a stranger, with each set of
//! the groups on it.

use std::collections::BTreeSet;

/// With more groups on one path, trying all sets would take too long, and any change counts.
const GROUPS_MAX: usize = 12;

/// The mode, owner and group of a deployed file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permissions<'a> {
    /// The permission bits.
    pub mode: u32,
    /// The name of the owner.
    pub user: &'a str,
    /// The name of the group.
    pub group: &'a str,
}

/// How the readers of a path change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shift {
    /// Somebody can read it who could not.
    More,
    /// Only for a directory. To close a file is an ordinary change.
    Fewer,
}

/// The directories `above` the path count as they will be.
pub fn shift<'a>(
    above: impl Iterator<Item = Permissions<'a>>,
    old: Permissions<'a>,
    new: Permissions<'a>,
    is_directory: bool,
) -> Option<Shift> {
    if old == new {
        return None;
    }
    let above = Vec::from_iter(above);
    let all = || above.iter().copied().chain([old, new]);
    let groups = Vec::from_iter(BTreeSet::from_iter(all().map(|entry| entry.group)));
    if groups.len() > GROUPS_MAX {
        return Some(Shift::More);
    }
    let owners = all().map(|entry| entry.user).filter(|user| *user != "root");
    let (reading, mut found) = (if is_directory { 5 } else { 4 }, None);
    for user in BTreeSet::from_iter(owners.map(Some).chain([None])) {
        for set in 0..1_u32 << groups.len() {
            let is_in = |group: &str| {
                groups
                    .binary_search(&group)
                    .is_ok_and(|at| set >> at & 1 == 1)
            };
            let bits = |entry: Permissions<'_>| match entry {
                _ if Some(entry.user) == user => entry.mode >> 6,
                _ if is_in(entry.group) => entry.mode >> 3,
                _ => entry.mode,
            };
            if above.iter().any(|directory| bits(*directory) & 1 == 0) {
                continue;
            }
            let (before, after) = (bits(old) & reading, bits(new) & reading);
            if after & !before != 0 {
                return Some(Shift::More);
            }
            found = found.or((is_directory && before != after).then_some(Shift::Fewer));
        }
    }
    found
}
