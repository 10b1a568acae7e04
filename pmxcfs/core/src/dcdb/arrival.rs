//! When a daemon that has just connected joins the groups of a large cluster.
//!
//! Each join starts a synchronization, and changes wait for it. If hosts boot faster than the cluster synchronizes, no
//! change would be confirmed until the last one is up. So new daemons queue in a separate group, which costs the others
//! nothing:
//!
//! 1. A daemon waits for quorum, which shows that its host has joined the ring. A merge of rings would bypass the queue.
//! 2. It enters the queue. If other daemons are in it, it waits until one of them leaves.
//! 3. It joins the cluster, together with all others that have waited.
//! 4. Once it is writable, it stays in the queue for twice as long as that has taken. The changes that have piled up
//!    meanwhile need about as long as the synchronization.
//!
//! A daemon that arrives alone does not wait, and none waits for longer than [`QUEUE_WAIT`]. No daemon stays in the queue of
//! a cluster whose members are no majority, since those need the others.
//!
//! No guarantee depends on this: to the other members, a daemon that waits is one that has not started yet.

use std::time::Instant;

use super::lineage::election::Votes;
use crate::{
    group::{GroupEvent, GroupName},
    timing::{Limits, QUEUE_WAIT},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The node list is not known yet.
    #[default]
    Unconnected,
    AwaitsQuorum {
        until: Instant,
    },
    Queued {
        until: Instant,
    },
    Joining {
        since: Instant,
    },
    Writable {
        until: Instant,
    },
    Done,
}

/// The progress of one daemon; see the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Arrival {
    stage: Stage,
    votes: Votes,
}

impl Arrival {
    /// Handles an event of the messaging daemon.
    pub fn handle_event(&mut self, now: Instant, event: &GroupEvent) {
        if let GroupEvent::NodeList(list) = event {
            self.votes = list.into();
        }
        self.stage = match (self.stage, event) {
            (_, GroupEvent::Disconnected { .. }) => Stage::Unconnected,
            (Stage::Unconnected, GroupEvent::NodeList(list)) => {
                match Limits::new(list.nodes.len()).is_large {
                    true => Stage::AwaitsQuorum {
                        until: now + QUEUE_WAIT,
                    },
                    false => Stage::Done,
                }
            }
            (Stage::AwaitsQuorum { until }, GroupEvent::Quorum { quorate: true, .. }) => {
                Stage::Queued { until }
            }
            (
                Stage::Queued { .. },
                GroupEvent::Confchg {
                    group: GroupName::Arrivals,
                    members,
                    left,
                    ..
                },
            ) if members.len() == 1 || !left.is_empty() => Stage::Joining { since: now },
            (
                Stage::Joining { .. } | Stage::Writable { .. },
                GroupEvent::Confchg {
                    group: GroupName::Config,
                    members,
                    ..
                },
            ) if !self.votes.is_majority(members.iter().map(|it| it.node)) => Stage::Done,
            (stage, _) => stage,
        };
    }

    /// Lets time pass. To be called at the [deadline](Self::deadline), and when this node becomes writable.
    pub fn advance(&mut self, now: Instant, is_writable: bool) {
        if self.deadline().is_some_and(|at| now >= at) {
            self.stage = Stage::Done;
        } else if let Stage::Joining { since } = self.stage
            && is_writable
        {
            let until = (since + QUEUE_WAIT).min(now + 2 * (now - since));
            self.stage = Stage::Writable { until };
        }
    }

    /// When the current stage ends at the latest.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Unconnected | Stage::Done => None,
            Stage::Joining { since } => Some(since + QUEUE_WAIT),
            Stage::AwaitsQuorum { until } | Stage::Queued { until } | Stage::Writable { until } => {
                Some(until)
            }
        }
    }

    /// Whether this daemon must be a member of [`GroupName::Arrivals`].
    #[must_use]
    pub fn is_in_queue(&self) -> bool {
        matches!(
            self.stage,
            Stage::Queued { .. } | Stage::Joining { .. } | Stage::Writable { .. }
        )
    }

    /// Whether it may join the other groups.
    #[must_use]
    pub fn may_join(&self) -> bool {
        matches!(
            self.stage,
            Stage::Joining { .. } | Stage::Writable { .. } | Stage::Done
        )
    }
}

#[cfg(test)]
mod tests {
    use std::{ops::RangeInclusive, time::Duration};

    use super::*;
    use crate::group::{MemberId, NodeInfo, NodeList};

    const SECOND: Duration = Duration::from_secs(1);

    fn nodes(count: u32) -> GroupEvent {
        let node = |id| NodeInfo {
            id,
            name: format!("n{id}"),
            votes: 1,
            ring0_addr: None,
        };
        GroupEvent::NodeList(NodeList {
            nodes: (1..=count).map(node).collect(),
            ..NodeList::default()
        })
    }

    fn quorum(quorate: bool) -> GroupEvent {
        let members = Vec::new();
        GroupEvent::Quorum { quorate, members }
    }

    fn change(group: GroupName, members: RangeInclusive<u32>, left: Option<u32>) -> GroupEvent {
        let member = |node| MemberId { node, pid: 1 };
        GroupEvent::Confchg {
            group,
            members: members.map(member).collect(),
            left: left.into_iter().map(member).collect(),
            joined: Vec::new(),
        }
    }

    /// A daemon of a cluster of nine that has entered a queue with these members, and the time of that.
    fn queued_with(members: RangeInclusive<u32>) -> (Arrival, Instant) {
        let (mut arrival, now) = (Arrival::default(), corosync_os::clock::now());
        let entry = change(GroupName::Arrivals, members, None);
        for event in [nodes(9), quorum(true), entry] {
            arrival.handle_event(now, &event);
        }
        (arrival, now)
    }

    /// Whether it is in the queue, and whether it may join.
    fn state(arrival: &Arrival) -> (bool, bool) {
        (arrival.is_in_queue(), arrival.may_join())
    }

    #[test]
    fn only_a_large_cluster_waits_for_quorum_and_does_so_after_each_connection() {
        let (mut arrival, now) = (Arrival::default(), corosync_os::clock::now());
        arrival.handle_event(now, &nodes(5));
        assert_eq!(state(&arrival), (false, true));
        arrival.handle_event(now, &nodes(6));
        assert_eq!(state(&arrival), (false, true));
        let reason = String::new();
        for event in [GroupEvent::Disconnected { reason }, nodes(6), quorum(false)] {
            arrival.handle_event(now, &event);
            assert_eq!(state(&arrival), (false, false));
        }
        arrival.advance(now + QUEUE_WAIT, false);
        assert_eq!(state(&arrival), (false, true));
    }

    #[test]
    fn first_daemon_joins_at_once_and_leaves_changes_twice_the_time_that_it_has_taken() {
        let (mut arrival, now) = queued_with(9..=9);
        arrival.handle_event(now, &change(GroupName::Config, 5..=9, None));
        for (seconds, is_writable) in [(0, false), (1, false), (2, true), (3, true)] {
            arrival.advance(now + seconds * SECOND, is_writable);
            assert_eq!(state(&arrival), (true, true));
        }
        assert_eq!(arrival.deadline(), Some(now + 6 * SECOND));
        arrival.advance(now + 6 * SECOND, true);
        assert_eq!(state(&arrival), (false, true));
    }

    #[test]
    fn later_daemons_wait_until_one_leaves() {
        let (mut arrival, now) = queued_with(7..=8);
        arrival.handle_event(now, &change(GroupName::Arrivals, 7..=9, None));
        assert_eq!(state(&arrival), (true, false));
        arrival.handle_event(now, &change(GroupName::Arrivals, 8..=9, Some(7)));
        assert_eq!(state(&arrival), (true, true));
    }

    #[test]
    fn daemon_that_hangs_or_stays_read_only_holds_up_the_others_for_a_limited_time() {
        for members in [8..=9, 9..=9] {
            let (mut arrival, now) = queued_with(members);
            arrival.advance(now + QUEUE_WAIT - SECOND, false);
            assert!(arrival.is_in_queue());
            arrival.advance(now + QUEUE_WAIT, false);
            assert_eq!((state(&arrival), arrival.deadline()), ((false, true), None));
        }
    }

    #[test]
    fn minority_keeps_nobody_waiting() {
        for is_writable in [false, true] {
            let (mut arrival, now) = queued_with(9..=9);
            arrival.advance(now + SECOND, is_writable);
            arrival.handle_event(now + SECOND, &change(GroupName::Config, 6..=9, None));
            assert_eq!(state(&arrival), (false, true));
        }
    }
}
