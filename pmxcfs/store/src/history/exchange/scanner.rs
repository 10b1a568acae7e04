//! A scanner of the log for the exchange, which keeps only one part of it in memory at a time.
//!
//! The parts divide the keys by their versions, so the sum of a window is that of its parts.
//!
//! Each function returns `None` if the log cannot be read.
//!
//! A part has many windows. Reading one also costs all that the index lacks, so callers that go through the windows, newest
//! first, ask for a whole part: down to version 0.

use std::{collections::BTreeSet, time::Instant};

use bytes::Bytes;

use super::{
    EdgeStore, Horizon, Want,
    catalog::{Catalog, Key, Window},
};
use crate::history::{extent::Extent, forget::Forgotten};

/// The maximum number of windows in a comparison.
const WINDOWS_MAX: usize = 1024;

/// The first version and the sum of each window.
pub(super) type Sums = Vec<(u64, u64)>;

/// The catalog that was used last, and the time of that.
pub(super) type Cached = Option<(Catalog, Instant)>;

/// The initial state of a fetch.
pub(super) struct FetchStart {
    pub(super) horizon: Horizon,
    pub(super) sums: Sums,
    /// What must not be fetched back, and the versions that have more of it. Most fetches bring no edge, and so need
    /// not read those.
    pub(super) forgotten: Forgotten,
    pub(super) unread: Option<Window>,
}

pub(super) struct Scanner<'a> {
    pub(super) store: &'a mut dyn EdgeStore,
    pub(super) cached: &'a mut Cached,
    /// The ID of this node.
    pub(super) node: u32,
    pub(super) now: Instant,
}

impl Scanner<'_> {
    /// A catalog that covers at least the last of these versions.
    fn catalog(&mut self, versions: Window) -> Option<&Catalog> {
        let cached = self.cached.take().filter(|(it, _)| it.covers(versions.1));
        let read = || self.store.catalog(self.node, Some(versions));
        let catalog = cached.map(|it| it.0).or_else(read)?;
        Some(&self.cached.insert((catalog, self.now)).0)
    }

    /// Visits the parts of a range of versions, newest first.
    fn scan(&mut self, range: Window, mut visit: impl FnMut(&Catalog, Window)) -> Option<()> {
        let (first, mut last) = range;
        loop {
            let catalog = self.catalog((first, last))?;
            visit(catalog, (catalog.since.max(first), last));
            if catalog.since <= first {
                return Some(());
            }
            last = catalog.since - 1;
        }
    }

    /// The initial state of a fetch that starts at version `since`.
    pub(super) fn begin(mut self, since: u64, oldest: u32) -> Option<FetchStart> {
        *self.cached = None;
        let newest = self.catalog((since, u64::MAX))?;
        let start = newest.extent.start;
        let horizon = Horizon { start, oldest };
        // A request to forget has also erased older versions.
        let has_forgotten = newest.last_request >= Some(since);
        let unread = since.checked_sub(1).filter(|_| has_forgotten);
        let (mut sums, mut forgotten) = (Vec::new(), Forgotten::default());
        self.scan((since, u64::MAX), |catalog, part| {
            forgotten.learn(&catalog.edges);
            let windows = catalog.windows(part);
            sums.extend(windows.map(|window| (window.0, catalog.sum(window, horizon))));
        })?;
        sums.sort_unstable();
        let join = |sums: &[(u64, u64)]| {
            let sum = sums.iter().map(|it| it.1).fold(0, u64::wrapping_add);
            (sums[0].0, sum)
        };
        let joined = sums.chunks(sums.len().div_ceil(WINDOWS_MAX).max(1));
        Some(FetchStart {
            horizon,
            sums: joined.map(join).collect(),
            forgotten,
            unread: unread.map(|last| (0, last)),
        })
    }

    /// Adds what was erased in a range of versions.
    pub(super) fn add_forgotten(mut self, range: Window, forgotten: &mut Forgotten) -> Option<()> {
        self.scan(range, |catalog, _| forgotten.learn(&catalog.edges))
    }

    /// The sums of another node's windows, which are in order.
    pub(super) fn sums(
        mut self,
        windows: &[Window],
        horizon: Horizon,
    ) -> Option<(Extent, Vec<u64>)> {
        *self.cached = None;
        let (mut extent, mut sums) = (Extent::default(), vec![0_u64; windows.len()]);
        let since = windows.first().map_or(u64::MAX, |it| it.0);
        self.scan((since, u64::MAX), |catalog, (first, last)| {
            extent.clone_from(&catalog.extent);
            for (sum, window) in sums.iter_mut().zip(windows) {
                let common = (window.0.max(first), window.1.min(last));
                *sum = sum.wrapping_add(catalog.sum(common, horizon));
            }
        })?;
        Some((extent, sums))
    }

    /// Adds the keys that this node has in a window.
    pub(super) fn add_known(mut self, window: Window, known: &mut BTreeSet<Key>) -> Option<()> {
        self.catalog((0, window.1))?;
        self.scan(window, |catalog, _| known.extend(&catalog.known))
    }

    /// See [`Catalog::give`].
    pub(super) fn give(mut self, want: &Want) -> Option<(Bytes, u64)> {
        let last = want.window.1.min(want.below.saturating_sub(1));
        let versions = (0, last);
        let catalog = self.catalog(versions)?;
        // The copies of a path that only the other node has forgotten can be anywhere in the log.
        if catalog.last.is_some() && catalog.newly_forgotten(want).next().is_some() {
            *self.cached = Some((self.store.catalog(self.node, None)?, self.now));
        }
        Some(self.catalog(versions)?.give(want))
    }
}
