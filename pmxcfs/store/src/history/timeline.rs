//! What each path had in each version of the tree, from the log and the present tree. Free of I/O.
//!
//! Invariant: a state is reported only if records prove it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pmxcfs_core::{
    memdb::Tree,
    merge::paths::{CONF, is_status},
};

use super::{
    chain::{Chain, Hole},
    edge::{Checksum, Edge, EdgeKind, Log, checksum_of, descends_from, path_in},
    loose::PAUSE_MIN,
    record::{Entry, Event, Kind, Record},
    selector::{FILL_TIME, saved},
    time_index::{TimeIndex, UnresolvedTime},
};

/// What a path had in a version of the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State<'a> {
    /// It had the content of this record.
    Present(&'a Record),
    /// It had nothing.
    Absent,
    /// A version that was left out.
    Lost,
    /// The log has no evidence.
    Unknown,
}

/// How a record is related to the present tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The record belongs to an ancestor of the tree.
    Own,
    /// No known changes lead from the record to this tree.
    Other,
    /// The record is not part of the cluster's history, and only this node has it.
    Local,
}

/// One version in the history of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedVersion {
    /// The record as the log has it.
    pub entry: Entry,
    /// How it is related to the present tree.
    pub origin: Origin,
    /// Whether the path still has this version.
    pub is_current: bool,
    /// How many trees this node had before the one of the record.
    era: usize,
}

impl ListedVersion {
    /// Sort key: oldest first.
    pub fn order(&self) -> (usize, u64, bool) {
        let entry = &self.entry;
        (self.era, entry.record.version, entry.kind != Kind::Gap)
    }
}

/// The history of one file or directory.
#[derive(Debug, Default)]
pub struct PathHistory {
    /// Oldest first.
    pub listed: Vec<ListedVersion>,
    /// Its records in the ancestors of the tree, by version.
    facts: Vec<Entry>,
    /// Facts that follow from a jump, and are not listed.
    implied: Vec<Entry>,
    /// The entry in the present tree, if there is one.
    current: Option<Entry>,
}

impl PathHistory {
    /// Sorts the records, and merges those that describe the same version.
    fn normalize(&mut self, path: &[u8], in_cluster: bool) {
        let mut all = std::mem::take(&mut self.listed);
        // The record of a change itself comes first: it has the time of the change.
        all.sort_by_key(|it| {
            let (entry, is_gap) = (&it.entry, it.entry.kind == Kind::Gap);
            (entry.record.version, it.origin, is_gap, entry.until, it.era)
        });
        let mut merged: Vec<ListedVersion> = Vec::new();
        for it in all {
            let version = it.entry.record.version;
            let duplicates = merged.iter_mut().rev();
            let mut duplicates =
                duplicates.take_while(|duplicate| duplicate.entry.record.version == version);
            match duplicates.find(|duplicate| is_same(&duplicate.entry, &it.entry)) {
                Some(duplicate) => merge_duplicate(duplicate, it, in_cluster),
                None => merged.push(it),
            }
        }
        // Records of other trees are sorted apart, so that none comes between two versions of this one.
        merged.sort_by_key(|it| it.origin);
        let mut kept: Vec<ListedVersion> = Vec::new();
        for it in merged {
            let is_filled = |blank: &ListedVersion| {
                let (first, next) = (&blank.entry, &it.entry);
                (first.kind, next.kind) == (Kind::Creation, Kind::Creation)
                    && blank.origin == it.origin
                    && !first.is_directory()
                    && first.record.event.content().is_some_and(Bytes::is_empty)
                    && first.record.time.abs_diff(next.record.time) <= FILL_TIME
            };
            kept.pop_if(|last| is_filled(last));
            kept.push(it);
        }
        let own = kept.iter().filter(|it| it.origin == Origin::Own);
        self.facts = own.map(|it| it.entry.clone()).collect();
        self.facts.append(&mut self.implied);
        self.facts.sort_by_key(|it| it.record.version);
        kept.sort_by_key(ListedVersion::order);
        for it in kept {
            // Drop a gap whose only version was saved after all.
            let version = it.entry.record.version;
            self.listed.pop_if(|last| {
                last.entry.kind == Kind::Gap && last.entry.record.version == version
            });
            match self.listed.last_mut() {
                Some(last) if repeats(last, &it) => last.is_current |= it.is_current,
                _ => self.listed.push(it),
            }
        }
        if path.ends_with(b"/") {
            self.listed.iter_mut().for_each(|it| it.is_current = false);
        }
        self.listed.shrink_to_fit();
        self.facts.shrink_to_fit();
    }

    /// Whether versions were left out after `from`, up to `to`.
    fn omits(&self, from: u64, to: u64) -> bool {
        let mut gaps = self.facts.iter().filter(|it| it.kind == Kind::Gap);
        gaps.any(|gap| gap.record.version <= to && gap.until > from)
    }

    fn versions(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.facts.iter().filter(|it| it.kind != Kind::Gap)
    }

    /// The records that changed its content, oldest first. A file whose time was set is recorded again.
    pub fn changes(&self) -> impl Iterator<Item = &Entry> {
        let same = |one: &Entry, next: &Entry| next.kind != Kind::Gap && is_same(one, next);
        self.facts.chunk_by(same).filter_map(<[_]>::first)
    }

    /// Whether the path is in the tree, or in one of its ancestors.
    pub fn is_own(&self) -> bool {
        self.current.is_some() || !self.facts.is_empty()
    }

    /// The last content that it is known to have had.
    pub fn last_content(&self) -> Option<&Bytes> {
        let mut newest = self.versions().rev();
        newest.find_map(|it| it.record.event.content())
    }
}

/// A record without content for the path of another one.
fn fact(of: &Entry, version: u64, until: u64, kind: Kind) -> Entry {
    let mut fact = of.clone().omitted();
    (fact.record.version, fact.until, fact.kind) = (version, until, kind);
    fact
}

fn is_same(one: &Entry, other: &Entry) -> bool {
    (one.kind == Kind::Gap) == (other.kind == Kind::Gap)
        && one.record.event.content() == other.record.event.content()
}

fn merge_duplicate(kept: &mut ListedVersion, duplicate: ListedVersion, in_cluster: bool) {
    let (entry, other) = (&mut kept.entry, duplicate.entry);
    // In a cluster, take no author from a record of another origin. Other nodes do not get such records, and
    // must show the same list.
    if duplicate.origin == kept.origin || !in_cluster {
        entry.record.author = entry.record.author.or(other.record.author);
    }
    kept.is_current |= duplicate.is_current;
    if duplicate.origin != kept.origin {
        return;
    }
    kept.era = kept.era.min(duplicate.era);
    entry.until = entry.until.max(other.until);
    if other.kind == Kind::Creation {
        entry.kind = Kind::Creation;
    }
    if let (Event::Written { from, .. }, Event::Written { from: other, .. })
    | (Event::Removed { to: from }, Event::Removed { to: other }) =
        (&mut entry.record.event, other.record.event)
    {
        *from = from.take().or(other);
    }
}

/// Whether a line of the list would add nothing to the one before it. The author is ignored: when the time
/// of a file is set, only some nodes record it again.
fn repeats(last: &ListedVersion, next: &ListedVersion) -> bool {
    let record = &next.entry.record;
    let is_saved = matches!(record.event, Event::Written { from: None, .. });
    last.origin == next.origin
        && is_same(&last.entry, &next.entry)
        && (record.event.content().is_none() || is_saved)
}

/// The checksum by which the log identifies the state of a tree.
#[derive(Clone, Copy, Debug)]
pub struct TreeChecksum(Checksum);

impl TreeChecksum {
    /// Computes it, which reads all files.
    #[must_use]
    pub fn of(tree: &Tree) -> Self {
        Self(checksum_of(tree))
    }
}

/// The history of the whole tree.
#[derive(Debug)]
pub struct Timeline {
    /// By path; that of a directory ends in a slash.
    pub lines: BTreeMap<Bytes, PathHistory>,
    /// The first version that is known as a whole.
    pub start: u64,
    /// Whether the log has all changes up to the tree.
    pub is_current: bool,
    /// Whether the tree is that of a cluster.
    pub in_cluster: bool,
    /// The version since which changes were recorded one by one.
    first_change: u64,
    holes: Vec<Hole>,
    time_index: TimeIndex,
}

impl Timeline {
    /// Relates a log to the present tree.
    pub fn new(log: &Log, tree: &Tree) -> Self {
        Self::of_node(log, tree, None)
    }

    /// `node`: the ID of the node whose log this is, so that its clock has exactly one vote.
    pub fn of_node(log: &Log, tree: &Tree, node: Option<u32>) -> Self {
        Self::of_chain(log, &Chain::new(log, tree), tree, node, 0)
    }

    /// Like [`Timeline::of_node`], for the changes from [`Log::since`] on. Files that have nothing to do with those get no
    /// line, so a search that goes back in several steps pays for the tree only once, in its `checksum`.
    pub fn of_recent(log: &Log, tree: &Tree, checksum: TreeChecksum, node: Option<u32>) -> Self {
        let chain = Chain::with_checksum(log, tree, checksum.0);
        // Only the files' versions show whether a hole hides changes.
        let holes = chain.holes.iter().filter(|hole| hole.until >= log.since);
        let oldest = holes.map(|hole| hole.since).fold(log.since, u64::min);
        Self::of_chain(log, &chain, tree, node, oldest)
    }

    /// Like [`Timeline::of_node`], for a `part` of the daemon's tree that has all directories and `corosync.conf`. It
    /// does not hold for the files that were left out. `None` if the whole tree is needed to identify its state.
    pub fn of_part(log: &Log, part: &Tree, node: Option<u32>) -> Option<Self> {
        let now = part.root().version;
        let chain = Chain::with_checksum(log, part, log.edges[log.step_to(now)?].after);
        // Another tree may have replaced this one since it was read.
        let earlier = chain.entries().filter(|it| it.record.version <= now);
        let fits = chain.is_current && descends_from(earlier, part) != Some(false);
        fits.then(|| Self::of_chain(log, &chain, part, node, 0))
    }

    /// Files from before version `oldest` are left out, unless the log has a record of them.
    fn of_chain(log: &Log, chain: &Chain<'_>, tree: &Tree, node: Option<u32>, oldest: u64) -> Self {
        let in_cluster = tree.find(CONF).is_some() && tree.root().writer != 0;
        let old = chain.edges().filter(|edge| edge.kind == EdgeKind::Old);
        let old = old.filter(|it| it.since < it.version);
        let old = BTreeSet::from_iter(old.map(|it| it.version));
        let start = old.first().map_or(u64::MAX, |first| first - 1);
        let changes = chain.edges().filter(|edge| edge.kind == EdgeKind::Changes);
        let mut timeline = Self {
            lines: BTreeMap::new(),
            start: match old.last() {
                Some(last) if *last > tree.root().version => start,
                _ => start.min(chain.floor.0),
            },
            is_current: chain.is_current,
            in_cluster,
            first_change: changes.map(|edge| edge.since).fold(start, u64::min),
            holes: chain.holes.clone(),
            time_index: TimeIndex::new(log, chain, in_cluster, node),
        };
        let era = timeline.add_records(log, chain, tree.root().version);
        timeline.add_present(tree, oldest, era);
        let notes = chain.edges().filter(|edge| edge.kind == EdgeKind::Note);
        let noted = notes.map(|it| (it.version, it.author));
        // Nodes make different records of one change, and only one of them knows its author.
        let recorded = chain.entries().map(|it| &it.record);
        let authors = noted.chain(recorded.map(|it| (it.version, it.author)));
        let authors: BTreeMap<_, _> = authors.filter_map(|it| Some((it.0, it.1?))).collect();
        for (path, line) in &mut timeline.lines {
            for it in line.listed.iter_mut().filter(|it| it.origin == Origin::Own) {
                let record = &mut it.entry.record;
                record.author = record.author.or(authors.get(&record.version).copied());
            }
            line.normalize(path, in_cluster);
        }
        timeline.find_old_holes(&old, chain.floor.0);
        timeline
    }

    /// `now`: the version of the tree. Returns its era.
    fn add_records(&mut self, log: &Log, chain: &Chain<'_>, now: u64) -> usize {
        // Earlier releases continued the log with whatever database they found.
        let (mut era, mut last) = (0, (0, 0));
        let mut eras = BTreeMap::new();
        for entry in log.loose.iter().filter(|it| !it.record.path.is_empty()) {
            let record = &entry.record;
            if record.author.is_some() {
                // A lower version means another database only after a pause: those releases recorded files that were
                // new at the same moment in the order of their names.
                let is_later = record.time.saturating_sub(last.1) > PAUSE_MIN;
                era += usize::from(record.version < last.0 && is_later);
                last = (record.version, record.time);
            }
            eras.entry((&record.path, record.version, record.time))
                .or_insert(era);
            self.add(entry, self.origin_of_other(entry, now), era);
        }
        for entry in chain.old.iter().flat_map(|edge| &edge.entries) {
            let record = &entry.record;
            let era = eras[&(&record.path, record.version, record.time)];
            self.add(entry, Origin::Own, era);
        }
        let mut overlapped = Vec::new();
        for (at, edge) in log.edges.iter().enumerate() {
            era += usize::from(edge.kind == EdgeKind::Start && !edge.is_copy);
            let is_own = chain.edges.contains(&at);
            let era = if edge.is_copy { 0 } else { era };
            if let Some(known) = chain.overlapped_from(edge).filter(|_| is_own) {
                overlapped.push((edge, known, era));
                continue;
            }
            for entry in &edge.entries {
                let origin = match is_own {
                    true => Origin::Own,
                    false => self.origin_of_other(entry, now),
                };
                self.add(entry, origin, era);
            }
        }
        for (edge, known, era) in overlapped {
            self.add_overlapped(edge, known, era);
        }
        era
    }

    fn add_present(&mut self, tree: &Tree, oldest: u64, era: usize) {
        let now = tree.root().version;
        // The names of the writers come from `corosync.conf`.
        let recorded = self.lines.keys().map(|it| &it[..]).chain([CONF]);
        let recorded = recorded.filter(|_| oldest > 0);
        let recorded = BTreeSet::from_iter(recorded.filter_map(|it| Some(tree.find(it)?.inode)));
        let entries = tree.entries().values();
        for entry in
            entries.filter(|it| it.is_dir() || it.version >= oldest || recorded.contains(&it.inode))
        {
            let Some(path) = path_in(tree, entry) else {
                continue;
            };
            let current = saved(&path, entry, now);
            if !entry.is_dir() {
                self.add(&current, Origin::Own, era).is_current = true;
            }
            self.lines.entry(path).or_default().current = Some(current);
        }
    }

    /// Adds the records of a jump whose changes are known from version `known` on, as if it had ended there.
    fn add_overlapped(&mut self, jump: &Edge, known: u64, era: usize) {
        let first = jump.since.saturating_add(1);
        let differing = BTreeSet::from_iter(jump.entries.iter().map(|it| &it.record.path));
        let others = self.lines.iter_mut().filter(|it| !differing.contains(it.0));
        // A path that is gone at the end of the jump, and does not differ, was not there at its start.
        for (_, line) in others.filter(|_| jump.kind == EdgeKind::Jump) {
            let own = line.listed.iter().filter(|it| it.origin == Origin::Own);
            let within = own
                .map(|it| &it.entry)
                .filter(|it| it.record.version <= jump.version);
            let last = within.max_by_key(|it| (it.record.version, it.is_removal()));
            if let Some(last) = last.filter(|it| it.is_removal() && it.record.version > known) {
                let absent = fact(last, jump.since, jump.since, Kind::Creation);
                line.implied
                    .extend([absent, fact(last, first, known, Kind::Gap)]);
            }
        }
        for entry in &jump.entries {
            let at = |version, until, kind| fact(entry, version, until, kind);
            if entry.record.version <= known {
                self.add(entry, Origin::Own, era);
                continue;
            }
            let line = self.lines.entry(entry.record.path.clone()).or_default();
            let mut own = line.listed.iter().filter(|it| it.origin == Origin::Own);
            let is_seen_later =
                own.any(|it| it.entry.until >= known && it.entry.record.version <= jump.version);
            if entry.is_removal() && !is_seen_later {
                self.add(&at(known, known, Kind::Version), Origin::Own, era);
                continue;
            }
            // What the path had at the end of the hole is unknown, unless a later edge has saved it.
            line.implied.push(at(first, known, Kind::Gap));
            if entry.is_directory() && entry.is_removal() {
                let mut present = at(jump.since, jump.since, Kind::Version);
                let (data, from) = (Bytes::new(), None);
                present.record.event = Event::Written { data, from };
                line.implied.push(present);
            } else if entry.kind == Kind::Creation {
                line.implied
                    .push(at(jump.since, jump.since, Kind::Creation));
            }
        }
    }

    fn origin_of_other(&self, entry: &Entry, now: u64) -> Origin {
        let version = entry.record.version;
        let is_taken = version > self.start && version <= now && self.hole_at(version).is_none();
        match self.in_cluster && (entry.record.node == 0 || is_taken) {
            true => Origin::Local,
            false => Origin::Other,
        }
    }

    fn add(&mut self, entry: &Entry, origin: Origin, era: usize) -> &mut ListedVersion {
        let line = self.lines.entry(entry.record.path.clone()).or_default();
        let at = line.listed.len();
        // Most lines have one or two records, and a vector would begin with room for four.
        line.listed.reserve_exact(usize::from(at < 4));
        line.listed.push(ListedVersion {
            entry: entry.clone(),
            origin,
            is_current: false,
            // The order of the cluster's changes does not depend on what this node has seen.
            era: match self.in_cluster && origin == Origin::Own {
                true => usize::MAX,
                false => era,
            },
        });
        &mut line.listed[at]
    }

    /// Version 0.1.0 did not note that it had missed changes. A file whose version has no record of its
    /// change reveals such a hole. `changes`: the versions that have one.
    fn find_old_holes(&mut self, changes: &BTreeSet<u64>, floor: u64) {
        let mut holes = BTreeSet::new();
        for (_, line) in self.lines.iter().filter(|(path, _)| !is_status(path)) {
            for (at, entry) in line.facts.iter().enumerate() {
                let (version, content) = (entry.record.version, entry.record.event.content());
                let last = at.checked_sub(1).map(|at| &line.facts[at]);
                let is_explained = changes.contains(&version)
                    || content.is_none_or(Bytes::is_empty)
                    || last.is_some_and(|it| it.kind == Kind::Gap || is_same(it, entry));
                let since = changes.range(..version).next_back();
                if let Some(since) = since.filter(|_| version <= floor && !is_explained) {
                    let next = changes.range(version..).next();
                    holes.insert((*since, next.map_or(floor, |next| next - 1).max(version)));
                }
            }
        }
        self.holes
            .extend(holes.into_iter().map(|(since, until)| Hole {
                since,
                until,
                is_opaque: false,
            }));
        // Version 0.1.0 did not record where a gap ends either, so extend each gap to the file's next version.
        for line in self.lines.values_mut() {
            let mut next = floor.saturating_add(1);
            for entry in line.facts.iter_mut().rev() {
                if entry.kind != Kind::Gap {
                    next = next.min(entry.record.version);
                } else if entry.record.version <= floor {
                    entry.until = entry.until.max(next.saturating_sub(1));
                }
            }
        }
    }

    fn hole_at(&self, version: u64) -> Option<&Hole> {
        let mut holes = self.holes.iter();
        holes.find(|hole| hole.since < version && version < hole.until)
    }

    /// The first hole after version `from`, up to `to`, in which any file may have changed unnoticed.
    fn opaque_hole_between(&self, from: u64, to: u64) -> Option<&Hole> {
        let holes = self.holes.iter().filter(|hole| hole.is_opaque);
        let holes = holes.filter(|hole| hole.since < to && from < hole.until);
        holes.min_by_key(|hole| hole.since)
    }

    /// The missing range of versions, if the tree at `version` may have had files of which the history knows nothing.
    pub fn unknown_range(&self, version: u64) -> Option<(u64, u64)> {
        let hole = self.hole_at(version);
        let hole = hole.or(self.opaque_hole_between(version, u64::MAX));
        let before_start = (version < self.start).then_some((0, self.start));
        before_start.or(hole.map(|hole| (hole.since, hole.until)))
    }

    /// Whether a file may have had versions within a hole.
    fn hides_versions(&self, hole: &Hole, line: &PathHistory) -> bool {
        if !hole.is_opaque {
            // The files that differ between its ends are known. Others were not changed.
            let is_inside =
                |version| version > hole.since.saturating_add(1) && version <= hole.until;
            let mut files = line.facts.iter().filter(|entry| !entry.is_directory());
            return files.any(|entry| is_inside(entry.record.version));
        }
        let outlasts =
            |entry: &Entry| entry.record.version <= hole.since && hole.until <= entry.until;
        let was_absent = self.state(line, hole.until) == State::Absent
            && matches!(self.state(line, hole.since), State::Absent | State::Unknown);
        !was_absent && !line.versions().any(outlasts)
    }

    /// The last range of versions in which changes of a file may be missing.
    pub fn lacks_versions(&self, line: &PathHistory) -> Option<(u64, u64)> {
        let holes = self.holes.iter();
        let hiding = holes.filter(|hole| self.hides_versions(hole, line));
        hiding.map(|hole| (hole.since, hole.until)).max()
    }

    /// Whether a file has had this `version`, and every later one is recorded.
    pub fn has_versions_after(&self, line: &PathHistory, version: u64) -> bool {
        let versions = line.versions().chain(&line.current);
        let same = versions.filter(|it| it.record.version == version);
        same.map(|it| it.until).max().is_some_and(|known| {
            let mut later = self.holes.iter().filter(|hole| hole.until > known);
            known >= self.start
                && !line.omits(known, u64::MAX)
                && !later.any(|hole| hole.is_opaque || self.hides_versions(hole, line))
        })
    }

    /// Like `lacks_versions`, for the files of a directory, in a list that begins with version `first`. A hole before
    /// the first recorded change only means that the history begins later.
    pub fn lacks_changes(&self, files: &[&PathHistory], first: u64) -> Option<(u64, u64)> {
        let holes = self.holes.iter();
        let within = holes.filter(|hole| hole.since >= self.first_change && hole.until >= first);
        let hiding = within.filter(|hole| {
            hole.is_opaque || files.iter().any(|line| self.hides_versions(hole, line))
        });
        hiding.map(|hole| (hole.since, hole.until)).max()
    }

    /// The version that the tree had at a time, in seconds since 1970.
    ///
    /// # Errors
    /// If the log does not reach that time, or the clocks disagree about it.
    pub fn version_at(&self, time: u32) -> Result<u64, UnresolvedTime> {
        self.time_index.at(time, &self.holes)
    }

    /// Like [`Timeline::version_at`], by the times of these changes only.
    ///
    /// # Errors
    /// If the log does not reach that time, or the clocks disagree about it.
    pub fn version_by(&self, time: u32, changes: &[u64]) -> Result<u64, UnresolvedTime> {
        let time_index = self.time_index.of(changes.iter().copied());
        time_index.at(time, &self.holes)
    }

    /// Whether no change after this version is known.
    pub fn is_last(&self, version: u64) -> bool {
        self.time_index.last() == Some(version)
    }

    /// What the path of a line had in a version of the tree.
    pub fn state<'a>(&self, line: &'a PathHistory, version: u64) -> State<'a> {
        let state_of = |entry: Option<&'a Entry>| match entry {
            Some(entry) if !entry.is_removal() => State::Present(&entry.record),
            _ => State::Absent,
        };
        let spans = |it: &&Entry| (it.record.version..=it.until).contains(&version);
        if let Some(entry) = line.versions().chain(&line.current).find(spans) {
            return state_of(Some(entry));
        }
        if version < self.start || self.hole_at(version).is_some() {
            return State::Unknown;
        }
        let is_seen =
            |from, to| self.opaque_hole_between(from, to).is_none() && !line.omits(from, to);
        let last = line.versions().rfind(|it| it.record.version <= version);
        let next = line.versions().find(|it| it.record.version > version);
        let upcoming = line.facts.iter().find(|it| it.record.version > version);
        let is_created_later = upcoming.is_some_and(|next| {
            next.is_erased_creation()
                && self
                    .opaque_hole_between(version, next.record.version)
                    .is_none()
                && !line.omits(version, version)
        });
        match (last, next) {
            _ if is_created_later => State::Absent,
            (_, None) if is_seen(version, u64::MAX) => state_of(line.current.as_ref()),
            (Some(last), _) if is_seen(last.until, version) => state_of(Some(last)),
            (_, Some(next)) if is_seen(version, next.record.version) => match next.kind {
                Kind::Creation => State::Absent,
                // A directory is recorded only when it is created or removed.
                _ if next.is_directory() => State::Present(&next.record),
                _ if line.omits(0, version) => State::Lost,
                _ => State::Unknown,
            },
            _ if line.omits(0, version) => State::Lost,
            _ => State::Unknown,
        }
    }
}
