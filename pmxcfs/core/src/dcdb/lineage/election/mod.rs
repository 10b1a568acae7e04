//! Decides whose tree leads a synchronization, from the claims and states of all members.
//!
//! Every daemon takes the state with the highest version. So the members that make claims agree on
//! the best of them first, and the others present a state that loses. They take three steps:
//!
//! 1. A tree is credited with a term that its member has failed to store (`missed_terms`), or loses its term to a tree with
//!    another identity (`identities`).
//! 2. The trees are put in order, by one table (`order`).
//! 3. The first one hands the lead over to a tree that continues it (`continuation`).
//!
//! Invariant: the result depends only on what the members have said, so all of them reach it. That includes the
//! members of the previous release: a rule may change only with the [level](crate::wire::level), which `tests::recorded` checks.

mod continuation;
mod evidence;
mod identities;
mod missed_terms;
mod order;
mod running;
mod votes;
mod witnesses;

use std::cmp::{Ordering, Reverse};

pub(in crate::dcdb) use self::{
    evidence::{Evidence, WholeRecord},
    votes::Votes,
};
use crate::{
    numbers::TreeVersion,
    wire::{
        MemberId,
        index::MemdbIndex,
        lineage::{Claim, Trust},
    },
};

/// What a member has said.
#[derive(Clone, Debug)]
pub(in crate::dcdb) enum Candidate {
    Claim(Box<Claim>),
    /// The state of a daemon that makes no claims, such as the C daemon.
    Legacy(MemdbIndex),
}

impl Candidate {
    fn claim(&self) -> Option<&Claim> {
        match self {
            Self::Claim(claim) => Some(claim),
            Self::Legacy(_) => None,
        }
    }
}

/// The members of a session.
#[derive(Clone, Debug)]
pub(in crate::dcdb) struct Members {
    /// The members that make claims, and confirm changes.
    pub(in crate::dcdb) confirming: Vec<MemberId>,
    pub(in crate::dcdb) legacy: Vec<MemberId>,
    /// See [`Election::lacks_witness`].
    pub(in crate::dcdb) lacks_witness: bool,
    /// Whether all have this release's [level](crate::wire::level).
    pub(in crate::dcdb) have_level: bool,
}

/// Whether a tree is known to come from a majority without legacy members.
fn has_term(claim: &Claim) -> bool {
    let lineage = &claim.lineage;
    let is_known = lineage.trust == Trust::Verified && !lineage.is_mixed;
    is_known && lineage.term.is_some() && !claim.is_blank
}

/// Whether a tree has grown from an empty database, without a majority.
fn has_grown_from_blank(claim: &Claim) -> bool {
    claim.lineage.term.is_none() && claim.lineage.began_blank()
}

/// Whether a member is known to have shown an offline change to its readers.
fn has_shown_offline(claim: &Claim) -> bool {
    let offline = claim.lineage.offline;
    offline.is_some_and(|offline| claim.committed > offline.base)
}

/// The last version that two trees have in common, if their lineages show it.
fn fork_of(claim: &Claim, other: &Claim) -> Option<TreeVersion> {
    let fork = claim
        .lineage
        .fork(claim.version, &other.lineage, other.version);
    fork.filter(|it| !it.is_forgotten).map(|it| it.version)
}

/// Whether the tree of `claim` may lack the change that has this `version` in the `other` one.
fn lacks(claim: &Claim, other: &Claim, version: TreeVersion) -> bool {
    fork_of(claim, other).is_none_or(|fork| fork < version)
}

/// Whether the member with the `other` claim has gone on without the one with `claim`. Corosync may fail to tell n3 that
/// it was away. But n1 and n2 have a later promise then, or n1 alone has made offline changes since the same one.
fn has_parted(claim: &Claim, other: &Claim) -> bool {
    match other.lineage.promised.cmp(&claim.lineage.promised) {
        Ordering::Greater => true,
        Ordering::Equal => other.lineage.offline.is_some() && other.continuous_members.is_empty(),
        Ordering::Less => false,
    }
}

/// Why a member must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dcdb) enum Foreign {
    /// The members of another cluster have more votes here.
    Outvoted,
    /// The members of both clusters have equal votes here.
    Tied,
}

/// The members of a synchronization, in member order, and what they have said.
#[derive(Clone, Debug)]
pub(in crate::dcdb) struct Election {
    pub(in crate::dcdb) members: Vec<(MemberId, Candidate)>,
    pub(in crate::dcdb) votes: Votes,
    winner: Option<usize>,
    has_handed_over: bool,
}

impl Election {
    pub(in crate::dcdb) fn new(members: Vec<(MemberId, Candidate)>) -> Self {
        let claims = || members.iter().filter_map(|(_, said)| said.claim());
        let newest = claims().min_by_key(|it| Reverse(it.config_version));
        let mut election = Self {
            votes: Votes(newest.iter().flat_map(|it| it.votes.clone()).collect()),
            members,
            winner: None,
            has_handed_over: false,
        };
        election.credit_terms();
        election.revoke_terms();
        election.winner = election.first();
        election.hand_over();
        election
    }

    pub(in crate::dcdb) fn claims(&self) -> impl Iterator<Item = (usize, &Claim)> + Clone {
        (0..self.members.len()).filter_map(|at| Some((at, self.claim(at)?)))
    }

    pub(in crate::dcdb) fn claim(&self, at: usize) -> Option<&Claim> {
        self.members.get(at)?.1.claim()
    }

    pub(in crate::dcdb) fn node(&self, at: usize) -> u32 {
        self.members.get(at).map_or(0, |(member, _)| member.node)
    }

    /// The state that leads among those of legacy members.
    pub(in crate::dcdb) fn best_legacy(&self) -> Option<&MemdbIndex> {
        let states = self.members.iter().filter_map(|(_, said)| match said {
            Candidate::Legacy(index) => Some(index),
            Candidate::Claim(_) => None,
        });
        states.rev().max_by_key(|it| (it.version, it.mtime))
    }

    /// Whether a member must leave, because it meets another cluster.
    pub(in crate::dcdb) fn foreign(&self, at: usize) -> Option<Foreign> {
        let cluster_of = |claim: &Claim| {
            let is_known = claim.lineage.term.is_some() && !claim.is_blank;
            is_known.then_some(claim.lineage.cluster)
        };
        let weight = |cluster| {
            let same = || {
                self.claims()
                    .filter(|(_, claim)| cluster_of(claim) == Some(cluster))
            };
            let is_live = same().any(|(_, claim)| self.is_live(claim));
            (is_live, self.votes.of(same().map(|(at, _)| self.node(at))))
        };
        let mine = self.claim(at)?;
        let own = cluster_of(mine)?;
        // Another identity with the same `corosync.conf` is not foreign: its nodes have lost their databases
        // and started over.
        let others = self.claims().filter(|(_, claim)| claim.conf != mine.conf);
        let others = others.filter_map(|(_, claim)| cluster_of(claim));
        let strongest = others.filter(|other| *other != own).map(weight).max()?;
        match strongest.cmp(&weight(own)) {
            Ordering::Greater => Some(Foreign::Outvoted),
            Ordering::Equal => Some(Foreign::Tied),
            Ordering::Less => None,
        }
    }

    /// The nodes that have stayed with the member of this claim since their last session began.
    fn continuous_nodes(&self, claim: &Claim) -> impl Iterator<Item = u32> {
        let agrees = move |at: &usize| !self.claim(*at).is_some_and(|it| has_parted(claim, it));
        let nodes = (0..self.members.len())
            .filter(agrees)
            .map(|at| self.node(at));
        nodes.filter(|node| claim.continuous_members.contains(node))
    }

    /// Whether a claim is for the running tree: a majority has stayed with its member. No other majority can have
    /// changed anything then.
    pub(in crate::dcdb) fn is_live(&self, claim: &Claim) -> bool {
        !claim.is_blank && self.votes.is_majority(self.continuous_nodes(claim))
    }

    /// Whether a member of this cluster comes with a database that has never been in it.
    pub(in crate::dcdb) fn has_lost_identity(&self, at: usize) -> bool {
        let knows = |(_, other): (usize, &Claim)| other.lineage.nodes.contains(&self.node(at));
        let is_unknown = |claim: &Claim| claim.lineage.cluster.is_none() && !claim.is_blank;
        self.claim(at).is_some_and(is_unknown) && self.claims().any(knows)
    }

    /// Whether a member has lost the tree that its node had, or may have: no other tree may have a term yet to show that.
    fn lacks_past(&self, at: usize, claim: &Claim) -> bool {
        has_grown_from_blank(claim)
            || self.has_lost_identity(at)
            || self.has_missed_identity(at, claim)
    }

    /// Whether a member has an identity that no majority has stored: n3 was upgraded, took part in the first
    /// synchronization of n1 and n2, and left before it had their tree. They count it as upgraded, so their claims list no
    /// entries by which [`has_branched_off`](super::recent::has_branched_off) could judge it.
    fn has_missed_identity(&self, at: usize, claim: &Claim) -> bool {
        claim.lineage.term.is_none() && self.is_known_as_another(at, claim)
    }

    /// Whether a majority has had this member, with another identity than it claims.
    fn is_known_as_another(&self, at: usize, claim: &Claim) -> bool {
        (self.claims()).any(|(_, other)| self.knows_as_another(other, at, claim))
    }

    /// Whether the majority that has had the `other` tree has had this member, with another identity than it claims.
    fn knows_as_another(&self, other: &Claim, at: usize, claim: &Claim) -> bool {
        let theirs = &other.lineage;
        has_term(other)
            && theirs.cluster != claim.lineage.cluster
            && theirs.nodes.contains(&self.node(at))
    }

    /// How many members merge before this one if its tree loses: those with the same tree, trust and offline state that
    /// know more of its changes to be committed or confirmed. Member order breaks a tie.
    pub(in crate::dcdb) fn earlier_mergers(&self, own: usize) -> usize {
        let Some(mine) = self.claim(own) else {
            return 0;
        };
        let fingerprint = |it: &Claim| (it.version, it.sum, it.lineage.trust, it.lineage.offline);
        let rank = |at, it: &Claim| (it.committed, it.maybe_confirmed, Reverse(at));
        let earlier = self.claims().filter(|(at, claim)| {
            fingerprint(claim) == fingerprint(mine) && rank(*at, claim) > rank(own, mine)
        });
        earlier.count()
    }

    /// The member whose tree is presented; `None` if that of a legacy member is better.
    pub(in crate::dcdb) fn winner(&self) -> Option<usize> {
        self.winner
    }

    /// Whether this member's tree leads, and lacks offline changes of another member whose callers may
    /// have been answered.
    pub(in crate::dcdb) fn overrules(&self, at: usize) -> bool {
        let Some(own) = self.claim(at).filter(|_| self.leads(at)) else {
            return false;
        };
        let is_overruled = |(_, other): (usize, &Claim)| {
            let offline = other.lineage.offline;
            offline.is_some_and(|it| other.maybe_confirmed > it.base)
                && lacks(own, other, other.maybe_confirmed)
        };
        self.best_legacy().is_none() && self.claims().any(is_overruled)
    }

    /// Whether no other node relies on a member for the changes after the version `shown`, which a majority has ordered.
    /// Each node either lacks them, or has gone on offline with them, and so merges them itself.
    pub(super) fn is_sole_holder(&self, at: usize, shown: TreeVersion) -> bool {
        let Some(own) = self.claim(at).filter(|it| it.lineage.offline.is_none()) else {
            return false;
        };
        let lacks_them = |other| fork_of(own, other).is_some_and(|fork| fork <= shown);
        let is_cleared = |node: &u32| {
            self.claims().any(|(other, claim)| {
                self.node(other) == *node
                    && (other == at || lacks_them(claim) || has_shown_offline(claim))
            })
        };
        self.votes.0.keys().all(is_cleared)
    }

    /// Whether a member is a majority on its own.
    pub(super) fn is_majority(&self, at: usize) -> bool {
        self.votes.is_majority([self.node(at)])
    }

    fn have_same_tree(&self, one: usize, other: usize) -> bool {
        let fingerprint = |at| self.claim(at).map(|it| (it.version, it.mtime, it.sum));
        fingerprint(one) == fingerprint(other)
    }

    /// Whether a member has the winner's tree.
    pub(super) fn leads(&self, at: usize) -> bool {
        match self.winner {
            Some(winner) => self.have_same_tree(winner, at),
            None => self.claim(at).is_none(),
        }
    }

    /// Whether some node has shown a member's tree with write bits until now. A legacy daemon does not say, and is
    /// taken to have.
    pub(super) fn is_served(&self, at: usize) -> bool {
        let is_serving = |at| self.claim(at).is_none_or(|it| it.activity.is_serving);
        (0..self.members.len()).any(|other| self.have_same_tree(other, at) && is_serving(other))
    }

    /// Whether a member has the running tree, and some node shows that with write bits.
    fn is_writable_majority(&self, at: usize) -> bool {
        self.claim(at).is_some_and(|it| self.is_live(it)) && self.is_served(at)
    }

    pub(in crate::dcdb) fn has_writable_majority(&self) -> bool {
        self.winner.is_some_and(|at| self.is_writable_majority(at))
    }

    /// Whether such a majority also has more than half of the nodes. One node with most votes is writable as soon as it
    /// has booted, before its links are up, so its write bits do not show that it is in service.
    fn is_serving_majority(&self, at: usize) -> bool {
        let nodes = self
            .claim(at)
            .map_or(0, |it| self.continuous_nodes(it).count());
        self.is_writable_majority(at) && 2 * nodes > self.votes.0.len()
    }

    /// The members that may have changes which the winner lacks, and will say when they have merged them.
    pub(in crate::dcdb) fn mergers(&self) -> Vec<MemberId> {
        let winner = self.winner.and_then(|at| self.claim(at));
        let may_merge = |&(at, claim): &(usize, &Claim)| {
            let is_ahead = || {
                let common = winner.and_then(|winner| fork_of(claim, winner));
                !claim.is_blank && !self.leads(at) && common.is_none_or(|fork| fork < claim.version)
            };
            let brings_guests = || !self.leads(at) && !self.insisted(at).guests.is_empty();
            claim.activity.is_merging || is_ahead() || brings_guests()
        };
        let mergers = self.claims().filter(may_merge);
        mergers.map(|(at, _)| self.members[at].0).collect()
    }
}

#[cfg(test)]
mod tests;
