//! The ancestry of a tree: the edges that led to it, and the ranges of versions that none of them covers. Free of I/O.
//!
//! In this log, the letters are states, and the numbers the versions in which the tree had them:
//!
//! ```text
//!                                      /--> X8
//!  r r    A1 --> B2 --> C3 ~~~~~~> D7 ----> E8 --> F9 --> G10
//!         |------------- in the index -------------|      the tree
//! ```
//!
//! `-->` is an edge of changes. `~~>` is a *bridge*: the node was away, and knows only the difference of the two states,
//! or not even that. X is a fork, such as a change in local mode that the cluster has replaced.
//!
//! The walk begins at the tree and goes back, so it never visits X.
//!
//! | word | meaning | here |
//! |---|---|---|
//! | traversal | a backward search along edges of changes, which stops at a bridge | from G to D, then from C to A |
//! | stretch | the range that one traversal covers, from its *top* (newest state) to its floor | G to D, and C to A |
//! | floor | the oldest state that the walk has reached | D after the first traversal, A in the end |
//! | hole | the versions under a bridge that no traversal has covered | 4 to 6 |
//! | resumption | the state after a hole | D |
//! | indexed ancestor | an edge of changes that the index lists as an ancestor. An excerpt can skip it, and cross its stretch in one step. | all from A to F, except the bridge |
//! | bypass | a new edge that ends in the state of an indexed ancestor, in a later version, so that the walk misses that ancestor. The whole log must then be read. | a fetched edge from D7 to E9, if the edge to F began in E9 |
//! | loose | a record without an edge, which the module `loose` puts before the floor | `r` |

use std::collections::{BTreeMap, BTreeSet};

use pmxcfs_core::memdb::Tree;

use super::{
    edge::{Checksum, Edge, EdgeKind, Log, Point, Stretch, checksum_of, descends_from},
    loose::old_edges,
    record::{Entry, Kind},
};

/// A range of unknown states: those after version `since` and before version `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hole {
    pub(super) since: u64,
    pub(super) until: u64,
    /// Whether it is also unknown which files differ between its ends.
    pub(super) is_opaque: bool,
}

/// The indices of the edges of changes, by the state and version in which they end.
type EdgesByEnd = BTreeMap<(Checksum, u64), Vec<usize>>;

/// The known ancestry of a tree.
#[derive(Debug)]
pub(super) struct Chain<'a> {
    log: &'a Log,
    /// Indices of its edges in the log.
    pub(super) edges: BTreeSet<usize>,
    /// The loose records of the log that are part of it, as edges.
    pub(super) old: Vec<Edge>,
    pub(super) holes: Vec<Hole>,
    /// The oldest state that edges lead from.
    pub(super) floor: Point,
    /// The states that end a hole, newest first.
    pub(super) resumptions: Vec<Point>,
    /// Newest first.
    pub(super) stretches: Vec<Stretch>,
    /// Whether the log ends in the tree, or goes beyond it. If an excerpt does not, the whole log must be read.
    pub(super) is_current: bool,
    /// Whether the whole log has the same chain as this excerpt of it.
    pub(super) is_exact: bool,
    /// Each visited state, with its highest version.
    reached: BTreeMap<Checksum, u64>,
    /// The skipped stretches that the walk has not reached yet, and the end states of the indexed ancestors that it has.
    unreached: Vec<Stretch>,
    visited: BTreeSet<(Checksum, u64)>,
}

impl<'a> Chain<'a> {
    pub(super) fn new(log: &'a Log, tree: &Tree) -> Self {
        Self::with_checksum(log, tree, checksum_of(tree))
    }

    /// Like [`Chain::new`], for a caller that has computed the checksum of the tree.
    pub(super) fn with_checksum(log: &'a Log, tree: &Tree, checksum: Checksum) -> Self {
        let version = tree.root().version;
        let steps = || log.edges.iter().rev().filter(|edge| edge.is_local_step());
        let is_known = steps().any(|it| it.after == checksum && it.version <= version);
        let fits = |edge: &&Edge| {
            let chain = Self::to(log, edge);
            let earlier = chain.entries().filter(|it| it.record.version <= version);
            descends_from(earlier, tree) != Some(false)
        };
        // The tree was read between two changes of one edge, or before the log had its last ones.
        let around = steps().find(|it| it.since < version && version < it.version);
        // An excerpt lacks the records that would tell whether an older edge fits.
        let around = around.filter(|it| !it.is_indexed_ancestor);
        let near = around.or(log.tip().filter(|tip| tip.version < version));
        let mut chain = match near.filter(|_| !is_known).filter(fits) {
            None => Self::walk(log, version, checksum),
            Some(edge) => {
                let mut chain = Self::to(log, edge);
                chain.holes.extend((edge.version < version).then_some(Hole {
                    since: edge.version,
                    until: version,
                    is_opaque: true,
                }));
                chain
            }
        };
        // An excerpt is only valid for the ancestors of its tip.
        let is_on_the_way = |tip: &Edge| {
            let end = around.filter(|_| !is_known);
            let (version, checksum) = end.map_or((version, checksum), Edge::end);
            tip.after == checksum || Self::to(log, tip).has(checksum, version)
        };
        chain.is_current = (is_known || around.is_some())
            && (!log.is_excerpt() || chain.is_exact && log.tip().is_some_and(is_on_the_way));
        let has_changes = chain.edges().any(|edge| edge.before != edge.after);
        let (floor, anchor) = chain.floor;
        // Loose records predate all edges. If the tree has no recorded change, its database may have been replaced,
        // and their version numbers can be higher than its own.
        let limit = if has_changes { floor } else { u64::MAX };
        chain.old = old_edges(&log.loose, tree, anchor);
        chain.old.retain(|edge| edge.version <= limit);
        chain
    }

    /// The ancestry of the state in which an edge ends.
    pub(super) fn to(log: &'a Log, edge: &Edge) -> Self {
        Self::walk(log, edge.version, edge.after)
    }

    /// The ancestry of a state.
    pub(super) fn walk(log: &'a Log, version: u64, checksum: Checksum) -> Self {
        let mut chain = Self {
            log,
            edges: BTreeSet::new(),
            old: Vec::new(),
            holes: Vec::new(),
            floor: (version, checksum),
            resumptions: Vec::new(),
            stretches: Vec::new(),
            is_current: true,
            is_exact: true,
            reached: BTreeMap::new(),
            unreached: log.skipped.clone().unwrap_or_default(),
            visited: BTreeSet::new(),
        };
        let (mut ending, mut bridges) = (EdgesByEnd::new(), Vec::new());
        for (at, edge) in log.edges.iter().enumerate() {
            match edge.kind {
                EdgeKind::Changes => ending
                    .entry((edge.after, edge.version))
                    .or_default()
                    .push(at),
                EdgeKind::Jump | EdgeKind::Gap => bridges.push((at, edge)),
                _ => {}
            }
        }
        // The shortest first.
        bridges.sort_by_key(|(_, it)| (it.since, it.kind == EdgeKind::Jump, !it.version, it.time));
        chain.traverse(&ending, (version, checksum));
        for (at, bridge) in bridges.into_iter().rev() {
            if bridge.since < chain.floor.0 && chain.has(bridge.after, bridge.version) {
                chain.edges.insert(at);
                chain.resumptions.push(chain.floor);
                let (known, checksum) = chain.floor;
                chain.holes.push(Hole {
                    since: bridge.since,
                    // Another node may have recorded the later part of what this one has missed.
                    until: if checksum == bridge.after {
                        bridge.version
                    } else {
                        known
                    },
                    is_opaque: bridge.kind == EdgeKind::Gap,
                });
                chain.traverse(&ending, bridge.start());
            }
        }
        chain.is_exact = chain.unreached.is_empty() && !chain.has_bypass(&ending);
        for (at, edge) in log.edges.iter().enumerate() {
            let is_attached = match edge.kind {
                EdgeKind::Start | EdgeKind::Note | EdgeKind::Forget => {
                    chain.has(edge.after, edge.version)
                }
                EdgeKind::Old => chain.has(edge.after, 0) && edge.version <= chain.floor.0,
                _ => false,
            };
            chain.edges.extend(is_attached.then_some(at));
        }
        let starts = chain.edges().filter(|it| it.kind == EdgeKind::Start);
        let first = starts.filter(|it| it.after == chain.floor.1);
        chain.floor.0 = first.map(|it| it.version).fold(chain.floor.0, u64::min);
        chain
    }

    /// Searches backwards from a state, depth first, along all edges of changes.
    fn traverse(&mut self, ending: &EdgesByEnd, from: Point) {
        let (log, mut top) = (self.log, None);
        // Each state, and whether an indexed ancestor starts in it.
        let mut waiting = vec![(from, false)];
        while let Some((point @ (version, checksum), is_after_indexed)) = waiting.pop() {
            self.visit(point);
            // A state recurs when a new file is removed again.
            let Some((end, edges)) = ending
                .range((checksum, 0)..=(checksum, version))
                .next_back()
            else {
                continue;
            };
            top.get_or_insert((end.1, end.0));
            if self.has_indexed_ancestor(edges) {
                self.visited.insert(*end);
                // The excerpt may lack the edges in between. Indexed ancestors are added with their stretch instead.
                if is_after_indexed {
                    continue;
                }
            }
            for at in edges.iter().chain(self.cross(ending, (end.1, end.0))) {
                if self.edges.insert(*at) {
                    let edge = &log.edges[*at];
                    waiting.push((edge.start(), edge.is_indexed_ancestor));
                    let within = self.recurrences(edge, ending);
                    waiting.extend(within.into_iter().map(|point| (point, false)));
                }
            }
        }
        let floor = self.floor;
        self.stretches.extend(top.map(|top| Stretch { top, floor }));
    }

    fn visit(&mut self, (version, checksum): Point) {
        self.floor = self.floor.min((version, checksum));
        let highest = self.reached.entry(checksum).or_default();
        *highest = version.max(*highest);
    }

    fn has_indexed_ancestor(&self, edges: &[usize]) -> bool {
        edges
            .iter()
            .any(|at| self.log.edges[*at].is_indexed_ancestor)
    }

    /// Jumps to the floor of the skipped stretch with this top, if any. Returns those of its edges that the excerpt has.
    fn cross<'b>(&mut self, ending: &'b EdgesByEnd, top: Point) -> Vec<&'b usize> {
        let Some(at) = self.unreached.iter().position(|it| it.top == top) else {
            return Vec::new();
        };
        let (floor, mut found) = (self.unreached.remove(at).floor, Vec::new());
        self.visit(floor);
        for (&(checksum, version), edges) in ending {
            if (floor.0..=top.0).contains(&version) && self.has_indexed_ancestor(edges) {
                self.visit((version, checksum));
                found.extend(edges);
            }
        }
        found
    }

    /// Whether new edges bypass indexed ancestors. That can happen if they end in the same state at a later version.
    fn has_bypass(&self, ending: &EdgesByEnd) -> bool {
        let mut indexed = None;
        ending.iter().any(|(end, edges)| {
            if self.has_indexed_ancestor(edges) {
                indexed = Some(end);
                return false;
            }
            indexed.is_some_and(|earlier| earlier.0 == end.0 && !self.visited.contains(earlier))
                && edges.iter().any(|at| self.edges.contains(at))
        })
    }

    /// The versions within an edge at which its start state recurs, as other edges show: they have sampled a
    /// status file, or recorded the removal of a file that came and went, which this edge has left out.
    fn recurrences(&self, edge: &Edge, ending: &EdgesByEnd) -> Vec<Point> {
        let is_recorded = |gap: &&Entry| {
            let others = ending.get(&(edge.before, gap.until)).into_iter().flatten();
            let mut entries = others.flat_map(|at| &self.log.edges[*at].entries);
            entries.any(|Entry { record, .. }| {
                (&record.path, record.version) == (&gap.record.path, gap.until)
                    && (record.node == 0) == (gap.record.node == 0)
            })
        };
        // The gap of a thinned sample would lead to its own edge.
        let is_within = |it: &&Entry| it.kind == Kind::Gap && it.until != edge.version;
        let gaps = edge.entries.iter().filter(is_within);
        let later = ending.range((edge.before, edge.since)..);
        let within = later.take_while(|it| *it.0 < (edge.before, edge.version));
        let sampled = within.filter(|(end, edges)| {
            end.1 > edge.since && edges.iter().any(|at| self.log.edges[*at].is_idle())
        });
        let removals = gaps.filter(is_recorded).map(|gap| gap.until);
        let versions = removals.chain(sampled.map(|(end, _)| end.1));
        versions.map(|version| (version, edge.before)).collect()
    }

    /// The end of the hole that an edge of the chain bridges, if the rest of the edge's changes are known.
    pub(super) fn overlapped_from(&self, edge: &Edge) -> Option<u64> {
        let holes = self.holes.iter().take_while(|_| edge.is_bridge());
        let mut ends = holes.filter_map(|hole| (hole.since == edge.since).then_some(hole.until));
        ends.find(|until| *until < edge.version)
    }

    /// The version after which it has each individual change.
    pub(super) fn start(&self) -> u64 {
        let changes = self.edges().filter(|edge| edge.kind == EdgeKind::Changes);
        let newest = self.resumptions.first().unwrap_or(&self.floor);
        changes.map(|edge| edge.since).fold(newest.0, u64::min)
    }

    fn has(&self, checksum: Checksum, version: u64) -> bool {
        self.reached.get(&checksum).is_some_and(|it| version <= *it)
    }

    pub(super) fn edges(&self) -> impl Iterator<Item = &Edge> {
        let of_log = self.edges.iter().map(|at| &self.log.edges[*at]);
        self.old.iter().chain(of_log)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.edges().flat_map(|edge| &edge.entries)
    }
}
