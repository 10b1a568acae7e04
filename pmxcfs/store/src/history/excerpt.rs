//! Excerpts: the part of the log that a query needs, loaded with the help of the index.
//!
//! The index has the chain of its own segments: which edges are part of it, and the stretches that they make up. An
//! excerpt has the wanted edges, the segments that the index does not cover, and the heads of all starts and bridges. Edges
//! connect only at states. So for each edge that is no indexed ancestor, the excerpt also has its indexed neighbours,
//! and the walk takes the same steps there as in the whole log.
//!
//! Invariant: an excerpt is used only if its chain still has every stretch of the index. Otherwise the whole log is read.
//!
//! The daemon then builds the index again when it closes the segment. It does that at once after it has started with
//! another tree, or has fetched what it missed or more than a few edges.
//!
//! `restore --at` and the lists of recent changes go back until they have enough. These read the whole log: `forget`,
//! the list of all changes, a restore to before an edge of unknown changes, and all commands while the log has records
//! of version 0.1.0. So does a daemon that starts with a tree which the end of its log does not explain, or that is
//! asked by a node which has forgotten a path that it has not.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    fs::File,
    io,
    ops::{Range, RangeInclusive},
    os::unix::fs::FileExt as _,
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use pmxcfs_core::memdb::inside;

use super::{
    chain::Chain,
    current_tree::CurrentTree,
    edge::{Checksum, Edge, EdgeKind, Log, Point, Stretch},
    index::Index,
    record::{Entry, Event},
    retention::Id,
    segments::{self, Stat},
};

/// Which changes of other files a reader wants. [`Log::since`] says where they begin.
#[derive(Clone, Copy, Debug)]
pub enum Changes<'a> {
    /// Only the versions of the files that it has named.
    None,
    /// The whole log.
    All,
    /// At least so many of the last ones in a directory, and what they have replaced in this tree.
    Last(&'a [u8], u64, &'a dyn CurrentTree),
    /// Those since a version, and what they have replaced in this tree.
    Undone(u64, &'a dyn CurrentTree),
    /// For the exchange: all edges that say anything about the versions up to `last`, as far back as `first` or as these
    /// versions have about `most` bytes.
    Offered {
        /// The lowest version of interest.
        first: u64,
        /// The highest one.
        last: u64,
        /// The limit in bytes.
        most: u64,
    },
}

/// Reads all versions of the files at these `paths`, and of all that was in these directories.
pub(super) fn read(dir: &Path, paths: &[&[u8]], changes: Changes<'_>) -> io::Result<Log> {
    loop {
        // In this order, the index cannot cover more than the files that were listed.
        let index = Index::read(dir).ok();
        let files = segments::list(dir)?;
        let part = index.and_then(|it| Excerpt::new(dir, &it).read(&files, paths, changes).ok());
        let log = part.map_or_else(|| segments::read(dir, &files), Ok)?;
        // Otherwise the daemon has pruned the log in the meantime.
        if segments::are_intact(dir, &files)? {
            return Ok(log);
        }
    }
}

/// Where an edge of an excerpt is from.
#[derive(Clone, Debug)]
pub(super) enum Source {
    Index(Id),
    /// The number of a segment that the index lacks, and the bytes in it.
    Segment(u64, Range<usize>),
}

/// The loader of an excerpt.
pub(super) struct Excerpt<'a> {
    dir: &'a Path,
    index: &'a Index,
    /// Whether the content of files is needed. If not, only the chain of the excerpt is of use.
    pub(super) needs_content: bool,
    /// Its edges are in the order in which they were added.
    log: Log,
    /// The source and the index of each, by segment and offset, which is the order of the whole log.
    slots: BTreeMap<(u64, usize), (Source, usize)>,
    /// The states whose adjacent edges are still to be loaded, and those for which that is done.
    waiting: Vec<Point>,
    loaded: BTreeSet<Point>,
    /// The states whose incoming edges have all been loaded.
    expanded: BTreeSet<Checksum>,
    /// A cache of whether the index has each state.
    is_indexed: BTreeMap<Checksum, bool>,
}

impl<'a> Excerpt<'a> {
    pub(super) fn new(dir: &'a Path, index: &'a Index) -> Self {
        Self {
            dir,
            index,
            needs_content: true,
            log: Log::default(),
            slots: BTreeMap::new(),
            waiting: Vec::new(),
            loaded: BTreeSet::new(),
            expanded: BTreeSet::new(),
            is_indexed: BTreeMap::new(),
        }
    }

    /// Loads the excerpt; fails if the whole log is needed.
    fn read(mut self, files: &[Stat], paths: &[&[u8]], changes: Changes<'_>) -> Result<Log> {
        let index = self.index;
        let uncovered = index.uncovered(files).context("another log")?;
        ensure!(!matches!(changes, Changes::All) && !paths.contains(&&b""[..]));
        ensure!(!index.has_old()?);
        for file in &uncovered {
            let loose = self.add_piece(file.number, 0, segments::content(self.dir, file.number)?);
            self.log.loose.extend(loose);
        }
        let since = match changes {
            Changes::None => u64::MAX,
            Changes::All => 0,
            Changes::Last(dir, count, _) => self.version_back(dir, count)?,
            Changes::Undone(version, _) => version,
            Changes::Offered { first, last, most } => {
                // Each part has all that the index lacks, which must not be most of the work.
                let most = most.max(uncovered.iter().map(|it| it.len).sum());
                index.first_within(first, last, most)?
            }
        };
        let dir = match changes {
            Changes::Last(dir, ..) => dir,
            _ => b"",
        };
        let is_part = matches!(changes, Changes::Offered { .. }) || !dir.is_empty();
        ensure!(since > 0 || is_part);
        let mut wanted = match (changes, dir) {
            (Changes::Offered { last, .. }, _) => index.edges_about(since, last)?,
            (_, []) => index.edges_since(since)?,
            (_, dir) => index.edges_of(dir, since)?,
        };
        for path in paths {
            wanted.extend(index.edges_of(path, 0)?);
        }
        self.add(wanted)?;
        if let Changes::Undone(_, tree) | Changes::Last(.., tree) = changes {
            self.add_replaced(dir, since, tree)?;
        }
        let (mut log, _) = self.finish(match changes {
            Changes::Offered { last, .. } => since..=last,
            _ => 0..=u64::MAX,
        })?;
        log.since = since;
        ensure!(log.tip().is_some_and(|tip| Chain::to(&log, tip).is_exact));
        // Any file may have changed unnoticed in a gap.
        let is_gap = |edge: &Edge| edge.kind == EdgeKind::Gap && edge.version >= since;
        ensure!(!matches!(changes, Changes::Undone(..)) || !log.edges.iter().any(is_gap));
        Ok(log)
    }

    /// The version since which a directory has `count` edges, including those that the index lacks; 0 if it has fewer.
    fn version_back(&self, dir: &[u8], count: u64) -> Result<u64> {
        let indexed = self.index.last_version()?.unwrap_or(0);
        let is_inside = |it: &Entry| inside(&it.record.path, dir).is_some();
        let newer = self.log.edges.iter().filter(|edge| {
            edge.version > indexed && !edge.is_idle() && edge.entries.iter().any(is_inside)
        });
        let versions = BTreeSet::from_iter(newer.map(|edge| edge.version));
        match versions.iter().nth_back(count.try_into()?) {
            Some(version) => Ok(*version),
            None => Ok(self
                .index
                .version_back(dir, count - versions.len() as u64)?),
        }
    }

    /// Adds the edges of a segment from an offset on, and returns the loose records among them.
    pub(super) fn add_piece(&mut self, number: u64, offset: usize, content: Bytes) -> Vec<Entry> {
        let mut log = Log::default();
        let places = log.read_placed(content);
        for (bytes, edge) in places.into_iter().zip(log.edges) {
            if !matches!(edge.kind, EdgeKind::Old | EdgeKind::Note) {
                self.waiting.push(edge.end());
            }
            let bytes = offset + bytes.start..offset + bytes.end;
            self.insert((number, bytes.start), Source::Segment(number, bytes), edge);
        }
        log.loose
    }

    fn insert(&mut self, place: (u64, usize), source: Source, edge: Edge) {
        self.slots.insert(place, (source, self.log.edges.len()));
        self.log.edges.push(edge);
    }

    /// Adds edges of the index with their records. Returns their indices in the log of the excerpt.
    pub(super) fn add(&mut self, ids: Vec<Id>) -> Result<Vec<usize>> {
        let (mut open, mut added): (Option<(u64, File)>, _) = (None, Vec::new());
        for id in BTreeSet::from_iter(ids) {
            let place @ (number, offset) = self.index.place(id)?;
            if let Some(slot) = self.slots.get(&place) {
                added.push(slot.1);
                continue;
            }
            let file = match open.take().filter(|open| open.0 == number) {
                Some((_, file)) => file,
                None => File::open(segments::path(self.dir, number))?,
            };
            let (len, is_ancestor) = self.index.edge(id)?;
            let mut edge = read_edge(&file, offset, len)?;
            edge.is_indexed_ancestor = is_ancestor && edge.kind == EdgeKind::Changes;
            if edge.kind == EdgeKind::Changes && !is_ancestor {
                self.waiting.push(edge.end());
            }
            if !self.needs_content {
                edge.entries.iter_mut().for_each(drop_content);
            }
            added.push(self.log.edges.len());
            self.insert(place, Source::Index(id), edge);
            open = Some((number, file));
        }
        Ok(added)
    }

    /// Adds what each path in a directory had before a version, if it has changed since.
    fn add_replaced(&mut self, dir: &[u8], since: u64, tree: &dyn CurrentTree) -> Result<()> {
        let edges = self.log.edges.iter().filter(|it| it.version >= since);
        let recorded = edges
            .flat_map(|it| &it.entries)
            .map(|it| it.record.path.clone());
        // Setting the time of a file gives it a new version, but leaves no record.
        let paths: BTreeSet<Bytes> = recorded.chain(tree.changed_since(since)).collect();
        let mut wanted = Vec::new();
        for path in paths.iter().filter(|path| inside(path, dir).is_some()) {
            wanted.extend(self.index.edges_before(path, since)?);
        }
        self.add(wanted).map(drop)
    }

    /// Adds what the chain needs, and what attaches the notes of these versions to it. Returns the edges in the order of
    /// the whole log.
    pub(super) fn finish(mut self, noted: RangeInclusive<u64>) -> Result<(Log, Vec<Source>)> {
        let of_kind = |kind| self.log.edges.iter().filter(move |it| it.kind == kind);
        let ends = BTreeSet::from_iter(of_kind(EdgeKind::Changes).map(Edge::end));
        // Most notes come with their change, and a search for each would cost more than all the rest.
        let notes = of_kind(EdgeKind::Note).map(Edge::end);
        self.waiting
            .extend(notes.filter(|end| noted.contains(&end.0) && !ends.contains(end)));
        let (heads, stretches) = (self.index.heads()?, self.index.stretches()?);
        let is_no_head = |tip: &Id| heads.iter().all(|head| head.0 != *tip);
        self.add(Vec::from_iter(self.index.tip()?.filter(is_no_head)))?;
        for (id, head, is_ancestor) in heads {
            // Pruning can raise a floor, and so make a bridge an ancestor again.
            let spans = |it: &Stretch| head.since < it.floor.0 && it.floor.0 <= head.version;
            let is_needed = is_ancestor || stretches.iter().any(spans);
            self.waiting.extend(is_needed.then_some(head.end()));
            self.waiting
                .extend((is_ancestor && !self.needs_content).then_some(head.start()));
            let place = self.index.place(id)?;
            if !self.slots.contains_key(&place) {
                self.insert(place, Source::Index(id), head);
            }
        }
        self.waiting
            .extend(stretches.iter().flat_map(|it| [it.top, it.floor]));
        self.log.skipped = Some(stretches);
        let mut edges = self.slots.values().map(|slot| &self.log.edges[slot.1]);
        if let Some(tip) = edges.rfind(|edge| edge.is_local_step()).map(Edge::end) {
            while self.expand(tip)? {}
        }
        let mut edges = std::mem::take(&mut self.log.edges);
        let slots = self.slots.into_values();
        let sorted = slots.map(|(source, at)| (source, std::mem::take(&mut edges[at])));
        let sources;
        (sources, self.log.edges) = sorted.unzip();
        Ok((self.log, sources))
    }

    /// Walks back from a state, and loads the neighbours of each edge that is no indexed ancestor. Returns whether it
    /// has loaded any, in which case the walk must be repeated.
    fn expand(&mut self, tip: Point) -> Result<bool> {
        self.load_adjacent()?;
        let count = self.log.edges.len();
        let chain = Chain::walk(&self.log, tip.0, tip.1);
        let unindexed = chain.edges().filter(|edge| !edge.is_indexed_ancestor);
        let steps = unindexed.filter(|edge| edge.is_bridge() || edge.kind == EdgeKind::Changes);
        let mut starts = Vec::from_iter(steps.map(Edge::start).chain([tip]));
        while let Some(start @ (_, checksum)) = starts.pop() {
            self.waiting.push(start);
            if self.expanded.insert(checksum) && self.is_indexed(checksum)? {
                let added = self.add(self.index.non_ancestors_into(checksum)?)?;
                starts.extend(added.into_iter().map(|at| self.log.edges[at].start()));
            }
        }
        self.load_adjacent()?;
        Ok(self.log.edges.len() > count)
    }

    /// Loads the indexed ancestors that are adjacent to the waiting states.
    fn load_adjacent(&mut self) -> Result<()> {
        while let Some(point) = self.waiting.pop() {
            if self.is_indexed(point.1)? && self.loaded.insert(point) {
                self.add(self.index.around(point)?)?;
                // No indexed change anchors these notes, so the index must be updated if they cease to be ancestors.
                if !self.needs_content {
                    self.add(self.index.last_notes(point)?)?;
                }
            }
        }
        Ok(())
    }

    fn is_indexed(&mut self, checksum: Checksum) -> Result<bool> {
        Ok(match self.is_indexed.entry(checksum) {
            btree_map::Entry::Occupied(known) => *known.get(),
            btree_map::Entry::Vacant(new) => *new.insert(self.index.has_state(checksum)?),
        })
    }
}

fn read_edge(file: &File, offset: usize, len: u64) -> Result<Edge> {
    let (mut bytes, mut log) = (vec![0; len.try_into()?], Log::default());
    file.read_exact_at(&mut bytes, offset as u64)?;
    let whole = 0..bytes.len();
    ensure!(log.read_placed(bytes.into()) == [whole], "damaged");
    log.edges.pop().context("damaged")
}

/// Strips a record down to what the walk needs, so that the buffer of its edge can be freed.
fn drop_content(Entry { record, .. }: &mut Entry) {
    let (data, from) = (Bytes::new(), None);
    record.path = Bytes::copy_from_slice(&record.path);
    record.event = match record.event {
        Event::Written { .. } => Event::Written { data, from },
        Event::Removed { .. } => Event::Removed { to: None },
    };
}
