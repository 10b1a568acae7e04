//! What is stored next, and whether the disk keeps up.
//!
//! A job takes the database from the state that it has to the working state, whatever lies between.
//! So a slow disk gets larger transactions instead of a queue, and a job that failed is simply tried
//! again. Meanwhile the node follows the cluster in memory. It is read-only if the disk has failed, but not
//! while it is merely slow.

use std::time::{Duration, Instant};

use super::{
    Committer, Now, Output, Severity,
    timing::{DEAD_DISK, DISK_RETRY, LAG_TIMEOUT, SLOW_DISK, TICK, WHOLE_TIMEOUT},
};
use crate::{
    dcdb::{
        LedgerEdit, Storage, StorageError,
        lineage::ledger::{Ledger, differences},
    },
    memdb::{Change, Tree},
    wire::lineage::Lineage,
};

/// One transaction.
#[derive(Clone, Debug)]
pub struct Job {
    /// The tree that the database has.
    pub old: Tree,
    /// The tree that it gets.
    pub new: Tree,
    pub(super) edits: Vec<LedgerEdit>,
    /// Whether a copy of the database is kept first.
    pub(super) keeps_copy: bool,
    /// Whether the writes of the disk are tested first, because it has failed.
    probes: bool,
}

impl Job {
    /// Carries it out.
    ///
    /// # Errors
    /// Those of the storage, whose content is then unchanged.
    pub fn run(&self, storage: &mut dyn Storage) -> Result<(), StorageError> {
        if self.probes {
            storage.probe()?;
        }
        if self.old.generation() != self.new.generation() {
            if self.keeps_copy {
                storage.backup()?;
            }
            return storage.replace_with(&self.old, &self.new, &self.edits);
        }
        if self.keeps_copy {
            storage.start_backup()?;
        }
        let root = self.new.root();
        let change = |upsert, delete| Change {
            upsert,
            delete,
            root,
        };
        let differences = differences(&self.old, &self.new);
        let mut changes: Vec<Change> = differences
            .map(|(old, new)| {
                change(
                    new.cloned(),
                    old.filter(|_| new.is_none()).map(|it| it.inode),
                )
            })
            .collect();
        if changes.is_empty() && root != self.old.root() {
            changes.push(change(None, None));
        }
        storage.commit_with(&changes, &self.edits)
    }
}

/// A state of the database.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiskPosition {
    /// Grows with everything that has to be stored.
    pub(super) sequence: u64,
    pub(super) generation: u64,
    pub(super) version: u64,
    pub(super) proven: u64,
}

#[derive(Clone, Debug)]
struct Running {
    position: DiskPosition,
    ledger: Ledger,
    /// How many of the pending ledger edits the job includes.
    edits: usize,
    keeps_copy: bool,
    committed: u64,
    since: Instant,
    limit: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct Disk {
    ledger: Ledger,
    /// The state that the database is to have.
    wanted: u64,
    /// The last state with a change that other members may have.
    shared: u64,
    /// The lineage when a session last asked for it.
    lineage: Option<Lineage>,
    edits: Vec<LedgerEdit>,
    keeps_copy: bool,
    running: Option<Running>,
    stored: DiskPosition,
    committed: u64,
    /// The state that has to be on the disk.
    wanted_synced: u64,
    syncing: Option<(DiskPosition, Instant)>,
    synced: DiskPosition,
    trouble: Option<StorageError>,
    /// Whether the last job or sync has failed.
    has_failed: bool,
    /// Whether the running job or sync has been reported as slow.
    is_slow: bool,
    watched_at: Option<Instant>,
    retry_at: Option<Instant>,
}

impl Disk {
    pub(super) fn new(ledger: Ledger) -> Self {
        let stored = DiskPosition {
            sequence: 1,
            generation: ledger.tree.generation(),
            version: ledger.tree.root().version,
            proven: 0,
        };
        Self {
            lineage: ledger.lineage().cloned(),
            ledger,
            wanted: 1,
            shared: 0,
            edits: Vec::new(),
            keeps_copy: false,
            running: None,
            stored,
            committed: 0,
            wanted_synced: 0,
            syncing: None,
            synced: DiskPosition::default(),
            trouble: None,
            has_failed: false,
            is_slow: false,
            watched_at: None,
            retry_at: None,
        }
    }

    pub(super) fn stored(&self) -> DiskPosition {
        self.stored
    }

    pub(super) fn synced(&self) -> DiskPosition {
        self.synced
    }

    pub(super) fn trouble(&self) -> Option<&StorageError> {
        self.trouble.as_ref()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn is_idle(&self) -> bool {
        self.stored.sequence == self.wanted && self.syncing.is_none()
    }

    /// Whether a state that has to be on the disk is not there yet.
    pub(super) fn awaits_sync(&self) -> bool {
        self.synced.sequence < self.wanted_synced
    }

    /// Whether a job is under way whose end is likely to be near.
    pub(super) fn is_busy_briefly(&self, now: Instant) -> bool {
        self.running
            .as_ref()
            .is_some_and(|it| now < it.since + TICK)
    }

    /// Whether a job or a sync has taken longer than the other members wait for one.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        let job = self.running.as_ref().map(|it| it.since);
        let sync = self.syncing.map(|(_, since)| since);
        job.into_iter()
            .chain(sync)
            .any(|since| now >= since + LAG_TIMEOUT)
    }

    /// Whether a job has taken longer than this node's callers wait for one.
    pub(super) fn is_behind(&self, now: Instant) -> bool {
        let job = self.running.as_ref();
        job.is_some_and(|job| now >= job.since + LAG_TIMEOUT)
    }

    pub(super) fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Keeps a pause of this process from counting against its disk. A running process checks the disk once a tick, so
    /// the rest of a longer gap was a pause, in which the jobs could not run either.
    fn discount_pause(&mut self, now: Instant) {
        let last = self.watched_at.replace(now);
        let pause = last.map_or(Duration::ZERO, |at| {
            now.saturating_duration_since(at + TICK)
        });
        let job = self.running.as_mut().map(|job| &mut job.since);
        let sync = self.syncing.as_mut().map(|(_, since)| since);
        for since in job.into_iter().chain(sync) {
            *since += pause;
        }
    }

    /// Whether a job or a sync has exceeded its limit by so much.
    fn is_late_by(&self, now: Instant, time: Duration) -> bool {
        let job = self.running.as_ref().map(|job| job.since + job.limit);
        let sync = self.syncing.map(|(_, since)| since + WHOLE_TIMEOUT);
        job.into_iter().chain(sync).any(|limit| now >= limit + time)
    }

    /// The working tree has changed.
    pub(super) fn changed(&mut self, is_shared: bool) {
        self.wanted += 1;
        self.lineage = None;
        if is_shared {
            self.shared = self.wanted;
        }
    }

    pub(super) fn replaced(&mut self) {
        self.changed(true);
    }

    /// Requests a transaction that writes this proven version to the seal, unless the seal has it or a
    /// transaction is due anyway.
    pub(super) fn prove(&mut self, version: u64) {
        let last = self.running.as_ref().map_or(self.stored, |it| it.position);
        self.wanted += u64::from(last.sequence == self.wanted && last.proven < version);
    }

    pub(super) fn keep_copy(&mut self) {
        self.keeps_copy = true;
    }

    /// Returns the state of the database that has these edits.
    pub(super) fn edit(&mut self, edits: Vec<LedgerEdit>) -> u64 {
        self.edits.extend(edits);
        self.wanted += 1;
        self.wanted
    }

    /// Returns the state of the database that has the working tree, with this lineage. What is not
    /// stored by now is never rolled back.
    pub(super) fn begin_session(&mut self, lineage: &Lineage) -> u64 {
        if self.lineage.as_ref() != Some(lineage) {
            self.lineage = Some(lineage.clone());
            self.wanted += 1;
        }
        self.shared = self.wanted;
        self.wanted
    }

    pub(super) fn want_synced(&mut self, state: u64) {
        self.wanted_synced = self.wanted_synced.max(state);
    }

    pub(super) fn validate(&self) -> Result<(), &'static str> {
        let running = self
            .running
            .as_ref()
            .map_or(self.stored, |job| job.position);
        ensure!(
            [
                self.synced.sequence,
                self.stored.sequence,
                running.sequence,
                self.wanted
            ]
            .is_sorted(),
            "a state of the database is wanted, written, stored and synced, in this order"
        );
        Ok(())
    }

    /// The daemon is stopping. Requests a last transaction if the committed version in the seal is outdated.
    pub(super) fn finish(&mut self, committed: u64) {
        if committed > self.committed && self.stored.sequence > 1 {
            self.wanted += 1;
        }
        self.retry_at = None;
    }
}

impl Committer {
    /// Whether everything is stored, or cannot be.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        let disk = &self.disk;
        disk.running.is_none() && (disk.stored.sequence == disk.wanted || disk.retry_at.is_some())
    }

    /// How many changes wait for the database.
    #[must_use]
    pub fn unstored(&self) -> u64 {
        self.disk.wanted - self.disk.stored.sequence
    }

    /// The job has finished.
    pub fn handle_stored(&mut self, now: Now, result: Result<(), StorageError>) {
        let Some(running) = self.disk.running.take() else {
            return;
        };
        if let Err(error) = result {
            // Retry the backup only if the job replaces the tree. One that was merely requested must
            // not block later jobs.
            let replaces = running.position.generation != self.disk.stored.generation;
            self.disk.keeps_copy |= running.keeps_copy && replaces;
            return self.store_failed(now, error);
        }
        let disk = &mut self.disk;
        disk.edits.drain(..running.edits);
        (disk.ledger, disk.stored) = (running.ledger, running.position);
        disk.committed = running.committed;
        disk.has_failed &= disk.retry_at.is_some();
    }

    /// The sync has finished.
    pub fn handle_synced(&mut self, now: Now, result: Result<(), StorageError>) {
        let position = self.disk.syncing.take().map(|(position, _)| position);
        match result {
            Ok(()) => self.disk.synced = position.unwrap_or(self.disk.synced),
            Err(error) => {
                self.fail_syncing(&error.clone().into());
                self.disk.wanted += 1;
                self.disk_failed(now, error);
            }
        }
    }

    fn store_failed(&mut self, now: Now, error: StorageError) {
        let disk = &mut self.disk;
        let has_changes = disk.ledger.tree.root() != self.dfsm.app().tree().root();
        if disk.shared > disk.stored.sequence || !has_changes {
            return self.disk_failed(now, error);
        }
        // No other node has these changes, so they can be refused, as on a standalone node.
        let tree = disk.ledger.tree.clone();
        disk.keeps_copy = false;
        if disk.edits.is_empty() {
            disk.wanted = disk.stored.sequence;
        }
        self.publisher.roll_back(&tree);
        self.fail_after(tree.root().version, &error.clone().into());
        self.dfsm.app_mut().roll_back(tree, now.steady);
        let text = format!("the database could not be written: {error}");
        self.log(Severity::Detail, text);
        if self.disk.has_failed {
            // Only a job that succeeds makes the node writable again.
            self.disk.wanted += 1;
            self.disk_failed(now, error);
        }
    }

    fn disk_failed(&mut self, now: Now, error: StorageError) {
        (self.disk.has_failed, self.disk.retry_at) = (true, Some(now.at + DISK_RETRY));
        self.set_trouble(error);
    }

    fn set_trouble(&mut self, error: StorageError) {
        let text = format!(
            "the database of this node could not be written; the node is read-only until a write \
             succeeds: {error}"
        );
        if self.disk.trouble.replace(error).is_none() {
            self.log(Severity::Error, text);
        }
    }

    /// Notices a disk that is slow or hangs.
    pub(super) fn watch_disk(&mut self, now: Now) {
        self.disk.discount_pause(now.at);
        let is_slow = self.disk.is_late_by(now.at, Duration::ZERO);
        match (std::mem::replace(&mut self.disk.is_slow, is_slow), is_slow) {
            (false, true) => {
                let text = "the disk of this node is slow or hangs; it follows the cluster in memory meanwhile";
                self.log(Severity::Warning, text);
            }
            (true, false) => self.log(Severity::Detail, "the disk of this node has caught up"),
            _ => {}
        }
        match (
            self.disk.trouble.is_some(),
            self.disk.is_late_by(now.at, DEAD_DISK),
        ) {
            (false, true) => {
                let cause = "its disk hangs, or another process has it locked";
                self.set_trouble(StorageError::Busy(cause.into()));
            }
            (true, false) if !self.disk.has_failed => {
                self.disk.trouble = None;
                self.log(Severity::Notice, "the database is writable again");
            }
            _ => {}
        }
        let has_failed = self.disk.has_failed;
        self.consult(|liveness, facts| liveness.weigh_staying(now.at, facts, has_failed));
        if self.blocks_others(now) {
            self.leave(now, "the other nodes wait for the disk of this node");
        }
    }

    /// Whether this member must leave the group because commits have waited too long for its disk. That applies to a
    /// failed disk, and to a slow one only if some member is too old to degrade the session. While another daemon
    /// hangs, leaving would only make the others wait longer.
    fn blocks_others(&self, now: Now) -> bool {
        let patience = if self.disk.has_failed {
            LAG_TIMEOUT
        } else if self.disk.is_slow && !self.liveness.all_are_current(self.facts()) {
            SLOW_DISK
        } else {
            return false;
        };
        let session = self.session().filter(|session| !session.is_alone());
        let blocking_since = self.liveness.blocking_since();
        session.is_some_and(|session| session.committed() < self.dfsm.app().version())
            && blocking_since.is_some_and(|since| now.at >= since + patience)
    }

    /// Whether to postpone the next job: it would store only unproven changes, and a second job would be needed when
    /// their proof arrives.
    fn awaits_proof(&self) -> bool {
        let (disk, active_from) = (&self.disk, self.entry.and_then(|entry| entry.active_from));
        let has_other_work = active_from.is_none_or(|sequence| disk.stored.sequence < sequence)
            || !disk.edits.is_empty()
            || disk.trouble.is_some()
            || self.is_stopping;
        let is_last = |proven| proven == disk.stored.proven && proven < self.notes.required;
        !has_other_work && self.proven().is_some_and(is_last)
    }

    /// Starts the next job and the next sync.
    pub(super) fn store(&mut self, now: Now) {
        let app = self.dfsm.app();
        let in_ring = app.session().map_or(0, super::Session::wanted);
        // Versions that must be on the disk, each with how much of it must be proven there.
        let asked = match self.proven() {
            Some(_) => [(in_ring, in_ring), (self.direct.asked(), 0)],
            None => [
                (in_ring.max(self.callers.wanted()), 0),
                (self.direct.asked(), 0),
            ],
        };
        let awaits_proof = self.awaits_proof();
        let disk = &mut self.disk;
        if disk.retry_at.is_some_and(|at| now.at < at) {
            return;
        }
        let active_from = self.entry.and_then(|entry| entry.active_from).unwrap_or(0);
        let is_ready = |(version, proven): (u64, u64)| {
            let has = |position: DiskPosition| {
                let is_current = position.generation == app.tree().generation()
                    && position.sequence >= active_from;
                is_current && position.version >= version && position.proven >= proven
            };
            version > 0 && !has(disk.synced) && has(disk.stored)
        };
        let is_due = asked.into_iter().any(is_ready)
            || (disk.awaits_sync() && disk.wanted_synced <= disk.stored.sequence);
        if is_due && disk.syncing.is_none() {
            disk.syncing = Some((disk.stored, now.at));
            self.outputs.push_back(Output::Sync);
        }
        if disk.running.is_some() || disk.stored.sequence == disk.wanted || awaits_proof {
            return;
        }
        let (ledger, mut edits) = disk.ledger.next(app.tree(), app.standing());
        edits.extend_from_slice(&disk.edits);
        let job = Job {
            old: disk.ledger.tree.clone(),
            new: app.tree().clone(),
            edits,
            keeps_copy: std::mem::take(&mut disk.keeps_copy),
            probes: disk.retry_at.take().is_some(),
        };
        let is_whole = job.keeps_copy || job.old.generation() != job.new.generation();
        disk.running = Some(Running {
            position: DiskPosition {
                sequence: disk.wanted,
                generation: job.new.generation(),
                version: app.version(),
                proven: app.standing().proven(),
            },
            ledger,
            edits: disk.edits.len(),
            keeps_copy: job.keeps_copy,
            committed: app.standing().committed(),
            since: now.at,
            limit: if is_whole { WHOLE_TIMEOUT } else { LAG_TIMEOUT },
        });
        self.outputs.push_back(Output::Store(job.into()));
    }
}
