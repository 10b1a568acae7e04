//! Congestion: when most members are late, the ring or their machines are slow, so no single member counts as late.
//!
//! Probes, roll calls and polls would only make them later. So a member sends none while many answers are arriving.
//! The members that answer last are as healthy as the others, so they get twice the time that most have needed. In a
//! healthy group that is a few milliseconds, and a member that hangs is found as soon as ever.
//!
//! # Large groups
//!
//! Each message in the ring costs every node some CPU time, so a step that all members take costs
//! the square of their number. A group of six or more members therefore follows these rules, here
//! and in other modules:
//!
//! - Late answers: While more than four answers are outstanding and keep arriving, a member sends
//!   no probe or poll. The members that answer last get twice the time that half of all members
//!   have needed, up to 5 s.
//! - Probes: A member puts off its first probe for up to 2 s while four others are probing. It
//!   sends no probe for a lease that another member has revoked, as long as it hears the revoking
//!   member.
//! - Roll calls: They name the members that must answer: those for which the sender is waiting, and
//!   those that have not been heard for a while (`Limits::answer_lasts`). So one answer serves all
//!   members that are calling the roll.
//! - Lost datagrams: If up to four direct reports are missing, the writer pings those members, and
//!   repeats its commit.
//! - Fallback on the ring: The writer polls once its probes have found a late member, or if only
//!   members without a lease are missing. Otherwise the writer and the other members wait 2 s
//!   longer before they poll.
//! - Slow members: Direct notes are used as long as all members answer pings, also those without a
//!   lease. A member without a lease gets only 20 ms longer to report than the others.
//! - Notes in the ring: A member sends no note just for a promise or a copy that a majority has
//!   reported already.
//! - History of files: In a cluster of nine or more, a fetch that no reader waits for asks only
//!   four to six nodes.
//! - New sessions: The paths of the last session are kept. Changes wait for the remaining paths
//!   while other members' addresses are arriving, or for at most 2 s while updates are. A member
//!   that has just joined gets a second for its address.
//! - Changes of membership: If one interrupts a synchronization, the group waits 5 ms for each
//!   member beyond five, in case more changes follow. So daemons that start together share one
//!   synchronization.

use std::time::{Duration, Instant};

use super::Facts;
use crate::{
    dcdb::session::Stage,
    timing::{CONGESTION_MAX, FEW, Limits},
};

/// What this member has been waiting for the longest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// This step of a synchronization.
    Step(u8),
    Session(Stage),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Congestion {
    /// The wait, and how many members have yet to answer.
    wait: Option<(Wait, usize)>,
    /// When that last changed.
    moved_at: Option<Instant>,
    /// For how long most members have owed their answer.
    took: Duration,
    until: Option<Instant>,
}

impl Congestion {
    /// Until when no time counts against any member.
    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Notes how the answers arrive for which this member waits. Returns whether one of many has just arrived.
    pub(super) fn update(&mut self, now: Instant, facts: Facts<'_>) -> bool {
        let wait = facts.member.limits().is_large.then(|| longest_wait(facts));
        self.observe(now, wait.flatten(), facts.member.members().count())
    }

    fn observe(&mut self, now: Instant, wait: Option<(Wait, usize)>, members: usize) -> bool {
        if self.wait == wait {
            return false;
        }
        // One long gap is a failover or a pause of this process, and says nothing about the others.
        let last = self.moved_at.replace(now).unwrap_or(now);
        let gap = Limits::new(members).spacing.min(now - last);
        let before = std::mem::replace(&mut self.wait, wait);
        let many = before.filter(|(_, count)| *count > FEW);
        if let Some((what, count)) = many {
            let is_for_disks = matches!(what, Wait::Session(Stage::Promise | Stage::Sync(_)));
            if 2 * count > members && !is_for_disks {
                self.took += gap;
            }
            let until = now + CONGESTION_MAX.min(2 * self.took);
            self.until = self.until.max(Some(until));
        }
        if before.map(|it| it.0) != wait.map(|it| it.0) {
            self.took = Duration::ZERO;
        }
        many.is_some()
    }
}

/// What this member has been waiting for the longest, and from how many members.
fn longest_wait(facts: Facts<'_>) -> Option<(Wait, usize)> {
    let Some(session) = facts.member.entered() else {
        let (step, members) = facts.member.dfsm.awaited();
        return Some((Wait::Step(step), members.len()));
    };
    let barrier = facts.lease.barrier_waits().map(|(_, version)| version);
    let stage = match facts.callers.first_sync() {
        _ if !facts.member.is_active() => Stage::Promise,
        Some(version) => Stage::Sync(version),
        None => session.stage(facts.callers.first_version().or(barrier)?),
    };
    Some((Wait::Session(stage), session.lacking(stage).count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For how many milliseconds after the last of these times none of 20 members counts as late. Each time comes with the
    /// number of answers that are outstanding then.
    fn allowance(answers: &[(u64, usize)]) -> u128 {
        let (mut congestion, start) = (Congestion::default(), corosync_os::clock::now());
        let mut now = start;
        for (ms, count) in [(0, 20)].iter().chain(answers) {
            now = start + Duration::from_millis(*ms);
            congestion.observe(now, Some((Wait::Step(1), *count)), 20);
        }
        (congestion.until.unwrap() - now).as_millis()
    }

    #[test]
    fn last_members_get_twice_the_time_of_most() {
        assert_eq!(allowance(&[(2, 12), (4, 1)]), 8);
        assert_eq!(allowance(&[(200, 16), (400, 12), (600, 1)]), 1200);
    }

    #[test]
    fn late_minority_and_a_single_stall_give_little_time() {
        assert_eq!(allowance(&[(2, 9), (1000, 8), (2000, 7)]), 4);
        assert_eq!(allowance(&[(9000, 1)]), 500);
    }
}
