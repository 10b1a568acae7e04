//! Turns the published trees into edges. Free of I/O.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use pmxcfs_core::{memdb::Tree, merge::paths::is_status};

use super::{
    chain::Chain,
    changes::{Between, FileChange, Made, Published, advance, descends, difference, redo},
    edge::{ENTRIES_MAX, Edge, Log, Mark, Reach, agreement, aside, mark_of},
    keeper::{Keeper, saved},
    record::{Entry, Event, Kind, Record},
};

/// Most bytes of content that are recorded when another tree replaces the whole tree. The old database
/// is backed up then, if it had changes that other nodes lack.
const TRANSFER_MAX: usize = 16 << 20;
/// An edge is closed when it has left out the changes of so many files.
const OMITTED_MAX: usize = 256;

/// What is to be written.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) edges: Vec<Edge>,
    /// The edge for the changes since the last one that has a record. It is provisional: a later edge includes
    /// and replaces it.
    pub(super) open: Option<Edge>,
    /// How many records were dropped.
    pub(super) lost: u64,
}

#[derive(Debug)]
pub(super) struct Recorder {
    pub(super) tree: Arc<Tree>,
    pub(super) mark: Mark,
    pub(super) keeper: Keeper,
    round: Round,
    is_open_written: bool,
}

impl Recorder {
    /// Whether the end of a log is enough to tell how the tree is related to the log.
    pub(super) fn can_continue(end: &Log, tree: &Tree) -> bool {
        let tip = end.tip().filter(|tip| tip.version <= tree.root().version);
        tip.is_none_or(|tip| {
            tip.after == mark_of(tree) || agreement(Chain::to(end, tip).entries(), tree).is_some()
        })
    }

    /// Continues a log with the tree that the daemon starts with.
    pub(super) fn new(log: &Log, tree: Arc<Tree>, now: u32) -> Self {
        let (mark, version) = (mark_of(&tree), tree.root().version);
        let start = Edge::at(Reach::Start, version, mark, now);
        let first = match log.tip().filter(|tip| tip.version <= version) {
            Some(tip) if tip.after == mark => None,
            Some(tip) if agreement(Chain::to(log, tip).entries(), &tree) == Some(true) => {
                Some(Edge {
                    reach: Reach::Gap,
                    since: tip.version,
                    before: tip.after,
                    ..start
                })
            }
            _ => Some(start),
        };
        Self {
            tree,
            mark,
            keeper: Keeper::default(),
            round: Round {
                edges: Vec::from_iter(first),
                ..Round::default()
            },
            is_open_written: false,
        }
    }

    /// `steady` is for measuring ages, `now` is the time of day.
    pub(super) fn follow(&mut self, step: Published, steady: u64, now: u32) {
        self.jump(&step.old, false, now);
        if let Between::Changes(changes) = &step.between {
            let mut tree = (*self.tree).clone();
            for made in changes {
                self.change(&mut tree, made, steady);
            }
            self.tree = Arc::new(tree);
        }
        self.gather(steady);
        self.jump(&step.new, matches!(step.between, Between::TooMany), now);
    }

    fn change(&mut self, tree: &mut Tree, made: &Made, steady: u64) {
        let root = made.change.root;
        // A save skips the versions of its temporary file, during which the old file was still there.
        let since = tree.root().version.max(root.version.saturating_sub(1));
        let changes = redo(tree, &made.change);
        let after = advance(self.mark, &changes);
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
            before: std::mem::replace(&mut self.mark, after),
            seen: made.seen,
            ..Edge::at(Reach::Changes, root.version, after, time)
        };
        self.keeper.change(edge, &changes, made, steady);
    }

    /// Collects the keeper's edges. An edge that records no version of a file is joined with the next one.
    fn gather(&mut self, steady: u64) {
        for mut edge in self.keeper.take_edges(steady) {
            if edge.before == edge.after && edge.entries.is_empty() {
                continue;
            }
            let has_version = edge.entries.iter().any(|it| it.kind != Kind::Gap);
            // A joined edge has the time of its last change. So end the open edge before a change of a status file,
            // whose time is not checked against other clocks.
            let is_status = edge.before == edge.after;
            let ends_before = |open: &mut Edge| is_status && open.before != open.after;
            self.round
                .edges
                .extend(self.round.open.take_if(ends_before));
            if let Some(open) = self.round.open.take() {
                (edge.since, edge.before) = (open.since, open.before);
                edge.entries = joined(open.entries, edge.entries);
            }
            if has_version || edge.entries.len() >= OMITTED_MAX {
                self.round.edges.push(edge);
            } else {
                (self.round.open, self.is_open_written) = (Some(edge), false);
            }
        }
    }

    /// Goes on with another tree. `is_later`: it is known to descend from the present one.
    fn jump(&mut self, new: &Arc<Tree>, is_later: bool, now: u32) {
        let old = std::mem::replace(&mut self.tree, Arc::clone(new));
        let changes = difference(&old, new);
        let before = self.mark;
        self.mark = advance(before, &changes);
        for change in &changes {
            self.keeper.forget(&change.path);
        }
        if before == self.mark && changes.iter().all(|it| it.after.is_some()) {
            return;
        }
        self.round.edges.extend(self.round.open.take());
        let (since, root) = (old.root().version, new.root());
        let is_later = is_later || descends(&old, new);
        let (mut entries, mut room, lost) = (Vec::new(), TRANSFER_MAX, self.round.lost);
        // The replaced versions get the room first, since the new ones are still in the tree.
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
                _ => self.round.lost += 1,
            }
        }
        let start = Edge::at(Reach::Start, root.version, self.mark, now);
        if !is_later {
            self.keeper = Keeper::default();
            self.round.edges.extend(aside(entries));
            return self.round.edges.push(start);
        }
        let is_whole = lost == self.round.lost;
        self.round.edges.push(Edge {
            reach: if is_whole { Reach::Jump } else { Reach::Gap },
            since,
            before,
            entries,
            ..start
        });
    }

    pub(super) fn take_round(&mut self) -> Round {
        let mut round = std::mem::take(&mut self.round);
        self.round.open.clone_from(&round.open);
        if std::mem::replace(&mut self.is_open_written, true) && round.edges.is_empty() {
            round.open = None;
        }
        round
    }

    /// Ends the open edge, so that the present state stays one of the chain.
    pub(super) fn close(&mut self) -> Round {
        self.round.edges.extend(self.round.open.take());
        self.take_round()
    }

    /// Continues after a failed write. What followed the edge `last` may be missing from the log, so
    /// the next edge is a gap.
    pub(super) fn resume(&mut self, last: Option<&Edge>, now: u32) {
        let mut edge = Edge::at(Reach::Start, self.tree.root().version, self.mark, now);
        if let Some(last) = last {
            (edge.reach, edge.since, edge.before) = (Reach::Gap, last.version, last.after);
        }
        self.keeper.forget_contents();
        self.round = Round::default();
        self.round.edges.push(edge);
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

/// The record of what a path has after a jump.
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
