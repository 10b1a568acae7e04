//! Votequorum, as far as it decides who has quorum once a ring has formed.

use pmxcfs::group::is_lowered_by_hand;

use crate::event::Shape;

/// What the messaging daemon of one host knows.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Quorum {
    expected: u32,
    pub(crate) is_quorate: bool,
    /// Only with `last_man_standing`: the expected votes that were last set on this host, by its file or by hand.
    barrier: u32,
    /// Likewise: whether the expected votes go back to a command, on whichever host.
    is_by_hand: bool,
}

/// A ring that has just formed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ring<'a> {
    /// What its hosts knew before.
    pub(crate) hosts: &'a [Quorum],
    pub(crate) votes: u32,
    pub(crate) has_lost_nodes: bool,
    pub(crate) has_lowest_node: bool,
}

impl Quorum {
    /// After a boot.
    pub(crate) fn new(shape: Shape) -> Self {
        Self {
            expected: shape.listed() + shape.device_votes(),
            is_quorate: false,
            barrier: shape.listed(),
            is_by_hand: false,
        }
    }

    /// After the expected votes were set to those that are present.
    pub(crate) fn forced(shape: Shape, present: u32) -> Self {
        let is_by_hand = shape == Shape::LastManStanding;
        Self {
            expected: present,
            is_quorate: true,
            barrier: if is_by_hand { present } else { shape.listed() },
            is_by_hand,
        }
    }

    /// What this host knows in a new ring. The window of `last_man_standing` passes at once.
    pub(crate) fn in_ring(self, shape: Shape, ring: Ring<'_>) -> Self {
        // A host that joins a quorate one takes over its expected votes.
        let known = ring.hosts.iter();
        let highest = known.map(|it| (it.is_quorate, it.expected, it.is_by_hand));
        let (was_quorate, expected, is_by_hand) = highest.max().unwrap_or_default();
        let expected = expected.max(ring.votes);
        let is_quorate = match shape {
            // `wait_for_all`
            Shape::TwoNode => was_quorate || ring.votes == expected,
            Shape::TieBreaker if 2 * ring.votes == shape.listed() => {
                ring.has_lowest_node || expected < shape.listed()
            }
            _ => 2 * ring.votes > expected,
        };
        let shrinks = shape == Shape::LastManStanding && is_quorate && ring.has_lost_nodes;
        let is_whole = expected >= shape.listed() && is_quorate;
        Self {
            expected: if shrinks { ring.votes } else { expected },
            is_quorate,
            barrier: if is_whole {
                shape.listed()
            } else {
                self.barrier
            },
            is_by_hand: is_by_hand && !is_whole,
        }
    }

    /// Whether another partition may have quorum too.
    pub(crate) fn is_forced(self, shape: Shape) -> bool {
        let is_by_hand = self.is_by_hand || shape != Shape::LastManStanding;
        shape == Shape::TwoNode || is_by_hand && self.expected < shape.listed()
    }

    /// Whether an administrator has given quorum to just these hosts.
    pub(crate) fn is_forced_here(self, shape: Shape) -> bool {
        self.is_forced(shape) && (shape != Shape::LastManStanding || self.expected == self.barrier)
    }

    /// What the daemon concludes from the numbers that it can read.
    pub(crate) fn looks_forced(self, shape: Shape) -> bool {
        let last_set = (shape == Shape::LastManStanding).then_some(self.barrier);
        shape == Shape::TwoNode || is_lowered_by_hand(self.expected, last_set, shape.listed())
    }
}
