//! The log of this node, and the recorder that appends to it.

use std::{borrow::Cow, io, path::PathBuf, sync::Arc};

use corosync_os::memory::Peak;
use pmxcfs_core::memdb::Tree;

use super::{
    changes::Published,
    coverage::Covered,
    edge::{Edge, EdgeKind, Log},
    excerpt::{self, Changes},
    exchange::{Capacity, Catalog, EdgeStore, Window},
    extent::{Compared, Extent},
    forget::{self, Eraser, Request, Subject},
    index::{self, Index},
    log_failure,
    maintenance::{self, Backlog, SavedState},
    recorder::{Batch, Recorder},
    segments::{self, BATCH, Limits, Segments},
};

/// The number of bytes that the exchange reads from the log at once; fewer under a low size limit.
const PART_MAX: u64 = 1 << 20;
/// If a fetch brings more edges, they are indexed at once. Until then, every reader also loads their neighbours.
const FETCHED_MAX: usize = 32;

/// This node's log on disk, with its recorder and the state of its maintenance.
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
    /// When the selector's period began, and the bytes of the log that had been written by then.
    period: (u32, u64),
    memo: SavedState,
    /// The segments that this daemon has seen and not deleted.
    expected: Vec<u64>,
    /// Whether a segment was closed or rewritten since the last maintenance.
    is_changed: bool,
    /// How often the index was removed since it was last complete, because the tree's ancestry has changed.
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
            memo: SavedState::default(),
            expected: Vec::new(),
            is_changed: true,
            rebuilds: 0,
            has_missed: false,
            loaded: Peak::default(),
        }
    }

    /// An excerpt of the log; `None` if it cannot be read.
    pub(super) fn read(&self, changes: Changes<'_>) -> Option<Log> {
        let log = readable(excerpt::read(&self.dir, &[], changes))?;
        self.loaded.observe(log.size());
        Some(log)
    }

    /// The excerpt that the exchange needs for the newest of these versions.
    pub(super) fn read_part(&self, (first, last): Window) -> Option<Log> {
        let most = PART_MAX.min(self.limits.step() / 2);
        self.read(Changes::Offered { first, last, most })
    }

    /// The end of the log, for [`Disk::begin`]. If that cannot be read, recording begins with a state of unknown origin.
    pub(super) fn read_end(&self) -> Log {
        readable(segments::read_end(&self.dir)).unwrap_or_default()
    }

    /// Segments that cannot be listed count as deleted, so that nothing relies on them.
    fn numbers(&self) -> Vec<u64> {
        log_failure("list the log", segments::numbers(&self.dir)).unwrap_or_default()
    }

    /// Continues the log with the tree that the daemon starts with.
    pub(super) fn begin(&mut self, mut log: Log, tree: &Arc<Tree>) {
        if !Recorder::can_continue(&log, tree) {
            log = self.read(Changes::All).unwrap_or(log);
        }
        let recorder = Recorder::new(&log, Arc::clone(tree), self.now);
        self.last = log
            .tip()
            .filter(|tip| tip.after == recorder.checksum)
            .map(end_of);
        self.end = self.last.as_ref().map(|edge| edge.version);
        self.recorder = Some(recorder);
        self.expected = self.numbers();
        let limits = [self.limits.size, self.limits.age];
        // A higher limit has room for edges that earlier comparisons have left out.
        let is_raised =
            |memo: &SavedState| limits[0] > memo.limits[0] || limits[1] > memo.limits[1];
        self.memo = match SavedState::read(&self.dir).filter(|memo| !is_raised(memo)) {
            Some(memo) if memo.limits == limits => memo,
            earlier => SavedState {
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
    pub(super) fn record(&mut self, steps: Vec<Published>, steady: u64) -> (Batch, io::Result<()>) {
        let (time, written) = (
            self.now.abs_diff(self.period.0),
            self.segments.written.saturating_sub(self.period.1),
        );
        if u64::from(time) >= self.limits.period() || written >= self.limits.step() {
            self.begin_period();
        }
        let Some(recorder) = &mut self.recorder else {
            return (Batch::default(), Ok(()));
        };
        for step in steps {
            recorder.follow(step, steady, self.now);
        }
        let batch = recorder.take_batch();
        let written = self.write(&batch);
        (batch, written)
    }

    /// The versions in which the tree had the state of the last edge.
    pub(super) fn covered(&self) -> Option<Covered> {
        Some(self.end?..=self.recorder.as_ref()?.tree.root().version)
    }

    fn begin_period(&mut self) {
        self.period = (self.now, self.segments.written);
        if let Some(recorder) = &mut self.recorder {
            recorder.selector.begin_period();
        }
    }

    fn write(&mut self, batch: &Batch) -> io::Result<()> {
        let Some(end) = batch.open.as_ref().or(batch.edges.last()) else {
            return Ok(());
        };
        self.segments.reopen();
        let mut open = Vec::new();
        batch.open.iter().for_each(|edge| edge.encode(&mut open));
        let written = self.append(batch.edges.iter().chain(&batch.open));
        let written = written.and_then(|()| self.segments.flush_open(open.len() as u64));
        let is_other_tree = batch.edges.iter().any(|edge| edge.kind == EdgeKind::Start);
        self.has_missed |= is_other_tree || batch.edges.iter().any(Edge::is_bridge);
        if is_other_tree {
            self.forget_comparisons();
        }
        self.end = written.is_ok().then_some(end.version);
        if written.is_ok() {
            self.last = batch.edges.last().map(end_of).or(self.last.take());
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

    /// Closes the open edge, so that it is no longer overwritten.
    fn close(&mut self) {
        if let Some(batch) = self.recorder.as_mut().map(Recorder::close) {
            // If it fails, the next edge says that changes are missing.
            log_failure("close the last edge", self.write(&batch));
        }
    }

    /// Closes the last segment; the next edge starts a new one.
    fn seal(&mut self) -> io::Result<()> {
        self.close();
        self.is_changed = true;
        self.segments.seal(self.now.into())
    }

    /// Schedules the whole log for indexing. If the tree's ancestry has changed, readers load more of the log, or
    /// all of it, until then.
    fn update_index(&mut self) {
        if index::exists(&self.dir) {
            // If it fails, the next segment is indexed all the same.
            log_failure("close the last segment", self.seal());
        }
    }

    /// Makes the next fetch compare the whole log.
    fn forget_comparisons(&mut self) {
        if !std::mem::take(&mut self.memo.compared).is_empty() {
            self.save_state();
        }
    }

    fn save_state(&self) {
        log_failure("write to the index", self.memo.write(&self.dir));
    }

    /// Detects deleted segments: users may delete them at any time.
    fn notice_deletions(&mut self) {
        let found = self.numbers();
        let is_gone = |number| found.binary_search(number).is_err();
        if self.expected.iter().any(is_gone) {
            self.forget_comparisons();
            self.begin_period();
        }
        self.expected = found;
    }

    /// Whether [`Disk::maintain`] has work.
    pub(super) fn needs_maintenance(&self) -> bool {
        self.recorder.is_some() && (self.is_changed || self.has_aged())
    }

    fn has_aged(&self) -> bool {
        self.memo.pruned.abs_diff(self.now.into()) >= self.limits.period()
    }

    /// Does one step towards a complete index, and a log within its limits.
    pub(super) fn maintain(&mut self) -> anyhow::Result<()> {
        self.notice_deletions();
        let has_worked = self.work();
        self.is_changed = matches!(has_worked, Ok(true));
        if let Err(error) = &has_worked {
            self.remove_failed_index(error);
            // The next segment or period brings another attempt.
            self.memo.pruned = self.now.into();
            self.segments.delete_excess()?;
        }
        self.expected = self.numbers();
        has_worked.map(drop)
    }

    /// Indexes or prunes, if either is due. Returns whether it did.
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
        if index::exists(&self.dir) && maintenance::prune(&self.dir, self.limits, self.now)? {
            let start = self.edge_at_tip(EdgeKind::Start);
            self.append(&start)?;
            self.seal()?;
        }
        self.begin_period();
        (self.memo.pruned, self.memo.size) = (self.now.into(), self.segments.size());
        self.save_state();
        Ok(true)
    }

    /// Indexes one batch of segments. Returns whether there were any.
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
    fn remove_failed_index(&self, error: &anyhow::Error) {
        let error = error.downcast_ref::<rusqlite::Error>();
        if error.is_some_and(|it| !index::is_locked(it)) {
            log_failure("remove the index", index::remove(&self.dir));
        }
    }

    /// An edge that begins and ends in the current state.
    fn edge_at_tip(&self, kind: EdgeKind) -> Option<Edge> {
        let recorder = self.recorder.as_ref()?;
        let version = recorder.tree.root().version;
        Some(Edge::at(kind, version, recorder.checksum, self.now))
    }

    /// The last version that is in the index.
    pub(super) fn indexed_until(&self) -> u64 {
        let last = Index::read(&self.dir).and_then(|index| index.last_version());
        last.ok().flatten().unwrap_or(0)
    }

    /// Reads the log in order to rewrite it, after all that is pending was written.
    pub(super) fn whole_log(&mut self) -> io::Result<Log> {
        if let Some(recorder) = &mut self.recorder {
            recorder.selector.forget_contents();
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

    /// Records a tombstone, so that the versions from before a request are not fetched back from another node.
    pub(super) fn record_tombstone(&mut self, request: &Request) -> io::Result<()> {
        let in_cluster = self
            .recorder
            .as_ref()
            .is_some_and(|it| it.tree.root().writer != 0);
        let Some(mut edge) = self.edge_at_tip(EdgeKind::Forget).filter(|_| in_cluster) else {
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
            let indexed = self
                .index_some()
                .inspect_err(|it| self.remove_failed_index(it));
            has_more = log_failure("index the log", indexed) == Some(true);
        }
        let Some(recorder) = &self.recorder else {
            return Some(Catalog::default());
        };
        let log = versions.map_or_else(|| self.read(Changes::All), |it| self.read_part(it))?;
        let mut catalog = Catalog::new(&log, &recorder.tree, recorder.checksum, node);
        catalog.last = versions.filter(|_| log.is_excerpt()).map(|it| it.1);
        catalog.extent.indexed_until = self.indexed_until();
        Some(catalog)
    }

    fn room(&self) -> Capacity {
        let oldest = self.limits.oldest(self.now);
        let (size, compared) = (self.segments.size(), &self.memo.compared);
        Capacity::new(self.limits.size, size, oldest, compared)
    }

    fn compared(&mut self) -> &Compared {
        self.notice_deletions();
        &self.memo.compared
    }

    fn set_compared(&mut self, extents: Vec<(u32, Extent)>) {
        let earlier = self.memo.compared.clone();
        self.memo.compared.extend(extents);
        if self.memo.compared != earlier {
            self.save_state();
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
        // The open edge cannot be overwritten once others follow it, and the next edge would bypass it.
        self.close();
        for edge in edges.iter().filter(|edge| edge.kind == EdgeKind::Forget) {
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
    Edge::at(edge.kind, edge.version, edge.after, edge.time)
}
