//! The write bits of a node: whether it is writable, and why not.
//!
//! A node is *ready* once it shows the tree of its session, with all that the members have to merge, and its readers are
//! current. [`Readiness::update`] is that rule. The election names the members that may have changes which the leader lacks,
//! and each says in a note when those have arrived. A node that is ready already stays so during a synchronization, and its
//! callers wait for the merges only if those bring locks that it has shown.
//!
//! A node is writable if none of these causes holds. A caller gets the error of the first one that does:
//!
//! | [`ReadOnly`] | the node is read-only until | errno |
//! |---|---|---|
//! | `Unlisted` | a later `corosync.conf` lists it | `EACCES` |
//! | `Stopping` | its daemon is started again | `EBUSY` |
//! | `Incompatible` | its daemon is started again | `EIO` |
//! | `Refused` | it begins a session with another member, or has the whole ring to itself; if it has left the group to old daemons, also until it outvotes them | `EIO` |
//! | `DiskFailed` | a write to its database succeeds | `ENOSPC` or `EIO` |
//! | `MayHaveMissedChanges` | it has synchronized with the nodes that it waits for, or an administrator ends the wait | `EACCES` |
//! | `NoQuorum` | it has quorum | `EACCES` |
//! | `NotReady` | it is ready. A change that it has accepted already is not rejected, but waits | `EACCES` |

use std::{collections::BTreeSet, time::Instant};

use crate::{
    dcdb::{ProposeError, StorageError},
    dfsm::Mode,
    numbers::TreeVersion,
    timing::MERGE_WAIT,
    wire::MemberId,
};

/// Why this node is kept out of the cluster, with the text for the administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    ForeignDatabase(String),
    /// It has left the group to daemons that are too old for it.
    TooOldNodes(String),
}

impl Refusal {
    pub(super) fn text(&self) -> &str {
        let (Self::ForeignDatabase(text) | Self::TooOldNodes(text)) = self;
        text
    }
}

/// A cause that makes a node read-only; see the table above.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadOnly<'a> {
    Unlisted,
    Stopping,
    /// The state machine has given up, because a member speaks a newer protocol.
    Incompatible,
    Refused(&'a Refusal),
    DiskFailed(&'a StorageError),
    MayHaveMissedChanges,
    NoQuorum,
    NotReady,
}

impl ReadOnly<'_> {
    /// The error for a caller.
    pub(super) fn error(self) -> ProposeError {
        match self {
            Self::Unlisted => ProposeError::Unlisted,
            Self::Stopping => ProposeError::Busy,
            Self::Incompatible => {
                let text = "this node cannot take part in the cluster, see the log";
                ProposeError::Storage(text.into())
            }
            Self::Refused(refusal) => ProposeError::Storage(refusal.text().to_owned()),
            Self::DiskFailed(error) => error.clone().into(),
            Self::MayHaveMissedChanges | Self::NoQuorum | Self::NotReady => ProposeError::NoQuorum,
        }
    }

    /// Whether all changes that wait to be sent fail. An unlisted node still sends those of its merge, and releases its
    /// locks.
    pub(super) fn rejects_changes(self) -> bool {
        !matches!(self, Self::Unlisted | Self::NotReady)
    }

    /// The administrator is told the cause with the lowest rank, and among equals the first. A cause that only an
    /// administrator may be able to end comes before the others. An unlisted node would gain nothing by the end of a wait.
    pub(super) fn report_rank(self) -> u8 {
        match self {
            Self::Refused(_) => 0,
            Self::Unlisted => 1,
            Self::MayHaveMissedChanges => 2,
            Self::Stopping
            | Self::Incompatible
            | Self::DiskFailed(_)
            | Self::NoQuorum
            | Self::NotReady => 3,
        }
    }
}

/// The causes of [`ReadOnly`] that other parts know.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeFacts<'a> {
    pub(super) is_listed: bool,
    pub(super) mode: Mode,
    pub(super) disk_trouble: Option<&'a StorageError>,
    /// Whether it waits for nodes that may have changes which it lacks.
    pub(super) is_waiting: bool,
    pub(super) is_quorate: bool,
}

/// The state of this member's own merge.
#[derive(Clone, Copy, Debug)]
pub(super) struct MergeFacts {
    /// See the methods of [`Merging`](super::merging::Merging) with these names.
    pub(super) is_unfinished: bool,
    pub(super) has_changes: bool,
    pub(super) is_active: bool,
    /// Whether a member that has left will come back with changes that the others lack.
    pub(super) expects_changes: bool,
}

/// What decides whether a node becomes ready.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadyFacts {
    pub(super) is_quorate: bool,
    /// The version at which this member has entered its session, if it has.
    pub(super) session_start: Option<TreeVersion>,
    /// Whether what it stores counts in that session.
    pub(super) is_active: bool,
    /// The version that all its readers see.
    pub(super) shown: TreeVersion,
    /// Whether it holds a read lease, or makes its readers wait for barriers because it has lost that.
    pub(super) has_lease_or_probation: bool,
    /// Whether its tree may lack changes whose callers on other nodes have been answered.
    pub(super) is_catching_up: bool,
    pub(super) has_disk_trouble: bool,
    pub(super) merge: MergeFacts,
    /// When something slow, such as the merge of another member, last made progress.
    pub(super) progress_at: Option<Instant>,
}

impl ReadyFacts {
    /// Whether its readers would see every change that has been answered.
    fn has_current_reads(&self) -> bool {
        self.has_lease_or_probation && !self.is_catching_up
    }
}

/// What the committer must do after [`Readiness::update`].
#[derive(Debug, Default)]
pub(super) struct Decision {
    /// Tell the other members that this one has finished its merge.
    pub(super) announces_merged: bool,
    /// Log that the merges of these members are no longer waited for.
    pub(super) given_up: BTreeSet<MemberId>,
    /// The node has just become ready, so more of its tree may count as shown.
    pub(super) has_become_ready: bool,
}

/// The merges that a node waits for.
#[derive(Clone, Debug, Default)]
struct AwaitedMerges {
    /// The other members that have not finished.
    members: BTreeSet<MemberId>,
    /// Whether the others wait for this one.
    owes_note: bool,
    /// The version that has the merges which have finished.
    version: TreeVersion,
    /// Since when they can merge.
    since: Option<Instant>,
}

/// The state behind the write bits. It changes only through the transitions below, which are named after their causes.
#[derive(Clone, Debug, Default)]
pub(super) struct Readiness {
    is_ready: bool,
    refused: Option<Refusal>,
    is_stopping: bool,
    merges: AwaitedMerges,
}

/// Queries.
impl Readiness {
    /// Whether readers have seen the cluster's tree since this node was last away.
    pub(super) fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub(super) fn refusal(&self) -> Option<&Refusal> {
        self.refused.as_ref()
    }

    /// Whether this node has left the group to daemons that are too old for it.
    pub(super) fn has_given_way(&self) -> bool {
        matches!(self.refused, Some(Refusal::TooOldNodes(_)))
    }

    /// All causes that make this node read-only, in the order of the table above.
    pub(super) fn read_only<'a>(
        &'a self,
        facts: NodeFacts<'a>,
    ) -> impl Iterator<Item = ReadOnly<'a>> {
        let is_incompatible = matches!(facts.mode, Mode::Error | Mode::VersionError);
        let causes = [
            (!facts.is_listed).then_some(ReadOnly::Unlisted),
            self.is_stopping.then_some(ReadOnly::Stopping),
            is_incompatible.then_some(ReadOnly::Incompatible),
            self.refusal().map(ReadOnly::Refused),
            facts.disk_trouble.map(ReadOnly::DiskFailed),
            facts.is_waiting.then_some(ReadOnly::MayHaveMissedChanges),
            (!facts.is_quorate).then_some(ReadOnly::NoQuorum),
            (!self.is_ready).then_some(ReadOnly::NotReady),
        ];
        causes.into_iter().flatten()
    }

    /// Whether another member has yet to finish its merge.
    pub(super) fn awaits_merges(&self) -> bool {
        !self.merges.members.is_empty()
    }

    /// Whether the member on this node has yet to finish its merge.
    pub(super) fn awaits_merge_of(&self, node: u32) -> bool {
        self.merges.members.iter().any(|member| member.node == node)
    }

    /// Whether the other members have finished their merges, and the tree of this version has them all.
    pub(super) fn has_all_merges(&self, version: TreeVersion) -> bool {
        !self.awaits_merges() && version >= self.merges.version
    }

    /// Whether the working tree may still lack offline changes that callers on this node have to build on.
    pub(super) fn lacks_merges(&self, merge: MergeFacts) -> bool {
        let awaits_others = self.awaits_merges() || merge.expects_changes;
        merge.is_unfinished || merge.is_active || !self.is_ready && awaits_others
    }
}

/// Transitions.
impl Readiness {
    /// Makes this node ready if it may be. To be called in each step of the committer.
    pub(super) fn update(&mut self, now: Instant, facts: &ReadyFacts) -> Decision {
        if facts.merge.is_unfinished && facts.has_disk_trouble {
            // Its readers get the tree without the merge, so the write bits must not return with the disk.
            self.is_ready = false;
        }
        let mut decision = self.follow_merges(now, facts);
        let is_shown = |start: TreeVersion| facts.shown >= start.max(self.merges.version);
        decision.has_become_ready = !self.is_ready
            && facts.session_start.is_some_and(is_shown)
            && facts.is_quorate
            && facts.has_current_reads()
            && !self.lacks_merges(facts.merge);
        self.is_ready |= decision.has_become_ready;
        decision
    }

    /// Decides when to tell the others that this member has merged, and gives up on merges that make no progress.
    fn follow_merges(&mut self, now: Instant, facts: &ReadyFacts) -> Decision {
        let (merges, mut decision) = (&mut self.merges, Decision::default());
        let is_merging = facts.merge.has_changes && !facts.has_disk_trouble;
        if facts.session_start.is_some() && !is_merging && !facts.merge.expects_changes {
            decision.announces_merged = std::mem::take(&mut merges.owes_note);
        }
        let can_merge = facts.is_active && facts.is_quorate;
        merges.since = can_merge.then(|| merges.since.unwrap_or(now));
        let progress_at = merges.since.and(merges.since.max(facts.progress_at));
        let is_waiting = !self.is_ready || facts.merge.is_unfinished;
        if is_waiting && progress_at.is_some_and(|at| now >= at + MERGE_WAIT) {
            decision.given_up = std::mem::take(&mut merges.members);
        }
        decision
    }

    /// An election has named the members that may have something to merge.
    pub(super) fn handle_election(&mut self, mergers: Vec<MemberId>, own: MemberId) {
        let mut members = BTreeSet::from_iter(mergers);
        self.merges = AwaitedMerges {
            owes_note: members.remove(&own),
            members,
            ..AwaitedMerges::default()
        };
    }

    /// The tree of this version has all that the member has merged.
    pub(super) fn handle_merged(&mut self, member: MemberId, version: TreeVersion) {
        if self.merges.members.remove(&member) {
            self.merges.version = self.merges.version.max(version);
        }
    }

    pub(super) fn lose_quorum(&mut self) {
        self.is_ready = false;
    }

    /// This process has left the group, and misses changes until it has joined again.
    pub(super) fn start_over(&mut self) {
        self.is_ready = false;
    }

    /// The daemon is about to exit.
    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// This node is kept out of the cluster. Returns whether the reason is new.
    pub(super) fn refuse(&mut self, refusal: &Refusal) -> bool {
        self.refused.replace(refusal.clone()).as_ref() != Some(refusal)
    }

    /// This member has begun a session with others, so they have accepted it.
    pub(super) fn join_others(&mut self) {
        self.refused = None;
    }

    /// Each host of the ring has a member in the session, so none is left that could refuse this one.
    pub(super) fn meet_whole_ring(&mut self) {
        self.refused = None;
    }

    /// The daemons that are too old no longer have the votes to keep this member out.
    pub(super) fn outvote_old_nodes(&mut self) {
        if self.has_given_way() {
            self.refused = None;
        }
    }
}
