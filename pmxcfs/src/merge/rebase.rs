//! The offline changes that wait on this node, and the steps that merge them.
//!
//! Work is done in chunks: save the attempts, submit them, sync, remove the finished rows. A change
//! that needs two operations stays in the queue, and is part of the next chunk again. Conflicts come
//! after all changes, because a change can make one pointless.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::change::{Change, Phase};
use super::decide::{Verdict, decide};
use super::paths::{CONF, ancestors, guest_elsewhere};
use super::record::{DIR, Record, Version};
use super::shelf::{self, Need, Shelf};
use super::{Context, Divergence, Outcome, Rows, Step, detect};
use crate::memdb::{GuestPath, Op, Tree, components, printable};

/// Most changes in a chunk.
const CHUNK: usize = 256;
/// A chunk ends when its contents have this many bytes.
const CHUNK_BYTES: u64 = 4 << 20;
/// A refusal can be due to a concurrent change. After this many, it is taken as final.
const MAX_REFUSALS: u8 = 3;
/// Conflicts of one merge that get a line in the log; the rest are counted.
const MAX_LOGGED: usize = 10;

/// The offline changes of this node that are not merged yet, and how far each has come.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rebase {
    /// Changes to apply, by row, which is their order.
    changes: BTreeMap<u64, Change>,
    /// Rows of `changes` that write `corosync.conf`.
    confs: BTreeSet<u64>,
    /// Changes to keep as conflicts.
    conflicts: VecDeque<(u64, Change)>,
    unreadable: usize,
    next_row: u64,
    /// How often the cluster refused a row, and why.
    refusals: BTreeMap<u64, (u8, String)>,
    stage: Stage,
    /// Rows that can be removed after the next sync; with the line for the log, for a new conflict.
    finished: BTreeMap<u64, Option<String>>,
    /// The conflicts wait until [`shelf::fingerprint`] differs from this.
    blocked: Option<[u64; 4]>,
    report: Report,
}

#[derive(Clone, Debug, Default)]
enum Stage {
    #[default]
    Plan,
    Submit(Vec<Planned>),
    Submitted(Vec<Planned>),
    Sync,
    Remove,
}

#[derive(Clone, Debug)]
struct Planned {
    op: Op,
    condition: Option<u64>,
    /// The row that the outcome matters to.
    row: Option<u64>,
    /// Whether success finishes the row.
    is_last: bool,
    /// What to log then.
    line: Option<String>,
}

#[derive(Clone, Debug, Default)]
struct Report {
    lines: VecDeque<Step>,
    merged: usize,
    kept: usize,
    has_reported_block: bool,
}

impl Report {
    fn log(&mut self, is_warning: bool, text: String) {
        self.lines.push_back(Step::Log { is_warning, text });
    }
}

/// The operations of a chunk. All are planned against one tree, so none may depend on another.
#[derive(Default)]
struct Chunk {
    ops: Vec<Planned>,
    paths: BTreeSet<Bytes>,
    /// The directories that lead to `paths`.
    parents: BTreeSet<Bytes>,
    guests: BTreeSet<u32>,
    bytes: u64,
}

impl Chunk {
    fn is_independent(&self, change: &Change) -> bool {
        let path = &change.path;
        !self.paths.contains(path)
            && !self.parents.contains(path)
            && !ancestors(path).any(|dir| self.paths.contains(dir))
            && GuestPath::parse(path).is_none_or(|guest| !self.guests.contains(&guest.id))
    }

    /// Notes a path, and creates the directories that lead to it.
    fn prepare(&mut self, tree: &Tree, path: &Bytes) {
        for dir in ancestors(path) {
            let dir = path.slice_ref(dir);
            if self.parents.insert(dir.clone()) && tree.find(&dir).is_none() {
                self.push(Op::Mkdir { path: dir });
            }
        }
        self.paths.insert(path.clone());
        self.guests.extend(GuestPath::parse(path).map(|g| g.id));
    }

    /// Adds an operation whose outcome shows in that of a later one.
    fn push(&mut self, op: Op) {
        self.ops.push(Planned {
            op,
            condition: None,
            row: None,
            is_last: false,
            line: None,
        });
    }
}

impl Rebase {
    /// Continues with rows that were saved earlier. One that cannot be decoded stays, is counted
    /// and is reported.
    pub(crate) fn load(rows: impl IntoIterator<Item = (u64, Bytes)>) -> Self {
        let mut rebase = Self::default();
        for (row, bytes) in rows.into_iter().collect::<BTreeMap<_, _>>() {
            rebase.next_row = row.saturating_add(1);
            match Change::decode(bytes) {
                Some(change) => rebase.insert(row, change),
                None => rebase.unreadable += 1,
            }
        }
        if rebase.unreadable > 0 {
            let text = format!(
                "cannot read {} saved offline changes: they are damaged or from a newer version, \
                 and stay in the database; compare with its copy in the backup directory",
                rebase.unreadable
            );
            rebase.report.log(true, text);
        }
        rebase
    }

    /// Finds the offline changes. Returns the rows to store together with the cluster's tree.
    pub(crate) fn add(&mut self, trees: &Divergence<'_>, now: u32) -> Rows {
        self.interrupted();
        let mut waiting: BTreeMap<&Bytes, Vec<&Change>> = BTreeMap::new();
        for change in self.changes.values() {
            waiting.entry(&change.path).or_default().push(change);
        }
        let mut found = detect::changes(trees, now);
        found.retain(|new| {
            let mut earlier = waiting.get(&new.path).into_iter().flatten();
            !earlier.any(|old| is_echo(old, new, trees.own))
        });
        let mut rows = Rows::new();
        for change in found {
            rows.push((self.next_row, Some(change.encode())));
            self.insert(self.next_row, change);
            self.next_row = self.next_row.saturating_add(1);
        }
        rows
    }

    /// Number of rows: changes, and conflicts that the cluster does not have yet.
    pub(crate) fn len(&self) -> usize {
        self.changes.len() + self.conflicts.len() + self.unreadable
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether a `corosync.conf` waits that may still be applied.
    pub(crate) fn has_conf(&self) -> bool {
        !self.confs.is_empty()
    }

    /// The next step. The node must be quorate and in sync, and the previous step must have ended.
    pub(crate) fn next(&mut self, tree: &Tree, node: &Context) -> Step {
        loop {
            if let Some(line) = self.report.lines.pop_front() {
                return line;
            }
            let step = match std::mem::take(&mut self.stage) {
                Stage::Plan if !self.changes.is_empty() => self.plan_changes(tree, node),
                Stage::Plan if self.can_shelve(tree, node) => {
                    self.plan_conflicts(tree, node);
                    None
                }
                Stage::Plan => {
                    self.summarize();
                    Some(self.report.lines.pop_front().unwrap_or(Step::Idle))
                }
                Stage::Submit(ops) => self.submit(ops, tree),
                // Without outcomes, the rows stay as attempted.
                Stage::Submitted(_) | Stage::Sync if self.finished.is_empty() => None,
                Stage::Submitted(_) | Stage::Sync => {
                    self.stage = Stage::Remove;
                    Some(Step::Sync)
                }
                Stage::Remove => Some(self.remove_finished()),
            };
            if let Some(step) = step {
                return step;
            }
        }
    }

    /// Takes the outcomes of the last [`Step::Submit`], in its order.
    pub(crate) fn submitted(&mut self, outcomes: Vec<Outcome>) {
        let Stage::Submitted(ops) = &mut self.stage else {
            return;
        };
        let ops = std::mem::take(ops);
        self.stage = Stage::Sync;
        for (planned, outcome) in ops.into_iter().zip(outcomes) {
            let Some(row) = planned.row else { continue };
            match outcome {
                Outcome::Done if planned.is_last => {
                    self.finished.insert(row, planned.line);
                }
                Outcome::Done | Outcome::Unknown => {}
                Outcome::Refused(why) => {
                    self.withdraw(&planned);
                    let (count, reason) = self.refusals.entry(row).or_default();
                    (*count, *reason) = (count.saturating_add(1), why);
                }
            }
        }
    }

    /// Forgets the current chunk: a sync failed, or the tree was replaced.
    pub(crate) fn interrupted(&mut self) {
        if let Stage::Submit(unsent) = std::mem::take(&mut self.stage) {
            unsent.iter().for_each(|planned| self.withdraw(planned));
        }
        self.finished.clear();
        self.refusals.clear();
        self.blocked = None;
    }

    fn insert(&mut self, row: u64, change: Change) {
        if change.is_conflict() {
            self.conflicts.push_back((row, change));
            return;
        }
        if change.path == CONF && change.wanted != Version::Absent {
            self.confs.insert(row);
        }
        self.changes.insert(row, change);
    }

    fn take(&mut self, row: u64) -> Option<Change> {
        self.confs.remove(&row);
        self.refusals.remove(&row);
        self.changes.remove(&row)
    }

    /// A creation is known to have had no effect, which the tree cannot show.
    fn withdraw(&mut self, planned: &Planned) {
        let change = planned.row.and_then(|row| self.changes.get_mut(&row));
        if let Some(change) = change.filter(|_| planned.condition == Some(0)) {
            change.phase = Phase::Pending;
        }
    }

    fn final_refusal(&self, row: u64) -> Option<&str> {
        let (count, reason) = self.refusals.get(&row)?;
        (*count >= MAX_REFUSALS).then_some(reason)
    }

    fn plan_changes(&mut self, tree: &Tree, node: &Context) -> Option<Step> {
        let mut chunk = Chunk::default();
        let mut updated = Vec::new();
        for (&row, change) in self.changes.iter().take(CHUNK) {
            if chunk.bytes >= CHUNK_BYTES || !chunk.is_independent(change) {
                break;
            }
            let verdict = decide(change, tree, node, chunk.bytes);
            let reason = match (verdict, self.final_refusal(row)) {
                (Verdict::Done, _) => {
                    self.finished.insert(row, None);
                    continue;
                }
                (Verdict::Conflict(reason), _) => reason,
                (Verdict::Submit(..), Some(why)) => format!("the cluster rejected it: {why}"),
                (Verdict::Submit(change, attempt), None) => {
                    chunk.prepare(tree, attempt.op.path());
                    chunk.prepare(tree, &change.path);
                    chunk.bytes += change.wanted.data().len() as u64;
                    chunk.ops.push(Planned {
                        op: attempt.op,
                        condition: Some(attempt.seen),
                        row: Some(row),
                        is_last: attempt.is_last,
                        line: None,
                    });
                    updated.push((row, *change));
                    continue;
                }
            };
            let mut change = change.clone();
            change.phase = Phase::Conflict(reason);
            updated.push((row, change));
        }
        self.stage = Stage::Submit(chunk.ops);
        let mut rows = Rows::new();
        for (row, change) in updated {
            rows.push((row, Some(change.encode())));
            if change.is_conflict() {
                self.take(row);
            }
            self.insert(row, change);
        }
        (!rows.is_empty()).then_some(Step::Save(rows))
    }

    fn can_shelve(&self, tree: &Tree, node: &Context) -> bool {
        !self.conflicts.is_empty() && self.blocked != Some(shelf::fingerprint(tree, node.now))
    }

    fn plan_conflicts(&mut self, tree: &Tree, node: &Context) {
        self.blocked = None;
        let mut shelf = Shelf::new(tree);
        let mut chunk = Chunk::default();
        let mut obstacle = None;
        for (row, change) in self.conflicts.iter().take(CHUNK) {
            if is_moot(change, tree) {
                self.finished.insert(*row, None);
                continue;
            }
            let record = record(change, node);
            let id = record.id();
            let path = Bytes::from(format!("{DIR}/{id}"));
            if chunk.bytes >= CHUNK_BYTES || chunk.paths.contains(&path) {
                break;
            }
            let line = Some(log_line(&id, &record));
            let need = shelf.as_mut().map(|shelf| shelf.place(tree, &id, &record));
            obstacle = match (need, self.final_refusal(*row)) {
                (Ok(Need::Nothing), _) => {
                    self.finished.insert(*row, line);
                    continue;
                }
                (Ok(Need::Ops { ops, is_last }), None) => {
                    chunk.prepare(tree, &path);
                    chunk.bytes += record.kept.data().len() as u64;
                    ops.into_iter().for_each(|op| chunk.push(op));
                    if let Some(last) = chunk.ops.last_mut() {
                        (last.row, last.is_last, last.line) = (Some(*row), is_last, line);
                    }
                    continue;
                }
                (Ok(Need::Ops { .. }), Some(why)) => Some(why.to_owned()),
                (Ok(Need::Room), _) => Some("it is full; resolve conflicts".to_owned()),
                (Err(why), _) => Some(why.clone()),
            };
            break;
        }
        match obstacle {
            Some(why) if chunk.ops.is_empty() && self.finished.is_empty() => {
                self.block(&why, tree, node);
            }
            _ => self.stage = Stage::Submit(chunk.ops),
        }
    }

    /// The first conflict cannot be written. It goes last, so that it does not hold up the others
    /// at the next attempt.
    fn block(&mut self, why: &str, tree: &Tree, node: &Context) {
        self.blocked = Some(shelf::fingerprint(tree, node.now));
        self.refusals.clear();
        self.conflicts.rotate_left(1);
        if !std::mem::replace(&mut self.report.has_reported_block, true) {
            let text = format!(
                "cannot write to '{DIR}': {why}; {} more conflicts wait in the database of {}",
                self.conflicts.len(),
                node.name
            );
            self.report.log(true, text);
        }
    }

    /// Leaves out what has changed since the plan: not all members may honour conditions.
    fn submit(&mut self, mut ops: Vec<Planned>, tree: &Tree) -> Option<Step> {
        ops.retain(|planned| {
            let version = tree.find(planned.op.path()).map_or(0, |e| e.version);
            let is_current = planned.condition.is_none_or(|seen| seen == version);
            if !is_current {
                self.withdraw(planned);
            }
            is_current
        });
        let step: Vec<_> = ops.iter().map(|p| (p.op.clone(), p.condition)).collect();
        self.stage = Stage::Submitted(ops);
        (!step.is_empty()).then_some(Step::Submit(step))
    }

    fn remove_finished(&mut self) -> Step {
        let finished = std::mem::take(&mut self.finished);
        let window = self.conflicts.len().min(CHUNK);
        let first: Vec<_> = self.conflicts.drain(..window).collect();
        for (row, change) in first.into_iter().rev() {
            if !finished.contains_key(&row) {
                self.conflicts.push_front((row, change));
            }
        }
        let mut rows = Rows::new();
        for (row, line) in finished {
            rows.push((row, None));
            self.report.merged += usize::from(self.take(row).is_some());
            if let Some(line) = line {
                self.report.kept += 1;
                if self.report.kept <= MAX_LOGGED {
                    self.report.log(true, line);
                }
            }
        }
        Step::Save(rows)
    }

    fn summarize(&mut self) {
        let report = &mut self.report;
        let (merged, kept) = (report.merged, report.kept);
        (report.merged, report.kept) = (0, 0);
        report.has_reported_block &= !self.conflicts.is_empty();
        if kept > 0 {
            let text = format!(
                "offline changes: {merged} merged, {kept} kept as conflicts; run 'pmxcfs conflicts'"
            );
            report.log(true, text);
        } else if merged > 0 {
            report.log(false, format!("offline changes: {merged} merged"));
        }
    }
}

/// Whether `new` is only the effect that an attempt at `old` had on the local tree.
fn is_echo(old: &Change, new: &Change, own: &Tree) -> bool {
    let is_fresh = |path| {
        let entry = own.find(path);
        entry.is_some_and(|e| !e.is_dir() && e.inode.0 == e.version && e.writer != 0)
    };
    let is_same = old.wanted == new.wanted && (old.expected == new.expected || new.is_conflict());
    is_same || (old.phase != Phase::Pending && is_fresh(&new.path))
}

/// Whether the tree has what a conflict would keep.
fn is_moot(change: &Change, tree: &Tree) -> bool {
    let found = tree.find(&change.path).map(|entry| &**entry);
    Version::new(found) == change.wanted && guest_elsewhere(tree, &change.path).is_none()
}

fn record(change: &Change, node: &Context) -> Record {
    let reason = match &change.phase {
        Phase::Conflict(reason) => reason.clone(),
        _ => String::new(),
    };
    Record {
        path: change.path.clone(),
        kept: change.wanted.clone(),
        reason,
        node: node.name.clone(),
        time: change.time,
    }
}

/// Not only root can read the cluster log, so it does not name private files.
fn log_line(id: &str, record: &Record) -> String {
    let verb = record.kept.verb();
    if components(&record.path).any(|name| name == b"priv") {
        return format!("conflict {id}: did not {verb} a private file");
    }
    let path = printable(&record.path);
    format!("conflict {id}: did not {verb} '{path}': {}", record.reason)
}
