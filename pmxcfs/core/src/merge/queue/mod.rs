//! The offline changes that wait on this node, and the steps that merge them.
//!
//! Work is done in chunks: save the attempts, update the receipt, submit them, sync, remove the finished rows. A change
//! that needs two operations stays in the queue, and is part of the next chunk again. Conflicts come
//! after all changes, because a change can make one pointless, except those that keep what a change overrules.

mod access;
mod adoption;
mod chunk;
mod ha_status;
mod invariants;
mod review;
mod rows;
mod running;
mod turn;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use bytes::Bytes;

use self::chunk::{CHUNK, CHUNK_BYTES, Chunk, Planned, guest_of};
pub use self::review::{Amendment, Review};
use self::turn::Turn;
use super::batch::{Batch, Past};
use super::change::{OfflineChange, Phase, State};
use super::companions::{Disputed, is_companion, is_reassigned, named_by};
use super::conflicts::{self, ConflictPlanner, Need};
use super::decide::{UNCERTAIN, Verdict, decide};
use super::paths::{HA_STATUS, RECEIPTS, find, guest_elsewhere, is_volatile, version_at};
use super::reason::Reason;
use super::receipts::{Receipt, Receipts};
use super::record::{Record, Version, is_part};
use super::uids::Uids;
use super::{Context, Ops, Outcome, Rows, Step};
use crate::layout::CONFLICTS;
use crate::layout::RULES;
use crate::memdb::{Op, Tree, components, printable};
use crate::numbers::TreeVersion;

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
    /// Files that were changed and changed back, by row. Another node may bring the state in between.
    reverted: BTreeMap<u64, OfflineChange>,
    /// Until its receipt is closed.
    batch: Option<Batch>,
    turn: Turn,
    unreadable: usize,
    next_row: u64,
    /// See [`rows`].
    unsaved: Rows,
    /// How often the cluster refused a row, and why.
    refusals: BTreeMap<u64, (u8, String)>,
    stage: Stage,
    /// Rows that can be removed after the next sync; with the line for the log, for a new conflict.
    finished: BTreeMap<u64, Option<String>>,
    /// The conflicts wait until [`conflicts::fingerprint`] differs from this.
    blocked: Option<[u64; 4]>,
    report: Report,
    review: Option<Review>,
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

/// A receipt is being written.
#[derive(Clone, Debug)]
struct Recording {
    receipt: Receipt,
    /// The rivals with which the step was planned.
    rivals: Receipts,
    /// What is submitted afterwards.
    ops: Vec<Planned>,
}

#[derive(Clone, Debug, Default)]
struct Report {
    lines: VecDeque<Step>,
    /// The rows of changes that another merge has dealt with.
    repeated: BTreeSet<u64>,
    merged: usize,
    kept: usize,
    has_reported_block: bool,
}

impl Report {
    fn log(&mut self, is_warning: bool, text: String) {
        self.lines.push_back(Step::Log { is_warning, text });
    }
}

impl MergeQueue {
    /// Continues with rows that were saved earlier. One that cannot be decoded stays, is counted
    /// and is reported.
    pub(crate) fn load(rows: impl IntoIterator<Item = (u64, Bytes)>) -> Self {
        let mut rows = BTreeMap::from_iter(rows);
        let mut queue = Self {
            next_row: rows
                .keys()
                .next_back()
                .map_or(0, |row| row.saturating_add(1)),
            batch: Batch::load(&mut rows),
            ..Self::default()
        };
        for (row, bytes) in rows {
            match OfflineChange::decode(bytes) {
                Some(change) => queue.insert(row, change),
                None => queue.unreadable += 1,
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

    /// Number of changes, and conflicts that the cluster does not have yet.
    pub(crate) fn len(&self) -> usize {
        self.changes.len() + self.conflicts.len() + self.unreadable
    }

    /// Whether nothing is left to do.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0 && self.batch.is_none()
    }

    /// Whether changes wait to be applied or listed.
    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.is_empty() || !self.conflicts.is_empty()
    }

    /// Whether the next step may delete this guest, because its owner has.
    pub(crate) fn destroys(&self, id: u32) -> bool {
        let mut next = self.changes.values().take(CHUNK);
        next.any(|change| change.is_by_owner && guest_of(change) == Some(id))
    }

    /// Whether a `corosync.conf` waits that this member is about to apply.
    pub(crate) fn has_conf(&self) -> bool {
        !self.confs.is_empty() && !self.is_waiting()
    }

    /// The next step. The node must be quorate and in sync, and the previous step must have ended.
    pub(crate) fn next(&mut self, tree: &Tree, node: &Context) -> Step {
        if self.take_turn(tree) {
            self.match_ha_status(tree, &BTreeSet::new(), false, node.now);
        }
        if self.is_waiting() {
            return Step::Idle;
        }
        loop {
            if !self.unsaved.is_empty() {
                return Step::Save(self.take_unsaved());
            }
            if let Some(line) = self.report.lines.pop_front() {
                return line;
            }
            let mut ops = Vec::new();
            match take(&mut self.stage) {
                Stage::Plan if self.can_list(tree, node) => self.plan_conflicts(tree, node),
                Stage::Plan if !self.changes.is_empty() => self.plan_changes(tree, node),
                Stage::Plan if self.conflicts.is_empty() && self.batch.is_some() => {
                    self.add_undone(tree, &node.past, node.now);
                    if self.conflicts.is_empty() {
                        self.announce(Vec::new(), tree, node);
                    }
                }
                Stage::Plan => return self.summarize(),
                Stage::Record(recording) => ops = self.record(recording, tree, node),
                Stage::Submit(planned) => ops = self.submit(planned, tree),
                // Without outcomes, the rows stay as attempted.
                Stage::Submitted(_) | Stage::Sync if self.finished.is_empty() => {}
                Stage::Submitted(_) | Stage::Sync => {
                    self.stage = Stage::Remove;
                    return Step::Sync;
                }
                Stage::Remove => self.remove_finished(),
            }
            if !ops.is_empty() {
                return Step::Submit(ops);
            }
        }
    }

    /// Takes the outcomes of the last [`Step::Submit`], in its order.
    pub(crate) fn submitted(&mut self, outcomes: Vec<Outcome>) {
        if let (Stage::Record(_), Some(batch)) = (&self.stage, &self.batch) {
            if let Some(Outcome::Refused(why)) = outcomes.into_iter().next_back() {
                self.count_refusal(batch.rows()[0], why);
            }
            return;
        }
        let Stage::Submitted(ops) = &mut self.stage else {
            return;
        };
        let ops = take(ops);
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
        if let Stage::Submit(unsent) | Stage::Record(Recording { ops: unsent, .. }) =
            take(&mut self.stage)
        {
            unsent.iter().for_each(|planned| self.withdraw(planned));
        }
        self.finished.clear();
        self.refusals.clear();
        self.blocked = None;
    }

    /// Has the receipt written before these operations; without any, it is closed.
    fn announce(&mut self, ops: Vec<Planned>, tree: &Tree, node: &Context) {
        let Some(batch) = &mut self.batch else {
            self.stage = Stage::Submit(ops);
            return;
        };
        let creations = ops.iter().filter(|it| matches!(it.op, Op::Create { .. }));
        let creating = creations.map(|it| it.op.path().clone()).collect();
        self.stage = Stage::Record(Recording {
            rivals: batch.rivals(tree),
            receipt: batch.advance(tree, node, (!ops.is_empty()).then_some(creating)),
            ops,
        });
        self.unsaved.extend([batch.steps_row()]);
    }

    /// Returns the operations that write a receipt, and continues when the tree has it. If a rival comes first, the step is
    /// planned again.
    fn record(&mut self, recording: Recording, tree: &Tree, node: &Context) -> Ops {
        let Some(batch) = &self.batch else {
            return Ops::new();
        };
        let rows = batch.rows();
        let ops = batch.record(tree, node, recording.receipt.clone());
        if !ops.is_empty() && recording.rivals != batch.rivals(tree) {
            recording.ops.iter().for_each(|it| self.withdraw(it));
            return Ops::new();
        }
        let refusal = self.refusals.get(&rows[0]);
        let refusal = refusal.filter(|(count, _)| *count >= MAX_RECEIPT_REFUSALS);
        if refusal.is_none() && !ops.is_empty() {
            self.stage = Stage::Record(recording);
            return ops;
        }
        if let Some((_, why)) = refusal.filter(|_| recording.receipt.is_closed) {
            let text = format!(
                "cannot record this merge in '{}': {why}; an older copy of {} would repeat it",
                printable(RECEIPTS),
                node.name
            );
            self.report.log(true, text);
        }
        self.refusals.remove(&rows[0]);
        if recording.receipt.is_closed {
            let rows = rows.iter().chain(self.reverted.keys());
            self.finished.extend(rows.map(|row| (*row, None)));
        }
        self.stage = Stage::Submit(recording.ops);
        Ops::new()
    }

    fn count_refusal(&mut self, row: u64, why: String) {
        let (count, reason) = self.refusals.entry(row).or_default();
        *count = count.saturating_add(1);
        *reason = why;
    }

    /// A creation is known to have had no effect, which the tree cannot show.
    fn withdraw(&mut self, planned: &Planned) {
        let change = planned.row.and_then(|row| self.changes.get_mut(&row));
        let change = change.filter(|it| it.path == planned.op.path());
        if let Some(change) = change.filter(|_| planned.condition == Some(TreeVersion::ABSENT)) {
            change.phase = Phase::Pending;
        }
    }

    fn final_refusal(&self, row: u64) -> Option<&str> {
        let (count, reason) = self.refusals.get(&row)?;
        (*count >= MAX_REFUSALS).then_some(reason)
    }

    fn plan_changes(&mut self, tree: &Tree, node: &Context) {
        let Some((&first, change)) = self.changes.first_key_value() else {
            return;
        };
        self.stage = Stage::Sync;
        if change.is_guard {
            return self.plan_guard(first, &change.clone(), tree, node);
        }
        self.give_up_vanished(tree);
        let (mut chunk, mut updated) = (Chunk::default(), Vec::new());
        let next = self.changes.iter().take(CHUNK);
        let mut disputed = self.disputed(next.clone().map(|(_, change)| change), tree);
        let pasts = self.pasts(next.clone().map(|(_, change)| change), tree, node);
        let (mut unmoved, uids) = (BTreeSet::new(), Uids::new(tree));
        for ((&row, change), past) in next.zip(pasts) {
            if !chunk.admits(change) || change.path == HA_STATUS && !unmoved.is_empty() {
                break;
            }
            // The access rules wait for the outcome of all earlier changes. So does a `uid` that those may set free.
            let amended = uids.without_taken(change);
            if (change.path == RULES || amended.is_some()) && row != first {
                break;
            }
            let verdict = decide(amended.as_ref().unwrap_or(change), tree, node, chunk.bytes);
            let verdict = self
                .with_access(verdict, change, tree, node)
                .once(change, past)
                .with_guests(change, tree, &disputed);
            let is_tried =
                matches!(verdict, Verdict::Submit(..)) && self.final_refusal(row).is_none();
            if change.from.is_some() && !is_tried && tree.find(&change.path).is_none() {
                unmoved.extend(guest_of(change));
            }
            let reason = match (verdict, self.final_refusal(row)) {
                (Verdict::Done, _) => {
                    self.report
                        .repeated
                        .extend((past == Past::Merged).then_some(row));
                    self.finished.insert(row, None);
                    continue;
                }
                (Verdict::Conflict(reason), _) => reason,
                (Verdict::Submit(..), Some(why)) => {
                    format!("the cluster rejected it: {why}").into()
                }
                (Verdict::Submit(change, attempt), None) => {
                    chunk.attempt(tree, row, &change, attempt);
                    updated.push((row, *change));
                    continue;
                }
            };
            disputed.listed.extend(guest_of(change));
            updated.push((row, change.as_conflict(reason)));
        }
        for (row, change) in updated {
            self.put(row, change);
        }
        self.give_up_ha_status(tree, &unmoved, node.now);
        if !chunk.ops.is_empty() {
            self.announce(chunk.ops, tree, node);
        }
    }

    /// The VMIDs that these changes must not name.
    fn disputed<'a>(
        &self,
        changes: impl Iterator<Item = &'a OfflineChange>,
        tree: &Tree,
    ) -> Disputed {
        let companions = Vec::from_iter(changes.filter(|change| is_companion(&change.path)));
        if companions.is_empty() {
            return Disputed::default();
        }
        let conflicts = self.conflicts.iter().map(|(_, change)| change);
        let open = conflicts.filter(|it| !it.is_takeover && !is_moot(it, tree));
        let mut disputed = Disputed {
            listed: open.filter_map(guest_of).collect(),
            reassigned: BTreeSet::new(),
        };
        let origins = companions.iter().filter_map(|change| change.origin);
        let fork = origins.map(|origin| origin.fork).min();
        if let (Some(fork), Some(batch)) = (fork, &self.batch) {
            // Only the named guests are read. Reading all of them for each chunk would take quadratic time.
            let named = companions.iter().flat_map(|change| named_by(change, tree));
            let reassigned = named.filter(|id| is_reassigned(tree, *id, fork, &batch.marks));
            disputed.reassigned.extend(reassigned);
        }
        disputed
    }

    /// What the cluster knows of each of these changes.
    fn pasts<'a>(
        &self,
        changes: impl Iterator<Item = &'a OfflineChange>,
        tree: &Tree,
        node: &Context,
    ) -> Vec<Past> {
        match &self.batch {
            Some(batch) => changes
                .map(batch.past(tree, &node.past, node.lost_receipts))
                .collect(),
            None => changes.map(|_| Past::New).collect(),
        }
    }

    /// Creates no file of [`Batch::vanished`] again. The files of a conflict are not undone by deleting them.
    fn give_up_vanished(&mut self, tree: &Tree) {
        let paths = self.batch.iter().flat_map(|batch| batch.vanished(tree));
        let paths: BTreeSet<Bytes> = paths.filter(|path| !is_part(path)).collect();
        if paths.is_empty() {
            return;
        }
        let is_creation = |it: &OfflineChange| it.expected == State::Absent && !it.is_guard;
        let mut rows = self.rows_of(|it| paths.contains(&it.path) && is_creation(it));
        rows.retain(|row| !self.refusals.contains_key(row));
        self.refuse(rows, UNCERTAIN);
    }

    fn can_list(&self, tree: &Tree, node: &Context) -> bool {
        self.due_conflicts().next().is_some()
            && self.blocked != Some(conflicts::fingerprint(tree, node.now))
    }

    /// The conflicts that do not wait for changes.
    fn due_conflicts(&self) -> impl Iterator<Item = &(u64, OfflineChange)> {
        let is_due =
            |(_, it): &&(u64, OfflineChange)| self.changes.is_empty() || it.is_listed_first();
        self.conflicts.iter().take(CHUNK).take_while(is_due)
    }

    fn plan_conflicts(&mut self, tree: &Tree, node: &Context) {
        self.blocked = None;
        let mut planner = ConflictPlanner::new(tree);
        let mut chunk = Chunk::default();
        let due = self.due_conflicts().count();
        let (mut obstacle, next) = (None, self.conflicts.iter().take(due));
        let pasts = self.pasts(next.clone().map(|(_, change)| change), tree, node);
        for ((row, change), past) in next.zip(pasts) {
            if past == Past::Merged || is_moot(change, tree) || is_volatile(&change.path) {
                self.finished.insert(*row, None);
                continue;
            }
            let record = record(change, tree, node);
            let id = record.id();
            let path = Bytes::from(format!("{CONFLICTS}/{id}"));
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
                        last.row = Some(*row);
                        last.is_last = is_last;
                        last.line = line;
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
                "cannot write to '{CONFLICTS}': {why}; {} more conflicts wait in the database of {}",
                self.conflicts.len(),
                node.name
            );
            self.report.log(true, text);
        }
    }

    /// Leaves out what has changed since the plan: not all members may honour conditions.
    fn submit(&mut self, mut ops: Vec<Planned>, tree: &Tree) -> Ops {
        ops.retain(|planned| {
            let version = version_at(tree, planned.op.path());
            let is_current = planned.condition.is_none_or(|seen| seen == version);
            if !is_current {
                self.withdraw(planned);
            }
            is_current
        });
        let step = ops.iter().map(|p| (p.op.clone(), p.condition)).collect();
        self.stage = Stage::Submitted(ops);
        step
    }

    fn remove_finished(&mut self) {
        let finished = take(&mut self.finished);
        let window = self.conflicts.len().min(CHUNK);
        let first: Vec<_> = self.conflicts.drain(..window).collect();
        for (row, change) in first.into_iter().rev() {
            if !finished.contains_key(&row) {
                self.conflicts.push_front((row, change));
            }
        }
        for (row, line) in finished {
            self.batch.take_if(|batch| batch.rows().contains(&row));
            let is_repeated = self.report.repeated.remove(&row);
            self.report.merged += usize::from(self.remove(row).is_some() && !is_repeated);
            if let Some(line) = line {
                self.report.kept += 1;
                if self.report.kept <= MAX_LOGGED {
                    self.report.log(true, line);
                }
            }
        }
    }

    /// The line for the log when nothing more can be done, and then [`Step::Idle`].
    fn summarize(&mut self) -> Step {
        let report = &mut self.report;
        let (merged, kept) = (take(&mut report.merged), take(&mut report.kept));
        report.has_reported_block &= !self.conflicts.is_empty();
        let mut text = format!("offline changes: {merged} merged");
        let is_warning = kept > 0;
        if is_warning {
            text += &format!(", {kept} kept as conflicts; run 'pmxcfs conflicts'");
        } else if merged == 0 {
            return Step::Idle;
        }
        Step::Log { is_warning, text }
    }
}

/// Whether the tree has what a conflict would keep. An undone change may still be on its way.
fn is_moot(change: &OfflineChange, tree: &Tree) -> bool {
    Version::new(find(tree, &change.path)) == change.wanted
        && guest_elsewhere(tree, &change.path).is_none()
        && change.phase != Phase::Conflict(Reason::Undone)
        && !change.is_listed_first()
}

fn record(change: &OfflineChange, tree: &Tree, node: &Context) -> Record {
    let place = guest_elsewhere(tree, &change.path);
    let theirs = find(tree, place.as_ref().unwrap_or(&change.path));
    let reason = match &change.phase {
        Phase::Conflict(reason) => reason.to_string(),
        _ => String::new(),
    };
    Record {
        path: change.path.clone(),
        kept: change.wanted.clone(),
        reason,
        node: node.name.clone(),
        time: change.time,
        is_timed: change.is_timed,
        base: change.base(),
        cluster: (!change.is_listed_first()).then(|| Version::new(theirs).fingerprint()),
        rule: access::rule_of(tree, &change.path),
    }
}

/// Not only root can read the cluster log, so it does not name private files.
fn log_line(id: &str, record: &Record) -> String {
    let verb = record.kept.verb();
    if record.rule.is_some() || components(&record.path).any(|name| name == b"priv") {
        return format!("conflict {id}: did not {verb} a private file");
    }
    let path = printable(&record.path);
    format!("conflict {id}: did not {verb} '{path}': {}", record.reason)
}
