//! Who has answered the roll calls, whichever member has sent them.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    dcdb::commit::member::LocalMember,
    timing::PATIENCE,
    wire::{MemberId, control::Called},
};

/// The first and the last roll call that a member has not answered.
#[derive(Clone, Copy, Debug)]
struct Missed {
    first: Instant,
    last: Instant,
}

impl Missed {
    fn hangs(self) -> bool {
        self.last >= self.first + PATIENCE
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Roll {
    heard_at: BTreeMap<MemberId, Instant>,
    probed_at: BTreeMap<MemberId, Instant>,
    missed: BTreeMap<MemberId, Missed>,
}

impl Roll {
    pub(super) fn probed(
        &mut self,
        now: Instant,
        own: &LocalMember,
        from: MemberId,
        called: Called,
    ) {
        self.probed_at.insert(from, now);
        let is_called =
            |member: &MemberId| called.contains(*member) && *member != from && *member != own.own();
        for member in own.members().filter(is_called) {
            // A member may leave the last roll call of a series unanswered, if it has just sent a probe.
            let series = self.missed.get(&member);
            let series = series.filter(|it| it.hangs() || now < it.last + PATIENCE);
            let first = series.map_or(now, |it| it.first);
            self.missed.insert(member, Missed { first, last: now });
        }
    }

    pub(super) fn heard(&mut self, now: Instant, from: MemberId) {
        self.heard_at.insert(from, now);
        self.missed.remove(&from);
    }

    pub(super) fn was_heard(&self, now: Instant, member: MemberId, within: Duration) -> bool {
        self.heard_at
            .get(&member)
            .is_some_and(|at| now < *at + within)
    }

    /// The members that have sent a probe within this time.
    pub(super) fn probing(&self, now: Instant, within: Duration) -> impl Iterator<Item = MemberId> {
        let recent = self
            .probed_at
            .iter()
            .filter(move |(_, at)| now < **at + within);
        recent.map(|(member, _)| *member)
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&MemberId) -> bool) {
        self.heard_at.retain(|member, _| stays(member));
        self.probed_at.retain(|member, _| stays(member));
        self.missed.retain(|member, _| stays(member));
    }

    pub(super) fn is_any_hanging(&self) -> bool {
        self.missed.values().any(|it| it.hangs())
    }

    /// Whether a synchronization would hold up a healthy member: for example, this is n3, n2 hangs, and n1 does not.
    pub(super) fn would_block_others(&self, own: &LocalMember) -> bool {
        let hangs = |member| self.missed.get(&member).is_some_and(|it| it.hangs());
        let others = || own.members().filter(|member| *member != own.own());
        others().any(hangs) && !others().all(hangs)
    }
}
