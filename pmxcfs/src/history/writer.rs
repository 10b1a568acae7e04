//! The thread of the history: the only one that waits for its disk.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use super::{
    changes::{Between, Published},
    edge::{Edge, Log, Reach, path_in},
    exchange::{Catalog, EdgeStore, Exchange, Room},
    forget::{self, Answer, Answerer, Eraser, Order, Outcome, Request, Subject},
    keeper::saved,
    peers::Peers,
    queue::Queue,
    record::Entry,
    recorder::{Recorder, Round},
    segments::{self, Limits, Segments},
};
use crate::{clock, memdb::Tree, memory::Peak, reports::Reports};

/// Interval at which unfinished work is retried.
const RETRY: Duration = Duration::from_secs(1);

pub(super) struct Writer {
    database: PathBuf,
    queue: Arc<Queue>,
    answerer: Arc<OnceLock<Answerer>>,
    /// The requests to forget that this daemon has carried out, with the answers that are still to be sent.
    requests: BTreeMap<Request, Option<Answer>>,
    disk: Disk,
    exchange: Exchange,
    peers: Peers,
    lost: Reports,
    /// The size of the trees that this thread holds, often for longer than the mount does.
    trees: Peak,
}

/// The log, and the recorder that appends to it.
struct Disk {
    dir: PathBuf,
    limits: Limits,
    segments: Segments,
    /// `None` until the first tree is published.
    recorder: Option<Recorder>,
    /// The last closed edge that was written, without its records.
    last: Option<Edge>,
}

impl Writer {
    pub(super) fn new(
        database: &Path,
        dir: PathBuf,
        limits: Limits,
        queue: &Arc<Queue>,
        answerer: &Arc<OnceLock<Answerer>>,
    ) -> Self {
        Self {
            database: database.to_path_buf(),
            queue: Arc::clone(queue),
            answerer: Arc::clone(answerer),
            requests: BTreeMap::new(),
            disk: Disk {
                segments: Segments::new(dir.clone(), limits),
                dir,
                limits,
                recorder: None,
                last: None,
            },
            exchange: Exchange::default(),
            peers: Peers::default(),
            lost: Reports::default(),
            trees: Peak::default(),
        }
    }

    pub(super) fn run(mut self) {
        // What cannot be read counts as missing.
        let mut log = Some(self.disk.log());
        let started = clock::unix_seconds_u32();
        let peak = Peak::default();
        loop {
            // The log is in memory while it is exchanged.
            let is_loaded = log.is_some() || self.exchange.has_log();
            peak.observe(if is_loaded {
                self.disk.segments.size()
            } else {
                0
            });
            let has_unsent = self.requests.values().any(Option::is_some);
            let is_busy = has_unsent || self.exchange.is_busy();
            let Some((steps, inputs)) = self.queue.take(is_busy.then_some(RETRY)) else {
                break;
            };
            if let Some(first) = steps.first()
                && let Some(log) = log.take()
            {
                self.disk.begin(&log, &first.old, started);
            }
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
            let is_member = self.answerer.get().is_some_and(Answerer::is_writable);
            self.peers
                .serve(inputs, &mut self.exchange, &mut self.disk, is_member);
        }
        self.peers.leave(&mut self.exchange);
    }

    fn record(&mut self, steps: Vec<Published>) {
        let Some(recorder) = &mut self.disk.recorder else {
            return;
        };
        let (steady, now) = (clock::steady_seconds(), clock::unix_seconds_u32());
        let is_transfer = |it: &Published| matches!(it.between, Between::Transfer);
        let has_transfer = steps.iter().any(is_transfer);
        let mark = recorder.mark;
        for step in steps {
            recorder.follow(step, steady, now);
        }
        if has_transfer && mark != recorder.mark {
            self.exchange.fetch_later();
        }
        let round = recorder.take_round();
        self.exchange.announce(&round.edges);
        let (lost, reason) = match self.disk.write(&round) {
            Ok(()) => (0, "too many changes at once".to_owned()),
            Err(error) => {
                let counts = round.edges.iter().map(|edge| edge.entries.len() as u64);
                (counts.sum(), error.to_string())
            }
        };
        self.queue.recorded();
        if let Some(count) = self.lost.add(clock::monotonic(), round.lost + lost) {
            tracing::warn!("the history of files lacks {count} changes: {reason}");
        }
    }

    /// Carries out the requests in the last recorded tree, and answers them.
    fn forget(&mut self) {
        let (Some(answerer), Some(recorder)) = (self.answerer.get(), &self.disk.recorder) else {
            return;
        };
        let mut earlier = std::mem::take(&mut self.requests);
        for request in forget::requests(&recorder.tree) {
            let unsent = earlier.remove(&request).unwrap_or_else(|| {
                self.exchange.interrupt();
                self.disk.carry_out(&request, answerer, &self.database)
            });
            let unsent = unsent
                .filter(|answer| answerer.is_awaited(&request) && !answerer.send(&request, answer));
            self.requests.insert(request, unsent);
        }
    }
}

impl Disk {
    fn log(&self) -> Log {
        segments::read(&self.dir).unwrap_or_default()
    }

    fn begin(&mut self, log: &Log, tree: &Arc<Tree>, now: u32) {
        let recorder = Recorder::new(log, Arc::clone(tree), now);
        self.last = log
            .tip()
            .filter(|tip| tip.after == recorder.mark)
            .map(end_of);
        self.recorder = Some(recorder);
    }

    fn write(&mut self, round: &Round) -> io::Result<()> {
        if round.edges.is_empty() && round.open.is_none() {
            return Ok(());
        }
        self.segments.reopen();
        let mut open = Vec::new();
        round.open.iter().for_each(|edge| edge.encode(&mut open));
        let written = self.append(round.edges.iter().chain(&round.open));
        let written = written.and_then(|()| self.segments.flush_open(open.len() as u64));
        if written.is_ok() {
            self.last = round.edges.last().map(end_of).or(self.last.take());
        } else if let Some(recorder) = &mut self.recorder {
            let is_other_tree = round.edges.iter().any(|edge| edge.reach == Reach::Start);
            self.last.take_if(|_| is_other_tree);
            recorder.resume(self.last.as_ref(), clock::unix_seconds_u32());
        }
        written
    }

    fn append<'a>(&mut self, edges: impl Iterator<Item = &'a Edge>) -> io::Result<()> {
        let now = clock::unix_seconds();
        for edge in edges {
            let begun = self.segments.append(edge, now)?;
            if let Some((recorder, (segment, oldest))) = self.recorder.as_mut().zip(begun) {
                recorder.keeper.begin_segment(segment, oldest);
            }
        }
        Ok(())
    }

    /// Carries out a request to forget. Returns the answer, unless the tree has one.
    ///
    /// An answered request is carried out again. This node may have answered it with an older version of
    /// the daemon, or away from the cluster, and may have fetched the versions back since.
    fn carry_out(
        &mut self,
        request: &Request,
        answerer: &Answerer,
        database: &Path,
    ) -> Option<Answer> {
        let Order { subject, is_dry } = &request.order;
        if !answerer.is_awaited(request) {
            if *is_dry {
                return None;
            }
            if let Err(error) = self.erase(subject, request.version) {
                tracing::warn!("cannot remove a forgotten file from the history: {error}");
            }
            // A failure is ignored, since the other nodes have recorded the request too.
            self.bar(request).unwrap_or_default();
            return None;
        }
        let log = self.whole_log();
        let present = self.present_files();
        let entries: Vec<_> = log.iter().flat_map(Log::entries).collect();
        // Erase all versions: offline changes are numbered separately, and may be above the version of the request.
        let all = entries.iter().copied().chain(&present);
        let eraser = Eraser::for_subject(all, subject, u64::MAX);
        let taken = Vec::from_iter(entries.into_iter().filter(|entry| eraser.takes(entry)));
        let mut answer = Answer {
            records: taken.len(),
            removed: forget::versions_by_file(&taken),
            findings: eraser.remains(&present),
            ..Answer::new(Outcome::Done)
        };
        let erased = log.and_then(|_| match is_dry {
            true => Ok(()),
            false => (self.segments.rewrite(|log| eraser.erase_all(log)))
                .and_then(|()| self.bar(request)),
        });
        if let Err(error) = erased {
            answer.outcome = Outcome::Failed(error.to_string());
        }
        answer.backups = answerer.backups_with(&eraser, database);
        Some(answer)
    }

    /// A record for each file of the tree.
    fn present_files(&self) -> Vec<Entry> {
        let Some(Recorder { tree, .. }) = &self.recorder else {
            return Vec::new();
        };
        let files = tree.entries().values().filter(|entry| !entry.is_dir());
        let records =
            files.filter_map(|file| Some(saved(&path_in(tree, file)?, file, tree.root().version)));
        records.collect()
    }

    /// Reads the log in order to rewrite it, after all that is pending was written.
    fn whole_log(&mut self) -> io::Result<Log> {
        if let Some(recorder) = &mut self.recorder {
            recorder.keeper.forget_contents();
            let round = recorder.close();
            // If it fails, the next edge says that changes are missing.
            self.write(&round).unwrap_or_default();
        }
        segments::read(&self.dir)
    }

    /// Removes those versions of a subject that were replaced or removed by this version of the tree.
    fn erase(&mut self, subject: &Subject, version: u64) -> io::Result<()> {
        let eraser = Eraser::for_subject(self.whole_log()?.entries(), subject, version);
        self.segments.rewrite(|log| eraser.erase_all(log))
    }

    /// Notes that the versions before a request must not come back from another node.
    fn bar(&mut self, request: &Request) -> io::Result<()> {
        let recorder = self.recorder.as_ref();
        let Some(recorder) = recorder.filter(|it| it.tree.root().writer != 0) else {
            return Ok(());
        };
        let (mark, now) = (recorder.mark, clock::unix_seconds_u32());
        let edge = Edge {
            path: request.order.subject.path(),
            since: request.version,
            ..Edge::at(Reach::Forget, recorder.tree.root().version, mark, now)
        };
        self.append([&edge].into_iter())?;
        self.segments.flush()
    }
}

impl EdgeStore for Disk {
    fn catalog(&mut self, node: u32) -> Catalog {
        let catalog = |recorder: &Recorder| Catalog::new(&self.log(), &recorder.tree, node);
        self.recorder.as_ref().map(catalog).unwrap_or_default()
    }

    fn room(&self) -> Room {
        let oldest = clock::unix_seconds().saturating_sub(self.limits.age);
        Room::new(self.limits.size, self.segments.size(), oldest)
    }

    fn store(&mut self, edges: &[Edge]) -> io::Result<()> {
        for edge in edges.iter().filter(|edge| edge.reach == Reach::Forget) {
            self.erase(&Subject::Path(edge.path.clone()), edge.since)?;
        }
        // A node that has not carried out a request can have versions with its text that this one never had.
        let requests = self
            .recorder
            .iter()
            .flat_map(|it| forget::requests(&it.tree));
        let mut edges = Cow::from(edges);
        for Request { order, version, .. } in requests {
            if let (Subject::Text(_), false) = (&order.subject, order.is_dry) {
                let eraser = Eraser::for_subject(std::iter::empty(), &order.subject, version);
                edges
                    .to_mut()
                    .iter_mut()
                    .for_each(|edge| eraser.erase(&mut edge.entries));
            }
        }
        self.append(edges.iter())?;
        self.segments.flush()
    }
}

fn end_of(edge: &Edge) -> Edge {
    Edge::at(edge.reach, edge.version, edge.after, edge.time)
}
