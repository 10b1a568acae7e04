//! The edges that a node offers to others: the ancestors of its tree. Each fact in an edge has a key, so that
//! nodes can compare what they know even if they have recorded it in different edges.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pmxcfs_core::memdb::Tree;

use super::message::{Horizon, MESSAGE_MAX, Want};
use crate::history::{
    chain::Chain,
    edge::{Checksum, Edge, EdgeKind, Log, hash},
    extent::Extent,
    forget::Eraser,
    record::{Entry, Event, Kind},
};

/// A version of the tree, and a hash.
pub(super) type Key = (u64, u64);

/// The first and the last version of a range.
pub(in crate::history) type Window = (u64, u64);

/// The number of keys in a window.
const WINDOW: usize = 1024;
/// An answer is cut off once it has this size.
const GIVE_MAX: usize = 64 << 10;
/// A larger edge is not sent to other nodes. Only a jump can be that large.
const EDGE_MAX: usize = MESSAGE_MAX - 2 * GIVE_MAX;

/// The edges that have keys in a range of versions. Outside that range, its keys are incomplete.
#[derive(Debug, Default)]
pub(in crate::history) struct Catalog {
    pub(super) edges: Vec<Edge>,
    /// The keys of the offered edges, sorted, each with the index of its edge.
    keys: Vec<(Key, usize)>,
    /// The keys that this node has, whichever tree they belong to, sorted.
    pub(super) known: Vec<Key>,
    /// The paths that were forgotten, each with its version, and when the log has noted the last request.
    forgotten: Vec<(Bytes, u64)>,
    pub(super) last_request: Option<u64>,
    pub(in crate::history) extent: Extent,
    /// The range. `last` is `None` if the catalog is of the whole log.
    pub(super) since: u64,
    pub(in crate::history) last: Option<u64>,
}

impl Catalog {
    /// `checksum`: that of the tree. `node`: the ID of this node.
    pub(in crate::history) fn new(log: &Log, tree: &Tree, checksum: Checksum, node: u32) -> Self {
        let chain = Chain::with_checksum(log, tree, checksum);
        let mut edges: Vec<_> = chain.edges().cloned().collect();
        edges.extend(chain.edges().filter_map(note));
        // If two clocks disagree about a change, every node offers the time that its own clock read.
        let disputed = chain.edges().filter(|edge| is_disputed(edge));
        let disputed: BTreeSet<u64> = disputed.map(|edge| edge.version).collect();
        let witnessed = chain
            .edges()
            .filter(|edge| disputed.contains(&edge.version));
        edges.extend(witnessed.filter_map(|edge| reading(edge, node)));
        let with_index = |(at, edge)| keys(edge).into_iter().map(move |key| (key, at));
        let mut own: Vec<_> = edges.iter().enumerate().flat_map(with_index).collect();
        own.sort_unstable();
        let is_other = |(at, _): &(usize, &Edge)| !chain.edges.contains(at);
        let others = log.edges.iter().enumerate().filter(is_other);
        // Fetched edges count as known, since they may connect to the tree once the missing ones arrive. So do this node's
        // own changes: after offline changes, none of them is connected.
        let apart = others.filter(|(_, edge)| edge.is_copy || edge.kind == EdgeKind::Changes);
        let mut known = Vec::from_iter(own.iter().map(|it| it.0));
        known.extend(apart.flat_map(|(_, edge)| keys_with_note(edge)));
        known.sort_unstable();
        let is_request = |edge: &&Edge| edge.kind == EdgeKind::Forget;
        let requests = edges.iter().filter(is_request);
        let noted = log.edges.iter().filter(is_request);
        Self {
            known,
            forgotten: requests.map(|it| (it.path.clone(), it.since)).collect(),
            last_request: noted.map(|it| it.version).max(),
            keys: own,
            extent: Extent {
                start: chain.start(),
                holes: chain.holes.iter().map(|it| (it.since, it.until)).collect(),
                indexed_until: 0,
            },
            since: log.since,
            last: None,
            edges,
        }
    }

    pub(super) fn covers(&self, version: u64) -> bool {
        (self.since..=self.last.unwrap_or(u64::MAX)).contains(&version)
    }

    fn keys_in(&self, window: Window, horizon: Horizon) -> impl Iterator<Item = &(Key, usize)> {
        let first = self.keys.partition_point(|it| it.0.0 < window.0);
        let keys = self.keys[first..].iter();
        let keys = keys.take_while(move |it| it.0.0 <= window.1);
        keys.filter(move |it| {
            let edge = &self.edges[it.1];
            edge.version >= horizon.start || edge.time.max(edge.seen) >= horizon.oldest
        })
    }

    pub(super) fn sum(&self, window: Window, horizon: Horizon) -> u64 {
        let keys: BTreeSet<_> = self.keys_in(window, horizon).map(|it| it.0.1).collect();
        keys.into_iter().fold(0, u64::wrapping_add)
    }

    /// Divides a range of versions into windows with about the same number of known keys, which a request has to list.
    pub(super) fn windows(&self, (first, last): Window) -> impl Iterator<Item = Window> {
        let versions = self.known.iter().map(|it| it.0);
        let within = versions.filter(|it| (first..=last).contains(it));
        let firsts = within.step_by(WINDOW).skip(1).chain([first]).collect();
        let windows = windows(firsts).into_iter();
        windows.filter_map(move |it| (it.0 <= last).then_some((it.0, it.1.min(last))))
    }

    /// The paths that the asking node has forgotten, and this one has not.
    pub(super) fn newly_forgotten<'a>(
        &self,
        want: &'a Want,
    ) -> impl Iterator<Item = &'a (Bytes, u64)> {
        let forgotten = want.forgotten.iter();
        forgotten.filter(|it| !self.forgotten.contains(it))
    }

    /// Answers a request with the edges that the asking node lacks, newest first. If they do not all fit, or the window
    /// begins before this catalog, also returns the version below which the next request continues; otherwise 0.
    pub(super) fn give(&self, want: &Want) -> (Bytes, u64) {
        let known: BTreeSet<_> = want.keys.iter().collect();
        let keys = || self.keys_in(want.window, want.horizon);
        // Each edge is sent once, at the version of its last key in the window.
        let mut versions = BTreeMap::new();
        versions.extend(keys().map(|(key, at)| (*at, key.0)));
        let mut keys: Vec<_> = keys().filter(|it| !known.contains(&it.0.1)).collect();
        keys.dedup_by_key(|it| it.0);
        let edges = keys.iter().map(|it| (versions[&it.1], it.1));
        let is_due = |it: &(u64, usize)| (self.since..want.below).contains(&it.0);
        let edges: BTreeSet<_> = edges.filter(is_due).collect();
        let entries = || self.edges.iter().flat_map(|edge| &edge.entries);
        let newly_forgotten = self.newly_forgotten(want).filter(|_| !edges.is_empty());
        let erasers = Vec::from_iter(newly_forgotten.map(|it| Eraser::new(entries(), &it.0, it.1)));
        let (mut out, mut last) = (Vec::new(), want.below);
        for (version, at) in edges.into_iter().rev() {
            if out.len() >= GIVE_MAX && version < last {
                return (out.into(), last);
            }
            let (mut edge, len) = (self.edges[at].clone(), out.len());
            erasers.iter().for_each(|it| it.erase(&mut edge.entries));
            edge.encode(&mut out);
            if out.len() > EDGE_MAX {
                out.truncate(len);
            }
            last = version;
        }
        let has_more = want.window.0 < self.since;
        (out.into(), if has_more { self.since } else { 0 })
    }
}

/// The first and last version of each window.
pub(super) fn windows(firsts: BTreeSet<u64>) -> Vec<Window> {
    let lasts = firsts.iter().skip(1).map(|next| next - 1).chain([u64::MAX]);
    firsts.iter().copied().zip(lasts).collect()
}

/// A note with what only the recording node knows about the last change of an edge: its author, or a disputed time. The
/// note carries no file content.
pub(super) fn note(edge: &Edge) -> Option<Edge> {
    let last = edge.entries.iter().filter(|it| it.is_shared());
    let mut last = last.filter(|it| it.record.version == edge.version);
    let author = last.find_map(|it| it.record.author);
    let is_change = matches!(edge.kind, EdgeKind::Changes | EdgeKind::Old);
    (is_change && (author.is_some() || is_disputed(edge))).then(|| Edge {
        author,
        seen: edge.seen,
        ..Edge::at(EdgeKind::Note, edge.version, edge.after, edge.time)
    })
}

/// Whether the writer's clock and the recording node's disagree on the time of an edge. Edges that change only status
/// files do not count.
pub(super) fn is_disputed(edge: &Edge) -> bool {
    edge.clocks_differ() && (edge.before != edge.after || edge.kind == EdgeKind::Note)
}

/// A note with the time at which this node has recorded an edge.
pub(super) fn reading(edge: &Edge, node: u32) -> Option<Edge> {
    (edge.kind == EdgeKind::Changes && !edge.is_copy).then(|| Edge {
        seen: edge.seen,
        path: Bytes::copy_from_slice(&node.to_le_bytes()),
        ..Edge::at(EdgeKind::Note, edge.version, edge.after, edge.time)
    })
}

/// The keys that a node has if it has this edge.
pub(super) fn keys_with_note(edge: &Edge) -> Vec<Key> {
    [
        keys(edge),
        note(edge).as_ref().map(keys).unwrap_or_default(),
    ]
    .concat()
}

/// The key of the edge itself, and those of its records.
pub(super) fn keys(edge: &Edge) -> Vec<Key> {
    let key = |path: &[u8], version, numbers: [u64; 3]| {
        (
            version,
            hash(path, &[version, numbers[0], numbers[1], numbers[2]]),
        )
    };
    let (kind, version, time) = (edge.kind as u64, edge.version, u64::from(edge.time));
    let records = edge.entries.iter().filter(|it| it.is_shared());
    let records = records.flat_map(|Entry { record, kind, .. }| {
        let (len, sum) = record.fingerprint().unwrap_or((usize::MAX, 0));
        let numbers = [
            u64::MAX - u64::from(*kind == Kind::Gap),
            len as u64,
            sum.into(),
        ];
        // A node that has recorded a file only under its final name does not know of its move.
        let (Event::Written { from: other, .. } | Event::Removed { to: other }) = &record.event;
        let moved = other.as_ref().map(|_| [u64::MAX - 2, 0, 0]);
        let facts = [numbers].into_iter().chain(moved);
        facts.map(move |numbers| key(&record.path, record.version, numbers))
    });
    let records: Vec<_> = records.collect();
    let own = match edge.kind {
        EdgeKind::Orphans => return Vec::new(),
        EdgeKind::Changes if edge.before == edge.after && records.is_empty() => return records,
        EdgeKind::Note => {
            let facts = [
                edge.author.map(|_| key(b"", version, [kind, time, 0])),
                (edge.clocks_differ()).then(|| key(b"", version, [kind, time, 1])),
                (edge.witness()).map(|_| key(&edge.path, version, [kind, time, 2])),
            ];
            return facts.into_iter().flatten().collect();
        }
        EdgeKind::Old => {
            let Some(record) = records.first() else {
                return records;
            };
            key(b"", version, [kind, edge.since, record.1])
        }
        EdgeKind::Forget => key(&edge.path, edge.since, [kind, 0, 0]),
        EdgeKind::Start => key(b"", version, [kind, time, edge.after]),
        _ => key(b"", version, [kind, edge.before, edge.after]),
    };
    [own].into_iter().chain(records).collect()
}
