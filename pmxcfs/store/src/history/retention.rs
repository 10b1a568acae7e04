//! The retention policy: which parts of the log are pruned. Free of I/O.
//!
//! Old samples of frequently changing files are pruned first. Whole edges follow, in the order of their changes,
//! whether this node has recorded or fetched them.
//!
//! 1. Samples are pruned if they take more than a sixteenth of the size limit or the log is full. Samples are the
//!    versions of status files, and those in a series of at least 30 changes without a pause of two hours, except at
//!    its ends. The files with the most bytes lose their oldest samples, until a thirty-second of the limit is left, or
//!    half of that in a full log. Gaps take their place.
//! 2. Edges are pruned if their change is more than the age limit before a change that is itself a period old, so a clock
//!    that jumps ahead does not empty the log. From a full log, more are pruned until a sixteenth is free. Ancestors of
//!    the tree are pruned in the order of their versions, so a wrong clock cannot drop a recent change. A start then says
//!    since when the tree had the first state that is left.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pmxcfs_core::merge::paths::is_status;

use super::{
    edge::{Edge, EdgeKind, Point},
    segments::Limits,
};

/// A file counts as frequently changing after this many changes in a row, without a pause of this many seconds.
pub(super) const SERIES_MIN: usize = 30;
const PAUSE_MAX: u32 = 2 * 3600;

/// Identifies an edge in the index.
pub(super) type Id = i64;

/// The index's row for an edge. The loose records of a segment count as one edge with version 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct Indexed {
    pub(super) id: Id,
    pub(super) end: Point,
    pub(super) len: u64,
    pub(super) time: u32,
    /// The version before it, if it is a bridge.
    pub(super) missed_since: Option<u64>,
    /// The same, if it is an edge of changes.
    pub(super) changes_since: Option<u64>,
    /// Whether it led to the tree.
    pub(super) is_ancestor: bool,
}

/// A summary of one edge's records of one path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    pub(super) edge: Id,
    pub(super) version: u64,
    pub(super) time: u32,
    /// The bytes that thinning would free.
    pub(super) size: u64,
    /// Whether it is needed to bring the file back, or to know that there was none.
    pub(super) is_lasting: bool,
}

/// Those changes of a file, by version, that are only samples of frequently changing content.
pub(super) fn samples(path: &[u8], mut changes: Vec<Change>) -> Vec<Change> {
    if !is_status(path) {
        let series = changes.chunk_by(|one, next| one.time.abs_diff(next.time) <= PAUSE_MAX);
        let long = series.filter_map(|series| {
            // Several nodes may have recorded one change.
            let versions = Vec::from_iter(series.chunk_by(|one, next| one.version == next.version));
            // The states before and after the series stay.
            (versions.len() >= SERIES_MIN).then(|| versions[1..versions.len() - 2].concat())
        });
        changes = long.flatten().collect();
    }
    changes.retain(|change| !change.is_lasting && change.size > 0);
    changes
}

/// The edges and samples to prune.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) dropped: BTreeSet<Id>,
    /// For each edge, the paths whose samples are pruned from it, and whether a gap takes their place.
    pub(super) thinned: BTreeMap<Id, BTreeMap<Bytes, bool>>,
    /// The bytes that each of those edges loses.
    freed: BTreeMap<Id, u64>,
    /// The start edge for the state with which the pruned log begins.
    pub(super) start: Option<Edge>,
}

impl Plan {
    /// `edges`: the whole log by version. `samples`: those of each path.
    pub(super) fn new(
        edges: &[Indexed],
        samples: &[(Bytes, Vec<Change>)],
        limits: Limits,
        now: u32,
    ) -> Self {
        let mut plan = Self::default();
        let total: u64 = edges.iter().map(|edge| edge.len).sum();
        let (step, is_full) = (limits.step(), limits.is_full(total));
        let sampled: u64 = samples.iter().flat_map(|it| &it.1).map(|it| it.size).sum();
        if is_full || sampled > step {
            plan.thin(samples, step / if is_full { 4 } else { 2 });
        }
        let mut left: u64 = edges.iter().map(|edge| plan.left(edge)).sum();
        let most = limits.size - if is_full { step } else { 0 };
        let dated = dated(edges, now);
        // The clock may have jumped ahead. It is believed as far as a change that is a period old confirms it.
        let period = u32::try_from(limits.period()).unwrap_or(u32::MAX);
        let confirmed = dated
            .iter()
            .map(|it| it.0.saturating_add(period))
            .rfind(|time| *time <= now);
        let (oldest, mut cut) = (limits.oldest(confirmed.unwrap_or(0)), None);
        for (date, edge) in dated {
            if left <= most && date >= oldest {
                break;
            }
            left -= plan.left(edge);
            plan.dropped.insert(edge.id);
            if edge.is_ancestor && edge.end.0 > 0 {
                cut = Some((edge.end, date));
            }
        }
        if let Some(((version, checksum), date)) = cut {
            plan.cut(edges, version);
            let start = Edge::at(EdgeKind::Start, version, checksum, date);
            plan.start = Some(Edge {
                is_copy: true,
                ..start
            });
        }
        plan
    }

    pub(super) fn changes(&self, edge: Id) -> bool {
        self.dropped.contains(&edge) || self.thinned.contains_key(&edge)
    }

    /// Whether it may thin away an ancestor that another one overlaps, which happens around a hole. The first may be
    /// the only way to a third. `edges`: the whole log by version.
    pub(super) fn thins_overlap(&self, edges: &[Indexed]) -> bool {
        let past = edges
            .iter()
            .filter(|it| it.is_ancestor && !self.dropped.contains(&it.id));
        let mut spans = BTreeMap::<_, bool>::new();
        for (since, edge) in past.filter_map(|it| it.changes_since.zip(Some(it))) {
            let paths = self.thinned.get(&edge.id);
            let may_leave = paths.is_some_and(|it| it.values().all(|leaves_gap| !leaves_gap));
            *spans.entry((since, edge.end.0)).or_default() |= may_leave;
        }
        // Where the earlier spans end, and where the thinned ones among them do.
        let (mut end, mut thinned_end) = (0, 0);
        spans.into_iter().any(|((since, version), is_thinned)| {
            let overlaps = since < if is_thinned { end } else { thinned_end };
            end = end.max(version);
            thinned_end = thinned_end.max(if is_thinned { version } else { 0 });
            overlaps
        })
    }

    /// About how many bytes of an edge stay.
    pub(super) fn left(&self, edge: &Indexed) -> u64 {
        let freed = self.freed.get(&edge.id).unwrap_or(&0);
        edge.len.saturating_sub(*freed) * u64::from(!self.dropped.contains(&edge.id))
    }

    /// Keeps the newest samples, `share` bytes in all. The files with the most lose first.
    fn thin(&mut self, samples: &[(Bytes, Vec<Change>)], mut share: u64) {
        let mut by_size = Vec::from_iter(samples);
        by_size.sort_by_cached_key(|(_, changes)| changes.iter().map(|it| it.size).sum::<u64>());
        for (files_done, (path, changes)) in by_size.into_iter().enumerate() {
            let files_left = (samples.len() - files_done) as u64;
            let (own, mut used) = (share / files_left, 0);
            let mut newest = changes.iter().rev().peekable();
            while let Some(kept) = newest.next_if(|change| used + change.size <= own) {
                used += kept.size;
            }
            share -= used;
            for (at, change) in newest.enumerate() {
                // One gap stands for all that a status file has lost, since no restore needs its versions.
                let leaves_gap = at == 0 || !is_status(path);
                let paths = self.thinned.entry(change.edge).or_default();
                paths.insert(path.clone(), leaves_gap);
                *self.freed.entry(change.edge).or_default() += change.size;
            }
        }
    }

    /// Drops the remaining ancestors up to a version, and the bridges that span it.
    fn cut(&mut self, edges: &[Indexed], version: u64) {
        let leaves = |edge: &&Indexed| match edge.end.0 <= version {
            true => edge.is_ancestor,
            false => edge.missed_since.is_some_and(|since| since < version),
        };
        self.dropped
            .extend(edges.iter().filter(leaves).map(|edge| edge.id));
    }
}

/// The edges with the times of their changes, oldest first. Versions decide the order of those that led to the tree.
/// So a wrong clock can make the log keep a change longer, but not drop an earlier one.
fn dated(edges: &[Indexed], now: u32) -> Vec<(u32, &Indexed)> {
    let mut latest = None;
    let mut dated = Vec::from_iter(edges.iter().map(|edge| {
        if !edge.is_ancestor {
            return (edge.time.min(now), edge);
        }
        let date = match latest {
            Some(latest) if edge.time > now => latest,
            _ => edge.time.min(now).max(latest.unwrap_or(0)),
        };
        (*latest.insert(date), edge)
    }));
    dated.sort_by_key(|(date, _)| *date);
    dated
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        size: 16_000,
        age: 1600,
    };

    fn dropped(times: &[u32], now: u32) -> usize {
        let edges = Vec::from_iter(times.iter().zip(1_u32..).map(|(time, version)| Indexed {
            id: version.into(),
            end: (version.into(), 0),
            len: 100,
            time: *time,
            missed_since: None,
            changes_since: None,
            is_ancestor: true,
        }));
        Plan::new(&edges, &[], LIMITS, now).dropped.len()
    }

    #[test]
    fn wrong_clock_drops_no_recent_change() {
        assert_eq!(dropped(&[1000, 2000, 9000, 9500], 10_000), 2);
        assert_eq!(dropped(&[1000, 9000, 5, 9500], 10_000), 1);
        assert_eq!(dropped(&[1000, u32::MAX, 2000, 9500], 10_000), 3);
        // The clock of this node was set ahead, or back.
        assert_eq!(dropped(&[1000, 2000, 99_990], 100_000), 0);
        assert_eq!(dropped(&[20_000, 21_000], 10_000), 0);
    }

    #[test]
    fn largest_busy_file_loses_first() {
        let series = |first: Id, size| {
            let changes = (0..40_u32).map(move |at| Change {
                edge: first + Id::from(at),
                version: at.into(),
                time: at * 600,
                size,
                is_lasting: false,
            });
            samples(b"f", changes.collect())
        };
        let files = [
            ("large".into(), series(0, 100)),
            ("small".into(), series(100, 5)),
        ];
        let plan = Plan::new(&[], &files, LIMITS, 0);
        assert_eq!(
            Vec::from_iter(plan.thinned.into_keys()),
            Vec::from_iter(1..35)
        );
    }
}
