//! The commit path of a cluster node: when a change is sent, stored, shown and answered.
//!
//! [`Committer`] is a state machine without socket, clock, thread or random source, which the daemon and the simulator both
//! run. Input comes in through its `handle_*` methods. [`Committer::advance`] then takes every step that is possible, and
//! [`Committer::poll`] returns what the shell must do, in order. The files in `examples` show that at work.
//!
//! The committer routes input and carries out decisions. It is in four files:
//!
//! | file | has |
//! |---|---|
//! | this one | the start, and the queries of the shell |
//! | `inputs` | the inputs, each of which goes to the parts that it concerns |
//! | `events` | the calls of the group's state machine, and the handling of what results from them |
//! | `steps` | the steps of `advance` |
//!
//! The decisions are made by the *parts* below. Each gets the facts that it needs as arguments, and changes only itself and
//! what its signature names. Most read the [`LocalMember`], which holds the state machine, the tree and the session. Only
//! the committer may change that, and `tests/suites/src/layers.rs` checks it.
//!
//! | module | decides |
//! |---|---|
//! | `readiness` | when this node gets its write bits, and why it is read-only |
//! | `callers` | when a change is sent; `callers::answers`, when its caller is answered |
//! | `disk` | what is stored next, and whether the disk keeps up |
//! | `view` | which tree readers see, and when the host gets `corosync.conf` |
//! | `reports` | what this member tells the others about its progress, in the ring or directly |
//! | `liveness` | which members keep up, when a lease ends, and what readers on this node wait for |
//! | `group` | when this process joins the group, and which message it sends next |
//! | `pace`, `pieces` | how fast a leader sends its tree; how a long message is split and reassembled |
//! | `merging` | the steps by which offline changes reach the cluster |
//! | `up_to_date` | whether a minority may have missed changes, and so acts as without quorum |
//! | `too_old` | who leaves if a member is too old for this one |
//! | `listing` | whether `corosync.conf` lists this node, without which it accepts no changes |
//! | `id_writer` | which member gives the cluster its ID, and when |
//! | `pulse` | for how long this process was paused |
//!
//! What counts as committed, confirmed and durable is in `dcdb::session`.

/// The facts for [`liveness::FailureDetector`]. Unlike a method, a macro borrows only these fields.
macro_rules! facts {
    ($committer:ident) => {
        facts!($committer.liveness, &$committer.member, &$committer.callers)
    };
    ($liveness:expr, $member:expr, $callers:expr) => {
        $crate::dcdb::commit::liveness::Facts {
            member: $member,
            callers: $callers,
            roster: &$liveness.roster,
            lease: &$liveness.lease,
            degraded: &$liveness.degraded,
        }
    };
}

/// The facts for [`Reports`].
macro_rules! report_facts {
    ($committer:ident) => {
        $crate::dcdb::commit::reports::Facts {
            member: &$committer.member,
            callers: &$committer.callers,
            roster: &$committer.liveness.roster,
            detector: &$committer.liveness.detector,
            disk: &$committer.disk,
            view: &$committer.view,
        }
    };
}

pub mod abandoned;
mod backoff;
mod callers;
mod disk;
mod events;
mod group;
mod id_writer;
mod inputs;
mod interface;
mod job;
mod listing;
mod liveness;
mod member;
mod merging;
mod pace;
mod pieces;
mod pulse;
mod readiness;
mod reports;
mod sequence;
mod steps;
#[cfg(test)]
mod tests;
mod too_old;
pub mod unconfirmed;
mod up_to_date;
mod view;

use std::{collections::BTreeSet, time::Instant};

use bytes::Bytes;

use self::{
    callers::Callers,
    disk::Disk,
    group::GroupMembership,
    id_writer::IdWriter,
    interface::{Mcast, Outputs},
    listing::Listing,
    liveness::Liveness,
    member::LocalMember,
    merging::Merging,
    pieces::Pieces,
    pulse::Pulse,
    readiness::{NodeFacts, ReadOnly, Refusal},
    reports::Reports,
    too_old::TooOldNodes,
    up_to_date::UpToDate,
    view::View,
};
pub use self::{
    interface::{Now, Output, Publication, QuorumState, Request, Setup, Severity, Summary, Ticket},
    job::Job,
    liveness::Reads,
    pace::Pace,
    reports::Datagram,
    up_to_date::ONLY_VOTES,
};
use super::{
    ProposeError,
    lineage::{
        ledger::{self, Ledger},
        record::Record,
    },
    participant::Participant,
    replica::Replica,
    session::Session,
    storage::LedgerRow,
};
pub use crate::timing::PROPOSE_LIMIT;
pub use crate::wire::direct::Endpoint;
use crate::{
    dfsm::Mode,
    memdb::Tree,
    merge::MergeQueue,
    timing::BUSY_TICK,
    wire::{MemberId, lineage::Activity},
};

/// The state machine of one cluster node; see the [module](self).
#[derive(Clone, Debug)]
pub struct Committer {
    pub(crate) member: LocalMember,
    group: GroupMembership,
    callers: Callers,
    disk: Disk,
    view: View,
    reports: Reports,
    listing: Listing,
    liveness: Liveness,
    pieces: Pieces,
    merging: Merging,
    up_to_date: UpToDate,
    too_old: TooOldNodes,
    id_writer: Option<IdWriter>,
    pulse: Pulse,
    /// For this member's claim. One that is sent always answers a message, so its activity is current. But a member that is
    /// left alone elects itself without a message, and so with these older values.
    activity_at_last_message: Activity,
    out: Outputs,
}

/// The start.
impl Committer {
    /// Starts a member with the tree and the ledger that its database holds. `seed`: a random number.
    #[must_use]
    pub fn new(
        now: Now,
        node_name: &str,
        tree: Tree,
        rows: &[LedgerRow],
        seed: u64,
        setup: Setup,
    ) -> Self {
        let (stored, standing) = Ledger::load(tree.clone(), rows);
        let mut queue = MergeQueue::load(ledger::unmerged(rows));
        if let Some(review) = setup.review {
            queue.set_review(review);
        }
        let merging = Merging::new(&queue);
        let replica = Replica::new(tree.clone(), now.steady);
        let participant = Participant::new(replica, standing, queue, seed);
        let mut committer = Self {
            member: LocalMember::new(node_name, participant),
            group: GroupMembership::new(now.at),
            callers: Callers::default(),
            disk: Disk::new(stored),
            view: View::new(&tree),
            reports: Reports::default(),
            listing: Listing::default(),
            liveness: Liveness::default(),
            pieces: Pieces::default(),
            merging,
            up_to_date: UpToDate::default(),
            too_old: TooOldNodes::default(),
            id_writer: setup.spare_id.map(IdWriter::new),
            pulse: Pulse::new(now.at),
            activity_at_last_message: Activity::default(),
            out: Outputs::default(),
        };
        if let Some(shown) = &setup.shown {
            committer.view = View::new(shown);
            committer.view.replaced(tree, false);
            // During a merge, it may be the tree that this member has given up.
            if !committer.merging.is_unfinished() {
                committer.member.participant.restore_shown(shown);
            }
        }
        let abandoned = setup.abandoned.as_chunks().0.iter().copied();
        committer
            .member
            .participant
            .set_abandoned(abandoned.collect());
        if let Some(companions) = setup.companions
            && committer.member.standing().record().is_none()
        {
            committer.set_record(Some(Record::naming(companions)));
        }
        committer
    }

    /// The VMIDs of the guests that run on this host. To be called before each input that can begin a synchronization.
    pub fn set_running_guests(&mut self, guests: BTreeSet<u32>) {
        self.member.participant.set_guests(guests);
    }

    /// The `corosync.conf` to write to the host at the start. If the host has a file already (`has_own`), the tree's is
    /// withheld until it is known to be committed. The host's file is never replaced by an older version, so one above
    /// the cluster's would stay there permanently.
    pub fn conf_at_start(&mut self, has_own: bool) -> Option<Bytes> {
        self.view.conf_at_start(&self.member, has_own)
    }

    /// Makes messages of a few bytes count as long, for the simulator.
    #[cfg(feature = "testing")]
    pub fn use_tiny_pieces(&mut self) {
        self.pieces.make_tiny();
    }
}

/// Queries and outputs, for the shell.
impl Committer {
    /// Takes the next output.
    #[must_use]
    pub fn poll(&mut self) -> Option<Output> {
        self.out.pop()
    }

    /// Takes the next datagram to send. It may be dropped if that is not possible at once.
    #[must_use]
    pub fn poll_datagram(&mut self) -> Option<Datagram> {
        self.reports.poll_datagram()
    }

    /// The working tree: all that was delivered, committed or not.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        self.member.tree()
    }

    /// State of this process in the group.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.member.dfsm.mode()
    }

    /// Processes of the group, in member order.
    pub fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.member.dfsm.members()
    }

    /// Whether this node has quorum and shows the tree of the quorate partition. Both are required, because programs
    /// take quorum as the sign that they may act on what they read.
    #[must_use]
    pub fn is_quorate(&self) -> bool {
        self.member.is_ready() && self.listing.is_listed()
    }

    /// Whether the messaging daemon reports quorum, even if this member waits.
    #[must_use]
    pub fn has_reported_quorum(&self) -> bool {
        self.up_to_date.has_reported_quorum()
    }

    /// When [`Self::advance`] is due if nothing happens before.
    #[must_use]
    pub fn deadline(&self, now: Now) -> Instant {
        let is_busy = self.is_waiting() || self.disk.is_busy_briefly(now.at);
        let next = if is_busy {
            now.at + BUSY_TICK
        } else {
            self.pulse.tick_at()
        };
        let timers = [
            self.group.join_at(),
            self.member.phase().grace_ends(),
            self.liveness.detector.next_probe(),
            self.liveness.lease.deadline(now.at),
            self.reports.direct_deadline(now.at, report_facts!(self)),
        ];
        let timers = timers.into_iter().flatten().filter(|at| *at > now.at);
        timers.fold(next.min(self.pulse.tick_at()), Instant::min)
    }

    /// Whether the shell should join the group now.
    #[must_use]
    pub fn wants_join(&self, now: Now) -> bool {
        // Do not join with a failed or hanging disk: the others would have to wait for it again.
        let has_disk = self.disk.trouble().is_none() && !self.disk.is_overdue(now.at);
        let is_idle = self.mode() == Mode::Start && has_disk;
        is_idle
            && !self.member.readiness.is_stopping()
            && self.group.join_at().is_some_and(|at| at <= now.at)
    }

    /// Whether work is pending that must be retried on a timer, because no input will trigger it.
    #[must_use]
    pub(crate) fn is_waiting(&self) -> bool {
        self.callers.has_parked() || self.unsent() > 0 || self.reports.is_deferring()
    }

    /// Whether this node is in sync, and has nothing left to send, store, show or answer.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.member.is_active()
            && !self.is_waiting()
            && self.callers.is_empty()
            && self.disk.is_idle()
            && self.view.is_empty()
            && !self.merging.is_active()
    }

    /// How many messages wait for the messaging daemon.
    #[must_use]
    pub fn unsent(&self) -> usize {
        self.group.unsent()
    }

    /// Whether everything is stored, or cannot be.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.disk.is_stored()
    }

    /// How many changes wait for the database.
    #[must_use]
    pub fn unstored(&self) -> u64 {
        self.disk.unstored()
    }

    /// Whether the tree has changes that no majority has stored yet. For the simulator.
    #[must_use]
    #[cfg(feature = "testing")]
    pub fn has_offline_changes(&self) -> bool {
        self.member.standing().lineage().offline.is_some()
    }

    /// Whether the mount is writable.
    ///
    /// # Errors
    /// Why not.
    pub fn writable(&self) -> Result<(), ProposeError> {
        self.read_only()
            .next()
            .map_or(Ok(()), |cause| Err(cause.error()))
    }

    /// Whether changes are accepted; they may have to wait.
    fn accepts(&self) -> Result<(), ProposeError> {
        let cause = self.read_only().find(|cause| cause.rejects_changes());
        cause.map_or(Ok(()), |cause| Err(cause.error()))
    }

    /// All causes that make this node read-only.
    fn read_only(&self) -> impl Iterator<Item = ReadOnly<'_>> {
        self.member.readiness.read_only(NodeFacts {
            is_listed: self.listing.is_listed(),
            mode: self.mode(),
            disk_trouble: self.disk.trouble(),
            is_waiting: !self.up_to_date.awaited().is_empty(),
            is_quorate: self.member.quorum.is_quorate,
        })
    }

    /// Whether this node's tree may lack changes whose callers on other nodes have been answered.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        let is_member = self.member.quorum.is_quorate && self.group.is_joined();
        is_member && self.liveness.lease.owes_barrier()
    }

    /// Whether readers must wait for a barrier.
    #[must_use]
    pub fn reads(&self) -> Reads {
        if self.member.is_ready() && (!self.liveness.lease.is_held() || self.is_catching_up()) {
            Reads::AfterBarrier
        } else {
            Reads::Direct
        }
    }

    /// Whether the kernel may answer readers from its cache.
    #[must_use]
    pub fn may_cache(&self) -> bool {
        !self.liveness.lease.is_on_probation() && self.reads() == Reads::Direct
    }

    /// Whether readers see every change that was answered anywhere before that barrier began.
    #[must_use]
    pub fn has_passed(&self, barrier: u64) -> bool {
        self.liveness.lease.has_passed(barrier)
    }

    /// The status of this node: all that limits its guarantees.
    #[must_use]
    pub fn summary(&self) -> Summary {
        let legacy = self.member.session().map_or(&[][..], Session::legacy);
        let own = self.member.own().node;
        let slow = self
            .liveness
            .slow_nodes(own)
            .chain(self.disk.is_slow().then_some(own));
        let slow: BTreeSet<u32> = slow.collect();
        let cause = self.read_only().min_by_key(|cause| cause.report_rank());
        let (refused, read_only) = match cause {
            Some(ReadOnly::Refused(Refusal::ForeignDatabase(text))) => (Some(text.clone()), None),
            Some(ReadOnly::MayHaveMissedChanges) => (None, self.up_to_date.explain(&self.member)),
            _ => match cause.map(ReadOnly::error) {
                Some(ProposeError::Storage(text) | ProposeError::NoSpace(text)) => {
                    (None, Some(text))
                }
                Some(error @ ProposeError::Unlisted) => (None, Some(error.to_string())),
                _ => (None, None),
            },
        };
        let waiting = self.listing.is_listed().then_some(&self.up_to_date);
        let (is_writable, is_synced) = (cause.is_none(), self.mode() == Mode::Synced);
        Summary {
            limited_by: legacy
                .iter()
                .map(|it| self.member.name_of(it.node))
                .collect(),
            is_offline: self.member.is_offline() && self.member.is_active(),
            unmerged: self.member.merge_queue().len(),
            read_only,
            refused,
            too_old: self.too_old.names(&self.member),
            stays_out: self.member.readiness.has_given_way(),
            waits_for: (waiting.into_iter().flat_map(UpToDate::awaited))
                .map(|it| self.member.name_of(*it))
                .collect(),
            is_writable,
            is_synced,
            progress: (!is_writable && !is_synced).then(|| self.callers.progress_count()),
            left_behind: slow.into_iter().collect(),
        }
    }

    /// See [`Backend::takes_saves`](super::Backend::takes_saves).
    #[must_use]
    pub fn takes_saves(&self) -> bool {
        self.member.participant.takes_saves()
    }

    /// The nodes whose daemons are silent, and without which the others continue.
    #[must_use]
    pub fn left_out_nodes(&self) -> Vec<u32> {
        self.liveness.roster.left_out_nodes(&self.member)
    }

    /// The nodes whose daemons are silent, and for which all changes wait.
    #[must_use]
    pub fn awaited_nodes(&self) -> Vec<u32> {
        self.liveness.detector.awaited_nodes().collect()
    }

    /// How often the direct notes about a change have timed out, so that this process fell back to the ring.
    #[must_use]
    pub fn fallbacks(&self) -> u64 {
        self.reports.fallbacks()
    }

    /// Why changes are confirmed in the ring rather than directly, as `CAUSE; FIX`. `None` if the cause is temporary,
    /// or is reported elsewhere.
    pub fn detour(&self, now: Now) -> Option<String> {
        self.reports.detour(now.at, report_facts!(self))
    }

    /// Checks the invariants that hold after each [`Self::advance`]. For the simulator and debug builds.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub fn validate(&self) -> Result<(), &'static str> {
        let version = self.member.version();
        self.member.validate()?;
        ensure!(
            self.view.generation() < self.tree().generation() || self.view.version() <= version,
            "readers see nothing that the working tree lacks"
        );
        self.callers.validate(version)?;
        self.disk.validate()?;
        self.liveness.validate(&self.member)
    }
}
