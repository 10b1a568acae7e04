//! Finds the version that the tree had at a time. Versions give the order; times only label them.

use std::collections::BTreeMap;

use super::{
    chain::{Chain, Hole},
    edge::{Log, Reach},
    record::Kind,
};

/// Why a time names no version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unplaced {
    /// The history begins later: at this time, if it has begun.
    TooEarly(Option<u32>),
    /// The changes between these two versions are unknown.
    InHole(u64, u64),
    /// By some clocks the changes from one version to the other came before it, by others after it.
    Disputed(u64, u64),
    /// The tree of that time was replaced by an older one.
    Replaced,
}

#[derive(Debug, Default)]
pub(super) struct Moments {
    /// The earliest and the latest time that a clock gave to each version.
    times: BTreeMap<u64, (u32, u32)>,
    /// From when to when there was a tree that is not part of the chain.
    detours: Vec<(u32, u32)>,
}

impl Moments {
    pub(super) fn new(log: &Log, chain: &Chain<'_>, in_cluster: bool) -> Self {
        let mut moments = Self::default();
        let has_old = chain.edges().any(|it| it.reach == Reach::Old);
        let (mut begin, mut starts) = (None, BTreeMap::new());
        for edge in chain.edges() {
            match edge.reach {
                Reach::Start => {
                    let latest = starts.entry(edge.after).or_insert(edge.time);
                    *latest = edge.time.max(*latest);
                    if edge.after == chain.floor.1 && !has_old {
                        begin = Some(begin.map_or(edge.time, |it: u32| it.min(edge.time)));
                    }
                }
                Reach::Note | Reach::Old if edge.since == edge.version && !edge.clocks_differ() => {
                }
                Reach::Forget | Reach::Aside => {}
                _ => {
                    moments.add(edge.version, edge.time);
                    if edge.clocks_differ() {
                        moments.add(edge.version, edge.seen);
                    }
                    for gap in edge.entries.iter().filter(|it| it.kind == Kind::Gap) {
                        moments.add(gap.record.version, gap.record.time);
                    }
                }
            }
        }
        if let Some(begin) = begin {
            moments.add(chain.floor.0, begin);
        }
        for (at, edge) in log.edges.iter().enumerate() {
            let is_offline = in_cluster && edge.entries.last().is_none_or(|it| it.record.node == 0);
            if edge.reach == Reach::Changes && !chain.edges.contains(&at) && !is_offline {
                let end = starts.get(&edge.before);
                moments.detours.extend(end.map(|end| (edge.time, *end)));
            }
        }
        moments
    }

    fn add(&mut self, version: u64, time: u32) {
        let (earliest, latest) = self.times.entry(version).or_insert((time, time));
        (*earliest, *latest) = (time.min(*earliest), time.max(*latest));
    }

    pub(super) fn last(&self) -> Option<u64> {
        self.times.keys().next_back().copied()
    }

    /// The version at the end of a second.
    pub(super) fn at(&self, time: u32, holes: &[Hole]) -> Result<u64, Unplaced> {
        let next = self.times.iter().find(|(_, it)| it.1 > time);
        let next = next.map_or(u64::MAX, |(version, _)| *version);
        if let Some((last, _)) = self.times.range(next..).rfind(|(_, it)| it.0 <= time) {
            return Err(Unplaced::Disputed(next, *last));
        }
        let Some((version, _)) = self.times.range(..next).next_back() else {
            let first = self.times.values().next();
            return Err(Unplaced::TooEarly(first.map(|it| it.1)));
        };
        if let Some(hole) = holes
            .iter()
            .find(|it| it.since < next && *version < it.until)
        {
            return Err(Unplaced::InHole(hole.since, hole.until));
        }
        match self.detours.iter().any(|it| (it.0..it.1).contains(&time)) {
            true => Err(Unplaced::Replaced),
            false => Ok(*version),
        }
    }
}
