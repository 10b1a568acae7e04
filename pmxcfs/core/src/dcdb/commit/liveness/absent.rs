//! Which daemons are expected back, because they may have changes that the members lack.
//!
//! A daemon that hangs holds up a synchronization until the watchdog kills it. To go on at that moment would undo
//! its work, which a C daemon that is merely paused never does. So the members also wait for its successor.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::{Facts, Liveness};
use crate::{
    dfsm::Mode,
    timing::{AWAY, GRACE, STUCK},
    wire::MemberId,
};

/// A time in which this node has missed changes, because its daemon was killed or out of the group. The daemons that
/// have them may have been killed meanwhile, so each node of the ring that lacks one gets the time of a restart.
#[derive(Clone, Copy, Debug)]
enum Gap {
    Open,
    Ended(Instant),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Absent {
    gap: Option<Gap>,
    /// When the members last changed.
    regrouped_at: Option<Instant>,
    /// By node, until when its daemon is expected. An entry outlasts that time, so that a daemon which keeps dying is
    /// waited for only once.
    until: BTreeMap<u32, Instant>,
    /// The nodes whose trees this member has seen, and that have stayed in the ring since.
    met: BTreeSet<u32>,
    ring: Vec<u32>,
}

impl Absent {
    pub(super) fn handle_ring(&mut self, ring: &[u32]) {
        self.until.retain(|node, _| ring.contains(node));
        self.met.retain(|node| ring.contains(node));
        ring.clone_into(&mut self.ring);
    }

    /// The daemon of that node will be back.
    pub(super) fn expect(&mut self, now: Instant, node: u32) {
        self.until.insert(node, now + AWAY);
    }

    /// This process is out of the group, and misses what happens there.
    pub(super) fn start_over(&mut self) {
        self.met.clear();
    }
}

impl Liveness {
    /// This member knows the trees of these nodes.
    pub(crate) fn handle_met(&mut self, nodes: impl Iterator<Item = u32>) {
        self.absent.met.extend(nodes);
    }

    /// See [`Gap`].
    pub(crate) fn begin_gap(&mut self) {
        self.absent.gap = Some(Gap::Open);
    }

    /// The members have changed, and this process is one of them.
    pub(crate) fn handle_regrouped(&mut self, now: Instant) {
        self.absent.regrouped_at = Some(now);
        if let Some(gap @ Gap::Open) = &mut self.absent.gap {
            *gap = Gap::Ended(now);
        }
    }

    /// An election has ended. A majority that is serving goes on without the absent, and any member that is in service
    /// has the changes that this node has missed.
    pub(crate) fn handle_elected(&mut self, has_serving_majority: bool, is_in_service: bool) {
        if has_serving_majority {
            self.absent.until.clear();
        }
        if has_serving_majority || is_in_service {
            self.absent.gap = None;
        }
    }

    /// A member is gone, and no other process of its node is left. `was_merging`: whether this one has waited for its
    /// merge; `is_serving`: whether this node has write bits.
    pub(crate) fn handle_gone(
        &mut self,
        now: Instant,
        facts: Facts<'_>,
        member: MemberId,
        (was_merging, is_serving): (bool, bool),
    ) {
        let (absent, node) = (&mut self.absent, member.node);
        let is_unknown = facts.mode() != Mode::Synced && !absent.met.contains(&node);
        if !absent.ring.contains(&node) || !(is_unknown || was_merging && !is_serving) {
            return;
        }
        // A member that is slow itself may not have found it silent.
        let has_lasted = absent.regrouped_at.is_some_and(|at| now >= at + STUCK);
        // A node that is serving waits only for a daemon that has held it up anyway.
        if self.roster.is_silent(member)
            || !is_serving && (has_lasted || !absent.until.contains_key(&node))
        {
            absent.expect(now, node);
        }
    }

    /// This node has write bits in its session, and so all that the members have brought.
    pub(crate) fn handle_serving(&mut self, facts: Facts<'_>) {
        let is_back = |node: &u32| facts.members().any(|member| member.node == *node);
        self.absent.until.retain(|node, _| !is_back(node));
    }

    /// Whether a daemon is expected back that may have changes which the members lack.
    pub(crate) fn expects_back(&self, now: Instant, is_member: impl Fn(u32) -> bool) -> bool {
        let is_away = |node: &u32| !is_member(*node);
        let away = self.absent.until.iter().filter(|(node, _)| is_away(node));
        let is_unknown = |node| !self.absent.met.contains(node) && is_away(node);
        let restarted = match self.absent.gap {
            Some(Gap::Ended(at)) if self.absent.ring.iter().any(is_unknown) => Some(at + GRACE),
            _ => None,
        };
        Some(now) < away.map(|(_, until)| *until).max().max(restarted)
    }
}
