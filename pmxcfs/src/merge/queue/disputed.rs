//! The changes that become conflicts because an earlier one is.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    memdb::{GuestPath, Tree},
    merge::{
        change::{OfflineChange, Phase},
        companions,
        decide::Verdict,
        detect::REPEATED,
        paths::guest_elsewhere,
        record::Version,
    },
};

const OVERTAKEN: &str = "it follows a change that another node may be merging";

/// What the waiting conflicts are about.
pub(super) struct Disputed {
    guests: BTreeSet<u32>,
    /// Paths whose change another node may have applied, or be about to.
    repeated: BTreeSet<Bytes>,
}

impl Disputed {
    pub(super) fn of<'a>(
        conflicts: impl Iterator<Item = &'a OfflineChange> + Clone,
        tree: &Tree,
    ) -> Self {
        let open = conflicts
            .clone()
            .filter(|it| !it.is_takeover && !is_moot(it, tree));
        let repeated = conflicts.filter(|it| has_reason(it, REPEATED));
        Self {
            guests: open.filter_map(guest_of).collect(),
            repeated: repeated.map(|it| it.path.clone()).collect(),
        }
    }

    /// This change has become a conflict.
    pub(super) fn add_guest(&mut self, change: &OfflineChange) {
        self.guests.extend(guest_of(change));
    }

    /// The verdict on a change, given the one that it would get by itself.
    pub(super) fn review(&self, change: &OfflineChange, tree: &Tree, verdict: Verdict) -> Verdict {
        // A deletion that was attempted may have been in a tree that the node has since given up.
        let is_open = change.phase == Phase::Pending || change.wanted == Version::Absent;
        match (&change.phase, &verdict) {
            _ if is_open && self.repeated.contains(&change.path) => {
                Verdict::Conflict(OVERTAKEN.to_owned())
            }
            (Phase::Pending, Verdict::Submit(..)) => {
                let old = tree.file(&change.path).unwrap_or_default();
                let waits =
                    companions::reason(&change.path, &old, change.wanted.data(), &self.guests);
                waits.map_or(verdict, Verdict::Conflict)
            }
            _ => verdict,
        }
    }
}

fn has_reason(change: &OfflineChange, reason: &str) -> bool {
    matches!(&change.phase, Phase::Conflict(own) if own == reason)
}

/// Whether the tree has what a conflict would keep, and no other merge is about to change that.
pub(super) fn is_moot(change: &OfflineChange, tree: &Tree) -> bool {
    let found = tree.find(&change.path).map(|entry| &**entry);
    Version::new(found) == change.wanted
        && guest_elsewhere(tree, &change.path).is_none()
        && !has_reason(change, OVERTAKEN)
}

pub(super) fn guest_of(change: &OfflineChange) -> Option<u32> {
    GuestPath::parse(&change.path).map(|guest| guest.id)
}
