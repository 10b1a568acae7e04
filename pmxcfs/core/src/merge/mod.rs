//! Merges the changes that a node made away from the cluster into the cluster's tree. Does no I/O.
//!
//! [`MergeQueue::add`] compares the two trees and keeps each offline change as a row of the node's
//! database. [`MergeQueue::next`] then submits the rows as ordinary changes. What cannot be applied
//! becomes a conflict: files in `priv/conflicts`, in the format of [`record`].
//!
//! # Two trees
//!
//! Each change raises a tree's version by one, and an entry has the version of its last change. So after two trees have
//! parted, they use the same numbers for different changes:
//!
//! ```text
//!             estimate  proven       fork
//!                 |       |           |
//! cluster:  ... - 37 ---- 38 -- 39 -- 40 -- 41 -- 42 -- 43
//!                          \
//! node:                     `-- 39'-- 40'-- 41'-- 42'
//!                                     |     `-------'
//!                                    base   offline changes
//! ```
//!
//! | term | meaning |
//! |---|---|
//! | *fork* | The last version that both trees have had, according to their lineages. An entry with a later version is a change of its side. Without a common session, the estimate or the base stands in for it. |
//! | *estimate* | The highest version of an entry that is identical in both trees. It needs no lineage, but is too low if the newest common files have been changed or deleted since. |
//! | *base* | The node's tree before its first offline change. Its ledger keeps that, so it shows what the node has deleted. |
//! | *proven* | The last version that is known to be the same change on all members of a session. |
//! | *dropout* | A node that has left the ring with unproven changes. It may have missed one of the others' changes, so that its 39' is their 40, or one that they never got. The lineages still show the fork at 40. |
//!
//! Usually no change was missed, and 39' and 40' are 39 and 40. Where the lineages cannot show such things, three inputs
//! limit the merge:
//!
//! - `Scope` says which of the node's differences are changes at all.
//! - `Uncertainty` makes the node's answer for a path *unknown*. In the drawing, `unproven` is 38 to 40. If the node
//!   may have answered the caller of 39', then `above` and `shared` are 38, and `renumbered` is the cluster's last
//!   version in that session. `is_own_damaged` and `is_cluster_damaged` say that a repair has followed the fork, and
//!   `unrecorded` that the trees may have parted before either had a lineage.
//! - `Caution` makes the cluster's answer *unknown*: it may have had the node's change, and undone it.
//!
//! `tests/explorer/examples` shows these values for each case.
//!
//! # Invariants
//!
//! A row is removed only after a quorum has its change, or its conflict, on disk. A row
//! is saved as attempted before it is submitted, and submitted again only if the first attempt
//! cannot have been applied. [`batch`] has the rules for changes that several nodes, or copies, bring.

mod batch;
mod change;
pub mod companions;
mod conflicts;
mod decide;
mod detect;
mod guests;
mod ha;
mod locks;
pub mod paths;
mod queue;
mod reason;
mod receipts;
pub mod record;
mod sides;
mod uids;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use bytes::Bytes;

pub(crate) use self::detect::{earliest_fork, estimate_fork};
pub(crate) use self::locks::{held, lock_count, missing_holders, own_locks};
pub(crate) use self::queue::MergeQueue;
pub use self::queue::{Amendment, Review};
pub(crate) use self::receipts::{key_of, lost_receipts};
use crate::{
    memdb::{Digest, Op, Tree},
    numbers::{SessionId, TreeVersion},
    wire::lineage::{Departure, Running},
};

/// Two trees with a common past.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Divergence<'a> {
    /// The tree that this node gives up.
    pub own: &'a Tree,
    /// The tree that replaces it.
    pub cluster: &'a Tree,
    /// The last version that both have in common.
    pub fork: TreeVersion,
    /// Which differences may or may not be changes.
    pub doubt: Uncertainty,
    /// `own` when it went offline, or when the legacy leader left, if known. Its entries above `fork` are not common history.
    pub base: Option<&'a Tree>,
    /// Which differences are changes.
    pub scope: Scope,
    /// The sessions that made the changes, oldest first.
    pub sessions: &'a [Stretch],
    /// Which of the changes the cluster may have had already.
    pub caution: Option<Caution>,
    /// The node that gives up `own`.
    pub node: &'a ReturningNode,
}

/// What a node that returns knows beyond the two trees.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReturningNode {
    /// Its node ID.
    pub id: u32,
    /// The nodes that it meets.
    pub members: Vec<u32>,
    /// Whether its status files stand if both sides have changed them.
    pub has_newer_status: bool,
    /// The digests of the locks and temporary files that it had when its host booted.
    pub abandoned: BTreeSet<Digest>,
    pub in_use: InUse,
    /// All known sessions that made its tree, also before a repair.
    pub past: Vec<Stretch>,
    /// Its tree may have lost the receipts up to this version.
    pub lost_receipts: Option<TreeVersion>,
    /// Whether its tree has no offline changes.
    pub was_online: bool,
    /// The record of its offline changes, if it has one.
    pub departure: Option<Departure>,
    /// Seconds since 1970.
    pub now: u32,
}

/// What runs on the members, as far as it bears on the merge of one of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct InUse {
    /// What runs on this node alone, and stands against the cluster's tree.
    pub own: Running,
    /// The guests that this node's changes must not move or delete, each with the node on which it runs.
    pub others: BTreeMap<u32, u32>,
    /// The nodes that would keep their guests too, but whose daemons do not say which of them run.
    pub silent: Vec<u32>,
    /// The guests that any member is known to run, and the locks that another member holds.
    pub used: Running,
    /// The guests that any member with this node's tree insists on.
    pub on_own_side: BTreeSet<u32>,
    /// The guests that any member with the cluster's tree insists on.
    pub on_leader: BTreeSet<u32>,
    /// Whether the tree that has won the election is that of a serving majority. It is the cluster's, unless a legacy member
    /// has overruled it.
    pub has_serving_majority: bool,
}

/// Changes that are applied only to an entry which the cluster has not touched since the fork.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caution {
    /// It applies to the changes up to this version; `None` for all.
    pub until: Option<TreeVersion>,
    /// It does not apply to files that are known to be the first at their paths, and to have been made after this version.
    pub new_after: Option<TreeVersion>,
    /// Why the others are conflicts.
    pub reason: &'static str,
}

/// The changes of one session, which follow those of the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stretch {
    pub session: SessionId,
    /// Version of the last change.
    pub end: TreeVersion,
    /// Other trees may have other changes of this session under later versions.
    pub proven: TreeVersion,
}

impl Stretch {
    /// One whose changes are all proven.
    pub(crate) fn new(session: SessionId, end: TreeVersion) -> Self {
        Self {
            session,
            end,
            proven: end,
        }
    }

    /// The session that identifies the change of a version. An unproven one goes by the session that follows it.
    fn name_of(stretches: &[Self], version: TreeVersion) -> Option<SessionId> {
        let at = stretches.partition_point(|stretch| stretch.proven < version);
        stretches.get(at).map(|stretch| stretch.session)
    }

    /// The session that made a version.
    fn session_of(stretches: &[Self], version: TreeVersion) -> Option<SessionId> {
        let at = stretches.partition_point(|stretch| stretch.end < version);
        stretches.get(at).map(|stretch| stretch.session)
    }
}

/// Differences that are not known to be changes of either side. They become conflicts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Uncertainty {
    /// Local entries above this version may be outdated, or the only copy.
    pub above: Option<TreeVersion>,
    /// Above this version, the cluster's entries and those of local mode may be from another history, although they
    /// precede the fork.
    pub shared: Option<TreeVersion>,
    /// What the cluster lacks may have been lost in a repair.
    pub is_cluster_damaged: bool,
    /// What the local tree lacks may have been lost in a repair.
    pub is_own_damaged: bool,
    /// Set if the local tree has gone on without the cluster before its repair. It may have had what the cluster created up to
    /// this version, and deleted it.
    pub had_before_repair: Option<TreeVersion>,
    /// After the first of these versions and up to the second, the node may have missed changes as it dropped
    /// out of the ring.
    pub unproven: Option<(TreeVersion, TreeVersion)>,
    /// As a dropout, the node may have had what the cluster created after the fork, up to this version, under lower versions.
    pub renumbered: Option<TreeVersion>,
    /// Set if the local tree comes from a daemon that keeps no lineage.
    pub unrecorded: Option<Unrecorded>,
}

/// What two trees show of a past that no lineage has recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unrecorded {
    /// The version at which the cluster's lineage begins.
    pub start: TreeVersion,
    /// Whether the local tree is known to have changes of its own. It may then have deleted the cluster's files from before
    /// `start`.
    pub has_worked: bool,
    /// Whether it has parted from the cluster's before `start` and has come further, so that C daemons would have kept its status files.
    pub is_preferred: bool,
}

impl Uncertainty {
    /// Whether a version is not above [`Self::shared`].
    fn shares(&self, version: TreeVersion) -> bool {
        self.shared.is_none_or(|shared| version <= shared)
    }
}

/// How far the local tree can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// It is intact: what it lacks was deleted.
    All,
    /// It was repaired: only versions up to `until` are changes. A path that it may have had was
    /// deleted or lost, so it becomes a conflict.
    Repaired { until: TreeVersion },
    /// Another program changed it: versions up to `until` are changes, and those of local mode.
    /// Only `base` shows deletions.
    Unverified { until: TreeVersion },
    /// It applies in full: the cluster has had no work since their common past, and has no entry of its own up to `idle`.
    Whole { idle: TreeVersion },
    /// It has had no work, so only its status files and locks are changes.
    Status,
    /// It was the quorate cluster's, and lost to a higher counter: its changes stand, and those of
    /// the other tree become the conflicts. The fork is only an estimate, so either side may have had what the other one
    /// created up to the version `parted`, at which the legacy member has left at the latest.
    Takeover { parted: Option<TreeVersion> },
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => write!(f, "All"),
            Self::Repaired { until } => write!(f, "Repaired until {until}"),
            Self::Unverified { until } => write!(f, "Unverified until {until}"),
            Self::Whole { idle } => write!(f, "Whole, idle since {idle}"),
            Self::Status => write!(f, "Status"),
            Self::Takeover { .. } => write!(f, "Takeover"),
        }
    }
}

/// The node that merges.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// Its node ID.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// The names in the node list.
    pub members: Vec<String>,
    /// Seconds since 1970.
    pub now: u32,
    /// Differs from that of every other node, and of every copy of this one.
    pub nonce: u64,
    /// The sessions that made its current tree, oldest first.
    pub past: Vec<Stretch>,
    /// Its tree may have lost the receipts up to this version.
    pub lost_receipts: Option<TreeVersion>,
}

/// Rows to put (`Some`) or delete (`None`), in one transaction.
pub(crate) type Rows = BTreeMap<u64, Option<Bytes>>;

/// Operations in order, each only if the entry at its path has that version (or is `ABSENT`).
pub(crate) type Ops = Vec<(Op, Option<TreeVersion>)>;

/// What the caller must do before it asks for the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Store these rows on this node, and sync them.
    Save(Rows),
    /// Submit these, and then call [`MergeQueue::submitted`].
    Submit(Ops),
    /// Wait until a quorum has everything so far on disk.
    Sync,
    /// Write this to the daemon's log and the cluster log.
    Log { is_warning: bool, text: String },
    /// Nothing can be done until the tree changes, or [`MergeQueue::is_waiting`] ends.
    Idle,
}

/// Result of a submitted operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It was applied.
    Done,
    /// It had no effect, for this reason.
    Refused(String),
    /// It may have been applied.
    Unknown,
}

#[cfg(test)]
mod tests;
