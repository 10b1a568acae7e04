//! Edges for *loose* records: those of release 0.1.0, whose logs have no edges. Free of I/O.

use std::collections::BTreeSet;

use pmxcfs_core::{memdb::Tree, merge::paths::CONF};

use super::{
    edge::{Checksum, Edge, EdgeKind, descends_from},
    record::{Entry, Event, Kind},
};

/// In a log of an earlier release, a version number that decreases after a pause of this many seconds belongs to another tree.
pub(super) const PAUSE_MIN: u32 = 2;

/// The last loose records, as far back as they fit the tree. They do not say which tree they belong to, or
/// which of them repeat an older version: that is inferred from their order.
pub(super) fn old_edges(loose: &[Entry], tree: &Tree, anchor: Checksum) -> Vec<Edge> {
    let (gaps, records): (Vec<_>, Vec<_>) = loose.iter().partition(|it| it.record.path.is_empty());
    let lost_until = gaps.iter().map(|it| it.record.time).max().unwrap_or(0);
    let (mut runs, mut edges) = (Vec::new(), Vec::new());
    let mut last: Option<&Entry> = None;
    for (at, entry) in records.iter().enumerate() {
        let record = &entry.record;
        let next = records.get(at + 1).map(|it| &it.record);
        let is_replaced = next.is_some_and(|it| it.path == record.path);
        let is_plain = matches!(record.event, Event::Written { from: None, .. });
        let is_older = last.is_some_and(|last| record.version <= last.record.version);
        let changes_place = next.is_some_and(|it| (it.node == 0) != (record.node == 0));
        let is_saved = is_plain
            && record.author.is_none()
            && !entry.is_directory()
            && (is_older && entry.kind == Kind::Version
                || is_replaced && (last.is_none() || changes_place));
        if !is_saved {
            let is_other = last.is_some_and(|Entry { record: last, .. }| {
                (last.node == 0) != (record.node == 0)
                    || is_older && record.time.saturating_sub(last.time) > PAUSE_MIN
            });
            if is_other {
                // A version that is being replaced belongs to the change after it.
                let is_saved = |it: &&Edge| it.since == it.version;
                let saved = edges.iter().rev().take_while(is_saved).take(1).count();
                let rest = edges.split_off(edges.len() - saved);
                runs.push(std::mem::replace(&mut edges, rest));
            }
            last = last.filter(|_| is_older && !is_other).or(Some(entry));
        }
        edges.push(Edge {
            since: record.version.saturating_sub((!is_saved).into()),
            entries: vec![(*entry).clone()],
            ..Edge::at(EdgeKind::Old, record.version, anchor, record.time)
        });
        if !is_saved && record.time < lost_until {
            (runs, edges) = (Vec::new(), Vec::new());
        }
    }
    runs.push(edges);
    let (in_cluster, mut limit) = (tree.find(CONF).is_some(), u64::MAX);
    let fits = |run: &Vec<Edge>| {
        let changes = || run.iter().filter(|it| it.since < it.version);
        let is_alone = changes().any(|it| it.entries[0].record.node == 0);
        let is_earlier = changes().all(|it| it.version <= limit);
        limit = changes().map(|it| it.since).fold(limit, u64::min);
        let agrees = descends_from(changes().map(|it| &it.entries[0]), tree);
        is_earlier && agrees.unwrap_or(!(is_alone && (in_cluster || skips(run, tree))))
    };
    let mut runs: Vec<_> = runs.into_iter().rev().take_while(fits).collect();
    runs.reverse();
    runs.concat()
}

/// Whether the tree has a version from the time of these records that they lack.
fn skips(run: &[Edge], tree: &Tree) -> bool {
    let versions: BTreeSet<_> = run.iter().map(|edge| edge.version).collect();
    let files = tree.entries().values().filter(|it| it.size() > 0);
    let mut versions_of_files = files.map(|it| it.version);
    versions_of_files.any(|it| versions.first() < Some(&it) && Some(&it) <= versions.last())
}
