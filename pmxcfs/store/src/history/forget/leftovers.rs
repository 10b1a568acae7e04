//! What an eraser removes, and what it cannot: the files of the tree and of backups. Free of I/O.
//!
//! There is no fuzzy matching, since only the administrator knows which part of a file is the secret.

use std::collections::{BTreeMap, BTreeSet};

use pmxcfs_core::memdb::{Tree, printable};

use super::{answer::Finding, eraser::Eraser, names::conflict_id};
use crate::history::record::Entry;

/// How many versions of each file these records are. A log can have a version more than once.
pub(in crate::history) fn versions_by_file(entries: &[&Entry]) -> BTreeMap<String, usize> {
    let records = entries
        .iter()
        .filter(|it| !it.is_directory())
        .map(|it| &it.record);
    let records = records.filter(|it| it.event.content().is_some());
    let mut counts = BTreeMap::new();
    for (path, ..) in BTreeSet::from_iter(records.map(|it| (&it.path, it.version, it.node))) {
        *counts.entry(printable(path)).or_default() += 1;
    }
    counts
}

impl Eraser {
    /// The files of the tree that have the text, or are working copies or conflicts of the path.
    pub(in crate::history) fn leftovers(&self, present: &[Entry]) -> BTreeMap<String, Finding> {
        let finding = |entry: &Entry| {
            let (path, data) = (&entry.record.path, entry.record.event.content()?);
            let is_copy = self.is_own(path) && !self.covers(path) && !data.is_empty();
            let is_left = is_copy || self.has_text(data);
            match conflict_id(path) {
                // The description of a conflict has no content.
                Some(id) if path.ends_with(id) && !is_left => None,
                Some(id) => {
                    (is_left || self.is_copy(path)).then(|| (printable(id), Finding::Conflict))
                }
                None => is_left.then(|| (printable(path), Finding::Current)),
            }
        };
        present.iter().filter_map(finding).collect()
    }

    /// Whether the tree of a backup has the text, or a version of the path that the `present` tree lacks.
    pub(super) fn is_in(&self, tree: &Tree, present: &Tree) -> bool {
        tree.entries().values().any(|entry| {
            let (path, data) = (tree.path_of(entry.inode).unwrap_or_default(), entry.data());
            let is_earlier = || !data.is_empty() && present.file(&path).as_ref() != Some(&data);
            self.is_own(&path) && is_earlier()
                || self.is_own_conflict(&path, &data)
                || self.has_text(&data)
        })
    }
}
