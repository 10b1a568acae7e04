//! When a node gets its write bits: once it shows the tree of its session, with all that the members have to merge.
//!
//! The election names the members that may have changes which the leader lacks. Each says in a note when those have
//! arrived. A node that has write bits already does not wait for them.

use std::{collections::BTreeSet, time::Instant};

use super::{Committer, Now, Severity, timing::MERGE_WAIT};
use crate::wire::{MemberId, control::Control};

/// The merges that a node waits for.
#[derive(Clone, Debug, Default)]
pub(super) struct AwaitedMerges {
    /// The other members that have not finished.
    members: BTreeSet<MemberId>,
    /// Whether the others wait for this one.
    owes_note: bool,
    /// The version that has the merges which have finished.
    version: u64,
    /// Since when they can merge.
    since: Option<Instant>,
}

impl AwaitedMerges {
    pub(super) fn new(mergers: Vec<MemberId>, own: MemberId) -> Self {
        let mut members = BTreeSet::from_iter(mergers);
        Self {
            owes_note: members.remove(&own),
            members,
            ..Self::default()
        }
    }

    pub(super) fn contains(&self, member: MemberId) -> bool {
        self.members.contains(&member)
    }

    /// The tree of this version has all that the member has brought.
    pub(super) fn finished(&mut self, member: MemberId, version: u64) {
        if self.members.remove(&member) {
            self.version = self.version.max(version);
        }
    }
}

impl Committer {
    /// Whether a daemon that has died may come back with changes that the members lack.
    pub(super) fn expects_changes(&self, now: Now) -> bool {
        Some(now.at) < self.liveness.expected_back(self.facts())
    }

    /// Whether the working tree may still lack offline changes that callers on this node have to build on.
    pub(super) fn lacks_merges(&self, now: Now) -> bool {
        let awaits_others = || !self.awaited_merges.members.is_empty() || self.expects_changes(now);
        self.merging.is_unfinished()
            || self.merging.is_active()
            || !self.is_ready && awaits_others()
    }

    /// Tells the other members when this one has merged, and gives up on those that take too long.
    fn follow_merges(&mut self, now: Now) {
        let can_merge = self.disk.trouble().is_none();
        let has_finished =
            !(self.merging.is_unfinished() && can_merge || self.expects_changes(now));
        if self.awaited_merges.owes_note && self.entry.is_some() && has_finished {
            self.awaited_merges.owes_note = false;
            let version = self.dfsm.app().version();
            self.group.send_control(Control::Merged { version });
        }
        let is_active = self.is_active() && self.quorum.is_quorate;
        let awaited = &mut self.awaited_merges;
        awaited.since = is_active.then(|| awaited.since.unwrap_or(now.at));
        let moved_at = awaited.since.map(|at| self.callers.moved_since(at));
        if self.is_ready || moved_at.is_none_or(|at| now.at < at + MERGE_WAIT) {
            return;
        }
        for member in std::mem::take(&mut awaited.members) {
            let text = format!(
                "{} has not merged its offline changes; this node becomes writable without them",
                self.name_of(member.node)
            );
            self.log(Severity::Warning, text);
        }
    }

    pub(super) fn update_ready(&mut self, now: Now) {
        if self.merging.is_unfinished() && self.disk.trouble().is_some() {
            // Its readers get the tree as it is, so the write bits must not return with the disk.
            self.is_ready = false;
        }
        self.follow_merges(now);
        let merged = self.awaited_merges.version;
        let is_shown = self
            .entry
            .is_some_and(|entry| self.progress().shown >= entry.start.max(merged));
        if !self.is_ready
            && is_shown
            && self.quorum.is_quorate
            && self.has_current_reads()
            && !self.lacks_merges(now)
        {
            self.is_ready = true;
            self.publish();
        }
        if self.is_ready && self.entry.is_some() {
            self.consult(|liveness, facts| liveness.handle_serving(facts));
        }
    }
}
