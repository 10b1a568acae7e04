//! Finds the records of a path and of its copies, or those with a text, and removes them. Free of I/O.
//!
//! The records of the path are deleted. Other records become gaps that are marked as erased. Without the gap,
//! the file's previous version would seem to have lasted longer; without the mark, the content could be fetched back
//! from other nodes.
//!
//! Such a gap is "moved" to a zero byte, followed by `new` if its record created the file. A request for a text is
//! noted as an edge whose forgotten path is a zero byte, so the log keeps no hash.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pmxcfs_core::merge::record::{Version, id_of, path_in};

use super::{
    names::{conflict_files, conflict_id, is_covered, is_scratch, original},
    needle::Needle,
    order::{NO_PATH, Subject},
};
use crate::history::{
    edge::{Edge, EdgeKind, Log},
    record::{Entry, Event, Record},
};

/// A file that is moved within this many seconds after it was written still has that content.
const MOVE_TIME: u32 = 60;

/// A rename, with the content that was moved if the log has it.
struct Move<'a> {
    names: [&'a Bytes; 2],
    content: Option<&'a Bytes>,
}

/// A filter that removes the content of one path, or the versions that contain one text.
#[derive(Debug)]
pub(in crate::history) struct Eraser {
    path: Vec<u8>,
    text: Option<Needle>,
    /// Only versions of a file that were replaced or removed by this version of the tree are erased.
    version: u64,
    /// Every content that the path or one of its copies has had.
    contents: BTreeSet<Bytes>,
    /// Temporary files and the files of conflicts, which held nothing else.
    copies: BTreeSet<Bytes>,
    /// Names that the content had before or after a move. Their other versions stay.
    moved: BTreeSet<Bytes>,
}

impl Eraser {
    pub(in crate::history) fn for_subject<'a>(
        log: impl Iterator<Item = &'a Entry>,
        subject: &Subject,
        version: u64,
    ) -> Self {
        match subject {
            Subject::Path(path) => Self::new(log, path, version),
            Subject::Text(needle) => Self {
                text: Some(*needle),
                ..Self::new(std::iter::empty(), NO_PATH, version)
            },
        }
    }

    pub(in crate::history) fn new<'a>(
        log: impl Iterator<Item = &'a Entry>,
        path: &[u8],
        version: u64,
    ) -> Self {
        let mut eraser = Self {
            path: path.to_vec(),
            text: None,
            version,
            contents: BTreeSet::new(),
            copies: BTreeSet::new(),
            moved: BTreeSet::new(),
        };
        let entries: Vec<_> = log.filter(|entry| entry.until < version).collect();
        let moves = moves(&entries);
        // A copy can have copies.
        loop {
            let known = eraser.size();
            for entry in &entries {
                eraser.follow_content(&entry.record);
            }
            for step in &moves {
                eraser.follow_move(step);
            }
            if eraser.size() == known {
                return eraser;
            }
        }
    }

    fn size(&self) -> usize {
        self.contents.len() + self.copies.len() + self.moved.len()
    }

    fn follow_content(&mut self, record: &Record) {
        let (path, Some(data)) = (&record.path, record.event.content()) else {
            return;
        };
        if self.is_own_conflict(path, data) {
            let files = conflict_files(path).into_iter().flatten();
            self.copies.extend(files.map(Bytes::from));
        }
        let conflict = conflict_files(path);
        let is_description = conflict.as_ref().is_some_and(|files| files[0] == *path);
        if is_description || data.trim_ascii().is_empty() {
            return;
        }
        if self.is_own(path) || self.copies.contains(path) {
            self.contents.insert(data.clone());
        } else if (conflict.is_some() || is_scratch(path)) && self.contents.contains(data) {
            self.moved.insert(path.clone());
        }
    }

    fn follow_move(&mut self, step: &Move<'_>) {
        let [from, to] = step.names;
        let is_direct = self.is_own(from) || self.is_own(to);
        let is_known = step
            .content
            .is_some_and(|content| self.contents.contains(content));
        if !(is_direct || is_known && (self.moved.contains(from) || self.moved.contains(to))) {
            return;
        }
        self.moved.extend([from.clone(), to.clone()]);
        let content = step.content.filter(|data| !data.trim_ascii().is_empty());
        self.contents.extend(content.cloned());
        if self.is_own(to) && is_scratch(from) {
            self.copies.insert(from.clone());
        }
    }

    /// Whether a path is the forgotten one, or named as an editor's copy of it.
    pub(super) fn is_own(&self, path: &[u8]) -> bool {
        self.covers(path) || original(path).is_some_and(|file| self.covers(&file))
    }

    pub(super) fn covers(&self, path: &[u8]) -> bool {
        is_covered(path, &self.path)
    }

    pub(super) fn has_text(&self, data: &[u8]) -> bool {
        self.text.is_some_and(|needle| needle.is_in(data))
    }

    pub(super) fn is_for_text(&self) -> bool {
        self.text.is_some()
    }

    /// Whether content of an unknown path has the text, or is a known version of the path.
    pub(super) fn is_secret(&self, data: &[u8]) -> bool {
        self.has_text(data) || self.contents.contains(data)
    }

    /// Whether a file is known to hold nothing but versions of the path.
    pub(super) fn is_copy(&self, path: &[u8]) -> bool {
        self.copies.contains(path)
    }

    /// Whether a file is part of a conflict about the path. The log may lack either of the two files, so
    /// each is recognized by itself.
    pub(super) fn is_own_conflict(&self, path: &[u8], data: &Bytes) -> bool {
        conflict_id(path).is_some_and(|id| match path.ends_with(id) {
            true => path_in(data).is_some_and(|subject| self.is_own(&subject)),
            false => id_of(&self.path, &Version::File(data.clone())).as_bytes() == id,
        })
    }

    /// Whether [`Eraser::erase`] removes a record, or its content.
    pub(in crate::history) fn takes(&self, entry: &Entry) -> bool {
        let path = &entry.record.path;
        let is_copy = |data: &Bytes| {
            self.copies.contains(path)
                || self.moved.contains(path) && self.contents.contains(data)
                || self.has_text(data)
        };
        entry.until < self.version
            && (self.is_own(path) || entry.record.event.content().is_some_and(is_copy))
    }

    pub(in crate::history) fn erase(&self, entries: &mut Vec<Entry>) {
        entries.retain(|entry| !(self.is_own(&entry.record.path) && self.takes(entry)));
        for entry in entries.iter_mut().filter(|entry| self.takes(entry)) {
            entry.erase();
        }
    }

    pub(in crate::history) fn erase_all(&self, log: &mut Log) {
        self.erase(&mut log.loose);
        for edge in &mut log.edges {
            self.erase(&mut edge.entries);
        }
    }
}

/// All renames. A rename has two records, and either may be missing because the log leaves out versions of busy files.
fn moves<'a>(entries: &[&'a Entry]) -> Vec<Move<'a>> {
    let mut by_path = BTreeMap::<_, BTreeMap<_, &Entry>>::new();
    for entry in entries {
        let versions = by_path.entry(&entry.record.path).or_default();
        let kept = versions.entry(entry.record.version).or_insert(entry);
        let rank = |entry: &Entry| (entry.record.event.content().is_some(), entry.until);
        if rank(entry) > rank(kept) {
            *kept = entry;
        }
    }
    let content_before = |removal: &Record| {
        let (_, last) = by_path[&removal.path]
            .range(..removal.version)
            .next_back()?;
        // An older record may be followed by versions that the log lacks.
        let is_last = last.until.saturating_add(1) == removal.version
            || last.record.node == removal.node
                && last.record.time.abs_diff(removal.time) <= MOVE_TIME;
        last.record.event.content().filter(|_| is_last)
    };
    let step = |entry: &&'a Entry| {
        let record = &entry.record;
        let (names, content) = match &record.event {
            Event::Written { data, from } => ([from.as_ref()?, &record.path], Some(data)),
            Event::Removed { to } => ([&record.path, to.as_ref()?], content_before(record)),
        };
        (!entry.is_erased()).then_some(Move { names, content })
    };
    entries.iter().filter_map(step).collect()
}

/// A node's tombstones: what it has forgotten, and must not fetch back from another node.
#[derive(Clone, Debug, Default)]
pub(in crate::history) struct Forgotten {
    /// Each path, with the version of the tree in which it was forgotten.
    pub(in crate::history) paths: Vec<(Bytes, u64)>,
    /// Path, version and writer of each copy that was erased.
    erased: BTreeSet<(Bytes, u64, u32)>,
    /// Renames onto a forgotten path. Edges arrive newest first, so a rename is kept until the records of the
    /// renamed file arrive.
    moves: Vec<Entry>,
}

impl Forgotten {
    /// Notes the requests and erased copies in these edges.
    pub(in crate::history) fn learn(&mut self, edges: &[Edge]) {
        for edge in edges.iter().filter(|edge| edge.kind == EdgeKind::Forget) {
            let request = (edge.path.clone(), edge.since);
            if !self.paths.contains(&request) {
                self.paths.push(request);
            }
        }
        for entry in edges.iter().flat_map(|edge| &edge.entries) {
            let record = &entry.record;
            if entry.is_erased() {
                self.erased.insert(identity(record));
            } else if let Event::Removed { to: Some(to) } = &record.event
                && self.paths.iter().any(|(path, _)| is_covered(to, path))
            {
                self.moves.push(entry.clone());
            }
        }
    }

    /// Erases all that is forgotten from the edges of another node.
    pub(in crate::history) fn erase(&self, edges: &mut [Edge]) {
        for (path, version) in &self.paths {
            let entries = edges.iter().flat_map(|edge| &edge.entries);
            let eraser = Eraser::new(entries.chain(&self.moves), path, *version);
            for edge in &mut *edges {
                eraser.erase(&mut edge.entries);
            }
        }
        // A copy that still existed at the last request was recorded again when it was replaced. That record stays.
        let last = self.paths.iter().map(|(_, version)| *version).max();
        for entry in edges.iter_mut().flat_map(|edge| &mut edge.entries) {
            let has_content = entry.record.event.content().is_some();
            let is_erased = has_content && self.erased.contains(&identity(&entry.record));
            if is_erased && last.is_none_or(|last| entry.until < last) {
                entry.erase();
            }
        }
    }
}

fn identity(record: &Record) -> (Bytes, u64, u32) {
    (record.path.clone(), record.version, record.node)
}
