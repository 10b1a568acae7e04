//! Which members take part, and for which of them callers wait.
//!
//! A member that holds a *read lease* answers readers without asking the others, so callers wait until it shows their
//! changes. A lease ends in two ordered steps. `Revoke` asks the holder to give it up. `Expire` lets callers stop
//! waiting, once the holder has either read the revocation or been out of touch for so long that it no longer trusts
//! its lease. All members treat an excluded member as gone, although the messaging daemon still lists it.
//!
//! Invariant: the members that take part depend only on the order of delivery. A member that this one
//! knows nothing about is waited for.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use super::{Decision, Facts, Finding, Liveness};
use crate::{
    dcdb::release::{Feature, Release},
    timing::SILENCE,
    wire::{
        MemberId,
        control::{Control, LeaseState},
    },
};

/// The state of a member that has no lease, or is about to lose it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lease {
    /// It was asked to give up its lease. Callers wait for it until the lease expires.
    Revoked(Revocation),
    /// Its lease has expired because it was too slow.
    Expired,
    /// It is read-only until it has the cluster's tree, or its readers wait for its merge.
    Arriving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Revocation {
    pub(super) id: u64,
    /// The time since the revocation. Only time in which this member has seen the ring work counts.
    pub(super) age: Duration,
    /// Whether this member has revoked the lease, and so has to send `Expire`.
    pub(super) is_own: bool,
    /// The member that has revoked it first.
    pub(super) by: MemberId,
    is_answered: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Roster {
    /// The members as the messaging daemon lists them, excluded ones included.
    listed: Vec<MemberId>,
    excluded: BTreeSet<MemberId>,
    /// By node, the last process that has said hello, and its release.
    greeted: BTreeMap<u32, (MemberId, Release)>,
    /// Members that have sent nothing since they joined, or since this process did.
    unheard: BTreeSet<MemberId>,
    /// The latest earlier states, as checksums of the listed members and of those that took part.
    earlier: VecDeque<(u32, u32)>,
    /// The number of exclusions since the last hello. Its sender has forgotten the earlier ones.
    excluded_since_hello: usize,
    /// By node, the process that was listed last.
    processes: BTreeMap<u32, MemberId>,
    /// Those of the unheard members that have a join in their queue: that of this process, or their own after a
    /// restart.
    notified: BTreeSet<MemberId>,
    leases: BTreeMap<MemberId, Lease>,
    /// For each silent member, the least time for which it has been silent; `Duration::MAX` once it is excluded.
    silent: BTreeMap<MemberId, Duration>,
    /// By node, the last process that was excluded, and how often since it last took a lease.
    exclusions: BTreeMap<u32, (MemberId, u32)>,
}

impl Roster {
    /// Whether the member is known to understand this.
    pub(super) fn knows(&self, member: MemberId, feature: Feature) -> bool {
        let greeted = self.greeted.get(&member.node);
        greeted.is_some_and(|(process, release)| *process == member && release.knows(feature))
    }

    /// Whether the member is known to expect a synchronization. A C daemon misses one if Corosync has not reported a
    /// change of membership, but Corosync always reports that a process has joined the group.
    pub(super) fn expects_synchronization(&self, member: MemberId) -> bool {
        self.knows(member, Feature::Leases) || self.notified.contains(&member)
    }

    /// Forgets which version these members run. After a reboot, an older daemon may have the same process ID.
    fn doubt_versions(&mut self, may_be_new: impl Fn(&MemberId) -> bool) {
        for (process, release) in self.greeted.values_mut() {
            if may_be_new(process) {
                *release = Release::V0_1_1;
            }
        }
    }

    pub(super) fn is_silent(&self, member: MemberId) -> bool {
        self.silent.contains_key(&member)
    }

    pub(super) fn found_silent(&mut self, member: MemberId, time: Duration) {
        let known = self.silent.entry(member).or_default();
        *known = time.max(*known);
    }

    /// Whether a member has been silent for too long to stay in a synchronization. The limit doubles with each
    /// exclusion, so that one which always needs longer gets in.
    pub(super) fn has_used_up_its_time(&self, member: MemberId) -> bool {
        let limit = SILENCE * (1 << self.exclusions_of(member).min(10));
        self.silent.get(&member) >= Some(&limit)
    }

    fn exclusions_of(&self, member: MemberId) -> u32 {
        let last = self.exclusions.get(&member.node);
        last.filter(|(process, _)| *process == member)
            .map_or(0, |(_, count)| *count)
    }

    pub(super) fn lease(&self, member: MemberId) -> Option<Lease> {
        self.leases.get(&member).copied()
    }

    pub(super) fn revocations(&mut self) -> impl Iterator<Item = (MemberId, &mut Revocation)> {
        self.leases
            .iter_mut()
            .filter_map(|(member, lease)| match lease {
                Lease::Revoked(revocation) => Some((*member, revocation)),
                _ => None,
            })
    }

    pub(super) fn is_revoking(&self) -> bool {
        let is_own = |lease: &Lease| matches!(lease, Lease::Revoked(it) if it.is_own);
        self.leases.values().any(is_own)
    }

    /// The nodes of the members that were too slow.
    pub(super) fn slow_nodes(&self) -> impl Iterator<Item = u32> {
        let slow = self.leases.iter();
        let slow = slow.filter(|(_, lease)| **lease != Lease::Arriving);
        slow.map(|(member, _)| member.node)
    }

    /// The checksums of the listed members, and of those that take part.
    fn checksums(&self) -> (u32, u32) {
        let listed = BTreeSet::from_iter(self.listed.iter().copied());
        let taking_part = checksum(listed.difference(&self.excluded).copied());
        (checksum(listed.into_iter()), taking_part)
    }

    /// The members are about to change.
    fn remember(&mut self) {
        const KEPT: usize = 64;
        self.earlier.push_front(self.checksums());
        self.earlier.truncate(KEPT);
    }

    pub(super) fn heard(&mut self, from: MemberId) {
        self.unheard.remove(&from);
        self.notified.remove(&from);
        self.silent.remove(&from);
        if let Some(Lease::Revoked(revocation)) = self.leases.get_mut(&from) {
            revocation.is_answered = true;
        }
    }

    /// This process is out of the group, and misses what happens there.
    pub(super) fn start_over(&mut self) {
        self.doubt_versions(|_| true);
        *self = Self {
            greeted: std::mem::take(&mut self.greeted),
            ..Self::default()
        };
    }

    pub(super) fn validate(&self, facts: Facts<'_>) -> Result<(), &'static str> {
        let takes_part = |member| self.listed.contains(&member) && !self.excluded.contains(&member);
        ensure!(
            facts.mode().is_error() || facts.members().all(takes_part),
            "the members are listed by the messaging daemon, and not excluded"
        );
        ensure!(
            !self.excluded.contains(&facts.own()),
            "a member that is excluded leaves"
        );
        Ok(())
    }
}

/// Identifies a list of members.
pub(crate) fn checksum(members: impl Iterator<Item = MemberId>) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    for member in members {
        sum.update(&member.node.to_le_bytes());
        sum.update(&member.pid.to_le_bytes());
    }
    sum.finalize()
}

impl Facts<'_> {
    /// Whether a note about `member` still applies: `member` is in the group, and the sender's checksum of the members,
    /// `among`, matches the current ones.
    pub(crate) fn is_among(self, member: MemberId, among: u32) -> bool {
        among == checksum(self.members()) && self.members().any(|other| other == member)
    }
}

impl Liveness {
    pub(crate) fn is_excluded(&self, member: MemberId) -> bool {
        self.roster.excluded.contains(&member)
    }

    /// Whether a note is from before a change of the members that none can have missed, so that all ignore it.
    /// Corosync leaves out only changes that end with the same members.
    pub(crate) fn is_outdated(&self, from: MemberId, among: u32) -> bool {
        let (listed, taking_part) = self.roster.checksums();
        let was_then = |(age, then): (usize, &(u32, u32))| {
            then.1 == among && (then.0 != listed || age < self.roster.excluded_since_hello)
        };
        self.knows(from, Feature::DegradedSessions)
            && among != taking_part
            && self.roster.earlier.iter().enumerate().any(was_then)
    }

    /// Whether the member is known to understand this.
    pub(crate) fn knows(&self, member: MemberId, feature: Feature) -> bool {
        self.roster.knows(member, feature)
    }

    /// Whether all members are known to understand this.
    pub(crate) fn all_know(&self, facts: Facts<'_>, feature: Feature) -> bool {
        facts.members().all(|member| self.knows(member, feature))
    }

    /// Whether the member holds a lease that no other one has revoked.
    pub(crate) fn keeps_up(&self, member: MemberId) -> bool {
        self.roster.lease(member).is_none()
    }

    /// Whether all members that are not excluded [keep up](Self::keeps_up).
    pub(crate) fn all_keep_up(&self) -> bool {
        let mut others = self.roster.leases.keys();
        others.all(|member| self.is_excluded(*member))
    }

    /// Whether callers wait until the member shows their changes.
    pub(crate) fn is_awaited(&self, member: MemberId) -> bool {
        matches!(self.roster.lease(member), None | Some(Lease::Revoked(_)))
    }

    /// Whether changes that were under way must be held back, now that only `members` are left. If this member applied
    /// them alone, a returning peer's tree would undo them. They are not held back if a legacy member has begun to
    /// synchronize, because it may have applied them.
    pub(crate) fn is_left_alone(&self, facts: Facts<'_>, members: &[MemberId]) -> bool {
        let has_dropped_them =
            |member| self.knows(member, Feature::Leases) || self.roster.unheard.contains(&member);
        members == [facts.own()]
            && !facts.is_majority(members.iter().copied())
            && facts.members().all(has_dropped_them)
    }

    /// The messaging daemon lists other members.
    pub(crate) fn handle_membership(&mut self, members: &[MemberId], joined: &[MemberId]) {
        let stays = |member: &MemberId| members.contains(member) && !joined.contains(member);
        let roster = &mut self.roster;
        roster.remember();
        let is_own_join = roster.listed.is_empty() && joined.len() == 1;
        roster.listed = members.to_vec();
        // New members do not know of earlier exclusions, so all exclusions end and must be repeated.
        roster.excluded.clear();
        roster.excluded_since_hello = 0;
        roster.leases.retain(|member, _| stays(member));
        roster.silent.retain(|member, _| stays(member));
        roster.unheard.retain(stays);
        roster.unheard.extend(joined);
        roster.notified.retain(stays);
        for member in members {
            let last = roster.processes.insert(member.node, *member);
            if joined.contains(member) && last.is_some_and(|last| last != *member) {
                roster.notified.insert(*member);
            }
        }
        if is_own_join {
            roster.unheard.extend(members);
            roster.notified.extend(members);
        }
        roster.doubt_versions(|member| joined.contains(member));
        self.watch.retain(stays);
        self.failed_disks.retain(stays);
    }

    /// A member has said hello.
    pub(crate) fn greet(&mut self, from: MemberId, release: Release) {
        self.roster.greeted.insert(from.node, (from, release));
        self.roster.excluded_since_hello = 0;
        self.failed_disks.set(from, false);
    }

    #[cfg(test)]
    pub(crate) fn forget_hellos(&mut self) {
        self.roster.greeted.clear();
    }

    /// Forgets all leases, because any member may have left and come back unnoticed. Returns the members.
    pub(crate) fn forget_leases(&mut self) -> Vec<MemberId> {
        self.roster.leases.clear();
        self.roster.listed.clone()
    }

    /// Records the state of its lease that another member has announced in its hello.
    pub(crate) fn set_lease(&mut self, from: MemberId, lease: LeaseState) {
        let lease = match lease {
            LeaseState::Held => return,
            LeaseState::Arriving => Lease::Arriving,
            LeaseState::Lost => Lease::Expired,
        };
        self.roster.leases.insert(from, lease);
    }

    /// A note about probes, leases or disks.
    pub(crate) fn handle_control(
        &mut self,
        now: Instant,
        facts: Facts<'_>,
        from: MemberId,
        control: Control,
    ) {
        let own = facts.own();
        if let Control::Probe { called, .. } = control {
            self.watch.roll.probed(now, facts, from, called);
        }
        match control {
            Control::Probe { count, resumes, .. } if from == own => {
                self.probe_returned(now, facts, count, resumes);
            }
            Control::Probe {
                resumes, called, ..
            } => {
                if called.contains(own) {
                    self.answer_roll_call(now, facts);
                }
                if resumes {
                    self.roster.exclusions.remove(&from.node);
                }
                if resumes && self.roster.leases.remove(&from) == Some(Lease::Expired) {
                    let finding = Finding::KeepsUp(from);
                    self.decisions.push_back(Decision::Report(finding));
                }
            }
            Control::Revoke { member, .. } if member == own => self.lose_lease(now),
            Control::Revoke { member, id } => self.revoke(member, id, from, from == own),
            Control::Expire { member, id } => {
                if let Some(Lease::Revoked(revocation)) = self.roster.lease(member)
                    && revocation.id == id
                {
                    self.roster.leases.insert(member, Lease::Expired);
                    if !revocation.is_answered {
                        self.roster.found_silent(member, SILENCE);
                    }
                }
            }
            Control::Away => self.absent.expect(now, from.node),
            Control::Merging if from == own => {}
            Control::Merging => drop(self.roster.leases.entry(from).or_insert(Lease::Arriving)),
            Control::Disk { has_failed } => self.failed_disks.set(from, has_failed),
            // These start or end a synchronization, which is not decided here.
            Control::Hello { .. } | Control::Exclude { .. } | Control::Merged { .. } => {}
        }
    }

    fn revoke(&mut self, member: MemberId, id: u64, by: MemberId, is_own: bool) {
        let lease = match self.roster.lease(member) {
            Some(Lease::Revoked(earlier)) => Revocation {
                is_own: earlier.is_own || is_own,
                ..earlier
            },
            None if self.roster.listed.contains(&member) => {
                let finding = Finding::Slow { member, is_own };
                self.decisions.push_back(Decision::Report(finding));
                Revocation {
                    id,
                    age: Duration::ZERO,
                    is_own,
                    by,
                    is_answered: false,
                }
            }
            _ => return,
        };
        self.roster.leases.insert(member, Lease::Revoked(lease));
    }

    /// The member takes no further part.
    pub(crate) fn exclude(&mut self, member: MemberId) {
        let roster = &mut self.roster;
        roster.remember();
        roster.excluded_since_hello += 1;
        roster.excluded.insert(member);
        roster.leases.insert(member, Lease::Expired);
        // A change of membership makes the members repeat an exclusion, which counts once.
        if roster.silent.insert(member, Duration::MAX) != Some(Duration::MAX) {
            let count = roster.exclusions_of(member).saturating_add(1);
            roster.exclusions.insert(member.node, (member, count));
        }
    }
}
