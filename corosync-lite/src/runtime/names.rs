//! Repeats lookups of unresolved node names until they succeed.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use super::background::Background;
use super::state::StateWriter;
use crate::config::Config;
use crate::names::{self, Addresses};

/// Pause between a lookup and the next one.
const PAUSE: Duration = Duration::from_secs(5);

/// The background lookup of unresolved names, and when the next one is due.
#[derive(Debug)]
pub(super) struct Lookups {
    work: Background<Addresses>,
    /// Names that use the addresses of the daemon's last run.
    remembered: BTreeSet<String>,
    /// The addresses stored on disk.
    stored: Addresses,
    next: Option<Instant>,
}

impl Lookups {
    pub(super) fn new(remembered: BTreeSet<String>, stored: Addresses) -> io::Result<Self> {
        Ok(Self {
            work: Background::new()?,
            remembered,
            stored,
            next: None,
        })
    }

    /// When to call [`Lookups::start`].
    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// Follows a configuration change: stores its addresses for the next start, and schedules a
    /// lookup if needed.
    pub(super) fn follow(&mut self, config: &Config, store: &StateWriter, now: Instant) {
        let known = names::known(config);
        if known != self.stored {
            store.store_names(known.clone());
            self.stored = known;
        }
        let is_open = !self.open(config).is_empty() && !self.work.is_busy();
        self.next = is_open.then(|| now + PAUSE);
    }

    fn open(&self, config: &Config) -> BTreeSet<String> {
        let in_use = config.node_names();
        let remembered = self.remembered.iter();
        let remembered = remembered.filter(|name| in_use.contains_key(*name));
        let unresolved = config.unresolved().map(str::to_owned);
        remembered.cloned().chain(unresolved).collect()
    }

    /// Starts a lookup outside the loop.
    pub(super) fn start(&mut self, config: &Config) {
        let open = self.open(config);
        self.next = None;
        let failed = |_: &io::Error| Addresses::new();
        self.work.start("names", move || names::find(open), failed);
    }

    /// The results, once available.
    pub(super) fn finish(&mut self) -> Option<Addresses> {
        let found = self.work.finish()?;
        self.remembered.retain(|name| !found.contains_key(name));
        Some(found)
    }
}

impl AsFd for Lookups {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.work.as_fd()
    }
}
