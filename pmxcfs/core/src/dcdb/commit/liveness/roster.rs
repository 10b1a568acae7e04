//! The roster: which members take part, what is known of each, and for which of them callers wait.
//!
//! A member that holds a *read lease* answers readers without asking the others, so callers wait until it shows their
//! changes. A lease ends in two ordered steps. `Revoke` asks the holder to give it up. `Expire` lets callers stop
//! waiting, once the holder has either read the revocation or been out of touch for so long that it no longer trusts
//! its lease. All members treat an excluded member as gone, although the messaging daemon still lists it.
//!
//! A member is *left out* while it is silent and has no lease. It still counts in the size of a majority, but no step
//! that can do without it waits for it, or is left to it.
//!
//! Invariant: the members that take part depend only on the order of delivery. A member that this one
//! knows nothing about is waited for.
//!
//! # While a member is left out
//!
//! | what needs all members, or the lowest | what happens instead |
//! |---|---|
//! | confirming a change, and `fsync` | Callers do not wait for it. If the majority needs it, the session is degraded. |
//! | a synchronization | It is excluded. Where that is unsafe, all wait. |
//! | a new session for new votes | The lowest of the other members starts it, or puts it off if the member could not be excluded. |
//! | the updates that it sends to another member | The members that have the tree exclude it, and one of them sends the updates. |
//! | the hourly verification | The lowest of the other members requests it. |
//! | a synchronization of the status group | Each member takes the missing state for an empty one (`Dfsm::do_without`). |
//! | its merge | Nodes that are not writable yet wait up to `timing::MERGE_WAIT`, or they would show files without its changes. |
//!
//! # Exclusions
//!
//! Each exclusion doubles the time for which the member may be silent at its next attempt, so even a very slow one gets in.
//! A change of membership ends all exclusions, since a new member does not know of them. A member that is still silent
//! is excluded again at once. Nothing of this is stored, so if no member has kept running, all wait.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use super::roll::Roll;
use crate::{
    dcdb::{
        commit::{Outputs, Severity, group::GroupMembership, member::LocalMember},
        session::Session,
    },
    timing::{LEASE, SILENCE},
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
    id: u64,
    /// The time since the first probe after the revocation came back, which shows that the revocation has reached the
    /// member's host. Only time in which this member has seen the ring work counts.
    age: Option<Duration>,
    /// Whether this member has revoked the lease, and so has to keep probing until it expires.
    is_own: bool,
    /// The member that has revoked it first.
    pub(super) by: MemberId,
    /// Whether the holder has sent anything since.
    is_answered: bool,
}

/// When a process has last said hello. A legacy daemon never does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hello {
    /// Before it or this process last joined. After a reboot, a legacy daemon may have the same process ID.
    Earlier,
    SinceJoining,
}

#[derive(Clone, Debug, Default)]
pub(in crate::dcdb::commit) struct Roster {
    /// The members as the messaging daemon lists them, excluded ones included.
    listed: Vec<MemberId>,
    excluded: BTreeSet<MemberId>,
    /// The members that have been excluded since they joined. A change of membership ends the exclusion, but the note
    /// is still in their queue, and they leave when they read it.
    leaving: BTreeSet<MemberId>,
    /// The nodes whose last hello said that they may have lost their databases, and whose disks have not counted since. As
    /// with `greeted`, that still holds when the same process joins again.
    lacking_past: BTreeSet<u32>,
    /// By node, the last process that has said hello, and when.
    greeted: BTreeMap<u32, (MemberId, Hello)>,
    /// Members that have sent nothing since they joined, or since this process did.
    unheard: BTreeSet<MemberId>,
    /// The [`Self::checksums`] before each recent change of the members, newest first.
    earlier: VecDeque<(u32, u32)>,
    /// The number of exclusions since the last hello. Its sender has forgotten the earlier ones.
    excluded_since_hello: usize,
    /// By node, the process that was listed last.
    processes: BTreeMap<u32, MemberId>,
    /// The unheard members that will find a join in their queue, and so expect a synchronization. It is the join of
    /// this process, or their own after a restart.
    notified: BTreeSet<MemberId>,
    leases: BTreeMap<MemberId, Lease>,
    /// For each silent member, the least time for which it has been silent; `Duration::MAX` once it is excluded.
    silent: BTreeMap<MemberId, Duration>,
    /// By node, the last process that was excluded, and how often since it last took a lease.
    exclusions: BTreeMap<u32, (MemberId, u32)>,
    /// The nodes that have sent nothing since their last exclusion.
    mute: BTreeSet<u32>,
    /// The members that have reported a failed disk since their last hello, this one included.
    failed_disks: BTreeSet<MemberId>,
    /// Whether Corosync has skipped a ring, and no other member has been heard since.
    owes_hello: bool,
    pub(super) roll: Roll,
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

/// Who takes part.
impl Roster {
    /// Forgets the members that have left or joined again.
    pub(super) fn retain(&mut self, stays: impl Fn(&MemberId) -> bool) {
        self.leases.retain(|member, _| stays(member));
        self.silent.retain(|member, _| stays(member));
        self.leaving.retain(&stays);
        self.unheard.retain(&stays);
        self.notified.retain(&stays);
        self.failed_disks.retain(&stays);
        self.roll.retain(stays);
    }

    /// The messaging daemon lists other members.
    pub(super) fn set_listed(&mut self, members: &[MemberId], joined: &[MemberId]) {
        self.remember();
        if self.listed.is_empty() && joined.len() == 1 {
            // This process has joined.
            self.unheard.extend(members);
            self.notified.extend(members);
        }
        self.listed = members.to_vec();
        // New members do not know of earlier exclusions, so all exclusions end and must be repeated.
        self.excluded.clear();
        (self.excluded_since_hello, self.owes_hello) = (0, false);
        self.unheard.extend(joined);
        for member in members {
            let last = self.processes.insert(member.node, *member);
            if joined.contains(member) && last.is_some_and(|last| last != *member) {
                self.notified.insert(*member);
            }
        }
        self.outdate_hellos(|member| joined.contains(member));
    }

    /// This process is out of the group, and misses what happens there.
    pub(super) fn start_over(&mut self) {
        self.outdate_hellos(|_| true);
        *self = Self {
            greeted: std::mem::take(&mut self.greeted),
            lacking_past: std::mem::take(&mut self.lacking_past),
            ..Self::default()
        };
    }

    /// The member takes no further part.
    pub(crate) fn exclude(&mut self, member: MemberId) {
        self.remember();
        self.excluded_since_hello += 1;
        self.excluded.insert(member);
        self.leaving.insert(member);
        self.leases.insert(member, Lease::Expired);
        if !self.has_said_hello(member) {
            // This process has started since the member's last hello. Only one that has said hello is excluded.
            self.greeted.insert(member.node, (member, Hello::Earlier));
        }
        // A change of membership makes the members repeat an exclusion, which counts once.
        if self.silent.insert(member, Duration::MAX) != Some(Duration::MAX) {
            let count = self.exclusions_of(member).saturating_add(1);
            self.exclusions.insert(member.node, (member, count));
            self.mute.insert(member.node);
        }
    }

    /// A daemon that hangs has made no new attempt if its host merely leaves the ring and returns, so it gets no more time.
    pub(super) fn handle_ring(&mut self, ring: &[u32]) {
        for (node, (_, count)) in &mut self.exclusions {
            if !ring.contains(node) && self.mute.remove(node) {
                *count = count.saturating_sub(1);
            }
        }
    }

    pub(crate) fn is_excluded(&self, member: MemberId) -> bool {
        self.excluded.contains(&member)
    }

    /// Whether the member has been excluded, and has not spoken since.
    pub(super) fn was_excluded(&self, member: MemberId) -> bool {
        self.silent.get(&member) == Some(&Duration::MAX)
    }

    /// Whether the member is bound to leave, because it has an exclusion in its queue.
    pub(super) fn is_leaving(&self, member: MemberId) -> bool {
        self.leaving.contains(&member)
    }

    fn exclusions_of(&self, member: MemberId) -> u32 {
        let last = self.exclusions.get(&member.node);
        last.filter(|(process, _)| *process == member)
            .map_or(0, |(_, count)| *count)
    }

    /// Whether all members ignore an `Exclude`, because it was sent before a change that each of them has seen. `among`
    /// is the checksum of the sender's members.
    ///
    /// For example, n1 excludes n3 among n1 to n3, but n4 joins before the note is delivered. Corosync reports that
    /// to all, since it leaves out only changes that end with the same members.
    pub(crate) fn is_outdated(&self, from: MemberId, among: u32) -> bool {
        let (listed, taking_part) = self.checksums();
        let was_then = |(age, then): (usize, &(u32, u32))| {
            then.1 == among && (then.0 != listed || age < self.excluded_since_hello)
        };
        self.has_said_hello_since_joining(from)
            && among != taking_part
            && self.earlier.iter().enumerate().any(was_then)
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

    /// Whether changes that were under way must be held back, now that only `members` are left.
    ///
    /// For example, n2 leaves while a change of n1 is under way. If n1 applied it alone, n2's tree could undo it on its
    /// return. But if n2 runs a legacy daemon that has begun to synchronize, it may have applied the change too.
    pub(crate) fn is_left_alone(&self, own: &LocalMember, members: &[MemberId]) -> bool {
        let has_dropped_them =
            |member| self.has_said_hello(member) || self.unheard.contains(&member);
        members == [own.own()]
            && !own.is_majority(members.iter().copied())
            && own.members().all(has_dropped_them)
    }

    pub(super) fn validate(&self, own: &LocalMember) -> Result<(), &'static str> {
        let takes_part = |member| self.listed.contains(&member) && !self.is_excluded(member);
        ensure!(
            own.mode().is_error() || own.members().all(takes_part),
            "the members are listed by the messaging daemon, and not excluded"
        );
        ensure!(
            !self.is_excluded(own.own()),
            "a member that is excluded leaves"
        );
        Ok(())
    }
}

/// Which members are known not to be legacy daemons.
impl Roster {
    /// A member has said hello.
    pub(crate) fn greet(&mut self, from: MemberId) {
        self.greeted.insert(from.node, (from, Hello::SinceJoining));
        self.excluded_since_hello = 0;
        self.failed_disks.remove(&from);
    }

    pub(crate) fn set_lacks_past(&mut self, member: MemberId, lacks_past: bool) {
        match lacks_past {
            true => self.lacking_past.insert(member.node),
            false => self.lacking_past.remove(&member.node),
        };
    }

    /// A member whose disk counts in a majority's session has that majority's history.
    pub(crate) fn note_counted(&mut self, own: &LocalMember) {
        if let Some(session) = own.session().filter(|it| !it.kind.is_offline()) {
            let is_counted = |node: &u32| {
                session
                    .members()
                    .any(|it| it.node == *node && session.is_counted(it))
            };
            self.lacking_past.retain(|node| !is_counted(node));
        }
    }

    pub(super) fn lacks_past(&self, member: MemberId) -> bool {
        self.lacking_past.contains(&member.node)
    }

    #[cfg(test)]
    pub(crate) fn forget_hellos(&mut self) {
        self.greeted.clear();
    }

    #[cfg(test)]
    pub(crate) fn forget_hello_of(&mut self, node: u32) {
        self.greeted.remove(&node);
    }

    fn outdate_hellos(&mut self, may_be_new: impl Fn(&MemberId) -> bool) {
        for (process, hello) in self.greeted.values_mut() {
            if may_be_new(process) {
                *hello = Hello::Earlier;
            }
        }
    }

    /// Whether the member has ever said hello, and so knows leases, roll calls and exclusions.
    pub(crate) fn has_said_hello(&self, member: MemberId) -> bool {
        let greeted = self.greeted.get(&member.node);
        greeted.is_some_and(|(process, _)| *process == member)
    }

    fn has_said_hello_since_joining(&self, member: MemberId) -> bool {
        self.greeted.get(&member.node) == Some(&(member, Hello::SinceJoining))
    }

    /// Whether no member can be a legacy daemon, whose tree would differ after a degraded session or a message in pieces.
    pub(crate) fn have_all_said_hello_since_joining(&self, own: &LocalMember) -> bool {
        own.members()
            .all(|member| self.has_said_hello_since_joining(member))
    }

    /// Whether all members can follow a switch to a session with fewer copies.
    pub(crate) fn allows_fewer_copies(&self, own: &LocalMember) -> bool {
        self.have_all_said_hello_since_joining(own)
            || own.session().is_some_and(Session::can_fall_back)
    }

    /// Whether the member is known to expect a synchronization. A C daemon misses one if Corosync has not reported a
    /// change of membership, but Corosync always reports that a process has joined the group.
    pub(super) fn expects_synchronization(&self, member: MemberId) -> bool {
        self.has_said_hello(member) || self.notified.contains(&member)
    }
}

/// Members that are left out.
impl Roster {
    pub(crate) fn is_left_out(&self, member: MemberId) -> bool {
        self.is_silent(member) && !self.is_awaited(member)
    }

    /// The members that are not left out, in order. The first one takes the steps that are up to the lowest member.
    pub(crate) fn present(&self, own: &LocalMember) -> impl Iterator<Item = MemberId> {
        own.members().filter(|member| !self.is_left_out(*member))
    }

    /// The nodes of the members that are left out, or excluded. None next to a legacy member, which waits for all.
    pub(crate) fn left_out_nodes(&self, own: &LocalMember) -> Vec<u32> {
        let says_hello = |member| self.has_said_hello(member);
        if !self.present(own).all(says_hello) {
            return Vec::new();
        }
        let left_out = self.listed.iter().filter(|it| self.is_left_out(**it));
        left_out.map(|member| member.node).collect()
    }

    /// Whether a synchronization would wait for a member that is left out, because that cannot be excluded.
    pub(crate) fn would_block_synchronization(&self, own: &LocalMember) -> bool {
        let can_exclude =
            || own.participant.has_running_tree() && own.is_majority(self.present(own));
        own.members().any(|member| self.is_left_out(member)) && !can_exclude()
    }

    /// Corosync has skipped a ring.
    pub(crate) fn owe_hello(&mut self) {
        self.owes_hello = true;
    }

    pub(crate) fn owes_hello(&self) -> bool {
        self.owes_hello
    }

    /// Whether this member has yet to say hello after a skipped ring. True only once.
    pub(crate) fn take_hello(&mut self) -> bool {
        std::mem::take(&mut self.owes_hello)
    }
}

/// Silent members, and failed disks.
impl Roster {
    pub(super) fn heard(&mut self, now: Instant, from: MemberId) {
        self.roll.heard(now, from);
        self.unheard.remove(&from);
        self.notified.remove(&from);
        self.silent.remove(&from);
        self.mute.remove(&from.node);
        if let Some(Lease::Revoked(revocation)) = self.leases.get_mut(&from) {
            revocation.is_answered = true;
        }
    }

    pub(super) fn is_silent(&self, member: MemberId) -> bool {
        self.silent.contains_key(&member)
    }

    pub(crate) fn found_silent(&mut self, member: MemberId, time: Duration) {
        let known = self.silent.entry(member).or_default();
        *known = time.max(*known);
    }

    /// Whether a member has been silent for too long to stay in a synchronization. The limit doubles with each
    /// exclusion, so that one which always needs longer gets in.
    pub(super) fn has_used_up_its_time(&self, member: MemberId) -> bool {
        let limit = SILENCE * (1 << self.exclusions_of(member).min(10));
        self.silent.get(&member) >= Some(&limit)
    }

    pub(super) fn has_failed_disk(&self, member: MemberId) -> bool {
        self.failed_disks.contains(&member)
    }

    /// Whether `fsync` waits for a member in a session without a majority. It does if the member answers, however
    /// slow its disk is: the caller has asked for that wait. A disk that has failed is not waited for.
    pub(crate) fn must_sync(&self, session: &Session, member: MemberId) -> bool {
        let can_sync = !self.is_silent(member) && !self.has_failed_disk(member);
        self.is_awaited(member) || session.has_fewer_copies() && can_sync
    }
}

/// The leases of the other members.
impl Roster {
    /// `None` if the member [keeps up](Self::keeps_up).
    pub(super) fn lease(&self, member: MemberId) -> Option<Lease> {
        self.leases.get(&member).copied()
    }

    /// Whether the member holds a lease that no other one has revoked.
    pub(crate) fn keeps_up(&self, member: MemberId) -> bool {
        self.lease(member).is_none()
    }

    /// Whether the member has joined, and has yet to take its first lease.
    pub(crate) fn is_arriving(&self, member: MemberId) -> bool {
        self.lease(member) == Some(Lease::Arriving)
    }

    /// Whether all members that are not excluded [keep up](Self::keeps_up).
    pub(crate) fn all_keep_up(&self) -> bool {
        self.leases.keys().all(|member| self.is_excluded(*member))
    }

    /// Whether callers wait until the member shows their changes.
    pub(crate) fn is_awaited(&self, member: MemberId) -> bool {
        matches!(self.lease(member), None | Some(Lease::Revoked(_)))
    }

    /// Whether this member has revoked a lease that has yet to expire.
    pub(super) fn is_revoking(&self) -> bool {
        let is_own = |lease: &Lease| matches!(lease, Lease::Revoked(it) if it.is_own);
        self.leases.values().any(is_own)
    }

    /// The nodes of the members that were too slow.
    pub(super) fn slow_nodes(&self) -> impl Iterator<Item = u32> {
        let slow = self.leases.iter().filter(|it| *it.1 != Lease::Arriving);
        slow.map(|(member, _)| member.node)
    }

    /// Forgets the leases, because a member may have left and come back unnoticed. Returns the members.
    ///
    /// One that was excluded has not come back, or it would have said hello.
    pub(crate) fn forget_leases(&mut self) -> Vec<MemberId> {
        let mut leases = std::mem::take(&mut self.leases);
        leases.retain(|member, _| self.was_excluded(*member));
        self.leases = leases;
        self.listed.clone()
    }

    /// Records the state of its lease that another member has announced in its hello.
    pub(crate) fn set_lease(&mut self, from: MemberId, lease: LeaseState) {
        let lease = match lease {
            LeaseState::Held => return,
            LeaseState::Arriving => Lease::Arriving,
            LeaseState::Lost => Lease::Expired,
        };
        self.leases.insert(from, lease);
    }

    /// Adds `time` to the age of each revocation, and sends `Expire` for those that are old enough.
    pub(crate) fn expire_leases(&mut self, time: Duration, group: &mut GroupMembership) {
        for (&member, lease) in &mut self.leases {
            if let Lease::Revoked(Revocation { id, age, .. }) = lease {
                *age = Some(age.map_or(Duration::ZERO, |age| age + time));
                if *age >= Some(LEASE) {
                    group.send_control(Control::Expire { member, id: *id });
                }
            }
        }
    }

    /// Records what a note says about the leases of other members, about roll calls, and about disks.
    pub(crate) fn handle_note(
        &mut self,
        now: Instant,
        own: &LocalMember,
        from: MemberId,
        control: Control,
        out: &mut Outputs,
    ) {
        let is_own = from == own.own();
        if let Control::Probe { called, .. } = control {
            self.roll.probed(now, own, from, called);
        }
        match control {
            Control::Probe { resumes: true, .. } if !is_own => {
                self.exclusions.remove(&from.node);
                if self.leases.remove(&from) == Some(Lease::Expired) {
                    let text = format!("pmxcfs on {} keeps up again", own.name_of(from.node));
                    out.log(Severity::DaemonLog, text);
                }
            }
            Control::Revoke { member, id } if member != own.own() => {
                self.revoke(own, member, id, from, out);
            }
            Control::Expire { member, id } => {
                if let Some(Lease::Revoked(revocation)) = self.lease(member)
                    && revocation.id == id
                {
                    self.leases.insert(member, Lease::Expired);
                    if !revocation.is_answered {
                        self.found_silent(member, SILENCE);
                    }
                }
            }
            Control::Merging if !is_own => drop(self.leases.entry(from).or_insert(Lease::Arriving)),
            Control::Disk { has_failed: true } => drop(self.failed_disks.insert(from)),
            Control::Disk { has_failed: false } => drop(self.failed_disks.remove(&from)),
            _ => {}
        }
    }

    /// The member `by` asks `member` to give up its lease. If several do, the first revocation counts.
    fn revoke(
        &mut self,
        own: &LocalMember,
        member: MemberId,
        id: u64,
        by: MemberId,
        out: &mut Outputs,
    ) {
        let is_own = by == own.own();
        if let Some(Lease::Revoked(earlier)) = self.leases.get_mut(&member) {
            earlier.is_own |= is_own;
        } else if self.keeps_up(member) && self.listed.contains(&member) {
            let revocation = Revocation {
                id,
                age: None,
                is_own,
                by,
                is_answered: false,
            };
            self.leases.insert(member, Lease::Revoked(revocation));
            let text = format!(
                "pmxcfs on {} is slow or hangs; going on without it until it keeps up",
                own.name_of(member.node)
            );
            out.log_once(Severity::Warning, is_own, text);
        }
    }
}
