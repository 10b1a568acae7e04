//! Changes of the key, cipher or hash while the ring runs.
//!
//! A new suite is first only accepted. Each host shows in its datagrams which suites it holds and
//! which one it uses, and a node announces a new one with a small probe, which others answer if
//! they can read it. So nothing depends on a message that a restarted or returning node may have
//! missed.
//!
//! - The majority sends with the new suite when all members of its ring hold it, and drops the old
//!   one when all of them use the new one. It waits some minutes for a node that has just gone away.
//! - A minority keeps both, as the others may have taken any step in the meantime. It follows nodes
//!   outside its ring that use the new suite, if it is a majority with them, or half of the cluster
//!   while the other half is silent. It returns to the old suite if that half comes back without the
//!   new one.
//! - Corosync does not wait for other nodes; see [`Event::NextKeysUsed`].
//!
//! Half of the nodes may switch, since half of the votes can be quorate with a tie breaker or a quorum device.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::host::Host;
use super::host_keys::{HostKeys, MEMORY, is_recent};
use super::outbox::Destination;
use super::seal::Seal;
use super::suite::{Suite, SuiteId};
use super::{Event, Knet};
use crate::wire::NodeId;
use crate::wire::knet::{Body, Packet};

/// Wait before the first announcement, so that the other nodes can load the file, too: Corosync logs
/// an error for each datagram that it cannot decrypt. Each further wait is twice as long.
const ANNOUNCE_FIRST: Duration = Duration::from_secs(1);
const ANNOUNCE_MOST: Duration = Duration::from_secs(10);
/// After this time, the hosts that hold up the change are reported.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// A host that lacks the new suite can restart within this time without being left behind.
const ABSENCE: Duration = Duration::from_secs(300);

/// What the ring knows that a key change depends on.
#[derive(Debug, Clone, Copy)]
pub struct Ring<'a> {
    /// Its members.
    pub members: &'a BTreeSet<NodeId>,
    /// Votes of all nodes of the cluster. Unlike its quorum, a majority of them is never on both
    /// sides of a partition.
    pub votes: &'a BTreeMap<NodeId, u32>,
}

impl Ring<'_> {
    fn is_majority<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> bool {
        self.compare_with_half(nodes).is_gt()
    }

    fn compare_with_half<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> Ordering {
        let votes = nodes.filter_map(|node| self.votes.get(node));
        let votes: u64 = votes.copied().map(u64::from).sum();
        (votes * 2).cmp(&self.votes.values().copied().map(u64::from).sum())
    }
}

/// A step of a key change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyStep {
    /// This node sends with the new suite.
    Used {
        /// True if it does so because others do.
        follows: bool,
    },
    /// This node no longer accepts the old suite.
    Over,
    /// These hosts have lacked the new suite for some time. Reported once per change.
    HeldUp(Vec<NodeId>),
}

impl Host {
    /// Whether the host went away a short while ago, and probably returns.
    fn is_awaited(&self, now: Instant) -> bool {
        let since = self.absent_since;
        since.is_some_and(|since| now.saturating_duration_since(since) < ABSENCE)
    }
}

/// A key change in progress.
#[derive(Debug)]
pub(super) struct KeyChange {
    since: Instant,
    /// Until then, old suites are accepted in any case.
    keeps_until: Instant,
    announce_at: Instant,
    wait: Duration,
    is_reported: bool,
    /// The suite of the last [`Event::NextKeysUsed`].
    ahead: Option<SuiteId>,
}

impl Knet {
    /// Accepts `suite` too, also for datagrams that arrived a moment ago. It is used for sending
    /// when [`Knet::change_keys`] says so.
    pub(crate) fn load_keys(&mut self, now: Instant, suite: Suite) {
        if self.key_change.is_none() {
            let hosts = self.hosts.values_mut();
            hosts.for_each(|host| host.keys = HostKeys::default());
        }
        // After a rollback, others may still go ahead with the change for a moment.
        let is_rollback = suite.id() == self.outbox.seal.current();
        self.outbox.seal.load(suite);
        let is_change = self.outbox.seal.has_older() || self.newest(|_| true).is_some();
        self.key_change = is_change.then(|| KeyChange {
            since: now,
            keeps_until: if is_rollback { now + MEMORY } else { now },
            announce_at: now + ANNOUNCE_FIRST,
            wait: ANNOUNCE_FIRST,
            is_reported: false,
            ahead: None,
        });
        for ((at, from), datagram) in self.undecrypted.take(now) {
            // Dropped datagrams are counted.
            self.handle_datagram(now, at, from, &datagram).ok();
        }
        self.refresh(now);
    }

    /// Whether this suite decrypts one of the last datagrams that no loaded one has.
    pub(crate) fn has_datagrams_of(&self, suite: Suite) -> bool {
        // It seals nothing, so it needs no salts.
        let seal = Seal::new(suite, [0; 32]);
        let mut opened = Vec::new();
        let mut datagrams = self.undecrypted.latest();
        datagrams.any(|it| seal.open(it, &mut opened).is_some() && Packet::decode(&opened).is_ok())
    }

    /// Whether a key change is in progress.
    #[must_use]
    pub(crate) fn is_changing_keys(&self) -> bool {
        self.key_change.is_some()
    }

    /// Takes the next step of a key change, if it is due.
    pub(crate) fn change_keys(&mut self, now: Instant, ring: &Ring<'_>) -> Option<KeyStep> {
        self.key_change.as_ref()?;
        let is_majority = ring.is_majority(ring.members.iter());
        if !is_majority {
            self.return_to_old_keys(now, ring);
        }
        let may_use = |suite| match is_majority {
            true => self.lacking(now, suite, ring).is_empty(),
            false => self.may_follow(now, self.outbox.seal.current(), suite, ring),
        };
        if let Some(next) = self.newest(may_use) {
            return Some(self.use_keys(now, next, !is_majority));
        }
        if is_majority && self.are_old_keys_unused(now, ring) {
            self.outbox.seal.cleanup();
        }
        let Some(newest) = self.newest(|_| true) else {
            let is_over = !self.outbox.seal.has_older();
            return is_over.then(|| {
                self.key_change = None;
                KeyStep::Over
            });
        };
        let lacking = self.lacking(now, newest, ring);
        let change = self.key_change.as_mut()?;
        let is_late = now.saturating_duration_since(change.since) >= REPORT_AFTER;
        let must_report = is_late && !lacking.is_empty() && !change.is_reported;
        change.is_reported |= must_report;
        must_report.then_some(KeyStep::HeldUp(lacking))
    }

    /// The suite loaded last for which this is true, if it is newer than the one in use.
    fn newest(&self, is_wanted: impl Fn(SuiteId) -> bool) -> Option<SuiteId> {
        self.outbox.seal.newer().rev().find(|id| is_wanted(*id))
    }

    /// Hosts that the change waits for because they do not hold this suite.
    fn lacking(&self, now: Instant, suite: SuiteId, ring: &Ring<'_>) -> Vec<NodeId> {
        let is_majority = ring.is_majority(ring.members.iter());
        // A node that has restarted with the new suite waits, too.
        let waits_for_absent = !self.is_used_outside(now, suite, ring);
        let lacking = self.hosts.iter().filter(|(node, host)| {
            let is_present = host.reachable || ring.members.contains(node);
            let counts = is_present || !is_majority || waits_for_absent && host.is_awaited(now);
            counts && !host.keys.holds(suite)
        });
        lacking.map(|(node, _)| *node).collect()
    }

    /// Whether hosts use this suite that are in no ring with this node.
    fn is_used_outside(&self, now: Instant, suite: SuiteId, ring: &Ring<'_>) -> bool {
        let mut hosts = self.hosts.iter();
        hosts.any(|(node, host)| !ring.members.contains(node) && host.keys.uses(now, suite))
    }

    /// Whether a minority that sends with `current` may use this suite.
    fn may_follow(&self, now: Instant, current: SuiteId, suite: SuiteId, ring: &Ring<'_>) -> bool {
        // Those outside that use the same suite as this node are about to join it.
        let followers = self.hosts.iter().filter(|(node, host)| {
            let shown = host.keys.held.get(&suite);
            shown.is_some_and(|shown| is_recent(now, *shown))
                && (ring.members.contains(node) || !host.keys.uses(now, current))
        });
        let followers = followers.map(|(node, _)| node).chain([&self.local]);
        let is_enough = match ring.compare_with_half(followers) {
            Ordering::Greater => true,
            // Half of the votes can be quorate with a tie breaker or a quorum device.
            Ordering::Equal => self.stuck_with(now, current, suite).next().is_none(),
            Ordering::Less => false,
        };
        self.is_used_outside(now, suite, ring) && is_enough
    }

    /// Hosts that use the suite `old` and do not hold `new`.
    fn stuck_with(
        &self,
        now: Instant,
        old: SuiteId,
        new: SuiteId,
    ) -> impl Iterator<Item = &NodeId> {
        let hosts = self.hosts.iter();
        let stuck =
            hosts.filter(move |(_, host)| host.keys.uses(now, old) && !host.keys.holds(new));
        stuck.map(|(node, _)| node)
    }

    /// Sends with an older suite again if only that makes this node part of a majority. It never returns
    /// to one that it would leave again at once, so the steps of a change come to an end.
    fn return_to_old_keys(&mut self, now: Instant, ring: &Ring<'_>) {
        let seal = &self.outbox.seal;
        let current = seal.current();
        let is_needed = |old: &SuiteId| {
            let stuck = || self.stuck_with(now, *old, current);
            let between = seal.older().skip_while(|id| id != old).skip(1);
            let mut later = between.chain([current]).chain(seal.newer());
            stuck().next().is_some()
                && ring.is_majority(stuck().chain([&self.local]))
                && !later.any(|suite| self.may_follow(now, *old, suite, ring))
        };
        let old = seal.older().find(is_needed);
        if let Some(old) = old {
            self.outbox.seal.revert(old);
            self.refresh(now);
        }
    }

    fn are_old_keys_unused(&self, now: Instant, ring: &Ring<'_>) -> bool {
        let current = self.outbox.seal.current();
        let keeps = |change: &KeyChange| now < change.keeps_until;
        !self.key_change.as_ref().is_some_and(keeps)
            && self.hosts.iter().all(|(node, host)| {
                let is_present = host.reachable || ring.members.contains(node);
                !is_present || host.keys.uses(now, current)
            })
    }

    pub(super) fn use_keys(&mut self, now: Instant, suite: SuiteId, follows: bool) -> KeyStep {
        self.outbox.seal.activate(suite);
        self.refresh(now);
        KeyStep::Used { follows }
    }

    /// Sends with the suite of the host that caused the last [`Event::NextKeysUsed`]. That host drops
    /// the old one when it gets the token again, and by then all others have had the token with the
    /// new one loaded.
    pub(crate) fn follow_keys(&mut self, now: Instant) -> Option<KeyStep> {
        let ahead = self.ahead()?;
        Some(self.use_keys(now, ahead, true))
    }

    /// Whether [`Knet::follow_keys`] has something to do.
    #[must_use]
    pub(crate) fn is_behind(&self) -> bool {
        self.ahead().is_some()
    }

    /// The suite that another host sends with, unless this node does so, too.
    fn ahead(&self) -> Option<SuiteId> {
        let ahead = self.key_change.as_ref()?.ahead?;
        self.outbox.seal.newer().find(|id| *id == ahead)
    }

    /// Notes the suite of a datagram from `node`.
    pub(super) fn note_key(&mut self, now: Instant, node: NodeId, suite: SuiteId, body: &Body<'_>) {
        let Some(host) = self
            .hosts
            .get_mut(&node)
            .filter(|_| self.key_change.is_some())
        else {
            return;
        };
        host.keys.note_held(now, suite);
        match body {
            Body::PmtudProbe { .. } => {}
            // The host could read the announcement. Without a key, anybody can.
            Body::PmtudReply(reply) if self.outbox.seal.is_keyed() => {
                let mut newer = self.outbox.seal.newer();
                if let Some(announced) = newer.find(|id| id.announcement() == reply.size) {
                    host.keys.note_held(now, announced);
                }
            }
            _ => host.keys.used = Some((suite, now)),
        }
    }

    /// A message from `node` was sealed with this suite.
    pub(super) fn note_message_key(&mut self, node: NodeId, suite: SuiteId) {
        let Some(change) = self.key_change.as_mut() else {
            return;
        };
        let is_newer = self.outbox.seal.newer().any(|id| id == suite);
        if is_newer && change.ahead != Some(suite) {
            change.ahead = Some(suite);
            self.events.push_back(Event::NextKeysUsed(node));
        }
    }

    /// When the next announcement is due.
    pub(super) fn announcement(&self) -> Option<Instant> {
        let change = self.key_change.as_ref()?;
        let is_needed = self.outbox.seal.newer().next().is_some();
        is_needed.then_some(change.announce_at)
    }

    /// Announces new suites to all hosts, if it is time.
    pub(super) fn announce_keys(&mut self, now: Instant) {
        if self.announcement().is_none_or(|at| at > now) {
            return;
        }
        if let Some(change) = &mut self.key_change {
            change.wait = (change.wait * 2).min(ANNOUNCE_MOST);
            change.announce_at = now + change.wait;
        }
        let newer: Vec<_> = self.outbox.seal.newer().collect();
        for (node, host) in &self.hosts {
            for path in host.links.keys() {
                for suite in &newer {
                    let to = Destination::new(*node, *path);
                    self.outbox.announce(&mut self.stats, to, *suite);
                }
            }
        }
    }
}
