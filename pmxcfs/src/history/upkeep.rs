//! Keeps the index up to date, and the log within its limits.
//!
//! Every reader checks the length and time of each segment, so their number must not grow with the log. The daemon
//! therefore joins neighbours up to 1/64 of the size limit whenever it removes anything, or if there are more than 256.

use std::{collections::BTreeMap, fs::File, io, ops::Range, path::Path};

use anyhow::Result;
use bytes::BufMut as _;

use super::{
    behind,
    chain::Chain,
    edge::{Edge, Log},
    excerpt::{Excerpt, Source},
    extent::{Compared, Extent},
    index::{self, Index, LOOSE},
    record::{Kind, list, put_list},
    retention::{Id, Plan, SERIES_MIN, samples},
    segments::{self, Limits, Rewriter, Stat},
};
use crate::{
    merge::paths::is_status,
    wire::{DecodeError, Reader},
};

/// With more segments than this, pruning joins them even if nothing leaves the log.
const SEGMENTS_MAX: usize = 256;

/// What the daemon remembers about its log, in the index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Memo {
    /// The size and the age limit under which the rest was noted.
    pub(super) limits: [u64; 2],
    /// When the log was last pruned, and its size after that.
    pub(super) pruned: u64,
    pub(super) size: u64,
    pub(super) compared: Compared,
}

impl Memo {
    /// The memo in an index that fits its log.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        let index = Index::read(dir).ok()?;
        index.uncovered(&segments::list(dir).ok()?)?;
        Self::decode(&mut Reader::new(index.memo().ok()??.into())).ok()
    }

    /// Does nothing while the log is too small to have an index.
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

/// After a power failure, the index must not know more than the log.
fn sync(dir: &Path, file: Stat) -> io::Result<()> {
    File::open(segments::path(dir, file.number))?.sync_data()
}

/// The segments that the index should cover and does not: all but the last one, which still grows.
pub(super) struct Backlog {
    index: Index,
    closed: Vec<Stat>,
}

impl Backlog {
    /// `None` if there are none. An index of another log is deleted.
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
    pub(super) fn index_some(mut self, dir: &Path, memo: &Memo, most: u64) -> Result<bool> {
        segments::check_room(&File::open(dir)?)?;
        let (mut batch, mut size, mut total) = (Vec::new(), 0, 0);
        while let Some(file) = self.closed.pop().filter(|_| total < most) {
            sync(dir, file)?;
            total += file.len;
            for piece in segments::pieces(dir, file, most)?.into_iter().rev() {
                if size >= most {
                    if !self.add(dir, std::mem::take(&mut batch))? {
                        return Ok(false);
                    }
                    size = 0;
                }
                size += piece.end - piece.start;
                batch.push((file, piece));
            }
        }
        if !self.add(dir, batch)? {
            return Ok(false);
        }
        self.index.set_memo(&memo.encode())?;
        self.index.commit()?;
        Ok(true)
    }

    /// Adds pieces of segments to the index. Returns whether they fit its chain.
    fn add(&mut self, dir: &Path, pieces: Vec<(Stat, Range<u64>)>) -> Result<bool> {
        behind::report_progress(dir);
        let (mut excerpt, mut batch) = (Excerpt::new(dir, &self.index), Vec::new());
        excerpt.needs_content = false;
        for (file, piece) in pieces {
            let (number, offset) = (file.number, piece.start.try_into()?);
            let content = segments::piece(dir, number, &piece)?;
            batch.push((file, excerpt.add_piece(number, offset, content)));
        }
        let (log, sources) = excerpt.finish()?;
        let chain = log.tip().map(|tip| Chain::to(&log, tip));
        if chain.as_ref().is_some_and(|chain| !chain.is_exact) {
            return Ok(false);
        }
        let (past, stretches) = chain.map(|it| (it.edges, it.stretches)).unwrap_or_default();
        let mut by_segment = BTreeMap::<u64, Vec<_>>::new();
        for (at, (source, edge)) in sources.into_iter().zip(&log.edges).enumerate() {
            let is_past = past.contains(&at);
            match source {
                Source::Index(id) => self.index.set_past(id, is_past)?,
                Source::Segment(number, bytes) => {
                    by_segment
                        .entry(number)
                        .or_default()
                        .push((bytes, edge, is_past));
                }
            }
        }
        for (file, loose) in batch {
            let edges = by_segment.remove(&file.number).unwrap_or_default();
            self.index.add_piece(file, &loose, edges.into_iter())?;
        }
        self.index.set_stretches(&stretches)?;
        Ok(true)
    }
}

/// Prunes a log whose index covers all but its last, empty segment. Returns whether the log may no longer say which
/// state the tree is in.
pub(super) fn prune(dir: &Path, limits: Limits, now: u32) -> Result<bool> {
    let (index, mut files) = (Index::read(dir)?, segments::list(dir)?);
    files.pop();
    let (edges, mut sampled) = (index.edges()?, Vec::new());
    for (path, count) in index.paths()? {
        if is_status(&path) || count >= SERIES_MIN as u64 {
            let samples = samples(&path, index.changes_of(&path)?);
            sampled.extend((!samples.is_empty()).then_some((path, samples)));
        }
    }
    let plan = Plan::new(&edges, &sampled, limits, now);
    let is_changed = |id: &Id| plan.dropped.contains(id) || plan.thinned.contains_key(id);
    let loses_tip = index.tip()?.as_ref().is_some_and(is_changed);
    // The changed edges of each segment that has any edges, by offset.
    let mut changed = BTreeMap::<u64, BTreeMap<usize, Id>>::new();
    for edge in edges {
        let (number, offset) = index.place(edge.id)?;
        let of_segment = changed.entry(number).or_default();
        of_segment.extend(is_changed(&edge.id).then_some((offset, edge.id)));
    }
    drop(index);
    let is_kept = |file: &Stat| changed.get(&file.number).is_some_and(BTreeMap::is_empty);
    if files.iter().all(is_kept) && files.len() <= SEGMENTS_MAX {
        return Ok(false);
    }
    index::remove(dir)?;
    let (mut rewriter, mut start) = (Rewriter::new(dir, limits)?, plan.start.clone());
    for file in files {
        if is_kept(&file) && start.is_none() {
            rewriter.keep(file)?;
            continue;
        }
        let mut log = Log::default();
        let places = log.read_placed(segments::content(dir, file.number)?);
        let id_at = |offset| changed.get(&file.number)?.get(&offset).copied();
        if id_at(LOOSE).is_some() {
            log.loose.clear();
        }
        let edges = places.into_iter().zip(std::mem::take(&mut log.edges));
        let left = edges.filter_map(|(bytes, edge)| match id_at(bytes.start) {
            Some(id) => pruned(&plan, id, edge),
            None => Some(edge),
        });
        log.edges = start.take().into_iter().chain(left).collect();
        rewriter.replace(file, &log.encode())?;
    }
    rewriter.flush()?;
    Ok(loses_tip)
}

/// What a plan leaves of an edge.
fn pruned(plan: &Plan, id: Id, mut edge: Edge) -> Option<Edge> {
    let paths = plan
        .thinned
        .get(&id)
        .filter(|_| !plan.dropped.contains(&id))?;
    edge.entries.retain_mut(|entry| {
        let leaves_gap = paths.get(&entry.record.path).copied();
        if leaves_gap.is_some() && entry.kind != Kind::Gap {
            *entry = entry.clone().omitted();
        }
        leaves_gap != Some(false)
    });
    (!edge.is_idle() || !edge.entries.is_empty()).then_some(edge)
}
