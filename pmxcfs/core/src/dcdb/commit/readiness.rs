//! When a node gets its write bits: once it shows the tree of its session, with all that the members have to merge.
//!
//! The election names the members that may have changes which the leader lacks. Each says in a note when those have
//! arrived. A node that has write bits already waits for them only if they bring locks that it has shown.

use std::{collections::BTreeSet, time::Instant};

use super::{Outputs, Severity, callers::Callers, member::Member};
use crate::{numbers::TreeVersion, timing::MERGE_WAIT, wire::MemberId};

/// The merges that a node waits for.
#[derive(Clone, Debug, Default)]
pub(super) struct AwaitedMerges {
    /// The other members that have not finished.
    members: BTreeSet<MemberId>,
    /// Whether the others wait for this one.
    owes_note: bool,
    /// The version that has the merges which have finished.
    version: TreeVersion,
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

    pub(super) fn has_node(&self, node: u32) -> bool {
        self.members.iter().any(|member| member.node == node)
    }

    /// The tree of this version has all that the member has brought.
    pub(super) fn finished(&mut self, member: MemberId, version: TreeVersion) {
        if self.members.remove(&member) {
            self.version = self.version.max(version);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The version that has the merges which have finished.
    pub(super) fn version(&self) -> TreeVersion {
        self.version
    }

    /// Whether the others have yet to be told that this member has finished. True only once.
    pub(super) fn take_note(&mut self) -> bool {
        std::mem::take(&mut self.owes_note)
    }

    /// Gives up on merges of which nothing arrives, if this node `is_waiting` for them.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        is_waiting: bool,
        own: &Member,
        callers: &Callers,
        out: &mut Outputs,
    ) {
        let is_active = own.is_active() && own.quorum.is_quorate;
        self.since = is_active.then(|| self.since.unwrap_or(now));
        let moved_at = self.since.map(|at| callers.moved_since(at));
        if !is_waiting || moved_at.is_none_or(|at| now < at + MERGE_WAIT) {
            return;
        }
        for member in std::mem::take(&mut self.members) {
            let text = format!(
                "{} has not merged its offline changes; this node continues without them",
                own.name_of(member.node)
            );
            out.log(Severity::Warning, text);
        }
    }
}
