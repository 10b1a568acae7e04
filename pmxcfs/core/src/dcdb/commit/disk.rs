//! The schedule of the database: which transaction and sync come next, and whether the disk keeps up.
//!
//! A job takes the database from the state that it has to the working state, whatever lies between.
//! So a slow disk gets larger transactions instead of a queue, and a job that failed is simply tried
//! again. Meanwhile the node follows the cluster in memory. It is read-only if the disk has failed, but not
//! while it is merely slow.

use std::time::{Duration, Instant};

use super::{Job, Output, Outputs, Severity, member::LocalMember, sequence::Sequence};
use crate::{
    dcdb::{LedgerEdit, StorageError, lineage::ledger::Ledger, session::Session},
    memdb::Tree,
    numbers::TreeVersion,
    timing::{DEAD_DISK, DISK_RETRY, LAG_TIMEOUT, SEAL_AFTER, SLOW_DISK, TICK, WHOLE_TIMEOUT},
    wire::lineage::Lineage,
};

/// The versions for which callers and other members wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    /// To be synced, for the callers of this node.
    pub(super) by_callers: TreeVersion,
    /// To be synced, for the members that have asked in direct notes.
    pub(super) direct: TreeVersion,
    /// To be reported in the ring.
    pub(super) in_ring: TreeVersion,
}

/// A state of the database.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiskPosition {
    pub(super) sequence: Sequence,
    pub(super) generation: u64,
    pub(super) version: TreeVersion,
    pub(super) proven: TreeVersion,
}

#[derive(Clone, Debug)]
struct Running {
    position: DiskPosition,
    ledger: Ledger,
    /// How many of the pending ledger edits the job includes.
    edits: usize,
    keeps_copy: bool,
    committed: TreeVersion,
    since: Instant,
    limit: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct Disk {
    ledger: Ledger,
    /// The state that the database is to have.
    wanted: Sequence,
    /// The last state with a change that other members may have.
    shared: Sequence,
    /// The lineage when a session last asked for it.
    lineage: Option<Lineage>,
    edits: Vec<LedgerEdit>,
    keeps_copy: bool,
    running: Option<Running>,
    stored: DiskPosition,
    /// The committed version in the seal, and when the last job began.
    sealed: Option<(TreeVersion, Instant)>,
    /// The state that has to be on the disk.
    wanted_synced: Sequence,
    syncing: Option<(DiskPosition, Instant)>,
    synced: DiskPosition,
    trouble: Option<StorageError>,
    /// Whether the last job or sync has failed.
    has_failed: bool,
    /// Whether the running job or sync has been reported as slow.
    is_slow: bool,
    retry_at: Option<Instant>,
}

impl Disk {
    pub(super) fn new(ledger: Ledger) -> Self {
        let stored = DiskPosition {
            sequence: Sequence::LOADED,
            generation: ledger.tree.generation(),
            version: ledger.tree.version(),
            proven: TreeVersion::ZERO,
        };
        Self {
            lineage: ledger.lineage().cloned(),
            ledger,
            wanted: Sequence::LOADED,
            shared: Sequence::default(),
            edits: Vec::new(),
            keeps_copy: false,
            running: None,
            stored,
            sealed: None,
            wanted_synced: Sequence::default(),
            syncing: None,
            synced: DiskPosition::default(),
            trouble: None,
            has_failed: false,
            is_slow: false,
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

    /// Whether a power cut could undo the record that this offline session has shown its changes.
    pub(super) fn may_lose_record(&self, member: &LocalMember) -> bool {
        member.is_offline() && self.awaits_sync()
    }

    /// Whether a job is under way that is likely to finish soon.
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

    /// Keeps a pause of this process from counting against its disk. Its jobs could not run either.
    pub(super) fn discount_pause(&mut self, pause: Duration) {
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
        self.wanted.advance();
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
    pub(super) fn prove(&mut self, version: TreeVersion) {
        let last = self.running.as_ref().map_or(self.stored, |it| it.position);
        if last.sequence == self.wanted && last.proven < version {
            self.wanted.advance();
        }
    }

    pub(super) fn keep_copy(&mut self) {
        self.keeps_copy = true;
    }

    /// Returns the state of the database that has these edits.
    pub(super) fn edit(&mut self, edits: Vec<LedgerEdit>) -> Sequence {
        self.edits.extend(edits);
        self.wanted.advance();
        self.wanted
    }

    /// Returns the state of the database that has the working tree, with this lineage. What is not
    /// stored by now is never rolled back.
    pub(super) fn begin_session(&mut self, lineage: &Lineage) -> Sequence {
        if self.lineage.as_ref() != Some(lineage) {
            self.lineage = Some(lineage.clone());
            self.wanted.advance();
        }
        self.shared = self.wanted;
        self.wanted
    }

    /// Returns the state of the database that has what the ledger keeps besides the lineage. As when a session begins,
    /// nothing before it is rolled back.
    pub(super) fn standing_changed(&mut self) -> Sequence {
        self.wanted.advance();
        self.shared = self.wanted;
        self.wanted
    }

    pub(super) fn want_synced(&mut self, state: Sequence) {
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
    pub(super) fn finish(&mut self, committed: TreeVersion) {
        if self.sealed.is_some_and(|(sealed, _)| sealed < committed) {
            self.wanted.advance();
        }
        self.retry_at = None;
    }

    /// Whether everything is stored, or cannot be.
    pub(super) fn is_stored(&self) -> bool {
        self.running.is_none() && (self.stored.sequence == self.wanted || self.retry_at.is_some())
    }

    /// How many changes wait for the database.
    pub(super) fn unstored(&self) -> u64 {
        self.wanted.since(self.stored.sequence)
    }

    /// The job has finished. Returns its error.
    pub(super) fn handle_stored(
        &mut self,
        result: Result<(), StorageError>,
    ) -> Option<StorageError> {
        let running = self.running.take()?;
        if let Err(error) = result {
            // Retry the backup only if the job replaces the tree. One that was merely requested must
            // not block later jobs.
            let replaces = running.position.generation != self.stored.generation;
            self.keeps_copy |= running.keeps_copy && replaces;
            self.sealed = self.sealed.map(|(sealed, _)| (sealed, running.since));
            // A job that only renews the seal must not make a node with a full disk read-only.
            return (running.position.sequence != self.stored.sequence).then_some(error);
        }
        self.edits.drain(..running.edits);
        (self.ledger, self.stored) = (running.ledger, running.position);
        self.sealed = Some((running.committed, running.since));
        self.has_failed &= self.retry_at.is_some();
        None
    }

    /// The sync has finished.
    pub(super) fn handle_synced(&mut self, has_succeeded: bool) {
        if let Some((position, _)) = self.syncing.take().filter(|_| has_succeeded) {
            self.synced = position;
        }
    }

    /// Gives up the changes that a job has failed to store, if no other node has them. Returns the stored tree then.
    pub(super) fn roll_back(&mut self, working: &Tree) -> Option<Tree> {
        if self.shared > self.stored.sequence || self.ledger.tree.root() == working.root() {
            return None;
        }
        self.keeps_copy = false;
        if self.edits.is_empty() {
            self.wanted = self.stored.sequence;
        }
        Some(self.ledger.tree.clone())
    }

    /// Requests a job even if nothing has changed: only one that succeeds makes the node writable again.
    pub(super) fn try_again(&mut self) {
        self.wanted.advance();
    }

    pub(super) fn fail(&mut self, now: Instant, error: StorageError, out: &mut Outputs) {
        (self.has_failed, self.retry_at) = (true, Some(now + DISK_RETRY));
        self.set_trouble(error, out);
    }

    fn set_trouble(&mut self, error: StorageError, out: &mut Outputs) {
        let text = format!(
            "the database of this node could not be written; the node is read-only until a write \
             succeeds: {error}"
        );
        if self.trouble.replace(error).is_none() {
            out.log(Severity::Error, text);
        }
    }

    /// Detects a disk that is slow or hangs.
    pub(super) fn check_delay(&mut self, now: Instant, out: &mut Outputs) {
        let is_slow = self.is_late_by(now, Duration::ZERO);
        match (std::mem::replace(&mut self.is_slow, is_slow), is_slow) {
            (false, true) => {
                let text = "the disk of this node is slow or hangs; it follows the cluster in memory meanwhile";
                out.log(Severity::Warning, text);
            }
            (true, false) => out.log(Severity::DaemonLog, "the disk of this node has caught up"),
            _ => {}
        }
        match (self.trouble.is_some(), self.is_late_by(now, DEAD_DISK)) {
            (false, true) => {
                let cause = "its disk hangs, or another process has it locked";
                self.set_trouble(StorageError::Busy(cause.into()), out);
            }
            (true, false) if !self.has_failed => {
                self.trouble = None;
                out.log(Severity::Notice, "the database is writable again");
            }
            _ => {}
        }
    }

    /// How long commits may wait for this disk before its member must leave the group. That applies to a failed disk,
    /// and to a slow one only if some member is too old to degrade the session.
    pub(super) fn patience(&self, can_degrade: impl FnOnce() -> bool) -> Option<Duration> {
        match self.has_failed {
            true => Some(LAG_TIMEOUT),
            false => (self.is_slow && !can_degrade()).then_some(SLOW_DISK),
        }
    }

    /// Whether to postpone the next job: it would store only unproven changes, and a second job would be needed when
    /// their proof arrives.
    fn awaits_proof(&self, member: &LocalMember, demand: Demand) -> bool {
        let active_from = member.phase().active_from();
        let has_other_work = active_from.is_none_or(|sequence| self.stored.sequence < sequence)
            || !self.edits.is_empty()
            || self.trouble.is_some()
            || member.readiness.is_stopping();
        let is_last = |proven| proven == self.stored.proven && proven < demand.in_ring;
        !has_other_work && member.proven().is_some_and(is_last)
    }

    /// Whether to record the last commit, since no change has followed that would. After a crash, that change would pass
    /// for unanswered, and be dropped if the other nodes have gone back to old images.
    fn is_seal_due(&self, now: Instant, committed: TreeVersion) -> bool {
        (self.sealed).is_some_and(|(sealed, since)| sealed < committed && now >= since + SEAL_AFTER)
    }

    /// Starts the next job and the next sync.
    pub(super) fn store(
        &mut self,
        now: Instant,
        member: &LocalMember,
        demand: Demand,
        out: &mut Outputs,
    ) {
        let in_ring = member.session().map_or(TreeVersion::ZERO, Session::wanted);
        // Versions that must be on the disk, each with how much of it must be proven there.
        let asked = match member.proven() {
            Some(_) => [(in_ring, in_ring), (demand.direct, TreeVersion::ZERO)],
            None => [
                (in_ring.max(demand.by_callers), TreeVersion::ZERO),
                (demand.direct, TreeVersion::ZERO),
            ],
        };
        let awaits_proof = self.awaits_proof(member, demand);
        if self.retry_at.is_some_and(|at| now < at) {
            return;
        }
        let active_from = member.phase().active_from().unwrap_or_default();
        let is_ready = |(version, proven): (TreeVersion, TreeVersion)| {
            let has = |position: DiskPosition| {
                let is_current = position.generation == member.tree().generation()
                    && position.sequence >= active_from;
                is_current && position.version >= version && position.proven >= proven
            };
            version > TreeVersion::ZERO && !has(self.synced) && has(self.stored)
        };
        let is_due = asked.into_iter().any(is_ready)
            || (self.awaits_sync() && self.wanted_synced <= self.stored.sequence);
        if is_due && self.syncing.is_none() {
            self.syncing = Some((self.stored, now));
            out.push(Output::Sync);
        }
        let committed = member.standing().committed();
        let is_wanted = self.stored.sequence != self.wanted;
        if self.running.is_some()
            || awaits_proof
            || !(is_wanted || self.is_seal_due(now, committed))
        {
            return;
        }
        let (ledger, mut edits) = self.ledger.next(member.tree(), member.standing());
        edits.extend_from_slice(&self.edits);
        let job = Job {
            old: self.ledger.tree.clone(),
            new: member.tree().clone(),
            edits,
            keeps_copy: std::mem::take(&mut self.keeps_copy),
            probes: self.retry_at.take().is_some(),
        };
        let is_whole = job.keeps_copy || job.old.generation() != job.new.generation();
        let position = DiskPosition {
            sequence: self.wanted,
            generation: job.new.generation(),
            version: member.version(),
            proven: member.standing().proven(),
        };
        self.running = Some(Running {
            // Nothing may rely on a job whose failure is ignored.
            position: if is_wanted { position } else { self.stored },
            ledger,
            edits: self.edits.len(),
            keeps_copy: job.keeps_copy,
            committed,
            since: now,
            limit: if is_whole { WHOLE_TIMEOUT } else { LAG_TIMEOUT },
        });
        out.push(Output::Store(job.into()));
    }
}
