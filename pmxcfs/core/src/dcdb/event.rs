//! What the [participant](super::participant) reports to the committer.

use bytes::Bytes;

use super::{
    lineage::{candidacy::TooOld, election::Evidence},
    storage::LedgerEdit,
};
use crate::{
    dfsm::Delivery,
    memdb::{Change, Digest, Tree},
    numbers::TreeVersion,
    wire::{MemberId, control::Control, direct::Contact, note::Route},
};

/// The treatment of a change that is delivered outside the session of a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Applied,
    NoQuorum,
    /// This member is alone, and still waits for the others to come back. If it applied a change that was under way
    /// when they left, their tree would undo it. So the change is sent again later.
    Postponed,
}

/// A message that has been applied, or has failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivered {
    pub(super) from: MemberId,
    /// Its sequence number, if this process has sent it.
    pub(super) own: Option<u64>,
    pub(super) delivery: Delivery,
    pub(super) admission: Admission,
    /// The version of the tree after it.
    pub(super) version: TreeVersion,
    /// How the members report the change to its writer; `None` if no caller waits for the message.
    pub(super) route: Option<Route>,
}

/// Something that has happened during an input of the state machine. The committer handles them in order.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A change, the sequence number of its proposal if this process made it, and the tree after it.
    Applied(Change, Option<u64>, Box<Tree>),
    Delivered(Delivered),
    /// The working tree was replaced. See [`SetAside`](super::lineage::SetAside) for the other fields.
    Replaced {
        tree: Box<Tree>,
        warning: Option<String>,
        is_continued: bool,
    },
    /// The cluster configuration may have changed. `reload`: whether this node requests the reload.
    Conf {
        reload: bool,
    },
    GrantUnlock {
        path: Bytes,
        checksum: Digest,
    },
    Ledger(Vec<LedgerEdit>),
    /// All members have dropped the messages that waited for the synchronization.
    Dropped {
        keeps_tree: bool,
    },
    /// A synchronization begins.
    Ended,
    /// An election has ended. The fields are named after methods of
    /// [`Election`](super::lineage::election::Election).
    Elected {
        mergers: Vec<MemberId>,
        has_writable_majority: bool,
        evidence: Evidence,
    },
    /// This member has the tree of a new session, at this version.
    Began(TreeVersion),
    /// A member asks to degrade the session, or else to restore it.
    Switch {
        from: MemberId,
        degrades: bool,
    },
    /// A switch has begun a new session, at this version.
    Switched(TreeVersion),
    /// This member must leave, because its database is from another cluster. `is_tie`: both clusters have equal votes
    /// here, so it is unknown which side is the foreign one.
    Refused {
        is_tie: bool,
    },
    /// This member skips the synchronization, because these members are too old for it.
    TooOld(TooOld),
    /// Another member has left because its database is from another cluster.
    Foreign(MemberId),
    Control(MemberId, Control),
    /// A member of the session takes direct notes.
    Contact(MemberId, Contact),
    /// A member asks for the progress up to this version in the ring.
    Polled(MemberId, TreeVersion),
}
