//! What the members of a broken ring deliver before they see the new one.

use std::collections::BTreeSet;

use super::{Entry, Event, Group, Net, Node, node_of};
use rng::Rng;

/// For at most so many of its reads, a process does not yet learn of the ring that follows a gap.
const READS_BEFORE_CHANGE: u64 = 60;

impl Net {
    /// Sets whether a host may send while it lacks earlier messages. If the ring breaks then, those that
    /// stay together deliver their own messages without the earlier ones.
    pub(crate) fn set_gaps(&mut self, has_gaps: bool) {
        self.has_gaps = has_gaps;
    }

    /// Lets only this host receive messages, or all again.
    pub(crate) fn set_only_receiver(&mut self, node: Option<Node>) {
        self.only_receiver = node;
    }

    /// Delivers everything that any member of the same old ring has received, and then what any of them
    /// has sent after that.
    pub(super) fn recover(&mut self, members: &BTreeSet<Node>, rng: &mut Rng) {
        for node in members {
            let Some(ring) = self.hosts[*node].ring else {
                continue;
            };
            let together = members.iter().copied();
            let together = together.filter(|at| self.hosts[*at].ring == Some(ring));
            let together: Vec<Node> = together.collect();
            let received = together.iter().map(|at| self.hosts[*at].received);
            let received = received.max().unwrap_or(0);
            while self.hosts[*node].delivered < received {
                self.hand_out(*node);
            }
            if self.has_gaps {
                self.deliver_after_gap(*node, ring, &together, rng);
            }
        }
    }

    fn deliver_after_gap(&mut self, node: Node, ring: usize, together: &[Node], rng: &mut Rng) {
        let (start, mut is_breaking) = (self.hosts[node].delivered, false);
        for seq in start..self.rings[ring].log.len() {
            let (Entry::Data(_, from, _) | Entry::Join(_, from) | Entry::Leave(_, from)) =
                self.rings[ring].log[seq];
            if !together.contains(&node_of(from)) {
                continue;
            }
            let host = &mut self.hosts[node];
            if host.delivered < seq && !std::mem::replace(&mut is_breaking, true) {
                host.reads_before_change = rng.below(READS_BEFORE_CHANGE);
                for group in Group::ALL {
                    host.events[group as usize].push_back(Event::Breaking);
                }
            }
            host.delivered = seq;
            self.hand_out(node);
        }
    }
}
