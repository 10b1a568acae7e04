//! The rate limit that selects which versions of a file are recorded. Free of I/O.
//!
//! Every version is, except that a file which changes all the time has one every ten minutes after
//! its first twenty, and the last one. That needs no timer: a version that was left out is still in
//! the database, and is recorded when it is replaced after it has lasted that long.
//!
//! A version is also recorded if it ends such a series: if another program replaces it, or if it has
//! lasted much longer than those before. So the state before a mistake is kept.
//!
//! Likewise, what the log lacks for any other reason is recorded before it is replaced: versions
//! from before the daemon started, those that came with the whole tree of another node, and those of an
//! earlier period, which are pruned long before the change that replaces them.
//!
//! A period lasts a sixteenth of the age limit, or until the log has grown by a sixteenth of the size limit.

use std::collections::BTreeMap;

use bytes::Bytes;
use pmxcfs_core::{
    dcdb::Author,
    memdb::TreeEntry,
    merge::paths::{is_status, is_temporary},
};

use super::{
    changes::{FileChange, SeenChange},
    edge::Edge,
    record::{Entry, Event, Fingerprint, Kind, Record, fingerprint},
};

/// The burst size: how many versions of a file may be recorded in quick succession.
const BURST: u32 = 20;
/// The refill interval, in seconds per version.
const REFILL_TIME: u64 = 600;

/// A series has ended after a pause of this many seconds more than twice the one before.
const PAUSE_MIN: u64 = 2;

/// A new file that is written or renamed within this many seconds counts as an intermediate step.
pub(super) const FILL_TIME: u32 = 2;

/// What is known about a file is dropped after so many periods without a record of it.
const PERIODS_MAX: u64 = 16;

/// A token bucket, with one token for each version that may be recorded.
#[derive(Debug)]
struct TokenBucket {
    left: u32,
    /// The time of the last refill.
    since: u64,
}

impl TokenBucket {
    fn new(since: u64) -> Self {
        let left = BURST;
        Self { left, since }
    }

    /// Takes a token, if there is one.
    fn try_take(&mut self, now: u64) -> bool {
        let more = now.saturating_sub(self.since) / REFILL_TIME;
        self.since += more * REFILL_TIME;
        let more = u32::try_from(more).unwrap_or(BURST);
        self.left = self.left.saturating_add(more).min(BURST);
        let may = self.left > 0;
        self.left = self.left.saturating_sub(1);
        may
    }
}

/// The selector's state for one file.
#[derive(Debug)]
struct FileState {
    /// The newest content; `None` if the log has the file as removed.
    content: Option<Fingerprint>,
    /// The period of that record.
    period: u64,
    /// Whether newer versions were left out because there were too many.
    is_thinned: bool,
    tokens: TokenBucket,
    /// For versions that end a series.
    reserve: TokenBucket,
    /// When the file was last changed, how long after the change before, and by which node and author.
    changed: u64,
    pause: u64,
    by: (u32, Option<Author>),
}

impl FileState {
    fn new(now: u64) -> Self {
        Self {
            content: None,
            period: 0,
            is_thinned: false,
            tokens: TokenBucket::new(now),
            reserve: TokenBucket::new(now),
            changed: now,
            pause: 0,
            by: (0, None),
        }
    }

    /// Notes a change. Returns whether it ends a series whose last version was left out.
    fn ends_series(&mut self, made: &SeenChange, now: u64) -> bool {
        let (pause, by) = (
            now.saturating_sub(self.changed),
            (made.change.root.writer, made.author),
        );
        let is_other = pause >= 2 * self.pause + PAUSE_MIN || by != self.by;
        (self.changed, self.pause, self.by) = (now, pause, by);
        self.is_thinned && is_other && self.reserve.try_take(now)
    }
}

/// The filter that turns changes into records. It remembers which version of each file the log has.
#[derive(Debug, Default)]
pub(super) struct Selector {
    known: BTreeMap<Bytes, FileState>,
    /// New files, which may have a temporary name, with the index of their edge.
    new: BTreeMap<Bytes, (usize, Entry)>,
    /// The path that each node has changed last in this batch.
    last: BTreeMap<u32, Bytes>,
    /// One for each change of this batch.
    edges: Vec<Edge>,
    /// The number of the present period.
    period: u64,
}

impl Selector {
    /// Ends a batch; new files keep the names that they have now.
    pub(super) fn take_edges(&mut self, now: u64) -> Vec<Edge> {
        for (at, entry) in std::mem::take(&mut self.new).into_values() {
            self.offer(at, entry, now);
        }
        self.last.clear();
        std::mem::take(&mut self.edges)
    }

    /// Drops the state of a file whose current version the log may lack.
    pub(super) fn forget(&mut self, path: &[u8]) {
        self.known.remove(path);
    }

    /// Drops the state of all files, since the log may lack their current versions.
    pub(super) fn forget_contents(&mut self) {
        self.known.clear();
    }

    /// Starts a period. The next change of each file records the replaced version again, since older records may be pruned.
    pub(super) fn begin_period(&mut self) {
        self.period += 1;
        self.known
            .retain(|_, known| known.content.is_some() && self.period - known.period < PERIODS_MAX);
    }

    /// Takes the edge of one change, and what that did to files; `now` in seconds.
    pub(super) fn change(
        &mut self,
        edge: Edge,
        changes: &[FileChange],
        made: &SeenChange,
        now: u64,
    ) {
        self.edges.push(edge);
        for change in changes {
            if self.has_lasted(change, made)
                && let Some((at, entry)) = self.new.remove(&change.path)
            {
                self.offer(at, entry, now);
            }
        }
        if let Some(first) = changes.iter().find(|it| !is_status(&it.path)) {
            self.last
                .insert(made.change.root.writer, first.path.clone());
        }
        for change in changes.iter().filter(|it| !is_temporary(&it.path)) {
            match change.path.ends_with(b"/") {
                true => self.directory(change, made),
                false => self.file(change, made, now),
            }
        }
    }

    /// Whether a new file was more than an intermediate step: time has passed, or it is moved by
    /// a node that has done something else since.
    fn has_lasted(&self, change: &FileChange, made: &SeenChange) -> bool {
        let (Some((_, new)), root) = (self.new.get(&change.path), made.change.root) else {
            return false;
        };
        let is_late =
            new.record.node != root.writer || new.record.time.abs_diff(root.mtime) > FILL_TIME;
        match (&change.before, &change.after) {
            (Some(before), Some(after)) => is_late && before.content != after.content,
            _ => is_late || self.last.get(&root.writer) != Some(&change.path),
        }
    }

    fn file(&mut self, change: &FileChange, made: &SeenChange, now: u64) {
        let (path, at) = (&change.path, self.edges.len() - 1);
        let (before, after) = (change.before.as_deref(), change.after.as_deref());
        let since = self.edges[at].since;
        if let (Some(before), Some(after)) = (before, after)
            && before.content == after.content
        {
            // After this, its time no longer shows the age of the content.
            if !self.new.contains_key(path) && self.lacks(path, before) == Some(true) {
                self.add(at, saved(path, before, since), now);
            }
            return;
        }
        let was_blank = before.is_some_and(is_blank);
        if let Some((first, new)) = self.new.remove(path) {
            let is_replaced = was_blank && after.is_some();
            if !is_replaced && self.is_left_out(change) {
                return;
            } else if !is_replaced {
                self.offer(first, new, now);
            }
        }
        let known = self.known.get_mut(path);
        let is_created = after.is_some_and(is_blank);
        let ends_series = !is_created && known.is_some_and(|known| known.ends_series(made, now));
        if let Some(before) = before
            && (ends_series && !was_blank || self.must_save(change, before, made))
        {
            self.add(at, saved(path, before, since), now);
        }
        let Some(after) = after else {
            let to = change.moved.clone();
            let entry = entry_of(path, made, Event::Removed { to }, Kind::Version);
            let is_recorded = self.known.get(path).is_some_and(|it| it.content.is_some());
            return match is_recorded {
                true => self.add(at, entry, now),
                false => self.omit(at, entry, now),
            };
        };
        // The temporary name of a new file is of no use.
        let from = change.moved.clone();
        let from = from.filter(|from| !self.new.contains_key(from) && !is_temporary(from));
        let is_first = before.is_none() || was_blank;
        let kind = match is_first {
            true => Kind::Creation,
            false => Kind::Version,
        };
        // A file that was moved or saved here has its final name.
        let is_placed = before.is_none_or(|it| it.inode != after.inode) && !is_blank(after);
        let data = after.data();
        let entry = entry_of(path, made, Event::Written { data, from }, kind);
        if ends_series {
            self.add(at, entry, now);
        } else if is_first && !is_placed {
            self.new.insert(path.clone(), (at, entry));
        } else {
            self.offer(at, entry, now);
        }
    }

    /// Whether a new file is moved away from a temporary name, of which the log has nothing.
    fn is_left_out(&self, change: &FileChange) -> bool {
        // `f~` or `f.old` is a copy of `f`, which therefore was not a temporary name.
        let is_final = |to: &Bytes| !to.starts_with(&change.path);
        let known = self.known.get(&change.path);
        change.after.is_none()
            && change.moved.as_ref().is_some_and(is_final)
            && known.is_none_or(|known| known.content.is_none())
    }

    fn directory(&mut self, change: &FileChange, made: &SeenChange) {
        let (data, from) = (Bytes::new(), None);
        let (event, kind) = match (&change.before, &change.after) {
            (None, _) => (Event::Written { data, from }, Kind::Creation),
            (_, None) => (Event::Removed { to: None }, Kind::Version),
            _ => return,
        };
        let at = self.edges.len() - 1;
        let entry = entry_of(&change.path, made, event, kind);
        self.edges[at].entries.push(entry);
    }

    /// Records a version unless its file changes too often.
    fn offer(&mut self, at: usize, entry: Entry, now: u64) {
        match self.known(&entry.record.path, now).tokens.try_take(now) {
            true => self.add(at, entry, now),
            false => self.omit(at, entry, now),
        }
    }

    fn omit(&mut self, at: usize, entry: Entry, now: u64) {
        let known = self.known(&entry.record.path, now);
        // Any version of a status file will do, so the end of its gap does not matter.
        if !std::mem::replace(&mut known.is_thinned, true) || !is_status(&entry.record.path) {
            self.edges[at].entries.push(entry.omitted());
        }
    }

    fn known(&mut self, path: &Bytes, now: u64) -> &mut FileState {
        let known = self.known.entry(path.clone());
        known.or_insert_with(|| FileState::new(now))
    }

    /// Whether this period lacks the current content of a file; `None` if that was left out.
    fn lacks(&self, path: &[u8], entry: &TreeEntry) -> Option<bool> {
        let Some(known) = self.known.get(path) else {
            return Some(true);
        };
        let is_same = known.content == Some(fingerprint(&entry.data()));
        (!known.is_thinned).then_some(!is_same || known.period != self.period)
    }

    /// Whether the log lacks the version that is being replaced, and should have it.
    fn must_save(&self, change: &FileChange, before: &TreeEntry, made: &SeenChange) -> bool {
        let age = made.change.root.mtime.saturating_sub(before.mtime);
        let (lasted, is_removed) = (u64::from(age) >= REFILL_TIME, change.after.is_none());
        match self.lacks(&change.path, before) {
            _ if is_blank(before) && !is_removed => lasted,
            // Other nodes fetch no other version of it.
            _ if is_removed && is_status(&change.path) => true,
            Some(lacks) => lacks,
            None => lasted || is_removed && self.known[&change.path].content.is_some(),
        }
    }

    fn add(&mut self, at: usize, entry: Entry, now: u64) {
        let period = self.period;
        let known = self.known(&entry.record.path, now);
        known.period = period;
        known.is_thinned = false;
        known.content = entry.record.fingerprint();
        self.edges[at].entries.push(entry);
    }
}

/// Whether a file was created and never written to.
fn is_blank(entry: &TreeEntry) -> bool {
    entry.size() == 0 && entry.version == entry.inode.0
}

/// The record of an entry that the tree still has in version `until`.
pub(super) fn saved(path: &Bytes, entry: &TreeEntry, until: u64) -> Entry {
    Entry {
        record: Record::new(path, entry),
        kind: match is_blank(entry) {
            true => Kind::Creation,
            false => Kind::Version,
        },
        until,
    }
}

fn entry_of(path: &Bytes, made: &SeenChange, event: Event, kind: Kind) -> Entry {
    let root = made.change.root;
    let record = Record {
        path: path.clone(),
        version: root.version,
        time: root.mtime,
        node: root.writer,
        author: made.author,
        event,
    };
    Entry::new(record, kind)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        history::{
            changes::{Published, Transition},
            edge::Log,
            recorder::Recorder,
        },
        test_support::{create, delete, put, rename, save, stamp, touch},
    };
    use pmxcfs_core::memdb::{Op, Tree};

    /// A tree whose changes go to a selector.
    #[derive(Default)]
    struct Node {
        tree: Tree,
        made: Vec<SeenChange>,
        recorder: Option<Recorder>,
        now: u32,
    }

    impl Node {
        fn recorder(&mut self) -> &mut Recorder {
            let new = || Recorder::new(&Log::default(), Arc::default(), 0);
            self.recorder.get_or_insert_with(new)
        }

        fn published(&mut self, between: Transition) {
            let (new, now) = (Arc::new(self.tree.clone()), self.now);
            let old = Arc::clone(&self.recorder().tree);
            let step = Published { old, new, between };
            self.recorder().follow(step, now.into(), now);
        }

        fn apply(&mut self, op: &Op) {
            self.made.push(SeenChange {
                change: self.tree.apply(op, stamp(3, self.now)).change.unwrap(),
                author: Some(Author::new(0, b"test")),
                seen: self.now,
            });
        }

        fn write(&mut self, path: &str, text: &str) {
            if self.tree.find(path.as_bytes()).is_none() {
                self.apply(&create(path));
            }
            self.apply(&put(path, text));
        }

        /// What is recorded now, one word for each record.
        fn records(&mut self) -> String {
            let made = std::mem::take(&mut self.made);
            self.published(Transition::Changes(made));
            let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            let word = |Entry { record, kind, .. }| {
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
            let batch = self.recorder().take_batch();
            let edges = batch.edges.into_iter().chain(batch.open);
            let records = edges.flat_map(|edge| edge.entries);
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
    fn save_is_recorded_like_its_steps() {
        let edges = |is_one_change: bool| {
            let mut node = Node::default();
            // The last file is moved on at once, and its name was not a temporary one.
            for (path, text) in [("f", "1"), ("f", "2"), ("f", "2"), ("f", ""), ("g", "3")] {
                if is_one_change {
                    node.apply(&save(path, text));
                } else {
                    node.write(&format!("{path}.tmp.10"), text);
                    node.apply(&rename(&format!("{path}.tmp.10"), path));
                }
            }
            node.apply(&rename("g", "h"));
            let made = std::mem::take(&mut node.made);
            node.published(Transition::Changes(made));
            format!("{:#?}", node.recorder().take_batch())
        };
        assert_eq!(edges(true), edges(false));
    }

    #[test]
    fn name_that_has_lasted_is_not_temporary() {
        let mut node = Node::default();
        node.write("a", "1");
        node.write("other", "2");
        node.apply(&rename("a", "b"));
        assert_eq!(node.records(), "a=1 other=2 a>b=1 a>b");
        node.write("c", "3");
        node.now += 10;
        node.apply(&rename("c", "d"));
        assert_eq!(node.records(), "c=3 c>d=3 c>d");
    }

    #[test]
    fn new_file_that_is_moved_aside_keeps_its_version() {
        let mut node = Node::default();
        node.write("f", "1");
        node.apply(&rename("f", "f~"));
        node.write("f", "2");
        assert_eq!(node.records(), "f=1 f~=1 f>f~ f=2");
    }

    #[test]
    fn busy_file_keeps_first_and_last_versions() {
        let mut node = Node::default();
        let mut kept = Vec::new();
        // An hour of changes every ten seconds.
        for batch in 0..360 {
            node.now += 10;
            node.write("status", &batch.to_string());
            kept.push(node.records());
        }
        let count = |kept: &[String]| kept.iter().filter(|word| word.contains('=')).count();
        assert_eq!(count(&kept[..20]), 20);
        assert_eq!(count(&kept[20..]), 5);
        node.now += 600;
        node.write("status", "later");
        assert_eq!(node.records(), "status... status=359 status=later");
        for batch in 0..30 {
            node.write("status", &batch.to_string());
        }
        node.records();
        node.apply(&delete("status"));
        assert_eq!(node.records(), "status... status=29 -status");
    }

    #[test]
    fn end_of_a_series_is_kept_and_its_gap_is_marked() {
        let mut node = Node::default();
        for batch in 1..=30 {
            node.write("f", &batch.to_string());
        }
        assert!(node.records().ends_with(" f=19 f=20 f..."));
        node.now += 15;
        node.write("f", "mistake");
        assert_eq!(node.records(), "f... f=30 f=mistake");
    }

    #[test]
    fn each_period_has_the_versions_that_its_changes_replace() {
        let mut node = Node::default();
        node.write("f", "1");
        node.records();
        node.recorder().selector.begin_period();
        node.write("f", "2");
        node.write("f", "3");
        assert_eq!(node.records(), "f=1 f=2 f=3");
    }

    #[test]
    fn unknown_version_is_saved_before_replacement() {
        let mut node = Node::default();
        node.write("old", "1");
        node.write("gone", "2");
        node.records();
        node.recorder().selector = Selector::default();
        node.write("old", "3");
        node.apply(&delete("gone"));
        assert_eq!(node.records(), "old=1 old=3 gone=2 -gone");
        (0..PERIODS_MAX).for_each(|_| node.recorder().selector.begin_period());
        node.write("old", "4");
        assert_eq!(node.records(), "old=3 old=4");
    }

    #[test]
    fn foreign_tree_records_only_what_it_replaces() {
        let mut other = Node::default();
        other.write("same", "1");
        other.write("new", "2");
        let mut node = Node::default();
        node.write("same", "mine");
        node.write("lost", "3");
        node.records();
        node.tree = other.tree;
        node.published(Transition::Transfer);
        assert_eq!(node.records(), "same=mine lost=3");
        node.write("new", "4");
        assert_eq!(node.records(), "new=2 new=4");
    }
}
