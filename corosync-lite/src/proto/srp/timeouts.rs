//! What each member has announced about the time after which it gives up quorum.
//!
//! The announcement is in the field `guarantee` of every message, which Corosync ignores. It is noted on
//! delivery, and kept for members that move on to the next ring together, as those are the same processes.

use std::time::Duration;

use super::Srp;
use crate::wire::srp::{Mcast, NodeId};

/// The highest byte of an announcement; the others are milliseconds.
const MARK: i32 = 0x51 << 24;
const MILLIS_MAX: i32 = (1 << 24) - 1;

/// How a node treats silent members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timeouts {
    /// As Corosync: it waits for `token` and `consensus`, and stays quorate for that long.
    Corosync,
    /// It leaves a ring this long after it was cut off from the majority.
    StepsDown(Duration),
}

impl Timeouts {
    /// Those of the sender of a message.
    pub(super) fn of(mcast: &Mcast) -> Self {
        if mcast.guarantee & !MILLIS_MAX == MARK {
            let millis = (mcast.guarantee & MILLIS_MAX).unsigned_abs();
            Self::StepsDown(Duration::from_millis(millis.into()))
        } else {
            Self::Corosync
        }
    }

    /// The value of `guarantee` that announces them.
    pub(super) fn encode(self) -> i32 {
        let Self::StepsDown(after) = self else {
            return 0;
        };
        MARK | i32::try_from(after.as_millis()).map_or(MILLIS_MAX, |it| it.min(MILLIS_MAX))
    }
}

impl Srp {
    /// Sets what this node announces.
    pub(crate) fn set_timeouts(&mut self, own: Timeouts) {
        self.own_timeouts = Some(own);
    }

    /// What a node has announced, or `None` if no message of it has been delivered yet.
    pub(crate) fn timeouts_of(&self, node: NodeId) -> Option<Timeouts> {
        if node == self.node {
            return self.own_timeouts;
        }
        self.timeouts.get(&node).copied()
    }

    /// Notes the announcement in a delivered message.
    pub(super) fn note_timeouts(&mut self, sender: NodeId, timeouts: Timeouts) {
        if self.installed_members.contains(&sender) {
            self.timeouts.insert(sender, timeouts);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{super::hold::ASKS, *};
    use crate::wire::srp::{Header, RingId, SeqNo};

    fn announced(announcement: u32, guarantee: i32) -> Timeouts {
        Timeouts::of(&Mcast {
            header: Header::new(NodeId(1), NodeId::NONE),
            system_from: NodeId(1),
            seq: SeqNo::ZERO,
            this_seqno: 0,
            ring: RingId::default(),
            announcement,
            guarantee,
            body: Bytes::new(),
        })
    }

    #[test]
    fn both_kinds_of_sender_are_told_apart() {
        for guarantee in [0, 1, 2, -1] {
            assert_eq!(announced(0, guarantee), Timeouts::Corosync);
        }
        let steps_down = Timeouts::StepsDown(Duration::from_millis(2800));
        assert_eq!(steps_down.encode(), 0x5100_0af0);
        assert_eq!(announced(0, 0x5100_0af0), steps_down);
        assert_eq!(announced(ASKS, 0x5100_0af0), steps_down);
        assert_eq!(Timeouts::StepsDown(Duration::MAX).encode(), 0x51ff_ffff);
    }
}
