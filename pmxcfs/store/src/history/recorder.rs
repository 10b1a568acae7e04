//! Turns the published trees into edges. Free of I/O.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use pmxcfs_core::{memdb::Tree, merge::paths::is_status};

use super::{
    chain::Chain,
    changes::{FileChange, Published, SeenChange, Transition, advance, descends, difference, redo},
    edge::{Checksum, ENTRIES_MAX, Edge, EdgeKind, Log, checksum_of, descends_from, orphan_edges},
    record::{Entry, Event, Kind, Record},
    selector::{Selector, saved},
};

/// The maximum size of the content that is recorded when another tree replaces the whole tree. The old database
/// is backed up then, if it had changes that other nodes lack.
const TRANSFER_MAX: usize = 16 << 20;
/// An edge is closed when it has left out the changes of so many files.
const OMITTED_MAX: usize = 256;

/// The edges to write in one go.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) edges: Vec<Edge>,
    /// The edge for the changes since the last one that has a record. It is provisional: a later edge includes
    /// and replaces it.
    pub(super) open: Option<Edge>,
    /// How many records were dropped.
    pub(super) lost: u64,
}

/// The state machine that follows the published trees, and collects their edges.
#[derive(Debug)]
pub(super) struct Recorder {
    pub(super) tree: Arc<Tree>,
    pub(super) checksum: Checksum,
    pub(super) selector: Selector,
    batch: Batch,
    is_open_written: bool,
}

impl Recorder {
    /// Whether the end of a log is enough to tell how the tree is related to the log.
    pub(super) fn can_continue(end: &Log, tree: &Tree) -> bool {
        let tip = end.tip().filter(|tip| tip.version <= tree.root().version);
        tip.is_none_or(|tip| {
            tip.after == checksum_of(tree)
                || descends_from(Chain::to(end, tip).entries(), tree).is_some()
        })
    }

    /// Continues a log with the tree that the daemon starts with.
    pub(super) fn new(log: &Log, tree: Arc<Tree>, now: u32) -> Self {
        let (checksum, version) = (checksum_of(&tree), tree.root().version);
        let start = Edge::at(EdgeKind::Start, version, checksum, now);
        let first = match log.tip().filter(|tip| tip.version <= version) {
            Some(tip) if tip.after == checksum => None,
            Some(tip) if descends_from(Chain::to(log, tip).entries(), &tree) == Some(true) => {
                Some(Edge {
                    kind: EdgeKind::Gap,
                    since: tip.version,
                    before: tip.after,
                    ..start
                })
            }
            _ => Some(start),
        };
        Self {
            tree,
            checksum,
            selector: Selector::default(),
            batch: Batch {
                edges: Vec::from_iter(first),
                ..Batch::default()
            },
            is_open_written: false,
        }
    }

    /// `steady` is for measuring ages, `now` is the time of day.
    pub(super) fn follow(&mut self, step: Published, steady: u64, now: u32) {
        self.jump(&step.old, false, now);
        if let Transition::Changes(changes) = &step.between {
            let mut tree = (*self.tree).clone();
            for made in changes {
                self.change(&mut tree, made, steady);
            }
            self.tree = Arc::new(tree);
        }
        self.gather(steady);
        self.jump(&step.new, matches!(step.between, Transition::TooMany), now);
    }

    fn change(&mut self, tree: &mut Tree, made: &SeenChange, steady: u64) {
        let root = made.change.root;
        // A save skips the versions of its temporary file, during which the old file was still there.
        let since = tree.root().version.max(root.version.saturating_sub(1));
        let changes = redo(tree, &made.change);
        let after = advance(self.checksum, &changes);
        // Programs can set the time of a file, which becomes that of the change.
        let is_touch = |it: &FileChange| {
            let both = it.before.as_ref().zip(it.after.as_ref());
            both.is_some_and(|(before, after)| before.content == after.content)
        };
        let time = match changes.iter().all(is_touch) {
            true => made.seen,
            false => root.mtime,
        };
        let edge = Edge {
            since,
            before: std::mem::replace(&mut self.checksum, after),
            seen: made.seen,
            ..Edge::at(EdgeKind::Changes, root.version, after, time)
        };
        self.selector.change(edge, &changes, made, steady);
    }

    /// Collects the selector's edges. An edge that records no version of a file is joined with the next one.
    fn gather(&mut self, steady: u64) {
        for mut edge in self.selector.take_edges(steady) {
            if edge.before == edge.after && edge.entries.is_empty() {
                continue;
            }
            let has_version = edge.entries.iter().any(|it| it.kind != Kind::Gap);
            // A joined edge has the time of its last change. So end the open edge before a change of a status file,
            // whose time is not checked against other clocks.
            let is_status = edge.before == edge.after;
            let ends_before = |open: &mut Edge| is_status && open.before != open.after;
            self.batch
                .edges
                .extend(self.batch.open.take_if(ends_before));
            if let Some(open) = self.batch.open.take() {
                (edge.since, edge.before) = (open.since, open.before);
                edge.entries = joined(open.entries, edge.entries);
            }
            if has_version || edge.entries.len() >= OMITTED_MAX {
                self.batch.edges.push(edge);
            } else {
                (self.batch.open, self.is_open_written) = (Some(edge), false);
            }
        }
    }

    /// Continues with another tree, recording only the difference. `is_later`: it is known to descend from the present one.
    fn jump(&mut self, new: &Arc<Tree>, is_later: bool, now: u32) {
        let old = std::mem::replace(&mut self.tree, Arc::clone(new));
        let changes = difference(&old, new);
        let before = self.checksum;
        self.checksum = advance(before, &changes);
        for change in &changes {
            self.selector.forget(&change.path);
        }
        if before == self.checksum && changes.iter().all(|it| it.after.is_some()) {
            return;
        }
        self.batch.edges.extend(self.batch.open.take());
        let (since, root) = (old.root().version, new.root());
        let is_later = is_later || descends(&old, new);
        let (mut entries, mut room, lost) = (Vec::new(), TRANSFER_MAX, self.batch.lost);
        // The replaced versions have priority, since the new ones are still in the tree.
        let replaced = changes.iter().filter_map(|it| {
            let before = it.before.as_ref().filter(|it| !it.is_dir())?;
            Some(saved(&it.path, before, since))
        });
        let arrived = changes.iter().filter(|_| is_later);
        for entry in replaced.chain(arrived.filter_map(|it| arrival(it, new))) {
            let len = entry.record.event.content().map_or(0, Bytes::len);
            match room.checked_sub(len) {
                Some(left) if entries.len() < ENTRIES_MAX => {
                    room = left;
                    entries.push(entry);
                }
                _ => self.batch.lost += 1,
            }
        }
        let start = Edge::at(EdgeKind::Start, root.version, self.checksum, now);
        if !is_later {
            self.selector = Selector::default();
            self.batch.edges.extend(orphan_edges(entries));
            return self.batch.edges.push(start);
        }
        let is_whole = lost == self.batch.lost;
        self.batch.edges.push(Edge {
            kind: if is_whole {
                EdgeKind::Jump
            } else {
                EdgeKind::Gap
            },
            since,
            before,
            entries,
            ..start
        });
    }

    pub(super) fn take_batch(&mut self) -> Batch {
        let mut batch = std::mem::take(&mut self.batch);
        self.batch.open.clone_from(&batch.open);
        if std::mem::replace(&mut self.is_open_written, true) && batch.edges.is_empty() {
            batch.open = None;
        }
        batch
    }

    /// Closes the open edge, so that the current state stays in the chain.
    pub(super) fn close(&mut self) -> Batch {
        self.batch.edges.extend(self.batch.open.take());
        self.take_batch()
    }

    /// Continues after a failed write. What followed the edge `last` may be missing from the log, so
    /// the next edge is a gap.
    pub(super) fn resume(&mut self, last: Option<&Edge>, now: u32) {
        let mut edge = Edge::at(
            EdgeKind::Start,
            self.tree.root().version,
            self.checksum,
            now,
        );
        if let Some(last) = last {
            (edge.kind, edge.since, edge.before) = (EdgeKind::Gap, last.version, last.after);
        }
        self.selector.forget_contents();
        self.batch = Batch::default();
        self.batch.edges.push(edge);
    }
}

/// The records of two edges, with one gap for each file.
fn joined(gaps: Vec<Entry>, later: Vec<Entry>) -> Vec<Entry> {
    let gaps = gaps.into_iter().map(|it| (it.record.path.clone(), it));
    let (mut gaps, mut rest) = (gaps.collect::<BTreeMap<_, _>>(), Vec::new());
    for entry in later {
        match gaps.get_mut(&entry.record.path) {
            Some(gap) if entry.kind == Kind::Gap => gap.until = entry.until,
            _ => rest.push(entry),
        }
    }
    gaps.into_values().chain(rest).collect()
}

/// The record of a path's content after a jump.
fn arrival(change: &FileChange, tree: &Tree) -> Option<Entry> {
    let (root, path) = (tree.root(), &change.path);
    let Some(after) = &change.after else {
        let record = Record {
            path: path.clone(),
            version: root.version,
            time: root.mtime,
            node: root.writer,
            author: None,
            event: Event::Removed { to: None },
        };
        return Some(Entry::new(record, Kind::Version));
    };
    let mut entry = saved(path, after, root.version);
    entry.kind = match change.before {
        None => Kind::Creation,
        Some(_) if after.is_dir() || is_status(path) => return None,
        Some(_) => Kind::Version,
    };
    Some(entry)
}
