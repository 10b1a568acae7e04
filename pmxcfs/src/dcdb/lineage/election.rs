//! Decides whose tree leads a synchronization, from the claims and states of all members.
//!
//! Every daemon takes the state with the highest version. So the members that make claims agree on
//! the best of them first, and the others present a state that loses.
//!
//! Invariant: the result depends only on what the members have said, so all of them reach it.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::{
    dcdb::update::is_blank,
    wire::{
        MemberId,
        index::MemdbIndex,
        lineage::{Claim, OfflineKind, Trust},
    },
};

/// What a member has said.
#[derive(Clone, Debug)]
pub(in crate::dcdb) enum Candidate {
    Claim(Box<Claim>),
    /// The state of a C daemon or an older version.
    Legacy(MemdbIndex),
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
        2 * self.of(nodes) > self.0.values().map(|votes| u64::from(*votes)).sum()
    }
}

/// Whether a tree is known to come from a majority without legacy members.
fn has_term(claim: &Claim) -> bool {
    let lineage = &claim.lineage;
    let is_known = lineage.trust == Trust::Verified && !lineage.is_mixed;
    is_known && lineage.term > 0 && !claim.is_blank
}

/// Whether a tree that has never been a majority's is older than another one, by the writers' clocks.
fn predates(claim: &Claim, other: &Claim) -> bool {
    let lineage = &claim.lineage;
    let offline = lineage.offline.map(|it| it.kind);
    let is_unknown = lineage.term == 0 && lineage.trust != Trust::Verified;
    // An offline change says nothing about when the majority last wrote.
    let is_earlier =
        other.lineage.offline.is_none() && claim.newest.is_some_and(|it| it < other.mtime);
    is_unknown && offline != Some(OfflineKind::Witnessed) && is_earlier
}

/// The members of a synchronization, in member order, and what they have said.
#[derive(Clone, Debug)]
pub(in crate::dcdb) struct Election {
    pub(in crate::dcdb) members: Vec<(MemberId, Candidate)>,
    pub(in crate::dcdb) votes: Votes,
}

/// Orders trees whose terms cannot be compared; greater is better.
type Strength = (u8, u64, u8, u64, u32);

impl Election {
    pub(in crate::dcdb) fn new(members: Vec<(MemberId, Candidate)>) -> Self {
        let mut election = Self {
            members,
            votes: Votes::default(),
        };
        let newest = election
            .claims()
            .max_by_key(|(at, it)| (it.config_version, Reverse(*at)));
        election.votes = Votes(newest.iter().flat_map(|it| it.1.votes.clone()).collect());
        election
    }

    pub(in crate::dcdb) fn claims(&self) -> impl Iterator<Item = (usize, &Claim)> {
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

    /// Whether a member must leave, because the members of another cluster have more votes here, or
    /// as many. `Some(true)` in the second case.
    pub(in crate::dcdb) fn is_foreign(&self, at: usize) -> Option<bool> {
        let cluster_of = |claim: &Claim| {
            let is_known = claim.lineage.term > 0 && !claim.is_blank;
            is_known.then_some(claim.lineage.cluster)
        };
        let weight = |cluster| {
            let same = || self.claims().filter(|it| cluster_of(it.1) == Some(cluster));
            let is_live = same().any(|(_, claim)| self.is_live(claim));
            (is_live, self.votes.of(same().map(|(at, _)| self.node(at))))
        };
        let mine = self.claim(at)?;
        let own = cluster_of(mine)?;
        // With the same configuration it is this cluster, started over by nodes that lost their databases.
        let others = self.claims().filter(|(_, claim)| claim.conf != mine.conf);
        let others = others.filter_map(|(_, claim)| cluster_of(claim));
        let strongest = others.filter(|other| *other != own).map(weight).max()?;
        (strongest >= weight(own)).then(|| strongest == weight(own))
    }

    /// Whether a majority has been with this member ever since it had the tree of a majority. No
    /// other majority can have changed anything then.
    pub(in crate::dcdb) fn is_live(&self, claim: &Claim) -> bool {
        // Corosync may fail to tell a member that it was away. The others have a later promise then.
        let agrees = |at: usize| {
            let theirs = self.claim(at);
            theirs.is_none_or(|theirs| theirs.lineage.promised <= claim.lineage.promised)
        };
        let steady = (0..self.members.len()).filter(|at| agrees(*at));
        let steady = steady.map(|at| self.node(at));
        let steady = steady.filter(|node| claim.steady.contains(node));
        !claim.is_blank && self.votes.is_majority(steady)
    }

    /// Whether a member of this cluster comes with a database that has never been in it.
    pub(in crate::dcdb) fn has_lost_identity(&self, at: usize) -> bool {
        let knows = |(_, other): (usize, &Claim)| other.lineage.nodes.contains(&self.node(at));
        let is_unknown = |claim: &Claim| claim.lineage.cluster == 0 && !claim.is_blank;
        self.claim(at).is_some_and(is_unknown) && self.claims().any(knows)
    }

    /// Whether a member merges the changes of its tree, should that lose. Of the members that have the
    /// same tree and trust it alike, only the one that knows most about its changes does.
    pub(in crate::dcdb) fn is_merger(&self, at: usize) -> bool {
        let fingerprint = |it: &Claim| (it.version, it.sum, it.lineage.trust, it.lineage.offline);
        let own = self.claim(at).map(fingerprint);
        let same = self.claims().filter(|it| Some(fingerprint(it.1)) == own);
        let best = same.max_by_key(|(at, it)| (it.committed, it.answered, Reverse(*at)));
        best.is_some_and(|it| it.0 == at)
    }

    /// The member whose tree is presented; `None` if that of a legacy member is better.
    pub(in crate::dcdb) fn winner(&self) -> Option<usize> {
        let by_term = |&(at, claim): &(usize, &Claim)| {
            let rank = (claim.lineage.term, self.tier(claim));
            (rank, claim.version, claim.mtime, Reverse(at))
        };
        let live = self.claims().filter(|(_, claim)| self.is_live(claim));
        if let Some((at, _)) = live.max_by_key(by_term) {
            return Some(at);
        }
        let latest = self
            .claims()
            .filter(|it| has_term(it.1))
            .max_by_key(by_term);
        let is_outdated = |claim| latest.is_some_and(|(_, latest)| predates(claim, latest));
        let rest = self
            .claims()
            .filter(|it| !has_term(it.1) && !is_outdated(it.1));
        let strength = |&(at, claim): &(usize, &Claim)| {
            (self.strength(at, claim), has_term(claim), Reverse(at))
        };
        let (at, claim) = rest.chain(latest).max_by_key(strength)?;
        let legacy = self.best_legacy().map(|index| {
            let is_blank = is_blank(index.version, index.entries.len().saturating_sub(1));
            let class = if is_blank { 0 } else { 2 };
            (class, index.version, 1, index.version, index.mtime)
        });
        (legacy <= Some(self.strength(at, claim))).then_some(at)
    }

    /// Orders the trees of one term. Offline changes lead if nothing that the others have answered
    /// is missing below them; else they are merged.
    fn tier(&self, claim: &Claim) -> u8 {
        let Some(offline) = claim.lineage.offline else {
            return 1;
        };
        let is_ahead = |(_, other): (usize, &Claim)| {
            let is_rival = other.lineage.term == claim.lineage.term;
            is_rival && other.lineage.offline.is_none() && other.answered > offline.base
        };
        match offline.kind {
            OfflineKind::Witnessed => 3,
            OfflineKind::Forced if !self.claims().any(is_ahead) => 2,
            _ => 0,
        }
    }

    fn strength(&self, at: usize, claim: &Claim) -> Strength {
        let is_repaired = matches!(claim.lineage.trust, Trust::Repaired { .. });
        let class = match claim.is_blank {
            true => 0,
            false if is_repaired || self.has_lost_identity(at) => 1,
            false => 2,
        };
        // The version up to which the changes count, and what follows it: 0 for changes that must
        // not overrule others, 1 for none, 2 for changes that lead unless the others went on too.
        let (weight, rest) = match claim.lineage.offline {
            Some(offline) => match offline.kind {
                OfflineKind::Witnessed => (claim.version, 2),
                OfflineKind::Forced => (offline.base, 2),
                OfflineKind::Tentative | OfflineKind::Local => (offline.base, 0),
            },
            // A majority may have committed changes that nobody has answered yet.
            None if has_term(claim) => (claim.answered, 1),
            None => (claim.answered, u8::from(claim.answered >= claim.version)),
        };
        (class, weight, rest, claim.version, claim.mtime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{
        index::IndexEntry,
        lineage::{Lineage, Offline},
    };

    fn claim(term: u64, version: u64) -> Claim {
        Claim {
            version,
            answered: version,
            votes: vec![(1, 1), (2, 1), (3, 1)],
            lineage: Lineage {
                cluster: 7,
                promised: term,
                term,
                nodes: vec![1, 2, 3],
                ..Lineage::default()
            },
            ..Claim::default()
        }
    }

    fn with(mut claim: Claim, change: impl FnOnce(&mut Claim)) -> Claim {
        change(&mut claim);
        claim
    }

    fn offline(kind: OfflineKind, term: u64, base: u64) -> Claim {
        with(claim(term, 900), |it| {
            it.lineage.offline = Some(Offline { kind, base });
        })
    }

    fn election(claims: impl IntoIterator<Item = Claim>, legacy: Option<u64>) -> Election {
        let entry = |inode| IndexEntry {
            inode,
            digest: [0; 32],
        };
        let legacy = legacy.map(|version| {
            Candidate::Legacy(MemdbIndex {
                version,
                last_inode: 9,
                writer: 1,
                mtime: 0,
                entries: (0..9).map(entry).collect(),
            })
        });
        let said = claims.into_iter().map(|it| Candidate::Claim(Box::new(it)));
        let members = (1..).map(|node| MemberId { node, pid: 1 });
        Election::new(members.zip(said.chain(legacy)).collect())
    }

    fn winner<const N: usize>(claims: [Claim; N]) -> Option<usize> {
        election(claims, None).winner()
    }

    #[test]
    fn term_counts_before_version() {
        assert_eq!(winner([claim(4, 500), claim(5, 20)]), Some(1));
        assert_eq!(winner([claim(5, 20), claim(5, 21)]), Some(1));
        assert_eq!(winner([claim(5, 20), claim(5, 20)]), Some(0));
    }

    #[test]
    fn offline_changes_lead_only_those_who_stood_still() {
        let forced = || offline(OfflineKind::Forced, 5, 20);
        assert_eq!(winner([claim(5, 20), forced()]), Some(1));
        assert_eq!(winner([claim(5, 21), forced()]), Some(0));
        assert_eq!(winner([claim(6, 20), forced()]), Some(0));
        let witnessed = offline(OfflineKind::Witnessed, 5, 20);
        assert_eq!(winner([claim(5, 21), witnessed]), Some(1));
        let local = offline(OfflineKind::Local, 5, 20);
        assert_eq!(winner([local, claim(5, 20)]), Some(1));
    }

    #[test]
    fn running_majority_leads() {
        let live = || with(claim(5, 20), |it| it.steady = vec![1, 2]);
        assert_eq!(winner([live(), live(), claim(9, 500)]), Some(0));
        // It was not told that the others went on without it.
        let unaware = with(claim(5, 20), |it| it.steady = vec![1, 2, 3]);
        assert_eq!(winner([unaware, claim(6, 25), claim(6, 25)]), Some(1));
    }

    #[test]
    fn doubtful_trees_lead_only_blank_ones() {
        let repaired = with(claim(5, 500), |it| {
            it.lineage.trust = Trust::Repaired { until: 500 };
        });
        let restored = with(claim(0, 500), |it| it.lineage = Lineage::default());
        let blank = with(claim(9, 3), |it| it.is_blank = true);
        for doubtful in [repaired, restored] {
            assert_eq!(winner([doubtful.clone(), claim(5, 20)]), Some(1));
            assert_eq!(winner([blank.clone(), doubtful]), Some(1));
        }
    }

    #[test]
    fn version_without_term_counts_only_if_tree_is_as_recent() {
        let majority = || with(claim(5, 20), |it| it.mtime = 7);
        let upgraded = |mtime| {
            with(claim(0, 500), |it| {
                (it.newest, it.lineage.trust) = (Some(mtime), Trust::Unverified { until: 0 });
            })
        };
        assert_eq!(winner([upgraded(6), majority()]), Some(1));
        assert_eq!(winner([upgraded(7), majority()]), Some(0));
        let forced = with(offline(OfflineKind::Forced, 5, 20), |it| it.mtime = 7);
        assert_eq!(winner([upgraded(6), forced]), Some(0));
        let downgraded = with(upgraded(6), |it| it.lineage.term = 5);
        assert_eq!(winner([downgraded, majority()]), Some(0));
    }

    #[test]
    fn unanswered_changes_do_not_overrule_legacy_member() {
        let cut_off = || with(claim(5, 24), |it| it.answered = 20);
        assert_eq!(election([cut_off()], Some(21)).winner(), None);
        assert_eq!(election([cut_off()], Some(19)).winner(), Some(0));
        assert_eq!(election([claim(5, 24)], Some(21)).winner(), Some(0));
    }

    #[test]
    fn other_cluster_is_refused() {
        let other = || with(claim(50, 500), |it| (it.lineage.cluster, it.conf) = (8, 1));
        let foreign = |election: Election| [0, 1, 2].map(|at| election.is_foreign(at));
        let three = election([other(), claim(5, 20), claim(5, 20)], None);
        assert_eq!(foreign(three), [Some(false), None, None]);
        let two = election([other(), claim(5, 20)], None);
        assert_eq!(foreign(two), [Some(true), Some(true), None]);
        let reborn = with(other(), |it| it.conf = 0);
        assert_eq!(foreign(election([reborn, claim(5, 20)], None)), [None; 3]);
    }
}
