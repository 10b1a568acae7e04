//! This member's part in an election: its claim, the state that it presents, and the outcome.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    Standing,
    election::{Candidate, Election, Members, Votes},
    ledger,
    recent::recent_entries,
    returning::Leader,
};
use crate::{
    dcdb::{
        replica::Replica,
        update::{is_blank, is_blank_tree},
    },
    dfsm::{App as _, Opening, Violation},
    layout::CONF,
    memdb::{Digest, Inode, Tree},
    numbers::{SessionId, Term, TreeVersion, non_zero},
    wire::{
        MemberId,
        index::{IndexEntry, MemdbIndex},
        lineage::{Activity, Claim, ClaimError, Knowledge, Lineage, Running},
    },
};

/// Trees with fewer entries may have nothing in common although they are of one cluster.
const UNRELATED_MIN: usize = 4;

/// The part of this member's claim that lasts from one election to the next.
#[derive(Clone, Debug, Default)]
pub(in crate::dcdb) struct Candidacy {
    /// That of the last claim.
    pub(in crate::dcdb) nonce: u64,
    pub(in crate::dcdb) config_version: u64,
    pub(in crate::dcdb) votes: Votes,
    /// See [`Claim::continuous_members`]. Empty if this member does not have a majority's tree.
    pub(in crate::dcdb) continuous_members: Vec<u32>,
    /// A minority's session that has ended with unproven changes of this tree, and its [`Claim::reports`].
    pub(in crate::dcdb) reports: Option<(SessionId, Vec<(u32, TreeVersion)>)>,
    /// See [`Claim::ring`].
    pub(in crate::dcdb) ring: Vec<u32>,
}

/// The part of a claim that the committer knows: what this member is doing at present.
#[derive(Clone, Debug)]
pub(in crate::dcdb) struct Condition {
    /// See [`Claim::is_slow`].
    pub(in crate::dcdb) is_slow: bool,
    pub(in crate::dcdb) activity: Activity,
    /// Without the record, which is part of the [`Standing`].
    pub(in crate::dcdb) knowledge: Knowledge,
}

/// The outcome of an election, until this member has the leader's tree.
#[derive(Clone, Debug)]
pub(in crate::dcdb) struct Elected {
    /// Identifies the session that follows.
    pub(in crate::dcdb) session: SessionId,
    pub(in crate::dcdb) leader: Leader,
    pub(super) cluster: Option<u64>,
    pub(super) nodes: Vec<u32>,
    /// See [`Election::is_recovering`].
    pub(super) is_recovering: bool,
}

impl Candidacy {
    /// Whether this member holds the running tree: a majority has stayed in the group with it since their last session
    /// began. No node can have a later change then.
    pub(in crate::dcdb) fn has_running_tree(&self) -> bool {
        self.votes
            .is_majority(self.continuous_members.iter().copied())
    }

    /// Whether that node holds the running tree together with this one.
    pub(in crate::dcdb) fn runs_with(&self, node: u32) -> bool {
        self.has_running_tree() && self.continuous_members.contains(&node)
    }

    /// The outcome for a `session` that follows the last one without an election: this member keeps its tree.
    pub(in crate::dcdb) fn succeed(
        &mut self,
        session: SessionId,
        tree: &Tree,
        standing: &Standing,
        condition: &Condition,
    ) -> Elected {
        let lineage = &standing.lineage;
        Elected {
            session,
            leader: Leader {
                claim: Some(self.claim(tree, standing, condition)),
                ..Leader::default()
            },
            cluster: lineage.cluster,
            nodes: lineage.nodes.clone(),
            is_recovering: lineage.is_recovering,
        }
    }

    /// Whether some node has not been in a majority's session yet, and so may run a legacy daemon.
    pub(in crate::dcdb) fn is_upgrading(&self, standing: &Standing) -> bool {
        let (lineage, mut nodes) = (&standing.lineage, self.votes.0.keys());
        lineage.term.is_none() || nodes.any(|node| !lineage.nodes.contains(node))
    }

    pub(in crate::dcdb) fn claim(
        &mut self,
        tree: &Tree,
        standing: &Standing,
        condition: &Condition,
    ) -> Claim {
        // The increment of SplitMix64, which keeps the nonces of two processes from coinciding.
        self.nonce = self.nonce.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let root = tree.root();
        let times = tree.entries().values().map(|entry| entry.mtime);
        Claim {
            nonce: self.nonce,
            version: tree.version(),
            mtime: root.mtime,
            sum: ledger::sum_of(tree),
            conf: crc32fast::hash(&tree.file(CONF.as_bytes()).unwrap_or_default()),
            is_blank: is_blank_tree(tree),
            maybe_confirmed: standing.watermarks.maybe_confirmed.min(tree.version()),
            config_version: self.config_version,
            votes: self.votes.0.iter().map(|(id, it)| (*id, *it)).collect(),
            continuous_members: self.continuous_members.clone(),
            lineage: Lineage {
                partners: Vec::new(),
                ..standing.lineage.clone()
            },
            committed: standing.known_committed(tree),
            newest: times.fold(root.mtime, u32::max),
            recent: if self.is_upgrading(standing) {
                recent_entries(standing.base.as_ref().unwrap_or(tree))
            } else {
                Vec::new()
            },
            proven: non_zero(standing.watermarks.proven),
            reports: match &self.reports {
                Some((id, reports)) if standing.unproven_session() == Some(*id) => reports.clone(),
                _ => Vec::new(),
            },
            is_slow: condition.is_slow,
            activity: condition.activity,
            departure: standing.departure().cloned(),
            index: None,
            running: Running::default(),
            ring: self.ring.clone(),
            knowledge: Knowledge {
                companions: standing.record().map(|it| it.companions.clone()),
                majority: standing.record().and_then(|it| it.majority),
                ..condition.knowledge
            },
        }
    }
}

/// Whether two trees share no entry.
fn is_unrelated(tree: &Tree, index: &MemdbIndex) -> bool {
    let has = |theirs: &IndexEntry| {
        let own = tree.get(Inode(theirs.inode));
        own.is_some_and(|entry| entry.digest() == theirs.digest)
    };
    !index.entries.iter().any(has)
}

/// The members of a synchronization that would elect by the rules of an older release.
#[derive(Clone, Debug, Default)]
pub(in crate::dcdb) struct TooOld {
    pub(in crate::dcdb) members: Vec<MemberId>,
    /// Whether one of them has write bits.
    pub(in crate::dcdb) is_serving: bool,
}

/// Why the members can hold no election.
#[derive(Debug)]
pub(in crate::dcdb) enum NoElection {
    TooOld(TooOld),
    Malformed(Violation),
}

impl Election {
    /// Decodes the members' claims, and the states of the legacy members.
    pub(in crate::dcdb) fn decode(openings: &[(MemberId, Opening)]) -> Result<Self, NoElection> {
        let (mut members, mut too_old) = (Vec::new(), TooOld::default());
        for (member, opening) in openings {
            let said = match opening.clone() {
                Opening::Claim(it) => Claim::decode(it).map(|it| Candidate::Claim(it.into())),
                Opening::State(it) => {
                    (MemdbIndex::decode(it).map(Candidate::Legacy)).map_err(ClaimError::Malformed)
                }
            };
            match said {
                Ok(said) => members.push((*member, said)),
                Err(ClaimError::TooOld { is_serving }) => {
                    too_old.members.push(*member);
                    too_old.is_serving |= is_serving;
                }
                Err(ClaimError::Malformed(error)) => {
                    let violation = Violation(format!("state of {member}: {error}"));
                    return Err(NoElection::Malformed(violation));
                }
            }
        }
        match too_old.members.is_empty() {
            true => Ok(Self::new(members)),
            false => Err(NoElection::TooOld(too_old)),
        }
    }

    /// The state that the member `own` sends: the real one if its tree has won, otherwise one with
    /// version 0, which loses.
    pub(in crate::dcdb) fn present(
        &self,
        own: usize,
        replica: &mut Replica,
        openings: &[(MemberId, Opening)],
        now: u64,
    ) -> Result<Bytes, Violation> {
        let winner = self.winner().and_then(|at| self.claim(at));
        let leads = self.leads(own);
        if self
            .state_digests()
            .is_some_and(|it| it.get(own).copied() != replica.index_digest())
        {
            // Its disk has refused a change, and the others rely on the claim.
            return Err(Violation("the tree has changed during the election".into()));
        }
        if let (Some(winner), Some(rival), true) = (winner, self.best_legacy(), leads)
            && self.is_live(winner)
            // Otherwise this majority may have lost its databases, and the legacy member may have the only copy.
            && !winner.lineage.began_blank()
            && TreeVersion(rival.version) >= winner.version
            && rival.entries.len().min(replica.tree().entries().len()) >= UNRELATED_MIN
            && is_unrelated(replica.tree(), rival)
        {
            // The legacy member has another cluster's tree, and cannot be kept from presenting it. Outbid its version.
            replica.raise_version(rival.version.saturating_add(1));
        }
        let blob = replica.state(now);
        let root = replica.tree().root();
        let is_same =
            |(_, it): &(MemberId, Opening)| matches!(it, Opening::State(it) if *it == blob);
        let is_legacy_best =
            |index: &MemdbIndex| (index.version, index.mtime) == (root.version, root.mtime);
        let follows = winner.is_none() && self.best_legacy().is_some_and(is_legacy_best);
        if leads || (follows && openings.iter().any(is_same)) {
            return Ok(blob);
        }
        let mut index = MemdbIndex::decode(blob).map_err(|error| Violation(error.to_string()))?;
        index.version = 0;
        index.mtime = 0;
        Ok(index.encode())
    }

    /// The digests of the members' trees, if those with the same one are certain to present the same state. That is not so
    /// if one of them is about to leave, or may withdraw changes.
    pub(in crate::dcdb) fn state_digests(&self) -> Option<Vec<Digest>> {
        let digest = |at| {
            self.claim(at)?
                .index
                .filter(|_| self.foreign(at).is_none() && !self.overrules(at))
        };
        (0..self.members.len()).map(digest).collect()
    }

    /// The member that sends the updates: the `leader`, unless it is slow and one that keeps up has the same tree.
    pub(in crate::dcdb) fn sender(&self, leader: usize, synced: &[bool]) -> usize {
        let is_slow = |at| self.claim(at).map(|claim| claim.is_slow);
        let mut members = 0..self.members.len();
        // A legacy member expects the updates from the leader.
        if is_slow(leader) != Some(true) || members.clone().any(|at| is_slow(at).is_none()) {
            return leader;
        }
        let prompt = |at: &usize| synced.get(*at) == Some(&true) && is_slow(*at) == Some(false);
        members.find(prompt).unwrap_or(leader)
    }

    /// Whether the member `own` has lost its node's identity, and shares no entry with the leader. A tree that has grown
    /// from an empty database on this node is not a stray: its files are merged.
    pub(in crate::dcdb) fn is_stray(&self, own: usize, tree: &Tree, leader: &MemdbIndex) -> bool {
        let has_entries = !is_blank(leader.version, leader.entries.len().saturating_sub(1));
        let was_blank = self.claim(own).is_some_and(|it| it.lineage.began_blank());
        self.has_lost_identity(own) && has_entries && !was_blank && is_unrelated(tree, leader)
    }

    pub(in crate::dcdb) fn session_members(&self) -> Members {
        let has_level = |said: &Candidate| matches!(said, Candidate::Claim(it) if !it.knowledge.has_older_level);
        let mut members = Members {
            confirming: Vec::new(),
            legacy: Vec::new(),
            lacks_witness: self.lacks_witness(),
            have_level: self.members.iter().all(|(_, said)| has_level(said)),
        };
        for (member, said) in &self.members {
            match said {
                Candidate::Claim(_) => members.confirming.push(*member),
                Candidate::Legacy(_) => members.legacy.push(*member),
            }
        }
        members
    }

    /// The leader's claim, in which the changes that all members of its last session turn out to have are
    /// marked as proven.
    ///
    /// Slow members may not have reported the last changes of a node before it left. A member that claims the leader's
    /// tree counts as having reported all of it, and the node that left has reported for itself.
    fn with_proofs(&self, leader: &Claim) -> Claim {
        let key = |it: &Claim| (it.lineage.last_session(), it.version, it.sum);
        let equals = || self.claims().filter(|(_, it)| key(it) == key(leader));
        let has_tree: BTreeSet<u32> = equals().map(|(at, _)| self.node(at)).collect();
        let reached = |(node, version): &(u32, TreeVersion)| {
            if has_tree.contains(node) {
                leader.version
            } else {
                *version
            }
        };
        let proven = equals().filter_map(|(_, it)| it.reports.iter().map(reached).min());
        let mut claim = leader.clone();
        if let (Some(session), Some(proven)) = (leader.lineage.last_session(), proven.max()) {
            claim.lineage.prove(session, proven, leader.version);
        }
        claim
    }

    /// A term above the promises of all members.
    pub(in crate::dcdb) fn next_term(&self) -> Term {
        let promises = self.claims().filter_map(|(_, it)| it.lineage.promised);
        promises.max().map_or(Term::FIRST, Term::next)
    }

    /// The outcome for the member `own`. `synced`: who has the leader's tree.
    pub(in crate::dcdb) fn conclude(&self, leader: usize, synced: &[bool], own: usize) -> Elected {
        let claims = || self.claims().map(|(_, claim)| claim);
        let session = claims().fold(0u64, |id, it| id.rotate_left(7).wrapping_add(it.nonce));

        // A legacy leader has no lineage, so use that of a member with the same tree.
        let has_tree = |at: &usize| synced.get(*at) == Some(&true);
        let holders = self.claims().map(|(at, _)| at).filter(has_tree);
        let holder = self.winner().into_iter().chain(holders).find(has_tree);
        let claim = holder.and_then(|at| self.claim(at));
        let named = claims().filter(|it| it.lineage.cluster.is_some());
        let newest = named.max_by_key(|it| (!it.is_blank, it.lineage.term, it.lineage.promised));
        let named = claim.filter(|it| it.lineage.cluster.is_some()).or(newest);
        let known = named.iter().flat_map(|it| it.lineage.nodes.clone());
        let mut nodes: Vec<u32> = known.collect();
        nodes.extend(self.claims().map(|(at, _)| self.node(at)));
        nodes.retain(|node| self.votes.0.contains_key(node));
        nodes.sort_unstable();
        nodes.dedup();

        let is_overruled = |mine: &Claim| {
            self.is_live(mine) && !mine.continuous_members.contains(&self.node(leader))
        };
        let is_takeover = self.claim(leader).is_none() && self.claim(own).is_some_and(is_overruled);
        Elected {
            session: SessionId(session),
            leader: Leader {
                claim: claim.map(|it| self.with_proofs(it)),
                is_live: claim.is_some_and(|it| self.is_live(it)),
                has_stayed: self
                    .claims()
                    .any(|(at, it)| has_tree(&at) && !it.continuous_members.is_empty()),
                takeover_by: is_takeover.then(|| self.node(leader)),
                knows_node: self.has_lost_identity(own),
                lists_node: claim.is_some_and(|it| it.lineage.nodes.contains(&self.node(own))),
                earlier_mergers: self.earlier_mergers(own),
                has_older_status: self.is_served(own) && !self.is_served(leader),
                members: self.members.iter().map(|(member, _)| member.node).collect(),
                in_use: self.in_use(own),
            },
            cluster: named.map_or(Some(session | 1), |it| it.lineage.cluster),
            nodes,
            is_recovering: self.is_recovering(own),
        }
    }
}
