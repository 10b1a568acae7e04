//! The failure detector: decides when the ring goes on without a member before `token` and
//! `consensus` have expired.
//!
//! The rule: a member is given up only when it is known to be dead, or must have given up quorum by
//! its own timers. So there are two timeouts. A node that is cut off from the majority *steps down*: it
//! leaves the ring after the time that it has announced. The majority gives it up [`MARGIN`] later. If
//! a single member has announced nothing, all keep to Corosync's timers: an early gather would also
//! start the consensus timers of Corosync nodes early.
//!
//! Each node pings the member after it, and expects the pings of the one before it. When one of them
//! is overdue, it pings all members. So each side of a partition has a node that knows who is missing.
//!
//! A node whose own firewall drops what it sends and rejects what arrives looks dead to the others, so it
//! steps down at once.
//!
//! Invariants: a member that answers a ping on any link is not given up. One whose datagrams arrive is
//! not taken for dead.
//!
//! A closed port counts only if the host itself reports it, not a router. The time of a step down counts from the first
//! ping that is not answered on any link. A node that was paused for too long leaves its old ring when it hears a
//! member in a newer one. It has had no chance to step down, so it reports the loss of quorum then.
//!
//! | configuration | a node steps down after |
//! |---|---|
//! | default timers, with any number of nodes | 2.8 s |
//! | a token timeout below 2.8 s | that timeout |
//! | `token` or `token_coefficient` above its default | the token timeout, with the addition for each node |
//! | `consensus` above its default | the token timeout plus `consensus` |
//! | `knet_ping_timeout` above its default | at least that time |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use super::log::Level;
use super::{Node, settings};
use crate::proto::knet::Contact;
#[cfg(feature = "testing")]
use crate::proto::srp::Rules;
use crate::proto::srp::{Phase, Timeouts};
use crate::wire::NodeId;

/// How much longer the majority waits than a member needs to step down. The two sides send their first
/// unanswered pings up to 0.3 s apart, and the minority has to form its ring.
const MARGIN: Duration = Duration::from_millis(500);
/// Once one member may give this node up, those that have been silent for this long count as lost, too.
const ABSENT: Duration = Duration::from_secs(1);
/// A neighbour is overdue when a ping has had no answer for this long, beyond the usual latency.
const OVERDUE: Duration = Duration::from_millis(150);
/// A firewall can report a closed port, too. But a running daemon behind it is heard within this time
/// by the member after it, which it pings every 0.3 s.
const HEARD_BY_NEXT: Duration = Duration::from_millis(550);
/// The other members hear it within this time after their first refusal, as its neighbours are overdue
/// by then.
const HEARD_BY_ALL: Duration = Duration::from_millis(650);
/// How long a report that this host's firewall rejects packets stays valid.
const REJECTING: Duration = Duration::from_millis(300);

/// Why members are given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Dead,
    Silent,
    Minority,
    Firewall,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Dead => "its host reports that no daemon is running",
            Self::Silent => "it does not answer pings",
            Self::Minority => "this node is isolated from the majority",
            Self::Firewall => "the firewall of this host isolates it from the majority",
        })
    }
}

/// The timeouts in a ring, which follow from the announcements of its members.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// Silence after which this node steps down, if another member may rely on that.
    step_down: Option<Duration>,
    /// Silence after which a member is given up, if all of them step down before.
    give_up: Option<Duration>,
}

impl Limits {
    /// Whether a closed port counts. It does not if the administrator wants to wait longer than usual.
    fn trusts_refusals(self) -> bool {
        let usual = settings::STEP_DOWN + MARGIN;
        self.give_up.is_some_and(|time| time <= usual)
    }
}

/// The state of the failure detector.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// Whether the node behaves as Corosync.
    is_off: bool,
    /// Nodes that the transport pings often.
    watched: BTreeSet<NodeId>,
    /// The node whose pings the transport expects.
    predecessor: Option<NodeId>,
    /// Until this time, nodes that this one cannot send to may consider it dead.
    looks_dead_until: Option<Instant>,
    /// When this node woke from a pause in which the others may have given it up, until the token shows that they have not.
    woke_at: Option<Instant>,
    /// The next time at which a verdict may be due.
    due: Option<Instant>,
}

impl Liveness {
    /// When to call [`Node::check_liveness`] at the latest.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// The ring has changed its state, so other nodes have to be watched.
    pub(super) fn ring_changed(&mut self, now: Instant) {
        self.due = Some(now);
    }

    pub(super) fn may_be_given_up(&self) -> bool {
        self.woke_at.is_some()
    }

    /// Whether this time has come. If not, the next check is no later.
    fn has_come(&mut self, now: Instant, at: Option<Instant>) -> bool {
        let later = at.filter(|at| *at > now);
        self.due = self.due.into_iter().chain(later).min();
        at.is_some() && later.is_none()
    }
}

impl Node {
    /// Makes a node that is not started yet notice lost members as Corosync does, by `token` and
    /// `consensus` alone, and look like Corosync to the others. Simulations of mixed rings use this.
    pub fn keep_corosync_timers(&mut self) {
        self.liveness.is_off = true;
    }

    /// Makes a node that is not started yet follow the membership rules of another daemon, in a simulation.
    #[cfg(feature = "testing")]
    pub fn follow(&mut self, rules: Rules) {
        self.srp.follow(rules);
    }

    /// The firewall of this host has dropped an outgoing datagram, and the host has recently rejected an
    /// incoming one.
    pub fn handle_rejecting_firewall(&mut self, now: Instant) {
        self.liveness.looks_dead_until = Some(now + REJECTING);
        self.liveness.due = Some(now);
    }

    /// The process runs so much later than it has asked to.
    pub(crate) fn handle_late_turn(&mut self, now: Instant, late: Duration) {
        // Nearly every turn is a little late.
        if late.as_millis() > 0 && late >= settings::step_down(&self.config) {
            self.liveness.woke_at = Some(now);
        }
    }

    /// The token has arrived. Right after a pause, that may be an old one from the socket's queue.
    pub(super) fn note_token(&mut self, now: Instant) {
        let is_past = |at: &mut Instant| now >= *at + settings::step_down(&self.config);
        if self.srp.phase() == Phase::Operational {
            self.liveness.woke_at.take_if(is_past);
        }
    }

    /// Whether the others may take this node for dead if it cannot send to them.
    fn looks_dead(&self, now: Instant, limits: Limits) -> bool {
        let until = self.liveness.looks_dead_until;
        limits.trusts_refusals() && until.is_some_and(|until| now < until)
    }

    /// Announces the timeout that follows from the configuration.
    pub(super) fn announce_timeouts(&mut self) {
        self.srp.set_timeouts(match self.liveness.is_off {
            true => Timeouts::Corosync,
            false => Timeouts::StepsDown(settings::step_down(&self.config)),
        });
    }

    /// Gives up the nodes that are lost. Called whenever timers expire.
    pub(super) fn check_liveness(&mut self, now: Instant) {
        self.liveness.due = None;
        let limits = self.limits();
        let (before, after) = self
            .neighbours()
            .filter(|_| limits.step_down.is_some())
            .unzip();
        self.watch(now, limits, before, after);
        if limits.step_down.is_none() {
            return;
        }
        let verdicts = self.verdicts(now, limits, before, after);
        let is_gathering = self.srp.phase() == Phase::Gather;
        // The loss of any other member is for its own neighbours to report, as they know more.
        let breaks_ring = verdicts.iter().any(|(node, reason)| match reason {
            Reason::Dead => Some(*node) == before,
            Reason::Silent => Some(*node) == after,
            Reason::Minority | Reason::Firewall => true,
        });
        if !is_gathering && !breaks_ring {
            return;
        }
        let mut lost: BTreeSet<NodeId> = verdicts.keys().copied().collect();
        if let Some(knet) = self.transport.knet_mut() {
            knet.abandon(now, &lost);
            if is_gathering && limits.give_up.is_some() {
                // They have no part in the quorum of this ring.
                lost.extend(knet.silent(now).difference(&self.members));
            }
        }
        for (node, reason) in verdicts {
            if self.members.contains(&node) {
                self.log_line((Level::Info, format!("giving up node {node}: {reason}")));
            }
        }
        self.srp.give_up(now, &lost);
    }

    fn limits(&self) -> Limits {
        let announced = |node: &NodeId| self.srp.timeouts_of(*node);
        let time_of = |node: &NodeId| match announced(node) {
            Some(Timeouts::StepsDown(time)) => Some(time),
            _ => None,
        };
        let is_corosync = |node: &NodeId| announced(node) == Some(Timeouts::Corosync);
        // Two nodes that have stepped down could meet again while Corosync is still quorate.
        let waits = self.is_stopped() || self.srp.ring_order().iter().any(is_corosync);
        let step_down = time_of(&self.local).filter(|_| !waits);
        let mut members = self.members.iter();
        let longest = members.try_fold(Duration::ZERO, |most, node| Some(most.max(time_of(node)?)));
        Limits {
            step_down,
            give_up: longest.map(|longest| longest + MARGIN),
        }
    }

    /// The nodes before and after this one on the way of the token.
    fn neighbours(&self) -> Option<(NodeId, NodeId)> {
        let order = self.srp.ring_order();
        let at = order.iter().position(|node| *node == self.local)?;
        let step = |by: usize| order[(at + by) % order.len()];
        (order.len() > 1).then(|| (step(order.len() - 1), step(1)))
    }

    /// Tells the transport whom to ping often.
    fn watch(
        &mut self,
        now: Instant,
        limits: Limits,
        before: Option<NodeId>,
        after: Option<NodeId>,
    ) {
        let is_overdue = |node: NodeId| {
            let contact = self.transport.contact(node);
            let is_late = |since| now >= since + OVERDUE + contact.latency * 2;
            let is_refused = contact.refused_at.is_some() && contact.unanswered_since.is_some();
            is_refused || contact.unanswered_since.is_some_and(is_late)
        };
        let mut watched: BTreeSet<NodeId> = after.into_iter().collect();
        if self.looks_dead(now, limits) || before.into_iter().chain(after).any(is_overdue) {
            watched.extend(self.members.iter().chain(&before));
        }
        // All nodes of a large ring would ping all others, just when they have most to do.
        if limits.step_down.is_some() && !self.srp.has_just_left(now) {
            watched.extend(self.srp.awaited());
        }
        watched.remove(&self.local);
        if before != self.liveness.predecessor {
            if let Some(knet) = self.transport.knet_mut() {
                knet.expect_pings(now, before);
            }
            self.liveness.predecessor = before;
        }
        if watched != self.liveness.watched {
            if let Some(knet) = self.transport.knet_mut() {
                knet.watch(now, &watched);
            }
            self.liveness.watched = watched;
        }
    }

    /// The nodes that may be given up and have not failed yet.
    fn verdicts(
        &mut self,
        now: Instant,
        limits: Limits,
        before: Option<NodeId>,
        successor: Option<NodeId>,
    ) -> BTreeMap<NodeId, Reason> {
        let candidates = self.srp.candidates();
        let mut verdicts = BTreeMap::new();
        // Members that do not answer, and those among them whose ports are closed.
        let (mut absent, mut closed) = (BTreeSet::new(), BTreeSet::new());
        let mut is_step_down_due = false;
        let looks_dead = self.looks_dead(now, limits);
        for node in candidates.union(&self.members) {
            let contact = self.transport.contact(*node);
            let mut has_come = |at| self.liveness.has_come(now, at);
            let after = |time: Option<Duration>| Some(contact.silent_since? + time?);
            let dead_at = dead_at(&contact, Some(*node) == before);
            let dead_at = dead_at.filter(|_| limits.trusts_refusals());
            let (is_dead, is_silent) = (has_come(dead_at), has_come(after(limits.give_up)));
            // A dead successor is for the node after it to report, but that one may be lost too.
            if is_dead && !(is_silent && Some(*node) == successor) {
                verdicts.insert(*node, Reason::Dead);
            } else if is_silent {
                verdicts.insert(*node, Reason::Silent);
            }
            if self.members.contains(node) {
                is_step_down_due |= has_come(after(limits.step_down));
                let absent_at = after(limits.step_down.map(|time| ABSENT.min(time / 3)));
                absent.extend(has_come(absent_at).then_some(*node));
                let is_closed = dead_at.is_some() || looks_dead && contact.is_blocked;
                closed.extend(is_closed.then_some(*node));
            }
        }
        verdicts.retain(|node, _| candidates.contains(node));
        // If a firewall between the two sides reports closed ports, the majority does not wait either.
        let is_dead = |reason: &Reason| *reason == Reason::Dead;
        let missing = match (
            is_step_down_due,
            looks_dead || verdicts.values().any(is_dead),
        ) {
            (true, _) => absent,
            (false, true) => closed,
            (false, false) => return verdicts,
        };
        let present = &candidates & &self.members;
        if !self.quorum.may_suffice(&(&present - &missing)) {
            let reason = if looks_dead {
                Reason::Firewall
            } else {
                Reason::Minority
            };
            for node in &present & &missing {
                verdicts.entry(node).or_insert(reason);
            }
        }
        verdicts
    }
}

/// When the daemon on a host that reports a closed port is known to be dead, at the earliest.
fn dead_at(contact: &Contact, is_predecessor: bool) -> Option<Instant> {
    let refused_at = contact.refused_at.filter(|_| contact.is_down)?;
    let heard_at = contact.heard_at.unwrap_or(refused_at);
    let at = match is_predecessor {
        true => heard_at + HEARD_BY_NEXT,
        false => heard_at.max(refused_at) + HEARD_BY_ALL,
    };
    Some(at + contact.latency * 2)
}
