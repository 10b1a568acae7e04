//! The files of the current tree that an excerpt concerns, found from names and versions without reading content.

use std::{collections::BTreeSet, fmt::Debug};

use bytes::Bytes;
use pmxcfs_core::memdb::Tree;

use super::edge::{Log, has_history, path_in};
use crate::database::Outline;

/// A tree, with or without the content of its files.
pub trait CurrentTree: Debug {
    /// The paths in the history of the entries that have this version or a later one.
    fn changed_since(&self, version: u64) -> Vec<Bytes>;
}

impl CurrentTree for Tree {
    fn changed_since(&self, version: u64) -> Vec<Bytes> {
        let newer = self.entries().values().filter(|it| it.version >= version);
        newer.filter_map(|it| path_in(self, it)).collect()
    }
}

impl CurrentTree for Outline {
    fn changed_since(&self, version: u64) -> Vec<Bytes> {
        let files = self
            .files()
            .filter(|it| it.1 >= version && has_history(it.0));
        let mut paths = self.directories().changed_since(version);
        paths.extend(files.map(|it| Bytes::copy_from_slice(it.0)));
        paths
    }
}

impl Log {
    /// The paths that have changed since a version. `None` if the whole tree is needed to find them.
    pub fn paths_since(&self, since: u64, outline: &Outline) -> Option<BTreeSet<Bytes>> {
        // Later edges are of changes that the outline does not have.
        let edges = &self.edges[..=self.step_to(outline.directories().root().version)?];
        // Only the files' versions show whether a hole hides changes.
        let bridges = self.edges.iter().filter(|it| it.is_bridge());
        let bridges = bridges.filter(|it| it.version >= since);
        let oldest = bridges.map(|it| it.since).fold(since, u64::min);
        let records = edges.iter().flat_map(|it| &it.entries);
        let records = records.filter(|it| it.record.version >= oldest);
        let recorded = records.map(|it| it.record.path.clone());
        Some(recorded.chain(outline.changed_since(oldest)).collect())
    }
}
