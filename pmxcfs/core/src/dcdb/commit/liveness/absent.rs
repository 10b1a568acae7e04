//! Which members are expected back, because they have left only to start a synchronization over.
//!
//! Such a member may have changes that the others lack, and has not stopped. A daemon that has died is not waited for.

use std::{collections::BTreeMap, time::Instant};

use super::{Facts, Liveness};
use crate::timing::AWAY;

/// By node, until when its daemon is expected.
#[derive(Clone, Debug, Default)]
pub(super) struct Absent(BTreeMap<u32, Instant>);

impl Absent {
    pub(super) fn handle_ring(&mut self, ring: &[u32]) {
        self.0.retain(|node, _| ring.contains(node));
    }

    pub(super) fn expect(&mut self, now: Instant, node: u32) {
        self.0.insert(node, now + AWAY);
    }
}

impl Liveness {
    /// A majority that is serving has won an election, and goes on without the absent.
    pub(crate) fn forget_absent(&mut self) {
        self.absent = Absent::default();
    }

    /// This node has write bits in its session, and so all that the members have brought.
    pub(crate) fn handle_serving(&mut self, facts: Facts<'_>) {
        let is_back = |node: &u32| facts.members().any(|member| member.node == *node);
        self.absent.0.retain(|node, _| !is_back(node));
    }

    /// Whether a daemon is expected back that may have changes which the members lack.
    pub(crate) fn expects_back(&self, now: Instant, facts: Facts<'_>) -> bool {
        let is_away = |node: &u32| facts.members().all(|member| member.node != *node);
        let mut absent = self.absent.0.iter();
        absent.any(|(node, until)| now < *until && is_away(node))
    }
}
