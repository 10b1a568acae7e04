//! The types of the committer's inputs and outputs.

use std::{collections::VecDeque, time::Instant};

use bytes::Bytes;

use super::job::Job;
use crate::{
    cluster_id::ClusterId,
    dcdb::ProposeError,
    group::McastError,
    memdb::{Change, Op, Tree},
    merge::Review,
};

/// The time, on each of the clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// For timeouts.
    pub at: Instant,
    /// Seconds, for the age of locks.
    pub steady: u64,
    /// Seconds since 1970, for the times of changes.
    pub unix: u32,
}

/// What a daemon knows at its start, besides its database. There is no default, so that each shell decides about each field.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The check that offline changes must pass before they are merged.
    pub review: Option<Review>,
    /// A new ID, for a cluster that has none. Without it, this daemon writes no ID.
    pub spare_id: Option<ClusterId>,
    /// The tree that the last daemon has shown, if the database is ahead of it. It has an earlier generation, and readers
    /// see it until the database's tree is committed or replaced.
    pub shown: Option<Tree>,
    /// The [record](super::abandoned::record) of what the tree had when the host booted; empty if that is unknown.
    pub abandoned: Vec<u8>,
    /// If a daemon that keeps no record was writable until now: the other nodes of its group. Switching daemons then counts
    /// as a restart.
    pub companions: Option<Vec<u32>>,
}

/// Identifies a caller; chosen by the shell.
pub type Ticket = u64;

/// What a caller asks for.
#[derive(Clone, Debug)]
pub enum Request {
    /// A change, made for the tree of that generation.
    Change(Op, u64),
    /// A write at the end of the file, wherever that is when it is applied.
    Append(Op),
    /// That everything shown so far survives a power cut.
    Sync,
}

/// Quorum, as the messaging daemon reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumState {
    /// Whether this partition has quorum.
    pub is_quorate: bool,
    /// Whether another partition may have it too: expected votes were lowered, or `two_node` is set.
    pub is_forced: bool,
    /// IDs of the nodes in this partition.
    pub ring: Vec<u32>,
}

/// Where a message is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// A warning in the daemon's log only.
    DaemonLog,
    /// A notice there, and in the cluster log.
    Notice,
    /// A warning in both.
    Warning,
    /// An error in both.
    Error,
}

/// A tree to show to readers.
#[derive(Clone, Debug)]
pub struct Publication {
    /// The tree.
    pub tree: Tree,
    /// The changes since the last one, each with its caller on this node; `None` if the tree was
    /// replaced as a whole.
    pub changes: Option<Vec<(Change, Option<Ticket>)>>,
}

/// What the shell must do, in order.
#[derive(Clone, Debug)]
pub enum Output {
    /// Publish, and call `handle_seen` with the tree once all readers see it.
    Publish(Box<Publication>),
    /// Answer a caller: bytes written, or 0.
    Answer(Ticket, Result<u32, ProposeError>),
    /// Run the job, and call `handle_stored`. No other one is under way.
    Store(Box<Job>),
    /// Bring what is stored to the disk, and call `handle_synced`. No other sync is under way.
    Sync,
    /// Give the host this `corosync.conf`, and whether to request the reload.
    Conf(Bytes, bool),
    /// Send this last message, if any, and leave the group. `wants_join` tells when to join again.
    Leave(Option<Bytes>),
    /// A synchronization has finished.
    Synchronized,
    /// Log a message.
    Log(Severity, String),
}

/// The outputs that the shell has yet to take.
#[derive(Clone, Debug, Default)]
pub(super) struct Outputs(VecDeque<Output>);

impl Outputs {
    pub(super) fn push(&mut self, output: Output) {
        self.0.push_back(output);
    }

    pub(super) fn pop(&mut self) -> Option<Output> {
        self.0.pop_front()
    }

    pub(super) fn log(&mut self, severity: Severity, text: impl Into<String>) {
        self.push(Output::Log(severity, text.into()));
    }

    /// Logs a decision on every member. Only the one that has made it (`is_own`) writes it to the cluster log.
    pub(super) fn log_once(&mut self, severity: Severity, is_own: bool, text: impl Into<String>) {
        self.log(
            if is_own {
                severity
            } else {
                Severity::DaemonLog
            },
            text,
        );
    }
}

/// Sends a message to the group.
pub(super) type Mcast<'a> = &'a mut dyn FnMut(&Bytes) -> Result<(), McastError>;

/// The status of a node: all that limits its guarantees.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Summary {
    /// Names of the members that run a legacy daemon, such as the C daemon.
    pub limited_by: Vec<String>,
    /// Names of the nodes whose daemons are too old to be members together with this one.
    pub too_old: Vec<String>,
    /// Whether this node has left the group to those daemons. `read_only` then says so.
    pub stays_out: bool,
    /// Whether changes are made without a majority of the copies.
    pub is_offline: bool,
    /// How many offline changes wait to be merged.
    pub unmerged: usize,
    /// Why the cluster refuses this node's database.
    pub refused: Option<String>,
    /// Why this node is read-only, if not for lack of quorum.
    pub read_only: Option<String>,
    /// Names of the nodes that this one waits for, because they may have changes which it has missed. `read_only` then
    /// says what to do.
    pub waits_for: Vec<String>,
    /// Whether this node accepts changes.
    pub is_writable: bool,
    /// Whether the last synchronization has ended.
    pub is_synced: bool,
    /// While this node is read-only for a synchronization: a number that rises as that makes progress.
    pub progress: Option<u64>,
    /// IDs of the nodes that do not keep up.
    pub left_behind: Vec<u32>,
}
