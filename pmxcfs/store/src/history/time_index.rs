//! The mapping from times to versions of the tree. Free of I/O.
//!
//! Versions give the order of changes; times only label them. Several clocks read the time of a change: that
//! of its writer, and that of each node that recorded it. If they differ, the majority decides. Without a
//! majority, the change may have happened at any time between the readings, but not before an earlier change or
//! after a later one whose time a majority confirms.
//!
//! If the two times of a change differ by more than 2 s, the node announces that. Each node that has recorded the
//! change then offers its own time in an edge of kind 4, so that a reader can find the majority. If the only clock that
//! has read a change was outvoted just before or after it, its time is not used: the change lies somewhere between the
//! confirmed ones around it.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    chain::{Chain, Hole},
    edge::{Edge, EdgeKind, Log, clocks_agree},
    record::{Entry, Kind},
};

/// Why a time cannot be resolved to a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnresolvedTime {
    /// The time is before the start of the history. Has the time of that start, unless the history is empty.
    TooEarly(Option<u32>),
    /// The changes between these two versions are unknown.
    InHole(u64, u64),
    /// The clocks disagree on whether the changes in this range of versions came before the requested time.
    Disputed(u64, u64),
    /// The tree of that time was replaced by an older one.
    Replaced,
}

/// The earliest and the latest time at which a version can have been created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimeRange {
    earliest: u32,
    latest: u32,
}

impl TimeRange {
    fn around(times: impl Iterator<Item = u32> + Clone) -> Option<Self> {
        let (earliest, latest) = times.clone().min().zip(times.max())?;
        Some(Self { earliest, latest })
    }

    /// Narrows the time of a version to what the confirmed times before and after it allow. If it comes from
    /// clocks that are known to be wrong, only those times count.
    fn within(self, version: u64, confirmed: &BTreeMap<u64, Self>, is_wrong: bool) -> Self {
        let before = confirmed.range(..version).next_back();
        let earliest = before.map_or(0, |(_, span)| span.earliest);
        let after = confirmed.range(version..).next();
        // If a later change has an earlier time, all clocks were set back in between.
        let Some(latest) = after
            .map(|(_, span)| span.latest)
            .filter(|latest| earliest <= *latest)
        else {
            return self;
        };
        let fits = |time: u32| !is_wrong && clocks_agree(time, time.clamp(earliest, latest));
        Self {
            earliest: if fits(self.earliest) {
                self.earliest
            } else {
                earliest
            },
            latest: if fits(self.latest) {
                self.latest
            } else {
                latest
            },
        }
    }
}

/// The readings of all clocks for one version.
#[derive(Debug, Default)]
struct Readings {
    /// The times that the edges give to the version; usually the writer's.
    labels: Vec<u32>,
    by_node: BTreeMap<u32, u32>,
    /// Readings whose node is unknown.
    unnamed: Vec<u32>,
}

impl Readings {
    /// `own`: the ID of the node whose log this is.
    fn add(&mut self, edge: &Edge, own: Option<u32>) {
        self.labels.push(edge.time);
        if let Some(writer) = edge.writer() {
            self.by_node.insert(writer, edge.time);
        }
        let is_recorded_here = edge.kind == EdgeKind::Changes && !edge.is_copy;
        match edge.witness().or(own.filter(|_| is_recorded_here)) {
            Some(node) => drop(self.by_node.entry(node).or_insert(edge.seen)),
            None => self.unnamed.push(edge.seen),
        }
    }

    /// The readings that vote on the time, one for each clock. A reading from an unknown node counts only if it
    /// cannot be the same as one from a known node.
    fn votes(&self) -> Vec<u32> {
        let mut votes: Vec<u32> = self.by_node.values().copied().collect();
        for time in self.labels.iter().chain(&self.unnamed) {
            if !votes.iter().any(|vote| clocks_agree(*vote, *time)) {
                votes.push(*time);
            }
        }
        votes
    }

    /// The time of the version, and whether it is confirmed: a majority of the clocks agree on it, and
    /// they are at least two.
    fn verdict(&self) -> Option<(TimeRange, bool)> {
        let votes = self.votes();
        let near = |centre: u32| {
            let votes = votes.iter().copied();
            votes.filter(move |vote| clocks_agree(*vote, centre))
        };
        let largest = near(*votes.iter().max_by_key(|vote| near(**vote).count())?);
        let (count, labels) = (largest.clone().count(), self.labels.iter().copied());
        if 2 * count <= votes.len() {
            return Some((
                TimeRange::around(labels.chain(votes.iter().copied()))?,
                false,
            ));
        }
        // Lists show the writer's time, so prefer it if it agrees with the majority.
        let right = labels.filter(|label| largest.clone().any(|vote| clocks_agree(vote, *label)));
        let span = TimeRange::around(right).or_else(|| TimeRange::around(largest.clone()))?;
        Some((span, count > 1))
    }
}

/// For each node and confirmed version, whether a majority has outvoted the node's clock.
#[derive(Debug, Default)]
struct Outvoted(BTreeMap<(u32, u64), bool>);

impl Outvoted {
    fn add(&mut self, version: u64, readings: &Readings, span: TimeRange) {
        for (node, time) in &readings.by_node {
            let nearest = (*time).clamp(span.earliest, span.latest);
            self.0
                .insert((*node, version), !clocks_agree(*time, nearest));
        }
    }

    /// Whether each clock that has read this version was outvoted at its last or next confirmed reading.
    fn covers(&self, version: u64, readings: &Readings) -> bool {
        let is_wrong = |&node: &u32| {
            let last = self.0.range((node, 0)..(node, version)).next_back();
            let next = self.0.range((node, version)..=(node, u64::MAX)).next();
            last.into_iter().chain(next).any(|(_, is_wrong)| *is_wrong)
        };
        let nodes = &readings.by_node;
        readings.votes().len() == nodes.len() && nodes.keys().all(is_wrong)
    }
}

/// The times of the versions in a chain.
#[derive(Debug, Default)]
pub(super) struct TimeIndex {
    /// The versions whose time is known.
    times: BTreeMap<u64, TimeRange>,
    /// The versions at which the history begins, or resumes after a hole.
    starts: BTreeSet<u64>,
    /// The periods in which this node had a tree that is not part of the chain.
    forks: Vec<(u32, u32)>,
}

impl TimeIndex {
    /// `own`: the ID of the node whose log this is.
    pub(super) fn new(log: &Log, chain: &Chain<'_>, in_cluster: bool, own: Option<u32>) -> Self {
        let (mut time_index, mut readings) = (Self::default(), BTreeMap::<u64, Readings>::new());
        let has_old = chain.edges().any(|edge| edge.kind == EdgeKind::Old);
        // No edge ends in these states, so only a start tells since when the tree had them.
        let mut begins = BTreeMap::from_iter(chain.resumptions.iter().map(|it| (it.1, it.0)));
        begins.extend((!has_old).then_some((chain.floor.1, chain.floor.0)));
        let (mut begun, mut starts) = (BTreeMap::new(), BTreeMap::new());
        for edge in chain.edges() {
            let is_reading = edge.clocks_differ() || edge.witness().is_some();
            match edge.kind {
                EdgeKind::Start => {
                    let latest = starts.entry(edge.after).or_insert(edge.time);
                    *latest = edge.time.max(*latest);
                    let first = begun.entry(edge.after).or_insert(edge.time);
                    *first = edge.time.min(*first);
                }
                EdgeKind::Note | EdgeKind::Old if edge.since == edge.version && !is_reading => {}
                EdgeKind::Forget | EdgeKind::Orphans => {}
                // It has the time at which its node returned, and others know better.
                _ if chain.overlapped_from(edge).is_some() => {}
                _ => {
                    if edge.is_bridge() && edge.after != chain.floor.1 {
                        begins.remove(&edge.after);
                    }
                    readings.entry(edge.version).or_default().add(edge, own);
                }
            }
        }
        for (checksum, version) in begins {
            if let Some(time) = begun.get(&checksum) {
                readings.entry(version).or_default().labels.push(*time);
                time_index.starts.insert(version);
            }
        }
        let ends = chain.holes.iter().map(|hole| hole.until);
        time_index.starts.extend(ends);
        let (mut confirmed, mut outvoted) = (BTreeMap::new(), Outvoted::default());
        for (&version, readings) in &readings {
            if let Some((span, is_confirmed)) = readings.verdict() {
                time_index.times.insert(version, span);
                if is_confirmed {
                    confirmed.insert(version, span);
                    outvoted.add(version, readings, span);
                }
            }
        }
        let gaps = chain.entries().filter(|entry| entry.kind == Kind::Gap);
        for Entry { record, .. } in gaps.filter(|gap| !gap.is_erased()) {
            let (earliest, latest) = (record.time, record.time);
            let time = time_index.times.entry(record.version);
            time.or_insert(TimeRange { earliest, latest });
        }
        for (version, span) in &mut time_index.times {
            if !confirmed.contains_key(version) && !time_index.starts.contains(version) {
                let readings = readings.get(version);
                let is_wrong = readings.is_some_and(|it| outvoted.covers(*version, it));
                *span = span.within(*version, &confirmed, is_wrong);
            }
        }
        for (at, edge) in log.edges.iter().enumerate() {
            let last = edge.entries.last();
            let is_offline = in_cluster && last.is_none_or(|entry| entry.record.node == 0);
            if edge.kind == EdgeKind::Changes && !chain.edges.contains(&at) && !is_offline {
                let end = starts.get(&edge.before);
                time_index.forks.extend(end.map(|end| (edge.time, *end)));
            }
        }
        time_index
    }

    pub(super) fn last(&self) -> Option<u64> {
        self.times.keys().next_back().copied()
    }

    /// Keeps only the times that tell when these changes were made.
    pub(super) fn of(&self, changes: impl Iterator<Item = u64>) -> Self {
        let versions = changes.chain(self.starts.iter().copied());
        // Several changes can share an edge, which has the time of the last one.
        let times = versions.filter_map(|version| self.times.range(version..).next());
        Self {
            times: times.map(|(version, span)| (*version, *span)).collect(),
            starts: self.starts.clone(),
            forks: self.forks.clone(),
        }
    }

    /// The version at the end of a second.
    pub(super) fn at(&self, time: u32, holes: &[Hole]) -> Result<u64, UnresolvedTime> {
        let next = self.times.iter().find(|(_, span)| span.latest > time);
        let next = next.map_or(u64::MAX, |(version, _)| *version);
        let mut later = self.times.range(next..);
        if let Some((last, _)) = later.rfind(|(_, span)| span.earliest <= time) {
            return Err(UnresolvedTime::Disputed(next, *last));
        }
        let Some((version, _)) = self.times.range(..next).next_back() else {
            let first = self.times.values().next();
            return Err(UnresolvedTime::TooEarly(first.map(|span| span.latest)));
        };
        let is_around = |hole: &&Hole| hole.since < next && *version < hole.until;
        if let Some(hole) = holes.iter().find(is_around) {
            return Err(UnresolvedTime::InHole(hole.since, hole.until));
        }
        let mut forks = self.forks.iter();
        match forks.any(|(start, end)| (*start..*end).contains(&time)) {
            true => Err(UnresolvedTime::Replaced),
            false => Ok(*version),
        }
    }
}
