//! Runs the commit rules on whichever thread has input for them, and carries out what they decide.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{MutexGuard, atomic::Ordering, mpsc},
    time::Instant,
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_client::clock;
use pmxcfs_core::{
    dcdb::{
        Applied, Author, Done, ProposeError, Step,
        commit::{Committer, Job, Now, Output, Publication, Severity, Ticket},
    },
    group::GroupName,
};

use super::{Shared, sockets::SocketState, unconfirmed::ShownFile, workers::SyncJob};
use crate::metrics::METRICS;

/// The cluster thread must leave the group.
pub(super) struct Leaving {
    /// The message to send before.
    pub(super) last: Option<Bytes>,
}

/// The commit rules, and what the shell keeps for them.
pub(super) struct Core {
    pub(super) committer: Committer,
    callers: BTreeMap<Ticket, (Done, Option<Author>)>,
    last_ticket: Ticket,
    shown_file: Option<ShownFile>,
    /// `None` once the threads are to end.
    pub(super) workers: Option<(mpsc::Sender<Box<Job>>, mpsc::Sender<SyncJob>)>,
    pub(super) leave: Option<Leaving>,
    pub(super) is_stopping: bool,
    pub(super) sockets: SocketState,
    /// The nodes whose addresses must be read again when the sockets are opened.
    pub(super) outdated_peers: BTreeSet<u32>,
    /// The next timer when the rules last ran. It may have passed since.
    pub(super) due: Option<Instant>,
    /// Until when the cluster thread sleeps; an earlier timer must wake it.
    pub(super) sleeps_until: Option<Instant>,
}

impl Core {
    pub(super) fn new(
        committer: Committer,
        shown_file: Option<ShownFile>,
        jobs: mpsc::Sender<Box<Job>>,
        sync_jobs: mpsc::Sender<SyncJob>,
    ) -> Self {
        Self {
            committer,
            callers: BTreeMap::new(),
            last_ticket: 0,
            shown_file,
            workers: Some((jobs, sync_jobs)),
            leave: None,
            is_stopping: false,
            sockets: SocketState::Closed,
            outdated_peers: BTreeSet::new(),
            due: None,
            sleeps_until: None,
        }
    }

    pub(super) fn queue_sync_job(&self, job: SyncJob) {
        // The threads end only after their channels are closed.
        if let Some((_, sync_jobs)) = &self.workers {
            drop(sync_jobs.send(job));
        }
    }
}

/// What is done once the core is unlocked, because it may lead to more input.
#[derive(Default)]
struct Deferred {
    answers: Vec<(Done, Result<u32, ProposeError>)>,
    /// Generation and version of the last tree that was published.
    published: Option<(u64, u64)>,
}

pub(super) fn now() -> Now {
    Now {
        at: clock::monotonic(),
        steady: clock::steady_seconds(),
        unix: clock::unix_seconds_u32(),
    }
}

impl Shared {
    /// Passes on a request; `done` gets the answer, on any thread.
    pub(super) fn request(
        &self,
        ask: impl FnOnce(&mut Committer, Now, Ticket),
        author: Option<Author>,
        done: Done,
    ) {
        self.drive(|core, now| {
            core.last_ticket += 1;
            core.callers.insert(core.last_ticket, (done, author));
            ask(&mut core.committer, now, core.last_ticket);
        });
    }

    /// Gives the commit rules some input, and takes all steps that follow from it.
    pub(super) fn drive<T>(&self, input: impl FnOnce(&mut Core, Now) -> T) -> T {
        let mut core = self.lock_core();
        let now = now();
        let result = input(&mut core, now);
        self.advance(core, now);
        result
    }

    fn advance(&self, mut core: MutexGuard<'_, Core>, now: Now) {
        let mut deferred = Deferred::default();
        let send = &mut |message: &Bytes| self.sender.mcast(GroupName::Config, message);
        core.committer.advance(now, send);
        debug_assert_eq!(core.committer.validate(), Ok(()));
        while let Some(datagram) = core.committer.poll_datagram() {
            self.sockets.send(&datagram);
        }
        while let Some(output) = core.committer.poll() {
            self.carry_out(&mut core, output, &mut deferred);
        }
        METRICS
            .database_queue
            .set(usize::try_from(core.committer.unstored()).unwrap_or(0));
        self.takes_saves
            .store(core.committer.takes_saves(), Ordering::Relaxed);
        self.show_access(core.committer.writable(), core.committer.is_quorate());
        if core.is_stopping {
            self.changed.notify_all();
        }
        let has_readers = self.freshness.follow(&core.committer);
        let deadline = core.committer.deadline(now);
        core.due = Some(deadline);
        let is_overdue = core.sleeps_until.take_if(|at| deadline < *at).is_some();
        drop(core);
        if has_readers || is_overdue {
            self.wake();
        }
        for (done, answer) in deferred.answers {
            done(answer);
        }
        if let (Some((generation, version)), Some(shared)) =
            (deferred.published, self.own.upgrade())
        {
            self.published.when_seen(Box::new(move || {
                shared.drive(|core, _| core.committer.handle_seen(generation, version));
            }));
        }
    }

    fn carry_out(&self, core: &mut Core, output: Output, deferred: &mut Deferred) {
        match output {
            Output::Publish(publication) => {
                let tree = &publication.tree;
                deferred.published = Some((tree.generation(), tree.root().version));
                if let Some(file) = &mut core.shown_file {
                    file.showing(tree);
                }
                self.publish(core, *publication);
            }
            Output::Answer(ticket, answer) => {
                let caller = core.callers.remove(&ticket);
                deferred
                    .answers
                    .extend(caller.map(|(done, _)| (done, answer)));
            }
            Output::Store(job) => {
                if let Some(file) = &mut core.shown_file {
                    file.storing(&self.published.snapshot(), &job.old, &job.new);
                }
                if let Some((jobs, _)) = &core.workers {
                    drop(jobs.send(job));
                }
            }
            Output::Sync => core.queue_sync_job(SyncJob::Sync),
            Output::Conf(content, reload) => core.queue_sync_job(SyncJob::Conf { content, reload }),
            Output::Leave(last) => {
                core.leave = Some(Leaving { last });
                self.wake();
            }
            Output::Synchronized => {
                METRICS.synchronizations.count();
                // Only debug builds check every step.
                if let Err(invariant) = core.committer.validate() {
                    tracing::error!(
                        "internal error: this should hold after a synchronization, but does not: {invariant}; please report that"
                    );
                }
            }
            Output::Log(severity, text) => self.log(severity, &text),
        }
    }

    fn publish(&self, core: &Core, Publication { tree, changes }: Publication) {
        let Some(changes) = changes else {
            return self.published.publish(tree, Step::Replaced);
        };
        let applied = changes.into_iter().map(|(change, ticket)| {
            let caller = ticket.and_then(|ticket| core.callers.get(&ticket));
            Applied {
                change,
                own: caller.is_some(),
                author: caller.and_then(|(_, author)| *author),
            }
        });
        let applied: Vec<Applied> = applied.collect();
        self.published.publish(tree, Step::Changes(&applied));
    }

    fn log(&self, severity: Severity, text: &str) {
        let priority = match severity {
            Severity::DaemonLog => return tracing::warn!("{text}"),
            Severity::Notice => {
                tracing::info!("{text}");
                5
            }
            Severity::Warning => {
                tracing::warn!("{text}");
                4
            }
            Severity::Error => {
                tracing::error!("{text}");
                3
            }
        };
        self.status.log(priority, "database", text);
    }

    /// Updates the write bits and the quorum in `.members` together, since programs check one and rely on the other.
    ///
    /// To be called with the core locked, so that the latest state is the one that stays.
    fn show_access(&self, now: Result<(), ProposeError>, is_quorate: bool) {
        if *self.writable.read().unpoisoned() == now {
            return self.status.set_quorate(is_quorate);
        }
        METRICS.quorate.set(now.is_ok().into());
        let mut writable = self.writable.write().unpoisoned();
        self.status.set_quorate(is_quorate);
        let has_changed = writable.is_ok() != now.is_ok();
        *writable = now;
        drop(writable);
        if has_changed {
            self.published.writability_changed();
        }
    }
}
