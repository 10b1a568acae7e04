//! Group messaging for this daemon: its process groups, quorum and the node list.
//!
//! This module defines the types ([`GroupEvent`], [`NodeList`], [`McastError`]) and the trait
//! [`Group`] that the cluster thread uses. `pmxcfs::group::corosync` implements it.
//! Local mode has no group.
//!
//! Threads: the cluster thread owns the [`Group`] and calls all of its methods. Any thread may send
//! through a [`Sender`] at the same time.
//!
//! Invariants, kept by every implementation:
//! - members of a group get the same messages and the same membership changes in one order;
//! - a message that was sent after a change of quorum was announced to this node is returned after
//!   that change;
//! - nothing follows [`GroupEvent::Disconnected`] until the next [`Group::connect`].

use std::fmt;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corosync_client::client;

pub mod retry;

pub use crate::wire::MemberId;

/// The groups of the cluster thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GroupName {
    /// The configuration tree: persistent, changed only with quorum.
    Config,
    /// Status values and the cluster log: volatile, needs no quorum.
    Status,
    /// The queue of [new daemons](crate::dcdb::arrival). It carries no messages.
    Arrivals,
}

impl GroupName {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Config, Self::Status, Self::Arrivals];

    /// Name of the group in Corosync. A trailing NUL is part of the name: a process that joins
    /// without it ends up in a different, empty group.
    #[must_use]
    pub const fn wire_name(self) -> &'static str {
        match self {
            Self::Config => "pve_dcdb_v1\0",
            Self::Status => "pve_kvstore_v1\0",
            Self::Arrivals => "pmxcfs_arrivals_v1",
        }
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Config => "config",
            Self::Status => "status",
            Self::Arrivals => "arrivals",
        })
    }
}

/// An event for the cluster thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEvent {
    /// A message, possibly from this process.
    Deliver {
        /// The group it was sent to.
        group: GroupName,
        /// The sender.
        from: MemberId,
        /// The whole message, regardless of its size.
        payload: Bytes,
    },
    /// The membership of a group changed. If no member has left or joined, Corosync has skipped a ring, and may have left
    /// out a change.
    Confchg {
        /// The group.
        group: GroupName,
        /// All current members, sorted.
        members: Vec<MemberId>,
        /// Members that left. Nodes may see different lists for the same change.
        left: Vec<MemberId>,
        /// Members that joined. Nodes may see different lists for the same change.
        joined: Vec<MemberId>,
    },
    /// Quorum state: reported right after connecting, then on each change.
    Quorum {
        /// Whether this node's partition is quorate.
        quorate: bool,
        /// IDs of the nodes in this node's partition.
        members: Vec<u32>,
    },
    /// Nodes have left a quorate ring. Corosync tells groups first, and the next [`Self::Quorum`] may take seconds.
    BrokenRing,
    /// The others may have gone on without this node, whatever the last report of quorum says. The change of members follows.
    Absence,
    /// Reported after connecting, and soon after each change. Only the first comes before the reports that it covers.
    Tally(Tally),
    /// The configured nodes: reported after connecting, then on each change.
    NodeList(NodeList),
    /// The connection to Corosync is lost. All groups are left; quorum is unknown and must be
    /// treated as lost.
    Disconnected {
        /// Reason, for the log.
        reason: String,
    },
}

/// The state of the messaging daemon's vote count. If two are equal, neither the ring nor any vote has changed in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    /// Tells this process of the messaging daemon from all others.
    pub daemon: u64,
    /// The sequence number of the last ring for which quorum was reported.
    pub ring: u64,
    /// How many messages about votes it has received.
    pub messages: u64,
}

/// Whether an administrator has lowered the `expected` votes below those that are `listed`. If options such as
/// `last_man_standing` lower them too, `last_set` is the number that the file or a command has last given.
#[must_use]
pub fn is_lowered_by_hand(expected: u32, last_set: Option<u32>, listed: u32) -> bool {
    (expected..listed).contains(&last_set.unwrap_or(expected))
}

/// The nodes of the cluster, according to Corosync.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeList {
    /// Name of the cluster; empty if it has none.
    pub cluster_name: String,
    /// `totem.config_version`; 0 if missing.
    pub config_version: u64,
    /// In the order of the configuration file. IDs are not 0 and names are not empty.
    pub nodes: Vec<NodeInfo>,
}

impl NodeList {
    /// `config_version` as shown to users: its low 32 bits, for compatibility.
    #[must_use]
    pub fn display_version(&self) -> u32 {
        u32::try_from(self.config_version & u64::from(u32::MAX)).unwrap_or(u32::MAX)
    }
}

/// One configured node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// Node ID, not 0.
    pub id: u32,
    /// Key `name`, otherwise `ring0_addr`. Not empty.
    pub name: String,
    /// Number of votes, 1 by default.
    pub votes: u32,
    /// Address on the first link, if configured.
    pub ring0_addr: Option<String>,
}

/// Why a message was not sent. In all cases the other members have received nothing, or at most a
/// part that they discard.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum McastError {
    /// Queues are full or the membership is changing: retry shortly.
    #[error("group messaging is busy, try again")]
    Backpressure,
    /// This process has not joined the group, or has left it.
    #[error("not a member of the group")]
    NotMember,
    /// There is no connection to Corosync.
    #[error("no connection to corosync: check that the service corosync runs on this node")]
    Disconnected,
    /// Any other error; retrying will not help.
    #[error("corosync refused the message: {0}")]
    Other(String),
}

/// Why connecting or joining failed. In every case, the caller retries later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// Corosync is unreachable, or the connection was lost.
    #[error(
        "no connection to corosync ({call}: {reason}): check that the service corosync runs on this node"
    )]
    Unavailable {
        /// The library call that failed.
        call: &'static str,
        /// Error of the library.
        reason: String,
    },
    /// Corosync is starting, or the membership is changing.
    #[error("corosync is busy ({call}), try again")]
    Busy {
        /// The library call that failed.
        call: &'static str,
    },
    /// Without a quorum provider every partition would count as quorate.
    #[error(
        "corosync has no quorum provider: set `provider: corosync_votequorum` in section quorum of corosync.conf and restart corosync"
    )]
    NoQuorumProvider,
    /// The group was already joined.
    #[error("already a member of group {0}")]
    AlreadyJoined(GroupName),
    /// Any other error.
    #[error("corosync refused {call}: {reason}, see the log of corosync")]
    Refused {
        /// The library call that failed.
        call: &'static str,
        /// Error of the library.
        reason: String,
    },
}

impl From<client::Error> for GroupError {
    fn from(error: client::Error) -> Self {
        let call = error.service;
        if error.is_busy() {
            return Self::Busy { call };
        }
        let reason = error.cause.to_string();
        if error.is_gone() {
            Self::Unavailable { call, reason }
        } else {
            Self::Refused { call, reason }
        }
    }
}

/// Extended virtual synchrony with quorum, used by one thread.
pub trait Group {
    /// Connects to Corosync. The first [`Group::wait`] afterwards returns [`GroupEvent::NodeList`];
    /// [`GroupEvent::Quorum`] follows automatically. Does nothing if already connected. The caller
    /// decides how often to retry.
    ///
    /// # Errors
    /// If Corosync is not running, not ready, or has no quorum provider. Nothing is left open.
    fn connect(&mut self) -> Result<(), GroupError>;

    /// Whether there is a connection.
    fn is_connected(&self) -> bool;

    /// ID of this node; known while connected.
    fn local_node_id(&self) -> Option<u32>;

    /// Whether another partition may be quorate together with this one, as of the last
    /// [`GroupEvent::Quorum`]: expected votes were lowered by hand, or `two_node` is set.
    fn is_quorum_forced(&self) -> bool {
        true
    }

    /// Whether the last [`Group::wait`] has left no event of the configuration group waiting.
    fn is_drained(&self) -> bool {
        true
    }

    /// The members of the configuration group whose long messages have arrived in part, and the bytes so far.
    fn unfinished(&self) -> Vec<(MemberId, usize)> {
        Vec::new()
    }

    /// Asks the messaging daemon for a sign of life, without waiting. Returns whether it has failed to
    /// give one since the last call.
    fn is_stalled(&mut self) -> bool {
        false
    }

    /// How long the messaging daemon may be silent before the other nodes give it up; zero if that is unknown.
    fn token_timeout(&self) -> Duration {
        Duration::ZERO
    }

    /// A handle for sending. It remains valid without a connection: it then returns
    /// [`McastError::Disconnected`].
    fn sender(&self) -> Sender;

    /// Joins `group`. Takes effect with the [`GroupEvent::Confchg`] that lists this process.
    ///
    /// # Errors
    /// [`GroupError::Busy`] while an earlier leave of this process has not finished on all nodes.
    fn join(&mut self, group: GroupName) -> Result<(), GroupError>;

    /// Leaves `group` immediately, without an event. Does nothing if it was not joined. The caller
    /// must discard events of that group from an earlier [`Group::wait`].
    fn leave(&mut self, group: GroupName);

    /// Leaves all groups and closes the connection, without an event.
    fn disconnect(&mut self);

    /// Waits for events, until `wake` is readable or `timeout` has passed (`None`: no limit), and
    /// appends them to `events`, quorum first, with a limited number per call. Returns whether
    /// `wake` is readable; the caller must read it.
    fn wait(
        &mut self,
        timeout: Option<Duration>,
        wake: BorrowedFd<'_>,
        events: &mut Vec<GroupEvent>,
    ) -> bool;
}

/// Sends messages; can be called from any thread.
pub trait Multicast: Send + Sync {
    /// Sends `payload` to all members of `group`, including this process, in total order.
    ///
    /// # Errors
    /// See [`McastError`].
    fn mcast(&self, group: GroupName, payload: &[u8]) -> Result<(), McastError>;
}

/// A shared handle to a [`Multicast`].
#[derive(Clone)]
pub struct Sender(Arc<dyn Multicast>);

impl Sender {
    /// Wraps an implementation.
    #[must_use]
    pub fn new(inner: Arc<dyn Multicast>) -> Self {
        Self(inner)
    }

    /// Sends `payload` to all members of `group`, including this process, in total order.
    ///
    /// The caller must make sure that no message of an earlier membership is sent after a new join.
    ///
    /// # Errors
    /// See [`McastError`]; [`retry`] defines how often to retry after [`McastError::Backpressure`].
    pub fn mcast(&self, group: GroupName, payload: &[u8]) -> Result<(), McastError> {
        self.0.mcast(group, payload)
    }
}

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_ordered_by_node_then_process() {
        let mut members =
            [(2, 1), (1, 9), (10, 0), (1, 10)].map(|(node, pid)| MemberId { node, pid });
        members.sort();
        assert_eq!(
            members.map(|m| (m.node, m.pid)),
            [(1, 9), (1, 10), (2, 1), (10, 0)]
        );
    }

    #[test]
    fn wire_names_count_their_nul() {
        assert_eq!(GroupName::Config.wire_name().len(), 12);
        assert_eq!(GroupName::Status.wire_name().len(), 15);
    }

    #[test]
    fn displayed_version_has_32_bits() {
        let list = |config_version| NodeList {
            config_version,
            ..NodeList::default()
        };
        assert_eq!(list(7).display_version(), 7);
        assert_eq!(list((1 << 32) + 5).display_version(), 5);
        assert_eq!(list(u64::MAX).display_version(), u32::MAX);
    }
}
