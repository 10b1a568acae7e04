//! The thread of the history: the only one that waits for its disk.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use super::{
    changes::{Between, Published},
    edge::{Edge, Log, Reach},
    exchange::{Catalog, EdgeStore, Exchange, Room},
    forget::{Answerer, Eraser, Unsent},
    peers::Peers,
    queue::Queue,
    recorder::{Recorder, Round},
    segments::{self, Limits, Segments},
};
use crate::{clock, memdb::Tree, memory::Peak, reports::Reports};

/// After this time, what could not be done is tried again.
const RETRY: Duration = Duration::from_secs(1);

pub(super) struct Writer {
    database: PathBuf,
    queue: Arc<Queue>,
    answerer: Arc<OnceLock<Answerer>>,
    unsent: Unsent,
    disk: Disk,
    exchange: Exchange,
    peers: Peers,
    lost: Reports,
    /// Of the trees that this thread holds, often for longer than the mount does.
    trees: Peak,
}

/// The log, and what continues it.
struct Disk {
    dir: PathBuf,
    limits: Limits,
    segments: Segments,
    /// Known from the first published tree on.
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
            unsent: Unsent::new(),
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
            let is_busy = !self.unsent.is_empty() || self.exchange.is_busy();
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
            if has_news || !self.unsent.is_empty() {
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

    /// Carries out the open requests of the tree, whose changes are recorded.
    fn forget(&mut self) {
        let (Some(answerer), Some(recorder)) = (self.answerer.get(), &self.disk.recorder) else {
            return;
        };
        let mut earlier = std::mem::take(&mut self.unsent);
        for (path, version, answer) in answerer.requests(&recorder.tree) {
            let text = earlier.remove(&answer).unwrap_or_else(|| {
                self.exchange.interrupt();
                let removed = self.disk.erase(&path, u64::MAX);
                let removed = removed.and_then(|()| self.disk.bar(path.clone(), version));
                answerer.answer(&path, &self.database, removed)
            });
            if !answerer.send(&answer, &text) {
                self.unsent.insert(answer, text);
            }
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

    /// Removes the versions of a path that were gone in this version of the tree.
    fn erase(&mut self, path: &[u8], version: u64) -> io::Result<()> {
        if let Some(recorder) = &mut self.recorder {
            recorder.keeper.forget_contents();
            let round = recorder.close();
            // If it fails, the next edge says that changes are missing.
            self.write(&round).unwrap_or_default();
        }
        let eraser = Eraser::new(segments::read(&self.dir)?.entries(), path, version);
        self.segments.rewrite(|log| eraser.erase_all(log))
    }

    /// Notes that the versions of a path before this one must not come back from another node.
    fn bar(&mut self, path: bytes::Bytes, version: u64) -> io::Result<()> {
        let recorder = self.recorder.as_ref();
        let Some(recorder) = recorder.filter(|it| it.tree.root().writer != 0) else {
            return Ok(());
        };
        let (mark, now) = (recorder.mark, clock::unix_seconds_u32());
        let edge = Edge {
            path,
            since: version,
            ..Edge::at(Reach::Forget, recorder.tree.root().version, mark, now)
        };
        self.append([&edge].into_iter())?;
        self.segments.flush()
    }
}

impl EdgeStore for Disk {
    fn catalog(&mut self) -> Catalog {
        let recorder = self.recorder.as_ref();
        recorder.map_or_else(Catalog::default, |it| Catalog::new(&self.log(), &it.tree))
    }

    fn room(&self) -> Room {
        let oldest = clock::unix_seconds().saturating_sub(self.limits.age);
        Room::new(self.limits.size, self.segments.size(), oldest)
    }

    fn store(&mut self, edges: &[Edge]) -> io::Result<()> {
        for edge in edges.iter().filter(|edge| edge.reach == Reach::Forget) {
            self.erase(&edge.path, edge.since)?;
        }
        self.append(edges.iter())?;
        self.segments.flush()
    }
}

fn end_of(edge: &Edge) -> Edge {
    Edge::at(edge.reach, edge.version, edge.after, edge.time)
}
