//! What each path had at each time, from the log and the present tree. Free of I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::record::{Entry, Event, Kind, Record};
use crate::memdb::Tree;

/// The clocks of the nodes differ by at most this many seconds.
const CLOCK_ERROR: u32 = 10;

/// A point in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// The end of a second since 1970.
    At(u32),
    /// Just before a change. Its time is needed too: a restored database uses versions again.
    Before { version: u64, time: u32 },
}

impl Moment {
    fn follows(self, record: &Record) -> bool {
        match self {
            Self::At(time) => record.time <= time,
            Self::Before { version, time } if record.time.abs_diff(time) <= CLOCK_ERROR => {
                record.version < version
            }
            Self::Before { time, .. } => record.time < time,
        }
    }

    pub(crate) fn time(self) -> u32 {
        match self {
            Self::At(time) | Self::Before { time, .. } => time,
        }
    }
}

/// What a path had at a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State<'a> {
    Present(&'a Record),
    Absent,
    /// A version that was left out.
    Lost,
    /// The oldest known version is newer, and may not be the first.
    Unknown,
}

/// What is known about one file or directory, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Line {
    pub(crate) entries: Vec<Entry>,
    /// Index of the version that the tree has.
    pub(crate) current: Option<usize>,
}

impl Line {
    fn push(&mut self, mut entry: Entry) {
        if let Some(last) = self.entries.last() {
            // Programs can set the time of a file.
            entry.record.time = entry.record.time.max(last.record.time);
        }
        if self.entries.last().is_some_and(|last| {
            last.kind == Kind::Gap && last.record.version == entry.record.version
        }) {
            // The only version in that gap was saved after all.
            self.entries.pop();
        }
        let content = entry.record.event.content();
        let is_repeated = self.entries.last().is_some_and(|last| {
            let is_saved = matches!(entry.record.event, Event::Written { from: None, .. });
            is_saved && entry.record.author.is_none() && last.record.event.content() == content
        });
        if !is_repeated {
            self.entries.push(entry);
        }
    }

    /// Marks the version that the tree has, and adds it if the log lacks it.
    fn set_current(&mut self, record: Record) {
        let content = record.event.content();
        // The newest version is not the current one after a backup was restored.
        let same = self
            .entries
            .iter()
            .rposition(|it| it.record.event.content() == content);
        self.current = same.filter(|at| {
            let mut later = self.entries[at + 1..].iter();
            later.all(|it| it.record.version > record.version)
        });
        if self.current.is_none() {
            let kind = Kind::Version;
            self.push(Entry { record, kind });
            self.current = Some(self.entries.len() - 1);
        }
    }

    pub(crate) fn at(&self, moment: Moment) -> State<'_> {
        let last = self.entries.iter().rfind(|it| moment.follows(&it.record));
        match (last, self.entries.first()) {
            (Some(last), _) if last.kind == Kind::Gap => State::Lost,
            (Some(last), _) if last.record.event.content().is_some() => {
                State::Present(&last.record)
            }
            (Some(_), _) => State::Absent,
            (None, Some(first)) if first.kind == Kind::Creation => State::Absent,
            // A directory is recorded only when it is created or removed.
            (None, Some(first)) if first.record.path.ends_with(b"/") => {
                State::Present(&first.record)
            }
            (None, _) => State::Unknown,
        }
    }
}

/// The history of the whole tree.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// By path; that of a directory ends in a slash.
    pub(crate) lines: BTreeMap<Bytes, Line>,
    /// Times up to which changes of any file may be missing.
    pub(crate) gaps: BTreeSet<u32>,
}

impl Timeline {
    pub(crate) fn new(log: Vec<Entry>, tree: &Tree) -> Self {
        let mut timeline = Self::default();
        for entry in log {
            if entry.record.path.is_empty() {
                timeline.gaps.insert(entry.record.time);
            } else {
                let line = timeline.lines.entry(entry.record.path.clone());
                line.or_default().push(entry);
            }
        }
        for entry in tree.entries().values().filter(|entry| !entry.is_dir()) {
            let path = Bytes::from(tree.path_of(entry.inode).unwrap_or_default());
            let record = Record::new(&path, entry);
            timeline.lines.entry(path).or_default().set_current(record);
        }
        timeline
    }

    /// The moment before the change with that version, or before the next one that is known.
    pub(crate) fn before(&self, version: u64) -> Option<Moment> {
        let entries = self.lines.values().flat_map(|line| &line.entries);
        let later = entries
            .map(|it| &it.record)
            .filter(|it| it.version >= version);
        let first = later.min_by_key(|it| (it.version, std::cmp::Reverse(it.time)))?;
        let time = first.time;
        Some(Moment::Before { version, time })
    }
}
