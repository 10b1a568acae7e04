//! The offline changes that wait on this node, and the steps that merge them.
//!
//! Work is done in chunks: save the attempts, update the receipt, submit them, sync, remove the finished rows. A change
//! that needs two operations stays in the queue, and is part of the next chunk again. Conflicts come
//! after all changes, because a change can make one pointless.

mod adoption;
mod disputed;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use self::disputed::{Disputed, guest_of, is_moot};
use super::change::{OfflineChange, Phase};
use super::companions::is_companion;
use super::conflicts::{self, ConflictPlanner, Need};
use super::decide::{Verdict, decide};
use super::paths::{CONF, RECEIPTS, ancestors, guest_elsewhere};
use super::receipts::{Batch, Past, Receipts};
use super::record::{DIR, Record, Version};
use super::{Context, Divergence, Outcome, Rows, Step, detect};
use crate::memdb::{GuestPath, Op, Tree, components, printable};

/// Most changes in a chunk.
const CHUNK: usize = 256;
/// A chunk ends when its contents have this many bytes.
const CHUNK_BYTES: u64 = 4 << 20;
/// A refusal can be due to a concurrent change. After this many, it is taken as final.
const MAX_REFUSALS: u8 = 3;
/// All nodes that return at once write their receipts to one file.
const MAX_RECEIPT_REFUSALS: u8 = 32;
/// Conflicts of one merge that get a line in the log; the rest are counted.
const MAX_LOGGED: usize = 10;

/// The offline changes of this node that are not merged yet, and how far each has come.
#[derive(Clone, Debug, Default)]
pub(crate) struct MergeQueue {
    /// Changes to apply, by row, which is their order.
    changes: BTreeMap<u64, OfflineChange>,
    /// Rows of `changes` that write `corosync.conf`.
    confs: BTreeSet<u64>,
    /// Changes to keep as conflicts.
    conflicts: VecDeque<(u64, OfflineChange)>,
    /// The batches whose receipts are not closed, by row.
    batches: BTreeMap<u64, Batch>,
    unreadable: usize,
    next_row: u64,
    /// How often the cluster refused a row, and why.
    refusals: BTreeMap<u64, (u8, String)>,
    stage: Stage,
    /// Rows that can be removed after the next sync; with the line for the log, for a new conflict.
    finished: BTreeMap<u64, Option<String>>,
    /// The conflicts wait until [`conflicts::fingerprint`] differs from this.
    blocked: Option<[u64; 4]>,
    /// The tree with which the changes were last compared, until the receipts are closed.
    compared: Option<Tree>,
    report: Report,
}

#[derive(Clone, Debug, Default)]
enum Stage {
    #[default]
    Plan,
    Record(Recording),
    Submit(Vec<Planned>),
    Submitted(Vec<Planned>),
    Sync,
    Remove,
}

/// The receipt of a batch is being written.
#[derive(Clone, Debug)]
struct Recording {
    batch: u64,
    /// What is submitted afterwards, and the receipts that it was planned with. `None` closes the batch.
    then: Option<(Vec<Planned>, Receipts)>,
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
    fn is_independent(&self, change: &OfflineChange) -> bool {
        let path = &change.path;
        !self.paths.contains(path)
            && !self.parents.contains(path)
            && !ancestors(path).any(|dir| self.paths.contains(dir))
            && guest_of(change).is_none_or(|guest| !self.guests.contains(&guest))
            && (self.guests.is_empty() || !is_companion(path))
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

impl MergeQueue {
    /// Continues with rows that were saved earlier. One that cannot be decoded stays, is counted
    /// and is reported.
    pub(crate) fn load(rows: impl IntoIterator<Item = (u64, Bytes)>) -> Self {
        let mut queue = Self::default();
        for (row, bytes) in rows.into_iter().collect::<BTreeMap<_, _>>() {
            queue.next_row = row.saturating_add(1);
            match (Batch::decode(&bytes), OfflineChange::decode(bytes)) {
                (Some(batch), _) => drop(queue.batches.insert(row, batch)),
                (_, Some(change)) => queue.insert(row, change),
                _ => queue.unreadable += 1,
            }
        }
        if queue.unreadable > 0 {
            let text = format!(
                "cannot read {} saved offline changes: they are damaged or from a newer version, \
                 and stay in the database; compare with its copy in the backup directory",
                queue.unreadable
            );
            queue.report.log(true, text);
        }
        queue
    }

    /// Finds the offline changes. Returns the rows to store together with the cluster's tree.
    pub(crate) fn add(&mut self, trees: &Divergence<'_>, now: u32) -> Rows {
        self.interrupted();
        let mut waiting: BTreeMap<&Bytes, Vec<&OfflineChange>> = BTreeMap::new();
        for change in self.changes.values() {
            waiting.entry(&change.path).or_default().push(change);
        }
        let batch = Batch::new(trees);
        let merged = batch
            .as_ref()
            .map(|batch| batch.merged_paths(trees.cluster));
        let mut found = detect::changes(trees, &merged.unwrap_or_default(), now);
        found.retain(|new| {
            let mut earlier = waiting.get(&new.path).into_iter().flatten();
            !earlier.any(|old| is_echo(old, new, trees.own))
        });
        let (mut rows, mut is_resumed) = (Rows::new(), false);
        // Without changes too: an earlier copy of the tree may have some that were undone.
        let has_writes = trees.has_all_writes() && trees.fork < trees.own.root().version;
        let may_undo = trees.is_intact() || has_writes;
        if let Some(mut batch) = batch.filter(|_| may_undo || !found.is_empty()) {
            let row = self.new_row();
            batch.set_paths(&found);
            let receipts = Receipts::of(trees.cluster);
            for waiting in self.batches.values() {
                is_resumed |= batch.leave_to(waiting, &receipts);
            }
            for change in &mut found {
                change.origin = trees.origin(change, row);
            }
            rows.push((row, Some(batch.encode())));
            self.batches.insert(row, batch);
            self.compared.get_or_insert_with(|| trees.cluster.clone());
        }
        // What was made on top of the new changes, in local mode, follows them. So does the rest of a merge
        // that has made them.
        let mut later = BTreeSet::from_iter(self.on_top_of(trees.fork));
        if is_resumed {
            later.extend(self.unapplied(trees.own));
        }
        for row in later {
            rows.push((row, None));
            found.extend(self.take(row));
        }
        rows.extend(self.enqueue(found));
        rows
    }

    fn enqueue(&mut self, changes: Vec<OfflineChange>) -> Rows {
        let mut rows = Rows::new();
        for change in changes {
            let row = self.new_row();
            rows.push((row, Some(change.encode())));
            self.insert(row, change);
        }
        rows
    }

    /// Number of changes, and conflicts that the cluster does not have yet.
    pub(crate) fn len(&self) -> usize {
        self.changes.len() + self.conflicts.len() + self.unreadable
    }

    /// Whether nothing is left to do.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0 && self.batches.is_empty()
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
                Stage::Plan if self.finished_batch().is_some() && self.compared.is_some() => {
                    let rows = self.add_overtaken(tree, node.now);
                    (!rows.is_empty()).then_some(Step::Save(rows))
                }
                Stage::Plan if self.finished_batch().is_some() => {
                    let closing = self
                        .finished_batch()
                        .map(|batch| Recording { batch, then: None });
                    closing.and_then(|closing| self.record(closing, tree, node))
                }
                Stage::Record(recording) => self.record(recording, tree, node),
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
        if let Stage::Record(Recording { batch, .. }) = self.stage {
            if let Some(Outcome::Refused(why)) = outcomes.into_iter().next_back() {
                self.count_refusal(batch, why);
            }
            return;
        }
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
                    self.count_refusal(row, why);
                }
            }
        }
    }

    /// Forgets the current chunk: a sync failed, or the tree was replaced.
    pub(crate) fn interrupted(&mut self) {
        if let Stage::Submit(unsent)
        | Stage::Record(Recording {
            then: Some((unsent, _)),
            ..
        }) = std::mem::take(&mut self.stage)
        {
            unsent.iter().for_each(|planned| self.withdraw(planned));
        }
        self.finished.clear();
        self.refusals.clear();
        self.blocked = None;
    }

    fn new_row(&mut self) -> u64 {
        let row = self.next_row;
        self.next_row = row.saturating_add(1);
        row
    }

    fn batch_of(&self, change: &OfflineChange) -> Option<&Batch> {
        self.batches.get(&change.origin?.batch)
    }

    /// The row of the oldest batch, once all changes are applied or listed. A later batch may leave some of
    /// its changes to it, or carry those that it has merged into a tree that was given up.
    fn finished_batch(&self) -> Option<u64> {
        let is_done = self.changes.is_empty() && self.conflicts.is_empty();
        self.batches.keys().next().copied().filter(|_| is_done)
    }

    /// The receipts of other merges that bear on a change.
    fn rivals(&self, change: &OfflineChange, receipts: &Receipts, node: &Context) -> Receipts {
        let batch = self.batch_of(change);
        batch.map_or_else(Receipts::default, |batch| batch.rivals(receipts, node.id))
    }

    fn past(&self, change: &OfflineChange, rivals: &Receipts) -> Past {
        let known = self.batch_of(change).zip(change.origin);
        known.map_or(Past::New, |(batch, origin)| {
            batch.past(rivals, origin, &change.path)
        })
    }

    /// Like [`decide`], but repeats nothing that another copy of the tree may have brought.
    fn decide_once(&self, change: &OfflineChange, rivals: &Receipts, verdict: Verdict) -> Verdict {
        let fork = self.batch_of(change).map_or(0, |batch| batch.fork);
        match (self.past(change, rivals), &verdict) {
            // An entry that is untouched since the fork has not had the change. An empty file that
            // was created for it must not stay empty.
            (Past::Unknown, Verdict::Submit(_, attempt)) if (1..=fork).contains(&attempt.seen) => {
                verdict
            }
            (_, Verdict::Submit(_, attempt))
                if attempt.seen != 0 && matches!(change.phase, Phase::Creating { .. }) =>
            {
                verdict
            }
            (Past::Merged, _) => Verdict::Done,
            (Past::Unknown, Verdict::Submit(..)) => Verdict::Conflict(detect::REPEATED.to_owned()),
            (Past::New | Past::Unknown, _) => verdict,
        }
    }

    /// Writes the receipt of a batch, and continues when the tree has it.
    fn record(&mut self, recording: Recording, tree: &Tree, node: &Context) -> Option<Step> {
        let (row, batch) = (recording.batch, self.batches.get(&recording.batch)?);
        if let Some((unsent, rivals)) = &recording.then
            && *rivals != batch.rivals(&Receipts::of(tree), node.id)
        {
            unsent.iter().for_each(|planned| self.withdraw(planned));
            return None;
        }
        let ops = batch.record(tree, node.id, recording.then.is_none());
        let refusal = self
            .refusals
            .get(&row)
            .filter(|(count, _)| *count >= MAX_RECEIPT_REFUSALS);
        if refusal.is_none() && !ops.is_empty() {
            self.stage = Stage::Record(recording);
            return Some(Step::Submit(ops));
        }
        if let Some((_, why)) = refusal.filter(|_| recording.then.is_none()) {
            let text = format!(
                "cannot record this merge in '{}': {why}; an older copy of {} would repeat it",
                printable(RECEIPTS),
                node.name
            );
            self.report.log(true, text);
        }
        self.refusals.remove(&row);
        self.stage = match recording.then {
            Some((ops, _)) => Stage::Submit(ops),
            None => {
                self.finished.insert(row, None);
                Stage::Sync
            }
        };
        None
    }

    fn count_refusal(&mut self, row: u64, why: String) {
        let (count, reason) = self.refusals.entry(row).or_default();
        (*count, *reason) = (count.saturating_add(1), why);
    }

    fn insert(&mut self, row: u64, change: OfflineChange) {
        if change.is_conflict() {
            self.conflicts.push_back((row, change));
            return;
        }
        if change.path == CONF && change.wanted != Version::Absent {
            self.confs.insert(row);
        }
        self.changes.insert(row, change);
    }

    fn take(&mut self, row: u64) -> Option<OfflineChange> {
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
        let first = self.changes.values().next()?;
        self.compared.get_or_insert_with(|| tree.clone());
        let batch = first.origin.map(|origin| origin.batch);
        let rivals = self.rivals(first, &Receipts::of(tree), node);
        let mut disputed = Disputed::of(self.conflicts.iter().map(|(_, change)| change), tree);
        for (&row, change) in self.changes.iter().take(CHUNK) {
            let is_of_batch = change.origin.map(|origin| origin.batch) == batch;
            if chunk.bytes >= CHUNK_BYTES || !is_of_batch || !chunk.is_independent(change) {
                break;
            }
            let verdict = decide(change, tree, node, chunk.bytes);
            let verdict = disputed.review(change, tree, self.decide_once(change, &rivals, verdict));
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
            disputed.add_guest(change);
            let mut change = change.clone();
            change.phase = Phase::Conflict(reason);
            updated.push((row, change));
        }
        let mut rows = Rows::new();
        let batch = batch.and_then(|row| Some((row, self.batches.get_mut(&row)?)));
        self.stage = match batch.filter(|_| !chunk.ops.is_empty()) {
            Some((row, batch)) => {
                batch.advance(&rivals, node.id);
                rows.push((row, Some(batch.encode())));
                let rivals = batch.rivals(&Receipts::of(tree), node.id);
                Stage::Record(Recording {
                    batch: row,
                    then: Some((chunk.ops, rivals)),
                })
            }
            None => Stage::Submit(chunk.ops),
        };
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
        !self.conflicts.is_empty() && self.blocked != Some(conflicts::fingerprint(tree, node.now))
    }

    fn plan_conflicts(&mut self, tree: &Tree, node: &Context) {
        self.blocked = None;
        let mut planner = ConflictPlanner::new(tree);
        let mut chunk = Chunk::default();
        let (mut obstacle, receipts) = (None, Receipts::of(tree));
        for (row, change) in self.conflicts.iter().take(CHUNK) {
            let past = self.past(change, &self.rivals(change, &receipts, node));
            if past == Past::Merged || is_moot(change, tree) {
                self.finished.insert(*row, None);
                continue;
            }
            let record = record(change, tree, node);
            let id = record.id();
            let path = Bytes::from(format!("{DIR}/{id}"));
            if chunk.bytes >= CHUNK_BYTES || chunk.paths.contains(&path) {
                break;
            }
            let line = Some(log_line(&id, &record));
            let need = planner
                .as_mut()
                .map(|planner| planner.place(tree, &id, &record));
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
        self.blocked = Some(conflicts::fingerprint(tree, node.now));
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
            self.batches.remove(&row);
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
fn is_echo(old: &OfflineChange, new: &OfflineChange, own: &Tree) -> bool {
    let is_fresh = |path| {
        let entry = own.find(path);
        entry.is_some_and(|e| !e.is_dir() && e.inode.0 == e.version && e.writer != 0)
    };
    let is_same = old.wanted == new.wanted && (old.expected == new.expected || new.is_conflict());
    let is_written = old.phase != Phase::Pending && old.wanted != Version::Absent;
    is_same || (is_written && is_fresh(&new.path))
}

fn record(change: &OfflineChange, tree: &Tree, node: &Context) -> Record {
    let place = guest_elsewhere(tree, &change.path);
    let theirs = tree.find(place.as_ref().unwrap_or(&change.path));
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
        cluster: Some(Version::new(theirs.map(|entry| &**entry)).fingerprint()),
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
