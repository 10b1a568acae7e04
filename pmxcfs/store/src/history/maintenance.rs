//! Maintenance of the log: indexing new segments, and pruning it to its limits.
//!
//! Every reader checks the length and time of each segment, so their number must not grow with the log. The daemon
//! therefore joins neighbours up to 1/64 of the size limit whenever it removes anything, or if there are more than 256.
//!
//! Pruning reads and indexes only the segments that it rewrites. The remaining ancestors stay ancestors, so the
//! chain is walked only where edges were removed.

use std::{collections::BTreeMap, fs::File, io, ops::Range, path::Path};

use anyhow::Result;
use bytes::BufMut as _;
use pmxcfs_core::{
    merge::paths::is_status,
    wire::{DecodeError, Reader},
};

use super::{
    chain::Chain,
    edge::{Checksum, Edge, Log},
    excerpt::{Excerpt, Source},
    extent::{Compared, Extent},
    index::{self, Index, LOOSE},
    lag,
    record::{Kind, list, put_list},
    retention::{Id, Indexed, Plan, SERIES_MIN, samples},
    segments::{self, Limits, Stat},
};

/// With more segments than this, pruning joins them even if nothing is removed.
const SEGMENTS_MAX: usize = 256;

/// The daemon's state about its log, which the index keeps across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SavedState {
    /// The size and the age limit under which the rest was noted.
    pub(super) limits: [u64; 2],
    /// When the log was last pruned, and its size after that.
    pub(super) pruned: u64,
    pub(super) size: u64,
    pub(super) compared: Compared,
}

impl SavedState {
    /// Reads it from the index, if that matches the log.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        let index = Index::read(dir).ok()?;
        index.uncovered(&segments::list(dir).ok()?)?;
        Self::decode(&mut Reader::new(index.memo().ok()??.into())).ok()
    }

    /// Stores it in the index, unless the log is too small to have one.
    pub(super) fn write(&self, dir: &Path) -> Result<()> {
        if index::exists(dir) {
            let index = Index::write(dir)?;
            for file in index.uncovered(&segments::list(dir)?).unwrap_or_default() {
                sync(dir, file)?;
            }
            index.set_memo(&self.encode())?;
            index.commit()?;
        }
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [self.limits[0], self.limits[1], self.pruned, self.size] {
            out.put_u64_le(number);
        }
        put_list(
            &mut out,
            &Vec::from_iter(&self.compared),
            |out, (node, extent)| {
                out.put_u32_le(**node);
                extent.encode(out);
            },
        );
        out
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            limits: [reader.u64()?, reader.u64()?],
            pruned: reader.u64()?,
            size: reader.u64()?,
            compared: BTreeMap::from_iter(list(reader, |it| Ok((it.u32()?, Extent::decode(it)?)))?),
        })
    }
}

/// Syncs a segment: after a power failure, the index must not be ahead of the log.
fn sync(dir: &Path, file: Stat) -> io::Result<()> {
    File::open(segments::path(dir, file.number))?.sync_data()
}

/// The segments that the index should cover and does not: all but the last one, which still grows.
pub(super) struct Backlog {
    index: Index,
    closed: Vec<Stat>,
}

impl Backlog {
    /// Finds them; `None` if there are none. An index of another log is deleted.
    pub(super) fn find(dir: &Path) -> Result<Option<Self>> {
        let files = segments::list(dir)?;
        let Some(&last) = files.last().filter(|_| files.len() > 1) else {
            index::remove(dir)?;
            return Ok(None);
        };
        let mut index = Index::write(dir)?;
        let mut closed = index.uncovered(&files).unwrap_or_default();
        if closed.pop() != Some(last) {
            drop(index);
            index::remove(dir)?;
            (index, closed) = (Index::write(dir)?, files[..files.len() - 1].to_vec());
        }
        Ok((!closed.is_empty()).then_some(Self { index, closed }))
    }

    /// Indexes the newest of them, since the chain is found from its end: about `most` bytes, or one larger segment in
    /// batches of that size. Returns `false` if the chain no longer has all that the index has in it.
    pub(super) fn index_some(mut self, dir: &Path, memo: &SavedState, most: u64) -> Result<bool> {
        segments::check_room(&File::open(dir)?)?;
        let (mut batch, mut size, mut total) = (Vec::new(), 0, 0);
        while let Some(file) = self.closed.pop().filter(|_| total < most) {
            sync(dir, file)?;
            total += file.len;
            for piece in segments::pieces(dir, file, most)?.into_iter().rev() {
                if size >= most {
                    if !add(dir, &mut self.index, std::mem::take(&mut batch), &[])? {
                        return Ok(false);
                    }
                    size = 0;
                }
                size += piece.end - piece.start;
                batch.push((file, piece));
            }
        }
        if !add(dir, &mut self.index, batch, &[])? {
            return Ok(false);
        }
        self.index.set_memo(&memo.encode())?;
        self.index.commit()?;
        Ok(true)
    }
}

/// A segment, and a range of its bytes.
type Piece = (Stat, Range<u64>);

/// Adds pieces of segments to the index, and updates which edges are ancestors. `exposed`: the states that have lost an
/// incoming edge, so that another one may take its place. Returns whether the chain still has all that the index has in it.
fn add(dir: &Path, index: &mut Index, pieces: Vec<Piece>, exposed: &[Checksum]) -> Result<bool> {
    lag::report_progress(dir);
    let (mut excerpt, mut batch) = (Excerpt::new(dir, index), Vec::new());
    excerpt.needs_content = false;
    for (file, piece) in pieces {
        let (number, offset) = (file.number, piece.start.try_into()?);
        let content = segments::piece(dir, number, &piece)?;
        batch.push((file, excerpt.add_piece(number, offset, content)));
    }
    for checksum in exposed {
        excerpt.add(index.non_ancestors_into(*checksum)?)?;
    }
    let (log, sources) = excerpt.finish(0..=u64::MAX)?;
    let chain = log.tip().map(|tip| Chain::to(&log, tip));
    if chain.as_ref().is_some_and(|chain| !chain.is_exact) {
        return Ok(false);
    }
    let (past, stretches) = chain.map(|it| (it.edges, it.stretches)).unwrap_or_default();
    let mut by_segment = BTreeMap::<u64, Vec<_>>::new();
    for (at, (source, edge)) in sources.into_iter().zip(&log.edges).enumerate() {
        let is_ancestor = past.contains(&at);
        match source {
            Source::Index(id) => index.set_ancestor(id, is_ancestor)?,
            Source::Segment(number, bytes) => {
                let edges = by_segment.entry(number).or_default();
                edges.push((bytes, edge, is_ancestor));
            }
        }
    }
    for (file, loose) in batch {
        let edges = by_segment.remove(&file.number).unwrap_or_default();
        index.add_piece(file, &loose, edges.into_iter())?;
    }
    index.set_stretches(&stretches)?;
    Ok(true)
}

/// Prunes a log whose index covers all but its last, empty segment. Returns whether the log may no longer say which
/// state the tree is in.
pub(super) fn prune(dir: &Path, limits: Limits, now: u32) -> Result<bool> {
    let (mut index, mut files) = (Index::write(dir)?, segments::list(dir)?);
    files.pop();
    let (edges, mut sampled) = (index.edges()?, Vec::new());
    for (path, count) in index.paths()? {
        if is_status(&path) || count >= SERIES_MIN as u64 {
            let samples = samples(&path, index.changes_of(&path)?);
            sampled.extend((!samples.is_empty()).then_some((path, samples)));
        }
    }
    let (plan, mut places) = (Plan::new(&edges, &sampled, limits, now), BTreeMap::new());
    for edge in &edges {
        places.insert(index.place(edge.id)?, edge);
    }
    let mut pruning = Pruning { plan, places };
    if files.iter().all(|file| pruning.keeps(file)) && files.len() <= SEGMENTS_MAX {
        return Ok(false);
    }
    let loses_tip = index.tip()?.is_some_and(|tip| pruning.plan.changes(tip));
    let runs = pruning.runs(files, limits.joined());
    let mut fits = !pruning.plan.thins_overlap(&edges);
    index.remove_segments(&runs.concat())?;
    segments::remove_leftovers(dir)?;
    for run in runs {
        fits &= pruning.rewrite(dir, &run, &mut index)?;
    }
    index.shorten_stretches()?;
    let changed = edges.iter().filter(|edge| pruning.plan.changes(edge.id));
    let exposed = Vec::from_iter(changed.map(|edge| edge.end.1));
    match fits && index.tip()?.is_some() && add(dir, &mut index, Vec::new(), &exposed)? {
        true => index.commit()?,
        false => index::remove(dir)?,
    }
    Ok(loses_tip)
}

struct Pruning<'a> {
    plan: Plan,
    /// The edges of the log, by segment and offset.
    places: BTreeMap<(u64, usize), &'a Indexed>,
}

impl Pruning<'_> {
    /// The edges of a segment that begin before an offset.
    fn edges(&self, file: &Stat, end: usize) -> impl Iterator<Item = &Indexed> {
        let edges = self.places.range((file.number, 0)..(file.number, end));
        edges.map(|(_, edge)| *edge)
    }

    /// Whether a segment has edges, all of which stay as they are.
    fn keeps(&self, file: &Stat) -> bool {
        let mut edges = self.edges(file, usize::MAX).peekable();
        edges.peek().is_some() && !edges.any(|edge| self.plan.changes(edge.id))
    }

    /// The segments to rewrite, in runs of neighbours that are joined into `most` bytes.
    fn runs(&self, files: Vec<Stat>, most: u64) -> Vec<Vec<Stat>> {
        let (mut runs, mut size) = (Vec::<Vec<Stat>>::new(), 0);
        for file in files {
            let left = self.edges(&file, usize::MAX).map(|it| self.plan.left(it));
            let is_large = self.keeps(&file) && file.len >= most / 2;
            let len = if is_large { most + 1 } else { left.sum() };
            size += len;
            if let Some(run) = runs.last_mut().filter(|_| size <= most) {
                run.push(file);
            } else {
                runs.push(vec![file]);
                size = len;
            }
        }
        runs.retain(|run| run.len() > 1 || !self.keeps(&run[0]));
        runs
    }

    /// Replaces a run with what stays of it, and indexes that. Returns whether the run had all edges that the index knew:
    /// damage can make a hole.
    fn rewrite(&mut self, dir: &Path, run: &[Stat], index: &mut Index) -> Result<bool> {
        let mut left = Vec::from_iter(self.plan.start.take().map(|start| (start, true)));
        let (mut kept, mut is_intact) = (Log::default(), true);
        for file in run {
            let mut log = Log::default();
            let places = log.read_placed(segments::content(dir, file.number)?);
            let lens = places.iter().map(|bytes| bytes.len() as u64);
            is_intact &= lens.eq(self.edges(file, LOOSE).map(|edge| edge.len));
            let indexed = |offset| self.places.get(&(file.number, offset));
            if !indexed(LOOSE).is_some_and(|it| self.plan.changes(it.id)) {
                kept.loose.append(&mut log.loose);
            }
            for (bytes, edge) in places.into_iter().zip(log.edges) {
                left.extend(match indexed(bytes.start) {
                    Some(it) => pruned(&self.plan, it.id, edge).zip(Some(it.is_ancestor)),
                    None => Some((edge, false)),
                });
            }
        }
        let mut content = kept.encode();
        let placed = Vec::from_iter(left.iter().map(|(edge, is_ancestor)| {
            let start = content.len();
            edge.encode(&mut content);
            (start..content.len(), edge, *is_ancestor)
        }));
        if let Some(file) = segments::replace(dir, run, &content)? {
            index.add_piece(file, &kept.loose, placed.into_iter())?;
        }
        Ok(is_intact)
    }
}

/// What a plan leaves of an edge.
fn pruned(plan: &Plan, id: Id, mut edge: Edge) -> Option<Edge> {
    let Some(paths) = plan
        .thinned
        .get(&id)
        .filter(|_| !plan.dropped.contains(&id))
    else {
        return (!plan.changes(id)).then_some(edge);
    };
    edge.entries.retain_mut(|entry| {
        let leaves_gap = paths.get(&entry.record.path).copied();
        if leaves_gap.is_some() && entry.kind != Kind::Gap {
            *entry = entry.clone().omitted();
        }
        leaves_gap != Some(false)
    });
    (!edge.is_idle() || !edge.entries.is_empty()).then_some(edge)
}
