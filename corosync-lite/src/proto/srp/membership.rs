//! Agreement on a membership: join messages, `proc` and `failed` lists, consensus, other rings.
//! The rules for nodes that are not members are in `outsiders.rs`.
//!
//! Invariants: `proc` contains this node while gathering. `consensus` contains only nodes whose
//! join message matched this node's lists, and `dissent` those whose last one did not. The commit
//! token is created only if all of `proc - failed` are in `consensus` and none in `dissent`, and
//! this node has the lowest ID among them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::timer::Timer;
use super::{Destination, Discard, GatherReason, Srp, State, Timeouts};
use crate::wire::srp::{
    CommitEntry, CommitToken, Header, Mcast, MembJoin, MergeDetect, NODES_MAX, NodeId, RingId,
    SeqNo,
};

/// Higher ring sequence numbers are rejected, so that there is always a next one.
pub(crate) const RING_SEQ_LIMIT: u64 = 1 << 62;

/// Number of nodes up to which join messages are repeated at the configured interval.
const JOINS_NODES: u32 = 16;
/// How long a gather usually takes at most.
const GATHER_USUAL: Duration = Duration::from_millis(500);

/// How long the links between all pairs of nodes may take to come up in a repaired network.
const HEAL_TIME_MAX: Duration = Duration::from_secs(3);

/// This node's proposal for a membership, and what it knows about those of the others.
#[derive(Debug, Default)]
pub(super) struct Membership {
    pub(super) proc: BTreeSet<NodeId>,
    pub(super) failed: BTreeSet<NodeId>,
    /// Nodes whose join message matched this node's proposal, with its ring sequence number.
    pub(super) consensus: BTreeMap<NodeId, u64>,
    /// Nodes whose last proposal was different.
    dissent: BTreeSet<NodeId>,
    /// When the last ring was left.
    gathering_since: Option<Instant>,
    pub(super) failed_to_receive: bool,
    /// Until then join messages are dropped, because they were queued during a pause.
    pub(super) joins_ignored_until: Option<Instant>,
}

impl Membership {
    /// The proposed nodes that have not failed, in ascending order.
    pub(super) fn agreed_on(&self) -> Vec<NodeId> {
        self.proc.difference(&self.failed).copied().collect()
    }

    /// Whether all these nodes currently agree.
    pub(super) fn agree(&self, nodes: &[NodeId]) -> bool {
        let agrees = |node| self.consensus.contains_key(node) && !self.dissent.contains(node);
        nodes.iter().all(agrees)
    }

    /// Those of `nodes` that have not agreed.
    fn silent(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let is_silent = |node: &NodeId| !self.consensus.contains_key(node);
        nodes.iter().copied().filter(is_silent).collect()
    }

    pub(super) fn gathering_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.gathering_since.unwrap_or(now))
    }

    /// A ring of `members` is installed.
    pub(super) fn install(&mut self, members: &BTreeSet<NodeId>) {
        self.proc.clone_from(members);
        self.failed.clear();
    }

    /// Whether a node that agreed to the ring being committed has since extended its proposal. It
    /// will not accept the commit token, so waiting for the token to time out would waste time. A
    /// proposal sent before it agreed contains less, and one for an older ring does not count.
    fn has_extended_proposal(
        &self,
        from: NodeId,
        ring_seq: u64,
        proc: &BTreeSet<NodeId>,
        failed: &BTreeSet<NodeId>,
    ) -> bool {
        let is_more = (proc, failed) != (&self.proc, &self.failed);
        let is_all = proc.is_superset(&self.proc) && failed.is_superset(&self.failed);
        self.consensus.get(&from) == Some(&ring_seq) && is_all && is_more
    }
}

impl Srp {
    /// Starts to agree on a membership, with `proc` and `failed` as the proposal.
    pub(super) fn enter_gather(&mut self, now: Instant, reason: GatherReason) {
        self.timers.stop_protocol();
        if matches!(self.state, State::Operational | State::Stopped) {
            self.outsiders.begin_attempt();
            self.membership.gathering_since = Some(now);
        }
        self.back_off_if_due(now);
        self.rotation.hold.end();
        self.membership.proc.insert(self.node);
        self.membership.consensus = BTreeMap::from([(self.node, self.ring.seq)]);
        self.membership.dissent.clear();
        self.state = State::Gather;
        *self.stats.gathers.entry(reason).or_default() += 1;
        if reason == GatherReason::ConsensusTimeout {
            self.stats.gathers_in_vain = self.stats.gathers_in_vain.saturating_add(1);
        }
        self.announce(Some(reason));
        if self.config.send_join.is_zero() {
            self.send_join();
        } else {
            let delay = self.random_below(self.config.send_join);
            self.timers.start(Timer::SendJoin, now, delay);
        }
        self.timers.start(Timer::Join, now, self.join_interval());
        self.timers
            .start(Timer::Consensus, now, self.config.consensus);
        self.check_consensus(now);
    }

    /// Interval of join messages. Each node receives those of all others, so in a large ring they are
    /// repeated less often.
    pub(super) fn join_interval(&self) -> Duration {
        let nodes = u32::try_from(self.membership.proc.len()).unwrap_or(u32::MAX);
        self.config.join * (nodes / JOINS_NODES).max(1)
    }

    /// Whether the last ring was left only a moment ago. Most gathers end within that time.
    #[must_use]
    pub(crate) fn has_just_left(&self, now: Instant) -> bool {
        self.membership.gathering_for(now) < GATHER_USUAL
    }

    /// Multicasts this node's proposal.
    pub(super) fn send_join(&mut self) {
        let join = MembJoin {
            header: Header::new(self.node, NodeId::NONE),
            system_from: self.node,
            proc: self.membership.proc.iter().copied().collect(),
            failed: self.membership.failed.iter().copied().collect(),
            ring_seq: self.ring.seq,
        };
        self.stats.joins.sent += 1;
        self.transmit(Destination::Others, join.encode());
    }

    /// Multicasts the leave message: a proposal without this node, sent by no node.
    pub(super) fn send_leave(&mut self) {
        let Membership { proc, failed, .. } = &self.membership;
        let is_other = |node: &NodeId| *node != self.node;
        let proc = proc.iter().copied().filter(is_other).collect();
        let others = failed.iter().copied().filter(is_other);
        let leave = MembJoin {
            header: Header::new(NodeId::NONE, NodeId::NONE),
            system_from: self.node,
            proc,
            failed: others.chain([self.node]).take(NODES_MAX).collect(),
            ring_seq: self.ring.seq,
        };
        self.stats.joins.sent += 1;
        self.transmit(Destination::Others, leave.encode());
    }

    pub(super) fn handle_join(&mut self, now: Instant, join: &MembJoin) -> Result<(), Discard> {
        let ignored_until = self.membership.joins_ignored_until;
        if ignored_until.is_some_and(|until| now < until) {
            return Err(Discard::Paused);
        }
        let from = join.system_from;
        if from == self.node {
            return Err(Discard::Own);
        }
        let proc: BTreeSet<NodeId> = join.proc.iter().copied().collect();
        let failed: BTreeSet<NodeId> = join.failed.iter().copied().collect();
        let names_itself = proc.contains(&from) || join.is_leave();
        let nobody = |nodes: &BTreeSet<NodeId>| nodes.contains(&NodeId::NONE);
        if from == NodeId::NONE || nobody(&proc) || nobody(&failed) || !names_itself {
            return Err(Discard::Implausible);
        }
        if join.ring_seq >= RING_SEQ_LIMIT {
            return Err(Discard::Implausible);
        }
        #[cfg(feature = "testing")]
        if self.follows_corosync() {
            return self.handle_join_as_corosync(now, join, &proc, &failed);
        }
        if self.is_backing_off() {
            return Err(Discard::Foreign);
        }
        let is_overtaken = join.ring_seq < self.ring.seq;
        match self.state {
            State::Operational => {
                let is_stale = if self.installed_members.contains(&from) {
                    is_overtaken
                } else {
                    self.outsiders
                        .is_stale_ring(now, from, join.ring_seq, self.config.token)
                };
                let is_ignored = failed.contains(&self.node) && !self.heeds_exclusion_by(from);
                if is_stale || is_ignored || self.is_unreachable(now, from) {
                    return Err(Discard::Stale);
                }
            }
            State::Gather => {
                self.outsiders.note_withdrawn_reports(from, &failed);
                self.readmit(now, join);
            }
            State::Commit | State::Recovery(_) => {
                let is_refusal = matches!(self.state, State::Commit)
                    && self
                        .membership
                        .has_extended_proposal(from, join.ring_seq, &proc, &failed);
                if !self.ring_order.contains(&from) || (is_overtaken && !is_refusal) {
                    self.ring_seq_max = self.ring_seq_max.max(join.ring_seq);
                    return Err(Discard::Stale);
                }
                let reason = match self.state {
                    State::Commit => GatherReason::JoinInCommit,
                    _ => GatherReason::JoinInRecovery,
                };
                self.ring_seq_max = self.ring_seq_max.max(join.ring_seq);
                self.enter_gather(now, reason);
            }
            State::Stopped => return Err(Discard::Stopped),
        }
        self.ring_seq_max = self.ring_seq_max.max(join.ring_seq);
        self.process_join(now, join, &proc, &failed)
    }

    /// Whether to react when a member continues without this node. Corosync does not, and stays
    /// quorate until its timers expire.
    fn heeds_exclusion_by(&self, node: NodeId) -> bool {
        self.installed_members.contains(&node)
            && matches!(self.own_timeouts, Some(Timeouts::StepsDown(_)))
    }

    /// The members of the ring in use or being formed, in the order of the token.
    pub(crate) fn ring_order(&self) -> &[NodeId] {
        &self.ring_order
    }

    /// The nodes of this node's proposal, or of its ring, that have not failed.
    pub(crate) fn candidates(&self) -> BTreeSet<NodeId> {
        self.membership.agreed_on().into_iter().collect()
    }

    /// Whether a token of `ring_order` is on its way.
    fn has_token_path(&self) -> bool {
        !matches!(self.state, State::Gather | State::Stopped)
    }

    /// The nodes that this one waits for: the next one on the way of the token, or all that have not
    /// agreed to a membership yet.
    #[must_use]
    pub(crate) fn awaited(&self) -> BTreeSet<NodeId> {
        let mut awaited = match self.state {
            State::Stopped => BTreeSet::new(),
            State::Gather => self.membership.silent(&self.candidates()),
            _ => BTreeSet::from([self.successor]),
        };
        awaited.remove(&self.node);
        awaited
    }

    /// Fails lost nodes without waiting for a timeout, and starts a gather. While gathering, members of
    /// the last ring are failed at once. Other nodes may have been isolated for a long time, and a
    /// repaired network does not work between all pairs at the same moment.
    pub(crate) fn give_up(&mut self, now: Instant, lost: &BTreeSet<NodeId>) {
        let is_gathering = matches!(self.state, State::Gather);
        if !is_gathering && !self.has_token_path() {
            return;
        }
        let heal_time = (self.config.token * 2 / 5).min(HEAL_TIME_MAX);
        let is_late = self.membership.gathering_for(now) >= heal_time;
        let is_lost = |node: &&NodeId| {
            lost.contains(node)
                && !self.membership.failed.contains(node)
                && (!is_gathering || is_late || self.installed_members.contains(node))
        };
        let proposed = self.membership.proc.iter();
        let lost: Vec<NodeId> = proposed.filter(is_lost).copied().collect();
        if !lost.is_empty() {
            self.membership.failed.extend(lost);
            self.enter_gather(now, GatherReason::Unreachable);
        }
    }

    /// Compares a proposal with this node's, in the gather or operational state.
    fn process_join(
        &mut self,
        now: Instant,
        join: &MembJoin,
        proc: &BTreeSet<NodeId>,
        failed: &BTreeSet<NodeId>,
    ) -> Result<(), Discard> {
        let (from, ring_seq) = (join.system_from, join.ring_seq);
        if proc.is_subset(&self.membership.proc) && failed.is_subset(&self.membership.failed) {
            if matches!(self.state, State::Operational) {
                self.enter_gather(now, GatherReason::JoinInOperational);
            }
        } else if self.membership.failed.contains(&from) {
            return Err(Discard::Stale);
        } else if self.adopt(now, join, proc, failed)? {
            self.enter_gather(now, GatherReason::JoinNews);
        } else if matches!(self.state, State::Operational) {
            // The leave message of a node that was not a member needs no action.
            return Err(Discard::Stale);
        }
        if self.is_dispute_lasting(now, from, failed) {
            self.membership.failed.insert(from);
            self.enter_gather(now, GatherReason::JoinNews);
        } else if *proc != self.membership.proc || *failed != self.membership.failed {
            self.membership.dissent.insert(from);
        } else if !join.is_leave() {
            self.membership.dissent.remove(&from);
            self.membership.consensus.insert(from, ring_seq);
            self.check_consensus(now);
        }
        Ok(())
    }

    /// Merges a proposal into this node's. Returns whether it contained anything new.
    fn adopt(
        &mut self,
        now: Instant,
        join: &MembJoin,
        proc: &BTreeSet<NodeId>,
        failed: &BTreeSet<NodeId>,
    ) -> Result<bool, Discard> {
        let from = join.system_from;
        let mut all: BTreeSet<NodeId> = self.membership.proc.union(proc).copied().collect();
        all.insert(self.node);
        let believed: BTreeSet<NodeId> = if !self.installed_members.contains(&from) {
            match self.believes_outsider(join, failed) {
                true => failed.clone(),
                false => BTreeSet::new(),
            }
        } else if failed.contains(&self.node) {
            // If a member fails this node, this node fails it.
            BTreeSet::from([from])
        } else {
            self.note_unreachable(now, from, failed);
            failed.clone()
        };
        let all_failed: BTreeSet<NodeId> =
            self.membership.failed.union(&believed).copied().collect();
        if all.len() > NODES_MAX || all_failed.len() > NODES_MAX {
            return Err(Discard::NoRoom);
        }
        let changed = all != self.membership.proc || all_failed != self.membership.failed;
        self.membership.proc = all;
        self.membership.failed = all_failed;
        Ok(changed)
    }

    /// Creates the commit token if all nodes agree and this node is responsible for it.
    ///
    /// A node that agreed but has changed its mind would not accept the token. While the token is
    /// lost, other nodes start over, and with equal timeouts all of them could do so forever. Such
    /// a node is not failed, though, as nodes of different rings detect a silent node
    /// independently.
    fn check_consensus(&mut self, now: Instant) {
        if matches!(self.state, State::Gather) {
            self.commit_if_agreed(now);
        }
    }

    pub(super) fn commit_if_agreed(&mut self, now: Instant) {
        let agreed_on = self.membership.agreed_on();
        if !self.membership.agree(&agreed_on) {
            return;
        }
        if self.timers.is_running(Timer::SendJoin) {
            // The commit would cancel the delayed message. A Corosync that this node has failed must hear that, or it
            // may wait for it for ever.
            self.timers.stop(Timer::SendJoin);
            self.send_join();
        }
        if self.membership.failed_to_receive {
            // All others know that this node has failed, so it starts over alone.
            self.membership.failed_to_receive = false;
            self.membership.proc = BTreeSet::from([self.node]);
            self.membership.failed.clear();
            self.create_commit_token(now, vec![self.node]);
        } else if agreed_on.first() == Some(&self.node) {
            self.create_commit_token(now, agreed_on);
        }
    }

    fn create_commit_token(&mut self, now: Instant, members: Vec<NodeId>) {
        let seq = self.ring_seq_max.saturating_add(4);
        let token = CommitToken {
            header: Header::new(self.node, NodeId::NONE),
            token_seq: SeqNo::ZERO,
            ring: RingId {
                rep: self.node,
                seq,
            },
            retrans_flg: 0,
            memb_index: 0,
            members: members
                .into_iter()
                .map(|node| (node, CommitEntry::default()))
                .collect(),
        };
        self.enter_commit(now, token, 0);
    }

    /// Consensus took too long. Returns whether a new round of joins has started.
    pub(super) fn consensus_timeout(&mut self, now: Instant) -> bool {
        if !matches!(self.state, State::Gather) {
            return false;
        }
        let agreed_on = self.membership.agreed_on();
        if self.membership.agree(&agreed_on) {
            // All nodes agree, but the one responsible for the commit token has not sent it.
            self.membership.consensus = BTreeMap::from([(self.node, self.ring.seq)]);
            self.timers.start(Timer::Token, now, self.config.token);
            return false;
        }
        let silent = self.membership.silent(&self.membership.proc);
        self.membership.failed.extend(silent);
        self.enter_gather(now, GatherReason::ConsensusTimeout);
        true
    }

    pub(super) fn handle_merge_detect(
        &mut self,
        now: Instant,
        merge: &MergeDetect,
    ) -> Result<(), Discard> {
        if merge.ring == self.ring {
            return Ok(());
        }
        let reasons = [GatherReason::Merge, GatherReason::MergeInGather];
        self.handle_foreign(now, merge.system_from, merge.ring, reasons)
    }

    pub(super) fn handle_foreign_mcast(
        &mut self,
        now: Instant,
        mcast: &Mcast,
    ) -> Result<(), Discard> {
        let reasons = [
            GatherReason::ForeignMessage,
            GatherReason::ForeignMessageInGather,
        ];
        self.handle_foreign(now, mcast.system_from, mcast.ring, reasons)
    }

    /// Handles a message of another ring, which shows that its sender is reachable. A member of
    /// this ring cannot be on an older one, so such a message is late or replayed.
    fn handle_foreign(
        &mut self,
        now: Instant,
        from: NodeId,
        ring: RingId,
        [operational, gather]: [GatherReason; 2],
    ) -> Result<(), Discard> {
        if from == self.node {
            return Err(Discard::Own);
        }
        if from == NodeId::NONE || ring.seq >= RING_SEQ_LIMIT {
            return Err(Discard::Implausible);
        }
        let reason = match self.state {
            _ if self.is_backing_off() => return Err(Discard::Foreign),
            State::Operational => operational,
            State::Gather => gather,
            _ => return Err(Discard::Foreign),
        };
        let is_stale = if self.follows_corosync() {
            false
        } else if self.installed_members.contains(&from) {
            ring.seq <= self.installed.seq
        } else {
            matches!(self.state, State::Operational)
                && self
                    .outsiders
                    .is_stale_ring(now, from, ring.seq, self.config.token)
        };
        if matches!(self.state, State::Operational) && self.is_unreachable(now, from) {
            return Err(Discard::Foreign);
        }
        if is_stale {
            return Err(Discard::Stale);
        }
        if ring.seq > self.ring.seq
            && self.heeds_exclusion_by(from)
            && self.membership.failed.insert(from)
        {
            // That ring was formed without this node, whose proposals it would take for stale ones.
            self.enter_gather(now, reason);
            return Ok(());
        }
        if matches!(self.state, State::Gather) && self.membership.proc.contains(&from) {
            return Err(Discard::Foreign);
        }
        if !self.membership.proc.contains(&from) && self.membership.proc.len() >= NODES_MAX {
            return Err(Discard::NoRoom);
        }
        self.membership.proc.insert(from);
        self.enter_gather(now, reason);
        Ok(())
    }

    /// A node has become reachable. A token that was sent to it before has been lost.
    pub(crate) fn handle_reachable(&mut self, now: Instant, node: NodeId) {
        if self.follows_corosync() {
            return;
        }
        let is_passed_on = self.has_token_path() && !self.timers.is_running(Timer::Hold);
        if node == self.successor && is_passed_on {
            self.resend_token(now);
        } else if !self.installed_members.contains(&node) {
            self.send_merge_detect(Destination::Node(node));
        }
    }

    /// Announces the ring to others: to all while it is idle, and to a node that is not a member when
    /// that becomes reachable.
    pub(super) fn send_merge_detect(&mut self, to: Destination) {
        if matches!(self.state, State::Operational) {
            let merge = MergeDetect {
                header: Header::new(self.node, NodeId::NONE),
                system_from: self.node,
                ring: self.ring,
            };
            self.stats.merge_detects.sent += 1;
            self.transmit(to, merge.encode());
        }
    }
}
