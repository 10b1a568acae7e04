//! The failure detector: finds the members that delay this one, and decides when to continue without them.
//!
//! While this member waits, it sends one probe after another through the ring. Time counts against
//! another member only between two probes that have come back. So a ring that is slow or fails over, or
//! a pause of this process, counts against no member. While one member is late, the probes are roll calls, which
//! the others answer. That distinguishes a slow member from a silent one, and lets the waits for several overlap.
//!
//! | when a member | then |
//! |---|---|
//! | is silent, or late with changes, for [`PATIENCE`] | it is asked to give up its lease |
//! | was asked [`LEASE`](crate::timing::LEASE) ago | callers stop waiting until it shows their changes |
//! | has no lease, is needed for a majority, and is silent or stores nothing for [`SILENCE`] | the session is degraded, or falls back |
//! | has no lease, is not needed, and is silent for [`SILENCE`] during a synchronization | it is excluded |
//!
//! A member that answers is never excluded, and the syncs of a working disk get much longer: [`SLOW_DISK`] and
//! [`HUNG_DISK`].

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{
    Facts, Roster, checksum, congestion::Congestion, degraded, roster::Lease, stall::unforgiven,
};
use crate::{
    dcdb::{
        commit::{group::GroupMembership, member::LocalMember},
        session::Owed,
    },
    dfsm::{Mode, UPDATE_STEP},
    numbers::TreeVersion,
    timing::{
        FEW, HUNG_DISK, JITTER, LARGE_GROUP_WAIT, PATIENCE, SILENCE, SLOW_DISK, SLOW_PROBE, STUCK,
        STUCK_IF_SLOW,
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

/// A member for which this one waits, or has waited.
#[derive(Clone, Copy, Debug, Default)]
struct Suspect {
    /// What the member owed when the last probe came back, and for how long it has owed that.
    due: Option<Due>,
    owing: Duration,
    /// For how long it has sent nothing, as of that probe.
    silent: Duration,
    /// Whether it has sent anything since that probe.
    has_spoken: bool,
    /// The part of `owing` since the member was last paused. Right after a pause, it may only be
    /// answering old roll calls.
    answering: Duration,
    /// How much it has sent while it has been owing.
    bytes: usize,
    /// How much of its latest long message had arrived.
    unfinished: usize,
}

impl Suspect {
    /// Returns how late the member counts as for its lease, and whether the majority should stop waiting for its disk.
    fn weigh(&self, facts: Facts<'_>, member: MemberId, due: Due) -> (Duration, bool) {
        let roster = facts.roster;
        let limit = match due {
            Due::Step(_) | Due::Answer => return (self.silent, false),
            Due::Show(_) => return (self.owing.max(self.silent), false),
            Due::Disk(Owed::Change, _) => SILENCE,
            // A member with a failed disk does not leave while another one hangs; see `failed_disk`.
            Due::Disk(..) if roster.has_failed_disk(member) && roster.roll.is_any_hanging() => {
                SILENCE
            }
            // Each session that fails in this way gives the next one twice the time.
            Due::Disk(Owed::Promise, _) => HUNG_DISK.min(SLOW_DISK * facts.degraded.factor()),
            Due::Disk(Owed::Sync, _) => HUNG_DISK,
        };
        // Lateness starts `SILENCE` before the limit, so that the lease expires at about the time of the limit.
        let late = self.owing.saturating_sub(limit - SILENCE);
        let is_given_up = self.owing >= limit || roster.is_silent(member);
        (late.max(self.silent), is_given_up)
    }
}

#[derive(Clone, Debug, Default)]
pub(in crate::dcdb::commit) struct FailureDetector {
    /// Since when this member has been in no session, or in one that is not established or settled.
    inactive_since: Option<Instant>,
    /// When the first probe of this wait is due, and the next one.
    first_probe: Option<Instant>,
    next_probe: Option<Instant>,
    /// When the last probe came back; `None` if the time since then counts against no member.
    last_return: Option<Instant>,
    /// Whether the next probe follows at once.
    is_urgent: bool,
    suspects: BTreeMap<MemberId, Suspect>,
    /// By how much each member has been late, as of when.
    lateness: BTreeMap<MemberId, (Duration, Instant)>,
    congestion: Congestion,
}

/// Probes: when to send one, and which members must answer it.
impl FailureDetector {
    pub(crate) fn next_probe(&self) -> Option<Instant> {
        self.next_probe
    }

    /// Until when no time counts against any member.
    pub(crate) fn congested_until(&self) -> Option<Instant> {
        self.congestion.until()
    }

    /// Notes how the answers arrive for which this member waits. While many are arriving, no member counts as late.
    pub(crate) fn note_answers(&mut self, now: Instant, facts: Facts<'_>) {
        if self.congestion.update(now, facts) {
            self.last_return = None;
        }
    }

    /// Plans the next probe, for when this member will have waited for others for longer than `usual`.
    pub(crate) fn plan(&mut self, now: Instant, facts: Facts<'_>, usual: Duration) {
        let (limits, calm) = (facts.member.limits(), self.congested_until());
        // An inactive minority waits for its grace period to end, not for any of its members.
        let is_in_grace = facts.member.has_entered() && facts.member.is_offline();
        let is_unsettled =
            facts.member.participant.doubts_order() || left_out_updater(facts).is_some();
        let is_inactive =
            facts.member.is_member() && (!facts.member.is_active() && !is_in_grace || is_unsettled);
        self.inactive_since = is_inactive.then(|| self.inactive_since.unwrap_or(now));
        let revoking = facts.roster.is_revoking().then_some(now);
        // Direct reports go only to the writer. So in a large group, another member whose readers wait for the change
        // cannot tell who is late until a poll has proven it, and has moved the reports to the ring.
        let is_visible =
            |version| !limits.is_large || facts.member.proven().is_none_or(|it| it >= version);
        let barrier = facts.lease.barrier_waits().filter(|it| is_visible(it.1));
        let waits = [
            self.inactive_since,
            facts.callers.waiting_since(),
            revoking,
            barrier.map(|(since, _)| since),
        ];
        match waits.into_iter().flatten().min() {
            Some(since) if facts.member.is_member() && facts.member.members().count() > 1 => {
                let first = since + usual;
                self.first_probe = Some(first).max(calm);
                let mut next = self.next_probe.unwrap_or(first);
                if self.last_return.is_none() && revoking.is_none() {
                    // Probing has not begun, and the wait for which it was planned may be over.
                    next = next.max(first);
                }
                let next = calm.map_or(next, |at| next.max(at + limits.spacing));
                self.next_probe = Some(if self.is_urgent { now } else { next });
            }
            _ => {
                (self.next_probe, self.last_return) = (None, None);
                self.suspects.clear();
            }
        }
    }

    /// Makes the next probe due at once.
    pub(crate) fn hurry(&mut self) {
        self.is_urgent = true;
    }

    /// Whether the planned probe is due. If it can be left to other members, it is skipped.
    pub(crate) fn wants_probe(&mut self, now: Instant, facts: Facts<'_>) -> bool {
        let is_due = self.next_probe.is_some_and(|at| at <= now);
        let is_skipped =
            is_due && facts.member.limits().is_large && self.is_left_to_others(now, facts);
        if is_skipped {
            self.probed(now, facts.member);
        }
        is_due && !is_skipped
    }

    pub(crate) fn probed(&mut self, now: Instant, own: &LocalMember) {
        self.is_urgent = false;
        self.next_probe = self.next_probe.map(|_| now + own.limits().spacing);
    }

    /// Whether other members of a large group do this one's probing. Either [`FEW`] of them have begun before it, or it
    /// waits only for members whose leases they have revoked, and will let expire.
    fn is_left_to_others(&self, now: Instant, facts: Facts<'_>) -> bool {
        let (roster, recent) = (facts.roster, 2 * facts.member.limits().spacing);
        // Members without a lease do not count, since they also probe for their readers.
        let probing = roster.roll.probing(now, recent);
        let have_others_begun = self.last_return.is_none()
            && !self.is_calling_roll(roster)
            && self
                .first_probe
                .is_some_and(|at| now < at + LARGE_GROUP_WAIT)
            && probing.filter(|it| roster.keeps_up(*it)).count() >= FEW;
        let is_alive =
            |by| by != facts.member.own() && roster.roll.was_heard(now, by, recent + JITTER);
        let is_revoked =
            |member| matches!(roster.lease(member), Some(Lease::Revoked(it)) if is_alive(it.by));
        let awaited = awaited(facts);
        have_others_begun || !awaited.is_empty() && awaited.into_keys().all(is_revoked)
    }

    /// Whether this member's probes are roll calls: it has long been waiting for another one, or for any to speak.
    pub(crate) fn is_calling_roll(&self, roster: &Roster) -> bool {
        let is_late = |suspect: &Suspect| match suspect.due {
            None | Some(Due::Answer) => false,
            Some(_) => suspect.owing.max(suspect.silent) >= PATIENCE / 2,
        };
        roster.is_revoking() || roster.owes_hello() || self.suspects.values().any(is_late)
    }

    /// The members that must answer this one's next probe.
    pub(crate) fn called(&self, now: Instant, facts: Facts<'_>) -> Called {
        match (
            self.is_calling_roll(facts.roster),
            facts.member.limits().is_large,
        ) {
            (false, _) => Called::NONE,
            (true, false) => Called::ALL,
            (true, true) => Called::of(self.watched(now, facts).into_keys()),
        }
    }

    /// The members that owe this one something: those for which it waits, and during a roll call all that know roll
    /// calls. In a large group, a member that has just answered another one owes no answer.
    fn watched(&self, now: Instant, facts: Facts<'_>) -> BTreeMap<MemberId, Due> {
        let (mut watched, roster) = (awaited(facts), facts.roster);
        if self.is_calling_roll(roster) {
            let lasts = facts.member.limits().answer_lasts;
            let is_called = |it: &MemberId| {
                roster.has_said_hello(*it) && !roster.roll.was_heard(now, *it, lasts)
            };
            for member in facts.member.members().filter(is_called) {
                watched.entry(member).or_insert(Due::Answer);
            }
        }
        watched.remove(&facts.member.own());
        watched
    }
}

/// Measurements: for how long each member has delayed this one.
impl FailureDetector {
    pub(super) fn heard(&mut self, from: MemberId, len: usize) {
        if let Some(suspect) = self.suspects.get_mut(&from) {
            suspect.has_spoken = true;
            suspect.bytes += len;
        }
    }

    /// The first `len` bytes of a long message have arrived. If its sender is watched, returns how many of them are new.
    pub(super) fn note_unfinished(&mut self, from: MemberId, len: usize) -> Option<usize> {
        let before = std::mem::replace(&mut self.suspects.get_mut(&from)?.unfinished, len);
        // If the count has dropped, the next message has begun.
        (len != before).then(|| len.checked_sub(before).unwrap_or(len))
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&MemberId) -> bool) {
        self.suspects.retain(|member, _| stays(member));
        self.lateness.retain(|member, _| stays(member));
    }

    /// A probe has come back after `round_trip`. Counts the time since the last one against each member that owes
    /// something, and returns that time; `None` if this member waits for no member.
    pub(crate) fn measure(
        &mut self,
        now: Instant,
        facts: Facts<'_>,
        round_trip: Duration,
    ) -> Option<Duration> {
        self.next_probe?;
        let most = facts.member.limits().spacing + JITTER * u32::from(round_trip <= SLOW_PROBE);
        let last = self.last_return.replace(now);
        let last = last.filter(|at| Some(*at) >= self.congested_until());
        let time = last.map_or(Duration::ZERO, |at| most.min(now - at));
        let watched = self.watched(now, facts);
        for (member, suspect) in &mut self.suspects {
            suspect.due.take_if(|_| !watched.contains_key(member));
        }
        for (member, due) in watched {
            self.charge(now, member, due, time);
        }
        Some(time)
    }

    /// Counts `time` against a member, unless it has made progress since the last probe.
    fn charge(&mut self, now: Instant, member: MemberId, due: Due, time: Duration) {
        let suspect = self.suspects.entry(member).or_default();
        let before = suspect.due.replace(due);
        let has_spoken = std::mem::take(&mut suspect.has_spoken);
        suspect.silent = match before {
            Some(_) if !has_spoken => suspect.silent + time,
            _ => Duration::ZERO,
        };
        if before != Some(due) || suspect.bytes >= BUSY_BYTES && !matches!(due, Due::Disk(..)) {
            (suspect.owing, suspect.answering, suspect.bytes) = (Duration::ZERO, Duration::ZERO, 0);
            return;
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
    }

    /// The members that owed something when the last probe came back.
    fn owing(&self) -> impl Iterator<Item = (MemberId, Due, &Suspect)> {
        let suspects = self.suspects.iter();
        suspects.filter_map(|(member, suspect)| Some((*member, suspect.due?, suspect)))
    }

    /// Those of them that have sent nothing for [`SILENCE`] or longer, with that time.
    pub(crate) fn silent_members(&self) -> impl Iterator<Item = (MemberId, Duration)> {
        let silences = self.owing().map(|(member, _, it)| (member, it.silent));
        silences.filter(|(_, time)| *time >= SILENCE)
    }

    /// The nodes that have delayed this member for [`SILENCE`] or longer, whatever they owe.
    pub(super) fn overdue_nodes(&self) -> impl Iterator<Item = u32> {
        let overdue = self.owing().filter(|(_, due, suspect)| match due {
            Due::Answer => suspect.silent >= SILENCE,
            _ => suspect.owing >= SILENCE,
        });
        overdue.map(|(member, ..)| member.node)
    }

    /// The silent nodes for which a synchronization waits.
    pub(crate) fn awaited_nodes(&self) -> impl Iterator<Item = u32> {
        let awaited = (self.owing())
            .filter(|(_, due, suspect)| matches!(due, Due::Step(_)) && suspect.silent >= SILENCE);
        awaited.map(|(member, ..)| member.node)
    }

    /// Whether the synchronization will end without intervention, however long that takes. It may be stuck instead if a member
    /// runs a legacy daemon, which can miss its start, or if a member answers roll calls and still does not take its
    /// step.
    pub(crate) fn is_progressing(&self, facts: Facts<'_>) -> bool {
        let is_stuck = |(member, due, suspect): (MemberId, Due, &Suspect)| {
            // A legacy daemon answers no roll call, so its silence does not show that it hangs.
            let hangs = suspect.silent * u32::from(facts.roster.has_said_hello(member));
            matches!(due, Due::Step(_))
                && (suspect.answering >= STUCK || suspect.owing >= STUCK_IF_SLOW + hangs)
        };
        facts.member.is_member()
            && (facts.member.members()).all(|member| facts.roster.expects_synchronization(member))
            && !self.owing().any(is_stuck)
    }

    /// Sends the notes that the last [`Self::measure`] calls for; see the table at the top.
    pub(crate) fn judge(&mut self, now: Instant, facts: Facts<'_>, group: &mut GroupMembership) {
        let (mut given_up, mut excluded) = (Vec::new(), Vec::new());
        for (member, due, suspect) in self.owing() {
            let (late, is_given_up) = suspect.weigh(facts, member, due);
            // Many small delays in showing changes add up.
            let lateness = self.lateness.get(&member);
            let is_often_late = lateness.is_some_and(|(sum, at)| *at == now && *sum >= PATIENCE);
            match facts.roster.lease(member) {
                _ if !knows_leases(facts, member) => {}
                None if late >= PATIENCE || is_often_late => {
                    let id = u64::from(facts.member.own().node) << 32 ^ facts.lease.probes_sent();
                    group.send_control(Control::Revoke { member, id });
                }
                None | Some(Lease::Revoked(_)) => {}
                Some(_) if may_exclude(facts, member, due) => excluded.push(member),
                Some(_) => given_up.extend(is_given_up.then_some(member)),
            }
        }
        // One at a time, since the majority may need the second one once the first is gone.
        if let Some(&member) = excluded.first() {
            self.is_urgent = excluded.len() > 1;
            let among = checksum(facts.member.members());
            group.send_control(Control::Exclude { member, among });
        }
        if !given_up.is_empty() {
            degraded::degrade_if_needed(&given_up, facts.member, facts.roster, group);
        }
    }
}

/// The members for which this one waits.
fn awaited(facts: Facts<'_>) -> BTreeMap<MemberId, Due> {
    let (dfsm, callers, roster) = (&facts.member.dfsm, facts.callers, facts.roster);
    let Some(session) = facts.member.entered() else {
        let (step, members) = dfsm.awaited();
        let owes_step = |member| (member, Due::Step(step));
        return members.into_iter().map(owes_step).collect();
    };
    let version = callers.first_version().unwrap_or_default();
    let is_inactive = !facts.member.is_active() && !facts.member.is_offline();
    let mut due = BTreeMap::new();
    // Readers without a lease wait for the commit of other members' changes.
    let to_show = facts.lease.barrier_waits().map_or(version, |(_, it)| it);
    // The oldest open change counts. While others keep writing, this member's own disk always lacks the newest one, which
    // would excuse all members.
    let (oldest, newest) = (version.min(to_show), version.max(to_show));
    let to_commit = if oldest > session.committed() {
        oldest
    } else {
        newest
    };
    if is_inactive || to_commit > TreeVersion::ZERO || callers.wanted() > TreeVersion::ZERO {
        let must_sync = |member| roster.must_sync(session, member);
        let storing = session.storing(to_commit, callers.wanted(), must_sync);
        due.extend(storing.map(|(member, owed, mark)| (member, Due::Disk(owed, mark))));
        // Disks that are no slower than this one are not to blame. But with a failed disk, this member has to
        // find out whether another one hangs.
        if due.contains_key(&facts.member.own()) && !roster.has_failed_disk(facts.member.own()) {
            due.clear();
        }
        // A member that still waits for the tree is not to blame either: watch the sender of the updates instead.
        let updater = due.keys().find_map(|member| dfsm.updater_of(*member));
        due.retain(|member, _| dfsm.updater_of(*member).is_none());
        due.extend(updater.map(|member| (member, Due::Step(UPDATE_STEP))));
    }
    if version <= session.committed() {
        for member in session.late(version, |member| roster.is_awaited(member)) {
            // A change is more urgent than an `fsync`, so it replaces what the member's disk owes.
            if due.get(&member) != Some(&Due::Step(UPDATE_STEP)) {
                due.insert(member, Due::Show(version));
            }
        }
    }
    due.extend(left_out_updater(facts).map(|member| (member, Due::Step(UPDATE_STEP))));
    due
}

/// Whether a member would give up its lease on request. Its claim shows that too, in case Corosync has dropped its hello.
fn knows_leases(facts: Facts<'_>, member: MemberId) -> bool {
    facts.roster.has_said_hello(member)
        || facts.member.session().is_some_and(|it| it.confirms(member))
}

/// The sender of updates that another member waits for, if it is left out. Only members with the tree can exclude it.
fn left_out_updater(facts: Facts<'_>) -> Option<MemberId> {
    if !facts.member.has_entered() || facts.member.dfsm.are_all_synced() {
        return None;
    }
    let updater = facts
        .member
        .members()
        .find_map(|it| facts.member.dfsm.updater_of(it));
    updater.filter(|member| facts.roster.is_left_out(*member))
}

/// Whether a member may be excluded. It would miss changes, so the others must be certain that it has none that
/// they lack, and must be a majority without it. Otherwise they wait, as the C daemon does.
fn may_exclude(facts: Facts<'_>, member: MemberId, due: Due) -> bool {
    let holds_up_synchronization = match facts.member.mode() {
        Mode::StartSync => true,
        Mode::Synced => due == Due::Step(UPDATE_STEP),
        _ => false,
    };
    let others = || facts.member.members().filter(|other| *other != member);
    let counts = |it: &MemberId| !facts.roster.lacks_past(*it) && !facts.roster.is_leaving(*it);
    holds_up_synchronization
        && facts.roster.has_used_up_its_time(member)
        // A member that has an exclusion in its queue leaves when it resumes, so its answer would never come.
        && (facts.member.participant.has_running_tree() || facts.roster.was_excluded(member))
        // Otherwise the member may have answered long ago, and this one may have lost the running tree since.
        && facts.lease.has_caught_up()
        && facts.member.is_majority(others().filter(counts))
        // A daemon that has not said hello would ignore the exclusion, and keep waiting.
        && others().all(|other| facts.roster.has_said_hello(other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timing::LEASE;

    #[test]
    fn member_that_stutters_is_not_stuck() {
        let (mut detector, now) = (FailureDetector::default(), corosync_os::clock::now());
        let (member, time) = (MemberId { node: 1, pid: 1 }, Duration::from_millis(100));
        let mut answering = |every: u32| {
            let charge = |probe: u32| {
                if probe.is_multiple_of(every) {
                    detector.heard(member, 40);
                }
                detector.charge(now, member, Due::Step(2), time);
                detector.suspects[&member].answering
            };
            (0..200).map(charge).max()
        };
        assert!(answering(25) < Some(STUCK));
        assert!(answering(2) >= Some(STUCK));
    }

    #[test]
    fn member_that_answers_is_not_silent_however_long_it_owes() {
        let (mut detector, now) = (FailureDetector::default(), corosync_os::clock::now());
        let (member, due) = (MemberId { node: 1, pid: 1 }, Due::Step(2));
        let charge = |detector: &mut FailureDetector| {
            detector.charge(now, member, due, LEASE);
            let suspect = detector.suspects[&member];
            (suspect.owing, suspect.silent)
        };
        assert_eq!(charge(&mut detector), (Duration::ZERO, Duration::ZERO));
        assert_eq!(charge(&mut detector), (LEASE, LEASE));
        detector.heard(member, 40);
        assert_eq!(charge(&mut detector), (2 * LEASE, Duration::ZERO));
        detector.heard(member, BUSY_BYTES);
        assert_eq!(charge(&mut detector), (Duration::ZERO, Duration::ZERO));
    }
}
