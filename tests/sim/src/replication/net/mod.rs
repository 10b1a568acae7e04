//! The group communication service of all hosts: rings, total order, groups, quorum.
//!
//! It models the extended virtual synchrony of Corosync. A ring orders messages in one log. Each
//! member has received a prefix of the log and delivers messages to its processes in that order.
//! When the ring changes, the members that move on together first exchange what any of them has
//! received, and then see the same membership change. Messages that only other members received are
//! lost to them, but their own later ones may not be. A message that was not yet ordered is sent in the next
//! ring.
//!
//! Quorum changes do not go through the groups. A process reads them first, so a quorum change may
//! overtake messages of the previous ring. With a QDevice, some come only after the change of members.

mod datagrams;
mod outside;
mod quorum;
mod recovery;

use std::{
    collections::{BTreeSet, VecDeque},
    hash::{DefaultHasher, Hash, Hasher as _},
};

use bytes::Bytes;
use pmxcfs::{dcdb::commit::QuorumState, wire::MemberId};

pub(crate) use self::{datagrams::endpoints_of, outside::Asked};
use super::votes::Votes;
use rng::Rng;

/// Index of a node; its node ID is one higher.
pub type Node = usize;

/// The two process groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    /// The group of the configuration tree.
    Config = 0,
    /// The group of the status values.
    Status = 1,
}

impl Group {
    /// Both groups.
    pub(crate) const ALL: [Self; 2] = [Self::Config, Self::Status];
}

/// An event for a member of a group.
#[derive(Clone, Debug)]
pub enum Event {
    /// A message.
    Deliver {
        /// The sender.
        from: MemberId,
        /// The contents.
        payload: Bytes,
    },
    /// The ring is breaking: other members may not get the messages that follow.
    Breaking,
    /// Nodes have left a quorate ring. The change of members follows, and then [`Self::Reported`].
    BrokenRing,
    /// The report of quorum for the new ring can be read from here on.
    Reported,
    /// Another ring has had quorum while this host still took its own for quorate.
    Absence,
    /// The new ring does not directly follow the last one that was announced.
    SkippedRing,
    /// The membership changed.
    Members {
        /// All current members.
        members: Vec<MemberId>,
        /// The members that joined.
        joined: Vec<MemberId>,
        /// Identifies the change; equal for all members that see the same change.
        view: u64,
    },
}

/// Why a message was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// Flow control: try again later.
    Busy,
    /// Not connected, or not in the group.
    NotMember,
    /// Another error.
    Other,
}

#[derive(Clone, Debug)]
enum Entry {
    Data(Group, MemberId, Bytes),
    Join(Group, MemberId),
    Leave(Group, MemberId),
}

#[derive(Clone, Debug)]
struct Ring {
    id: u64,
    members: BTreeSet<Node>,
    log: Vec<Entry>,
    quorate: bool,
    /// Whether an administrator has given it quorum.
    is_forced: bool,
    /// Whether the membership is about to change, so that no more messages are ordered.
    is_stalled: bool,
}

/// A process in a group, as seen by its host.
#[derive(Clone, Copy, Debug)]
struct Local {
    group: Group,
    member: MemberId,
    /// Whether it has left, but the other hosts do not know it yet.
    is_leaving: bool,
    /// Whether it is a process that never sends anything, rather than the daemon.
    is_silent: bool,
}

/// The Corosync daemon of a host, and the events queued for the process on that host.
#[derive(Clone, Debug, Default)]
struct Host {
    is_up: bool,
    /// The network partition of the host.
    side: u8,
    ring: Option<usize>,
    /// The ring before, and how much of it was delivered.
    past: (Option<usize>, usize),
    received: usize,
    delivered: usize,
    outgoing: VecDeque<Entry>,
    groups: [BTreeSet<MemberId>; 2],
    locals: Vec<Local>,
    quorum: VecDeque<QuorumState>,
    events: [VecDeque<Event>; 2],
    /// The members before the last event, if a new ring caused it.
    before: [Option<BTreeSet<MemberId>>; 2],
    is_disconnected: bool,
    is_busy: bool,
    fails: u32,
    /// The last reported quorum state, if it comes from outside.
    reported: QuorumState,
    reads_before_change: u64,
    datagrams: Vec<Bytes>,
}

impl Ring {
    fn quorum(&self) -> QuorumState {
        let id = |node: &Node| u32::try_from(node + 1).unwrap_or(0);
        QuorumState {
            is_quorate: self.quorate,
            is_forced: self.is_forced,
            ring: self.members.iter().map(id).collect(),
        }
    }
}

/// Maximum number of queued messages before flow control starts.
const OUTGOING_MAX: usize = 256;

/// The model of Corosync: hosts, the rings that they form, and undelivered events.
#[derive(Clone, Debug)]
pub(crate) struct Net {
    hosts: Vec<Host>,
    rings: Vec<Ring>,
    safe_delivery: bool,
    split_changes: bool,
    omits_changes: bool,
    has_gaps: bool,
    is_always_quorate: bool,
    votes: Votes,
    /// Whether a host notices that another ring has had quorum, as one does that has stood still.
    notices_absence: bool,
    only_receiver: Option<Node>,
}

impl Net {
    /// Creates running hosts that are not yet connected to each other.
    #[must_use]
    pub(crate) fn new(nodes: usize, safe_delivery: bool, split_changes: bool) -> Self {
        let host = Host {
            is_up: true,
            ..Host::default()
        };
        Self {
            hosts: vec![host; nodes],
            rings: Vec::new(),
            safe_delivery,
            split_changes,
            omits_changes: false,
            has_gaps: false,
            is_always_quorate: false,
            votes: Votes::Equal,
            notices_absence: false,
            only_receiver: None,
        }
    }

    /// Sends a message.
    ///
    /// # Errors
    /// If the message is rejected.
    pub(crate) fn send(
        &mut self,
        group: Group,
        from: MemberId,
        bytes: &Bytes,
    ) -> Result<(), Refused> {
        let host = &mut self.hosts[node_of(from)];
        let joined = host
            .locals
            .iter()
            .any(|local| local.group == group && local.member == from && !local.is_leaving);
        if !host.is_up || host.is_disconnected || !joined {
            return Err(Refused::NotMember);
        }
        if host.fails > 0 {
            host.fails -= 1;
            return Err(Refused::Other);
        }
        if host.is_busy || host.outgoing.len() >= OUTGOING_MAX {
            return Err(Refused::Busy);
        }
        host.outgoing
            .push_back(Entry::Data(group, from, bytes.clone()));
        Ok(())
    }

    /// Connects the process of a host, which then gets the quorum state. Returns `false` if the
    /// daemon is down.
    pub(crate) fn connect(&mut self, node: Node) -> bool {
        let ring = self.hosts[node].ring;
        let host = &mut self.hosts[node];
        let quorum = ring.map_or(host.reported.clone(), |ring| self.rings[ring].quorum());
        if host.is_up {
            host.is_disconnected = false;
            host.quorum.clear();
            host.quorum.push_back(quorum);
        }
        host.is_up
    }

    /// Joins a group. Returns `false` while an earlier leave is pending.
    pub(crate) fn join(&mut self, group: Group, member: MemberId) -> bool {
        self.admit(group, member, false)
    }

    /// Adds a process that never sends anything.
    pub(crate) fn join_silent(&mut self, group: Group, member: MemberId) -> bool {
        self.admit(group, member, true)
    }

    fn admit(&mut self, group: Group, member: MemberId, is_silent: bool) -> bool {
        let host = &mut self.hosts[node_of(member)];
        let known = |local: &Local| local.group == group && local.member == member;
        // A connection to an earlier daemon does not reach this one.
        let is_reached = host.is_up && (is_silent || !host.is_disconnected);
        if !is_reached || host.locals.iter().any(known) {
            return false;
        }
        if !is_silent {
            host.events[group as usize].clear();
        }
        host.locals.push(Local {
            group,
            member,
            is_leaving: false,
            is_silent,
        });
        host.outgoing.push_back(Entry::Join(group, member));
        true
    }

    /// Removes a process that leaves or dies.
    pub(crate) fn leave(&mut self, group: Group, member: MemberId) {
        let host = &mut self.hosts[node_of(member)];
        let known = |local: &&mut Local| {
            local.group == group && local.member == member && !local.is_leaving
        };
        if let Some(local) = host.locals.iter_mut().find(known) {
            local.is_leaving = true;
            let is_silent = local.is_silent;
            host.outgoing.push_back(Entry::Leave(group, member));
            if !is_silent {
                host.events[group as usize].clear();
            }
        }
    }

    /// Kills the process of a host, which gets no more events.
    pub(crate) fn kill_process(&mut self, member: MemberId) {
        for group in Group::ALL {
            self.leave(group, member);
        }
        let host = &mut self.hosts[node_of(member)];
        host.quorum.clear();
        host.events.iter_mut().for_each(VecDeque::clear);
    }

    /// Kills the Corosync daemon of a host.
    pub(crate) fn crash_daemon(&mut self, node: Node) {
        if let Some(ring) = self.hosts[node].ring {
            self.rings[ring].is_stalled = true;
        }
        let side = self.hosts[node].side;
        self.hosts[node] = Host {
            side,
            is_disconnected: true,
            ..Host::default()
        };
    }

    /// Starts the Corosync daemon of a host.
    pub(crate) fn start_daemon(&mut self, node: Node) {
        self.hosts[node].is_up = true;
    }

    /// Moves a host to a network partition.
    pub(crate) fn set_side(&mut self, node: Node, side: u8) {
        self.hosts[node].side = side;
        for ring in 0..self.rings.len() {
            let sides: BTreeSet<u8> = self.rings[ring]
                .members
                .iter()
                .map(|at| self.hosts[*at].side)
                .collect();
            self.rings[ring].is_stalled |= sides.len() > 1;
        }
    }

    /// Sets whether a host rejects messages for flow control.
    pub(crate) fn set_busy(&mut self, node: Node, is_busy: bool) {
        self.hosts[node].is_busy = is_busy;
    }

    /// Makes the next `count` messages of a host fail.
    pub(crate) fn fail_sends(&mut self, node: Node, count: u32) {
        self.hosts[node].fails = count;
    }

    /// Returns the hosts that have messages to order.
    pub(crate) fn can_order(&self) -> impl Iterator<Item = Node> + '_ {
        (0..self.hosts.len()).filter(|node| {
            let host = &self.hosts[*node];
            let open = host.ring.is_some_and(|ring| !self.rings[ring].is_stalled);
            host.is_up && open && !host.outgoing.is_empty()
        })
    }

    /// Returns the message that [`Self::order`] would take; an empty one for a join or a leave.
    #[must_use]
    pub(crate) fn next_to_order(&self, node: Node) -> Option<&[u8]> {
        self.can_order().find(|other| *other == node)?;
        Some(match self.hosts[node].outgoing.front()? {
            Entry::Data(_, _, message) => message,
            Entry::Join(..) | Entry::Leave(..) => &[],
        })
    }

    /// Orders the oldest queued message of a host.
    pub(crate) fn order(&mut self, node: Node) {
        let host = &mut self.hosts[node];
        if let Some(ring) = host.ring
            && let Some(entry) = host.outgoing.pop_front()
        {
            self.rings[ring].log.push(entry);
            if !self.has_gaps {
                host.received = self.rings[ring].log.len();
            }
        }
    }

    /// Returns the hosts that have messages left to receive or deliver.
    pub(crate) fn can_advance(&self) -> impl Iterator<Item = Node> + '_ {
        (0..self.hosts.len()).filter(|node| self.limits(*node).is_some())
    }

    /// Returns how many messages a host may have received and delivered, or `None` if there is
    /// nothing to do.
    fn limits(&self, node: Node) -> Option<(usize, usize)> {
        let host = &self.hosts[node];
        let ring = &self.rings[host.ring?];
        let is_deaf = self.only_receiver.is_some_and(|it| it != node);
        let receivable = if ring.is_stalled || is_deaf {
            host.received
        } else {
            ring.log.len()
        };
        let stable = || ring.members.iter().map(|at| self.hosts[*at].received).min();
        let limit = if self.safe_delivery {
            stable().unwrap_or(0)
        } else {
            host.received
        };
        (receivable > host.received || limit > host.delivered).then_some((receivable, limit))
    }

    /// Lets a host receive some messages, or deliver some to its processes.
    pub(crate) fn advance(&mut self, node: Node, rng: &mut Rng) {
        let Some((receivable, limit)) = self.limits(node) else {
            return;
        };
        let host = &mut self.hosts[node];
        if receivable > host.received && (limit == host.delivered || rng.chance(500)) {
            let most = (receivable - host.received).min(8);
            host.received += 1 + rng.index(most);
        } else {
            let many = 1 + rng.index((limit - host.delivered).min(4));
            for _ in 0..many {
                self.hand_out(node);
            }
        }
    }

    fn hand_out(&mut self, node: Node) {
        let Some(ring) = self.hosts[node].ring else {
            return;
        };
        let ring = &self.rings[ring];
        let host = &mut self.hosts[node];
        let seq = host.delivered;
        host.delivered += 1;
        match &ring.log[seq] {
            Entry::Data(group, from, payload) => {
                if host.active(*group).is_some() {
                    host.events[*group as usize].push_back(Event::Deliver {
                        from: *from,
                        payload: payload.clone(),
                    });
                }
            }
            Entry::Join(group, member) => {
                host.groups[*group as usize].insert(*member);
                host.tell(*group, vec![*member], (ring.id, seq, 0));
            }
            Entry::Leave(group, member) => {
                host.groups[*group as usize].remove(member);
                host.locals
                    .retain(|local| local.group != *group || local.member != *member);
                host.tell(*group, Vec::new(), (ring.id, seq, 0));
            }
        }
    }

    /// Returns the hosts whose ring does not match the reachable hosts.
    #[must_use]
    pub(crate) fn unsettled(&self) -> Vec<Node> {
        let up: Vec<Node> = (0..self.hosts.len())
            .filter(|at| self.hosts[*at].is_up)
            .collect();
        let settled = |node: &Node| {
            let host = &self.hosts[*node];
            let reachable = up.iter().filter(|at| self.hosts[**at].side == host.side);
            host.ring.is_some_and(|ring| {
                let ring = &self.rings[ring];
                !ring.is_stalled && ring.members.iter().eq(reachable)
            })
        };
        up.iter().copied().filter(|node| !settled(node)).collect()
    }

    /// Returns whether the ring of a host has stopped, or its process has yet to learn of a new one.
    #[must_use]
    pub(crate) fn is_breaking(&self, node: Node) -> bool {
        let host = &self.hosts[node];
        host.ring.is_none_or(|ring| self.rings[ring].is_stalled) || !host.quorum.is_empty()
    }

    /// Stops the ring of a host some time before it merges.
    pub(crate) fn stall(&mut self, node: Node) {
        if let Some(ring) = self.hosts[node].ring {
            self.rings[ring].is_stalled = true;
        }
    }

    /// Forms a new ring around a host. With `partial`, some hosts are left out and join later.
    pub(crate) fn form(&mut self, node: Node, partial: bool, rng: &mut Rng) -> (u64, bool) {
        let side = self.hosts[node].side;
        let mut members: BTreeSet<Node> = (0..self.hosts.len())
            .filter(|at| self.hosts[*at].is_up && self.hosts[*at].side == side)
            .collect();
        if partial {
            members.retain(|at| *at == node || rng.chance(500));
        }
        self.recover(&members, rng);
        let old_rings: Vec<Option<usize>> = self.hosts.iter().map(|host| host.ring).collect();
        let id = self.rings.len() as u64;
        let has_votes = self.has_votes(&members);
        let quorate = has_votes || self.is_always_quorate;
        let views = Group::ALL.map(|group| self.joined_in(&members, group));
        let is_unused =
            |at: &Node| old_rings[*at].is_some_and(|ring| self.rings[ring].log.is_empty());
        let pasts: BTreeSet<_> = members.iter().map(|at| self.hosts[*at].past).collect();
        let can_omit = self.omits_changes && pasts.len() == 1 && members.iter().all(is_unused);
        let ring = Ring {
            id,
            members: members.clone(),
            log: Vec::new(),
            quorate,
            is_forced: quorate
                && (!has_votes || self.is_always_quorate && self.votes == Votes::QDevice),
            is_stalled: false,
        };
        for at in &members {
            // A process that was in another ring in the meantime has left and rejoined, even if the
            // list of members is the same.
            let together = |member: &MemberId| {
                let other = node_of(*member);
                members.contains(&other) && old_rings[other] == old_rings[*at]
            };
            self.stall(*at);
            let is_reported_late = self.announce_break(*at, &ring);
            let host = &mut self.hosts[*at];
            host.past = (host.ring, host.delivered);
            host.ring = Some(self.rings.len());
            host.received = 0;
            host.delivered = 0;
            host.quorum.push_back(ring.quorum());
            for group in Group::ALL {
                if can_omit && host.take_back(group, &views[group as usize]) {
                    host.skip_ring(group);
                    continue;
                }
                let known = &host.groups[group as usize];
                let stayed = known.iter().copied().filter(together).collect();
                host.change(
                    group,
                    (stayed, &views[group as usize]),
                    id,
                    self.split_changes,
                );
            }
            if is_reported_late {
                host.events[Group::Config as usize].push_back(Event::Reported);
            }
        }
        self.rings.push(ring);
        (id, quorate)
    }

    fn joined_in(&self, members: &BTreeSet<Node>, group: Group) -> BTreeSet<MemberId> {
        let own = |at: &Node| {
            let at = *at;
            let known = self.hosts[at].groups[group as usize].iter().copied();
            known.filter(move |member| node_of(*member) == at)
        };
        members.iter().flat_map(own).collect()
    }

    /// Returns whether the process of a host has events to read.
    #[must_use]
    pub(crate) fn has_events(&self, node: Node) -> bool {
        let host = &self.hosts[node];
        host.is_disconnected
            || !host.quorum.is_empty()
            || host.events.iter().any(|events| !events.is_empty())
    }

    /// Returns whether the connection is lost; then there is nothing else to read.
    #[must_use]
    pub(crate) fn is_disconnected(&self, node: Node) -> bool {
        self.hosts[node].is_disconnected
    }

    /// Returns the next quorum change.
    pub(crate) fn next_quorum(&mut self, node: Node) -> Option<QuorumState> {
        let host = &mut self.hosts[node];
        let mut events = host.events[Group::Config as usize].iter();
        // A report is held back only until there is another.
        if host.quorum.len() == 1 && events.any(|it| matches!(it, Event::Reported)) {
            return None;
        }
        host.quorum.pop_front()
    }

    /// Returns the next event of a group.
    pub(crate) fn next_event(&mut self, node: Node, group: Group) -> Option<Event> {
        let host = &mut self.hosts[node];
        let events = &mut host.events[group as usize];
        if host.reads_before_change > 0 && matches!(events.front(), Some(Event::Members { .. })) {
            host.reads_before_change -= 1;
            return None;
        }
        events.pop_front()
    }

    /// Returns the number of events queued for the process of a host.
    #[must_use]
    pub(crate) fn waiting(&self, node: Node) -> usize {
        self.hosts[node].events.iter().map(VecDeque::len).sum()
    }

    /// Sets whether some hosts leave out that a member went away and came back, as Corosync does if
    /// nothing was ordered in the meantime.
    pub(crate) fn set_omits_changes(&mut self, omits_changes: bool) {
        self.omits_changes = omits_changes;
    }

    /// Returns whether all messages were ordered, received and delivered.
    #[must_use]
    pub(crate) fn is_quiet(&self) -> bool {
        self.can_order().next().is_none()
            && self.can_advance().next().is_none()
            && self.unsettled().is_empty()
            && (0..self.hosts.len()).all(|node| !self.has_events(node))
    }

    /// Describes a host in one line.
    #[must_use]
    pub(crate) fn describe(&self, node: Node) -> String {
        let host = &self.hosts[node];
        let ring = host.ring.map(|ring| &self.rings[ring]);
        format!(
            "up={} side={} ring={:?} quorate={} stalled={} received={} delivered={} outgoing={} \
             waiting={}",
            u8::from(host.is_up),
            host.side,
            ring.map(|ring| ring.id),
            u8::from(ring.is_some_and(|ring| ring.quorate)),
            u8::from(ring.is_some_and(|ring| ring.is_stalled)),
            host.received,
            host.delivered,
            host.outgoing.len(),
            self.waiting(node),
        )
    }
}

impl Host {
    fn active(&self, group: Group) -> Option<MemberId> {
        let active = |local: &&Local| local.group == group && !local.is_leaving && !local.is_silent;
        let member = self.locals.iter().find(active)?.member;
        self.groups[group as usize]
            .contains(&member)
            .then_some(member)
    }

    fn tell(&mut self, group: Group, joined: Vec<MemberId>, place: impl Hash) {
        self.before[group as usize] = None;
        if self.active(group).is_some() {
            let members: Vec<MemberId> = self.groups[group as usize].iter().copied().collect();
            let mut hasher = DefaultHasher::new();
            (place, group as usize, &members).hash(&mut hasher);
            self.events[group as usize].push_back(Event::Members {
                members,
                joined,
                view: hasher.finish(),
            });
        }
    }

    fn change(
        &mut self,
        group: Group,
        (stayed, new): (BTreeSet<MemberId>, &BTreeSet<MemberId>),
        ring: u64,
        split: bool,
    ) {
        let joined: Vec<MemberId> = new.difference(&stayed).copied().collect();
        let is_joined = !joined.is_empty();
        let is_left = self.groups[group as usize]
            .difference(&stayed)
            .next()
            .is_some();
        if is_left && is_joined && split {
            self.groups[group as usize] = stayed;
            self.tell(group, Vec::new(), (ring, 0, 1));
        }
        let before = std::mem::replace(&mut self.groups[group as usize], new.clone());
        if is_left || is_joined {
            self.tell(group, joined, (ring, 0, 2));
            self.before[group as usize] = (!is_joined).then_some(before);
        } else if ring.is_multiple_of(2) {
            // A host without a daemon has joined, or an attempt to form this ring has failed.
            self.skip_ring(group);
        }
    }

    fn skip_ring(&mut self, group: Group) {
        if group == Group::Config && self.active(group).is_some() {
            self.events[group as usize].push_back(Event::SkippedRing);
        }
    }

    /// Removes the event that members left if it was not read and they have rejoined.
    fn take_back(&mut self, group: Group, new: &BTreeSet<MemberId>) -> bool {
        let events = &mut self.events[group as usize];
        let is_last = matches!(events.back(), Some(Event::Members { .. }));
        let is_back = is_last && self.before[group as usize].as_ref() == Some(new);
        if is_back {
            events.pop_back();
            self.before[group as usize] = None;
            self.groups[group as usize].clone_from(new);
        }
        is_back
    }
}

/// The node on which a process runs.
#[must_use]
pub(crate) fn node_of(member: MemberId) -> Node {
    usize::try_from(member.node).unwrap_or(0).saturating_sub(1)
}
