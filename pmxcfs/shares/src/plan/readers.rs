//! Whether a new mode, owner or group changes who can read a path.
//!
//! The members of a group differ from host to host, so this tries each owner on the path, and a stranger, with each set of
//! the groups on it.

use std::{collections::BTreeSet, path::Path};

use crate::source::revision::{Kind, Member, Revision, owners::ROOT};

/// With more groups on one path, trying all sets would take too long, and any change counts.
const GROUPS_MAX: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shift {
    More,
    /// Only for a directory. To close a file is an ordinary change.
    Fewer,
}

/// `old` is what the path was before. The directories above it count as they will be.
pub(super) fn shift(revision: &Revision, path: &Path, old: &Member) -> Option<Shift> {
    let new = revision.0.get(path)?;
    let is_same = (old.mode, &old.user, &old.group) == (new.mode, &new.user, &new.group);
    if is_same || old.kind != new.kind || new.kind == Kind::Link {
        return None;
    }
    let above = Vec::from_iter(
        path.ancestors()
            .skip(1)
            .filter_map(|above| revision.0.get(above)),
    );
    let all = || above.iter().copied().chain([old, new]);
    let groups = Vec::from_iter(BTreeSet::from_iter(all().map(|member| &member.group)));
    if groups.len() > GROUPS_MAX {
        return Some(Shift::More);
    }
    let owners = all()
        .map(|member| &member.user)
        .filter(|user| *user != ROOT);
    let (reading, mut found) = (if new.is_directory() { 5 } else { 4 }, None);
    for user in BTreeSet::from_iter(owners.map(Some).chain([None])) {
        for set in 0..1_u32 << groups.len() {
            let is_in = |group: &String| {
                groups
                    .binary_search(&group)
                    .is_ok_and(|at| set >> at & 1 == 1)
            };
            let bits = |member: &Member| match member {
                _ if Some(&member.user) == user => member.mode >> 6,
                _ if is_in(&member.group) => member.mode >> 3,
                _ => member.mode,
            };
            if above.iter().any(|directory| bits(directory) & 1 == 0) {
                continue;
            }
            let (before, after) = (bits(old) & reading, bits(new) & reading);
            if after & !before != 0 {
                return Some(Shift::More);
            }
            found = found.or((new.is_directory() && before != after).then_some(Shift::Fewer));
        }
    }
    found
}
