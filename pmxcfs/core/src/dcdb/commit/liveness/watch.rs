//! Finds the members that hold this one up, and decides when to continue without them.
//!
//! While this member waits, it sends one probe after another through the ring. Time counts against
//! another member only between two probes that have come back. So a ring that is slow or fails over, or
//! a pause of this process, is blamed on nobody. While one member is late, the probes are roll calls, which
//! the others answer. That tells a slow member from a silent one, and lets the waits for several overlap.
//!
//! | when a member | then |
//! |---|---|
//! | is silent, or late with changes, for [`PATIENCE`] | it is asked to give up its lease |
//! | was asked [`LEASE`] ago | callers stop waiting until it shows their changes |
//! | has no lease, is needed for a majority, and is silent or stores nothing for [`SILENCE`] | the session is degraded |
//! | has no lease, is not needed, and is silent for [`SILENCE`] during a synchronization | it is excluded |
//!
//! A member that answers is never excluded, and the syncs of a working disk get much longer: [`SLOW_DISK`] and
//! [`HUNG_DISK`].

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{
    Decision, Facts, Liveness,
    roll::Roll,
    roster::{Lease, checksum},
    stall::unforgiven,
};
use crate::{
    dcdb::{release::Feature, session::Owed},
    dfsm::{Mode, UPDATE_STEP},
    numbers::TreeVersion,
    timing::{
        ANSWER_SPACING, CROWD_PATIENCE, FEW, HUNG_DISK, JITTER, LEASE, PATIENCE, SILENCE,
        SLOW_DISK, SLOW_PROBE, STUCK, STUCK_IF_SLOW, crowd, spacing,
    },
    wire::{
        MemberId,
        control::{Called, Control},
    },
};

/// A member that has sent this many bytes is not late: its note is queued behind them.
const BUSY_BYTES: usize = 64 << 10;

/// What a member has yet to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    /// This step of a synchronization.
    Step(u8),
    /// Answer a roll call.
    Answer,
    /// Write to its disk, for a majority; with a number that grows as it does so.
    Disk(Owed, u64),
    /// Show this version, which is committed.
    Show(TreeVersion),
}

#[derive(Clone, Copy, Debug, Default)]
struct Suspect {
    /// What the member owed when the last probe came back, and for how long it has owed that.
    due: Option<Due>,
    owing: Duration,
    /// For how long it has sent nothing, as of that probe.
    silent: Duration,
    has_spoken: bool,
    /// The part of `owing` since the member was last paused. Right after a pause, it may only be
    /// answering old roll calls.
    answering: Duration,
    /// How much it has sent while it has been owing.
    bytes: usize,
    /// How much of its latest long message had arrived.
    unfinished: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Watch {
    /// Since when this member has been in no session, or in one that is not established.
    inactive_since: Option<Instant>,
    pub(super) roll: Roll,
    /// When the first probe of this wait is due, and the next one.
    first_probe: Option<Instant>,
    next_probe: Option<Instant>,
    last_return: Option<Instant>,
    /// Whether the next probe follows at once.
    has_more_to_exclude: bool,
    suspects: BTreeMap<MemberId, Suspect>,
    /// By how much each member has been late, as of when.
    lateness: BTreeMap<MemberId, (Duration, Instant)>,
}

impl Watch {
    pub(super) fn next_probe(&self) -> Option<Instant> {
        self.next_probe
    }

    pub(super) fn probed(&mut self, now: Instant, members: usize) {
        self.has_more_to_exclude = false;
        self.next_probe = self.next_probe.map(|_| now + spacing(members));
    }

    /// The time since the last probe counts against nobody.
    pub(super) fn interrupt(&mut self) {
        self.last_return = None;
    }

    pub(super) fn heard(&mut self, from: MemberId, len: usize) {
        if let Some(suspect) = self.suspects.get_mut(&from) {
            suspect.has_spoken = true;
            suspect.bytes += len;
        }
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&MemberId) -> bool) {
        self.roll.retain(&stays);
        self.suspects.retain(|member, _| stays(member));
        self.lateness.retain(|member, _| stays(member));
    }

    /// The nodes that have held this member up for `SILENCE` or longer, whatever they owe.
    pub(super) fn overdue_nodes(&self) -> impl Iterator<Item = u32> {
        let is_overdue = |suspect: &Suspect| match suspect.due {
            None => false,
            Some(Due::Answer) => suspect.silent >= SILENCE,
            Some(_) => suspect.owing >= SILENCE,
        };
        let suspects = self.suspects.iter();
        let overdue = suspects.filter(move |(_, suspect)| is_overdue(suspect));
        overdue.map(|(member, _)| member.node)
    }

    /// Counts `time` against a member, unless it has made progress since the last probe.
    fn charge(&mut self, now: Instant, member: MemberId, due: Due, time: Duration) -> Suspect {
        let suspect = self.suspects.entry(member).or_default();
        let before = suspect.due.replace(due);
        let has_spoken = std::mem::take(&mut suspect.has_spoken);
        suspect.silent = match before {
            Some(_) if !has_spoken => suspect.silent + time,
            _ => Duration::ZERO,
        };
        if before != Some(due) || suspect.bytes >= BUSY_BYTES && !matches!(due, Due::Disk(..)) {
            (suspect.owing, suspect.answering, suspect.bytes) = (Duration::ZERO, Duration::ZERO, 0);
            return *suspect;
        }
        suspect.owing += time;
        suspect.answering = match suspect.silent < PATIENCE {
            true => suspect.answering + time,
            false => Duration::ZERO,
        };
        if let Due::Show(_) = due {
            let (late, at) = self.lateness.entry(member).or_insert((Duration::ZERO, now));
            *late = unforgiven(*late, now.saturating_duration_since(*at)) + time;
            *at = now;
        }
        *suspect
    }

    /// Whether a member has been late with so many changes that it adds up.
    fn is_often_late(&self, member: MemberId, now: Instant) -> bool {
        let lateness = self.lateness.get(&member);
        lateness.is_some_and(|(late, at)| *at == now && *late >= PATIENCE)
    }
}

impl Liveness {
    /// `len` bytes of a long message have arrived. That is a sign of life: its sender cannot answer until it has sent
    /// the rest.
    pub(crate) fn handle_unfinished(&mut self, now: Instant, from: MemberId, len: usize) {
        let Some(suspect) = self.watch.suspects.get_mut(&from) else {
            return;
        };
        let before = std::mem::replace(&mut suspect.unfinished, len);
        if len != before {
            // If the count has dropped, the next message has begun.
            self.heard(now, from, len.checked_sub(before).unwrap_or(len));
        }
    }

    /// Plans the next probe, if this member has waited for others for longer than `usual`.
    pub(crate) fn plan_watch(&mut self, now: Instant, facts: Facts<'_>, usual: Duration) {
        let is_member = facts.is_member();
        // An inactive minority waits for its grace period to end, not for any of its members.
        let is_inactive =
            is_member && !facts.is_active() && !(facts.has_entered() && facts.is_offline());
        let (members, calm) = (facts.members().count(), self.congested_until());
        let watch = &mut self.watch;
        watch.inactive_since = is_inactive.then(|| watch.inactive_since.unwrap_or(now));
        let revoking = self.roster.is_revoking().then_some(now);
        // Until a poll, only the writer sees that the reports of a crowd are arriving.
        let is_visible =
            |version| crowd(members) == 0 || facts.proven().is_none_or(|it| it >= version);
        let barrier = self.lease.barrier_waits().filter(|it| is_visible(it.1));
        let waits = [
            watch.inactive_since,
            facts.callers.waiting_since(),
            revoking,
            barrier.map(|(since, _)| since),
        ];
        match waits.into_iter().flatten().min() {
            Some(since) if is_member && members > 1 => {
                let first = since + usual;
                watch.first_probe = Some(first).max(calm);
                let is_running = watch.last_return.is_some() || revoking.is_some();
                let planned = watch.next_probe.unwrap_or(first);
                let next = if is_running {
                    planned
                } else {
                    planned.max(first)
                };
                let next = calm.map_or(next, |at| next.max(at + spacing(members)));
                watch.next_probe = Some(if watch.has_more_to_exclude { now } else { next });
            }
            _ => {
                (watch.next_probe, watch.last_return) = (None, None);
                watch.suspects.clear();
            }
        }
    }

    /// Whether the synchronization will end by itself, however long that takes. It may be stuck instead if a member
    /// runs an older daemon, which can miss its start, or if a member answers roll calls and still does not take its
    /// step.
    pub(crate) fn is_merely_slow(&self, facts: Facts<'_>) -> bool {
        let is_stuck = |(member, suspect): (&MemberId, &Suspect)| {
            // A legacy daemon answers no roll call, so its silence does not show that it hangs.
            let hangs = suspect.silent * u32::from(self.knows(*member, Feature::Leases));
            matches!(suspect.due, Some(Due::Step(_)))
                && (suspect.answering >= STUCK || suspect.owing >= STUCK_IF_SLOW + hangs)
        };
        facts.is_member()
            && (facts.members()).all(|member| self.roster.expects_synchronization(member))
            && !self.watch.suspects.iter().any(is_stuck)
    }

    /// Whether this member has been waiting for another one for so long that it checks on all.
    pub(crate) fn is_calling_roll(&self) -> bool {
        let is_late = |suspect: &Suspect| match suspect.due {
            None | Some(Due::Answer) => false,
            Some(_) => suspect.owing.max(suspect.silent) >= PATIENCE / 2,
        };
        self.roster.is_revoking() || self.watch.suspects.values().any(is_late)
    }

    /// The members that must answer this one's next probe.
    pub(super) fn called(&self, now: Instant, facts: Facts<'_>) -> Called {
        match crowd(facts.members().count()) {
            _ if !self.is_calling_roll() => Called::NONE,
            0 => Called::ALL,
            _ => Called::of(self.watched(now, facts).into_keys()),
        }
    }

    /// Whether this member of a crowd can leave the watch to others: if a few of them have begun it first, or if it
    /// waits only for leases that they have revoked, and will let expire.
    pub(super) fn is_watched_by_others(&self, now: Instant, facts: Facts<'_>) -> bool {
        let members = facts.members().count();
        let is_at_work = |by| {
            by != facts.own()
                && self
                    .watch
                    .roll
                    .was_heard(now, by, 2 * spacing(members) + JITTER)
        };
        let is_watched = |member| matches!(self.roster.lease(member), Some(Lease::Revoked(it)) if is_at_work(it.by));
        crowd(members) > 0 && {
            // Members without a lease also probe for their readers.
            let probing = self.watch.roll.probing(now, 2 * spacing(members));
            let is_taken = self.watch.last_return.is_none()
                && !self.is_calling_roll()
                && self
                    .watch
                    .first_probe
                    .is_some_and(|at| now < at + CROWD_PATIENCE)
                && probing.filter(|it| self.keeps_up(*it)).count() >= FEW;
            let awaited = self.awaited(facts);
            is_taken || !awaited.is_empty() && awaited.into_keys().all(is_watched)
        }
    }

    /// The members that owe this one something: those for which it waits, and during a roll call all that know roll
    /// calls. In a crowd, an answer to any member counts for a while.
    fn watched(&self, now: Instant, facts: Facts<'_>) -> BTreeMap<MemberId, Due> {
        let mut watched = self.awaited(facts);
        if self.is_calling_roll() {
            let valid = ANSWER_SPACING * crowd(facts.members().count());
            let is_called = |it: &MemberId| {
                self.knows(*it, Feature::Leases) && !self.watch.roll.was_heard(now, *it, valid)
            };
            for member in facts.members().filter(is_called) {
                watched.entry(member).or_insert(Due::Answer);
            }
        }
        watched.remove(&facts.own());
        watched
    }

    /// The members for which this one waits.
    fn awaited(&self, facts: Facts<'_>) -> BTreeMap<MemberId, Due> {
        let (dfsm, callers) = (&facts.dfsm, facts.callers);
        let Some(session) = facts.entered() else {
            let (step, members) = dfsm.awaited();
            let owes_step = |member| (member, Due::Step(step));
            return members.into_iter().map(owes_step).collect();
        };
        let version = callers.first_version().unwrap_or_default();
        let is_inactive = !facts.is_active() && !facts.is_offline();
        let mut due = BTreeMap::new();
        // Readers without a lease wait for the commit of other members' changes.
        let to_commit = version.max(
            self.lease
                .barrier_waits()
                .map_or(TreeVersion::ZERO, |(_, version)| version),
        );
        if is_inactive || to_commit > TreeVersion::ZERO || callers.wanted() > TreeVersion::ZERO {
            let must_sync = |member| self.must_sync(session, member);
            let storing = session.storing(to_commit, callers.wanted(), must_sync);
            due.extend(storing.map(|(member, owed, mark)| (member, Due::Disk(owed, mark))));
            // Disks that are no slower than this one are not to blame. But with a failed disk, this member has to
            // find out whether another one hangs.
            if due.contains_key(&facts.own()) && !self.failed_disks.contains(facts.own()) {
                due.clear();
            }
            // A member that still waits for the tree is not to blame either: watch the sender of the updates instead.
            let updater = due.keys().find_map(|member| dfsm.updater_of(*member));
            due.retain(|member, _| dfsm.updater_of(*member).is_none());
            due.extend(updater.map(|member| (member, Due::Step(UPDATE_STEP))));
        }
        if version <= session.committed() {
            for member in session.late(version, |member| self.is_awaited(member)) {
                // A change is more urgent than an `fsync`.
                if due.get(&member) != Some(&Due::Step(UPDATE_STEP)) {
                    due.insert(member, Due::Show(version));
                }
            }
        }
        due
    }

    /// A probe has come back after `round_trip`, so this member has read what the others sent before it.
    pub(super) fn judge_members(&mut self, now: Instant, facts: Facts<'_>, round_trip: Duration) {
        if self.watch.next_probe.is_none() {
            return;
        }
        let mut most = spacing(facts.members().count());
        if round_trip <= SLOW_PROBE {
            most += JITTER;
        }
        let last = self.watch.last_return.replace(now);
        let last = last.filter(|at| Some(*at) >= self.congested_until());
        let time = last.map_or(Duration::ZERO, |at| most.min(now - at));
        self.age_revocations(time);
        let watched = self.watched(now, facts);
        for (member, suspect) in &mut self.watch.suspects {
            suspect.due.take_if(|_| !watched.contains_key(member));
        }
        let (mut given_up, mut excluded) = (Vec::new(), None);
        for (member, due) in watched {
            let suspect = self.watch.charge(now, member, due, time);
            if suspect.silent >= SILENCE {
                self.roster.found_silent(member, suspect.silent);
            }
            let (late, is_given_up) = self.weigh(member, due, &suspect);
            let is_late = late >= PATIENCE || self.watch.is_often_late(member, now);
            match self.roster.lease(member) {
                _ if !self.knows(member, Feature::Leases) => {}
                None if is_late => {
                    let id = u64::from(facts.own().node) << 32 ^ self.lease.probes_sent();
                    self.send(Control::Revoke { member, id });
                }
                None | Some(Lease::Revoked(_)) => {}
                Some(_) if self.may_exclude(facts, member, due) => {
                    self.watch.has_more_to_exclude = *excluded.get_or_insert(member) != member;
                }
                Some(_) => given_up.extend(is_given_up.then_some(member)),
            }
        }
        // One at a time, since the majority may need the second one once the first is gone.
        if let Some(member) = excluded {
            let among = checksum(facts.members());
            self.send(Control::Exclude { member, among });
        }
        let others = facts.members().filter(|member| !given_up.contains(member));
        if !given_up.is_empty() && !facts.is_majority(others) && self.may_degrade(facts) {
            self.decisions.push_back(Decision::Degrade);
        }
    }

    fn age_revocations(&mut self, time: Duration) {
        for (member, revocation) in self.roster.revocations() {
            // The first probe shows that the revocation has reached the member's host.
            let is_first = revocation.age.is_zero();
            revocation.age += if is_first {
                Duration::from_nanos(1)
            } else {
                time
            };
            if revocation.age > LEASE {
                let id = revocation.id;
                let expire = Control::Expire { member, id };
                self.decisions.push_back(Decision::Send(expire));
            }
        }
    }

    /// Returns how late a member counts as for its lease, and whether the majority should stop waiting for its disk.
    fn weigh(&self, member: MemberId, due: Due, suspect: &Suspect) -> (Duration, bool) {
        let limit = match due {
            Due::Step(_) | Due::Answer => return (suspect.silent, false),
            Due::Show(_) => return (suspect.owing.max(suspect.silent), false),
            Due::Disk(Owed::Change, _) => SILENCE,
            Due::Disk(..) if self.stays_without_disk(member) => SILENCE,
            // Each session that fails in this way gives the next one twice the time.
            Due::Disk(Owed::Promise, _) => HUNG_DISK.min(SLOW_DISK * self.degraded.factor()),
            Due::Disk(Owed::Sync, _) => HUNG_DISK,
        };
        // Lateness starts `SILENCE` before the limit, so that the lease expires at about the time of the limit.
        let late = suspect.owing.saturating_sub(limit - SILENCE);
        let is_given_up = suspect.owing >= limit || self.roster.is_silent(member);
        (late.max(suspect.silent), is_given_up)
    }

    /// Whether a member may be excluded. It would miss changes, so the others must be certain that it has none that
    /// they lack, and must be a majority without it. Otherwise they wait, as the C daemon does.
    fn may_exclude(&self, facts: Facts<'_>, member: MemberId, due: Due) -> bool {
        let holds_up_round = match facts.mode() {
            Mode::StartSync => true,
            Mode::Synced => due == Due::Step(UPDATE_STEP),
            _ => false,
        };
        let others = || facts.members().filter(|other| *other != member);
        holds_up_round
            && self.roster.has_used_up_its_time(member)
            && facts.dfsm.app().has_running_tree()
            && facts.is_majority(others())
            // A daemon that has not said hello would ignore the exclusion, and keep waiting.
            && others().all(|other| self.knows(other, Feature::Leases))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_stutters_is_not_stuck() {
        let (mut watch, now) = (Watch::default(), corosync_os::clock::now());
        let (member, time) = (MemberId { node: 1, pid: 1 }, Duration::from_millis(100));
        let mut answering = |every: u32| {
            let charge = |probe: u32| {
                if probe.is_multiple_of(every) {
                    watch.heard(member, 40);
                }
                watch.charge(now, member, Due::Step(2), time).answering
            };
            (0..200).map(charge).max()
        };
        assert!(answering(25) < Some(STUCK));
        assert!(answering(2) >= Some(STUCK));
    }

    #[test]
    fn member_that_answers_is_not_silent_however_long_it_owes() {
        let (mut watch, now) = (Watch::default(), corosync_os::clock::now());
        let (member, due) = (MemberId { node: 1, pid: 1 }, Due::Step(2));
        let charge = |watch: &mut Watch| {
            let suspect = watch.charge(now, member, due, LEASE);
            (suspect.owing, suspect.silent)
        };
        assert_eq!(charge(&mut watch), (Duration::ZERO, Duration::ZERO));
        assert_eq!(charge(&mut watch), (LEASE, LEASE));
        watch.heard(member, 40);
        assert_eq!(charge(&mut watch), (2 * LEASE, Duration::ZERO));
        watch.heard(member, BUSY_BYTES);
        assert_eq!(charge(&mut watch), (Duration::ZERO, Duration::ZERO));
    }
}
