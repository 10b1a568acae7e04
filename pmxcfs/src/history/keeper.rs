//! Decides which versions of a file are kept. Free of I/O.
//!
//! Every version is, except that a file which changes all the time has one every ten minutes after
//! its first twenty, and the last one. That needs no timer: a version that was left out is still in
//! the database, and is recorded when it is replaced after it has lasted that long.
//!
//! A version is also recorded if it ends such a series: if another program replaces it, or if it has
//! lasted much longer than those before. So the state before a mistake is kept.
//!
//! The same way, what the log lacks for any other reason is recorded before it is replaced: versions
//! from before the history began, those that came with the whole tree of another node, and those in an
//! older segment of the log, which is deleted first.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::{
    changes::FileChange,
    record::{Entry, Event, Fingerprint, Kind, Record, fingerprint},
};
use crate::{dcdb::Author, memdb::TreeEntry};

/// How many versions of a file may follow each other closely.
const CREDIT_MAX: u32 = 20;
/// After this time, in seconds, there may be one more.
const CREDIT_TIME: u64 = 600;

/// A series has ended after a pause of this many seconds more than twice the one before.
const PAUSE_MIN: u64 = 2;

/// How many more versions may be recorded.
#[derive(Debug)]
struct Credit {
    left: u32,
    /// Start of the period that earns further credit.
    since: u64,
}

impl Credit {
    fn new(since: u64) -> Self {
        let left = CREDIT_MAX;
        Self { left, since }
    }

    /// Whether one more version may be recorded now.
    fn spend(&mut self, now: u64) -> bool {
        let more = now.saturating_sub(self.since) / CREDIT_TIME;
        self.since += more * CREDIT_TIME;
        let more = u32::try_from(more).unwrap_or(CREDIT_MAX);
        self.left = self.left.saturating_add(more).min(CREDIT_MAX);
        let may = self.left > 0;
        self.left = self.left.saturating_sub(1);
        may
    }
}

/// What the log has of a file.
#[derive(Debug)]
struct Known {
    /// The newest content; `None` if the log has the file as removed.
    content: Option<Fingerprint>,
    /// Segment of that record.
    segment: u64,
    /// Whether newer versions were left out because there were too many.
    is_thinned: bool,
    credit: Credit,
    /// For versions that end a series.
    reserve: Credit,
    /// When the file was last changed, how long after the change before, and by which node and author.
    changed: u64,
    pause: u64,
    by: (u32, Option<Author>),
}

impl Known {
    fn new(now: u64) -> Self {
        Self {
            content: None,
            segment: 0,
            is_thinned: false,
            credit: Credit::new(now),
            reserve: Credit::new(now),
            changed: now,
            pause: 0,
            by: (0, None),
        }
    }

    /// Notes a change. Returns whether it ends a series whose last version was left out.
    fn ends_series(&mut self, change: &FileChange, now: u64) -> bool {
        let (pause, by) = (
            now.saturating_sub(self.changed),
            (change.root.writer, change.author),
        );
        let is_other = pause >= 2 * self.pause + PAUSE_MIN || by != self.by;
        (self.changed, self.pause, self.by) = (now, pause, by);
        self.is_thinned && is_other && self.reserve.spend(now)
    }
}

/// Turns changes of files into the records to write, and remembers what the log has of each file.
#[derive(Debug, Default)]
pub(super) struct Keeper {
    /// By path. The keys are copies: paths in records that were read share the memory of a whole file
    /// of the log.
    known: BTreeMap<Box<[u8]>, Known>,
    /// New files, which may have a temporary name.
    new: BTreeMap<Bytes, Entry>,
    /// Records to be written.
    records: Vec<Entry>,
    /// Segment of the log that is being written.
    segment: u64,
}

impl Keeper {
    /// Takes the records to write.
    pub(super) fn take_records(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.records)
    }

    /// Drops records whose content exceeds `most` bytes together. Returns their number.
    pub(super) fn limit_content(&mut self, mut most: usize) -> u64 {
        let fits = |entry: &Entry| {
            let len = entry.record.event.content().map_or(0, Bytes::len);
            let left = most.checked_sub(len);
            most = left.unwrap_or(most);
            left.is_some()
        };
        let (kept, dropped) = self.take_records().into_iter().partition(fits);
        self.records = kept;
        self.forget(&dropped);
        dropped.len() as u64
    }

    /// Learns what the log has already.
    pub(super) fn learn(&mut self, entry: &Entry, segment: u64, now: u64) {
        self.segment = segment;
        if entry.kind != Kind::Gap && !entry.record.path.ends_with(b"/") {
            self.note(&entry.record, now);
        }
    }

    /// These records are not written: their files are unknown again.
    pub(super) fn forget(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.known.remove(&entry.record.path[..]);
        }
    }

    /// Records go to another segment from now on, and those before `oldest` are gone.
    pub(super) fn begin_segment(&mut self, segment: u64, oldest: u64) {
        self.segment = segment;
        self.known
            .retain(|_, known| known.content.is_some() && known.segment >= oldest);
    }

    /// A file changed; `now` in seconds. `is_transfer`: the change came with the whole tree of
    /// another node, so it may be one of very many.
    pub(super) fn change(&mut self, change: &FileChange, is_transfer: bool, now: u64) {
        let (before, after) = (change.before.as_ref(), change.after.as_ref());
        if change.path.ends_with(b"/") {
            return self.directory(change);
        }
        if let (Some(before), Some(after)) = (before, after)
            && before.content == after.content
        {
            // Its time shows no more how old the content is.
            if !self.known.contains_key(&change.path[..])
                && !self.new.contains_key(&change.path)
                && !is_blank(before)
            {
                self.add(saved(&change.path, before), now);
            }
            return;
        }
        if let Some(new) = self.new.remove(&change.path) {
            // `f~` or `f.old` is a copy of `f`, which therefore was not a temporary name.
            let is_final = |to: &Bytes| !to.starts_with(&change.path);
            if after.is_none() && change.moved.as_ref().is_some_and(is_final) {
                // It is recorded under its new name.
                return;
            }
            self.offer(new, now);
        }
        let known = self.known.get_mut(&change.path[..]);
        let is_created = after.is_some_and(|after| is_blank(after));
        let ends_series = !is_created && known.is_some_and(|known| known.ends_series(change, now));
        if let Some(before) = before {
            if ends_series && !is_blank(before) || self.must_save(change, before) {
                self.add(saved(&change.path, before), now);
            } else if is_blank(before) && after.is_none() && change.moved.is_none() {
                // An empty file is recorded only now.
                self.offer(saved(&change.path, before), now);
            }
        }
        let Some(after) = after else {
            return self.removed(change, now);
        };
        if is_transfer || is_created {
            return;
        }
        // The temporary name of a new file is of no use.
        let from = change.moved.clone();
        let from = from.filter(|from| !self.new.contains_key(from));
        let is_first = before.is_none_or(|before| is_blank(before));
        let data = after.data();
        let entry = Entry {
            record: record_of(change, Event::Written { data, from }),
            kind: if is_first {
                Kind::Creation
            } else {
                Kind::Version
            },
        };
        if ends_series {
            self.add(entry, now);
        } else if is_first && change.moved.is_none() {
            self.new.insert(change.path.clone(), entry);
        } else {
            self.offer(entry, now);
        }
    }

    fn directory(&mut self, change: &FileChange) {
        let (data, from) = (Bytes::new(), None);
        let (event, kind) = match (&change.before, &change.after) {
            (None, _) => (Event::Written { data, from }, Kind::Creation),
            (_, None) => (Event::Removed { to: None }, Kind::Version),
            _ => return,
        };
        let record = record_of(change, event);
        self.records.push(Entry { record, kind });
    }

    /// Records new files that still have their first name.
    pub(super) fn record_new_files(&mut self, now: u64) {
        for entry in std::mem::take(&mut self.new).into_values() {
            self.offer(entry, now);
        }
    }

    /// Records a version unless its file changes too often.
    fn offer(&mut self, mut entry: Entry, now: u64) {
        let known = self.known(&entry.record.path, now);
        if known.credit.spend(now) {
            self.add(entry, now);
        } else if !std::mem::replace(&mut known.is_thinned, true) {
            (entry.kind, entry.record.event) = (Kind::Gap, Event::Removed { to: None });
            self.records.push(entry);
        }
    }

    fn known(&mut self, path: &[u8], now: u64) -> &mut Known {
        let known = self.known.entry(path.into());
        known.or_insert_with(|| Known::new(now))
    }

    /// Whether the log lacks the version that is being replaced, and should have it.
    fn must_save(&self, change: &FileChange, before: &Arc<TreeEntry>) -> bool {
        let lasted = u64::from(change.root.mtime.saturating_sub(before.mtime)) >= CREDIT_TIME;
        let Some(known) = self.known.get(&change.path[..]) else {
            return lasted || !is_blank(before);
        };
        if known.content == Some(fingerprint(&before.data())) {
            return known.segment != self.segment;
        }
        let is_last = change.after.is_none() && known.content.is_some();
        lasted || is_last || !known.is_thinned && !is_blank(before)
    }

    fn removed(&mut self, change: &FileChange, now: u64) {
        let Some(known) = self.known.get(&change.path[..]) else {
            return;
        };
        if known.content.is_none() {
            return;
        }
        let to = change.moved.clone();
        let (record, kind) = (record_of(change, Event::Removed { to }), Kind::Version);
        self.add(Entry { record, kind }, now);
    }

    fn add(&mut self, entry: Entry, now: u64) {
        self.note(&entry.record, now);
        self.records.push(entry);
    }

    fn note(&mut self, record: &Record, now: u64) {
        let segment = self.segment;
        let known = self.known(&record.path, now);
        known.segment = segment;
        known.is_thinned = false;
        known.content = record.fingerprint();
    }
}

/// Whether a file was created and never written to.
fn is_blank(entry: &TreeEntry) -> bool {
    entry.size() == 0 && entry.version == entry.inode.0
}

/// The record of a version that is being replaced.
fn saved(path: &Bytes, entry: &TreeEntry) -> Entry {
    Entry {
        record: Record::new(path, entry),
        kind: if is_blank(entry) {
            Kind::Creation
        } else {
            Kind::Version
        },
    }
}

fn record_of(change: &FileChange, event: Event) -> Record {
    Record {
        path: change.path.clone(),
        version: change.root.version,
        time: change.root.mtime,
        node: change.root.writer,
        author: change.author,
        event,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        dcdb::{Applied, Step},
        history::{changes::Published, record::Records},
        memdb::{Op, Tree},
        test_support::{create, delete, put, rename, stamp, touch},
    };

    /// A tree whose changes go to a keeper.
    #[derive(Default)]
    struct Node {
        tree: Arc<Tree>,
        keeper: Keeper,
        now: u32,
    }

    impl Node {
        fn published(&mut self, new: Tree, step: Step<'_>) {
            let new = Arc::new(new);
            let published = Published::new(&self.tree, &new, step);
            for change in published.changes() {
                self.keeper
                    .change(&change, published.is_transfer(), self.now.into());
            }
            self.tree = new;
        }

        fn apply(&mut self, op: &Op) {
            let mut new = (*self.tree).clone();
            let change = new.apply(op, stamp(3, self.now)).change.unwrap();
            let applied = [Applied {
                change,
                own: true,
                author: Some(Author::new(0, b"test")),
            }];
            self.published(new, Step::Changes(&applied));
        }

        fn write(&mut self, path: &str, text: &str) {
            if self.tree.find(path.as_bytes()).is_none() {
                self.apply(&create(path));
            }
            self.apply(&put(path, text));
        }

        /// What is recorded now, one word for each record.
        fn records(&mut self) -> String {
            self.keeper.record_new_files(self.now.into());
            let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            let word = |Entry { record, kind }| {
                let path = text(&record.path);
                match record.event {
                    _ if kind == Kind::Gap => format!("{path}..."),
                    Event::Written { data, from: None } => format!("{path}={}", text(&data)),
                    Event::Written {
                        data,
                        from: Some(from),
                    } => format!("{}>{path}={}", text(&from), text(&data)),
                    Event::Removed { to: None } => format!("-{path}"),
                    Event::Removed { to: Some(to) } => format!("{path}>{}", text(&to)),
                }
            };
            let records = self.keeper.take_records().into_iter();
            records.map(word).collect::<Vec<_>>().join(" ")
        }
    }

    #[test]
    fn each_change_is_recorded_once() {
        let mut node = Node::default();
        node.write("f", "1");
        node.write("f", "2");
        node.apply(&touch("f", 9));
        assert_eq!(node.records(), "f=1 f=2");
        node.write("f", "2");
        assert_eq!(node.records(), "");
        node.apply(&rename("f", "g"));
        assert_eq!(node.records(), "f>g=2 f>g");
        node.apply(&delete("g"));
        assert_eq!(node.records(), "-g");
    }

    #[test]
    fn temporary_name_leaves_no_record() {
        let mut node = Node::default();
        for (tmp, text) in [("f.tmp", "1"), (".f", "2")] {
            node.write(tmp, text);
            node.apply(&rename(tmp, "f"));
            assert_eq!(node.records(), format!("f={text}"));
        }
    }

    #[test]
    fn new_file_that_is_moved_aside_keeps_its_version() {
        let mut node = Node::default();
        node.write("f", "1");
        node.apply(&rename("f", "f~"));
        node.write("f", "2");
        assert_eq!(node.records(), "f~=1 f=1 f>f~ f=2");
    }

    #[test]
    fn busy_file_keeps_first_and_last_versions() {
        let mut node = Node::default();
        let mut kept = Vec::new();
        // An hour of changes every ten seconds.
        for round in 0..360 {
            node.now += 10;
            node.write("status", &round.to_string());
            kept.push(node.records());
        }
        let count = |kept: &[String]| kept.iter().filter(|word| word.contains('=')).count();
        assert_eq!(count(&kept[..20]), 20);
        assert_eq!(count(&kept[20..]), 5);
        node.now += 600;
        node.write("status", "later");
        assert_eq!(node.records(), "status=359 status=later");
        for round in 0..30 {
            node.write("status", &round.to_string());
        }
        node.records();
        node.apply(&delete("status"));
        assert_eq!(node.records(), "status=29 -status");
    }

    #[test]
    fn end_of_a_series_is_kept_and_its_gap_is_marked() {
        let mut node = Node::default();
        for round in 1..=30 {
            node.write("f", &round.to_string());
        }
        assert!(node.records().ends_with(" f=19 f=20 f..."));
        node.now += 15;
        node.write("f", "mistake");
        assert_eq!(node.records(), "f=30 f=mistake");
    }

    #[test]
    fn each_segment_has_the_versions_that_its_changes_replace() {
        let mut node = Node::default();
        node.write("f", "1");
        node.records();
        node.keeper.begin_segment(5, 0);
        node.write("f", "2");
        node.write("f", "3");
        assert_eq!(node.records(), "f=1 f=2 f=3");
    }

    #[test]
    fn unknown_version_is_saved_before_replacement() {
        let mut node = Node::default();
        node.write("old", "1");
        node.write("gone", "2");
        node.keeper = Keeper::default();
        node.write("old", "3");
        node.apply(&delete("gone"));
        assert_eq!(node.records(), "old=1 old=3 gone=2 -gone");
        // The segment with these records is deleted.
        node.keeper.begin_segment(5, 5);
        node.write("old", "4");
        assert_eq!(node.records(), "old=3 old=4");
    }

    #[test]
    fn known_paths_do_not_keep_log_in_memory() {
        let mut node = Node::default();
        node.write("f", "1");
        node.keeper.record_new_files(0);
        let mut log = Vec::new();
        for record in node.keeper.take_records() {
            record.encode(&mut log);
        }
        let log = Bytes::from(log);
        for record in Records::new(log.clone()) {
            node.keeper.learn(&record, 1, 0);
        }
        assert!(log.is_unique());
    }

    #[test]
    fn transfer_records_only_what_it_replaces() {
        let mut other = Node::default();
        other.write("same", "1");
        other.write("new", "2");
        let mut node = Node::default();
        node.write("same", "mine");
        node.write("lost", "3");
        node.records();
        node.keeper = Keeper::default();
        node.published((*other.tree).clone(), Step::Replaced);
        assert_eq!(node.records(), "same=mine lost=3 -lost");
        node.write("new", "4");
        assert_eq!(node.records(), "new=2 new=4");
    }

    #[test]
    fn file_of_dropped_record_is_unknown() {
        let mut node = Node::default();
        node.write("small", "1");
        node.write("large", "12345");
        node.keeper.record_new_files(0);
        assert_eq!(node.keeper.limit_content(4), 1);
        assert_eq!(node.records(), "small=1");
        let known: Vec<_> = node.keeper.known.into_keys().collect();
        assert_eq!(known, [b"small"[..].into()]);
    }
}
