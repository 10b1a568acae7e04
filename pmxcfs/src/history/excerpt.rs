//! Reads the part of the log that a question needs.
//!
//! An excerpt has the wanted edges, the segments that the index does not cover, and the heads of all edges but the plain
//! changes and notes that led to the tree. For those that it skips, it says which states they connect. So it has the same
//! chain as the whole log. Whenever the index cannot vouch for that, the whole log is read.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt as _,
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;

use super::{
    chain::Chain,
    edge::{Edge, Log, Point, Reach, Skipped, path_in},
    index::Index,
    record::Entry,
    retention::Id,
    segments::{self, Stat},
};
use crate::memdb::{Tree, inside};

/// What a reader wants to know.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scope<'a> {
    /// All versions of these files, and of all that was in these directories.
    pub(crate) paths: &'a [&'a [u8]],
    pub(crate) changes: Changes<'a>,
}

/// Which changes of other files a reader wants. [`Log::since`] says where they begin.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Changes<'a> {
    #[default]
    None,
    All,
    /// At least so many of the last ones in a directory, and what they have replaced in this tree.
    Last(&'a [u8], u64, &'a Tree),
    /// Those from a version on, and what they have replaced in this tree.
    Undone(u64, &'a Tree),
    /// Those from a version on, for the exchange.
    Offered(u64),
}

impl<'a> From<Changes<'a>> for Scope<'a> {
    fn from(changes: Changes<'a>) -> Self {
        Self {
            paths: &[],
            changes,
        }
    }
}

pub(super) fn read(dir: &Path, scope: Scope<'_>) -> io::Result<Log> {
    loop {
        // In this order, the index cannot cover more than the files that were listed.
        let index = Index::read(dir).ok();
        let files = segments::list(dir)?;
        let part = index.and_then(|index| Excerpt::new(dir, &index).read(&files, scope).ok());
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
    /// The number of a segment that was read as a whole, and the bytes in it.
    Segment(u64, Range<usize>),
}

pub(super) struct Excerpt<'a> {
    dir: &'a Path,
    index: &'a Index,
    /// By segment and offset, which is the order of the log.
    edges: BTreeMap<(u64, usize), (Source, Edge)>,
    loose: Vec<Entry>,
}

impl<'a> Excerpt<'a> {
    pub(super) fn new(dir: &'a Path, index: &'a Index) -> Self {
        let (edges, loose) = Default::default();
        Self {
            dir,
            index,
            edges,
            loose,
        }
    }

    /// Fails if the whole log is needed.
    fn read(mut self, files: &[Stat], scope: Scope<'_>) -> Result<Log> {
        let index = self.index;
        let since = match scope.changes {
            Changes::None => u64::MAX,
            Changes::All => 0,
            Changes::Last(dir, count, _) => index.version_back(dir, count)?,
            Changes::Undone(version, _) | Changes::Offered(version) => version,
        };
        let dir = match scope.changes {
            Changes::Last(dir, ..) => dir,
            _ => b"",
        };
        ensure!((since > 0 || !dir.is_empty()) && !scope.paths.contains(&&b""[..]));
        ensure!(!index.has_old()?);
        for file in index.uncovered(files)?.context("another log")? {
            let loose = self.add_segment(file)?;
            self.loose.extend(loose);
        }
        self.add_heads()?;
        let mut wanted = match dir {
            [] => index.edges_since(since)?,
            dir => index.edges_of(dir, since)?,
        };
        for path in scope.paths {
            wanted.extend(index.edges_of(path, 0)?);
        }
        self.add(wanted)?;
        if let Changes::Undone(_, tree) | Changes::Last(.., tree) = scope.changes {
            self.add_replaced(dir, since, tree)?;
        }
        let (mut log, _) = self.finish()?;
        log.since = since;
        ensure!(suffices(&log, scope.changes));
        Ok(log)
    }

    /// Adds the edges of a whole segment, and returns its loose records.
    pub(super) fn add_segment(&mut self, file: Stat) -> Result<Vec<Entry>> {
        let mut log = Log::default();
        let places = log.read_placed(segments::content(self.dir, file.number)?);
        for (bytes, edge) in places.into_iter().zip(log.edges) {
            let place = (file.number, bytes.start);
            self.edges
                .insert(place, (Source::Segment(file.number, bytes), edge));
        }
        Ok(log.loose)
    }

    /// Adds what every chain needs.
    pub(super) fn add_heads(&mut self) -> Result<()> {
        for (id, head) in self.index.heads()? {
            self.edges
                .insert(self.index.place(id)?, (Source::Index(id), head));
        }
        let mut ends = Vec::from_iter(self.index.first_change()?);
        if let Some(tip) = self.index.tip()?
            && !self.edges.contains_key(&self.index.place(tip)?)
        {
            ends.push(tip);
        }
        self.add(ends)
    }

    fn add(&mut self, ids: Vec<Id>) -> Result<()> {
        let mut open: Option<(u64, File)> = None;
        for id in BTreeSet::from_iter(ids) {
            let (number, offset) = self.index.place(id)?;
            let file = match open.take().filter(|open| open.0 == number) {
                Some((_, file)) => file,
                None => File::open(segments::path(self.dir, number))?,
            };
            let (mut bytes, mut log) = (vec![0; self.index.len(id)?.try_into()?], Log::default());
            file.read_exact_at(&mut bytes, offset as u64)?;
            let whole = 0..bytes.len();
            ensure!(log.read_placed(bytes.into()) == [whole], "damaged");
            let edge = log.edges.pop().context("damaged")?;
            self.edges
                .insert((number, offset), (Source::Index(id), edge));
            open = Some((number, file));
        }
        Ok(())
    }

    /// Adds what each path in a directory had before a version, if it was changed from then on.
    fn add_replaced(&mut self, dir: &[u8], since: u64, tree: &Tree) -> Result<()> {
        let edges = self.edges.values().filter(|it| it.1.version >= since);
        let recorded = edges
            .flat_map(|it| &it.1.entries)
            .map(|it| it.record.path.clone());
        // Setting the time of a file gives it a new version, but leaves no record.
        let newer = tree.entries().values().filter(|it| it.version >= since);
        let paths: BTreeSet<Bytes> = recorded
            .chain(newer.filter_map(|it| path_in(tree, it)))
            .collect();
        let mut wanted = Vec::new();
        for path in paths.iter().filter(|path| inside(path, dir).is_some()) {
            wanted.extend(self.index.edges_before(path, since)?);
        }
        self.add(wanted)
    }

    pub(super) fn finish(self) -> Result<(Log, Vec<Source>)> {
        let (sources, edges): (_, Vec<Edge>) = self.edges.into_values().unzip();
        let floors = self.index.floors()?;
        let (mut known, mut last) = (floors.clone(), self.index.past_at(u64::MAX)?);
        let top = last.first().copied();
        known.extend(top);
        let ends = edges
            .iter()
            .flat_map(|it| [(it.since, it.before), (it.version, it.after)]);
        for point @ (version, mark) in BTreeSet::from_iter(ends).into_iter().rev() {
            if last.first().is_some_and(|last| version < last.0) {
                last = self.index.past_at(version)?;
            }
            let mut earlier = last
                .iter()
                .chain(floors.range(..=(version, u64::MAX)).next_back());
            if earlier.any(|earlier: &Point| earlier.1 == mark) {
                known.insert(point);
            }
        }
        let log = Log {
            loose: self.loose,
            edges,
            since: u64::MAX,
            skipped: Skipped { known, floors, top },
        };
        Ok((log, sources))
    }
}

/// Whether the changes before those of an excerpt do not matter.
fn suffices(log: &Log, changes: Changes<'_>) -> bool {
    let has = |reach| (log.edges.iter()).any(|it| it.reach == reach && it.version >= log.since);
    match changes {
        // Any file may have changed unnoticed in a gap.
        Changes::Undone(..) => {
            !has(Reach::Gap)
                && log
                    .tip()
                    .is_some_and(|tip| Chain::to(log, tip).has_skipped())
        }
        // A request to forget has erased older versions, which must not be fetched back.
        Changes::Offered(_) => !has(Reach::Forget),
        _ => true,
    }
}
