//! The Totem single-ring protocol: membership and totally ordered multicast.
//!
//! [`Srp`] is a state machine without I/O. Its inputs are datagrams, expired timers and frames to
//! send; [`Srp::poll_output`] returns the actions in the order in which they must be executed.
//! Packing, encryption, links and quorum are handled elsewhere.
//!
//! # States
//!
//! | state | meaning | next states |
//! |---|---|---|
//! | operational | a ring is installed, the token rotates | gather |
//! | gather | nodes exchange join messages until they agree on a membership | commit |
//! | commit | the commit token collects each member's state of its old ring | recovery, gather |
//! | recovery | old messages are exchanged on the new ring | operational, gather |
//! | stopped | before the start and after leaving | gather |
//!
//! # Invariants
//!
//! - A ring ID is output for storage ([`Output::Persist`]) before any datagram that uses it.
//! - Members that pass through the same two configurations deliver the same messages between them,
//!   in the same order; each delivers its own.
//! - No received data causes a panic; discarded datagrams are counted by reason.
//! - Every queue is bounded: the message window by slots, out-of-order messages by bytes, the send
//!   queues by frames, and node lists by the protocol's limit.

mod back_off;
mod config;
mod congestion;
mod hold;
mod holding;
mod long_path;
mod membership;
mod ordering;
mod outsiders;
mod random;
mod recovery;
#[cfg(feature = "testing")]
mod rules;
mod stats;
mod timeouts;
mod timer;
mod token;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

pub(crate) use self::back_off::BackOffNews;
pub(crate) use self::config::DATAGRAM_LEN_MAX;
pub use self::config::{Config, Delivery};
pub(crate) use self::congestion::Path;
pub(crate) use self::membership::RING_SEQ_LIMIT;
#[cfg(feature = "testing")]
pub use self::rules::Rules;
pub use self::stats::{Discard, GatherReason, Stats};
pub(crate) use self::timeouts::Timeouts;
use crate::wire::srp::{MCAST_HEADER_LEN, Message, NodeId, RingId, SeqNo};
use back_off::BackOff;
use congestion::Congestion;
use membership::Membership;
use ordering::SortQueue;
use outsiders::Outsiders;
use random::Random;
use recovery::Recovery;
use timer::{Timer, TimerTable};
use token::Rotation;

/// An action for the caller; actions are in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Store this ring sequence number; do not continue before it is on disk. Pass it to
    /// [`Srp::new`] after a restart.
    Persist(u64),
    /// Send a datagram.
    Transmit(Transmit),
    /// Pass an event to the caller.
    Event(Event),
}

/// A datagram to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// The destination.
    pub to: Destination,
    /// Its bytes.
    pub datagram: Bytes,
}

/// The destination of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// All other nodes. Returning it to this node is harmless.
    Others,
    /// A single node. If it is this node itself, the caller must pass the datagram to
    /// [`Srp::handle_datagram`].
    Node(NodeId),
}

/// An event for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message, in the total order.
    Deliver(Delivered),
    /// The old membership is reduced to the nodes that move on together. Until the regular
    /// configuration follows, messages of the old ring are delivered whose order is known only
    /// among these nodes.
    Transitional {
        /// The ring being installed.
        ring: RingId,
        /// Members of the old ring that move on together.
        members: Vec<NodeId>,
        /// Members of the old ring that are missing.
        left: Vec<NodeId>,
    },
    /// The new membership is installed; the sync phase begins.
    Regular {
        /// The installed ring.
        ring: RingId,
        /// Its members, in ascending order.
        members: Vec<NodeId>,
        /// Members that were not in the old ring, including this node the first time.
        joined: Vec<NodeId>,
    },
    /// The protocol state has changed.
    State {
        /// The state entered.
        phase: Phase,
        /// The current ring.
        ring: RingId,
        /// The reason for gathering.
        reason: Option<GatherReason>,
    },
    /// The token is late: this host or the network is overloaded.
    TokenLate(Duration),
    /// The messages requested by `Srp::repeat` were sent, and the token was passed on; or
    /// `Srp::repeat_now` was called.
    Repeated,
}

/// A delivered message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The ring that ordered it.
    pub ring: RingId,
    /// Its sequence number.
    pub seq: SeqNo,
    /// The sender.
    pub sender: NodeId,
    /// The frame.
    pub frame: Bytes,
}

/// The name of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// A ring is installed.
    Operational,
    /// Agreeing on a membership.
    Gather,
    /// Forming a ring.
    Commit,
    /// Exchanging messages of the old ring.
    Recovery,
    /// Not taking part.
    Stopped,
}

/// The send queue for a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Sent only outside sync phases; kept across configuration changes.
    Ordinary,
    /// Sent only during sync phases, that is, from a regular configuration until
    /// [`Srp::sync_done`].
    Sync,
}

/// Why a frame was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Backpressure {
    /// The queue is full; it drains as tokens arrive.
    #[error("send queue is full, try again")]
    Full,
    /// The frame is too long.
    #[error("frame of {len} bytes, at most {max} fit")]
    TooLong {
        /// Its length.
        len: usize,
        /// The maximum length.
        max: usize,
    },
    /// Not started yet, or already left.
    #[error("not taking part in a ring")]
    Stopped,
}

/// The protocol state, with the data that only this state needs.
#[derive(Debug)]
enum State {
    Operational,
    Gather,
    Commit,
    Recovery(Box<Recovery>),
    Stopped,
}

/// One node's part in the ring protocol.
#[derive(Debug)]
pub struct Srp {
    config: Config,
    node: NodeId,
    state: State,
    /// The ring in use or being formed; changes on entering the commit state.
    ring: RingId,
    /// The ring of `regular` and `installed_members`; differs from `ring` while a new one is being formed.
    installed: RingId,
    /// Highest ring sequence number seen.
    ring_seq_max: u64,
    /// Members of the installed ring.
    installed_members: BTreeSet<NodeId>,
    /// Members of `ring` in ascending order, which is the order of the token.
    ring_order: Vec<NodeId>,
    /// The next node after this one in `ring_order`.
    successor: NodeId,
    membership: Membership,
    outsiders: Outsiders,
    back_off: BackOff,
    #[cfg(feature = "testing")]
    rules: Rules,
    /// What this node announces about its timers, and what the members have announced.
    own_timeouts: Option<Timeouts>,
    timeouts: BTreeMap<NodeId, Timeouts>,
    /// Messages of the installed ring.
    regular: SortQueue,
    rotation: Rotation,
    congestion: Congestion,
    ordinary: VecDeque<Bytes>,
    sync: VecDeque<Bytes>,
    synchronizing: bool,
    /// At the next token visit, messages of other nodes are retransmitted.
    is_to_repeat: bool,
    /// Counter of sent messages, for information only.
    this_seqno: i32,
    timers: TimerTable,
    random: Random,
    outputs: VecDeque<Output>,
    stats: Stats,
}

impl Srp {
    /// Creates a stopped node. `stored_ring_seq` is the last stored ring sequence number, or 0;
    /// `seed` is used only to spread delayed join messages.
    #[must_use]
    pub fn new(config: Config, node: NodeId, stored_ring_seq: u64, seed: u64) -> Self {
        let ring = RingId {
            rep: node,
            seq: stored_ring_seq.saturating_add(1),
        };
        Self {
            config,
            node,
            state: State::Stopped,
            ring,
            installed: ring,
            ring_seq_max: ring.seq,
            installed_members: BTreeSet::new(),
            ring_order: Vec::new(),
            successor: node,
            membership: Membership::default(),
            outsiders: Outsiders::default(),
            back_off: BackOff::default(),
            #[cfg(feature = "testing")]
            rules: Rules::Own,
            own_timeouts: None,
            timeouts: BTreeMap::new(),
            regular: SortQueue::default(),
            rotation: Rotation::default(),
            congestion: Congestion::new(node),
            ordinary: VecDeque::new(),
            sync: VecDeque::new(),
            synchronizing: true,
            is_to_repeat: false,
            this_seqno: 0,
            timers: TimerTable::default(),
            random: Random(seed),
            outputs: VecDeque::new(),
            stats: Stats::default(),
        }
    }

    /// Starts to look for other nodes; the transport must be ready.
    pub fn start(&mut self, now: Instant) {
        self.timers.start(Timer::Pause, now, self.config.token / 5);
        self.enter_gather(now, GatherReason::InterfaceUp);
    }

    /// Forms a new membership although the current one works.
    pub(crate) fn gather(&mut self, now: Instant) {
        if matches!(self.state, State::Operational) {
            self.enter_gather(now, GatherReason::InterfaceUp);
        }
    }

    /// Applies new parameters; running timers keep their deadlines.
    pub(crate) fn reconfigure(&mut self, config: Config) {
        self.config = config;
    }

    /// Handles a datagram from the network or from this node itself. Before passing in an ORF token
    /// (`wire::srp::is_orf_token`), queue the frames that it should carry.
    ///
    /// # Errors
    /// The reason why it was discarded. It has already been counted; the caller need not act.
    pub fn handle_datagram(&mut self, now: Instant, datagram: &Bytes) -> Result<(), Discard> {
        let result = self.dispatch(now, datagram);
        if let Err(discard) = result {
            *self.stats.discards.entry(discard).or_default() += 1;
        }
        result
    }

    fn dispatch(&mut self, now: Instant, datagram: &Bytes) -> Result<(), Discard> {
        if matches!(self.state, State::Stopped) {
            return Err(Discard::Stopped);
        }
        if datagram.len() > DATAGRAM_LEN_MAX {
            return Err(Discard::Malformed);
        }
        let message = Message::decode(datagram)?;
        if self.timers.is_due(Timer::Token, now) {
            // This process was paused, and the others have given it up. Messages that it sends with a
            // token that has waited here since then would be delivered on this node alone.
            self.handle_timeout(now);
        }
        match message {
            Message::OrfToken(token) => self.handle_orf_token(now, token),
            Message::Mcast(mcast) => self.handle_mcast(now, &mcast, datagram),
            Message::MergeDetect(merge) => {
                self.stats.merge_detects.received += 1;
                self.handle_merge_detect(now, &merge)
            }
            Message::MembJoin(join) => {
                self.stats.joins.received += 1;
                self.handle_join(now, &join)
            }
            Message::CommitToken(token) => {
                self.stats.commit_tokens.received += 1;
                self.handle_commit_token(now, token)
            }
            Message::HoldCancel(cancel) => {
                self.stats.hold_cancels.received += 1;
                self.handle_hold_cancel(now, &cancel)
            }
        }
    }

    /// Handles expired timers.
    pub fn handle_timeout(&mut self, now: Instant) {
        while let Some((timer, due)) = self.timers.take_due(now) {
            match timer {
                Timer::Pause => self.check_pause(now, due),
                Timer::BackOff => self.back_off.end(),
                Timer::Token | Timer::Heartbeat => self.token_lost(now),
                Timer::TokenWarning => {
                    self.stats.tokens_late += 1;
                    let late = self.config.token * self.config.token_warning_percent / 100;
                    self.event(Event::TokenLate(late));
                }
                Timer::TokenRetransmit => self.resend_token(now),
                Timer::Hold => self.pass_held_token(now),
                Timer::SendJoin => self.send_join(),
                Timer::Join => {
                    self.send_join();
                    self.timers.start(Timer::Join, now, self.join_interval());
                }
                Timer::Consensus => {
                    self.consensus_timeout(now);
                }
                Timer::Merge if self.is_rep() => self.send_merge_detect(Destination::Others),
                Timer::Merge => {}
            }
        }
    }

    /// When to call [`Srp::handle_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// The next action. Call after every input until it returns `None`.
    #[must_use]
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.outputs.is_empty() {
            self.use_held_token();
        }
        self.outputs.pop_front()
    }

    /// Queues a frame, to be sent at one of the next token visits.
    ///
    /// # Errors
    /// [`Backpressure`] if the frame was not queued.
    pub fn mcast(&mut self, now: Instant, lane: Lane, frame: Bytes) -> Result<(), Backpressure> {
        if matches!(self.state, State::Stopped) {
            return Err(Backpressure::Stopped);
        }
        let max = self.config.frame_len_max;
        if frame.len() > max {
            return Err(Backpressure::TooLong {
                len: frame.len(),
                max,
            });
        }
        if self.room(lane) == 0 {
            return Err(Backpressure::Full);
        }
        match lane {
            Lane::Ordinary => self.ordinary.push_back(frame),
            Lane::Sync => self.sync.push_back(frame),
        }
        if lane == self.lane() {
            self.cancel_hold(now);
        }
        Ok(())
    }

    /// A message is waiting to be packed, so an idle ring must not hold the token.
    pub(crate) fn wake(&mut self, now: Instant) {
        self.cancel_hold(now);
    }

    /// Retransmits recent messages when the token arrives, without a request, because some members may
    /// have missed them. [`Event::Repeated`] follows.
    pub(crate) fn repeat(&mut self) {
        self.is_to_repeat = true;
    }

    /// Sets the path properties reported by the transport. Call before passing in a token.
    pub(crate) fn set_path(&mut self, mut path: Path) {
        if self.ring_order.len() == 1 {
            // The token returns at once, so a node alone would wait for its network for ever.
            path.waiting = 0;
        }
        self.congestion.set_path(path);
    }

    /// Bytes of messages per receiver that the transport may send until the token returns; `None`
    /// for no limit.
    #[must_use]
    pub(crate) fn quota(&self) -> Option<usize> {
        self.congestion.quota()
    }

    /// The best frame length at present: losing one datagram of a frame loses the whole frame.
    #[must_use]
    pub(crate) fn frame_len(&self) -> usize {
        let useful = self.congestion.frame_len(MCAST_HEADER_LEN);
        useful.min(self.config.frame_len_max)
    }

    /// Whether a rotation takes so long that each visit should carry frames of the best length.
    pub(crate) fn has_long_path(&self) -> bool {
        self.congestion.has_long_path()
    }

    /// Number of free frames in a lane's queue.
    #[must_use]
    pub(crate) fn room(&self, lane: Lane) -> usize {
        let most = self.config.send_queue_len_max;
        most.saturating_sub(self.unsent(lane))
    }

    /// Number of frames waiting in a lane's queue.
    #[must_use]
    pub(crate) fn unsent(&self, lane: Lane) -> usize {
        match lane {
            Lane::Ordinary => self.ordinary.len(),
            Lane::Sync => self.sync.len(),
        }
    }

    /// Takes back the unsent frames of a lane. When configurations change faster than tokens
    /// arrive, frames of an earlier sync phase are useless and fill the queue; the caller knows
    /// which ones to drop.
    #[must_use]
    pub fn take_unsent(&mut self, lane: Lane) -> VecDeque<Bytes> {
        std::mem::take(match lane {
            Lane::Ordinary => &mut self.ordinary,
            Lane::Sync => &mut self.sync,
        })
    }

    /// All members have finished the sync phase of a configuration, so ordinary frames are sent
    /// again. Has no effect if a later configuration has already been output.
    pub fn sync_done(&mut self, now: Instant, ring: RingId) {
        if ring != self.installed {
            return;
        }
        self.synchronizing = false;
        if !self.ordinary.is_empty() {
            self.cancel_hold(now);
        }
    }

    /// Multicasts a leave message, so that the others need not wait for a timeout, and stops.
    pub(crate) fn leave(&mut self) {
        if !matches!(self.state, State::Stopped) {
            self.send_leave();
            self.timers.stop_all();
            self.state = State::Stopped;
            self.announce(None);
        }
    }

    /// The current state.
    #[must_use]
    pub fn phase(&self) -> Phase {
        match self.state {
            State::Operational => Phase::Operational,
            State::Gather => Phase::Gather,
            State::Commit => Phase::Commit,
            State::Recovery(_) => Phase::Recovery,
            State::Stopped => Phase::Stopped,
        }
    }

    /// This node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The ring in use or being formed.
    #[must_use]
    pub fn ring(&self) -> RingId {
        self.ring
    }

    /// Members of the installed ring; empty before the first one.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.installed_members.iter().copied()
    }

    /// Whether a sync phase is in progress.
    #[must_use]
    pub(crate) fn is_synchronizing(&self) -> bool {
        self.synchronizing
    }

    /// Every member of the installed ring has received all messages up to this one.
    #[must_use]
    pub(crate) fn stable(&self) -> SeqNo {
        self.rotation.stable
    }

    /// Number of messages stored for retransmission and of slots used in all queues. Must stay
    /// bounded.
    #[must_use]
    pub fn queued(&self) -> usize {
        let recovery = match &self.state {
            State::Recovery(recovery) => recovery.queued(),
            _ => 0,
        };
        self.regular.len() + recovery + self.ordinary.len() + self.sync.len()
    }

    /// Resets the counters.
    pub fn clear_stats(&mut self) {
        self.stats = Stats::default();
    }

    /// The counters.
    #[must_use]
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    fn is_rep(&self) -> bool {
        self.ring.rep == self.node
    }

    fn lane(&self) -> Lane {
        if self.synchronizing {
            Lane::Sync
        } else {
            Lane::Ordinary
        }
    }

    fn event(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    fn transmit(&mut self, to: Destination, datagram: Bytes) {
        if self.is_backing_off() && to != Destination::Node(self.node) {
            return;
        }
        self.outputs
            .push_back(Output::Transmit(Transmit { to, datagram }));
    }

    fn announce(&mut self, reason: Option<GatherReason>) {
        let event = Event::State {
            phase: self.phase(),
            ring: self.ring,
            reason,
        };
        self.event(event);
    }

    /// A random duration below `max`.
    fn random_below(&mut self, max: Duration) -> Duration {
        let nanos = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.random.below(nanos))
    }

    /// Detects from a late timer that the process was suspended: the datagrams queued by then
    /// describe a state that the others have left.
    fn check_pause(&mut self, now: Instant, due: Instant) {
        let late = now.saturating_duration_since(due);
        if late > self.config.token / 2 - self.config.token / 5 {
            self.membership.joins_ignored_until = now.checked_add(self.config.join);
        }
        self.timers.start(Timer::Pause, now, self.config.token / 5);
    }

    /// Whether this node imitates Corosync, which only a simulated one does.
    fn follows_corosync(&self) -> bool {
        cfg_select! {
            feature = "testing" => self.rules == Rules::Corosync,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests;
