//! The log of this node, and the recorder that appends to it.

use std::{borrow::Cow, io, path::PathBuf, sync::Arc};

use corosync_os::memory::Peak;
use pmxcfs_core::memdb::Tree;

use super::{
    attempt,
    changes::Published,
    covered::Covered,
    edge::{Edge, Log, Reach},
    excerpt::{self, Changes},
    exchange::{Catalog, EdgeStore, Room, Window},
    extent::{Compared, Extent},
    forget::{self, Eraser, Request, Subject},
    index::{self, Index},
    recorder::{Recorder, Round},
    segments::{self, BATCH, Limits, Segments},
    upkeep::{self, Backlog, Memo},
};

/// The exchange reads about so many bytes of the log at once, or fewer under a low size limit.
const PART_MAX: u64 = 1 << 20;
/// If a fetch brings more edges, they are indexed at once. Until then, every reader also reads the edges that they meet.
const FETCHED_MAX: usize = 32;

pub(super) struct Disk {
    dir: PathBuf,
    limits: Limits,
    segments: Segments,
    /// `None` until the first tree is published.
    pub(super) recorder: Option<Recorder>,
    /// The last closed edge that was written, without its records.
    last: Option<Edge>,
    /// The version of the last edge, open or not; `None` while the log lacks one.
    end: Option<u64>,
    /// The time of day, which the caller keeps up to date.
    pub(super) now: u32,
    /// When the keeper's period began, and the bytes of the log that had been written by then.
    period: (u32, u64),
    memo: Memo,
    /// The segments that this daemon has seen and not deleted.
    expected: Vec<u64>,
    /// Whether a segment was closed or rewritten since the last upkeep.
    is_changed: bool,
    /// How often the index was removed since it was last complete, because the tree has another past.
    rebuilds: u32,
    /// Whether this node has missed changes since its last fetch.
    has_missed: bool,
    /// The size of what was last read into memory.
    pub(super) loaded: Peak,
}

impl Disk {
    pub(super) fn new(dir: PathBuf, limits: Limits, now: u32) -> Self {
        Self {
            segments: Segments::new(dir.clone(), limits),
            dir,
            limits,
            recorder: None,
            last: None,
            end: None,
            now,
            period: (now, 0),
            memo: Memo::default(),
            expected: Vec::new(),
            is_changed: true,
            rebuilds: 0,
            has_missed: false,
            loaded: Peak::default(),
        }
    }

    /// `None` if the log cannot be read.
    pub(super) fn read(&self, changes: Changes<'_>) -> Option<Log> {
        let log = readable(excerpt::read(&self.dir, &[], changes))?;
        self.loaded.observe(log.size());
        Some(log)
    }

    /// What the exchange needs of the last of these versions.
    pub(super) fn read_part(&self, (first, last): Window) -> Option<Log> {
        let most = PART_MAX.min(self.limits.step() / 2);
        self.read(Changes::Offered { first, last, most })
    }

    /// What [`Disk::begin`] needs of the log. If that cannot be read, recording begins with a state of unknown origin.
    pub(super) fn read_end(&self) -> Log {
        readable(segments::read_end(&self.dir)).unwrap_or_default()
    }

    /// Segments that cannot be listed count as deleted, so that nothing relies on them.
    fn numbers(&self) -> Vec<u64> {
        attempt("list the log", segments::numbers(&self.dir)).unwrap_or_default()
    }

    /// Continues the log with the tree that the daemon starts with.
    pub(super) fn begin(&mut self, mut log: Log, tree: &Arc<Tree>) {
        if !Recorder::can_continue(&log, tree) {
            log = self.read(Changes::All).unwrap_or(log);
        }
        let recorder = Recorder::new(&log, Arc::clone(tree), self.now);
        self.last = log
            .tip()
            .filter(|tip| tip.after == recorder.mark)
            .map(end_of);
        self.end = self.last.as_ref().map(|edge| edge.version);
        self.recorder = Some(recorder);
        self.expected = self.numbers();
        let limits = [self.limits.size, self.limits.age];
        // A higher limit has room for edges that earlier comparisons have left out.
        let is_raised = |memo: &Memo| limits[0] > memo.limits[0] || limits[1] > memo.limits[1];
        self.memo = match Memo::read(&self.dir).filter(|memo| !is_raised(memo)) {
            Some(memo) if memo.limits == limits => memo,
            earlier => Memo {
                limits,
                pruned: self.expected.first().copied().unwrap_or(self.now.into()),
                size: 0,
                compared: earlier.map(|memo| memo.compared).unwrap_or_default(),
            },
        };
        if self.last.is_none() {
            self.update_index();
        }
    }

    /// Records published trees; `steady` is for measuring ages. Returns their edges, and whether those were written.
    pub(super) fn record(&mut self, steps: Vec<Published>, steady: u64) -> (Round, io::Result<()>) {
        let (time, written) = (
            self.now.abs_diff(self.period.0),
            self.segments.written.saturating_sub(self.period.1),
        );
        if u64::from(time) >= self.limits.period() || written >= self.limits.step() {
            self.begin_period();
        }
        let Some(recorder) = &mut self.recorder else {
            return (Round::default(), Ok(()));
        };
        for step in steps {
            recorder.follow(step, steady, self.now);
        }
        let round = recorder.take_round();
        let written = self.write(&round);
        (round, written)
    }

    /// The versions of the tree that the last edge stands for.
    pub(super) fn covered(&self) -> Option<Covered> {
        Some(self.end?..=self.recorder.as_ref()?.tree.root().version)
    }

    fn begin_period(&mut self) {
        self.period = (self.now, self.segments.written);
        if let Some(recorder) = &mut self.recorder {
            recorder.keeper.begin_period();
        }
    }

    fn write(&mut self, round: &Round) -> io::Result<()> {
        let Some(end) = round.open.as_ref().or(round.edges.last()) else {
            return Ok(());
        };
        self.segments.reopen();
        let mut open = Vec::new();
        round.open.iter().for_each(|edge| edge.encode(&mut open));
        let written = self.append(round.edges.iter().chain(&round.open));
        let written = written.and_then(|()| self.segments.flush_open(open.len() as u64));
        let is_other_tree = round.edges.iter().any(|edge| edge.reach == Reach::Start);
        self.has_missed |= is_other_tree || round.edges.iter().any(Edge::is_bridge);
        if is_other_tree {
            self.forget_comparisons();
        }
        self.end = written.is_ok().then_some(end.version);
        if written.is_ok() {
            self.last = round.edges.last().map(end_of).or(self.last.take());
        } else if let Some(recorder) = &mut self.recorder {
            self.last.take_if(|_| is_other_tree);
            recorder.resume(self.last.as_ref(), self.now);
        }
        written
    }

    fn append<'a>(&mut self, edges: impl IntoIterator<Item = &'a Edge>) -> io::Result<()> {
        for edge in edges {
            if let Some(begun) = self.segments.append(edge, self.now.into())? {
                self.expected.push(begun);
                self.is_changed = true;
            }
        }
        Ok(())
    }

    /// Ends the open edge, so that all that the log has stays in it.
    fn close(&mut self) {
        if let Some(round) = self.recorder.as_mut().map(Recorder::close) {
            // If it fails, the next edge says that changes are missing.
            attempt("close the last edge", self.write(&round));
        }
    }

    /// Has the next edge go into a new segment.
    fn seal(&mut self) -> io::Result<()> {
        self.close();
        self.is_changed = true;
        self.segments.seal(self.now.into())
    }

    /// Has the index cover all that the log has now. If that has changed the tree's past, readers need more of the log, or
    /// all of it, until then.
    fn update_index(&mut self) {
        if index::exists(&self.dir) {
            // If it fails, the next segment is indexed all the same.
            attempt("close the last segment", self.seal());
        }
    }

    /// The next fetch compares the whole log.
    fn forget_comparisons(&mut self) {
        if !std::mem::take(&mut self.memo.compared).is_empty() {
            self.save_memo();
        }
    }

    fn save_memo(&self) {
        attempt("write to the index", self.memo.write(&self.dir));
    }

    /// Users may delete segments at any time.
    fn notice_deletions(&mut self) {
        let found = self.numbers();
        let is_gone = |number| found.binary_search(number).is_err();
        if self.expected.iter().any(is_gone) {
            self.forget_comparisons();
            self.begin_period();
        }
        self.expected = found;
    }

    /// Whether [`Disk::keep_up`] has work.
    pub(super) fn needs_upkeep(&self) -> bool {
        self.recorder.is_some() && (self.is_changed || self.has_aged())
    }

    fn has_aged(&self) -> bool {
        self.memo.pruned.abs_diff(self.now.into()) >= self.limits.period()
    }

    /// Does one step towards a complete index, and a log within its limits.
    pub(super) fn keep_up(&mut self) -> anyhow::Result<()> {
        self.notice_deletions();
        let has_worked = self.work();
        self.is_changed = matches!(has_worked, Ok(true));
        if let Err(error) = &has_worked {
            self.distrust_index(error);
            // The next segment or period brings another attempt.
            self.memo.pruned = self.now.into();
            self.segments.delete_excess()?;
        }
        self.expected = self.numbers();
        has_worked.map(drop)
    }

    /// Returns whether there was any work.
    fn work(&mut self) -> anyhow::Result<bool> {
        if self.memo.pruned > u64::from(self.now) + self.limits.period() {
            // While the clock was ahead, changes seemed too old to be fetched.
            self.forget_comparisons();
        }
        if self.segments.is_last_full()? {
            self.seal()?;
        }
        if self.index_some()? {
            return Ok(true);
        }
        let size = self.segments.size();
        let growth = size.saturating_sub(self.memo.size);
        let has_grown = growth >= self.limits.step() || growth > 0 && self.limits.is_full(size);
        if !has_grown && !self.has_aged() {
            return Ok(false);
        }
        self.seal()?;
        while self.index_some()? {}
        self.loaded.observe(size);
        if index::exists(&self.dir) && upkeep::prune(&self.dir, self.limits, self.now)? {
            let start = self.here(Reach::Start);
            self.append(&start)?;
            self.seal()?;
        }
        self.begin_period();
        (self.memo.pruned, self.memo.size) = (self.now.into(), self.segments.size());
        self.save_memo();
        Ok(true)
    }

    /// Returns whether the index lacked segments.
    fn index_some(&mut self) -> anyhow::Result<bool> {
        let Some(backlog) = Backlog::find(&self.dir)? else {
            self.rebuilds = 0;
            return Ok(false);
        };
        self.loaded.observe(self.segments.size());
        // If the batches of a new index contradict each other, the next one is built at once.
        let most = if self.rebuilds < 2 { BATCH } else { u64::MAX };
        if !backlog.index_some(&self.dir, &self.memo, most)? {
            index::remove(&self.dir)?;
            self.rebuilds += 1;
        }
        Ok(true)
    }

    /// Removes an index on which SQLite has failed, since it may be damaged.
    fn distrust_index(&self, error: &anyhow::Error) {
        let error = error.downcast_ref::<rusqlite::Error>();
        if error.is_some_and(|it| !index::is_locked(it)) {
            attempt("remove the index", index::remove(&self.dir));
        }
    }

    /// An edge that begins and ends in the present state.
    fn here(&self, reach: Reach) -> Option<Edge> {
        let recorder = self.recorder.as_ref()?;
        let version = recorder.tree.root().version;
        Some(Edge::at(reach, version, recorder.mark, self.now))
    }

    /// The last version that is in the index.
    pub(super) fn settled(&self) -> u64 {
        let last = Index::read(&self.dir).and_then(|index| index.last_version());
        last.ok().flatten().unwrap_or(0)
    }

    /// Reads the log in order to rewrite it, after all that is pending was written.
    pub(super) fn whole_log(&mut self) -> io::Result<Log> {
        if let Some(recorder) = &mut self.recorder {
            recorder.keeper.forget_contents();
        }
        self.close();
        self.loaded.observe(self.segments.size());
        excerpt::read(&self.dir, &[], Changes::All)
    }

    /// Erases records from all segments. The index goes first: its unused pages can have even paths that were pruned.
    pub(super) fn erase_all(&mut self, eraser: &Eraser) -> io::Result<()> {
        self.is_changed = true;
        index::remove(&self.dir)?;
        self.segments.rewrite(|log| eraser.erase_all(log))
    }

    /// Removes those versions of a subject that were replaced or removed by this version of the tree.
    pub(super) fn erase(&mut self, subject: &Subject, version: u64) -> io::Result<()> {
        let eraser = Eraser::for_subject(self.whole_log()?.entries(), subject, version);
        self.erase_all(&eraser)
    }

    /// Notes that the versions before a request must not come back from another node.
    pub(super) fn bar(&mut self, request: &Request) -> io::Result<()> {
        let in_cluster = self
            .recorder
            .as_ref()
            .is_some_and(|it| it.tree.root().writer != 0);
        let Some(mut edge) = self.here(Reach::Forget).filter(|_| in_cluster) else {
            return Ok(());
        };
        (edge.path, edge.since) = (request.order.subject.path(), request.version);
        self.append([&edge])?;
        self.segments.flush()?;
        // While the request is in the last segment, every fetch that brings an edge reads the whole log.
        self.seal()
    }
}

impl EdgeStore for Disk {
    fn catalog(&mut self, node: u32, versions: Option<Window>) -> Option<Catalog> {
        // A batch at a time takes less memory than reading all that the index lacks.
        let mut has_more = self.recorder.is_some();
        while has_more {
            let indexed = self.index_some().inspect_err(|it| self.distrust_index(it));
            has_more = attempt("index the log", indexed) == Some(true);
        }
        let Some(recorder) = &self.recorder else {
            return Some(Catalog::default());
        };
        let log = versions.map_or_else(|| self.read(Changes::All), |it| self.read_part(it))?;
        let mut catalog = Catalog::new(&log, &recorder.tree, recorder.mark, node);
        catalog.last = versions.filter(|_| log.is_excerpt()).map(|it| it.1);
        catalog.extent.settled = self.settled();
        Some(catalog)
    }

    fn room(&self) -> Room {
        let oldest = self.limits.oldest(self.now);
        let (size, compared) = (self.segments.size(), &self.memo.compared);
        Room::new(self.limits.size, size, oldest, compared)
    }

    fn compared(&mut self) -> &Compared {
        self.notice_deletions();
        &self.memo.compared
    }

    fn set_compared(&mut self, extents: Vec<(u32, Extent)>) {
        let earlier = self.memo.compared.clone();
        self.memo.compared.extend(extents);
        if self.memo.compared != earlier {
            self.save_memo();
        }
    }

    fn end_fetch(&mut self, count: usize) {
        if std::mem::take(&mut self.has_missed) || count > FETCHED_MAX {
            self.update_index();
        }
    }

    fn store(&mut self, edges: &[Edge]) -> io::Result<()> {
        if edges.is_empty() {
            return Ok(());
        }
        // It could not be replaced any more, and the next edge would lead past it.
        self.close();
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

/// Users may delete the directory of the log, which leaves an empty one.
fn readable(log: io::Result<Log>) -> Option<Log> {
    let warn = |error| tracing::warn!("cannot read the history of files: {error}");
    let found = segments::if_found(log).map_err(warn).ok()?;
    Some(found.unwrap_or_default())
}

fn end_of(edge: &Edge) -> Edge {
    Edge::at(edge.reach, edge.version, edge.after, edge.time)
}
