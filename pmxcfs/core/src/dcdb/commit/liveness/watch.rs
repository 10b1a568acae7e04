//! Finds the members that hold this one up, and decides when to go on without them.
//!
//! While this member waits, it sends one probe after another through the ring. Time counts against
//! another member only between two probes that have come back. So a ring that is slow or fails over, or
//! a pause of this process, is blamed on nobody. While one member is late, the probes are roll calls, which
//! all others answer. So the waits for several silent members overlap, instead of adding up.
//!
//! | a member that | is |
//! |---|---|
//! | is silent, or late by [`PATIENCE`] in all | asked to give up its lease |
//! | was asked [`LEASE`] ago | not waited for by callers |
//! | has no lease, and is silent for [`SILENCE`] while it is needed | excluded |
//! | has no lease, and holds up a synchronization for as long, although a majority keeps up | excluded |
//! | has lost its lease for being slow, and does that for [`RELAPSE`] | excluded |

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{
    Decision, Facts, Liveness, SILENCE,
    roster::{Lease, checksum},
    spacing,
    stall::unforgiven,
};
use crate::{
    dfsm::UPDATE_STEP,
    wire::{MemberId, control::Control},
};

const PATIENCE: Duration = Duration::from_millis(750);

/// How long a member may go on relying on a lease that it does not know to be revoked: it notices a pause
/// after 2 s, and its kernel caches for 1 s.
const LEASE: Duration = Duration::from_secs(3);

/// A member that has delayed the others before gets less time.
const RELAPSE: Duration = Duration::from_millis(400);

/// A probe that takes longer than this shows that the ring or this process has stalled. The rest of its time
/// does not count.
const SLOW_PROBE: Duration = Duration::from_millis(150);

/// While the answers of more members than this come in one by one, the synchronization is slow as a whole.
const FEW: usize = 4;

/// A member that sends this much is not silent: its answer is queued behind that.
const BUSY_BYTES: usize = 64 << 10;

/// What a member has yet to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    /// This step of a synchronization.
    Step(u8),
    /// Answer a roll call; with the number of its messages so far.
    Answer(u64),
    /// Store or sync, for a majority; with a number that grows as it does so.
    Store(u64),
    /// Show this version, which is committed.
    Show(u64),
}

#[derive(Clone, Copy, Debug, Default)]
struct Suspect {
    /// What it had to do when the last probe came back.
    due: Option<Due>,
    silent: Duration,
    /// For how long it has held up synchronizations since this member was last in sync.
    in_round: Duration,
    messages: u64,
    bytes: usize,
    /// How much of its latest long message had arrived.
    unfinished: usize,
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// Since when this member has been in no session, or in one that is not established.
    inactive_since: Option<Instant>,
    /// The step of the synchronization, and how many members have yet to take it.
    outstanding: (u8, usize),
    next_probe: Option<Instant>,
    last_return: Option<Instant>,
    suspects: BTreeMap<MemberId, Suspect>,
    /// By how much each member has been late, as of when.
    lateness: BTreeMap<MemberId, (Duration, Instant)>,
}

impl Watch {
    pub(super) fn next_probe(&self) -> Option<Instant> {
        self.next_probe
    }

    pub(super) fn probed(&mut self, now: Instant, members: usize) {
        self.next_probe = self.next_probe.map(|_| now + spacing(members));
    }

    pub(super) fn heard(&mut self, from: MemberId, len: usize) {
        if let Some(suspect) = self.suspects.get_mut(&from) {
            suspect.messages += 1;
            suspect.bytes += len;
        }
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&MemberId) -> bool) {
        self.suspects.retain(|member, _| stays(member));
        self.lateness.retain(|member, _| stays(member));
    }

    /// The nodes that have held this one up for longer than it would wait if it could exclude them.
    pub(super) fn overdue_nodes(&self) -> impl Iterator<Item = u32> {
        let suspects = self.suspects.iter();
        let overdue = suspects.filter(|(_, it)| it.due.is_some() && it.silent >= SILENCE);
        overdue.map(|(member, _)| member.node)
    }

    /// Counts `time` against a member if it has the same thing to do as before. Returns by how much it
    /// is late.
    fn charge(&mut self, now: Instant, member: MemberId, due: Due, time: Duration) -> Duration {
        let suspect = self.suspects.entry(member).or_default();
        let before = suspect.due.replace(due);
        if let (Some(Due::Step(_)), Due::Step(_)) = (before, due) {
            suspect.in_round += time;
        }
        let is_busy = suspect.bytes >= BUSY_BYTES;
        if is_busy && due == Due::Step(UPDATE_STEP) {
            // Its earlier steps are over, and an exclusion would start the transfer over.
            suspect.in_round = Duration::ZERO;
        } else if is_busy && suspect.silent < PATIENCE {
            // A large tree takes its time, whichever member sends it.
            suspect.in_round = suspect.in_round.saturating_sub(suspect.silent + time);
        }
        let has_not_moved = before == Some(due) || before == Some(Due::Answer(suspect.messages));
        if !has_not_moved || is_busy {
            (suspect.silent, suspect.bytes) = (Duration::ZERO, 0);
            return suspect.in_round;
        }
        suspect.silent += time;
        let Due::Show(_) = due else {
            return suspect.silent.max(suspect.in_round);
        };
        let (late, at) = self.lateness.entry(member).or_insert((Duration::ZERO, now));
        *late = unforgiven(*late, now.saturating_duration_since(*at)) + time;
        *at = now;
        suspect.silent.max(*late)
    }
}

impl Liveness {
    /// So many bytes of a long message have arrived. Its sender can say nothing else until it has sent all.
    pub(crate) fn handle_unfinished(&mut self, from: MemberId, len: usize) {
        let Some(suspect) = self.watch.suspects.get_mut(&from) else {
            return;
        };
        let before = std::mem::replace(&mut suspect.unfinished, len);
        if len != before {
            // Fewer bytes are those of the next message.
            suspect.bytes += len.checked_sub(before).unwrap_or(len);
            self.roster.heard(from);
        }
    }

    /// Plans the next probe, if this member waits for others.
    pub(crate) fn plan_watch(&mut self, now: Instant, facts: Facts<'_>) {
        let (is_member, is_active) = (facts.is_member(), facts.is_active());
        // A minority waits for time to pass, not for its members.
        let is_inactive =
            is_member && !is_active && !(facts.entry.is_some() && facts.is_minority());
        let (step, awaited) = facts.dfsm.awaited();
        let (watch, outstanding) = (&mut self.watch, (step, awaited.len()));
        if std::mem::replace(&mut watch.outstanding, outstanding) != outstanding
            && awaited.len() > FEW
        {
            // Probes of all members would slow it down further, and exclusions would restart it.
            watch.last_return = None;
            watch.probed(now, facts.members().count());
        }
        watch.inactive_since = is_inactive.then(|| watch.inactive_since.unwrap_or(now));
        let revoking = self.roster.is_revoking().then_some(now);
        let waits = [
            watch.inactive_since,
            facts.callers.waiting_since(),
            revoking,
            self.lease.barrier_waits().map(|(since, _)| since),
        ];
        let members = facts.members().count();
        match waits.into_iter().flatten().min() {
            Some(since) if is_member && members > 1 => {
                let first = since + spacing(members);
                let is_running = watch.last_return.is_some() || revoking.is_some();
                let planned = watch.next_probe.unwrap_or(first);
                watch.next_probe = Some(if is_running {
                    planned
                } else {
                    planned.max(first)
                });
            }
            _ => {
                (watch.next_probe, watch.last_return) = (None, None);
                watch.suspects.clear();
            }
        }
    }

    /// Whether this member has been waiting for another one for so long that it checks on all.
    pub(super) fn is_calling_roll(&self) -> bool {
        let is_late = |suspect: &Suspect| match suspect.due {
            None | Some(Due::Answer(_)) => false,
            Some(_) => suspect.silent >= PATIENCE / 2,
        };
        self.roster.is_revoking() || self.watch.suspects.values().any(is_late)
    }

    /// The members that owe this one something: those for which it waits, and in a roll call all that know
    /// of it.
    fn watched(&self, facts: Facts<'_>) -> Vec<(MemberId, Due)> {
        let mut watched = self.awaited(facts);
        if self.is_calling_roll() {
            let heard = |member| self.watch.suspects.get(&member).map_or(0, |it| it.messages);
            for member in facts.members().filter(|it| self.roster.has_greeted(*it)) {
                if watched.iter().all(|(other, _)| *other != member) {
                    watched.push((member, Due::Answer(heard(member))));
                }
            }
        }
        watched
    }

    /// The members for which this one waits.
    fn awaited(&self, facts: Facts<'_>) -> Vec<(MemberId, Due)> {
        let (Some(session), Some(entry)) = (facts.session(), facts.entry) else {
            let (step, members) = facts.dfsm.awaited();
            return members.iter().map(|it| (*it, Due::Step(step))).collect();
        };
        let is_awaited = |member| self.is_awaited(member);
        let version = facts.callers.first_version().unwrap_or(0);
        let is_inactive = entry.active_from.is_none() && !facts.is_minority();
        let mut due = Vec::new();
        // Readers without a lease wait for the commit of other members' changes.
        let to_commit = version.max(self.lease.barrier_waits().map_or(0, |(_, version)| version));
        if is_inactive || to_commit > 0 || facts.callers.wanted() > 0 {
            let storing = session.storing(to_commit, facts.callers.wanted(), is_awaited);
            due.extend(storing.map(|(member, mark)| (member, Due::Store(mark))));
            // Disks that are no slower than this one are not to blame.
            if due.iter().any(|(member, _)| *member == facts.own()) {
                due.clear();
            }
            // Nor is a member that has yet to get the tree.
            let updater = due.iter().find_map(|(it, _)| facts.dfsm.updater_of(*it));
            due.retain(|(it, _)| Some(*it) != updater && facts.dfsm.updater_of(*it).is_none());
            due.extend(updater.map(|it| (it, Due::Step(UPDATE_STEP))));
        }
        if version <= session.committed() {
            let late = session.late(version, is_awaited).into_iter();
            let late = late.filter(|member| due.iter().all(|(other, _)| other != member));
            let late: Vec<_> = late.map(|member| (member, Due::Show(version))).collect();
            due.extend(late);
        }
        due
    }

    /// A probe has come back, so this member has read what the others sent before it.
    pub(super) fn judge_members(&mut self, now: Instant, facts: Facts<'_>) {
        if self.watch.next_probe.is_none() {
            return;
        }
        let most = spacing(facts.members().count()) + SLOW_PROBE;
        let last = self.watch.last_return.replace(now);
        let time = last.map_or(Duration::ZERO, |at| most.min(now - at));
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
                self.decisions
                    .push_back(Decision::Send(Control::Expire { member, id }));
            }
        }
        let (own, watched) = (facts.own(), self.watched(facts));
        for (member, suspect) in &mut self.watch.suspects {
            suspect.due = suspect
                .due
                .filter(|_| watched.iter().any(|(it, _)| it == member));
            if facts.entry.is_some() {
                suspect.in_round = Duration::ZERO;
            }
        }
        for (member, due) in watched.into_iter().filter(|(member, _)| *member != own) {
            let late = self.watch.charge(now, member, due, time);
            match self.roster.lease(member) {
                _ if !self.roster.has_greeted(member) => {}
                None if late >= PATIENCE => {
                    let id = u64::from(own.node) << 32 ^ self.lease.probes_sent();
                    self.decisions
                        .push_back(Decision::Send(Control::Revoke { member, id }));
                }
                None | Some(Lease::Revoked(_)) => {}
                Some(lease) if self.may_exclude(facts, member, lease) => {
                    let among = checksum(facts.members());
                    self.decisions
                        .push_back(Decision::Send(Control::Exclude { member, among }));
                }
                Some(_) => {}
            }
        }
    }

    fn may_exclude(&self, facts: Facts<'_>, member: MemberId, lease: Lease) -> bool {
        let Some(suspect) = self.watch.suspects.get(&member) else {
            return false;
        };
        let is_in_round = match suspect.due {
            Some(Due::Answer(_)) if facts.entry.is_some() => return false,
            due => matches!(due, Some(Due::Step(_) | Due::Answer(_))),
        };
        let others = || facts.members().filter(|other| *other != member);
        // Another slow member is no replacement: the two would take turns, and neither would get in sync.
        let is_slow = |other| matches!(self.roster.lease(other), Some(Lease::Expired { .. }));
        let is_replaceable = || facts.is_majority(others().filter(|it| !is_slow(*it)));
        let in_round = match lease {
            Lease::Expired { .. } => RELAPSE,
            _ => SILENCE,
        };
        // A majority that is merely a moment late with its disks does not need this member.
        let is_needed = || is_in_round || !facts.has_majority_without(member);
        let is_due = (lease == Lease::Expired { is_silent: true } && is_needed())
            || suspect.silent >= SILENCE
            || (suspect.in_round >= in_round && is_replaceable());
        // Any other daemon would go on waiting for it.
        is_due && others().all(|other| self.roster.has_greeted(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_whose_updates_arrive_is_not_late_for_its_slow_state() {
        let (mut watch, now) = (Watch::default(), corosync_os::clock::now());
        let leader = MemberId { node: 1, pid: 1 };
        let [state, updates] = [UPDATE_STEP - 1, UPDATE_STEP].map(Due::Step);
        watch.charge(now, leader, state, Duration::ZERO);
        assert_eq!(watch.charge(now, leader, state, LEASE), LEASE);
        watch.heard(leader, BUSY_BYTES);
        assert!(watch.charge(now, leader, updates, RELAPSE).is_zero());
        assert_eq!(watch.charge(now, leader, updates, RELAPSE), RELAPSE);
    }
}
