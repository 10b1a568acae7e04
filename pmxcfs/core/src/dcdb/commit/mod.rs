//! The path of a change through a cluster node: when it is sent, stored, published and answered.
//!
//! A core without socket, clock, thread or random source, which the daemon and the simulator both
//! run. Input comes in through the `handle_*` methods; [`Committer::advance`] then takes every step
//! that is possible, and [`Committer::poll`] returns what the shell must do, in order.
//!
//! | module | decides |
//! |---|---|
//! | `callers` | when a change is sent, and when its caller is answered |
//! | `disk` | what is stored next, and whether the disk keeps up |
//! | `entry` | when this member begins to count in a session, or to accept offline changes |
//! | `direct` | what a writer and the other members tell each other outside the ring, and when they give that up |
//! | `paths` | over which link and port they do so |
//! | `notes` | what this member tells all others about its progress, in the ring |
//! | `liveness` | which members keep up, and what readers on this node wait for |
//! | `members` | how those decisions and changes of membership are carried out |
//! | `membership` | when this process joins and leaves the group, and which message it sends next |
//! | `pace`, `pieces` | how fast a leader sends its tree; how a long message is split and put together |
//! | `publisher` | which tree readers see |
//! | `merging` | the steps by which offline changes reach the cluster |
//! | `readiness` | when this node gets its write bits |
//! | `timing` | all time limits, and how they depend on each other |
//!
//! What counts as committed, confirmed and durable is in `dcdb::session`.

/// Returns from a `validate` method with the invariant that does not hold.
macro_rules! ensure {
    ($holds:expr, $invariant:literal) => {
        if !$holds {
            return Err($invariant);
        }
    };
}

#[doc(hidden)]
pub mod abandoned;
mod backoff;
mod callers;
mod direct;
mod disk;
mod entry;
mod interface;
mod liveness;
mod members;
mod membership;
mod merging;
mod notes;
mod pace;
mod paths;
mod pieces;
mod publisher;
mod readiness;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod timing;
#[doc(hidden)]
pub mod unconfirmed;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;

use self::{
    callers::Callers,
    direct::Direct,
    disk::Disk,
    liveness::Liveness,
    membership::GroupMembership,
    merging::Merging,
    notes::ProgressSender,
    pieces::Pieces,
    publisher::Publisher,
    readiness::AwaitedMerges,
    timing::{BUSY_TICK, GRACE, LONG_PAUSE, TICK},
};
pub use self::{
    disk::Job,
    interface::{Now, Output, Publication, QuorumState, Request, Severity, Summary, Ticket},
    liveness::Reads,
    pace::Pace,
    paths::Datagram,
    timing::PROPOSE_LIMIT,
};
use super::{
    ProposeError,
    lineage::{
        election::Votes,
        ledger::{self, Ledger},
    },
    participant::{Admission, Event, Participant},
    replica::Replica,
    session::{Kind, Session},
    storage::LedgerRow,
};
pub use crate::wire::direct::Endpoint;
use crate::{
    dfsm::{Dfsm, Mode},
    group::{McastError, NodeInfo, NodeList},
    memdb::Tree,
    merge::MergeQueue,
    wire::{MemberId, dfsm::Message, fuse_msg::FuseMessage, lineage::Activity, piece::Lane},
};

/// Creating this directory makes every member keep a copy of its database.
const BACKUP_REQUEST: &[u8] = b"priv/lock/pmxcfs-backup";

/// This member's own steps in a session.
#[derive(Clone, Copy, Debug)]
struct SessionEntry {
    /// The sequence number of the database state that holds this member's promise.
    promise: u64,
    /// The sequence number of the first database state whose changes count in the session; `None` until the
    /// member is activated.
    active_from: Option<u64>,
    /// The version of the tree at the start of the session.
    start: u64,
    /// When this member stops waiting for nodes that are in the ring but not in the session.
    grace_ends: Instant,
}

/// The commit rules of one node.
#[derive(Clone, Debug)]
pub struct Committer {
    dfsm: Dfsm<Participant>,
    group: GroupMembership,
    callers: Callers,
    disk: Disk,
    publisher: Publisher,
    notes: ProgressSender,
    direct: Direct,
    liveness: Liveness,
    pieces: Pieces,
    merging: Merging,
    awaited_merges: AwaitedMerges,
    entry: Option<SessionEntry>,
    quorum: QuorumState,
    nodes: NodeList,
    node_name: String,
    /// Why this node is kept out of the cluster.
    refused: Option<String>,
    /// Whether readers have seen the cluster's tree since this node was last away.
    is_ready: bool,
    is_stopping: bool,
    tick_at: Instant,
    outputs: VecDeque<Output>,
}

impl Committer {
    /// For the tree and the ledger that the database holds. `seed`: a random number.
    #[must_use]
    pub fn new(now: Now, node_name: &str, tree: Tree, rows: &[LedgerRow], seed: u64) -> Self {
        let (stored, standing) = Ledger::load(tree.clone(), rows);
        let queue = MergeQueue::load(ledger::unmerged(rows));
        let merging = Merging::new(&queue);
        let replica = Replica::new(tree.clone(), now.steady);
        let participant = Participant::new(replica, standing, queue, seed);
        let own = participant.own();
        Self {
            dfsm: Dfsm::new(participant, own),
            group: GroupMembership::new(now.at),
            callers: Callers::default(),
            disk: Disk::new(stored),
            publisher: Publisher::new(&tree),
            notes: ProgressSender::default(),
            direct: Direct::default(),
            liveness: Liveness::default(),
            pieces: Pieces::default(),
            merging,
            awaited_merges: AwaitedMerges::default(),
            entry: None,
            quorum: QuorumState::default(),
            nodes: NodeList::default(),
            node_name: node_name.to_owned(),
            refused: None,
            is_ready: false,
            is_stopping: false,
            tick_at: now.at,
            outputs: VecDeque::new(),
        }
    }

    /// The working tree: all that was delivered, committed or not.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        self.dfsm.app().tree()
    }

    /// State of this process in the group.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.dfsm.mode()
    }

    /// Processes of the group, in member order.
    pub fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.dfsm.members()
    }

    /// Takes the next thing to do.
    #[must_use]
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Quorum or the ring has changed. Callers whose changes are confirmed by now still succeed.
    pub fn handle_quorum(&mut self, now: Now, quorum: QuorumState) {
        self.settle(now);
        let was_quorate = self.quorum.is_quorate;
        self.liveness.handle_quorum(quorum.is_quorate, &quorum.ring);
        self.quorum = quorum;
        self.admit(false);
        if !self.quorum.is_quorate {
            self.is_ready = false;
            self.abort_delivered();
            self.fail_syncing(&ProposeError::Busy);
            if was_quorate {
                self.callers.lose_quorum(now.at);
            }
        } else if !was_quorate {
            // Quorum may be reported before the membership change that ends this session, so the tree may be outdated.
            self.handle_pause();
        }
        let is_minority = self.is_minority();
        if let Some(entry) = &mut self.entry
            && is_minority
            && !(was_quorate && self.quorum.is_quorate && entry.active_from.is_some())
        {
            (entry.active_from, entry.grace_ends) = (None, now.at + GRACE);
            self.dfsm.app_mut().close_offline();
        }
    }

    /// The configured nodes have changed.
    pub fn handle_nodes(&mut self, now: Now, nodes: NodeList) {
        let votes = Votes(nodes.nodes.iter().map(|it| (it.id, it.votes)).collect());
        self.dfsm.app_mut().set_votes(nodes.config_version, votes);
        let name = |node: &NodeInfo| node.name.split('.').next().unwrap_or_default().to_owned();
        let names = nodes.nodes.iter().map(|node| (node.id, name(node)));
        self.dfsm.app_mut().set_names(names.collect());
        self.nodes = nodes;
        self.notes.has_resynced = false;
        self.resync_if_votes_changed(now);
    }

    /// Starts a new session if the configured votes differ from those of the current one.
    fn resync_if_votes_changed(&mut self, now: Now) {
        let (Some(session), Some(_)) = (self.session(), self.entry) else {
            return;
        };
        let is_alone = session.is_alone();
        if session.votes == *self.dfsm.app().votes()
            || !session.legacy().is_empty()
            || !self.dfsm.is_lowest()
            || !self.dfsm.are_all_synced()
            || std::mem::replace(&mut self.notes.has_resynced, true)
        {
            return;
        }
        if is_alone {
            let own = [self.dfsm.own()];
            self.drive(now, |dfsm| dfsm.handle_membership(now.steady, &own, false));
        } else {
            self.drive(now, |dfsm| dfsm.synchronize_again(now.steady));
        }
    }

    /// A message of the group.
    pub fn handle_message(&mut self, now: Now, from: MemberId, message: &Bytes) {
        if !self.group.is_joined || self.liveness.is_excluded(from) {
            return;
        }
        self.liveness.heard(from, message.len());
        if self.mode() == Mode::StartSync
            && from != self.dfsm.own()
            && self.dfsm.awaited().1.contains(&from)
        {
            // The sender still owes its state, but is working through its backlog, so callers keep waiting.
            self.callers.moved(now.at);
        }
        let Some(message) = self.assemble(now, from, message) else {
            return;
        };
        if Message::is_update(&message) {
            self.callers.moved(now.at);
            if from == self.dfsm.own() {
                self.pieces.pace(Lane::Update).returned(now.at);
            }
        }
        // The message may start a synchronization, and so need this member's claim.
        let activity = Activity {
            is_serving: self.is_ready,
            is_merging: self.expects_changes(now),
        };
        self.dfsm
            .app_mut()
            .describe(self.liveness.is_on_probation(), activity);
        self.admit(self.is_alone_and_inactive());
        self.drive(now, |dfsm| dfsm.handle_message(now.steady, from, &message));
        self.admit(false);
    }

    fn admit(&mut self, is_postponed: bool) {
        let admission = match (self.quorum.is_quorate, is_postponed) {
            (false, _) => Admission::NoQuorum,
            (true, true) => Admission::Postponed,
            (true, false) => Admission::Applied,
        };
        self.dfsm.app_mut().admit(admission);
    }

    fn is_alone_and_inactive(&self) -> bool {
        let is_inactive = self.entry.is_some_and(|entry| entry.active_from.is_none());
        is_inactive && self.is_minority() && self.session().is_some_and(Session::is_alone)
    }

    /// Rejects changes from now on, answers all callers, and has the last state stored.
    pub fn stop(&mut self) {
        self.is_stopping = true;
        self.abort_all();
        self.disk.finish(self.dfsm.app().standing().committed());
    }

    /// Takes every step that is possible. `send` sends a message to the group.
    pub fn advance(&mut self, now: Now, send: &mut dyn FnMut(&Bytes) -> Result<(), McastError>) {
        if now.at >= self.tick_at {
            self.tick(now);
        }
        // First what the input has made possible: each of these steps can enable the next.
        self.watch_disk(now);
        self.activate(now);
        self.settle(now);
        self.merge(now);
        // Then the notes about the result. A probe is queued only if no other note is.
        self.exchange_directly(now);
        self.send_progress(now);
        self.watch_members(now);
        self.update_ready(now);
        // Notes go before changes, and changes before the leader's updates, which can take long.
        self.flush(now, send);
        self.send_parked(now, send);
        self.send_updates(now, send);
        // Last, so that one transaction has all that the steps above have changed.
        self.store(now);
    }

    /// Runs the timers that count in seconds.
    fn tick(&mut self, now: Now) {
        // After a pause of this process, the states that it waits for may be unread in its queue.
        let was_paused = now.at >= self.tick_at + LONG_PAUSE;
        if now.at >= self.tick_at + TICK {
            // The callers' changes may be in that backlog too, so restart their timeout.
            self.callers.moved(now.at);
        }
        self.tick_at = now.at + TICK;
        if was_paused || self.liveness.is_merely_slow(self.facts()) {
            self.dfsm.wait_longer(now.steady);
        }
        self.drive(now, |dfsm| dfsm.handle_tick(now.steady));
        self.consult(|liveness, facts| liveness.restore_if_due(now.at, facts));
        self.resync_if_votes_changed(now);
        self.look_for_lost(now);
        let app = self.dfsm.app();
        self.merging.look_again(app.version(), app.merge_queue());
    }

    /// Checks the invariants that hold after each [`Self::advance`]. For the tests and the simulator.
    ///
    /// # Errors
    /// The invariant that does not hold.
    #[doc(hidden)]
    pub fn validate(&self) -> Result<(), &'static str> {
        let version = self.dfsm.app().version();
        ensure!(
            self.entry.is_none() || (self.mode() == Mode::Synced && self.session().is_some()),
            "a member enters a session only in sync"
        );
        ensure!(
            self.quorum.is_quorate || !self.is_ready,
            "a node reports quorum only while it has it"
        );
        ensure!(
            self.publisher.generation() < self.tree().generation()
                || self.publisher.version() <= version,
            "readers see nothing that the working tree lacks"
        );
        self.callers.validate(version)?;
        self.disk.validate()?;
        self.liveness.validate(self.facts())
    }

    /// Whether this node has quorum and shows the tree of the quorate partition. Both are required, because programs
    /// take quorum as the sign that they may act on what they read.
    #[must_use]
    pub fn is_quorate(&self) -> bool {
        self.is_ready
    }

    /// Publishes what is committed and answers what is confirmed, also before a session ends.
    fn settle(&mut self, now: Now) {
        self.note_progress();
        self.publish();
        self.answer(now);
    }

    /// When [`Self::advance`] is due if nothing happens before.
    #[must_use]
    pub fn deadline(&self, now: Now) -> Instant {
        let is_busy = self.is_waiting() || self.disk.is_busy_briefly(now.at);
        let next = if is_busy {
            now.at + BUSY_TICK
        } else {
            self.tick_at
        };
        let grace = self.entry.filter(|entry| entry.active_from.is_none());
        let [probe, pulse] = self.liveness.timers(now.at);
        let timers = [
            self.group.join_at(),
            grace.map(|entry| entry.grace_ends),
            probe,
            pulse,
            self.direct_deadline(now),
        ];
        let timers = timers.into_iter().flatten().filter(|at| *at > now.at);
        timers.fold(next.min(self.tick_at), Instant::min)
    }

    /// Whether work is pending that must be retried on a timer, because no input will trigger it.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.callers.has_parked() || self.unsent() > 0 || self.notes.is_deferring()
    }

    /// Whether this node is in sync, and has nothing left to send, store, publish or answer.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.is_active()
            && !self.is_waiting()
            && self.callers.is_empty()
            && self.disk.is_idle()
            && self.publisher.is_empty()
            && !self.merging.is_active()
    }

    /// Whether the tree has changes that no majority has stored yet. For the simulator.
    #[doc(hidden)]
    #[must_use]
    pub fn has_offline_changes(&self) -> bool {
        self.dfsm.app().standing().lineage().offline.is_some()
    }

    /// Whether the mount is writable.
    ///
    /// # Errors
    /// Why not.
    pub fn writable(&self) -> Result<(), ProposeError> {
        self.accepts()?;
        self.is_ready.then_some(()).ok_or(ProposeError::NoQuorum)
    }

    /// Whether changes are accepted; they may have to wait.
    fn accepts(&self) -> Result<(), ProposeError> {
        if self.is_stopping {
            return Err(ProposeError::Busy);
        }
        if matches!(self.mode(), Mode::Error | Mode::VersionError) {
            let text = "this node cannot take part in the cluster, see the log";
            return Err(ProposeError::Storage(text.into()));
        }
        if let Some(text) = &self.refused {
            return Err(ProposeError::Storage(text.clone()));
        }
        if let Some(error) = self.disk.trouble() {
            return Err(error.clone().into());
        }
        if !self.quorum.is_quorate {
            return Err(ProposeError::NoQuorum);
        }
        Ok(())
    }

    /// What limits the guarantees on this node.
    #[must_use]
    pub fn summary(&self) -> Summary {
        let legacy = self.session().map_or(&[][..], Session::legacy);
        let skipped = self.session().into_iter().flat_map(Session::skipped_nodes);
        let own = self.dfsm.own().node;
        let slow = self
            .liveness
            .slow_nodes(own)
            .chain(self.disk.is_slow().then_some(own));
        let slow: BTreeSet<u32> = skipped.chain(slow).collect();
        let read_only = match self.writable() {
            Err(ProposeError::Storage(text) | ProposeError::NoSpace(text)) => Some(text),
            _ => None,
        };
        Summary {
            limited_by: legacy.iter().map(|it| self.name_of(it.node)).collect(),
            is_offline: self.is_minority() && self.is_active(),
            unmerged: self.dfsm.app().merge_queue().len(),
            read_only: read_only.filter(|_| self.refused.is_none()),
            refused: self.refused.clone(),
            is_writable: self.writable().is_ok(),
            is_synced: self.mode() == Mode::Synced,
            left_behind: slow.into_iter().collect(),
        }
    }

    /// Whether a `corosync.conf` waits to be merged. Until it is, the host's file must not be overwritten.
    #[must_use]
    pub fn has_unmerged_conf(&self) -> bool {
        self.dfsm.app().merge_queue().has_conf()
    }

    fn session(&self) -> Option<&Session> {
        self.dfsm.app().session()
    }

    /// Whether what this member stores counts in its session.
    fn is_active(&self) -> bool {
        self.entry.is_some_and(|entry| entry.active_from.is_some())
    }

    fn is_minority(&self) -> bool {
        self.session().is_some_and(|it| it.kind == Kind::Minority)
    }

    fn is_degraded(&self) -> bool {
        self.session().is_some_and(Session::is_degraded)
    }

    fn name_of(&self, id: u32) -> String {
        let node = self.nodes.nodes.iter().find(|node| node.id == id);
        node.map_or_else(|| format!("node {id}"), |node| node.name.clone())
    }

    fn log(&mut self, severity: Severity, text: impl Into<String>) {
        self.outputs.push_back(Output::Log(severity, text.into()));
    }

    /// Gives the state machine an input, and follows what that leads to.
    fn drive(&mut self, now: Now, input: impl FnOnce(&mut Dfsm<Participant>)) {
        self.dfsm.app_mut().set_time(now.unix);
        input(&mut self.dfsm);
        if self.mode() != Mode::Synced {
            self.entry = None;
        }
        if !self.takes_pieces() {
            self.pieces.forget();
        }
        while let Some(event) = self.dfsm.app_mut().poll_event() {
            self.follow(now, event);
        }
        self.take_actions(now);
    }

    fn follow(&mut self, now: Now, event: Event) {
        match event {
            Event::Applied(change, own, tree) => {
                let is_request = |entry: &Arc<_>| tree.find(BACKUP_REQUEST) == Some(entry);
                let is_alone = self.session().is_some_and(Session::is_alone);
                self.disk.changed(!is_alone);
                if change.upsert.as_ref().is_some_and(is_request) {
                    self.disk.keep_copy();
                }
                let ticket = own.and_then(|count| self.callers.ticket(count));
                self.publisher.applied(change, ticket, *tree);
            }
            Event::Delivered {
                from,
                own,
                delivery,
                version,
                route,
            } => {
                if self.session().is_some_and(|it| it.legacy().contains(&from)) {
                    // A legacy member answers its caller without waiting for a commit, so show the change at once.
                    self.publisher.unconfirmed_until = version;
                }
                if self.awaited_merges.contains(from) {
                    self.callers.moved(now.at);
                }
                self.note_delivery(now, from, route, version);
                if let Some(count) = own {
                    self.delivered(now, count, delivery.result, version);
                }
            }
            Event::Replaced {
                tree,
                warning,
                is_continued,
            } => self.replace_tree(*tree, warning, is_continued),
            Event::Conf { reload } => self.publisher.conf_changed(reload),
            Event::GrantUnlock { path, checksum } => {
                self.send_aside(now, &FuseMessage::Unlock { checksum, path });
            }
            Event::Ledger(edits) => drop(self.disk.edit(edits)),
            Event::Dropped { keeps_tree: true } => self.callers.send_again(u64::MAX),
            Event::Dropped { .. } if self.callers.awaits_return() => {}
            Event::Dropped { .. } => self.abort_sent(),
            Event::Ended => {
                // No member waits for the unsent updates any more.
                self.group.updates = membership::Updates::default();
                self.callers.end_session();
                self.liveness.end_session();
                self.direct.end_session();
            }
            Event::Contact(from, contact) => self.handle_contact(now, from, contact),
            Event::Polled(from, version) => self.handle_poll(from, version),
            Event::Control(from, control) => self.handle_control(now, from, control),
            Event::Switch { from, degrades } => self.switch_session(now, from, degrades),
            Event::Elected {
                mergers,
                has_serving_majority,
            } => {
                self.awaited_merges = AwaitedMerges::new(mergers, self.dfsm.own());
                if has_serving_majority {
                    self.liveness.expect_nobody();
                }
            }
            Event::Began(version) => {
                self.begin(now, version);
                self.outputs.push_back(Output::Synchronized);
            }
            Event::Switched(version) => self.begin(now, version),
            Event::Refused { is_tie } => self.refuse(is_tie),
            Event::Foreign(member) => self.meet_foreign(member.node),
        }
    }

    /// See [`Event::Foreign`].
    fn meet_foreign(&mut self, node: u32) {
        self.liveness.handle_met([node].into_iter());
        let text = format!(
            "the host at the address of {} has the database of another cluster, or of a \
             standalone node; it is refused and changes nothing",
            self.name_of(node)
        );
        self.log(Severity::Warning, text);
    }

    /// See [`Event::Replaced`].
    fn replace_tree(&mut self, tree: Tree, warning: Option<String>, is_continued: bool) {
        let lacks_nothing = warning.is_none() && self.dfsm.app().merge_queue().is_empty();
        self.outlast_tree(tree.root().version, is_continued, lacks_nothing);
        self.merging
            .interrupt(self.dfsm.app_mut().merge_queue_mut());
        self.announce_merge();
        self.disk.replaced();
        self.publisher.replaced(tree, is_continued);
        if let Some(text) = warning {
            self.disk.keep_copy();
            self.log(Severity::Warning, text);
        }
    }
}
