//! Finds the files that still have a forgotten content. Free of I/O.
//!
//! Such files are reported, not erased: a user made them, and may need their other versions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    answer::Finding,
    eraser::Eraser,
    names::{conflict_files, conflict_id, is_scratch, original},
};
use crate::{
    history::record::{Entry, Event},
    memdb::{GuestPath, Tree, printable},
    merge::record::path_in,
};

/// The minimum size of a content that is searched for inside other files. A shorter one would match by chance.
const EMBEDDED_MIN: usize = 8;

type Lines<'a> = BTreeSet<&'a [u8]>;

fn lines(data: &[u8]) -> Lines<'_> {
    let lines = data.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    lines.filter(|line| !line.is_empty()).collect()
}

fn bytes_in<'a>(lines: impl IntoIterator<Item = &'a &'a [u8]>) -> usize {
    lines.into_iter().map(|line| line.len()).sum()
}

/// Compares files with all that an eraser removes.
pub(in crate::history) struct Remains<'a> {
    eraser: &'a Eraser,
    /// The lines of all forgotten versions.
    lines: Lines<'a>,
    /// The lines of each forgotten version, indexed by that version's longest line.
    versions: BTreeMap<&'a [u8], Vec<Lines<'a>>>,
}

impl<'a> Remains<'a> {
    pub(in crate::history) fn new(eraser: &'a Eraser) -> Self {
        let (mut all, mut versions) = (Lines::new(), BTreeMap::<_, Vec<_>>::new());
        for version in eraser.contents.iter().map(|data| lines(data)) {
            all.extend(&version);
            let longest = version.iter().copied().max_by_key(|line| line.len());
            if let Some(longest) = longest.filter(|_| bytes_in(&version) >= EMBEDDED_MIN) {
                versions.entry(longest).or_default().push(version);
            }
        }
        Self {
            eraser,
            lines: all,
            versions,
        }
    }

    /// Compares a file with the forgotten contents. Similar files count too: a copy may have been edited, or made of a
    /// version that the log left out.
    fn compare(&self, path: &[u8], data: &Bytes) -> Option<Finding> {
        if self.eraser.contents.contains(data) {
            return Some(Finding::Copy);
        }
        let own = lines(data);
        let shared: Vec<_> = own
            .iter()
            .filter(|line| self.lines.contains(*line))
            .collect();
        let candidates = shared.iter().filter_map(|line| self.versions.get(*line));
        let has_version = candidates.flatten().any(|version| version.is_subset(&own));
        // Guest configurations are exempt, since they all have many lines in common.
        let is_mostly_shared =
            2 * bytes_in(shared) > bytes_in(&own) && GuestPath::parse(path).is_none();
        (has_version || is_mostly_shared).then_some(Finding::Similar)
    }

    /// What is left once the eraser has run on `log`. `present`: the files of the tree.
    pub(in crate::history) fn find(
        &self,
        log: &[&Entry],
        present: &[Entry],
    ) -> BTreeMap<String, Finding> {
        let (eraser, owners) = (self.eraser, owners(log));
        let mut findings = BTreeMap::new();
        let mut add = |name: &[u8], finding: Finding| {
            let known = findings.entry(printable(name)).or_insert(finding);
            *known = finding.max(*known);
        };
        for (path, data) in contents(present.iter()).filter(|(path, _)| !eraser.covers(path)) {
            let is_copy = eraser.is_own(path) || eraser.is_copy(path);
            let finding = match is_copy && !data.is_empty() {
                true => Some(Finding::Copy),
                false => self.compare(path, data),
            };
            match (finding, conflict_id(path)) {
                (None, _) => {}
                (Some(finding), None) => add(path, finding),
                // The description of a conflict has no content.
                (Some(_), Some(id)) if path.ends_with(id) => {}
                (Some(_), Some(id)) => add(id, Finding::Conflict),
            }
        }
        let left = log.iter().copied().filter(|entry| !eraser.takes(entry));
        for (path, data) in contents(left) {
            if let Some(finding) = self.compare(path, data) {
                // Report the original file, since one request for it removes all its working copies.
                let owner = original(path).or_else(|| owners.get(&path[..]).cloned());
                add(owner.as_deref().unwrap_or(path), finding);
            }
        }
        findings
    }

    /// Whether the tree of a backup has the path or its content.
    pub(super) fn is_in(&self, tree: &Tree) -> bool {
        tree.entries().values().any(|entry| {
            let (path, data) = (tree.path_of(entry.inode).unwrap_or_default(), entry.data());
            self.eraser.is_own(&path)
                || self.eraser.is_own_conflict(&path, &data)
                || self.compare(&path, &data).is_some()
        })
    }
}

fn contents<'a>(
    entries: impl Iterator<Item = &'a Entry>,
) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> {
    entries.filter_map(|entry| Some((&entry.record.path, entry.record.event.content()?)))
}

/// The file that each temporary file became, or that each conflict is about.
fn owners(log: &[&Entry]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let owner = |entry: &&Entry| {
        let path = &entry.record.path;
        match &entry.record.event {
            Event::Removed { to: Some(to) } if is_scratch(path) && !entry.is_erased() => {
                Some((path.to_vec(), to.to_vec()))
            }
            Event::Written { data, .. } => {
                let [description, content] = conflict_files(path)?;
                (description == *path).then_some((content, path_in(data)?))
            }
            Event::Removed { .. } => None,
        }
    };
    log.iter().filter_map(owner).collect()
}
