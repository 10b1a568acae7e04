//! The thread of the history: the only one that waits for its disk.

use std::{
    collections::BTreeMap,
    fs::File,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use corosync_os::{log_limit::LogLimit, memory::Peak};
use pmxcfs_client::clock;
use pmxcfs_core::memdb::Tree;

use super::{
    changes::{Published, Transition},
    coverage,
    disk::Disk,
    edge::{Log, path_in},
    exchange::Exchange,
    forget::{self, Answer, Eraser, Order, Outcome, Request, Responder},
    peers::Peers,
    queue::Queue,
    record::Entry,
    segments::Limits,
    selector::saved,
};

/// Interval at which unfinished work is retried.
const RETRY: Duration = Duration::from_secs(1);
/// A growing log is compared with those of the other nodes at most once in so many seconds, unless a reader asks.
const COMPARE_INTERVAL: u64 = 600;

/// The state of the history thread.
pub(super) struct Writer {
    database: PathBuf,
    lock_file: Option<File>,
    queue: Arc<Queue>,
    responder: Arc<OnceLock<Responder>>,
    /// The requests to forget that this daemon has carried out, with the answers that are still to be sent.
    requests: BTreeMap<Request, Option<Answer>>,
    disk: Disk,
    exchange: Exchange,
    peers: Peers,
    /// Whether the index has grown since the last fetch ahead of readers, and the earliest time of the next one.
    has_grown: bool,
    compare_at: u64,
    lost: LogLimit,
    failures: LogLimit,
    /// The size of the trees that this thread holds, often for longer than the mount does.
    trees: Peak,
}

impl Writer {
    pub(super) fn new(
        database: &Path,
        dir: PathBuf,
        limits: Limits,
        queue: &Arc<Queue>,
        responder: &Arc<OnceLock<Responder>>,
    ) -> Self {
        Self {
            database: database.to_path_buf(),
            lock_file: coverage::open(database),
            queue: Arc::clone(queue),
            responder: Arc::clone(responder),
            requests: BTreeMap::new(),
            disk: Disk::new(dir, limits, clock::unix_seconds_u32()),
            exchange: Exchange::default(),
            peers: Peers::default(),
            has_grown: false,
            compare_at: clock::steady_seconds() + COMPARE_INTERVAL,
            lost: LogLimit::default(),
            failures: LogLimit::default(),
            trees: Peak::default(),
        }
    }

    pub(super) fn run(mut self) {
        self.queue.watch_this_thread();
        let mut log = Some(self.disk.read_end());
        loop {
            if log.is_none() && !self.exchange.has_log() {
                self.disk.loaded.observe(0);
            }
            let has_unsent = self.requests.values().any(Option::is_some);
            let timeout = match self.disk.needs_maintenance() {
                true => Some(Duration::ZERO),
                false => (has_unsent || self.exchange.is_busy()).then_some(RETRY),
            };
            let Some((steps, inputs)) = self.queue.take(timeout) else {
                break;
            };
            let begun = clock::monotonic();
            if let Some(first) = steps.first()
                && let Some(log) = log.take()
            {
                self.disk.begin(log, &first.old);
            }
            self.disk.now = clock::unix_seconds_u32();
            let has_news = !steps.is_empty();
            let held = steps.iter().flat_map(|step| [&step.old, &step.new]);
            let held = held.map(|tree| tree.total_bytes()).max();
            self.record(steps);
            if let Some((held, recorder)) = held.zip(self.disk.recorder.as_ref()) {
                self.trees.observe(held);
                self.trees.observe(recorder.tree.total_bytes());
            }
            if has_news || has_unsent {
                self.forget();
            }
            if let Some(responder) = self.responder.get().filter(|_| self.exchange.has_log()) {
                self.exchange.skip_nodes(&responder.left_out_nodes());
            }
            let is_member = self.responder.get().is_some_and(Responder::is_writable);
            self.peers
                .serve(inputs, &mut self.exchange, &mut self.disk, is_member, begun);
            self.maintain();
            let worked = clock::monotonic() - begun;
            if worked > RETRY {
                self.exchange.extend_deadline(worked);
            }
        }
        self.peers.leave(&mut self.exchange);
    }

    fn record(&mut self, steps: Vec<Published>) {
        let checksum = |disk: &Disk| disk.recorder.as_ref().map(|recorder| recorder.checksum);
        let is_transfer = |it: &Published| matches!(it.between, Transition::Transfer);
        let (has_transfer, before) = (steps.iter().any(is_transfer), checksum(&self.disk));
        let (batch, written) = self.disk.record(steps, clock::steady_seconds());
        if has_transfer && before != checksum(&self.disk) {
            self.exchange.fetch_later();
        }
        self.exchange.announce(&batch.edges);
        let (lost, reason) = match written {
            Ok(()) => (0, "too many changes at once".to_owned()),
            Err(error) => {
                let counts = batch.edges.iter().map(|edge| edge.entries.len() as u64);
                (counts.sum(), error.to_string())
            }
        };
        if let Some(file) = &self.lock_file {
            coverage::announce(file, self.disk.covered());
        }
        self.queue.recorded();
        if let Some(count) = self.lost.add(clock::monotonic(), batch.lost + lost) {
            tracing::warn!("the history of files lacks {count} changes: {reason}");
        }
    }

    fn maintain(&mut self) {
        if self.disk.needs_maintenance() && !self.queue.is_closed() {
            let indexed_until = self.disk.indexed_until();
            if let Err(error) = self.disk.maintain()
                && self.failures.add(clock::monotonic(), 1).is_some()
            {
                tracing::warn!("cannot index or prune the history of files: {error:#}");
            }
            self.has_grown |= self.disk.indexed_until() > indexed_until;
        }
        let now = clock::steady_seconds();
        if self.has_grown && now >= self.compare_at {
            (self.has_grown, self.compare_at) = (false, now + COMPARE_INTERVAL);
            self.exchange.fetch_later();
        }
    }

    /// Carries out the requests in the last recorded tree, and answers them.
    fn forget(&mut self) {
        let (Some(responder), Some(recorder)) = (self.responder.get(), &self.disk.recorder) else {
            return;
        };
        let mut earlier = std::mem::take(&mut self.requests);
        for request in forget::requests(&recorder.tree) {
            let unsent = earlier.remove(&request).unwrap_or_else(|| {
                self.exchange.interrupt();
                self.disk.carry_out(&request, responder, &self.database)
            });
            let unsent = unsent.filter(|answer| {
                responder.is_awaited(&request) && !responder.send(&request, answer)
            });
            self.requests.insert(request, unsent);
        }
    }
}

impl Disk {
    /// Carries out a request to forget. Returns the answer, unless the tree has one.
    ///
    /// An answered request is carried out again. This node may have answered it with an older version of
    /// the daemon, or away from the cluster, and may have fetched the versions back since.
    fn carry_out(
        &mut self,
        request: &Request,
        responder: &Responder,
        database: &Path,
    ) -> Option<Answer> {
        let Order { subject, is_dry } = &request.order;
        if !responder.is_awaited(request) {
            if *is_dry {
                return None;
            }
            if let Err(error) = self.erase(subject, request.version) {
                tracing::warn!("cannot remove a forgotten file from the history: {error}");
            }
            // A failure is ignored, since the other nodes have recorded the request too.
            super::log_failure("note a request to forget", self.record_tombstone(request));
            return None;
        }
        let tree = Arc::clone(&self.recorder.as_ref()?.tree);
        let log = self.whole_log();
        let present = present_files(&tree);
        let entries: Vec<_> = log.iter().flat_map(Log::entries).collect();
        // Erase all versions: offline changes are numbered separately, and may be above the version of the request.
        let all = entries.iter().copied().chain(&present);
        let eraser = Eraser::for_subject(all, subject, u64::MAX);
        let taken = Vec::from_iter(entries.into_iter().filter(|entry| eraser.takes(entry)));
        let mut answer = Answer {
            records: taken.len(),
            removed: forget::versions_by_file(&taken),
            findings: eraser.leftovers(&present),
            ..Answer::new(Outcome::Done)
        };
        let erased = log.and_then(|_| match is_dry {
            true => Ok(()),
            false => self
                .erase_all(&eraser)
                .and_then(|()| self.record_tombstone(request)),
        });
        if let Err(error) = erased {
            answer.outcome = Outcome::Failed(error.to_string());
        } else if !is_dry && let Err(error) = responder.scrub(request, &eraser, &tree) {
            answer.outcome = Outcome::Failed(error.to_string());
        }
        answer.backups = responder.backups_with(&eraser, database, &tree);
        Some(answer)
    }
}

/// A record for each file of a tree.
fn present_files(tree: &Tree) -> Vec<Entry> {
    let files = tree.entries().values().filter(|entry| !entry.is_dir());
    let records =
        files.filter_map(|file| Some(saved(&path_in(tree, file)?, file, tree.root().version)));
    records.collect()
}
