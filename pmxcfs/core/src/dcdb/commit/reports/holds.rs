//! Holds: this member makes the readers of a change wait, so that its writer can answer without a second round.
//!
//! A caller is answered once no reader anywhere can get the old state. A member that *shows* the change satisfies that, but
//! it may show only what it knows to be committed. So it promises instead, with the report that it has stored the change,
//! to make those readers wait until it does show it. A hold covers all earlier changes too, also those of other writers.
//!
//! | a hold ends when | because |
//! |---|---|
//! | this member shows the change, or a tree that has replaced it | that is what the readers wait for |
//! | its writer releases it | the commit is overdue, and that writer will wait until this member shows the change. What is committed stays held |
//! | this node has lost its write bits | it promises nothing then, and gets them back only with all changes |
//!
//! The end of the session is not among these: the writer may have answered just before.
//!
//! A member need not hold a change. It then reports when it shows the change, and the writer waits for that.

use std::{collections::BTreeMap, time::Instant};

use crate::{
    access_rules::{LAST_RULES, RULES},
    confwatch::TREE_NAME,
    memdb::{Change, Tree},
    numbers::TreeVersion,
    wire::{MemberId, direct::Release},
};

/// A change that is not shown yet, and whose readers are to wait.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct HeldChange {
    /// The tree before it.
    pub before: Tree,
    /// The tree after it.
    pub after: Tree,
    /// The rows in which they differ.
    pub change: Change,
}

impl HeldChange {
    /// Whether it has effects beyond its own entries, on the modes of other files or on the host.
    fn has_side_effects(&self) -> bool {
        let differs = |path: &str| {
            let version = |tree: &Tree| tree.find(path.as_bytes()).map(|entry| entry.version);
            version(&self.before) != version(&self.after)
        };
        [RULES, LAST_RULES, TREE_NAME].into_iter().any(differs)
    }
}

/// What this member has promised to one writer.
#[derive(Clone, Copy, Debug, Default)]
struct Promise {
    held: TreeVersion,
    /// The writer relies on no hold up to this version.
    released: TreeVersion,
}

#[derive(Clone, Debug, Default)]
pub(in crate::dcdb::commit) struct Holds {
    /// By writer, in this session.
    promises: BTreeMap<MemberId, Promise>,
    /// The highest version that was held when its session ended.
    inherited: TreeVersion,
    /// The generation of the tree to which all these versions belong.
    generation: u64,
    /// The last change that could not be held. It is not offered again.
    refused: TreeVersion,
    /// While anything is held: the version that readers see, and since when they have seen no later one.
    waiting: Option<(TreeVersion, Instant)>,
}

impl Holds {
    /// The highest version whose readers wait; zero if none do.
    pub(crate) fn until(&self) -> TreeVersion {
        let held = self.promises.values().map(|promise| promise.held);
        held.fold(self.inherited, TreeVersion::max)
    }

    /// The version on which this writer may rely.
    pub(super) fn for_writer(&self, writer: MemberId) -> TreeVersion {
        let promise = self
            .promises
            .get(&writer)
            .filter(|it| it.held > it.released);
        promise.map_or(TreeVersion::ZERO, |promise| promise.held)
    }

    /// Since when readers may have been waiting, and for which version.
    pub(crate) fn waiting(&self) -> Option<(Instant, TreeVersion)> {
        self.waiting.map(|(_, since)| (since, self.until()))
    }

    /// Holds as much as it can of what the writers are `owed`. `pending` has the changes after the version `shown`, and
    /// `hold` returns whether the readers of a change will wait.
    pub(super) fn extend(
        &mut self,
        shown: &Tree,
        owed: impl Iterator<Item = (MemberId, TreeVersion)>,
        pending: impl Fn(TreeVersion) -> Option<HeldChange>,
        hold: &mut dyn FnMut(HeldChange) -> bool,
    ) {
        if self.generation != shown.generation() {
            // Readers see a tree that has replaced the one of all earlier holds.
            *self = Self {
                generation: shown.generation(),
                promises: std::mem::take(&mut self.promises),
                ..Self::default()
            };
        }
        let mut reached = self.until().max(shown.version());
        for (writer, version) in owed {
            let promise = self.promises.entry(writer).or_default();
            if version <= promise.released.max(promise.held) {
                continue;
            }
            while reached < version && self.refused <= reached {
                let Some(change) = pending(reached) else {
                    break;
                };
                let next = change.after.version();
                if !change.has_side_effects() && hold(change) {
                    reached = next;
                } else {
                    self.refused = next;
                }
            }
            let held = version.min(reached);
            if held > promise.released.max(shown.version()) {
                promise.held = held;
            }
        }
    }

    /// Returns whether the writer is left without a hold on which it may rely.
    pub(super) fn release(&mut self, writer: MemberId, release: Release) -> bool {
        let promise = self.promises.entry(writer).or_default();
        // An earlier release that arrives late does not know what has been committed since.
        if release.until <= promise.released {
            return false;
        }
        promise.released = release.until;
        let ends = promise.held <= release.until;
        if ends {
            promise.held = promise.held.min(release.committed);
        }
        ends
    }

    pub(super) fn end_session(&mut self) {
        self.inherited = self.until();
        self.promises.clear();
    }

    /// Ends the holds that are needless. `shown`: generation and version of the tree that all readers see.
    pub(crate) fn update(&mut self, now: Instant, shown: (u64, TreeVersion), has_write_bits: bool) {
        let held = self.promises.values_mut().map(|promise| &mut promise.held);
        for version in held.chain([&mut self.inherited]) {
            if !has_write_bits || (self.generation, *version) <= shown {
                *version = TreeVersion::ZERO;
            }
        }
        let earlier = self.waiting.filter(|(version, _)| *version == shown.1);
        self.waiting =
            (self.until() > TreeVersion::ZERO).then(|| earlier.unwrap_or((shown.1, now)));
    }
}
