//! Which members take part, and for which of them callers wait.
//!
//! A member that holds a *read lease* answers readers without asking anybody, so callers wait until it
//! shows their changes. A lease ends in two ordered steps: `Revoke` tells the member, and `Expire` tells
//! all others, once the member has read that or has stopped trusting its lease for lack of news. An
//! excluded member is out of the group for everybody, although the messaging daemon still lists it.
//!
//! Invariant: the members that take part depend only on the order of delivery. A member that this one
//! knows nothing about is waited for.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Committer, Now, SILENCE, Severity};
use crate::{
    dfsm::Mode,
    wire::{
        MemberId,
        control::{Control, LeaseState},
    },
};

/// The lease of a member that does not simply hold one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lease {
    /// It is still waited for.
    Revoked(Revocation),
    /// It was too slow; whether it has not even answered the revocation.
    Expired { is_silent: bool },
    /// It is read-only until it has the cluster's tree.
    Arriving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Revocation {
    pub(super) id: u64,
    /// For how long this member has seen the ring work since.
    pub(super) age: Duration,
    /// Whether this member has asked for it, and so sees it through.
    pub(super) is_own: bool,
    is_answered: bool,
}

#[derive(Debug, Default)]
pub(super) struct Roster {
    /// As the messaging daemon lists them.
    listed: Vec<MemberId>,
    excluded: BTreeSet<MemberId>,
    /// By node, the last process that has said hello.
    greeted: BTreeMap<u32, MemberId>,
    /// Members that have sent nothing since they joined.
    unheard: BTreeSet<MemberId>,
    leases: BTreeMap<MemberId, Lease>,
    /// By node, the last process that has left without a lease for being slow, until it says hello again.
    left_slow: BTreeMap<u32, MemberId>,
}

impl Roster {
    pub(super) fn is_excluded(&self, member: MemberId) -> bool {
        self.excluded.contains(&member)
    }

    /// Whether the member is known to understand leases and exclusions.
    pub(super) fn has_greeted(&self, member: MemberId) -> bool {
        self.greeted.get(&member.node) == Some(&member)
    }

    pub(super) fn lease(&self, member: MemberId) -> Option<Lease> {
        self.leases.get(&member).copied()
    }

    /// Whether callers wait until the member shows their changes.
    pub(super) fn is_awaited(&self, member: MemberId) -> bool {
        matches!(self.lease(member), None | Some(Lease::Revoked(_)))
    }

    /// Of the members that take part.
    pub(super) fn all_hold_leases(&self) -> bool {
        self.leases.keys().all(|member| self.is_excluded(*member))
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

    pub(super) fn heard(&mut self, from: MemberId) {
        self.unheard.remove(&from);
        match self.leases.get_mut(&from) {
            Some(Lease::Revoked(revocation)) => revocation.is_answered = true,
            Some(Lease::Expired { is_silent }) => *is_silent = false,
            _ => {}
        }
    }

    /// Keeps the leases of the members that stay. One that has left for being slow may be so again before its
    /// hello, and must not delay the others again. Only a majority knows that it has not got a lease elsewhere.
    fn keep_leases(
        &mut self,
        stays: impl Fn(&MemberId) -> bool,
        joined: &[MemberId],
        is_majority: bool,
    ) {
        for (member, lease) in self.leases.iter().filter(|(member, _)| !stays(member)) {
            // If its hello has not come in time, it gets longer at its next attempt.
            let has_tried = self.left_slow.remove(&member.node) == Some(*member);
            if matches!(lease, Lease::Expired { .. }) && !has_tried {
                self.left_slow.insert(member.node, *member);
            }
        }
        if !is_majority {
            self.left_slow.clear();
        }
        self.leases.retain(|member, _| stays(member));
        for member in self.left_slow.values().filter(|it| joined.contains(it)) {
            self.leases
                .insert(*member, Lease::Expired { is_silent: false });
        }
    }

    /// This process is out of the group, and misses what happens there.
    pub(super) fn start_over(&mut self) {
        *self = Self {
            greeted: std::mem::take(&mut self.greeted),
            ..Self::default()
        };
    }
}

/// Identifies a list of members.
pub(super) fn checksum(members: impl Iterator<Item = MemberId>) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    for member in members {
        sum.update(&member.node.to_le_bytes());
        sum.update(&member.pid.to_le_bytes());
    }
    sum.finalize()
}

impl Committer {
    /// The members of the group have changed.
    pub fn handle_membership(&mut self, now: Now, members: &[MemberId], joined: &[MemberId]) {
        if !self.group.is_joined {
            return;
        }
        self.settle(now);
        // Those that have joined know of no exclusion, so it must be repeated.
        let stays = |member: &MemberId| members.contains(member) && !joined.contains(member);
        self.roster.listed = members.to_vec();
        self.roster.excluded.clear();
        let nodes = members.iter().filter(|it| stays(it)).map(|it| it.node);
        let is_majority = self.dfsm.app().votes().is_majority(nodes);
        self.roster.keep_leases(stays, joined, is_majority);
        self.watch.retain(stays);
        if members.len() > 1 && members.contains(&self.dfsm.own()) {
            let lease = self.lease.state(now.at, self.is_ready);
            self.group.send_control(Control::Hello(lease));
        }
        self.regroup(now, members, joined);
        self.roster.unheard.retain(stays);
        self.roster.unheard.extend(joined);
    }

    fn regroup(&mut self, now: Now, members: &[MemberId], joined: &[MemberId]) {
        let stays = |node: &u32| {
            let on_node = |member: &MemberId| member.node == *node;
            members.iter().any(on_node) && !joined.iter().any(on_node)
        };
        self.dfsm.app_mut().retain_continuous(stays);
        self.admit(self.is_left_alone(members));
        self.drive(now, |dfsm| {
            dfsm.handle_membership(now.steady, members, !joined.is_empty());
        });
        self.admit(false);
    }

    /// Whether the changes that wait for a synchronization must keep waiting, with only these members left.
    /// Applied here alone, they would be undone when a peer returns. A legacy member may have applied them,
    /// unless it has not even begun to synchronize.
    fn is_left_alone(&self, members: &[MemberId]) -> bool {
        let has_dropped_them =
            |member| self.roster.has_greeted(member) || self.roster.unheard.contains(&member);
        members == [self.dfsm.own()]
            && !self.has_majority_of(members.iter().copied())
            && self.members().all(has_dropped_them)
    }

    pub(super) fn handle_control(&mut self, now: Now, from: MemberId, control: Control) {
        let own = self.dfsm.own();
        match control {
            Control::Hello(lease) => self.greet(now, from, lease),
            Control::Probe { count, resumes, .. } if from == own => {
                self.probe_returned(now, count, resumes);
            }
            Control::Probe {
                resumes,
                is_roll_call,
                ..
            } => {
                if is_roll_call {
                    self.answer_roll_call(now);
                }
                if resumes && let Some(Lease::Expired { .. }) = self.roster.leases.remove(&from) {
                    let text = format!("pmxcfs on {} keeps up again", self.name_of(from.node));
                    self.log(Severity::Detail, text);
                }
            }
            Control::Revoke { member, .. } if member == own => self.lose_lease(now),
            Control::Revoke { member, id } => self.revoke(member, id, from == own),
            Control::Expire { member, id } => {
                if let Some(Lease::Revoked(revocation)) = self.roster.lease(member)
                    && revocation.id == id
                {
                    let is_silent = !revocation.is_answered;
                    let lease = Lease::Expired { is_silent };
                    self.roster.leases.insert(member, lease);
                }
            }
            // Even if the others ignore it: its sender does not wait for this member.
            Control::Exclude { member, .. } if member == own => self.leave_excluded(now, from),
            Control::Exclude { member, among } if among == checksum(self.members()) => {
                self.exclude(now, member, from == own);
            }
            Control::Exclude { .. } => {}
        }
    }

    fn greet(&mut self, now: Now, from: MemberId, lease: LeaseState) {
        self.roster.greeted.insert(from.node, from);
        if from == self.dfsm.own() {
            return;
        }
        if self.mode() == Mode::Synced {
            // A hello precedes its sender's claim, so Corosync has left out a change of membership.
            let listed = self.roster.listed.clone();
            self.roster.leases.clear();
            self.handle_membership(now, &listed, &[]);
        }
        if self.roster.left_slow.remove(&from.node) == Some(from) {
            self.roster.leases.remove(&from);
        }
        let lease = match lease {
            LeaseState::Held => return,
            LeaseState::Arriving => Lease::Arriving,
            LeaseState::Lost => Lease::Expired { is_silent: false },
        };
        self.roster.leases.insert(from, lease);
    }

    fn revoke(&mut self, member: MemberId, id: u64, is_own: bool) {
        let lease = match self.roster.lease(member) {
            Some(Lease::Revoked(earlier)) => Revocation {
                is_own: earlier.is_own || is_own,
                ..earlier
            },
            None if self.roster.listed.contains(&member) => {
                let text = format!(
                    "pmxcfs on {} is slow or hangs; going on without it until it keeps up",
                    self.name_of(member.node)
                );
                self.log_once(is_own, text);
                Revocation {
                    id,
                    age: Duration::ZERO,
                    is_own,
                    is_answered: false,
                }
            }
            _ => return,
        };
        self.roster.leases.insert(member, Lease::Revoked(lease));
    }

    fn exclude(&mut self, now: Now, member: MemberId, is_own: bool) {
        let members: Vec<MemberId> = self.members().filter(|it| *it != member).collect();
        if members.len() == self.members().count() {
            return;
        }
        let text = format!(
            "pmxcfs on {} does not answer; it counts as stopped until it joins again",
            self.name_of(member.node)
        );
        self.log_once(is_own, text);
        self.settle(now);
        if !self.has_majority_without(member) {
            self.stall.count(now.at, SILENCE);
        }
        self.roster.excluded.insert(member);
        let lease = Lease::Expired { is_silent: true };
        self.roster.leases.insert(member, lease);
        self.regroup(now, &members, &[]);
    }

    pub(super) fn has_majority_without(&self, member: MemberId) -> bool {
        self.has_majority_of(self.members().filter(|other| *other != member))
    }

    pub(super) fn has_majority_of(&self, members: impl Iterator<Item = MemberId>) -> bool {
        let votes = self.dfsm.app().votes();
        votes.is_majority(members.map(|member| member.node))
    }

    /// Every member logs it, but only the one that has decided it writes to the cluster log.
    fn log_once(&mut self, is_own: bool, text: String) {
        let severity = if is_own {
            Severity::Warning
        } else {
            Severity::Detail
        };
        self.log(severity, text);
    }
}
