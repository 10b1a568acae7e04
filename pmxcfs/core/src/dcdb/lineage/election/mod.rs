//! Decides whose tree leads a synchronization, from the claims and states of all members.
//!
//! Every daemon takes the state with the highest version. So the members that make claims agree on
//! the best of them first, and the others present a state that loses.
//!
//! Invariant: the result depends only on what the members have said, so all of them reach it.

mod continuation;
mod older;

use std::{
    cmp::{Ordering, Reverse},
    collections::BTreeMap,
};

use self::{
    continuation::continues,
    older::{has_missed_term, tier_in_0_1_2},
};
use super::recent::has_branched_off;
use crate::{
    dcdb::{
        release::{Feature, Release},
        update::is_blank,
    },
    numbers::{Term, TreeVersion, capped},
    wire::{
        MemberId,
        index::MemdbIndex,
        lineage::{Claim, Offline, OfflineKind, Span, Trust},
    },
};

/// What a member has said.
#[derive(Clone, Debug)]
pub(in crate::dcdb) enum Candidate {
    Claim(Box<Claim>),
    /// The state of a C daemon or an older version.
    Legacy(MemdbIndex),
}

/// The members of a session.
#[derive(Clone, Debug)]
pub(in crate::dcdb) struct Members {
    /// Those that make claims, and confirm changes.
    pub(in crate::dcdb) confirming: Vec<MemberId>,
    pub(in crate::dcdb) legacy: Vec<MemberId>,
    /// The oldest release among those that make claims.
    pub(in crate::dcdb) oldest: Release,
}

/// The votes of all nodes, by node ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::dcdb) struct Votes(pub(in crate::dcdb) BTreeMap<u32, u32>);

impl Votes {
    pub(in crate::dcdb) fn of(&self, nodes: impl IntoIterator<Item = u32>) -> u64 {
        let mut nodes: Vec<u32> = nodes.into_iter().collect();
        nodes.sort_unstable();
        nodes.dedup();
        let votes = nodes.iter().filter_map(|node| self.0.get(node));
        votes.map(|votes| u64::from(*votes)).sum()
    }

    /// Whether these nodes have more than half of the votes. A quorum device has no copy of the tree,
    /// so it does not count.
    pub(in crate::dcdb) fn is_majority(&self, nodes: impl IntoIterator<Item = u32>) -> bool {
        self.majority_at(nodes.into_iter()).is_some()
    }

    /// The position of the node with which these nodes become a majority.
    pub(in crate::dcdb) fn majority_at(
        &self,
        mut nodes: impl Iterator<Item = u32>,
    ) -> Option<usize> {
        let all: u64 = self.0.values().map(|votes| u64::from(*votes)).sum();
        let (mut counted, mut sum) = (Vec::with_capacity(self.0.len()), 0);
        nodes.position(|node| {
            if !counted.contains(&node) {
                counted.push(node);
                sum += self.0.get(&node).map_or(0, |votes| u64::from(*votes));
            }
            2 * sum > all
        })
    }

    /// Whether a change can be committed without some node.
    fn can_spare_one(&self) -> bool {
        let least = self.0.iter().min_by_key(|(_, votes)| **votes);
        let others = self.0.iter().filter(|it| Some(*it) != least);
        self.is_majority(others.map(|(node, _)| *node))
    }
}

/// Whether a tree is known to come from a majority without legacy members.
fn has_term(claim: &Claim) -> bool {
    let lineage = &claim.lineage;
    let is_known = lineage.trust == Trust::Verified && !lineage.is_mixed;
    is_known && lineage.term.is_some() && !claim.is_blank
}

/// Whether a member is known to have shown an offline change to its readers.
fn has_shown_offline(claim: &Claim) -> bool {
    let offline = claim.lineage.offline;
    offline.is_some_and(|offline| claim.committed > Some(offline.base))
}

/// The last version that two trees have in common, if their lineages show it.
fn fork_of(claim: &Claim, other: &Claim) -> Option<TreeVersion> {
    let fork = claim
        .lineage
        .fork(claim.version, &other.lineage, other.version);
    fork.filter(|it| !it.is_forgotten).map(|it| it.version)
}

/// Whether the tree of `claim` has gone through the session that established the term of the `other` one, but lacks that
/// term: its member was isolated or killed before it could store that, or its disk was slow.
fn has_followed_term(claim: &Claim, other: &Claim) -> bool {
    let (own, theirs) = (&claim.lineage, &other.lineage);
    let session = theirs.spans.iter().find(|span| span.term == theirs.term);
    let is_recorded = has_term(claim) || own.term.is_none() && own.offline.is_some();
    let is_followed = |span: &Span| {
        // Witnessed changes from before that session would lend their tier to forced ones after it.
        let is_stale = |it: Offline| it.kind == OfflineKind::Witnessed && it.base < span.start;
        own.spans.last() == Some(span)
            || own.spans.contains(span) && !own.offline.is_some_and(is_stale)
    };
    is_recorded && has_term(other) && own.term < theirs.term && session.is_some_and(is_followed)
}

/// Why a member must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dcdb) enum Foreign {
    /// The members of another cluster have more votes here.
    Outvoted,
    /// The members of both clusters have equal votes here.
    Tied,
}

/// Orders the trees that have a term; greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    term: Option<Term>,
    tier: Tier,
    proven: Option<TreeVersion>,
    version: TreeVersion,
}

/// Orders the trees of one term; greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    /// Its offline changes are merged into another tree.
    Merged,
    Plain,
    /// Its forced changes are stored, but may never have been shown to readers.
    MaybeShown,
    Forced,
    Witnessed,
}

/// Orders trees whose terms cannot be compared; greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Strength {
    condition: Condition,
    /// The version up to which the changes count.
    counted: TreeVersion,
    rest: Rest,
    version: TreeVersion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Blank,
    /// Repaired, or without the identity that its node had.
    Doubtful,
    Sound,
}

/// What follows the changes that count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rest {
    /// Changes that must not overrule others.
    Unanswered,
    Nothing,
    /// Offline changes that callers were told of. They break a tie with a tree that has none.
    Offline,
}

/// The members of a synchronization, in member order, and what they have said.
#[derive(Clone, Debug)]
pub(in crate::dcdb) struct Election {
    pub(in crate::dcdb) members: Vec<(MemberId, Candidate)>,
    pub(in crate::dcdb) votes: Votes,
    /// All members must reach the same result, so the oldest release among them sets the rules.
    pub(super) oldest: Release,
    winner: Option<usize>,
}

impl Election {
    pub(in crate::dcdb) fn new(members: Vec<(MemberId, Candidate)>) -> Self {
        let mut election = Self {
            members,
            votes: Votes::default(),
            oldest: Release::CURRENT,
            winner: None,
        };
        let oldest = election
            .claims()
            .map(|(_, claim)| Release::from_claim(claim))
            .min();
        election.oldest = oldest.unwrap_or(Release::CURRENT);
        if election.oldest.knows(Feature::Ancestry) {
            election.complete_terms();
        }
        let newest = election
            .claims()
            .max_by_key(|(at, it)| (it.config_version, Reverse(*at)));
        election.votes = Votes(
            newest
                .iter()
                .flat_map(|(_, claim)| claim.votes.clone())
                .collect(),
        );
        election.winner = election.best();
        if election.oldest.knows(Feature::Handover) {
            election.hand_over();
        }
        election
    }

    /// Lets a tree that continues the winner's lead in its place, with its term. A majority that is serving keeps the
    /// lead: it has not waited for the other tree, and its callers may be building on its own.
    fn hand_over(&mut self) {
        while let Some(winner) = self.winner.and_then(|at| self.claim(at)) {
            // Only a running tree is defended against a legacy member's higher version.
            let is_defended = self.is_live(winner) && self.best_legacy().is_some();
            if !has_term(winner) || is_defended || self.has_serving_majority() {
                return;
            }
            let node = self.winner.map_or(0, |at| self.node(at));
            let heirs = self.claims().filter(|(_, it)| continues(it, winner, node));
            let heir = heirs.max_by_key(|it| self.rank(it)).map(|(at, _)| at);
            let term = winner.lineage.term;
            let Some((_, Candidate::Claim(claim))) = heir.and_then(|at| self.members.get_mut(at))
            else {
                return;
            };
            claim.lineage.term = claim.lineage.term.max(term);
            self.winner = heir;
        }
    }

    /// Credits each tree with the term that its member has missed, and another one has stored.
    fn complete_terms(&mut self) {
        let is_current = self.oldest.knows(Feature::Handover);
        let is_owed = match is_current {
            true => has_followed_term,
            false => has_missed_term,
        };
        for at in 0..self.members.len() {
            let missed =
                |(_, other): &(usize, &Claim)| self.claim(at).is_some_and(|it| is_owed(it, other));
            let term = self
                .claims()
                .filter(missed)
                .map(|(_, claim)| claim.lineage.term)
                .max();
            if let (Some(term), Some((_, Candidate::Claim(claim)))) =
                (term, self.members.get_mut(at))
            {
                let lineage = &mut claim.lineage;
                (lineage.term, lineage.trust) = (term, Trust::Verified);
                // With the term, the offline changes before its session become ordinary ones.
                let last = lineage
                    .spans
                    .last()
                    .filter(|span| span.term == term && is_current);
                lineage
                    .offline
                    .take_if(|it| last.is_some_and(|span| it.base < span.start));
            }
        }
    }

    pub(in crate::dcdb) fn claims(&self) -> impl Iterator<Item = (usize, &Claim)> + Clone {
        (0..self.members.len()).filter_map(|at| Some((at, self.claim(at)?)))
    }

    pub(in crate::dcdb) fn claim(&self, at: usize) -> Option<&Claim> {
        match self.members.get(at)? {
            (_, Candidate::Claim(claim)) => Some(claim),
            (_, Candidate::Legacy(_)) => None,
        }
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

    /// Whether a claim is for the running tree: a majority has stayed with its member since their last session began.
    /// No other majority can have changed anything then.
    pub(in crate::dcdb) fn is_live(&self, claim: &Claim) -> bool {
        // Corosync may fail to tell a member that it was away. The others have a later promise then, or have
        // made offline changes since the same one.
        let has_parted = |theirs: &Claim| match theirs.lineage.promised.cmp(&claim.lineage.promised)
        {
            Ordering::Greater => true,
            Ordering::Equal => {
                let is_offline = theirs.lineage.offline.is_some();
                is_offline
                    && theirs.continuous_members.is_empty()
                    && self.oldest.knows(Feature::Ancestry)
            }
            Ordering::Less => false,
        };
        let agrees = |at: usize| !self.claim(at).is_some_and(has_parted);
        let continuous_members = (0..self.members.len()).filter(|at| agrees(*at));
        let continuous_members = continuous_members.map(|at| self.node(at));
        let continuous_members =
            continuous_members.filter(|node| claim.continuous_members.contains(node));
        !claim.is_blank && self.votes.is_majority(continuous_members)
    }

    /// Whether a member of this cluster comes with a database that has never been in it.
    pub(in crate::dcdb) fn has_lost_identity(&self, at: usize) -> bool {
        let knows = |(_, other): (usize, &Claim)| other.lineage.nodes.contains(&self.node(at));
        let is_unknown = |claim: &Claim| claim.lineage.cluster.is_none() && !claim.is_blank;
        self.claim(at).is_some_and(is_unknown) && self.claims().any(knows)
    }

    /// Whether a member left a majority's session before it had the tree, and has an identity that no majority has
    /// stored. The others count it as upgraded, so [`has_branched_off`] cannot judge it.
    fn has_missed_identity(&self, at: usize, claim: &Claim) -> bool {
        let knows = |(_, other): (usize, &Claim)| {
            let theirs = &other.lineage;
            has_term(other)
                && theirs.cluster != claim.lineage.cluster
                && theirs.nodes.contains(&self.node(at))
        };
        self.oldest.knows(Feature::Ancestry)
            && claim.lineage.term.is_none()
            && self.claims().any(knows)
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

    fn rank(&self, &(at, claim): &(usize, &Claim)) -> impl Ord + use<> {
        let rank = Rank {
            term: claim.lineage.term,
            tier: self.tier(claim),
            proven: self.proven(claim),
            version: claim.version,
        };
        (rank, self.clock(claim), Reverse(at))
    }

    /// The winner before any handover.
    fn best(&self) -> Option<usize> {
        let by_term = |it: &(usize, &Claim)| self.rank(it);
        let live = self.claims().filter(|(_, claim)| self.is_live(claim));
        if let Some((at, _)) = live.max_by_key(by_term) {
            return Some(at);
        }
        let with_term = self.claims().filter(|(_, claim)| has_term(claim));
        let latest = with_term.max_by_key(by_term);
        let competes = |claim: &Claim| {
            !has_term(claim) && latest.is_none_or(|(_, latest)| !self.predates(claim, latest))
        };
        let by_strength = |&(at, claim): &(usize, &Claim)| {
            (
                self.strength(at, claim),
                self.clock(claim),
                has_term(claim),
                Reverse(at),
            )
        };
        let others = self.claims().filter(|(_, claim)| competes(claim));
        let (at, claim) = others.chain(latest).max_by_key(by_strength)?;
        // At equal versions, a legacy member picks the tree with the later time, so this decision must do the same.
        let legacy = self
            .best_legacy()
            .map(|index| (legacy_strength(index), index.mtime));
        (legacy <= Some((self.strength(at, claim), claim.mtime))).then_some(at)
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
                && Some(other.maybe_confirmed) > fork_of(own, other)
        };
        self.oldest.knows(Feature::Ancestry)
            && self.best_legacy().is_none()
            && self.claims().any(is_overruled)
    }

    /// Whether a member is a majority on its own, and no other node relies on it for the changes that it has not shown.
    /// Each either lacks them, or has gone on offline with them, and so merges them itself.
    pub(in crate::dcdb) fn is_sole_holder(&self, at: usize) -> bool {
        let Some(own) = self.claim(at).filter(|it| it.lineage.offline.is_none()) else {
            return false;
        };
        let lacks_them =
            |other| fork_of(own, other).is_some_and(|fork| fork <= own.maybe_confirmed);
        let is_cleared = |node: &u32| {
            self.claims().any(|(other, claim)| {
                self.node(other) == *node
                    && (other == at || lacks_them(claim) || has_shown_offline(claim))
            })
        };
        self.votes.is_majority([self.node(at)]) && self.votes.0.keys().all(is_cleared)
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

    /// Whether some node has shown a member's tree with write bits until now. An older daemon does not say, and is
    /// taken to have.
    pub(super) fn is_served(&self, at: usize) -> bool {
        let is_serving = |at| {
            let activity = self.claim(at).and_then(|claim| claim.activity);
            activity.is_none_or(|it| it.is_serving)
        };
        (0..self.members.len()).any(|other| self.have_same_tree(other, at) && is_serving(other))
    }

    /// Whether the winner is a majority that has stayed together, and is serving.
    pub(in crate::dcdb) fn has_serving_majority(&self) -> bool {
        let is_serving =
            |at| self.claim(at).is_some_and(|it| self.is_live(it)) && self.is_served(at);
        self.winner.is_some_and(is_serving)
    }

    /// The members that may have changes which the winner lacks, and will say when they have merged them.
    pub(in crate::dcdb) fn mergers(&self) -> Vec<MemberId> {
        let winner = self.winner.and_then(|at| self.claim(at));
        let may_merge = |&(at, claim): &(usize, &Claim)| {
            let is_ahead = || {
                let common = winner.and_then(|winner| fork_of(claim, winner));
                !claim.is_blank && !self.leads(at) && common < Some(claim.version)
            };
            claim
                .activity
                .is_some_and(|it| it.is_merging || it.is_adjourning || is_ahead())
        };
        let mergers = self.claims().filter(may_merge);
        mergers.map(|(at, _)| self.members[at].0).collect()
    }

    /// The proven version of a tree without offline changes, if all trees of its term record one. It ranks above the
    /// tree's version, because unproven changes may be those of a dropout.
    fn proven(&self, claim: &Claim) -> Option<TreeVersion> {
        let mut rivals = self
            .claims()
            .filter(|(_, other)| other.lineage.term == claim.lineage.term);
        let is_known = self.oldest.knows(Feature::Proofs)
            && rivals.all(|(_, it)| it.proven.is_some() || !has_term(it));
        (is_known && claim.lineage.offline.is_none()).then_some(claim.proven.unwrap_or_default())
    }

    /// The time that breaks a tie.
    fn clock(&self, claim: &Claim) -> Option<u32> {
        (!self.oldest.knows(Feature::Ancestry)).then_some(claim.mtime)
    }

    /// Whether a tree from before the upgrade loses to that of a majority, whatever its version.
    fn predates(&self, claim: &Claim, majority: &Claim) -> bool {
        let lineage = &claim.lineage;
        let is_witnessed = lineage
            .offline
            .is_some_and(|it| it.kind == OfflineKind::Witnessed);
        let is_unknown =
            lineage.term.is_none() && lineage.trust != Trust::Verified && !is_witnessed;
        let is_earlier = || match self.oldest.knows(Feature::Ancestry) {
            false => {
                majority.lineage.offline.is_none()
                    && claim.newest.is_some_and(|time| time < majority.mtime)
            }
            true => has_branched_off(claim, majority),
        };
        is_unknown && is_earlier()
    }

    /// Forced changes lead unless another member knows of a committed change that they lack.
    fn tier(&self, claim: &Claim) -> Tier {
        let Some(offline) = claim.lineage.offline else {
            return Tier::Plain;
        };
        let is_ahead = |(_, other): (usize, &Claim)| {
            // If no caller has heard of the forced changes, they also lose to changes that are only possibly committed.
            let is_answered = claim.maybe_confirmed > offline.base;
            let committed = other
                .committed
                .filter(|_| self.oldest.knows(Feature::Ancestry) && is_answered);
            let reached = capped(other.maybe_confirmed, committed);
            let is_rival = other.lineage.term == claim.lineage.term;
            let common = fork_of(claim, other).filter(|_| self.oldest.knows(Feature::Ancestry));
            is_rival
                && other.lineage.offline.is_none()
                && reached > offline.base
                && Some(reached) > common
        };
        // The member with `claim` may be a dropout, with other changes in place of those that `other` has proven.
        let is_outproven = |(_, other): (usize, &Claim)| {
            let is_rival = other.lineage.term == claim.lineage.term;
            let last_online = claim.lineage.last_online(claim.version);
            let is_unproven = claim.proven.is_some_and(|it| it < last_online);
            is_rival && is_unproven && self.proven(other) > claim.proven
        };
        let tier = match offline.kind {
            _ if self.votes.can_spare_one() && self.claims().any(is_outproven) => Tier::Merged,
            OfflineKind::Witnessed => Tier::Witnessed,
            OfflineKind::Tentative | OfflineKind::Local => Tier::Merged,
            OfflineKind::Forced if self.claims().any(is_ahead) => Tier::Merged,
            OfflineKind::Forced
                if has_shown_offline(claim) || !self.oldest.knows(Feature::Ancestry) =>
            {
                Tier::Forced
            }
            OfflineKind::Forced => Tier::MaybeShown,
        };
        match self.oldest {
            Release::V0_1_2 => tier_in_0_1_2(claim, tier, self.claims().map(|it| it.1)),
            _ => tier,
        }
    }

    fn strength(&self, at: usize, claim: &Claim) -> Strength {
        let is_repaired = matches!(claim.lineage.trust, Trust::Repaired { .. });
        let condition = match claim.is_blank {
            true => Condition::Blank,
            false if is_repaired || self.has_lost_identity(at) => Condition::Doubtful,
            false if self.has_missed_identity(at, claim) => Condition::Doubtful,
            false => Condition::Sound,
        };
        let (counted, rest) = match claim.lineage.offline {
            Some(offline) => match offline.kind {
                OfflineKind::Witnessed => (claim.version, Rest::Offline),
                OfflineKind::Forced => (offline.base, Rest::Offline),
                OfflineKind::Tentative | OfflineKind::Local => (offline.base, Rest::Unanswered),
            },
            // A majority may have committed changes that nobody has answered yet.
            None if has_term(claim) || claim.maybe_confirmed >= claim.version => {
                (claim.maybe_confirmed, Rest::Nothing)
            }
            None => (claim.maybe_confirmed, Rest::Unanswered),
        };
        Strength {
            condition,
            counted,
            rest,
            version: claim.version,
        }
    }
}

fn legacy_strength(index: &MemdbIndex) -> Strength {
    let is_blank = is_blank(index.version, index.entries.len().saturating_sub(1));
    Strength {
        condition: if is_blank {
            Condition::Blank
        } else {
            Condition::Sound
        },
        counted: TreeVersion(index.version),
        rest: Rest::Nothing,
        version: TreeVersion(index.version),
    }
}

#[cfg(test)]
mod tests;
