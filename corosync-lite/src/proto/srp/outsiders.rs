//! Nodes that are not members of the installed ring: what to believe of their proposals, when to fail
//! them, and when to let them in again.
//!
//! Corosync believes nothing that an outsider says about failed nodes, and restarts its consensus timer
//! whenever it hears that. Its only answer is to fail an outsider that has failed it. So two sides with
//! different `failed` lists wait for timeouts, and a third node that sides with neither draws each of
//! them back into the dispute as soon as it has formed a ring. This node therefore always takes a side:
//! it adopts an outsider's list if that leaves its own ring whole, and otherwise fails the outsider, which
//! answers in kind. Both then form their rings, which merge with empty lists.
//!
//! Invariant: no outsider can make this node fail a member.
//!
//! Corosync distrusts outsiders since a sick node could otherwise break a healthy ring. This node fails an outsider
//! when their lists have differed for a sixteenth of `consensus`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{GatherReason, Srp, State};
use crate::wire::srp::{MembJoin, NODES_MAX, NodeId};

/// How many token timeouts a node is kept out because a member cannot reach it.
const UNREACHABLE_TOKENS: u32 = 20;
/// An outsider may disagree for this part of the consensus timeout, but at least for some join messages.
/// In that time, one that has the same rules adopts this node's list or readmits this node.
const DISPUTE_PART: u32 = 16;
const DISPUTE_JOINS: u32 = 3;

/// What is known about a node that is not a member.
#[derive(Debug, Default)]
struct FormerMember {
    /// Minimum ring sequence number that the node can have: above any ring shared with it, and not
    /// below what it has sent since. (On its way to a new ring, a node still sends the number of
    /// the last one. If that were ignored too, two nodes could chase each other forever.)
    ring_seq_min: u64,
    /// First and last time that it sent a lower number.
    heard: Option<(Instant, Instant)>,
}

/// What a node's join messages have shown in this attempt to form a ring.
#[derive(Debug, Default)]
struct Sender {
    /// The ring sequence number in the last one that could have readmitted it.
    ring_seq: Option<u64>,
    is_readmitted: bool,
    /// Whether one of them failed no member that this node counts on.
    has_accepted_members: bool,
    /// Since when they have failed other nodes than this node does.
    disputes_since: Option<Instant>,
}

/// What is known about the nodes outside the ring; each map has at most as many as a ring may have.
#[derive(Debug, Default)]
pub(super) struct Outsiders {
    former_members: BTreeMap<NodeId, FormerMember>,
    senders: BTreeMap<NodeId, Sender>,
    /// Failed nodes that a member cannot reach, with that member and the time it has to notice when
    /// it can.
    unreachable: BTreeMap<NodeId, (NodeId, Instant)>,
}

impl Outsiders {
    /// This node leaves its ring to form a new one.
    pub(super) fn begin_attempt(&mut self) {
        self.senders.clear();
        self.unreachable.clear();
    }

    /// A ring of `members` replaces the one with `old_ring_seq`, which the nodes in `left` were in.
    pub(super) fn install(
        &mut self,
        members: &BTreeSet<NodeId>,
        left: &[NodeId],
        old_ring_seq: u64,
    ) {
        for node in left {
            self.remember(*node, old_ring_seq);
        }
        self.former_members
            .retain(|node, _| !members.contains(node));
    }

    /// Forgets what a member has reported as unreachable and does not fail any more. It may learn
    /// about such a node from this one again, and then each would leave it to the other to let it in.
    pub(super) fn note_withdrawn_reports(&mut self, from: NodeId, failed: &BTreeSet<NodeId>) {
        self.unreachable
            .retain(|node, (reporter, _)| *reporter != from || failed.contains(node));
    }

    fn sender(&mut self, node: NodeId) -> Option<&mut Sender> {
        let has_room = self.senders.len() < NODES_MAX || self.senders.contains_key(&node);
        has_room.then(|| self.senders.entry(node).or_default())
    }

    /// Whether a node that is not a member sends a ring sequence number that it is known to have
    /// left behind, which means that the datagram is late or replayed. A node that has lost its
    /// stored state sends the same; it is believed if it persists for `timeout`.
    pub(super) fn is_stale_ring(
        &mut self,
        now: Instant,
        from: NodeId,
        ring_seq: u64,
        timeout: Duration,
    ) -> bool {
        let Some(former) = self.former_members.get_mut(&from) else {
            return false;
        };
        let (since, last) = match former.heard {
            Some((since, last)) if now.saturating_duration_since(last) < timeout => (since, now),
            _ => (now, now),
        };
        let is_stale = ring_seq < former.ring_seq_min;
        if is_stale && now.saturating_duration_since(since) < timeout {
            former.heard = Some((since, last));
            return true;
        }
        former.ring_seq_min = ring_seq;
        former.heard = None;
        false
    }

    /// Records that a node has left the ring with this sequence number.
    fn remember(&mut self, node: NodeId, shared_ring_seq: u64) {
        if self.former_members.len() >= NODES_MAX && !self.former_members.contains_key(&node) {
            self.former_members.pop_first();
        }
        let former = self.former_members.entry(node).or_default();
        former.ring_seq_min = shared_ring_seq.saturating_add(1);
        former.heard = None;
    }
}

impl Srp {
    /// Whether to adopt the `failed` list of an outsider.
    pub(super) fn believes_outsider(&self, join: &MembJoin, failed: &BTreeSet<NodeId>) -> bool {
        !join.is_leave() && !self.would_break_ring(failed)
    }

    /// Whether a list fails this node, or a member that this node has not failed.
    fn would_break_ring(&self, failed: &BTreeSet<NodeId>) -> bool {
        let mut news = failed.difference(&self.membership.failed);
        news.any(|node| *node == self.node || self.installed_members.contains(node))
    }

    /// Notes the `failed` list of a join message. Returns whether an outsider sent it that has disagreed
    /// for so long that it has to be failed.
    pub(super) fn is_dispute_lasting(
        &mut self,
        now: Instant,
        from: NodeId,
        failed: &BTreeSet<NodeId>,
    ) -> bool {
        let is_candidate =
            !self.installed_members.contains(&from) && !self.membership.failed.contains(&from);
        if !is_candidate || !matches!(self.state, State::Gather) {
            return false;
        }
        let joins = self.join_interval() * DISPUTE_JOINS + self.config.send_join;
        let limit = joins.max(self.config.consensus / DISPUTE_PART);
        let would_break_ring = self.would_break_ring(failed);
        let Some(sender) = self.outsiders.sender(from) else {
            return false;
        };
        sender.has_accepted_members |= !would_break_ring;
        // It has just found that it cannot reach another member. That member is about to report the
        // same, and only its report keeps the outsider from trying again at once.
        let is_left_to_member =
            would_break_ring && sender.has_accepted_members && !failed.contains(&self.node);
        if is_left_to_member || *failed == self.membership.failed {
            sender.disputes_since = None;
            return false;
        }
        let since = *sender.disputes_since.get_or_insert(now);
        now.saturating_duration_since(since) >= limit && self.membership.failed.len() < NODES_MAX
    }

    /// Takes a node out of `failed` if it has formed its own ring since and has no failed nodes
    /// itself, as it has then started over. If the remaining nodes ignored that, parts of a cluster
    /// with staggered timeouts could exclude each other forever. Each node is readmitted only once
    /// per attempt to form a ring, so a node that cannot receive does not prevent the others from
    /// forming theirs.
    pub(super) fn readmit(&mut self, now: Instant, join: &MembJoin) {
        let from = join.system_from;
        // The commit token is on its way, and would be lost here.
        let is_settled = self.membership.agree(&self.membership.agreed_on());
        let Some(sender) = self.outsiders.sender(from) else {
            return;
        };
        let before = *sender.ring_seq.get_or_insert(join.ring_seq);
        if is_settled {
            return;
        }
        sender.ring_seq = Some(join.ring_seq);
        let has_restarted = before < join.ring_seq && join.failed.is_empty();
        if has_restarted && !sender.is_readmitted && self.membership.failed.remove(&from) {
            sender.is_readmitted = true;
            self.outsiders.unreachable.remove(&from);
            for sender in self.outsiders.senders.values_mut() {
                sender.disputes_since = None;
            }
            self.enter_gather(now, GatherReason::JoinNews);
        }
    }

    /// Whether a member cannot reach this node, although we can. The three cannot form a ring, and
    /// repeated attempts would interrupt the existing one each time. The member will notice when it
    /// can reach the node.
    pub(super) fn is_unreachable(&self, now: Instant, node: NodeId) -> bool {
        let reporter = self.outsiders.unreachable.get(&node);
        reporter.is_some_and(|(reporter, until)| {
            self.installed_members.contains(reporter) && now < *until
        })
    }

    /// Records the nodes that a member has failed: those whose agreement this node has, and members that
    /// it failed so quickly that its transport must have reported them. Others were slow to agree or
    /// in a dispute, and may return at once. So may a node that this one had readmitted, since the
    /// member may only be repeating what this node said before.
    pub(super) fn note_unreachable(
        &mut self,
        now: Instant,
        reporter: NodeId,
        failed: &BTreeSet<NodeId>,
    ) {
        let is_quick = self.membership.gathering_for(now) < self.config.consensus / 2;
        let until = now + self.config.token * UNREACHABLE_TOKENS;
        for node in failed.difference(&self.membership.failed) {
            let sender = self.outsiders.senders.get(node);
            let is_reported = self.membership.consensus.contains_key(node)
                || is_quick && self.installed_members.contains(node);
            if is_reported && !sender.is_some_and(|sender| sender.is_readmitted) {
                let entry = self.outsiders.unreachable.entry(*node);
                entry.or_insert((reporter, until));
            }
        }
    }

    /// The transport has lost a node, or the node has restarted: earlier reports that it is
    /// unreachable no longer apply.
    pub(crate) fn forget_unreachable(&mut self, node: NodeId) {
        self.outsiders.unreachable.remove(&node);
    }
}
